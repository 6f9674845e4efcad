//! The thread `confirm`: carries the reads of [`confirmation`](super::confirmation) to the leader,
//! one at a time.

use std::time::Duration;

use super::confirmation::{LeaderRead, Stale};
use crate::machine::StateMachine;
use crate::net::Patience;
use crate::node::NodeError;
use crate::node::outcome::{channel, receive};
use crate::node::peers::tcp::Link;
use crate::node::runtime::sync;
use crate::node::shared::Hub;
use crate::wire::client::{Answer, Ask};
use crate::wire::v3;

/// The pause after a failed read, and between two checks for a leader.
const RETRY: Duration = Duration::from_millis(20);

/// The least time that the leader gets for a read.
const MIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(crate) fn run<S: StateMachine>(hub: &Hub<S>, mut link: Link) -> Result<(), NodeError> {
    let (nudger, nudged) = sync::nudges();
    *hub.confirmations.nudger.lock() = Some(nudger);
    while !hub.is_stopping() {
        match begin_confirmation(hub) {
            Some(read) => match ask(hub, &mut link, &read) {
                Ok(answer) if finish_confirmation(hub, &read, &answer) => {}
                // A cluster that version 0.1.0 leads has no users.
                Err(why) if v3::is_refusal(&why) => leader_has(hub, &read, 0),
                failed => {
                    log::debug!("node {} has not confirmed a read: {failed:?}", read.leader);
                    hub.wait_until(RETRY, |_| false);
                }
            },
            None if hub.confirmations.is_awaited() => nudged.wait_for(RETRY),
            None => nudged.wait(),
        }
    }
    Ok(())
}

fn ask<S: StateMachine>(
    hub: &Hub<S>,
    link: &mut Link,
    read: &LeaderRead,
) -> Result<Answer, String> {
    let (query, timeout) = (
        read.query.clone(),
        hub.config.timing.election.max(MIN_TIMEOUT),
    );
    if read.leader == hub.config.id {
        let (waiter, outcome) = channel();
        hub.update_and_send(|replica| replica.query(query, hub.deadline(timeout), waiter));
        return Ok(hub.answer(receive(&outcome, timeout)));
    }
    let address = hub
        .membership
        .address_of(read.leader)
        .ok_or("its address is unknown")?;
    link.ask(
        &hub.config.dials(read.leader, &address),
        &Ask::Query(query),
        timeout,
    )
}

/// Implements [`Shared::confirm`].
pub fn confirm<S: StateMachine>(
    hub: &Hub<S>,
    patience: Patience,
    then: impl FnOnce(Result<(), Stale>) + Send + 'static,
) {
    if S::revision_query().is_none() {
        return then(hub.followed_leader().map(drop));
    }
    let (now, leader) = (hub.uptime(), hub.followed_leader());
    hub.confirmations
        .add(patience, now, leader, || hub.is_stopping(), Box::new(then));
}

/// Implements [`Shared::begin_confirmation`].
pub fn begin_confirmation<S: StateMachine>(hub: &Hub<S>) -> Option<LeaderRead> {
    let ticket = hub.confirmations.unanswered_ticket()?;
    Some(LeaderRead {
        leader: hub.followed_leader().ok()?,
        query: S::revision_query()?,
        ticket,
    })
}

/// Implements [`Shared::finish_confirmation`].
pub fn finish_confirmation<S: StateMachine>(
    hub: &Hub<S>,
    read: &LeaderRead,
    answer: &Answer,
) -> bool {
    let Answer::Reply(reply) = answer else {
        return false;
    };
    let Some(revision) = S::revision_in(reply) else {
        return false;
    };
    leader_has(hub, read, revision);
    true
}

fn leader_has<S: StateMachine>(hub: &Hub<S>, read: &LeaderRead, revision: u64) {
    hub.confirmations.answer(read, revision);
    release_confirmed(hub);
}

/// Ends the requests whose revision is applied.
pub(crate) fn release_confirmed<S: StateMachine>(hub: &Hub<S>) {
    if !hub.confirmations.is_awaited() {
        return;
    }
    let replica = hub.replica();
    if replica.is_abandoned() {
        return;
    }
    // The core learns the applied index after the users at that index are published.
    let applied = hub.history.to_client(replica.raft().applied_index());
    drop(replica);
    hub.confirmations.release(applied);
}
