//! The thread `confirm`: carries the reads of [`confirmation`](super::confirmation) to the leader,
//! one at a time.

use std::time::Duration;

use super::confirmation::LeaderRead;
use crate::machine::StateMachine;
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
        match hub.begin_confirmation() {
            Some(read) => match ask(hub, &mut link, &read) {
                Ok(answer) if hub.finish_confirmation(&read, &answer) => {}
                // A cluster that version 0.1.0 leads has no users.
                Err(why) if v3::is_refusal(&why) => hub.leader_has(&read, 0),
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
        hub.exchange(|replica| replica.query(query, hub.deadline(timeout), waiter));
        return Ok(hub.answer(receive(&outcome, timeout)));
    }
    let address = hub
        .address_of(read.leader)
        .ok_or("its address is unknown")?;
    link.ask(
        &hub.config.dials(read.leader, &address),
        &Ask::Query(query),
        timeout,
    )
}
