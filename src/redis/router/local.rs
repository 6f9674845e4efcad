//! Runs an expensive read on a copy of this node's state, on a `large` thread.
//!
//! The store leaves such a read out of a [brief query](crate::kv::redis::request::BRIEF), and its
//! answer names the revision that the copy must have.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::large::{not_executed, try_again};
use super::{Router, Task, empty_write, new_request, revision_of};
use crate::client::LONGEST_CALL;
use crate::frontend::local_state::{self, BUDGET_PARTS, NoState, Position};
use crate::frontend::workers::{Kind, Owner};
use crate::kv::policy::budget;
use crate::kv::redis::request::Job;
use crate::kv::{Kv, Revision};
use crate::net::Replies;
use crate::resp::Value;

/// TCP does not tell a client that has left from one that only closed its sending half. Such a
/// client's read is dropped once it has waited this long.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(2);

/// The state on which a read is to run.
#[derive(Clone, Copy)]
pub(super) enum LocalRead {
    At(Revision),
    /// The read has found an overdue key, which counts as missing only at a time that is logged.
    AfterWrite,
}

impl Router {
    pub(super) fn start_local(self: &Arc<Self>, task: Task, read: LocalRead) {
        let began = self.forwarder.now();
        if let LocalRead::At(revision) = read {
            return self.queue_local(task, (read, revision), began);
        }
        let router = self.clone();
        (self.forwarder).request(task.principal, empty_write(), move |reply, replies| {
            let reply = reply.map_err(|error| not_executed(&error));
            match reply.and_then(|reply| revision_of(&reply)) {
                Ok(revision) => router.queue_local(task, (read, revision), began),
                Err(error) => task.fail(error, replies),
            }
        });
    }

    fn queue_local(self: &Arc<Self>, task: Task, at: (LocalRead, Revision), began: Duration) {
        let owner = Owner {
            user: task.principal.user(),
            client: task.responder().map(|it| it.connection().address()),
            kind: Kind::Read,
        };
        let router = self.clone();
        (self.workers).submit(owner, move || router.read_locally(task, at, began));
    }

    fn read_locally(
        &self,
        mut task: Task,
        (read, revision): (LocalRead, Revision),
        began: Duration,
    ) {
        let replies = &mut Replies::new();
        let mut request = new_request(vec![mem::replace(&mut task.job, Job::empty())]);
        let body = request.encode().into();
        task.job = request.jobs.remove(0);
        let attempt = |parts, queued| {
            let state = self.state_for(&task, revision, queued)?;
            let node = self.forwarder.node();
            let node = node.filter(|_| matches!(read, LocalRead::At(_)));
            let now_ms = node.map(|node| (node.time_ms)());
            let read = || state.read_redis((task.principal, &body), now_ms, parts);
            budget::unless_abandoned(self.abandonment(&task, began), read).ok_or(None)
        };
        let result = attempt(BUDGET_PARTS, began).transpose().or_else(|| {
            // The wait starts again here. Otherwise a long first attempt would make the node drop
            // the read of a half-closed client.
            let queued = self.forwarder.now();
            let _whole = self.workers.whole_budget();
            attempt(1, queued).transpose()
        });
        match result.expect("a read with the whole budget is answered") {
            Ok(reply) => self.distribute(vec![task], (0, began), reply, replies),
            Err(Some(error)) => task.fail(error, replies),
            // Dropping the task closes the connection.
            Err(None) => {}
        }
    }

    /// Says whether a running read should end. A client that may only have closed its sending half
    /// still gets its reply, unless other reads wait for the thread.
    fn abandonment(&self, task: &Task, began: Duration) -> impl Fn() -> bool + use<> {
        let client = task.responder().map(|it| it.connection().clone());
        let (forwarder, workers) = (self.forwarder.clone(), self.workers.clone());
        move || {
            let must_yield =
                || forwarder.now() > began + HALF_CLOSED_WAIT && workers.has_waiting(Kind::Read);
            workers.is_stopping()
                || (client.as_ref())
                    .is_some_and(|it| it.is_closed() || it.has_hung_up() && must_yield())
        }
    }

    /// A copy of the state from `revision` on. The error is the reply; `None` if nobody waits.
    pub(super) fn state_for(
        &self,
        task: &Task,
        revision: Revision,
        began: Duration,
    ) -> Result<Box<Kv>, Option<Value>> {
        let check = || {
            let waited = self.forwarder.now().saturating_sub(began);
            let is_closed = (task.responder()).is_some_and(|it| it.connection().is_closed());
            let has_left = is_closed || waited > HALF_CLOSED_WAIT && task.has_hung_up();
            if has_left || self.workers.is_stopping() {
                Err(None)
            } else if waited > LONGEST_CALL {
                Err(Some(try_again(
                    "this node is too busy, or behind the leader",
                )))
            } else {
                Ok(())
            }
        };
        let position = Position::Revision(revision);
        local_state::copy_at(self.forwarder.node(), position, check).map_err(|why| match why {
            NoState::Stopped => None,
            NoState::Stalled => Some(try_again("this node is behind the leader")),
            NoState::Unwanted(reply) => reply,
        })
    }
}
