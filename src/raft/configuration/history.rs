//! Tracks which configuration applies at each log index.
//!
//! A configuration takes effect when it is appended, not when it commits (thesis 4.1): otherwise
//! nodes would have to agree on the commit in order to agree on the quorum. Truncating its entry
//! restores the previous one. The history is kept apart from the entries to survive compaction.
//!
//! Invariants, asserted by [`ConfigurationHistory::check`]:
//! - the history is never empty, and its indexes ascend;
//! - it starts at or before `applying`, so any future snapshot finds its configuration;
//! - each nonzero index is an entry of this log or is covered by its snapshot.

use std::collections::VecDeque;

use super::{Configuration, LoggedConfiguration};
use crate::raft::entry::{Entry, Payload, SnapshotMeta};
use crate::raft::types::Index;

#[derive(Debug)]
pub(crate) struct ConfigurationHistory {
    /// The last one is in effect.
    list: VecDeque<LoggedConfiguration>,
    /// The initial configuration from this node's settings.
    founding: Configuration,
    /// How often the list has changed.
    version: u64,
}

impl ConfigurationHistory {
    /// Starts from the snapshot's configuration, or else the initial one.
    pub fn found(founding: Configuration, snapshot: Option<&SnapshotMeta>) -> Self {
        let start = snapshot.map(|meta| meta.configuration.clone());
        let mut history = Self { list: VecDeque::new(), founding, version: 0 };
        let start = history.or_founding(start.unwrap_or_default());
        history.list.push_back(start);
        history
    }

    /// Prefers this node's initial configuration to one in a snapshot, which may come from a node
    /// with other addresses or from a release that stored none.
    fn or_founding(&self, stored: LoggedConfiguration) -> LoggedConfiguration {
        if stored.index > 0 || self.founding.is_empty() {
            return stored;
        }
        LoggedConfiguration::founding(self.founding.clone())
    }

    /// The configuration in effect.
    pub fn newest(&self) -> &LoggedConfiguration {
        self.list.back().expect("there is one at least")
    }

    /// The previous configuration; forgotten once the newest is applied.
    pub fn former(&self) -> Option<&LoggedConfiguration> {
        self.list.iter().rev().nth(1)
    }

    /// The configuration as of entry `index`, if still known.
    pub fn at(&self, index: Index) -> Option<&LoggedConfiguration> {
        self.list.iter().rev().find(|logged| logged.index <= index)
    }

    /// A change counter, so that callers can skip unchanged state.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// An entry was added to the log.
    pub fn pushed(&mut self, entry: &Entry) {
        if let Payload::Configuration(configuration) = &entry.payload {
            self.version += 1;
            self.list.push_back(LoggedConfiguration {
                index: entry.id.index,
                configuration: (**configuration).clone(),
            });
        }
    }

    /// The log was truncated from `from`. The committed configuration always survives.
    pub fn truncated(&mut self, from: Index) {
        let before = self.list.len();
        self.list.retain(|logged| logged.index < from);
        self.version += u64::from(self.list.len() != before);
    }

    /// A snapshot was installed. Later configurations survive only if the log suffix does (`fits`).
    pub fn installed(&mut self, meta: &SnapshotMeta, fits: bool) {
        let last = meta.last.index;
        self.list.retain(|logged| fits && logged.index > last);
        let start = self.or_founding(meta.configuration.clone());
        self.list.push_front(start);
        self.version += 1;
    }

    /// Forgets configurations superseded by `index`: no older state will be snapshotted.
    pub fn applied(&mut self, index: Index) {
        while self.list.get(1).is_some_and(|next| next.index <= index) {
            self.list.pop_front();
        }
    }

