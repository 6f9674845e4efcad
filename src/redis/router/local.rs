//! Hands an expensive read to the [driver](crate::frontend::local_read) of local reads.
//!
//! The store leaves such a read out of a [capped query](crate::kv::redis::request::CAPPED), and its
//! answer names the revision that the copy must have.

use std::sync::Arc;
use std::time::Duration;

use super::large::{not_executed, try_again};
use super::{Router, Sent, Task, empty_write, new_body, revision_of};
use crate::frontend::local_read::{Client, Driver, Read};
use crate::frontend::local_state::{NoState, Position};
use crate::frontend::workers::{Kind, Owner};
use crate::kv::redis::request::Tail;
use crate::kv::{Kv, Reply, Revision};
use crate::net::Replies;

/// The state on which a read is to run.
#[derive(Clone, Copy)]
pub(super) enum LocalRead {
    At(Revision),
    /// The read has found an overdue key, which counts as missing only at a time that is logged.
    AfterWrite,
}

struct RedisRead {
    router: Arc<Router>,
    task: Box<Task>,
    state: LocalRead,
    began: Duration,
}

impl Router {
    pub(super) fn start_local(self: &Arc<Self>, task: Box<Task>, state: LocalRead) {
        let principal = task.principal;
        let read = RedisRead { router: self.clone(), task, state, began: self.forwarder.now() };
        if let LocalRead::At(revision) = state {
            return read.start(revision);
        }

        self.forwarder.request(principal, empty_write(), move |reply, replies| {
            let reply = reply.map_err(|error| not_executed(&error));
            match reply.and_then(|reply| revision_of(&reply)) {
                Ok(revision) => read.start(revision),
                Err(error) => read.task.fail(error, replies),
            }
        });
    }

    pub(super) fn driver(&self, task: &Task, revision: Revision) -> Driver {
        let connection = task.responder().map(|responder| responder.connection().clone());
        Driver {
            forwarder: self.forwarder.clone(),
            workers: self.workers.clone(),
            client: Arc::new(move || match &connection {
                Some(connection) if connection.is_closed() => Client::Closed,
                Some(connection) if connection.has_hung_up() => Client::HalfClosed,
                _ => Client::Waiting,
            }),
            position: Position::Revision(revision),
            began: self.forwarder.now(),
        }
    }
}

impl RedisRead {
    fn start(self, revision: Revision) {
        let owner = Owner {
            user: self.task.principal.user(),
            client: self.task.responder().map(|responder| responder.connection().address()),
            kind: Kind::Read,
        };
        self.router.driver(&self.task, revision).start(owner, self);
    }
}

impl Read for RedisRead {
    type Output = Reply;

    fn attempt(&mut self, state: &Kv, parts: u64) -> Option<Reply> {
        let body = new_body([&self.task.job], &Tail::default()).into();
        let node = self.router.forwarder.node();
        let node = node.filter(|_| matches!(self.state, LocalRead::At(_)));
        let now_ms = node.map(|node| node.api.time_ms());
        let principal = self.task.principal;
        let read = || state.read_redis(principal, &body, now_ms, parts);
        self.router.forwarder.charge_read(principal, read)
    }

    fn finish(self, result: Result<Reply, NoState>) {
        let replies = &mut Replies::new();
        match result {
            Ok(reply) => {
                let sent = Sent { needs: 0, began: self.began };
                self.router.distribute(vec![self.task], sent, reply, replies);
            }
            Err(why) => refuse(self.task, why, replies),
        }
    }
}

pub(super) fn refuse(task: Box<Task>, why: NoState, replies: &mut Replies) {
    let reason = match why {
        // Dropping the task closes the connection.
        NoState::Stopped => return,
        NoState::Stalled => "this node is behind the leader",
        NoState::TimedOut => "this node is too busy, or behind the leader",
    };
    task.fail(try_again(reason), replies);
}
