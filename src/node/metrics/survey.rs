//! The `health` thread. While the node hears no leader, it collects the statuses of the other
//! members and [assesses](crate::health) the cluster. It also saves a changed address, and on a
//! leader it follows the replay of restarted members. In a healthy cluster it sends nothing.

use std::time::Duration;

use super::status::status;
use crate::health::{self, Health, Observer, gauges};
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::membership::own_address::AddressSetting;
use crate::node::runtime::sync::Nudged;
use crate::node::shared::Shared;
use crate::raft::{Index, NodeId, Raft, RoleName};
use crate::wire::client::Status;

const PERIOD: Duration = Duration::from_secs(1);
const SAVES_PER_PERIOD: u32 = 50;

/// How long a member may take to send its status.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the node stops, which `stopped` signals.
pub(crate) fn run<S: StateMachine>(
    shared: &Shared<S>,
    mut setting: Option<AddressSetting>,
    stopped: &Nudged,
) -> Result<(), NodeError> {
    let mut had_leader = true;
    let mut had_loss = false;
    let mut logged = None;
    let mut last = None;

    while !shared.is_stopping() {
        last = check_replays(shared, last);

        let has_leader = shared.with_raft(Raft::hears_leader);
        // An ordinary election ends within one period, and needs no survey.
        let health = (!has_leader && !had_leader).then(|| survey(shared));

        let has_loss = health.as_ref().is_some_and(|health| health.state.is_data_loss());
        // Members are asked in turn. If a first leader is elected meanwhile, the earlier ones look
        // empty, so a loss counts only if the next survey confirms it.
        let health = health.filter(|_| !has_loss || had_loss);
        had_leader = has_leader;
        had_loss = has_loss;

        let loss = health.as_ref().filter(|health| health.state.is_data_loss());
        if let Some(loss) = loss
            && logged.replace(loss.survivor) != Some(loss.survivor)
            && !shared.is_stopping()
        {
            log::error!("{}: {}", loss.summary(), loss.advice().unwrap_or_default());
        }
        if has_leader {
            logged = None;
        }

        *shared.membership.health.lock() = health;
        rest(shared, setting.as_mut(), stopped);
    }
    Ok(())
}

/// Waits for one period. A changed setting is saved promptly: until then, the former one would
/// count as unchanged at the next start.
fn rest<S: StateMachine>(
    shared: &Shared<S>,
    setting: Option<&mut AddressSetting>,
    stopped: &Nudged,
) {
    let Some(setting) = setting.filter(|setting| !setting.is_saved()) else {
        stopped.wait_for(PERIOD);
        return;
    };
    for _ in (0..SAVES_PER_PERIOD).take_while(|_| !shared.is_stopping()) {
        stopped.wait_for(PERIOD / SAVES_PER_PERIOD);
        setting.save(shared);
    }
}

fn status_of<S: StateMachine>(shared: &Shared<S>, id: NodeId) -> Option<Status> {
    let address = shared.dial_address(id).filter(|_| !shared.is_stopping())?;
    shared.status_at(id, &address, TIMEOUT)
}

/// On a leader, notes which members have finished their replay, and returns its last index. Raft
/// messages carry no applied index. A follower under load always trails, so it only has to reach
/// the `earlier` index of the last period.
fn check_replays<S: StateMachine>(shared: &Shared<S>, earlier: Option<Index>) -> Option<Index> {
    let (last, replaying) = shared.with_raft(|raft| {
        let replaying = raft.heard().into_iter().filter(|id| raft.is_replaying(*id));
        (raft.role() == RoleName::Leader).then(|| (raft.last().index, Vec::from_iter(replaying)))
    })?;

    let needed = shared.lineage.to_client(earlier.unwrap_or(last));
    for id in replaying {
        if status_of(shared, id).is_some_and(|status| status.applied >= needed) {
            shared.update(|replica| replica.set_replaying(id, false));
        }
    }
    Some(last)
}

fn survey<S: StateMachine>(shared: &Shared<S>) -> Health {
    let peers = shared.with_raft(Raft::contacts);
    let mut statuses = Vec::from_iter(peers.iter().filter_map(|peer| status_of(shared, peer.id)));
    statuses.push(status(shared));
    let statuses: Vec<&Status> = statuses.iter().collect();
    health::assess(&statuses, Observer::Node)
}

/// The gauges for the status. A node that hears a leader has none.
pub(super) fn gauges<S: StateMachine>(
    shared: &Shared<S>,
    raft: &Raft,
    health: Option<&Health>,
) -> Vec<(String, u64)> {
    if raft.hears_leader() {
        return Vec::new();
    }
    let mut all = gauges::of_node(raft, shared.membership.is_founding());
    let foreign = shared.lineage.foreign_leader();
    all.extend(foreign.map(|id| (gauges::FOREIGN_LEADER.into(), id)));
    all.extend(health.into_iter().flat_map(gauges::of_cluster));
    all
}
