//! Finds members that do not answer at their recorded addresses.
//!
//! Recording an address needs a quorum, so a cluster whose majority has moved must first reconnect
//! without the log. The candidates come from `--cluster`, `--join`, requests to move a member, and
//! the logs of peers. They only change where this node dials: votes count by data directory, so
//! only a [copy](super::copies) of a member can be mistaken for it.
//!
//! A stale copy lacks entries that its original has acknowledged, so with a lagging member it could
//! elect a leader that lacks them. A node that has not moved therefore follows a member's own
//! request only if the process at the new address leads already, or in a [swap](swapped). Any other
//! move is logged by a leader, or confirmed by an operator in this node's settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::machine::StateMachine;
use crate::node::Transport;
use crate::node::shared::Shared;
use crate::raft::{Contact, DirectoryId, EntryId, NodeId, Raft, Term};
use crate::wire::client::{Answer, Ask};

/// How long a peer may take to report its status.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the search needs of a transport.
pub trait Locate: Transport {
    /// This node's advertised address.
    fn address(&self) -> &str;

    /// Whether this node's connection to the peer is open.
    fn is_connected(&self, peer: NodeId) -> bool;

    /// The data directory with which node `id` answers at `address`, if it does. Blocks.
    fn directory_at(&self, id: NodeId, address: &str) -> Option<DirectoryId>;

    /// The term in which the process at `address` leads, if it does. Blocks.
    fn term_led_at(&self, address: &str) -> Option<Term>;

    /// The last log entry of the process at `address`, if that process hears no leader. Blocks.
    fn last_entry_at(&self, address: &str) -> Option<EntryId>;
}

/// Probes the members that this node does not hear, and those that it dials at a fallback address.
/// Blocks until the probes have ended.
pub fn locate_peers<S: StateMachine>(shared: &Shared<S>, tcp: &impl Locate) {
    let config = &shared.config;
    let membership = &shared.membership;
    let contacts = shared.with_raft(Raft::contacts);
    let (leader, term) =
        shared.with_raft(|raft| (raft.leader().filter(|_| raft.hears_leader()), raft.term()));
    let leads_at = |address: &str| tcp.term_led_at(address) == Some(term);
    let working = working_addresses(shared, tcp, &contacts);
    let mut swapped =
        if leader.is_none() { swapped(shared, tcp, &contacts) } else { BTreeMap::new() };

    for peer in contacts.iter().filter(|peer| !config.reach.contains_key(&peer.id)) {
        let fallback = membership.fallback_of(peer.id);
        let mut candidates = BTreeSet::new();
        if !working.contains_key(&peer.id) {
            if membership.has_moved() || leader == Some(peer.id) {
                // A copy has the leader's id and directory, but cannot lead in the same term.
                let is_trusted = |at: &String| membership.has_moved() || leads_at(at);
                candidates.extend(membership.take_requested_address(peer.id).filter(is_trusted));
            }
            candidates.extend(swapped.remove(&peer.id));
            candidates.extend(config.members.get(&peer.id).cloned());
            candidates.extend(membership.address_of(peer.id));
            candidates.extend(config.join.iter().cloned());
            if leader == Some(peer.id) {
                candidates.extend(recorded_by_peers(shared, tcp, &working, peer.id));
            }
            candidates.retain(|address| *address != peer.address && *address != tcp.address());
            candidates.retain(|address| working.values().all(|taken| taken != address));
        }
        if candidates.is_empty() && fallback.is_none() {
            continue;
        }

        let probe = |address: &str| {
            if shared.is_stopping() || address == peer.address && !membership.allows(address) {
                return None;
            }
            tcp.directory_at(peer.id, address)
        };
        let Some(found) = find(peer, &candidates, probe) else {
            continue;
        };

        let found = Some(found).filter(|address| **address != peer.address);
        if found == fallback.as_ref() {
            continue;
        }
        if let Some(found) = found {
            log::warn!(
                "node {} is not reached at its recorded address, {}: dialling it at {found}",
                peer.id,
                peer.address
            );
        }
        membership.set_fallback(peer, found.cloned(), tcp);
    }
}

/// The requested addresses to dial among members that have taken each other's recorded addresses.
///
/// No original then runs at such an address, so a copy there is like a directory that was rolled
/// back in place. Still, a member is dialled only if its log, or this node's, is the newest in the
/// swap. So a stale copy gets no vote from this node while another of them has what the copy lacks.
fn swapped<S: StateMachine>(
    shared: &Shared<S>,
    tcp: &impl Locate,
    contacts: &[Contact],
) -> BTreeMap<NodeId, String> {
    let requested = shared.membership.requested_addresses();
    let in_swap = |peer: &&Contact| is_in_swap(peer, contacts, &requested);
    // A request may be outdated, so every member must answer where it has asked to be.
    let logs = contacts.iter().filter(in_swap).map(|peer| {
        let address = &requested[&peer.id];
        let is_there = !shared.is_stopping() && tcp.directory_at(peer.id, address)? == peer.dir?;
        Some((peer.id, address, is_there.then(|| tcp.last_entry_at(address))??))
    });
    let logs = logs.collect::<Option<Vec<_>>>().unwrap_or_default();

    let rank = |last: EntryId| (last.term, last.index);
    let own = rank(shared.with_raft(Raft::last));
    let newest = logs.iter().map(|(_, _, last)| rank(*last)).max();
    let safe = logs.into_iter().filter(|(_, _, last)| Some(rank(*last).max(own)) >= newest);
    safe.map(|(id, address, _)| (id, address.clone())).collect()
}

