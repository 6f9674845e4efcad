//! Finds the writes that come after the replay, by `WATCH` at its last revision.
//!
//! The cluster remembers a limited number of deletions, and none from before a large flush or swap.
//! Every older `WATCH` of a missing key then fails. A busy store must not block an undo, so it
//! replays further if it can, and otherwise goes on from the current revision with a warning.

use std::collections::{BTreeSet, HashSet};

use super::super::past::Past;
use super::super::saved_keys::Point;
use super::survey::{Survey, Wanted};
use crate::cli::error::{Failure, warn};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{Guard, Key, staging_key};
use crate::client::{Clerk, Error, Replies, transaction};
use crate::kv::Revision;
use crate::kv::redis::request::Mode;
use crate::raft::Index;
use crate::resp::Value;
use crate::users::DATABASES;

/// A store that forgets faster than a replay reads would otherwise keep an undo replaying.
const MAX_REPLAYS: usize = 3;

pub(super) struct Watch<'a> {
    clerk: &'a Clerk,
    interrupt: &'a Interrupt,
    /// The last entry that was replayed.
    replayed: Index,
    replays_left: usize,
    /// The revision at which the keys of each database are watched.
    revisions: [Revision; DATABASES as usize],
    /// The hashes of the keys that it has found written.
    pub written: HashSet<u64>,
    has_warned: bool,
}

impl<'a> Watch<'a> {
    pub fn since(known: &Point, clerk: &'a Clerk, interrupt: &'a Interrupt) -> Self {
        Self {
            clerk,
            interrupt,
            replayed: known.meta.last.index,
            replays_left: MAX_REPLAYS,
            revisions: [known.revision; _],
            written: HashSet::new(),
            has_warned: false,
        }
    }

    /// Tells for each key whether it exists or its `WATCH` fails, and at which revision.
    fn probe(&self, keys: &[Key]) -> Result<Vec<(bool, Revision)>, Error> {
        let jobs = keys.iter().map(|key| {
            let mut job = transaction(key.database, [vec!["exists".into(), key.name.clone()]]);
            let revision = self.revisions[usize::from(key.database)];
            job.mode = Mode::Transaction(vec![key.missing_at(revision)]);
            job
        });
        let results = self.clerk.redis_with_revisions(jobs.collect())?.into_iter();
        let read = |(replies, revision): (Replies, _)| match replies {
            Ok(replies) => Ok((replies != [Value::Int(0)], revision)),
            Err(Error::No { .. }) => Ok((true, revision)),
            Err(error) => Err(error),
        };
        results.map(read).collect()
    }

    /// Reads the writes since the last replay. Returns whether the log had any.
    fn replay(&mut self) -> Result<bool, Failure> {
        let past = Past::open(self.clerk, None, self.interrupt)?;
        let wanted = Wanted { id: 0, saved: Some(self.replayed), others_after: None };
        let survey = Survey::of(&past, past.base_for(self.replayed)?, wanted)?;
        self.written.extend(survey.written());

        let end = survey.walked.end_after(self.replayed);
        let Some(end) = end.filter(|end| end.meta.last.index > self.replayed) else {
            return Ok(false);
        };
        self.replayed = end.meta.last.index;
        self.revisions.fill(end.revision);
        Ok(true)
    }

    /// Moves on from a revision that the cluster has forgotten in this database.
    fn move_on(&mut self, database: u8, now: Revision) {
        if self.replays_left > 0 && self.replay().is_ok_and(|has_read| has_read) {
            self.replays_left -= 1;
            return;
        }
        self.replays_left = 0;
        self.revisions[usize::from(database)] = now;
        if !std::mem::replace(&mut self.has_warned, true) {
            warn(&format!(
                "the writes after entry {} are no longer all known. A key that was written and has \
                 ended since then may come back",
                self.replayed
            ));
        }
    }
}

impl Guard for Watch<'_> {
    fn revision(&self, key: &Key) -> Option<Revision> {
        (!self.written.contains(&key.hash())).then(|| self.revisions[usize::from(key.database)])
    }

    fn examine(&mut self, keys: &[Key]) -> Result<(), Error> {
        loop {
            if self.interrupt.is_set() {
                return Err(Error::Cancelled { maybe_executed: false });
            }
            let probed = keys.iter().zip(self.probe(keys)?);
            let failed = Vec::from_iter(
                probed.filter(|(_, (has_failed, _))| *has_failed).map(|(key, _)| key),
            );

            // The `WATCH` of a key that nobody writes fails only if the revision is forgotten.
            let databases = BTreeSet::from_iter(failed.iter().map(|key| key.database));
            let unused = |database| Key { database, name: staging_key(b"undo") };
            let unused = Vec::from_iter(databases.into_iter().map(unused));
            match unused.iter().zip(self.probe(&unused)?).find(|(_, (has_failed, _))| *has_failed) {
                Some((key, (_, now))) => self.move_on(key.database, now),
                None => {
                    self.written.extend(failed.into_iter().map(Key::hash));
                    return Ok(());
                }
            }
        }
    }
}
