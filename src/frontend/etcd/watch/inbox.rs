//! The queue into the `etcd-watch` thread, and the bound on unanswered requests.

use std::mem;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use super::engine::Input;
use crate::frontend::grpc::{Code, Status};
use crate::memory::{Claim, Pool};

/// The most bytes of unanswered requests on a stream. A client may create all its watches at once.
pub(super) const STREAM_BYTES: usize = 16 << 20;
/// A stream may queue this much although others have used up the node's bytes.
const RESERVED_BYTES: usize = 8 << 10;

/// Bounded: a request has a [`Charge`], and the other inputs are few for each call.
#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    filled: Condvar,
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    is_closed: bool,
}

impl Inbox {
    /// Returns false if the inbox is closed.
    pub fn put(&self, input: Input) -> bool {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            // Dropping a callback may put another input.
            drop(queue);
            return false;
        }
        queue.inputs.push(input);
        drop(queue);
        self.filled.notify_one();
        true
    }

    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        self.filled.notify_one();
    }

    /// Waits for inputs, at most until `due`. Also returns whether more may follow.
    pub fn take(&self, due: Option<Instant>) -> (Vec<Input>, bool) {
        let mut queue = self.queue.lock();
        if queue.inputs.is_empty() && !queue.is_closed {
            match due {
                Some(due) if due <= Instant::now() => {}
                Some(due) => drop(self.filled.wait_until(&mut queue, due)),
                None => self.filled.wait(&mut queue),
            }
        }
        (mem::take(&mut queue.inputs), !queue.is_closed)
    }
}

/// Counts a request against its stream and the node until it is dropped.
pub(super) struct Charge {
    _claims: [Claim; 2],
}

impl Charge {
    /// Claims `bytes` from the pools of the stream and of the node. `None` if there is no room.
    pub fn new(bytes: usize, stream: &Pool, node: &Pool) -> Option<Self> {
        let own = stream.claim(bytes)?;
        let shared = match stream.used() {
            ..=RESERVED_BYTES => node.charge(bytes),
            _ => node.claim(bytes)?,
        };
        Some(Self { _claims: [own, shared] })
    }

    /// For a request that bypasses the inbox.
    #[cfg(any(test, feature = "unstable"))]
    pub fn none() -> Self {
        Self { _claims: [(); 2].map(|()| Pool::fixed(0).charge(0)) }
    }
}

pub(super) fn too_many_requests() -> Status {
    let text = "too many unanswered watch requests: read the responses before sending more";
    Status::new(Code::ResourceExhausted, text)
}
