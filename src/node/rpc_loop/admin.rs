//! Administrative requests: leadership transfer, snapshot and backup.

use crate::machine::StateMachine;
use crate::node::auth::confirmation::Stale;
use crate::node::nudge::Task;
use crate::node::outcome::Tell;
use crate::node::shared::Hub;
use crate::raft::{Index, NodeId};
use crate::wire::client::Answer;

/// Begins to hand leadership over. Returns whether that could be begun, or why not.
pub fn transfer<S: StateMachine>(hub: &Hub<S>, to: Option<NodeId>) -> Answer {
    let begun = hub.update_and_send(|replica| match replica.transfer(to) {
        Some(_) => Ok(()),
        None => Err((replica.raft().leader(), replica.not_leader())),
    });
    match begun {
        Ok(()) => Answer::Transferring,
        // The wanted node leads already. The request may be the repeat of one whose answer was
        // lost.
        Err((Some(leader), _)) if to == Some(leader) && leader == hub.config.id => {
            Answer::Transferring
        }
        Err((Some(leader), _)) if leader == hub.config.id => Answer::Invalid(match to {
            Some(to) => format!("node {to} is not another voter of this cluster"),
            None => "there is no other voter to lead this cluster".to_string(),
        }),
        Err((_, not_leader)) => hub.answer_to_end(not_leader),
    }
}

/// Begins to take a snapshot, and answers before it is written. The client watches the status for
/// the end of it, because the event loop must not wait.
pub fn snapshot<S: StateMachine>(hub: &Hub<S>) -> Answer {
    hub.update(|replica| {
        let is_there = !replica.want_snapshot();
        let up_to = hub.history.to_client(replica.applying());
        Answer::Snapshot { up_to, is_there }
    })
}

/// Implements [`Shared::lend`].
pub fn lend<S: StateMachine>(hub: &Hub<S>, snapshot: Index, offset: u64, tell: Tell) {
    // The snapshots of a diverged replica must not become backups.
    if hub.replica().is_abandoned() {
        return tell(Answer::Invalid(Stale::Stopping.refusal()));
    }
    let snapshot = hub.history.to_log(snapshot);
    match hub.files.lending.push(snapshot, offset, tell) {
        Ok(()) => hub.wake(Task::Carry),
        Err(tell) => tell(Answer::Busy),
    }
}
