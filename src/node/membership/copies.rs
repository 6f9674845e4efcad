//! Keeps a copy of a data directory out of a cluster in which its original still runs.
//!
//! If a copy's settings name a member of the original cluster, the [allowlist](super::allowlist)
//! lets the copy dial that member. The copy could then ask the leader for its original's place. So
//! the node first probes the old address of each member that the settings have moved, and waits
//! while such a member still answers there.
//!
//! If one process answers at both addresses, the settings may only have another name for its host.
//! The node then looks for its peers, but does not record its address: a cloned machine may resolve
//! its original's name to itself.
//!
//! A clone may find nothing at that name, and conclude that it has moved. So the leader
//! [checks](check_runs_once) too.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use super::locator::Locate;
use super::own_address::AddressSetting;
use crate::health::gauges;
use crate::machine::StateMachine;
use crate::node::peers::tcp::Tcp;
use crate::node::shared::Shared;
use crate::raft::{Member, NodeId, Raft, RoleName};
use crate::wire::client::{Answer, Ask};
use crate::wire::replica::gauge;

/// How long the leader waits for a status. The old address of a real move may drop packets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a member answers whose address in the settings is not the recorded one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    #[default]
    Left,
    /// At both, and it is the same process.
    Alias,
    /// Only at the recorded address. It may yet move.
    Recorded,
    /// At both, and it may run twice.
    Both,
}

#[derive(Default)]
pub(super) struct CopyCheck {
    /// The members that have answered at both addresses. Their later silence proves nothing,
    /// because an original may be down for a restart.
    at_both: BTreeMap<NodeId, Presence>,
    /// The last result, so that it is logged once.
    last: Presence,
    /// Where the original was last [found](Self::finds_original), for the same purpose.
    original: Option<String>,
}

impl CopyCheck {
    /// Returns the strongest sign that this node runs on a copy. Blocks while it probes.
    pub fn probe<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        tcp: &Tcp,
        setting: &AddressSetting,
    ) -> Presence {
        let address = setting.address();
        let id = shared.config.id;
        let recorded = shared.with_raft(|raft| raft.configuration().configuration.clone());
        if setting.is_listen_only() || recorded.contact(id).is_none_or(|own| own.address == address)
        {
            *self = Self::default();
            return Presence::Left;
        }

        let mut listed = shared.config.members.clone();
        listed.insert(id, address.to_string());
        // Each probe of a network that is gone lasts until its timeout, so all run at once.
        let found = thread::scope(|scope| {
            let probes = Vec::from_iter(listed.iter().filter_map(|(node, at)| {
                let member = recorded.contact(*node).filter(|member| member.address != *at)?;
                let is_own = *node == id;
                let probe = move || (presence(tcp, member, at, is_own), member);
                let builder = thread::Builder::new().name("probe".to_string());
                Some(builder.spawn_scoped(scope, probe))
            }));
            let results = probes.into_iter().map(|spawned| spawned.ok()?.join().ok());
            results.collect::<Option<Vec<_>>>()
        });

        let found = found.unwrap_or_default();
        let Some(&(strongest, member)) = found.iter().max_by_key(|result| result.0) else {
            // A probe could not be started, so an original may have been missed.
            return Presence::Both;
        };

        if strongest > self.last && setting.is_pending() {
            let also = if strongest == Presence::Recorded { "not" } else { "and" };
            log::warn!(
                "node {} answers at its recorded address, {}, {also} at the one in the settings, \
                 so this node keeps the recorded addresses. If it runs on a copy of a data \
                 directory, stop it. If it has moved: kvcli member move {id}={address}",
                member.id,
                member.address
            );
        }

        for (presence, member) in found {
            if matches!(presence, Presence::Alias | Presence::Both) {
                self.at_both.insert(member.id, presence);
            }
        }
        self.last = self.at_both.values().copied().fold(strongest, Presence::max);
        self.last
    }

    /// Whether another process has this node's directory at an address that its peers know. The
    /// original may have moved since the copy was made, and the copy's log then lacks that address.
    pub fn finds_original<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        tcp: &Tcp,
        setting: &AddressSetting,
        known_at: BTreeSet<String>,
    ) -> bool {
        if !setting.is_pending() {
            return false;
        }

        let me = shared.with_raft(Raft::member);
        // An address at which this very process answers is only another name for this node.
        let original = known_at.into_iter().find(|address| {
            address != setting.address()
                && tcp.directory_at(me.id, address) == Some(me.dir)
                && tcp.process_at(address) != Some(tcp.process)
        });

        if let Some(address) = &original
            && original != self.original
        {
            log::warn!(
                "node {} also runs at {address}, so this node does not record its own address. If \
                 it runs on a copy of a data directory, stop it",
                me.id
            );
        }

        self.original = original;
        self.original.is_some()
    }
}

/// Refuses to record `address` for a member while another process runs as that member. Blocks.
pub(super) fn check_runs_once<S: StateMachine>(
    shared: &Shared<S>,
    id: NodeId,
    address: &str,
) -> Result<(), String> {
    let status_at = |at: &str| match shared.transport().ask(at, &Ask::Status, STATUS_TIMEOUT) {
        Ok(Answer::Status(status)) => Some(status).filter(|status| status.id == id),
        _ => None,
    };
    // The allowlist applies, so a cluster of copies does not ask its originals.
    let (Some(current), Some(new)) =
        (shared.dial_address(id), status_at(&shared.config.dials(id, address)))
    else {
        return Ok(());
    };

    let runs_twice = if id == shared.config.id {
        // This node may not reach itself by its recorded name, but a term has only one leader.
        shared.with_raft(|raft| {
            raft.role() == RoleName::Leader && (new.role, new.term) != (raft.role(), raft.term())
        })
    } else {
        status_at(&current).is_some_and(|old| {
            old.gauge(gauge::LINEAGE) == new.gauge(gauge::LINEAGE)
                && old.gauge(gauges::PROCESS) != new.gauge(gauges::PROCESS)
        })
    };
    if !runs_twice {
        return Ok(());
    }
    Err(format!(
        "node {id} still runs at {current}, so {address} has a copy of its data directory: stop \
         the copy. To move the node, stop it, and start it on its own directory at the new address"
    ))
}

fn presence(tcp: &Tcp, member: &Member, listed: &str, is_own: bool) -> Presence {
    let answers_at =
        |at: &str| member.dir.is_some() && tcp.directory_at(member.id, at) == member.dir;
    if !answers_at(&member.address) {
        return Presence::Left;
    }
    if !is_own && !answers_at(listed) {
        return Presence::Recorded;
    }

    let process = if is_own { Some(tcp.process) } else { tcp.process_at(listed) };
    if process.is_some() && process == tcp.process_at(&member.address) {
        Presence::Alias
    } else {
        Presence::Both
    }
}
