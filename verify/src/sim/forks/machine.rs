//! The store, wrapped so that it knows its position in the ledger. Snapshots carry the position, so
//! it follows the state through restarts, transfers and backups.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{self, Command, Kv, Limits, Op, Reply};
use raftkv::machine::{At, Gate, Resources, StateMachine};
use raftkv::raft::Index;
use raftkv::users::{Principal, Users};
use raftkv::wire::codec;

use super::ledger::{Cut, Ledger, Position};

pub(super) fn empty_store() -> Kv {
    let limits = Limits {
        history_bytes: 2000,
        ..Limits::default()
    };
    Kv::new(limits).with_verify_interval(Some(Duration::from_secs(1)))
}

pub(super) struct Tracked {
    pub kv: Kv,
    pub position: Position,
    /// While set, appends write a wrong value, as after a memory error.
    pub is_faulty: AtomicBool,
    cut: Cut,
    ledger: Arc<Mutex<Ledger>>,
}

impl Tracked {
    pub fn new(ledger: &Arc<Mutex<Ledger>>, cut: Cut) -> Self {
        Self {
            kv: empty_store(),
            position: Position::default(),
            is_faulty: AtomicBool::new(false),
            cut,
            ledger: ledger.clone(),
        }
    }
}

/// The same append with another value of the same length; `None` for other commands.
fn garbled(command: &[u8]) -> Option<Bytes> {
    let (by, command) = Principal::read(command).ok()?;
    let mut command: Command = codec::decode(command).ok()?;
    let Command::Execute {
        op: Op::Append { value, .. },
        ..
    } = &mut command
    else {
        return None;
    };
    *value = vec![b'?'; value.len()].into();
    Some(by.with_header(&command.to_bytes()))
}

impl StateMachine for Tracked {
    type Reply = Reply;
    type Snapshot = (Position, kv::Snapshot);
    type Events = <Kv as StateMachine>::Events;

    const QUICK: bool = Kv::QUICK;

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        self.position = self
            .ledger
            .lock()
            .advance(self.position, self.cut, at, command);
        if self.is_faulty.load(Ordering::Relaxed)
            && let Some(wrong) = garbled(command)
        {
            return self.kv.apply(at, &wrong);
        }
        self.kv.apply(at, command)
    }

    fn snapshot(&self) -> Self::Snapshot {
        (self.position, self.kv.snapshot())
    }

    /// Leaves the position out: the verifier has to tell replicas apart by their stores alone.
    fn take_checkpoint(&mut self) -> Option<(Index, Self::Snapshot)> {
        let (index, state) = self.kv.take_checkpoint()?;
        Some((index, (Position::default(), state)))
    }

    fn write_snapshot(
        (position, state): &Self::Snapshot,
        out: &mut dyn io::Write,
    ) -> io::Result<()> {
        out.write_all(
            [position.history, position.step]
                .map(usize::to_le_bytes)
                .as_flattened(),
        )?;
        Kv::write_snapshot(state, out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut numbers = [[0; size_of::<usize>()]; 2];
        input.read_exact(numbers.as_flattened_mut())?;
        let [history, step] = numbers.map(usize::from_le_bytes);
        Ok(Self {
            kv: self.kv.restore(input)?,
            position: Position { history, step },
            ..Self::new(&self.ledger, self.cut)
        })
    }

    fn newest_level(&self) -> u32 {
        self.kv.newest_level()
    }

    fn level(&self) -> u32 {
        self.kv.level()
    }

    fn level_of(command: &[u8]) -> u32 {
        Kv::level_of(command)
    }

    fn raise(level: u32) -> Option<Bytes> {
        Kv::raise(level)
    }

    fn identity(&self) -> String {
        self.kv.identity()
    }

    fn gate(&self) -> Gate {
        self.kv.gate()
    }

    fn due(&self) -> Option<(u64, Bytes)> {
        self.kv.due()
    }

    fn resources(&self) -> Option<Resources> {
        self.kv.resources()
    }

    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        Kv::limit_memory(bytes)
    }

    fn may_grow(command: &[u8]) -> bool {
        Kv::may_grow(command)
    }

    fn request_id(command: &[u8]) -> Option<u128> {
        Kv::request_id(command)
    }

    fn fork(&self, after: Index, unix_ms: u64) -> Option<Bytes> {
        self.kv.fork(after, unix_ms)
    }

    fn index_offset(&self) -> u64 {
        self.kv.index_offset()
    }

    fn users(&self) -> Users {
        self.kv.users()
    }

    fn users_after(&self, commands: &mut dyn Iterator<Item = (Index, &Bytes)>) -> Users {
        self.kv.users_after(commands)
    }

    fn revision_query() -> Option<Bytes> {
        Kv::revision_query()
    }

    fn revision_in(reply: &[u8]) -> Option<u64> {
        Kv::revision_in(reply)
    }

    fn query(&self, now_ms: u64, query: &Bytes) -> Reply {
        self.kv.query(now_ms, query)
    }

    fn weight(reply: &Reply) -> usize {
        Kv::weight(reply)
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        Kv::encode_reply(reply, out);
    }

    fn events(&self) -> Self::Events {
        self.kv.events()
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        self.kv.gauges()
    }

    fn digest(&self) -> u64 {
        self.kv.digest()
    }
}
