//! Where a node finds the other members, for dialling, forwarding, joining and repair.
//!
//! A copy of a data directory has the ids and the recorded addresses of its original. It must not
//! use those addresses, or its votes and its clients would reach the original cluster. The only
//! sign of a copy is a changed [address setting](super::own_address), which a moved node has too.
//!
//! The [`Mode`] follows from the newest configuration, committed or not. So it holds across
//! restarts, and a node goes back to its former mode if the entry with its address is truncated.

use std::collections::BTreeMap;

use crate::node::Config;
use crate::raft::{LoggedConfiguration, MemberId, NodeId};

/// Which addresses a node uses, besides those of `--reach` and of the peers that call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Those in the log.
    Recorded,
    /// Those in `--cluster`, if any. The node has yet to replay its own addition, and earlier
    /// entries may have the addresses from before the cluster was cloned.
    Joining,
    /// Those in `--cluster`, which gives every member a new one. A leader records them.
    Listed,
    /// None. The setting has changed, and the node waits for `kvcli member move`.
    Waiting,
}

/// The settings that decide a node's [`Mode`].
#[derive(Clone)]
pub(crate) struct Routes {
    id: NodeId,
    /// `--cluster`. With a changed setting, that and the other changed entries.
    listed: BTreeMap<NodeId, String>,
    reach: BTreeMap<NodeId, String>,
    has_changed: bool,
    /// This node, until a committed configuration has its data directory.
    joining: Option<MemberId>,
}

impl Routes {
    /// For a node with an unchanged address setting.
    pub fn new(config: &Config) -> Self {
        Self {
            id: config.id,
            listed: config.members.clone(),
            reach: config.reach.clone(),
            has_changed: false,
            joining: None,
        }
    }

    /// For a node whose setting has changed to `address`. `listed` has the changes of `--cluster`.
    pub fn after_change(
        config: &Config,
        address: &str,
        mut listed: BTreeMap<NodeId, String>,
    ) -> Self {
        listed.insert(config.id, address.into());
        Self { listed, has_changed: true, ..Self::new(config) }
    }

    pub fn begin_join(&mut self, me: MemberId) {
        self.joining = Some(me);
    }

    /// Ends the join if this committed configuration has the node's data directory.
    pub fn note_committed(&mut self, committed: &LoggedConfiguration) {
        self.joining.take_if(|me| committed.index > 0 && is_listed(committed, *me));
    }

    /// The setting is permanently in the log, so a later move leaves it merely outdated.
    pub fn note_saved(&mut self) {
        self.has_changed = false;
    }

    /// The address setting, if it differs from the saved one.
    pub fn changed(&self) -> Option<&str> {
        self.listed.get(&self.id).filter(|_| self.has_changed).map(String::as_str)
    }

    /// The changed setting, unless `logged` has it.
    pub fn unrecorded(&self, logged: &LoggedConfiguration) -> Option<&str> {
        let own = logged.configuration.contact(self.id).filter(|_| logged.index > 0);
        self.changed().filter(|setting| own.is_none_or(|own| own.address != *setting))
    }

    pub fn mode(&self, newest: &LoggedConfiguration) -> Mode {
        if self.unrecorded(newest).is_some() {
            if self.lists_new_addresses(newest) { Mode::Listed } else { Mode::Waiting }
        } else if self.joining.is_some_and(|me| !is_listed(newest, me)) {
            Mode::Joining
        } else {
            Mode::Recorded
        }
    }

    /// Whether every member is listed at an address that is recorded for none. An original may
    /// still run at any recorded address, so a swap or a rotation does not count.
    fn lists_new_addresses(&self, newest: &LoggedConfiguration) -> bool {
        let members = || newest.configuration.contacts();
        let is_new = |address: &String| members().all(|member| member.address != *address);
        newest.index > 0
            && newest.configuration.contact(self.id).is_some()
            && members().all(|member| self.listed.get(&member.id).is_some_and(is_new))
    }

    pub fn listed(&self) -> &BTreeMap<NodeId, String> {
        &self.listed
    }

