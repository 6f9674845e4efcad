//! Drives [`confirmation`](super::confirmation). The `confirm` thread sends its reads to the
//! leader, one at a time.

use std::time::Duration;

use super::confirmation::{LeaderRead, Stale, Subject};
use crate::machine::StateMachine;
use crate::net::ConfirmTimeout;
use crate::node::NodeError;
use crate::node::outcome::{channel, receive};
use crate::node::peers::tcp::Link;
use crate::node::replica::Replica;
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::util::latency::{Latency, MAX_ALLOWANCE};
use crate::wire::client::{Answer, Ask};

/// The pause after a failed read, and between two checks for a leader.
const RETRY: Duration = Duration::from_millis(20);

/// The least time that the leader gets for a read.
const MIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(crate) fn run<S: StateMachine>(shared: &Shared<S>, mut link: Link) -> Result<(), NodeError> {
    let (nudger, nudged) = sync::nudges();
    *shared.confirmations.nudger.lock() = Some(nudger);

    let mut latency = Latency::default();
    // The latency is unknown, so requests wait for the end of the first read.
    shared.confirmations.allow(MAX_ALLOWANCE);

    while !shared.is_stopping() {
        match begin_confirmation(shared) {
            Some(read) => match timed_ask(shared, &mut link, &read, &mut latency) {
                Ok(answer) if finish_confirmation(shared, &read, &answer) => {}
                failed => {
                    log::debug!("node {} has not confirmed a read: {failed:?}", read.leader);
                    shared.wait_until(RETRY, |_| false);
                }
            },
            None if shared.confirmations.is_awaited() => nudged.wait_for(RETRY),
            None => nudged.wait(),
        }
    }
    Ok(())
}

/// Sends a read, and adapts the timeouts of reads and of waiting requests to its latency.
fn timed_ask<S: StateMachine>(
    shared: &Shared<S>,
    link: &mut Link,
    read: &LeaderRead,
    latency: &mut Latency,
) -> Result<Answer, String> {
    let timeout = latency.adapt(shared.config.timing.election.max(MIN_TIMEOUT));
    let began = shared.uptime();
    let answer = ask(shared, link, read, timeout);
    if matches!(answer, Ok(Answer::Reply(_))) {
        latency.record(shared.uptime().saturating_sub(began));
    }

    let allowance = latency.allowance().unwrap_or_default();
    shared.confirmations.allow(allowance);
    answer
}

fn ask<S: StateMachine>(
    shared: &Shared<S>,
    link: &mut Link,
    read: &LeaderRead,
    timeout: Duration,
) -> Result<Answer, String> {
    let query = read.query.clone();
    if read.leader == shared.config.id {
        let (waiter, outcome) = channel();
        shared
            .update_and_send(|replica| replica.query(query, shared.timeout_ticks(timeout), waiter));
        return Ok(shared.answer(receive(&outcome, timeout)));
    }

    // The confirmation waits until this node has applied the leader's revision. A leader that
    // withholds commits would otherwise delay that until the next heartbeat.
    shared.update_and_send(Replica::listen_for_commits);
    let address = shared.dial_address(read.leader).ok_or("its address is unknown")?;
    link.ask(&address, &Ask::Query(query), timeout)
}

/// Calls `then` once this node has applied every write that was acknowledged before this call.
pub fn confirm<S: StateMachine>(
    shared: &Shared<S>,
    patience: ConfirmTimeout,
    then: impl FnOnce(Result<(), Stale>) + Send + 'static,
) {
    confirm_for(shared, None, patience, then);
}

/// As [`confirm`]. With a `subject`, only that user is certain to be current afterwards.
pub(crate) fn confirm_for<S: StateMachine>(
    shared: &Shared<S>,
    subject: Option<Subject>,
    patience: ConfirmTimeout,
    then: impl FnOnce(Result<(), Stale>) + Send + 'static,
) {
    if S::revision_query().is_none() {
        return then(shared.followed_leader().map(drop));
    }

    let now = shared.uptime();
    let leader = shared.followed_leader();
    shared.confirmations.add(
        subject,
        patience,
        now,
        leader,
        || shared.is_stopping(),
        Box::new(then),
    );
}

/// Implements [`Shared::begin_confirmation`].
pub fn begin_confirmation<S: StateMachine>(shared: &Shared<S>) -> Option<LeaderRead> {
    let ticket = shared.confirmations.unanswered_ticket()?;
    Some(LeaderRead { leader: shared.followed_leader().ok()?, query: S::revision_query()?, ticket })
}

/// Implements [`Shared::finish_confirmation`].
pub fn finish_confirmation<S: StateMachine>(
    shared: &Shared<S>,
    read: &LeaderRead,
    answer: &Answer,
) -> bool {
    let Answer::Reply(reply) = answer else {
        return false;
    };
    let Some(revision) = S::revision_in(reply) else {
        return false;
    };
    shared.confirmations.answer(read, revision);
    release_confirmed(shared);
    true
}

/// Ends the requests whose revision is applied.
pub(crate) fn release_confirmed<S: StateMachine>(shared: &Shared<S>) {
    if !shared.confirmations.is_awaited() {
        return;
    }
    let replica = shared.replica();
    if replica.is_abandoned() {
        return;
    }

    // The core learns an applied index only after the users at that index are published. A released
    // request therefore sees those users.
    let applied = shared.lineage.to_client(replica.raft().applied_index());
    drop(replica);
    shared.confirmations.release(applied);
}
