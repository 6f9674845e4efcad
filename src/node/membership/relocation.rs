//! Takes a node at a new address from its start until it needs no [`allowlist`] any more.

use std::collections::BTreeSet;
use std::time::Duration;

use super::allowlist;
use super::copies::{CopyCheck, Presence};
use super::join::is_member;
use super::locator::locate_peers;
use super::own_address::AddressSetting;
use crate::machine::StateMachine;
use crate::node::Transport;
use crate::node::peers::tcp::Tcp;
use crate::node::shared::Shared;
use crate::raft::{Contact, NodeId, Raft};
use crate::wire::client::{Answer, Ask};

/// How long a peer may take to report its status.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Members that move together need about this long to find each other.
const WARN_AFTER: Duration = Duration::from_secs(3);

pub(crate) struct Relocation {
    setting: AddressSetting,
    /// The peers as they were recorded at the start.
    former: Vec<Contact>,
    copies: CopyCheck,
    /// The members whose absence is logged.
    reported: BTreeSet<NodeId>,
}

impl Relocation {
    pub fn new(setting: AddressSetting, raft: &Raft) -> Self {
        // Without a log, the contacts come from the settings. They would pass for unmoved peers,
        // and a copy that repairs itself would then probe its original.
        let former = if raft.configuration().index > 0 { raft.contacts() } else { Vec::new() };
        Self { setting, former, copies: CopyCheck::default(), reported: BTreeSet::new() }
    }

    /// Probes the peers' possible addresses, and asks the leader to log this node's new address.
    /// Until then, the configuration points to the old address. The requests block, so the event
    /// loop must not call this.
    pub fn step<S: StateMachine>(&mut self, shared: &Shared<S>, tcp: &Tcp) {
        let has_moved = self.setting.has_moved();
        let known_at = if has_moved { learn_addresses(shared, tcp) } else { BTreeSet::new() };

        // If every member has moved, copies can only form a cluster of their own. The probe is
        // needed only if this node may dial a member at its recorded address.
        let has_unmoved_peer =
            self.former.iter().any(|peer| shared.membership.allows(&peer.address));
        if has_moved && has_unmoved_peer {
            match self.copies.probe(shared, tcp, &self.setting) {
                Presence::Left => {}
                Presence::Alias => return locate_peers(shared, tcp),
                Presence::Recorded | Presence::Both => return,
            }
        }

        locate_peers(shared, tcp);
        if !self.copies.finds_original(shared, tcp, &self.setting, known_at) {
            self.setting.record(shared, tcp);
        }

        if has_moved {
            self.report_missing(shared);
            self.finish(shared);
        }
    }

    fn report_missing<S: StateMachine>(&mut self, shared: &Shared<S>) {
        if shared.uptime() < WARN_AFTER {
            return;
        }
        for Contact { id, address, .. } in shared.membership.withheld() {
            if self.reported.insert(id) {
                let setting = allowlist::how_to_name(&shared.config, id, &address);
                log::warn!(
                    "this node has a new address and may run on a copy, so it does not dial node \
                     {id} at its recorded address, {address}. If that node belongs with this one \
                     and has not moved, restart this node with {setting}"
                );
            }
        }
    }

    fn finish<S: StateMachine>(&mut self, shared: &Shared<S>) {
        // The next start relies on the stored members, in place of the older ones in its snapshot.
        if !self.setting.is_pending()
            && shared.with_raft(is_member)
            && let Some(stored) = shared.files.stored_members()
            && shared.membership.end_allowlist(&stored)
        {
            self.setting.finish_move();
        }
    }
}

/// Allows the recorded addresses that the reachable members use. Returns those that they have for
/// this node.
fn learn_addresses<S: StateMachine>(shared: &Shared<S>, tcp: &Tcp) -> BTreeSet<String> {
    let mut known_at = BTreeSet::new();
    let mut addresses = allowlist::named(&shared.config);
    let peers = shared.with_raft(|raft| raft.contacts());
    addresses.extend(peers.iter().filter_map(|peer| shared.dial_address(peer.id)));

    for address in addresses.iter().take_while(|_| !shared.is_stopping()) {
        if let Ok(Answer::Status(status)) = tcp.ask(address, &Ask::Status, TIMEOUT) {
            shared.membership.allow_recorded(&status.members, tcp);
            let own = status.members.into_iter().find(|(id, _)| *id == shared.config.id);
            known_at.extend(own.map(|(_, address)| address));
        }
    }
    known_at
}
