//! The replica's output: what the node's threads must do after an input.

use std::collections::VecDeque;

use super::Replica;
use super::apply_batch::{ApplyBatch, ApplyBudget, ApplyScope};
use super::disk_health::DiskNotice;
use crate::raft::{
    Capacity, ChunkRequest, ConfigurationEvent, Contact, DecidedReads, Entry, Envelope, Event,
    Fault, Index, LoggedConfiguration, NodeId, Removed, RoleName, SnapshotChunk, SnapshotMeta,
    Term, Write,
};
use crate::wire::client::UnknownCause;

/// The kinds of work that a thread takes now; see [`Capacity`].
#[derive(Clone, Copy, Debug)]
pub struct ReadyFilter {
    /// Messages to send.
    pub messages: bool,
    /// The next log write.
    pub write: bool,
    /// Snapshot chunks to send or store.
    pub io_jobs: bool,
    /// An apply batch within this budget.
    pub work: Option<ApplyBudget>,
}

impl ReadyFilter {
    /// No work. Events and ended requests are handed out regardless.
    pub const NOTHING: Self = Self { messages: false, write: false, io_jobs: false, work: None };

    /// Messages only.
    pub const MESSAGES: Self = Self { messages: true, ..Self::NOTHING };

    /// The next write, and the messages to send before it begins.
    pub const WRITE: Self = Self { write: true, ..Self::MESSAGES };

    /// Snapshot jobs and messages.
    pub const IO_JOBS: Self = Self { io_jobs: true, ..Self::MESSAGES };

    /// An apply batch only.
    pub const fn work(budget: ApplyBudget) -> Self {
        Self { work: Some(budget), ..Self::NOTHING }
    }
}

/// What to do, in field order; see [`Output`](crate::raft::Output). `W` is a request's waiter.
#[derive(Debug)]
#[must_use = "each item is handed out once"]
pub struct Ready<W> {
    /// Why the node must stop. After a fault there is no more work; only `ended` is answered.
    pub fault: Option<Fault>,
    /// Messages to send to the other nodes.
    pub messages: Vec<Envelope>,
    /// The next write for the disk: term and vote, entries, or both.
    pub write: Option<Write>,
    /// Snapshot chunks to store and to send.
    pub io_jobs: SnapshotJobs,
    /// Work for the state machine: a snapshot to install, entries to execute, reads to answer.
    pub work: ApplyBatch<W>,
    /// Requests that end without having been executed here.
    pub ended: Vec<(W, End)>,
    /// The members, if they have changed.
    pub membership_update: Option<Box<Members>>,
    /// Changes of role, term or leader, for the operator's log.
    pub events: Vec<Event>,
    /// Membership changes, for the operator's log.
    pub configuration_events: Vec<ConfigurationEvent>,
    /// What has changed about this node's disk, for the operator's log.
    pub disk_notices: Vec<DiskNotice>,
    /// Dropped log entries. Freeing many is slow, so it happens last, without the replica lock.
    pub removed: Removed,
    /// The work that was not taken.
    pub left: Remaining,
}

/// The next snapshot I/O.
#[derive(Debug, Default)]
pub struct SnapshotJobs {
    /// Received chunks to store.
    pub to_store: VecDeque<SnapshotChunk>,
    /// A chunk to read and send. One at a time, because the follower may not need the next.
    pub to_send: Option<ChunkRequest>,
}

/// The kinds of work that the [`ReadyFilter`] left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// There is a term, a vote or entries to write.
    pub write: bool,
    /// There are snapshot chunks to send or to store.
    pub io_jobs: bool,
    /// There is a snapshot to install or take, an entry to apply or a read to answer.
    pub work: bool,
}

/// A request's error: a refusal, or an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Refused, not executed: this node does not lead.
    NotLeader {
        /// The role of this node.
        role: RoleName,
        /// The term of this node.
        term: Term,
        /// The leader that this node follows, if it knows one.
        leader: Option<NodeId>,
    },
    /// Refused, not executed: too many pending requests or uncommitted entries, or a leadership
    /// transfer is in progress.
    Busy,
    /// Refused, not executed: the leader's disk is full.
    NoSpace,
    /// Refused, not executed: a member does not support the command's [cluster
    /// version](crate::machine::StateMachine::newest_level).
    NotYet {
        /// The cluster version that the command needs.
        cluster_version: u32,
    },
    /// Refused, not executed: the user's share would make the command wait too long.
    OverShare {
        /// That share.
        percent: u8,
        /// The rest of the user's pause.
        pause: std::time::Duration,
    },
    /// Not known: a write may still be executed; a read has no answer.
    Unknown(UnknownCause),
}

/// A [`MembershipUpdate`](crate::raft::MembershipUpdate) with the configuration of its contacts.
#[derive(Clone, Debug)]
pub struct Members {
    /// Keeps a delayed thread from overwriting a newer update.
    pub(crate) number: u64,
    pub(crate) contacts: Vec<Contact>,
    pub(crate) committed: LoggedConfiguration,
    /// The configuration in force, committed or not.
    pub(crate) newest: LoggedConfiguration,
}

