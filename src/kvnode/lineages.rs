//! Chooses among the lineages in a backup directory.
//!
//! The newest would be wrong just when it matters: a drill may have founded it, or empty nodes
//! after the data was lost. So a lineage is chosen only for a point that no other can have meant.

use std::path::{Path, PathBuf};

use super::archived::Archived;
use super::backups::Lineage;
use super::entries::Log;
use super::exit::{Done, Exit, Failure};
use super::output::say;
use super::stop_point::{StopPoint, search_in};
use crate::replay::dated;
use crate::replay::time_search::Place;
use crate::storage::{UnixMs, archive};

/// What a path selects in a backup directory; at least one lineage.
pub(super) struct Lineages {
    directory: PathBuf,
    all: Vec<Candidate>,
}

struct Candidate {
    number: String,
    /// What the operator names to get this lineage: an archive, or else the last backup.
    path: PathBuf,
    archived: Result<Archived, Failure>,
}

impl Lineages {
    /// Opens a backup directory, or the lineage of this archive directory. `None` for any other
    /// path.
    pub fn open(path: &Path) -> Option<Self> {
        let real = path.canonicalize().ok().filter(|real| !real.join("identity").exists())?;
        let is_archive = Lineage::is_archive(&real);
        let directory = real.parent().filter(|_| is_archive).unwrap_or(path);

        let mut all = Vec::new();
        for (number, lineage) in Lineage::all_in(directory) {
            if is_archive && !lineage.archives.contains(&real) {
                continue;
            }
            let archived = Archived::open(directory, &lineage);
            let newest = archived.as_ref().ok().map(|archived| &archived.newest().path);
            let path = lineage.archives.first().or(newest).or(lineage.backups.last())?.clone();
            all.push(Candidate { number, path, archived });
        }

        let directory = directory.into();
        (!all.is_empty()).then_some(Self { directory, all })
    }

    /// The archive that a node has last used, if it is still there.
    pub fn of_node(data: &Path) -> Option<Archived> {
        let mut own = Self::open(&archive::location(data)?)?;
        own.all.pop()?.archived.ok()
    }

    /// Lists the lineages in a node's backup directory, if its own is not the only one.
    pub fn beside_node(data: &Path, stop: &StopPoint) -> Option<String> {
        let found = Self::open(archive::location(data)?.parent()?)?;
        (found.all.len() > 1).then(|| found.list(stop))
    }

    pub fn choose(mut self, stop: &StopPoint) -> Result<Archived, Failure> {
        if self.all.len() == 1 {
            return self.all.remove(0).archived;
        }

        let Some(position) = self.only_holder(stop) else {
            return Err(Failure::usage(self.list(stop)));
        };
        let chosen = self.all.remove(position);
        eprintln!(
            "kvnode: warning: {} has several lineages, and only {} has that point. Check with \
             kvnode inspect that it is the one you want",
            self.directory.display(),
            chosen.path.display()
        );
        chosen.archived
    }

    /// The position of the lineage that has the point, unless another may have had it too.
    fn only_holder(&self, stop: &StopPoint) -> Option<usize> {
        let mut places = Vec::new();
        for candidate in &self.all {
            let archived = candidate.archived.as_ref().ok()?;
            places.push((archived, stop.place_in(archived)?));
        }
        let position = places.iter().position(|(_, place)| matches!(place, Place::Entry(_)))?;
        let (holder, _) = places.remove(position);

        // Each restore raises the offset of the revisions, so it orders the lineages by age.
        let offset = |archived: &Archived| {
            dated::head(&archived.archive, archived.newest().index())
                .map(|(_, context)| context.offset)
        };
        let holder_offset = offset(holder)?;
        let is_excluded = |(other, place): &(&Archived, Place)| {
            let is_namesake = other.newest().identity.cluster == holder.newest().identity.cluster;
            // A cluster whose log ends earlier may have been idle, unless another had its address.
            let was_replaced =
                other.addresses().iter().any(|address| holder.addresses().contains(address));
            match place {
                // An older cluster may have had the point in files that have expired.
                Place::BeforeStart => is_namesake && offset(other) >= Some(holder_offset),
                Place::AfterEnd(_) => is_namesake && was_replaced,
                _ => false,
            }
        };
        places.iter().all(is_excluded).then_some(position)
    }

    fn list(&self, stop: &StopPoint) -> String {
        let mut message = format!(
            "{} has the files of several clusters, of one and its copy, or of one before and after \
             a restore. Name one of these instead:",
            self.directory.display()
        );
        for candidate in &self.all {
            let contents = match &candidate.archived {
                Ok(archived) => summary(archived, stop),
                Err(_) => "no intact backup".into(),
            };
            message += &format!("\n  {} ({contents})", candidate.path.display());
        }
        message
    }

    /// Verifies and describes each lineage.
    pub fn inspect(mut self) -> Done {
        if self.all.len() == 1 {
            return self.all.remove(0).archived?.inspect();
        }

        let mut worst = Exit::Stopped;
        for candidate in self.all {
            say(&format!("lineage    {}: {}\n", candidate.number, candidate.path.display()));
            let done = candidate.archived.and_then(|archived| archived.inspect());
            let exit = done.unwrap_or_else(|Failure { exit, message }| {
                say(&format!("damage     {message}\n"));
                exit
            });
            worst = std::cmp::max_by_key(worst, exit, |exit| *exit as u8);
            say("\n");
        }
        Ok(worst)
    }
}

fn summary(archived: &Archived, stop: &StopPoint) -> String {
    let mut text = format!(
        "members {}; entries {} to {}",
        archived.addresses().join(", "),
        archived.archive.bases()[0].index(),
        archived.archive.last()
    );
    let search = search_in(&Log::Archived(archived), UnixMs(0)).ok();
    if let Some((first, last)) = search.and_then(|search| search.first.zip(search.last)) {
        text += &format!(", from {} to {}", first.time, last.time);
    }
    let info = &archived.newest().info;
    text += &format!("; last backup {}, {} bytes", UnixMs(info.created_ms), info.bytes);
    if matches!(stop.place_in(archived), Some(Place::Entry(_))) {
        text += "; has that point";
    }
    text
}