    /// Asserts the invariants at the top of this file.
    pub fn check(&self, applying: Index, last: Index) {
        let in_order = self.list.iter().is_sorted_by(|a, b| a.index < b.index);
        assert!(in_order, "configurations out of order: {:?}", self.list);

        let first = self.list.front().map(|logged| logged.index);
        assert!(
            first.is_some_and(|first| first <= applying),
            "no configuration is known for what is executed next"
        );

        let newest = self.newest().index;
        assert!(newest <= last, "a configuration at {newest}, past the log");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::EntryId;

    fn entry(index: Index) -> Entry {
        Entry {
            id: EntryId { term: 1, index },
            time_ms: 0,
            payload: Payload::Configuration(Box::new(Configuration::of_voters([index]))),
        }
    }

    /// With the configurations at 0, 3, 5 and 9.
    fn some() -> ConfigurationHistory {
        let mut some = ConfigurationHistory::found(Configuration::of_voters([1]), None);
        [3, 5, 9].iter().for_each(|index| some.pushed(&entry(*index)));
        some
    }

    fn meta(last: Index, configuration: Index) -> SnapshotMeta {
        SnapshotMeta {
            last: EntryId { term: 1, index: last },
            time_ms: 0,
            configuration: LoggedConfiguration {
                index: configuration,
                configuration: Configuration::of_voters([configuration]),
            },
        }
    }

    fn indexes(of: &ConfigurationHistory) -> Vec<Index> {
        of.list.iter().map(|logged| logged.index).collect()
    }

    #[test]
    fn the_newest_configuration_applies_and_truncation_restores_the_previous_one() {
        let mut some = some();
        assert_eq!(some.newest().index, 9);
        assert_eq!(some.former().map(|former| former.index), Some(5));
        some.truncated(9);
        assert_eq!(some.newest().index, 5);
        some.truncated(2);
        assert_eq!(some.newest().index, 0);
        assert_eq!(some.former(), None);
    }

    #[test]
    fn each_index_maps_to_the_configuration_in_effect_there() {
        let mut some = some();
        let at = |some: &ConfigurationHistory, index| some.at(index).map(|logged| logged.index);
        assert_eq!(at(&some, 2), Some(0));
        assert_eq!(at(&some, 3), Some(3));
        assert_eq!(at(&some, 8), Some(5));
        some.applied(5);
        assert_eq!(indexes(&some), [5, 9]);
        assert_eq!(at(&some, 4), None);
        some.applied(8);
        assert_eq!(indexes(&some), [5, 9]);
    }

    #[test]
    fn a_snapshot_replaces_the_configurations_that_it_covers() {
        let mut fitting = some();
        fitting.installed(&meta(7, 5), true);
        assert_eq!(indexes(&fitting), [5, 9]);
        let mut other = some();
        other.installed(&meta(7, 4), false);
        assert_eq!(indexes(&other), [4]);
    }

    #[test]
    fn a_snapshot_that_ends_with_a_configuration_does_not_duplicate_it() {
        let mut history = some();

        history.installed(&meta(5, 5), true);

        assert_eq!(indexes(&history), [5, 9]);
    }

    /// A caller that saw a version again would miss the changes in between.
    #[test]
    fn the_version_grows_with_each_change_and_only_then() {
        let mut history = some();
        let mut versions = vec![history.version()];

        history.truncated(10);
        assert_eq!(history.version(), versions[0], "no configuration was removed");

        history.truncated(9);
        versions.push(history.version());
        history.pushed(&entry(10));
        versions.push(history.version());
        history.installed(&meta(12, 11), false);
        versions.push(history.version());
        assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
    }

    #[test]
    #[should_panic(expected = "configurations out of order")]
    fn two_configurations_at_one_index_violate_the_invariants() {
        let mut history = some();
        history.pushed(&entry(9));

        history.check(0, 9);
    }

    #[test]
    fn the_configured_founders_override_a_bootstrap_configuration_in_a_snapshot() {
        let reported = Configuration::founding([(1, "here:1".into())]);
        let found = ConfigurationHistory::found(reported.clone(), Some(&meta(7, 0)));
        assert_eq!(found.newest().configuration, reported);
        let joiner = ConfigurationHistory::found(Configuration::default(), Some(&meta(7, 0)));
        let carried = Configuration::of_voters([0]);
        assert_eq!(joiner.newest().configuration, carried);
    }
}