impl<W> Replica<W> {
    /// Takes the `wanted` output. Call after each input, before releasing the replica lock.
    pub fn output(&mut self, wanted: ReadyFilter) -> Ready<W> {
        // Clients wait for this raise, so it does not wait for a tick.
        if self.awaits_min_version() {
            self.maybe_raise_version();
        }
        self.gate_read_requests();
        self.release_leader_waiters();
        let mut output = self.raft.output(Capacity {
            messages: wanted.messages,
            write: wanted.write,
            parts: wanted.io_jobs,
            install: wanted.work.is_some_and(|budget| budget.takes == ApplyScope::All),
            entry_bytes: wanted.work.map_or(0, |budget| budget.log_bytes),
        });

        self.resources.add_reports(&mut output.messages);
        self.add_clock_report(&mut output.messages);
        self.add_turn_reports(&mut output.messages);
        if let Some(write) = &output.write {
            self.disk_health.note_write(write);
        }
        self.handle_read_states(output.reads);

        if output.wants_snapshot && !self.snapshot_policy.is_pending() {
            self.want_snapshot();
        }

        let left = output.left;
        let is_faulty = output.fault.is_some();
        // A thread that does not install snapshots gets no batch while one is pending. Checking and
        // handing out are one step, so that no snapshot can arrive in between.
        let work = match wanted.work {
            Some(budget) if !left.install && !is_faulty => {
                self.build_apply_batch(budget, output.install, output.entries)
            }
            _ => ApplyBatch::default(),
        };

        let reads_wait = self.reads.has_ready(self.readable_index(), self.query_filter());
        self.membership_updates += u64::from(output.membership_update.is_some());
        Ready {
            fault: output.fault,
            messages: output.messages,
            write: output.write,
            io_jobs: SnapshotJobs { to_store: output.to_store, to_send: output.to_send },
            work,
            ended: std::mem::take(&mut self.ended),
            membership_update: output.membership_update.map(|update| {
                Box::new(Members {
                    number: self.membership_updates,
                    contacts: update.contacts,
                    committed: update.committed,
                    newest: self.raft.configuration().clone(),
                })
            }),
            events: output.events,
            configuration_events: output.configuration_events,
            disk_notices: self.disk_health.take_notices(),
            removed: output.removed,
            left: Remaining {
                write: left.write,
                io_jobs: left.parts || self.raft.needs_log_read(),
                work: !is_faulty
                    && (left.install
                        || left.entries
                        || reads_wait
                        || self.snapshot_policy.is_due()),
            },
        }
    }

    /// The highest read index whose reads may join a batch.
    pub(super) fn readable_index(&self) -> Index {
        if self.awaits_own_version() { 0 } else { self.applying }
    }

    /// Pairs entries with their waiters, and adds the reads that are ready after them.
    fn build_apply_batch(
        &mut self,
        budget: ApplyBudget,
        install: Option<SnapshotMeta>,
        entries: Vec<Entry>,
    ) -> ApplyBatch<W> {
        let lost = End::Unknown(UnknownCause::LeadershipLost);
        // A snapshot does not show which commands it covers, or their replies. The outcome of a
        // write that waits at a covered index is therefore unknown.
        if let Some(meta) = &install {
            let covered = self.writes.take_up_to(meta.last.index);
            self.ended.extend(covered.map(|waiter| (waiter, lost)));
            self.applying = meta.last.index;
        }

        if let Some(last) = entries.last() {
            self.applying = last.id.index;
            self.turns.note_batch();
        }
        self.snapshot_policy.count_entries(entries.len());
        self.snapshot_policy.applied(entries.iter().map(Entry::weight).sum());

        let entries = entries.into_iter().map(|entry| {
            let waiter = match self.writes.take(entry.id) {
                None => None,
                Some(Ok(waiter)) => Some(waiter),
                Some(Err(waiter)) => {
                    self.ended.push((waiter, lost));
                    None
                }
            };
            (entry, waiter)
        });

        ApplyBatch {
            install,
            entries: entries.collect(),
            leads: self.raft.role() == RoleName::Leader,
            now_ms: self.raft.read_time_ms(),
            reads: self.reads.take_ready(self.readable_index(), self.query_filter(), budget),
        }
    }

    fn handle_read_states(&mut self, reads: DecidedReads) {
        self.index_request.note(&reads);
        if let Some((_, index)) = reads.ready.last() {
            self.track_lag(*index);
        }

        for (id, index) in reads.ready {
            self.reads.confirm(id, index);
        }
        for id in reads.failed {
            let lost = End::Unknown(UnknownCause::LeadershipLost);
            let waiter = self.reads.fail(id);
            self.ended.extend(waiter.map(|waiter| (waiter, lost)));
        }
    }
}
