//! The present values of a watch's keys, as the changes that would create them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::watch::{Changeset, Ended, Watcher};
use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::{Change, Changed, Outcome, Position, Revision, Scan, Values, Watch};

impl Clerk {
    /// Watches keys, beginning with their present values. The start revision of `watch` is ignored.
    ///
    /// The watcher's first [`Changeset`] has a put for each key that exists, in key order, with the
    /// revision of the key's last change. It is the state at one revision, and is empty if there
    /// is no key. Every later change follows once. The call holds all values in memory.
    ///
    /// After [`Error::Forgotten`], keys may have been deleted unseen: discard your copy, and call
    /// this again.
    ///
    /// ```
    /// use raftkv::kv::{Changed, Watch};
    /// # let cluster = raftkv::testkit::Cluster::of_stores(1);
    /// # let clerk = cluster.clerk();
    ///
    /// clerk.put("flags/dark", "on")?;
    /// let mut watcher = clerk.watch_present(Watch::prefix("flags/", 0))?;
    /// clerk.delete("flags/dark")?;
    ///
    /// let present = watcher.next().expect("it was not stopped")?;
    /// assert_eq!(present.changes[0].now, Changed::Put { value: "on".into(), version: 1 });
    /// let next = watcher.next().expect("it was not stopped")?;
    /// assert_eq!(next.changes[0].now, Changed::Deleted);
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`get`](Self::get); [`Error::Forgotten`] if the keys change faster than they can be
    /// read.
    pub fn watch_present(&self, watch: Watch) -> Result<Watcher, Error> {
        let mut present = BTreeMap::new();
        let mut watcher = None;
        for page in PresentPages::of(self, &watch) {
            let page = page?;
            apply(&mut present, page.changes);

            // Each page is read at its own revision. Replaying the changes since the first page
            // brings all keys to one revision, so that no transaction appears in part.
            let from = Position::before(page.revision + 1);
            let watcher =
                watcher.get_or_insert_with(|| self.watch(Watch { from, ..watch.clone() }));
            while Watcher::position(watcher) <= page.revision {
                match watcher.next_within(Duration::ZERO) {
                    Ok(changeset) => apply(&mut present, changeset.changes),
                    Err(Ended::Failed(error)) => return Err(error),
                    Err(Ended::Quiet | Ended::Stopped) => {}
                }
            }
        }

        let mut watcher = watcher.expect("a scan has at least one page");
        let revision = watcher.position() - 1;
        watcher.ready.push_front(Changeset { revision, changes: present.into_values().collect() });
        Ok(watcher)
    }
}

fn apply(present: &mut BTreeMap<Bytes, Change>, changes: Vec<Change>) {
    for change in changes {
        match change.now {
            Changed::Put { .. } => {
                present.insert(change.key.clone(), Change { previous: None, ..change })
            }
            Changed::Deleted | Changed::Expired => present.remove(&change.key),
        };
    }
}

/// Reads a watch's keys one page at a time, so that `kvcli` can print ranges of any size.
pub(crate) struct PresentPages<'a> {
    clerk: &'a Clerk,
    rest: Option<Scan>,
    values: Values,
}

pub(crate) struct PresentPage {
    /// A put for each key.
    pub changes: Vec<Change>,
    /// The exclusive end of the page; `None` for the last one.
    pub end: Option<Bytes>,
    /// The revision at which the page was read.
    pub revision: Revision,
}

impl<'a> PresentPages<'a> {
    pub fn of(clerk: &'a Clerk, watch: &Watch) -> Self {
        let rest = Some(Scan::range(watch.start.clone(), watch.end.clone()));
        Self { clerk, rest, values: watch.values }
    }

    fn read(&mut self, scan: Scan) -> Result<PresentPage, Error> {
        // Unlike a plain scan, a transaction returns its revision.
        let mut read = self.clerk.txn().scan(scan.clone()).commit()?;
        let Some(Outcome::Records { records, next }) = read.outcomes.pop() else {
            return Err(Error::BadAnswer("unexpected reply to a scan".into()));
        };
        self.rest = next.clone().map(|start| Scan { start, ..scan });

        let changes = records.into_iter().map(|(key, found)| {
            let value = if self.values == Values::None { Bytes::new() } else { found.value };
            let now = Changed::Put { value, version: found.version };
            Change { revision: found.modified, key, now, previous: None }
        });
        Ok(PresentPage { changes: changes.collect(), end: next, revision: read.revision })
    }
}

impl Iterator for PresentPages<'_> {
    type Item = Result<PresentPage, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let scan = self.rest.take()?;
        Some(self.read(scan))
    }
}
