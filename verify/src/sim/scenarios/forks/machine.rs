//! The store, wrapped so that it knows its position in the ledger. Snapshots carry the position, so
//! it follows the state through restarts, transfers and backups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{Command, Kv, Limits, Op, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::users::Principal;
use raftkv::wire::codec;

use super::ledger::{Cut, Ledger, Position};
use crate::sim::hooks::{Hooked, Hooks};

pub(super) fn empty_store() -> Kv {
    let limits = Limits { history_bytes: 2000, ..Limits::default() };
    Kv::new(limits).with_verify_interval(Some(Duration::from_secs(1)))
}

/// The store of a node in this scenario.
pub(super) type Tracked = Hooked<Tracker>;

/// Records each command in the ledger.
pub(super) struct Tracker {
    pub position: Position,
    /// While set, appends write a wrong value, as after a memory error.
    pub is_faulty: AtomicBool,
    cut: Cut,
    ledger: Arc<Mutex<Ledger>>,
}

impl Tracked {
    pub fn new(ledger: &Arc<Mutex<Ledger>>, cut: Cut) -> Self {
        let hooks = Tracker {
            position: Position::default(),
            is_faulty: AtomicBool::new(false),
            cut,
            ledger: ledger.clone(),
        };
        Self { kv: empty_store(), hooks }
    }
}

/// The same append with another value of the same length; `None` for other commands.
fn garbled(command: &[u8]) -> Option<Bytes> {
    let (by, command) = Principal::read(command).ok()?;
    let mut command: Command = codec::decode(command).ok()?;
    let Command::Execute { op: Op::Append { value, .. }, .. } = &mut command else {
        return None;
    };
    *value = vec![b'?'; value.len()].into();
    Some(by.with_header(&command.to_bytes()))
}

impl Hooks for Tracker {
    const HEADER_BYTES: usize = 2 * size_of::<usize>();

    fn apply(&mut self, kv: &mut Kv, at: At, command: &Bytes) -> Reply {
        self.position = self.ledger.lock().advance(self.position, self.cut, at, command);
        if self.is_faulty.load(Ordering::Relaxed)
            && let Some(wrong) = garbled(command)
        {
            return kv.apply(at, &wrong);
        }
        kv.apply(at, command)
    }

    fn header(&self) -> Vec<u8> {
        let Position { history, step } = self.position;
        [history.to_le_bytes(), step.to_le_bytes()].concat()
    }

    fn restored(&self, header: &[u8], _kv: &Kv) -> Self {
        let (history, step) = header.split_at(size_of::<usize>());
        let number = |bytes: &[u8]| usize::from_le_bytes(bytes.try_into().expect("a whole number"));
        Self {
            position: Position { history: number(history), step: number(step) },
            is_faulty: AtomicBool::new(false),
            cut: self.cut,
            ledger: self.ledger.clone(),
        }
    }
}
