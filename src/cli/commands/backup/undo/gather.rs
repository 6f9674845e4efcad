//! Finds the keys of a deletion in a file or in the log, and those of the deletions that its undo
//! would push out of the log.

use std::path::Path;

use super::super::past::Past;
use super::super::saved_keys::{self, Deleted};
use super::survey::{MAX_OTHERS, Survey, Wanted};
use super::{Undo, note};
use crate::cli::error::{Failure, warn};
use crate::raft::Index;
use crate::replay::History;
use crate::storage::Identity;
use crate::util::plural::counted;

pub(super) struct Gathered {
    pub identity: Identity,
    /// The keys to restore.
    pub own: Deleted,
    /// What the deletion has named; empty if it comes from a file.
    pub ranges: Vec<String>,
    /// Whether the log lacks some of the entries since.
    pub has_gap: bool,
    /// The deletions that must be saved first.
    pub others: Vec<(Index, Deleted)>,
}

impl Undo<'_> {
    pub(super) fn gather(&self) -> Result<Gathered, Failure> {
        let past = Past::open(self.clerk, None, self.interrupt)?;
        let (own_file, whole_file) = (self.file(self.id, self.database), self.file(self.id, None));
        let mut file = own_file.find().or(whole_file.find());
        let (mut survey, mut own) = self.read(&past, file)?;
        if survey.outdates_file {
            drop((survey, own));
            file = None;
            (survey, own) = self.read(&past, file)?;
        }
        if let Some(file) = file {
            note(&format!("using the keys that an earlier undo has saved in {}", file.display()));
        }

        let ranges = self.ranges(&survey);
        let mut own = own.or_else(|| survey.take(self.id)).ok_or_else(|| self.no_deletion())?;
        let ids = Vec::from_iter(survey.found.keys().copied());
        let mut others =
            Vec::from_iter(ids.into_iter().flat_map(|id| Some((id, survey.take(id)?))));
        if let Some(number) = self.database {
            let whole = own.clone();
            if own.keys.keep_database(number) && !self.args.is_dry_run {
                others.push((self.id, whole));
            }
        }
        if own.keys.key_hashes().next().is_none() {
            return Err(self.no_deletion());
        }

        if survey.left_out > 0 {
            warn(&format!(
                "only the {MAX_OTHERS} largest other deletions are saved, and the log may lose {}. \
                 Without a log archive, undo the one that matters most first",
                counted(survey.left_out, "smaller one", "smaller ones")
            ));
        }
        drop(survey);
        let others = self.endangered(&past, others)?;
        let has_gap = own.known.meta.last.index < past.last;
        Ok(Gathered { identity: past.identity().clone(), own, ranges, has_gap, others })
    }

    /// Replays the log. Also returns the keys in `file`, with the writes since it was saved.
    fn read(&self, past: &Past, file: Option<&Path>) -> Result<(Survey, Option<Deleted>), Failure> {
        let Some(file) = file else { return Ok((self.find(past)?, None)) };
        let meta = saved_keys::last_entry(file, &self.members, past)?;
        let survey = self.survey(past, Some(meta.last.index))?;
        // The replay's store is gone by now, so the two do not take memory together.
        let mut saved = saved_keys::read(file, meta)?;
        survey.update(&mut saved);
        Ok((survey, Some(saved)))
    }

    /// Fails unless the log has all steps of the deletion.
    fn find(&self, past: &Past) -> Result<Survey, Failure> {
        if !(2..=past.last).contains(&self.id) {
            return Err(self.no_deletion());
        }
        if past.base_for(self.id - 1)?.is_none() {
            return Err(past.gone(self.id)?);
        }

        let mut survey = self.survey(past, None)?;
        let end = survey
            .walked
            .end_after(self.id - 1)
            .map_or(self.id - 1, |snapshot| snapshot.meta.last.index);
        let own = survey.found.get(&self.id);
        let has_more = own.is_some_and(|own| own.rows.values().any(|has_more| *has_more));
        if end < self.id || (has_more && end < past.last) {
            return Err(survey.walked.unread.take().map_or_else(|| past.gone(end + 1), Ok)?);
        }
        Ok(survey)
    }

    fn survey(&self, past: &Past, saved: Option<Index>) -> Result<Survey, Failure> {
        // A dry run writes nothing, so it need not look for other deletions.
        let oldest = if self.args.is_dry_run { None } else { past.oldest_in_logs()? };
        let from = saved.unwrap_or(self.id - 1);
        let first = match oldest {
            Some(oldest) if oldest <= from => Some(oldest),
            _ => past.base_for(from)?.or(oldest),
        };
        Survey::of(past, first, Wanted { id: self.id, saved, others_after: oldest })
    }

    fn ranges(&self, survey: &Survey) -> Vec<String> {
        let rows = survey.found.get(&self.id).into_iter().flat_map(|own| own.rows.keys());
        let rows = rows.filter(|row| self.database.is_none_or(|number| number == row.database));
        rows.map(|row| format!("{} in database {}", row.range(), row.database)).collect()
    }

    fn no_deletion(&self) -> Failure {
        let place = self.database.map_or(String::new(), |number| format!(" in database {number}"));
        Failure::no(format!("no deletion has the id {}{place}: kvcli undo lists them", self.id))
    }

    /// Leaves out the deletions whose keys are back, or that an archive or a file has already.
    fn endangered(
        &self,
        past: &Past,
        others: Vec<(Index, Deleted)>,
    ) -> Result<Vec<(Index, Deleted)>, Failure> {
        let last_step = |deleted: &Deleted| deleted.keys.last().index;
        let first = others.iter().map(|(id, _)| *id).min();
        let last = others.iter().map(|(_, deleted)| last_step(deleted)).max();
        // An archive that cannot be read has nothing.
        let archived =
            first.zip(last).and_then(|(first, last)| past.archived_until(first, last).ok());

        let mut endangered = Vec::new();
        for (id, deleted) in others {
            let is_safe = match self.file(id, None).find() {
                Some(file) => {
                    let saved = saved_keys::last_entry(file, &self.members, past)?;
                    saved.last.index >= deleted.known.meta.last.index
                }
                None => archived >= Some(last_step(&deleted)) || self.is_back(&deleted)?,
            };
            endangered.extend((!is_safe).then_some((id, deleted)));
        }
        Ok(endangered)
    }

    fn is_back(&self, deleted: &Deleted) -> Result<bool, Failure> {
        let restore = self.restore(deleted)?;
        let plan = restore.select(None, |_, _, _| Ok(()))?;
        Ok(plan.keys + plan.leased == 0 && restore.compare(|_| false)?.equal == plan.written)
    }
}