/// Whether `peer` asks for another member's recorded address, that member for a further one's, and
/// so on until one asks for the address of `peer`.
fn is_in_swap(peer: &Contact, contacts: &[Contact], requested: &BTreeMap<NodeId, String>) -> bool {
    let displaced = |by: &&Contact| {
        let address = requested.get(&by.id)?;
        contacts.iter().find(|other| other.id != by.id && other.address == *address)
    };
    let chain = std::iter::successors(Some(peer), displaced);
    chain.skip(1).take(contacts.len()).any(|member| member.id == peer.id)
}

/// Where this node dials the peers that need no search. An open connection is not enough, because
/// another program may listen at a former address.
fn working_addresses<S: StateMachine>(
    shared: &Shared<S>,
    tcp: &impl Locate,
    contacts: &[Contact],
) -> BTreeMap<NodeId, String> {
    let has_leader = shared.with_raft(Raft::hears_leader);
    // Empty unless this node leads.
    let heard = shared.with_raft(Raft::heard);
    let is_heard = |id: &NodeId| has_leader && (heard.is_empty() || heard.contains(id));
    let ids = contacts.iter().map(|peer| peer.id);
    ids.filter(|id| is_heard(id) && tcp.is_connected(*id))
        .filter_map(|id| Some((id, shared.membership.address_of(id)?)))
        .collect()
}

/// The addresses that other members have recorded for the leader. A follower that has missed the
/// leader's move cannot answer it, and so never receives the entry with the new address.
fn recorded_by_peers<S: StateMachine>(
    shared: &Shared<S>,
    tcp: &impl Locate,
    peers: &BTreeMap<NodeId, String>,
    leader: NodeId,
) -> Vec<String> {
    let mut addresses = Vec::new();
    for (id, address) in peers.iter().take_while(|_| !shared.is_stopping()) {
        let address = shared.config.dials(*id, address);
        if let Ok(Answer::Status(status)) = tcp.ask(&address, &Ask::Status, TIMEOUT) {
            let recorded = status.members.into_iter().find(|(id, _)| *id == leader);
            addresses.extend(recorded.map(|(_, address)| address));
        }
    }
    addresses
}

/// The first address at which the member answers with its data directory. The recorded address
/// comes first, so outdated settings never replace one that works.
fn find<'a>(
    peer: &'a Contact,
    candidates: &'a BTreeSet<String>,
    directory_at: impl Fn(&str) -> Option<DirectoryId>,
) -> Option<&'a String> {
    let directory = peer.dir?;
    let mut addresses = std::iter::once(&peer.address).chain(candidates);
    addresses.find(|address| directory_at(address) == Some(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_is_used_only_if_it_has_the_member_and_the_recorded_address_has_not() {
        let peer = Contact { id: 2, dir: Some(7), address: "recorded:1".into() };
        let candidates = BTreeSet::from(["listed:1".to_string()]);
        for (recorded, listed, expected) in [
            (Some(7), Some(7), Some("recorded:1")),
            (None, Some(7), Some("listed:1")),
            (Some(8), Some(7), Some("listed:1")),
            (None, Some(8), None),
            (None, None, None),
        ] {
            let probe = |at: &str| if at == "listed:1" { listed } else { recorded };
            let found = find(&peer, &candidates, probe);
            assert_eq!(found.map(String::as_str), expected);
        }
    }

    #[test]
    fn members_are_in_a_swap_only_if_their_requests_form_a_circle() {
        let address = |id: NodeId| format!("host{id}:1");
        let contacts = [1, 2, 3].map(|id| Contact { id, dir: Some(7), address: address(id) });
        // A pair is a member, and the one for whose recorded address it asks. There is no member 4.
        for (requests, expected) in [
            (vec![], vec![]),
            (vec![(1, 1)], vec![]),
            (vec![(1, 2)], vec![]),
            (vec![(1, 2), (2, 2)], vec![]),
            (vec![(1, 2), (2, 4)], vec![]),
            (vec![(1, 2), (2, 3)], vec![]),
            (vec![(1, 2), (2, 1)], vec![1, 2]),
            (vec![(1, 2), (2, 3), (3, 2)], vec![2, 3]),
            (vec![(1, 2), (2, 3), (3, 1)], vec![1, 2, 3]),
        ] {
            let requested = requests.iter().map(|(id, of)| (*id, address(*of))).collect();
            let found = contacts.iter().filter(|peer| is_in_swap(peer, &contacts, &requested));
            assert_eq!(Vec::from_iter(found.map(|peer| peer.id)), expected, "{requests:?}");
        }
    }
}
