//! The store with test hooks: the only [`StateMachine`] wrapper in this crate.

use std::any::Any;
use std::io;

use bytes::Bytes;
use raftkv::audit::Record;
use raftkv::kv::{self, Kv, Reply};
use raftkv::machine::{At, EarlyReplies, Gate, Resources, SnapshotComparison, StateMachine};
use raftkv::raft::Index;
use raftkv::users::Users;

/// The calls that a test can observe or change.
pub trait Hooks: Sized + Send + 'static {
    /// The length of [`header`](Self::header).
    const HEADER_BYTES: usize = 0;

    /// Applies a committed command to the store.
    fn apply(&mut self, kv: &mut Kv, at: At, command: &Bytes) -> Reply;

    /// The hooks' own state, which snapshots carry in front of the store's.
    fn header(&self) -> Vec<u8> {
        Vec::new()
    }

    /// The hooks for a store that was restored from a snapshot with this header.
    fn restored(&self, header: &[u8], kv: &Kv) -> Self;

    /// The hooks for the copy on which a leader evaluates scripts. The default allows no copy,
    /// because a copy applies uncommitted entries, which must not be recorded as committed.
    fn for_copy(&self) -> Option<Self> {
        None
    }

    /// The replies during a slow command. By default there are none, because they would reach
    /// clients before [`apply`](Self::apply) has recorded their commands.
    fn early_replies(&self, _kv: &Kv) -> Option<EarlyReplies<Reply>> {
        None
    }

    /// The highest cluster version that the node claims to support.
    fn newest_level(&self, kv: &Kv) -> u32 {
        kv.newest_level()
    }
}

/// Forwards every call to the store, some through the [`Hooks`].
pub struct Hooked<H> {
    pub kv: Kv,
    pub hooks: H,
}

/// A snapshot of a [`Hooked`] store.
pub struct Snapshot {
    header: Vec<u8>,
    store: kv::Snapshot,
}

// A method left to its default would hide the store's own implementation from the tests.
#[deny(clippy::missing_trait_methods)]
impl<H: Hooks> StateMachine for Hooked<H> {
    type Reply = Reply;
    type Snapshot = Snapshot;
    type Events = <Kv as StateMachine>::Events;

    const QUICK: bool = Kv::QUICK;

    fn wrapped(&self) -> &dyn Any {
        &self.kv
    }

    fn wrapped_snapshot(snapshot: &Snapshot) -> &dyn Any {
        &snapshot.store
    }

    fn newest_level(&self) -> u32 {
        self.hooks.newest_level(&self.kv)
    }

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        self.hooks.apply(&mut self.kv, at, command)
    }

    fn discard(&mut self) {
        self.kv.discard();
    }

    fn early_replies(&self) -> Option<EarlyReplies<Self::Reply>> {
        self.hooks.early_replies(&self.kv)
    }

    fn copy(&self) -> Option<Self> {
        Some(Self { hooks: self.hooks.for_copy()?, kv: self.kv.copy()? })
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot { header: self.hooks.header(), store: self.kv.snapshot() }
    }

    /// The header is blank, so that the verifier compares replicas by their stores alone.
    fn take_checkpoint(&mut self) -> Option<(Index, Snapshot)> {
        let (index, store) = self.kv.take_checkpoint()?;
        let header = vec![0; H::HEADER_BYTES];
        Some((index, Snapshot { header, store }))
    }

    fn write_snapshot(snapshot: &Snapshot, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&snapshot.header)?;
        Kv::write_snapshot(&snapshot.store, out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut header = vec![0; H::HEADER_BYTES];
        if !header.is_empty() {
            input.read_exact(&mut header)?;
        }
        let kv = self.kv.restore(input)?;
        let hooks = self.hooks.restored(&header, &kv);
        Ok(Self { kv, hooks })
    }

    fn restore_stored(&self, input: &mut (impl io::Read + io::Seek), _: u32) -> io::Result<Self> {
        self.restore(input)
    }

    fn check_command(command: &[u8], cluster_version: u32) -> Result<(), String> {
        Kv::check_command(command, cluster_version)
    }

    fn check_snapshot<R: io::Read + io::Seek + Send>(
        _: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<()> {
        Ok(())
    }

    fn snapshot_comparison(snapshot: &Snapshot) -> Option<SnapshotComparison> {
        Kv::snapshot_comparison(&snapshot.store)
    }

    fn snapshot_trial() -> Option<fn(&mut (dyn io::Read + Send)) -> io::Result<()>> {
        Kv::snapshot_trial()
    }

    fn level(&self) -> u32 {
        self.kv.level()
    }

    fn level_of(command: &[u8]) -> u32 {
        Kv::level_of(command)
    }

    fn raise(cluster_version: u32) -> Option<Bytes> {
        Kv::raise(cluster_version)
    }

    fn identity(&self) -> String {
        self.kv.identity()
    }

    fn gate(&self) -> Gate {
        self.kv.gate()
    }

    fn describe(command: &[u8]) -> String {
        Kv::describe(command)
    }

    fn describe_query(query: &[u8]) -> String {
        Kv::describe_query(query)
    }

    fn commutes_with_evaluation(command: &[u8], cluster_version: u32) -> bool {
        Kv::commutes_with_evaluation(command, cluster_version)
    }

    fn is_slow(command: &[u8]) -> bool {
        Kv::is_slow(command)
    }

    fn needs_evaluation(command: &[u8]) -> bool {
        Kv::needs_evaluation(command)
    }

    fn evaluate(&self, at: At, command: &Bytes) -> Bytes {
        self.kv.evaluate(at, command)
    }

    fn evaluate_in_parts(&self, at: At, command: &Bytes) -> Vec<Bytes> {
        self.kv.evaluate_in_parts(at, command)
    }

    fn due(&self) -> Option<(u64, Bytes)> {
        self.kv.due()
    }

    fn resources(&self) -> Option<Resources> {
        self.kv.resources()
    }

    fn defragment(&mut self) -> bool {
        self.kv.defragment()
    }

    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        Kv::limit_memory(bytes)
    }

    fn set_unix_clock(offset_ms: i64, may_go_back: bool) -> Option<Bytes> {
        Kv::set_unix_clock(offset_ms, may_go_back)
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

    fn offsets_in(snapshot: &Snapshot) -> Option<(u64, u64)> {
        Kv::offsets_in(&snapshot.store)
    }

    fn take_audit_records(&mut self) -> Vec<Record> {
        self.kv.take_audit_records()
    }

    fn take_garbage(&mut self) -> Option<Box<dyn Send>> {
        self.kv.take_garbage()
    }

    fn query(&self, now_ms: u64, query: &Bytes) -> Reply {
        self.kv.query(now_ms, query)
    }

    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        self.kv.query_within(now_ms, query, room)
    }

    fn weight(reply: &Reply) -> usize {
        Kv::weight(reply)
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        Kv::encode_reply(reply, out);
    }

    fn users(&self) -> Users {
        self.kv.users()
    }

    fn users_after(&self, _: &mut dyn Iterator<Item = (Index, &Bytes)>) -> Users {
        unreachable!("a node recovers the users of the store itself")
    }

    fn revision_query() -> Option<Bytes> {
        Kv::revision_query()
    }

    fn revision_in(reply: &[u8]) -> Option<u64> {
        Kv::revision_in(reply)
    }

    fn events(&self) -> Self::Events {
        self.kv.events()
    }

    fn complete_events(&self) -> Self::Events {
        self.kv.complete_events()
    }

    fn digest(&self) -> u64 {
        self.kv.digest()
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        self.kv.gauges()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.kv.counters()
    }
}
