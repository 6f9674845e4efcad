//! What a command's handler returns: the work to do.

use super::client::responder::Responder;
use super::client::state::ClientState;
use super::errors::unexpected_reply;
use super::pipeline::Part;
use super::pubsub::notifier::Change;
use super::router::Task;
use crate::kv::redis::request::{Call, Job, Tail};
use crate::kv::redis::response::JobResult;
use crate::resp::Value;
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::Login;

/// How to execute a command.
pub enum Plan {
    /// Reply immediately.
    Reply(Value),
    /// Have the store execute a command, possibly in a pipeline or a transaction.
    Call(Call),
    /// Have the store execute a transaction, which the tail continues.
    Transaction(Part, Tail),
    /// Send a request to this node, leader or not.
    Node(Ask, MapAnswer),
    /// Start work that replies later. It must not block.
    Handoff(Box<dyn FnOnce(Responder) + Send>),
    /// Change the client's subscriptions, without waiting for the replies.
    Subscriptions(Change),
    /// Authenticate, then dispatch the command again.
    LogIn(Login),
    /// Reply, then close the connection.
    Close(Value),
    /// The handler does not know this subcommand. `Command::plan` turns that into a reply.
    UnknownSubcommand,
}

/// Converts the node's response to a Redis reply.
pub type MapAnswer = Box<dyn FnOnce(Answer) -> Value + Send>;

impl From<Value> for Plan {
    fn from(value: Value) -> Self {
        Self::Reply(value)
    }
}

impl Plan {
    pub fn handoff(start: impl FnOnce(Responder) + Send + 'static) -> Self {
        Self::Handoff(Box::new(start))
    }

    /// Has the store execute a job for the client, and builds the reply from the job's result.
    pub fn job(
        client: &ClientState,
        job: Job,
        to_reply: impl FnOnce(Result<JobResult, Value>) -> Value + Send + 'static,
    ) -> Self {
        let router = client.server.router.clone();
        let principal = client.info.principal();
        Self::handoff(move |responder| {
            router.run(Task::new(principal, job, |result, replies| {
                responder.send(&[to_reply(result)], replies);
            }));
        })
    }

    /// Builds the reply from this node's status.
    pub fn status(to_reply: impl FnOnce(&Status) -> Value + Send + 'static) -> Self {
        let to_reply = |answer| match answer {
            Answer::Status(status) => to_reply(&status),
            _ => unexpected_reply("expected a status"),
        };
        Self::Node(Ask::Status, Box::new(to_reply))
    }
}
