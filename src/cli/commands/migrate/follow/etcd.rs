//! Follows etcd with a watch.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::Receiver;

use super::etcd_watch::{self, Change};
use super::{
    Compared, Comparison, DIFFERENT, EXTRA, Followed, MISSING, Progress, Source, Stop, Until,
};
use crate::cli::commands::migrate::etcd_copy::Copy;
use crate::cli::commands::migrate::etcd_gateway::Error;
use crate::cli::commands::migrate::sink::Report;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Key;
use crate::kv::etcd::import::{MAX_STEPS, Step};
use crate::kv::{Revision, Scan};

struct Following<'a, 'b> {
    copy: &'a mut Copy<'b>,
    responses: Receiver<Result<Vec<Change>, Error>>,
    progress: Progress,
    /// The last revision that created a key.
    last_creation: Revision,
}

/// Follows the changes after the revision that was copied.
pub fn follow(
    copy: &mut Copy,
    (revision, until): (Revision, Until),
    interrupt: &Interrupt,
    report: &Report,
) -> Result<Followed, Failure> {
    let responses = etcd_watch::start(copy.settings.url, copy.settings.timeout, revision);
    let mut following = Following {
        responses: responses.map_err(|error| copy.failed(error))?,
        copy,
        progress: Progress {
            position: revision,
            ..Progress::default()
        },
        last_creation: 0,
    };
    super::run(&mut following, until, interrupt, report)
}

impl Following<'_, '_> {
    fn apply(&mut self, Change { is_deletion, found }: Change) -> Result<(), Failure> {
        let revision = found.modified;
        self.progress.position = revision;
        if !found.key.starts_with(self.copy.settings.prefix) {
            return Ok(());
        }
        self.progress.changes += 1;
        if is_deletion {
            let key = found.key;
            return self.copy.queue(Step::Delete { key, revision });
        }
        self.progress.writes += 1;
        let shares_revision = self.last_creation == revision;
        if found.version == 1 {
            self.last_creation = revision;
        }
        self.copy.put_later(found, shares_revision)
    }
}

impl Source for Following<'_, '_> {
    const UNIT: &'static str = "revisions";

    fn progress(&self) -> Progress {
        self.progress
    }

    fn head(&mut self) -> Result<u64, Stop> {
        Ok(self.copy.head()?)
    }

    fn step(&mut self, mut wait: Duration) -> Result<(), Stop> {
        let end = self.progress.position + MAX_STEPS as u64;
        while self.progress.position < end
            && let Ok(changes) = self.responses.recv_timeout(wait)
        {
            let changes = changes.map_err(|error| self.copy.failed(error))?;
            changes.into_iter().try_for_each(|it| self.apply(it))?;
            wait = Duration::ZERO;
        }
        Ok(self.copy.flush()?)
    }

    fn copy_again(&mut self) -> Result<(), Stop> {
        Err(Failure::Input("empty the database, and import again".into()).into())
    }

    fn compare_some(&mut self) -> Result<Compared, Stop> {
        Ok(Compared::Fully)
    }

    fn doubt(&mut self) -> Result<Option<String>, Stop> {
        Ok(None)
    }

    /// Compares the keys and values at the revision that was applied last.
    fn compare_rest(&mut self, comparison: &mut Comparison) -> Result<(), Stop> {
        // First, because the operator may cut the comparison short.
        self.copy.compact()?;
        let (mut reader, clerk) = (self.copy.reader(self.progress.position)?, self.copy.clerk);
        let pages = clerk.pages(Scan::prefix(Bytes::copy_from_slice(
            self.copy.settings.prefix,
        )));
        let items = pages.flat_map(|page| match page {
            Ok(page) => page.items.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        let mut items = items.peekable();
        let differs = |comparison: &mut Comparison, name, how| {
            comparison.differs(&Key { database: 0, name }, how);
        };
        while let Some(page) = reader
            .next_page()
            .map_err(|error| self.copy.failed(error))?
        {
            comparison.count(page.len());
            for found in page {
                let order = |item: &Result<crate::kv::Item, _>| {
                    item.as_ref()
                        .map_or(Ordering::Less, |it| it.key.cmp(&found.key))
                };
                while let Some(extra) = items.next_if(|it| order(it).is_lt()) {
                    differs(comparison, extra?.key, EXTRA);
                }
                match items.next_if(|it| order(it).is_eq()).transpose()? {
                    None => differs(comparison, found.key, MISSING),
                    Some(item) if Some(&item.value) == found.value.as_ref() => {}
                    Some(_) => differs(comparison, found.key, DIFFERENT),
                }
            }
            self.copy.flush()?;
        }
        for extra in items {
            differs(comparison, extra?.key, EXTRA);
        }
        Ok(())
    }
}
