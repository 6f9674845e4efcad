//! The offline commands on a backup directory: its backups, and the log archive between them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::backups::Lineage;
use super::entries::Log;
use super::exit::{Done, Exit, Failure, failed, of_offline};
use super::output::say;
use super::stop_point::{StopPoint, describe_cut};
use crate::kv::Kv;
use crate::node::offline;
use crate::raft::{Index, SnapshotMeta};
use crate::replay::time_search::Interval;
use crate::replay::{Replay, ReplayError};
use crate::storage::archive::{Archive, Base, Span, merged};
use crate::storage::{StorageError, UnixMs};

/// What one cluster has written to a backup directory.
pub(super) struct Archived {
    pub directory: PathBuf,
    /// It has at least one backup.
    pub archive: Archive,
}

/// A state that was replayed from a backup directory.
pub(super) struct Replayed<'a> {
    pub base: &'a Base,
    pub state: Kv,
    pub meta: SnapshotMeta,
    /// The lines that say where the state comes from, and where it ends.
    pub report: String,
}

impl Archived {
    pub fn open(directory: &Path, lineage: &Lineage) -> Result<Self, Failure> {
        let archive = Archive::open(&lineage.backups, lineage.disks());
        if archive.bases().is_empty() {
            let mut problems = vec!["it has no backup of this cluster".to_string()];
            problems.extend(archive.damage());
            let directory = directory.display();
            let problems = problems.join("; ");
            let advice = "The log archive needs one to start from: put the *.backup files back";
            return Err(Failure::new(Exit::DataDir, format!("{directory}: {problems}. {advice}")));
        }
        let directory = directory.into();
        Ok(Self { directory, archive })
    }

    /// The backup with the highest index.
    pub fn newest(&self) -> &Base {
        let bases = self.archive.bases();
        &bases[bases.len() - 1]
    }

    /// The addresses of the members in the newest backup.
    pub fn addresses(&self) -> Vec<&str> {
        let members = self.newest().info.meta.configuration.configuration.members();
        members.iter().map(|member| member.address.as_str()).collect()
    }

    /// Whether the files' names promise the state before this entry.
    pub fn has_state_before(&self, index: Index) -> bool {
        let windows = Self::windows(self.archive.bases().iter(), &self.archive.spans());
        windows.iter().any(|window| window.contains(&index.saturating_sub(1)))
    }

