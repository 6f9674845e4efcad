//! Collects a client's consecutive commands into one ordered batch. No I/O.
//!
//! Each transaction is a job of the batch, and so is each run of other commands of the store.

use std::borrow::Borrow;
use std::collections::VecDeque;

use bytes::Bytes;

use super::args::Word;
use super::client::exec_reply::ExecReply;
use crate::kv::redis::request::{EncodedCall, Job, Mode, Step, Steps, Tail};

/// The most writes in a request with several commands, and the most reads in one without writes.
pub const MAX_BATCH_STEPS: usize = 1024;
/// The most bytes in such a request.
pub const MAX_BATCH_BYTES: usize = 4 << 20;

/// A job of a batch.
pub struct Part {
    pub job: Job,
    /// Unused unless the job is a transaction.
    pub exec: ExecReply,
}

impl Part {
    pub fn pipeline(steps: Steps) -> Self {
        Self { job: Job { mode: Mode::Pipeline, steps }, exec: ExecReply::default() }
    }
}

/// What commands count against the limits of a batch.
#[derive(Clone, Copy, Default)]
pub struct Size {
    pub reads: usize,
    pub writes: usize,
    pub bytes: usize,
}

impl Size {
    pub fn of_call(is_write: bool, words: &[&[u8]]) -> Self {
        Self {
            reads: usize::from(!is_write),
            writes: usize::from(is_write),
            bytes: words.iter().map(|word| word.len() + 16).sum(),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            reads: self.reads + other.reads,
            writes: self.writes + other.writes,
            bytes: self.bytes + other.bytes,
        }
    }
}

#[derive(Default)]
pub struct Batch {
    /// Apart from the others, so that a single command allocates no queue.
    pub first: Option<Part>,
    pub later: VecDeque<Part>,
    /// Continues the first job. Such a transaction is longer than a backlog, so it comes first.
    pub tail: Tail,
    size: Size,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Whether a command or a transaction fits. The first always does. Only the size of the backlog
    /// limits the reads among writes, because another batch would cost another commit.
    pub fn has_room_for(&self, more: Size) -> bool {
        let size = self.size.plus(more);
        let steps = match size.writes {
            0 => size.reads,
            writes => writes,
        };
        self.is_empty()
            || steps <= MAX_BATCH_STEPS && size.bytes <= MAX_BATCH_BYTES && self.tail.count() == 0
    }

    /// `expected` is the number of calls for which the first job reserves room.
    pub fn add_call(&mut self, call: EncodedCall, size: Size, expected: usize) {
        self.size = self.size.plus(size);
        let first =
            self.first.get_or_insert_with(|| Part::pipeline(Steps::with_capacity(expected)));
        let last = &mut self.later.back_mut().unwrap_or(first).job;
        if is_transaction(last) {
            self.later.push_back(Part::pipeline([Step::Call(call)].into()));
        } else {
            last.steps.push(Step::Call(call));
        }
    }

    pub fn add_transaction(&mut self, transaction: Part, tail: Tail, size: Size) {
        self.size = self.size.plus(size);
        if self.is_empty() {
            self.first = Some(transaction);
            self.tail = tail;
        } else {
            assert_eq!(tail.count(), 0, "a long transaction has joined a batch");
            self.later.push_back(transaction);
        }
    }
}

pub fn is_transaction(job: &Job) -> bool {
    matches!(job.mode, Mode::Transaction(_))
}

/// Copies arguments into one allocation. As slices, each could keep a whole input buffer alive.
pub fn detached(args: &[impl Word + Borrow<[u8]>]) -> Vec<Bytes> {
    let mut block = Bytes::from(args.concat());
    args.iter().map(|arg| block.split_to(arg.len())).collect()
}
