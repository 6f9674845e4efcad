//! Administrative requests: leadership transfer, snapshot and backup.

use crate::machine::StateMachine;
use crate::node::auth::confirmation::Stale;
use crate::node::nudge::Task;
use crate::node::outcome::AnswerCallback;
use crate::node::shared::Shared;
use crate::raft::{Index, NodeId};
use crate::wire::client::Answer;

/// Starts a leadership transfer, and answers without waiting for it.
pub fn transfer<S: StateMachine>(shared: &Shared<S>, to: Option<NodeId>) -> Answer {
    let begun = shared.update_and_send(|replica| match replica.transfer(to) {
        Some(_) => Ok(()),
        None => Err((replica.raft().leader(), replica.not_leader())),
    });
    match begun {
        Ok(()) => Answer::Transferring,
        // The target leads already; this may be a retry.
        Err((Some(leader), _)) if to == Some(leader) && leader == shared.config.id => {
            Answer::Transferring
        }
        Err((Some(leader), _)) if leader == shared.config.id => Answer::Invalid(match to {
            Some(to) => format!("node {to} is not another voter of this cluster"),
            None => "there is no other voter to lead this cluster".to_string(),
        }),
        Err((_, not_leader)) => shared.answer_to_end(not_leader),
    }
}

/// Starts a snapshot. The event loop must not wait, so the client polls the status for its end.
pub fn snapshot<S: StateMachine>(shared: &Shared<S>) -> Answer {
    shared.update(|replica| {
        let is_there = !replica.want_snapshot();
        let up_to = shared.lineage.to_client(replica.applying());
        Answer::Snapshot { up_to, is_there }
    })
}

/// Implements [`Shared::lend`].
pub fn fetch_snapshot_chunk<S: StateMachine>(
    shared: &Shared<S>,
    snapshot: Index,
    offset: u64,
    respond: AnswerCallback,
) {
    // The snapshots of a diverged replica must not become backups.
    if shared.replica().is_abandoned() {
        return respond(Answer::Invalid(Stale::Stopping.refusal()));
    }
    let snapshot = shared.lineage.to_log(snapshot);
    match shared.files.backups.push(snapshot, offset, respond) {
        Ok(()) => shared.wake(Task::Io),
        Err(respond) => respond(Answer::Busy),
    }
}
