//! Compares raftkv with the inventory of etcd's keys, while both change.
//!
//! One scan reads all keys, and a watch shows every later write, also those of other clients. A key
//! is unconfirmed until one of these shows the inventory's value. The switch reads only such keys.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::cli::loader::Key;
use crate::cli::migrate::etcd::inventory::{Inventory, between};
use crate::cli::migrate::follow::{Comparison, DIFFERENT, EXTRA, MISSING, POLL};
use crate::cli::migrate::retry::MAX_OUTAGE;
use crate::client::{Clerk, Ended, Error, Watcher};
use crate::kv::{Changed, Scan, Watch};

/// How often the watch is read. A read without a change delays the import's writes.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// The longest timeout of one read of the watch.
const MAX_POLL: Duration = Duration::from_secs(5);
/// With more unconfirmed keys, the switch scans all keys instead.
const MAX_UNCONFIRMED: usize = 1000;

pub struct Target<'a> {
    clerk: &'a Clerk,
    prefix: Bytes,
    /// What the scan has yet to read.
    rest: Option<Scan>,
    /// `None` if `unconfirmed` is incomplete.
    watcher: Option<Watcher>,
    watched: Instant,
    /// Whether the watch fell behind the history, so that a new scan is worthwhile.
    is_behind: bool,
    unconfirmed: BTreeSet<Bytes>,
}

impl<'a> Target<'a> {
    pub fn new(clerk: &'a Clerk, prefix: &[u8]) -> Result<Self, Error> {
        let prefix = Bytes::copy_from_slice(prefix);
        let watch = Watch::prefix(prefix.clone(), clerk.revision()? + 1);
        Ok(Self {
            clerk,
            rest: Some(Scan::prefix(prefix.clone())),
            prefix,
            watcher: Some(clerk.watch(watch)),
            watched: Instant::now(),
            is_behind: false,
            unconfirmed: BTreeSet::new(),
        })
    }

    /// Notes that the inventory's entry has changed.
    pub fn note_change(&mut self, key: &[u8]) {
        if self.watcher.is_some() {
            self.unconfirmed.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Compares at most one page. Returns whether the rest is for the switch.
    pub fn compare_some(&mut self, inventory: &Inventory) -> Result<bool, Error> {
        if self.is_behind {
            *self = Self::new(self.clerk, &self.prefix)?;
        }
        self.scan_page(inventory)?;
        if self.watched.elapsed() >= WATCH_INTERVAL {
            self.read_watch(inventory)?;
        }
        Ok(self.rest.is_none())
    }

    pub fn compare_rest(
        &mut self,
        inventory: &Inventory,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        while self.rest.is_some() {
            self.compare_some(inventory)?;
        }
        self.read_watch(inventory)?;

        let only = |key: &Bytes| Scan::range(key.clone(), Some([&key[..], b"\0"].concat().into()));
        let scans = if self.watcher.is_some() {
            self.unconfirmed.iter().map(only).collect()
        } else {
            vec![Scan::prefix(self.prefix.clone())]
        };

        for mut rest in scans.into_iter().map(Some) {
            while let Some(scan) = rest {
                rest = compare_page(self.clerk, &scan, inventory, |name, how| {
                    comparison.differs(&Key { database: 0, name }, how);
                })?;
            }
        }

        comparison.count(inventory.len());
        Ok(())
    }

    fn scan_page(&mut self, inventory: &Inventory) -> Result<(), Error> {
        if let Some(scan) = self.rest.take() {
            self.rest = compare_page(self.clerk, &scan, inventory, |key, _| {
                self.unconfirmed.insert(key);
            })?;
        }
        Ok(())
    }

    /// Reads the watch up to the current revision.
    fn read_watch(&mut self, inventory: &Inventory) -> Result<(), Error> {
        let Some(watcher) = &mut self.watcher else {
            return Ok(());
        };

        let goal = self.clerk.revision()?;
        let began = Instant::now();
        let mut timeout = POLL;
        while Watcher::position(watcher) <= goal && began.elapsed() < MAX_OUTAGE {
            let changes = match watcher.next_within(timeout) {
                Ok(changeset) => changeset.changes,
                Err(Ended::Quiet) => {
                    // A slow cluster answers no short poll, and a long one delays a fast switch.
                    timeout = MAX_POLL.min(timeout * 2);
                    continue;
                }
                Err(ended) => {
                    self.is_behind = matches!(ended, Ended::Failed(Error::Forgotten { .. }));
                    break;
                }
            };

            for change in changes {
                let expected = inventory.get(&change.key);
                let is_equal = match &change.now {
                    Changed::Put { value, .. } => {
                        expected.is_some_and(|known| known.has_value(value))
                    }
                    Changed::Deleted | Changed::Expired => expected.is_none(),
                };
                if is_equal {
                    self.unconfirmed.remove(&change.key);
                } else {
                    self.unconfirmed.insert(change.key);
                }
            }
        }

        if Watcher::position(watcher) <= goal || self.unconfirmed.len() > MAX_UNCONFIRMED {
            self.watcher = None;
            self.rest = None;
            self.unconfirmed.clear();
        }
        self.watched = Instant::now();
        Ok(())
    }
}

/// Reports the differences in the first page of a scan, and returns the rest of that scan.
fn compare_page(
    clerk: &Clerk,
    scan: &Scan,
    inventory: &Inventory,
    mut differs: impl FnMut(Bytes, &str),
) -> Result<Option<Scan>, Error> {
    let page = clerk.scan(scan.clone())?;
    let rest = scan.next(&page);
    let end = page.next.or_else(|| scan.end.clone());

    let mut items = page.items.into_iter().peekable();
    for (key, expected) in between(inventory, scan.start.clone(), end) {
        while let Some(extra) = items.next_if(|item| item.key < *key) {
            differs(extra.key, EXTRA);
        }
        match items.next_if(|item| item.key == *key) {
            None => differs(key.clone(), MISSING),
            Some(item) if expected.has_value(&item.value) => {}
            Some(item) => differs(item.key, DIFFERENT),
        }
    }
    items.for_each(|extra| differs(extra.key, EXTRA));
    Ok(rest)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cli::loader::tests::{run, store};
    use crate::client::{Answered, CallError, Stop, Transport};
    use crate::kv::{Changes, Position, Reply};
    use crate::raft::Index;
    use crate::wire::client::{Answer, Ask};
    use crate::wire::codec;

    /// A store that answers a watch only if its timeout is long enough, and then without changes.
    struct Slow(Arc<dyn Transport>);

    impl Transport for Slow {
        fn call(
            &self,
            server: &str,
            ask: &Ask,
            known: Index,
            timeout: Duration,
            stop: &Stop,
        ) -> Result<Answered, CallError> {
            if !matches!(ask, Ask::Watch(_)) {
                return self.0.call(server, ask, known, timeout, stop);
            }
            if timeout < Duration::from_millis(100) {
                return Err(CallError::Lost("timed out".into()));
            }
            let reply =
                Reply::Changes(Changes { changes: Vec::new(), next: Position::before(u64::MAX) });
            Ok(Answer::Reply(codec::to_bytes(&reply)).into())
        }
    }

    #[test]
    fn the_watch_of_a_slow_cluster_is_read() {
        let fast = store("");
        let slow: Arc<dyn Transport> = Arc::new(Slow(fast.transport()));
        let clerk = Clerk::over(slow, fast.servers(), fast.options().clone()).unwrap();
        let mut target = Target::new(&clerk, b"a").unwrap();
        run(&fast, "SET b 1");
        target.read_watch(&Inventory::new()).unwrap();
        assert!(target.watcher.is_some(), "the watch was given up");
    }
}
