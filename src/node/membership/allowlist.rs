//! The addresses that a node may use while those in its log may belong to another cluster.
//!
//! A copy of a data directory has the ids and the recorded addresses of its original, and no probe
//! can tell it from a node that has moved. So a node at a new address uses only the addresses that
//! its settings name, that their owners give, or that another member uses. It neither dials any
//! other address nor reveals it, which is why members can trust what they learn from each other.
//!
//! A joining node follows the same rule, because it may replay the log from before such a move.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::Config;
use crate::raft::{Configuration, LoggedConfiguration, Member, NodeId};

/// Far more than a configuration has members.
const MAX_ADDRESSES: usize = 1024;

/// When the node may use all recorded addresses again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Until {
    /// A committed configuration has its data directory. A leader adds no member beside an address
    /// that it may not use itself.
    Joined,
    /// Its own address is recorded, and all others are allowed; see
    /// [`relocation`](super::relocation).
    Relocated,
}

#[derive(Clone)]
pub(crate) struct Allowlist {
    pub until: Until,
    addresses: BTreeSet<String>,
    /// Where each node is, by the settings or by its own handshake.
    owners: BTreeMap<NodeId, String>,
}

impl Allowlist {
    /// The addresses in the settings, of which `own` is this node's.
    pub fn of(config: &Config, own: &str, until: Until) -> Self {
        let mut owners = config.members.clone();
        owners.extend(config.reach.clone());
        owners.insert(config.id, own.to_string());
        Self {
            until,
            addresses: named(config).into_iter().chain([own.to_string()]).collect(),
            owners,
        }
    }

    pub fn allows(&self, address: &str) -> bool {
        self.addresses.contains(address)
    }

    /// Returns whether the address is new.
    pub fn allow(&mut self, address: &str) -> bool {
        self.addresses.len() < MAX_ADDRESSES && self.addresses.insert(address.to_string())
    }

    /// Allows the address that a node gives as its own. Returns whether it is new.
    pub fn note_owner(&mut self, id: NodeId, address: &str) -> bool {
        let is_new = self.allow(address);
        if is_new {
            self.owners.insert(id, address.to_string());
        }
        is_new
    }

    pub fn address_of(&self, id: NodeId) -> Option<&String> {
        self.owners.get(&id)
    }

    /// Copies a configuration, and clears the addresses that are not allowed. Callers skip empty
    /// addresses, so a starting node does not dial the cluster that it was copied from.
    pub fn filter(&self, logged: &LoggedConfiguration) -> LoggedConfiguration {
        with_addresses(logged, |member| {
            Some(member.address.clone()).filter(|address| self.allows(address))
        })
    }
}

/// The addresses of other nodes in the settings.
pub(super) fn named(config: &Config) -> BTreeSet<String> {
    let listed = config.members.iter().chain(&config.reach);
    let others = listed.filter(|(id, _)| **id != config.id);
    others.map(|(_, address)| address).chain(&config.join).cloned().collect()
}

/// The change to a node's settings that allows a member's address. `--reach` would allow it too,
/// but would still override the address after that member has moved.
pub(super) fn how_to_name(config: &Config, id: NodeId, address: &str) -> String {
    if config.members.is_empty() {
        format!("{address} in --join")
    } else {
        format!("{id}={address} in its --cluster list")
    }
}

/// Copies a configuration, and gives each member the result of `address_of` or an empty address.
pub(super) fn with_addresses(
    logged: &LoggedConfiguration,
    address_of: impl Fn(&Member) -> Option<String>,
) -> LoggedConfiguration {
    let configuration = &logged.configuration;
    let [members, outgoing] =
        [configuration.members(), configuration.outgoing()].map(|members| {
            Vec::from_iter(members.iter().map(|member| Member {
                address: address_of(member).unwrap_or_default(),
                ..*member
            }))
        });
    LoggedConfiguration {
        index: logged.index,
        configuration: Configuration::of(configuration.lineage(), members, outgoing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_the_setting_with_which_the_node_was_started() {
        let founder = Config::new(1, [(1, "own:1".to_string())], "data");
        assert_eq!(how_to_name(&founder, 2, "peer:2"), "2=peer:2 in its --cluster list");

        let joiner = Config::new(1, [], "data");
        assert_eq!(how_to_name(&joiner, 2, "peer:2"), "peer:2 in --join");
    }
}