    /// The address by which this node knows a member, if it may use one.
    pub fn address_of<'a>(
        &'a self,
        newest: &'a LoggedConfiguration,
        id: NodeId,
    ) -> Option<&'a str> {
        let address = match self.mode(newest) {
            Mode::Recorded => newest.configuration.contact(id).map(|member| &member.address),
            Mode::Joining | Mode::Listed => self.listed.get(&id),
            Mode::Waiting => None,
        };
        address.map(String::as_str).filter(|address| !address.is_empty())
    }

    /// Where this node dials a member, if anywhere.
    pub fn dial<'a>(&'a self, newest: &'a LoggedConfiguration, id: NodeId) -> Option<&'a str> {
        self.reach.get(&id).map(String::as_str).or_else(|| self.address_of(newest, id))
    }
}

fn is_listed(logged: &LoggedConfiguration, me: MemberId) -> bool {
    let configuration = &logged.configuration;
    configuration.contacts().any(|member| configuration.seats(member, me))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, Member, MemberRole};

    /// Members 1, 2, ... at these addresses. Each has the data directory with its own number.
    fn logged(addresses: &str) -> LoggedConfiguration {
        let members = (1..).zip(addresses.split(' ')).map(|(id, address): (NodeId, _)| Member {
            id,
            dir: Some(id.into()),
            address: address.into(),
            role: MemberRole::Voter,
        });
        let configuration = Configuration::of(7, members.collect(), Vec::new());
        LoggedConfiguration { index: 5, configuration }
    }

    fn config(list: &str) -> Config {
        Config::new(1, (1..).zip(list.split_whitespace().map(String::from)), "in memory")
    }

    fn routes(config: &Config, changed: Option<&str>) -> Routes {
        let after_change = |address| Routes::after_change(config, address, config.members.clone());
        changed.map_or_else(|| Routes::new(config), after_change)
    }

    #[test]
    fn a_changed_setting_waits_unless_every_member_gets_an_address_that_none_has() {
        for (recorded, list, changed, expected, second) in [
            ("a b c", "x y z", None, Mode::Recorded, Some("b")),
            ("x b c", "x y z", Some("x"), Mode::Recorded, Some("b")),
            ("a b c", "x y z", Some("x"), Mode::Listed, Some("y")),
            ("a b c", "x y z w", Some("x"), Mode::Listed, Some("y")),
            ("a", "", Some("x"), Mode::Listed, None),
            ("a b c", "x b c", Some("x"), Mode::Waiting, None),
            ("a b c", "x y c", Some("x"), Mode::Waiting, None),
            ("a b c", "x y", Some("x"), Mode::Waiting, None),
            ("a b c", "", Some("x"), Mode::Waiting, None),
            ("a b c", "b c a", Some("b"), Mode::Waiting, None),
            ("a b c", "x y a", Some("x"), Mode::Waiting, None),
        ] {
            let (routes, newest) = (routes(&config(list), changed), logged(recorded));
            let found = (routes.mode(&newest), routes.dial(&newest, 2));
            assert_eq!(found, (expected, second), "wrong route: {recorded} listed as {list}");
        }
    }

    #[test]
    fn a_waiting_node_dials_where_reach_says_and_names_no_address() {
        let config = Config { reach: [(2, "way".into())].into(), ..config("x b c") };
        let (routes, newest) = (routes(&config, Some("x")), logged("a b c"));
        assert_eq!([2, 3].map(|id| routes.dial(&newest, id)), [Some("way"), None]);
        assert_eq!(routes.address_of(&newest, 2), None);
    }

    #[test]
    fn a_joining_node_uses_only_the_addresses_that_are_logged_beside_its_directory() {
        let mut routes = Routes::new(&Config::new(3, [], "in memory"));
        routes.begin_join(MemberId { id: 3, dir: 3 });
        let (before, added) = (logged("a b"), logged("x y z"));
        routes.note_committed(&before);
        assert_eq!(routes.dial(&before, 2), None, "a joining node dials a former address");
        assert_eq!(routes.dial(&added, 2), Some("y"));

        routes.note_committed(&added);
        assert_eq!(routes.dial(&logged("x y"), 2), Some("y"), "a removed node keeps its routes");
    }
}
