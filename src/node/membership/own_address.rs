//! This node's address setting: `--address`, else its entry in `--cluster`, else `--listen`.
//!
//! A setting that differs from the log may be older than the log, as after `kvcli member move` to a
//! proxy. So it counts as changed only if it also differs from the one that the node has saved.

use std::net::SocketAddr;
use std::sync::Arc;

use super::routes::{Mode, Routes};
use crate::machine::StateMachine;
use crate::net::Advertised;
use crate::node::Config;
use crate::node::shared::Shared;
use crate::raft::{NodeId, Raft, Term};
use crate::storage::Disk;
use crate::storage::address_setting::{self, Saved};

/// How many terms the first election at a list of new addresses skips. The nodes may be copies from
/// different moments, and the original may have held elections in between. With one of those terms,
/// a later copy would win an election and replace what the earlier copies have committed.
const SKIPPED_TERMS: Term = 1_000_000;

/// The setting, if it names one host and port.
fn setting_of(config: &Config) -> Option<&str> {
    let listed = config.members.get(&config.id);
    let address = config.address.as_ref().or(listed).or(config.listen.as_ref())?;
    let socket = address.parse::<SocketAddr>();
    let is_any = socket.is_ok_and(|socket| socket.ip().is_unspecified() || socket.port() == 0);
    (!is_any).then_some(address)
}

/// A member as `--cluster` and [`Saved::list`] spell it.
fn list_entry(id: NodeId, address: &str) -> String {
    format!("{id}={address}")
}

/// The routes for the current settings. `saved` has those of an earlier run.
pub(crate) fn routes(config: &Config, saved: Option<&Saved>, has_members: bool) -> Routes {
    let Some(address) = setting_of(config) else {
        return Routes::new(config);
    };
    let has_changed = match saved {
        Some(saved) => saved.address != address,
        // A directory with members has run before, with an unknown setting. One without is new.
        None => has_members,
    };
    if !has_changed {
        return Routes::new(config);
    }

    // An entry from before that member's move is recorded for nobody either, but is not new.
    let former = Vec::from_iter(saved.iter().flat_map(|saved| saved.list.split(',')));
    let mut listed = config.members.clone();
    listed.retain(|id, address| !former.contains(&list_entry(*id, address).as_str()));
    Routes::after_change(config, address, listed)
}

/// The address settings of a starting node.
pub struct AddressSetting {
    disk: Arc<dyn Disk>,
    unsaved: Option<Saved>,
    has_members: bool,
    pub(crate) routes: Routes,
}

impl AddressSetting {
    /// Reads the saved settings. `has_members`: the data directory has a logged configuration.
    pub fn read(config: &Config, disk: Arc<dyn Disk>, has_members: bool) -> Self {
        let saved = address_setting::read(disk.clone());
        let routes = routes(config, saved.as_ref().filter(|_| has_members), has_members);
        let entries = config.members.iter().map(|(id, address)| list_entry(*id, address));
        let list = Vec::from_iter(entries).join(",");
        let current = setting_of(config).map(|address| Saved { address: address.into(), list });
        let unsaved = current.filter(|current| saved.as_ref() != Some(current));
        Self { disk, unsaved, has_members, routes }
    }

    /// Makes the node route by this setting, and publishes its members. Call before any other step.
    /// `is_joining`: no committed configuration is known to have the data directory.
    pub fn apply<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        announced: Arc<Advertised>,
        is_joining: bool,
    ) {
        let mut routes = self.routes.clone();
        if is_joining {
            routes.begin_join(shared.with_raft(Raft::member));
        }
        let min_term = shared.with_raft(|raft| {
            let is_listed = routes.mode(raft.configuration()) == Mode::Listed;
            if is_listed && !raft.contacts().is_empty() { raft.term() + SKIPPED_TERMS } else { 0 }
        });
        shared.membership.set_routes(routes, announced);
        shared.update(|replica| replica.set_min_campaign_term(min_term));
        self.save(shared);
    }

    pub(crate) fn is_saved(&self) -> bool {
        self.unsaved.is_none()
    }

    /// Writes the node's address setting to its data directory, and blocks meanwhile. A changed
    /// setting is written only once the log has it permanently: a copied directory would otherwise
    /// restart as unchanged, and dial the original cluster. A new directory is written at once.
    pub fn save<S: StateMachine>(&mut self, shared: &Shared<S>) {
        let Some(setting) = &self.unsaved else {
            return;
        };
        let is_recorded = |raft: &Raft| {
            let newest = raft.configuration();
            newest.index <= raft.commit().min(raft.durable_index())
                && self.routes.unrecorded(newest).is_none()
        };
        if self.has_members && !shared.with_raft(is_recorded) {
            return;
        }

        if let Err(error) = address_setting::write(self.disk.clone(), setting) {
            log::warn!("cannot save this node's address setting: {error}");
        }
        self.unsaved = None;
        shared.membership.note_saved();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_the_first_of_three_options_if_that_names_one_address() {
        let mut config = Config::new(1, [], "in memory");
        for any in ["0.0.0.0:1", "[::]:1", "127.0.0.1:0"] {
            config.listen = Some(any.into());
            assert_eq!(setting_of(&config), None);
        }
        config.listen = Some("listen:1".into());
        assert_eq!(setting_of(&config), Some("listen:1"));
        config.members.insert(1, "list:1".into());
        assert_eq!(setting_of(&config), Some("list:1"));
        config.address = Some("address:1".into());
        assert_eq!(setting_of(&config), Some("address:1"));
    }

    #[test]
    fn only_a_setting_that_differs_from_the_saved_one_has_changed() {
        let config = Config::new(1, [(1, "own:1".into())], "in memory");
        for (saved, has_members, has_changed) in [
            (Some("own:1"), true, false),
            (Some("former:1"), true, true),
            (Some("former:1"), false, true),
            (None, true, true),
            (None, false, false),
        ] {
            let saved = saved.map(|address| Saved { address: address.into(), list: String::new() });
            let found = routes(&config, saved.as_ref(), has_members).changed().is_some();
            assert_eq!(found, has_changed, "wrong age of a setting after {saved:?}");
        }
    }

    #[test]
    fn only_the_entries_that_differ_from_the_saved_list_are_new() {
        let config =
            Config::new(1, (1..).zip(["x:1", "b:1", "y:1"].map(String::from)), "in memory");
        let saved = Saved { address: "a:1".into(), list: "1=a:1,2=b:1,3=c:1".into() };
        let routes = routes(&config, Some(&saved), true);
        assert_eq!(Vec::from_iter(routes.listed().keys()), [&1, &3], "an outdated entry is new");
    }
}
