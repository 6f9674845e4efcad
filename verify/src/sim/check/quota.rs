//! The memory quota that the committed log implies, computed without the store's code.

use raftkv::kv::{Kv, Limits, Maintenance, Quota, Reply};
use raftkv::machine::StateMachine;
use raftkv::users::Principal;
use raftkv::wire::codec;
use raftkv::wire::replica::gauge;

/// The first byte of a [`Maintenance`] command.
const MAINTENANCE: u8 = 249;

/// The quota settings in the log so far.
pub struct LoggedQuota {
    limits: Limits,
    setting: Quota,
    memory: Option<u64>,
}

impl LoggedQuota {
    pub fn new(limits: &Limits) -> Self {
        Self { limits: limits.clone(), setting: Quota::Automatic, memory: None }
    }

    /// Applies a command to the settings. Returns whether it is a [`Maintenance`] command.
    pub fn follow(&mut self, command: &[u8]) -> bool {
        let command = Principal::read(command).map(|(_, command)| codec::decode(command));
        let Ok(Ok((MAINTENANCE, command))) = command else {
            return false;
        };
        match command {
            Maintenance::Quota(setting) => self.setting = setting,
            Maintenance::MemoryLimit { bytes } => self.memory = bytes,
            _ => {}
        }
        true
    }

    /// The current quota, in bytes.
    pub fn bytes(&self) -> Option<u64> {
        match self.setting {
            Quota::Bytes(bytes) => Some(bytes),
            Quota::Unlimited => None,
            _ => Some(automatic(self.memory?, &self.limits)),
        }
    }
}

/// The quota of a cluster whose smallest member has this memory limit.
pub fn automatic(memory: u64, limits: &Limits) -> u64 {
    let reserved = (256 << 20) + limits.history_bytes as u64;
    (memory - reserved.min(memory.div_ceil(2))) / 3
}

/// Whether this is the store's refusal of a write over the quota.
pub fn is_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(why) if why.starts_with("memory quota exceeded"))
}

/// The bytes that a store counts against the quota.
pub fn used_bytes(machine: &Kv) -> u64 {
    let mut gauges = machine.gauges().into_iter();
    let used = gauges.find(|(name, _)| *name == gauge::USED_BYTES);
    used.map_or(0, |(_, bytes)| bytes)
}
