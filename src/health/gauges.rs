//! The gauges about health in a node's status. Most are there only while it hears no leader.
//!
//! The status message cannot grow, because nodes and clients of other releases decode it.

use std::collections::BTreeMap;

use super::{Condition, Health, Member, State};
use crate::raft::{self, DirectoryId, NodeId, Raft};
use crate::wire::client::Status;
use crate::wire::replica::gauge::shorten;

/// The start of all these names.
pub(crate) const PREFIX: &str = "health_";

/// The id of the node's data directory, shortened.
pub(super) const DIRECTORY: &str = "health_directory";
/// The term of the last log entry.
pub(super) const LAST_TERM: &str = "health_last_term";
/// 1 if the other founders have admitted the directory.
pub(super) const ADMITTED: &str = "health_admitted";
/// 0 if the node knows that its cluster exists already.
pub(super) const FOUNDING: &str = "health_founding";
/// Followed by the id of a voter in the newest configuration: its directory, or 0 if unknown. The
/// member list of a status is the committed one, which a restarted node learns from a leader.
pub(super) const VOTER: &str = "health_voter_";
/// The same for the old voters of a joint configuration.
pub(super) const OUTGOING: &str = "health_outgoing_";
/// The leader of a second bootstrap that the node ignores.
pub(crate) const FOREIGN_LEADER: &str = "health_foreign_leader";
/// Followed by the node's new address, which its log lacks: 1 if its `--cluster` gives every member
/// a new one, else 0.
const UNRECORDED: &str = "health_unrecorded_";
/// Present on a node of 0.11.0 whose move is not complete. Upgraded, it would wait for that.
#[cfg(feature = "cli")]
pub(crate) const MOVING: &str = "health_moving";
/// A random number that the node draws at each start. It tells a node with two addresses from a
/// node and its copy, which share the directory's id.
pub(crate) const PROCESS: &str = "health_process";
/// Present if the node requires a login from clients, but no secret or certificate from nodes.
pub(crate) const OPEN_TO_NODES: &str = "health_open_to_nodes";
/// Present while the node discards its snapshots, because its state machine cannot decode them.
pub(crate) const SNAPSHOT_UNREADABLE: &str = "health_snapshot_unreadable";
/// Present if the node had too little memory to decode its last snapshot.
pub(crate) const SNAPSHOT_UNCHECKED: &str = "health_snapshot_unchecked";

const STATE: &str = "health_state";
const LEADER: &str = "health_leader";
const LED: &str = "health_led";
const SURVIVOR: &str = "health_survivor";
/// [`Health::spare`] is the first minus the second.
const SPARE: &str = "health_spare";
const MISSING: &str = "health_missing";
/// Followed by an id: twice the node's condition, plus 1 for a voter.
const NODE: &str = "health_node_";

pub(crate) fn unrecorded(address: &str, is_listed: bool) -> (String, u64) {
    (format!("{UNRECORDED}{address}"), is_listed.into())
}

/// The inverse of [`unrecorded`].
#[cfg(feature = "cli")]
pub(crate) fn unrecorded_of(status: &Status) -> Option<(&str, bool)> {
    let mut gauges = status.gauges.iter();
    gauges.find_map(|(name, value)| Some((name.strip_prefix(UNRECORDED)?, *value == 1)))
}

/// The gauge of a node that has no connection to member `id`.
pub(crate) fn unconnected(id: NodeId) -> String {
    format!("{PREFIX}unconnected_{id}")
}

pub(super) fn short_directory(directory: DirectoryId) -> u64 {
    shorten((directory >> 64) as u64)
}

/// What a node reports about its own directory and log.
pub(crate) fn of_node(raft: &Raft, is_founding: bool) -> Vec<(String, u64)> {
    let mut gauges = vec![
        (DIRECTORY.into(), short_directory(raft.member().dir)),
        (LAST_TERM.into(), raft.last().term),
        (ADMITTED.into(), raft.is_admitted().into()),
        (FOUNDING.into(), is_founding.into()),
    ];

    let gauge_of = |prefix: &str, voter: &raft::Member| {
        let directory = voter.dir.map_or(0, short_directory);
        (format!("{prefix}{}", voter.id), directory)
    };
    let configuration = &raft.configuration().configuration;
    gauges.extend(configuration.voters().map(|voter| gauge_of(VOTER, voter)));
    gauges.extend(configuration.outgoing().iter().map(|voter| gauge_of(OUTGOING, voter)));
    gauges
}

/// What a node reports about its cluster.
pub(crate) fn of_cluster(health: &Health) -> Vec<(String, u64)> {
    let mut gauges = vec![
        (STATE.into(), health.state as u64),
        (LEADER.into(), health.leader.unwrap_or(0)),
        (LED.into(), health.is_led.into()),
        (SURVIVOR.into(), health.survivor.unwrap_or(0)),
        (SPARE.into(), health.spare.max(0).unsigned_abs()),
        (MISSING.into(), health.spare.min(0).unsigned_abs()),
    ];

    for (id, member) in &health.nodes {
        let code = 2 * member.condition as u64 + u64::from(member.is_voter);
        gauges.push((format!("{NODE}{id}"), code));
    }
    gauges
}

/// The inverse of [`of_cluster`]. `None` also if a later version sends an unknown number.
pub(super) fn published(status: &Status) -> Option<Health> {
    let state = status.gauge(STATE)?;
    let mut nodes = BTreeMap::new();
    for (id, code) in by_id(status, NODE) {
        let mut conditions = Condition::ALL.into_iter();
        let member = Member {
            is_voter: code % 2 == 1,
            condition: conditions.find(|condition| *condition as u64 == code / 2)?,
        };
        nodes.insert(id, member);
    }

    let count = |name| i64::try_from(status.gauge(name)?).ok();
    Some(Health {
        state: State::ALL.into_iter().find(|known| *known as u64 == state)?,
        leader: status.gauge(LEADER).filter(|id| *id != 0),
        is_led: status.gauge(LED) == Some(1),
        survivor: status.gauge(SURVIVOR).filter(|id| *id != 0),
        spare: count(SPARE)? - count(MISSING)?,
        nodes,
    })
}

pub(crate) fn is_leaderless(status: &Status) -> bool {
    status.gauge(DIRECTORY).is_some()
}

/// The gauges whose names are `prefix` and a node id.
pub(super) fn by_id(status: &Status, prefix: &str) -> BTreeMap<NodeId, u64> {
    let gauges = status.gauges.iter();
    gauges
        .filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.parse().ok()?, *value)))
        .collect()
}
