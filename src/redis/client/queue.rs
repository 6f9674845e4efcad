//! The commands between `MULTI` and `EXEC`.

use crate::kv::MAX_STEPS;
use crate::kv::redis::database;
use crate::kv::redis::request::{EncodedCall, Tail};
use crate::kv::redis::table::NO_MULTI;
use crate::redis::args::Args;
use crate::redis::command::Command;
use crate::redis::subcommands;
use crate::resp::Value;

/// Byte limit on the queued commands that are kept apart, and on the replies that need no store.
pub const MAX_QUEUE: usize = 16 << 20;
/// The most commands of a transaction, and the most of them that are not commands of the store.
const MAX_QUEUED: usize = 1 << 20;
const MAX_QUEUED_LOCAL: usize = 2 * MAX_STEPS;

/// A command that is kept apart.
pub struct Queued {
    pub command: Command,
    pub args: Args,
    /// How many calls of the [`Queue::tail`] precede it.
    pub after: usize,
    /// Where to insert its call into the tail, if its handler makes one.
    pub mark: Option<usize>,
}

/// The commands queued by `MULTI`.
#[derive(Default)]
pub struct Queue {
    pub commands: Vec<Queued>,
    /// The commands of the store after the first [`MAX_STEPS`] commands or [`MAX_QUEUE`] bytes.
    pub tail: Tail,
    /// How many of `commands` no longer share the input buffer.
    copied: usize,
    database: u8,
    /// The memory of `commands` and of the tail, and the limit on their sum.
    kept_bytes: usize,
    tail_bytes: usize,
    max_bytes: usize,
    /// The limit that the transaction has exceeded.
    excess: Option<Value>,
    /// Whether a command was rejected, so that `EXEC` aborts.
    pub is_broken: bool,
}

impl Queue {
    pub fn new(database: u8, max_bytes: usize) -> Self {
        Self { database, max_bytes, ..Self::default() }
    }

    /// Queues a command and returns its reply.
    pub fn add(&mut self, command: Command, words: &[&[u8]], args: Args) -> Value {
        if command.spec.is(NO_MULTI) {
            self.is_broken = true;
            return Value::error("ERR Command not allowed inside a transaction");
        }
        if self.excess.is_none()
            && let Err(limit) = self.push(command, words, args)
        {
            *self = Self {
                excess: Some(Value::error(format!("ERR a transaction is limited to {limit}"))),
                is_broken: true,
                ..Self::default()
            };
        }
        self.excess.clone().unwrap_or(Value::Simple("QUEUED".into()))
    }

    /// The error names the limit that the command exceeds.
    fn push(&mut self, command: Command, words: &[&[u8]], args: Args) -> Result<(), String> {
        let size = words.iter().map(|word| word.len()).sum::<usize>();
        let kept_bytes = self.kept_bytes + size + 32 * words.len();
        let is_long = self.tail.count() > 0 || self.len() >= MAX_STEPS || kept_bytes > MAX_QUEUE;
        // The node answers some subcommands of the store's commands, such as `MEMORY STATS`.
        let is_local = !command.is_of_store() && subcommands::find(command.spec, words).is_some();
        let is_encoded = is_long && Command::of_store(words[0]).is_some() && !is_local;

        if is_encoded {
            self.tail_bytes += size + 4 * words.len();
        } else {
            self.kept_bytes = kept_bytes;
        }
        if self.bytes() > self.max_bytes {
            return Err(format!("{} bytes", self.max_bytes));
        }
        if self.len() == MAX_QUEUED {
            return Err(format!("{MAX_QUEUED} commands"));
        }

        if is_encoded {
            self.tail.push(&store_call(self.database, command, words, args));
            return Ok(());
        }

        if self.commands.len() == MAX_QUEUED_LOCAL {
            return Err(format!("{MAX_STEPS} commands about the connection or the node"));
        }
        if command.spec.name == "select" {
            self.database = database(words[1]).unwrap_or(self.database);
        }
        self.commands.push(Queued {
            command,
            args,
            after: self.tail.count(),
            mark: self.tail.mark(),
        });
        Ok(())
    }

    /// Copies the new commands out of the input buffer. Call it before the transaction waits.
    pub fn detach(&mut self) {
        for queued in &mut self.commands[self.copied..] {
            queued.args = queued.args.detached();
        }
        self.copied = self.commands.len();
    }

    /// The database that the next command will run in.
    pub fn database(&self) -> u8 {
        self.database
    }

    /// The commands that are kept apart.
    pub fn commands(&self) -> impl Iterator<Item = (Command, &Args)> {
        self.commands.iter().map(|queued| (queued.command, &queued.args))
    }

    pub fn len(&self) -> usize {
        self.commands.len() + self.tail.count()
    }

    /// The memory that the commands take.
    pub fn bytes(&self) -> usize {
        self.kept_bytes + self.tail_bytes
    }
}

/// The call of a queued command that the store executes, although the node may have one of its name.
pub fn store_call(database: u8, command: Command, words: &[&[u8]], args: Args) -> EncodedCall {
    if command.is_of_store() {
        args.into_call(database, command.spec, words)
    } else {
        EncodedCall::new(database, words)
    }
}