    /// The entries after which the state can be rebuilt from these backups and entries.
    fn windows<'a>(bases: impl Iterator<Item = &'a Base>, logged: &[Span]) -> Vec<Span> {
        merged(bases.map(|base| {
            let run = logged.iter().find(|run| run.contains(&(base.index() + 1)));
            base.index()..=run.map_or(base.index(), |run| *run.end())
        }))
    }

    /// Says which points can be chosen, for an error.
    pub fn choices(&self) -> String {
        let windows = Self::windows(self.archive.bases().iter(), &self.archive.spans());
        let range = |window: &Span| format!("{} to {}", window.start() + 1, window.end() + 1);
        let ranges = Vec::from_iter(windows.iter().map(range)).join(", ");
        format!("--before-index can be {ranges}; kvnode inspect shows the times")
    }

    /// Rebuilds the state before the stop point, or else the last one.
    pub fn replay(&self, stop: &StopPoint) -> Result<Replayed<'_>, Failure> {
        let log = Log::Archived(self);
        let last_archived = self.archive.last();
        let cut = stop.index(&log)?;
        if cut.is_none() && self.archive.may_end_later {
            let damage = self.archive.damage().join("; ");
            let next = last_archived + 1;
            let advice = format!("To go on without that directory, use --before-index {next}");
            return Err(Failure::new(
                Exit::DataDir,
                format!("{damage}. {advice}. Nothing was changed"),
            ));
        }

        let last = cut.map_or(last_archived, |index| index.saturating_sub(1));
        if !self.has_state_before(last + 1) {
            let problem = match cut {
                Some(index) => format!("it does not have the state before entry {index}"),
                None => format!("no backup leads to its last entry, {last_archived}"),
            };
            let (directory, choices) = (self.directory.display(), self.choices());
            let message = format!("{directory}: {problem}. {choices}. Nothing was changed");
            return Err(Failure::usage(message));
        }

        let machine = &self.newest().identity.machine;
        let empty = Kv::of_identity(machine).ok_or_else(|| {
            let message = format!(
                "this version cannot execute the commands of {machine:?}. Use the version of kvnode \
                 that wrote the directory"
            );
            Failure::new(Exit::DataDir, message)
        })?;
        let Replay { state, meta, base, skipped, .. } =
            Replay::up_to(&self.archive, empty, last, u32::MAX)
                .map_err(|error| self.explain(error))?;
        let base = self.archive.base_at(base).expect("the replay began there");

        for error in skipped {
            eprintln!("kvnode: warning: a newer backup is skipped: {error}");
        }
        let is_logged = self.archive.spans().iter().any(|run| *run.end() >= last);
        if last == last_archived && !is_logged {
            let time = UnixMs(base.info.created_ms);
            eprintln!(
                "kvnode: warning: no archived log follows this backup of {time}, so all later \
                 writes are missing"
            );
        }
        for damage in self.archive.damage() {
            eprintln!("kvnode: warning: {damage}");
        }

        let (path, count) = (base.path.display(), last - base.index());
        let report = format!("made from  {path} and {count} archived entries\n")
            + &describe_cut(&log, last + 1, last_archived);
        Ok(Replayed { base, state, meta, report })
    }

    fn explain(&self, error: ReplayError<StorageError>) -> Failure {
        let problem = match error {
            ReplayError::Source(error) => format!("no backup before that point is intact: {error}"),
            ReplayError::Missing(next) => {
                let damage = self.archive.damage().join("; ");
                let why = if damage.is_empty() {
                    "the log does not continue the backup"
                } else {
                    &damage
                };
                format!(
                    "entry {next} is missing: {why}. Use --before-index {next}, or another node's \
                     archive"
                )
            }
            other => return of_offline(offline::Error::of_replay(other)),
        };
        let directory = self.directory.display();
        Failure::new(Exit::DataDir, format!("{directory}: {problem}. Nothing was changed"))
    }

    /// Verifies all files, and shows to which points they can restore.
    pub fn inspect(&self) -> Done {
        let bases = self.archive.bases();
        let mut text = String::new();
        let mut line = |name: &str, value: String| {
            writeln!(text, "{name:<10} {value}").expect("writing into a string does not fail");
        };
        line("cluster", format!("{:?}", bases[0].identity.cluster));
        line("members", self.addresses().join(", "));

        let mut intact = Vec::new();
        let mut damage = Vec::new();
        for base in bases {
            let path = base.path.strip_prefix(&self.directory).unwrap_or(&base.path);
            let path = path.display();
            let index = base.index();
            let bytes = base.info.bytes;
            line("backup", format!("{path}: up to entry {index}, {bytes} bytes"));
            match base.verify() {
                Ok(()) => intact.push(base),
                Err(error) => damage.push(error.to_string()),
            }
        }

        // The times of the backups' last entries, and of the last entry of each run.
        let created = |base: &Base| (base.index(), UnixMs(base.info.created_ms));
        let mut times = BTreeMap::from_iter(bases.iter().map(created));
        let mut logged = Vec::<Span>::new();
        let mut ends = Vec::new();
        let mut previous = None;
        let listed = Log::Archived(self).for_each(0, |listed| {
            if let Some(to) = listed.point()
                && let Some(interval) = previous.replace(to).map(|from| Interval { from, to })
                && interval.is_setback()
            {
                line("clock", format!("set back {}", interval.describe()));
            }

            let index = listed.entry.id.index;
            let run = logged.pop_if(|run| run.end() + 1 == index);
            ends.truncate(logged.len());
            logged.push(run.map_or(index, |run| *run.start())..=index);
            ends.push(listed.time.map(|time| (index, time)));
            if let Some((known, time)) = times.get_mut(&index).zip(listed.time) {
                *known = time;
            }
            ControlFlow::Continue(())
        });
        listed.map_err(failed)?;
        times.extend(ends.into_iter().flatten());

        let point = |index: &Index| match times.get(index) {
            Some(time) => format!("entry {index} ({time})"),
            None => format!("entry {index}"),
        };
        let mut next = None;
        for window in Self::windows(intact.into_iter(), &logged) {
            if let Some(next) = next {
                line("gap", format!("entries {next} to {}", window.start() - 1));
            }
            line("window", format!("from {} to {}", point(window.start()), point(window.end())));
            next = Some(window.end() + 1);
        }
        if let Some(next) = next.filter(|next| *next <= self.archive.last()) {
            line("gap", format!("entries {next} to {}", self.archive.last()));
        }

        damage.extend(self.archive.damage());
        damage.iter().for_each(|problem| line("damage", problem.clone()));
        let (verdict, exit) = if damage.is_empty() {
            ("sound: all checksums hold\n", Exit::Stopped)
        } else {
            ("damaged: see above\n", Exit::DataDir)
        };
        say(&(text + verdict));
        Ok(exit)
    }
}
