//! The tests of the distributed-systems course (MIT 6.5840). Each is written once and runs both in
//! virtual time and on threads.
//!
//! A scenario is a function of an [`Arena`]: a cluster in which it disconnects, crashes and starts
//! servers, and submits commands. A key/value scenario takes a [`Service`], an arena that also has
//! clients. There are two implementations:
//!
//! - [`Lab`](crate::sim::lab::Lab), in virtual time: one thread, simulated disks, runs that are
//!   reproducible from a seed, and the simulator's checks after every step. It uses the course's
//!   counts, limits and timeouts.
//! - [`Threads`], in real time: complete nodes on an in-memory network, and one thread and Clerk
//!   per client. It uses raftkv's election timeouts, so the nominal timeout is half the course's.
//!
//! [`scenarios!`](crate::scenarios) lists all scenarios. Their commands are appends to one key in
//! one session, so the key's value shows what a server has executed, and in which order.

mod clients;
mod executions;
mod generic;
mod procedures;
mod scripted;
mod threads;
mod versions;
mod virtual_time;

pub mod agreement;
pub mod elections;
pub mod faults;
pub mod kv;
pub mod kv_snapshots;
pub mod locks;
pub mod persistence;
pub mod single_server;
pub mod snapshots;
pub mod state_machine;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

pub use clients::{Calls, Service};
pub use procedures::{Actor, Agreement, Procedures};
pub use scripted::{LOG, Scripted};
pub use threads::Threads;

use crate::sim::Time;
use crate::sim::lab::{Ended, Every, Numbering, Submitted, Ticket};
use raftkv::raft::{EntryId, Index, NodeId, Term};

/// Passes the list of scenarios to a macro, grouped by module. Each has its number of servers and,
/// if it has any, of clients.
#[macro_export]
macro_rules! scenarios {
    ($make:ident) => {
        $make! {
            elections {
                initial_election: 3;
                re_election: 3;
                many_elections: 7;
            }
            agreement {
                basic_agree: 3;
                rpc_bytes: 3;
                follower_failure: 3;
                leader_failure: 3;
                fail_agree: 3;
                fail_no_agree: 5;
                concurrent_starts: 3;
                rejoin: 3;
                backup: 5;
                count: 3;
            }
            persistence {
                persist_1: 3;
                persist_2: 5;
                persist_3: 3;
            }
            faults {
                figure_8: 5;
                unreliable_agree: 5;
                figure_8_unreliable: 5;
                reliable_churn: 5;
                unreliable_churn: 5;
            }
            snapshots {
                snapshot_basic: 3;
                snapshot_install: 3;
                snapshot_install_unreliable: 3;
                snapshot_install_crash: 3;
                snapshot_install_un_crash: 3;
                snapshot_all_crash: 3;
                snapshot_init: 3;
            }
            state_machine {
                basic: 3;
                concurrent: 3;
                leader_failure: 3;
                leader_partition: 3;
                restart_replay: 3;
                shutdown: 3;
                restart_submit: 3;
                snapshot: 3;
            }
            kv {
                basic: 5, 1;
                speed: 3, 1;
                concurrent: 5, 5;
                unreliable: 5, 5;
                unreliable_one_key: 3, 5;
                one_partition: 5, 5;
                many_partitions_one_client: 5, 1;
                many_partitions_many_clients: 5, 5;
                long_delays: 5, 5;
                persist_one_client: 5, 1;
                persist_concurrent: 5, 5;
                persist_concurrent_unreliable: 5, 5;
                persist_partition: 5, 5;
                persist_partition_unreliable: 5, 5;
                persist_partition_unreliable_linearizable: 7, 15;
                a_get_from_local_state_is_not_linearizable: 3, 1;
            }
            single_server {
                reliable_put: 1, 1;
                put_concurrent_reliable: 1, 10;
                mem_put_many_clients: 1, 1;
                unreliable_net: 1, 1;
                a_maybe_that_was_not_done: 3, 2;
                a_maybe_that_was_done: 3, 1;
            }
            locks {
                one_client_reliable: 1, 1;
                many_clients_reliable: 1, 10;
                one_client_unreliable: 1, 1;
                many_clients_unreliable: 1, 10;
            }
            kv_snapshots {
                speed_with_snapshots: 3, 1;
                snapshot_rpc: 3, 3;
                snapshot_size: 3, 1;
                snapshot_recover: 5, 1;
                snapshot_recover_many_clients: 5, 20;
                snapshot_unreliable: 5, 5;
                snapshot_unreliable_recover: 5, 5;
                snapshot_unreliable_recover_concurrent_partition: 5, 5;
                snapshot_unreliable_recover_concurrent_partition_linearizable: 7, 15;
            }
        }
    };
}

/// A cluster that a scenario controls. Servers are numbered from 0.
pub trait Arena: Sized {
    /// The unit of a scenario's waits, at least as long as any server's election timeout.
    fn nominal_timeout(&self) -> Duration;

    /// The interval between checks for a leader.
    fn leader_poll_interval(&mut self) -> Duration;

    /// The interval between checks of a submitted command.
    fn poll_interval(&self) -> Duration;

    /// Scales the course's number of rounds for this arena. Real-time runs use fewer.
    fn rounds(&self, course: u64) -> u64;

    /// Whether the run is unoptimised, so that it shortens even what real-time runs do in full.
    fn is_short(&self) -> bool {
        false
    }

    /// Switches the course's message loss and delays on or off.
    fn set_unreliable(&mut self, unreliable: bool);

    /// Sets whether the unreliable network delays many messages by more than an election timeout.
    fn set_long_reordering(&mut self, long_reordering: bool);

    /// The time since the start.
    fn now(&self) -> Time;

    /// Runs until the time `end`.
    fn run_to(&mut self, end: Time);

    /// Runs until a condition holds, for at most `limit`. Returns whether it holds.
    fn run_until(&mut self, limit: Duration, holds: impl FnMut(&mut Self) -> bool) -> bool;

    /// A random number below the bound.
    fn below(&mut self, bound: u64) -> u64;

    /// The number of servers.
    fn servers(&self) -> usize;

    /// Disconnects a server from all others, in both directions. It keeps running.
    fn disconnect(&mut self, server: usize);

    /// Connects a server with all others that are connected.
    fn connect(&mut self, server: usize);

    /// Whether a server is up and connected.
    fn is_connected(&self, server: usize) -> bool;

    /// Whether a server is up.
    fn is_up(&self, server: usize) -> bool;

    /// Simulates a power failure: unsynced writes are randomly lost, torn or kept. Also disconnects
    /// the server. A server that is down stays down.
    fn crash(&mut self, server: usize);

    /// Shuts a server down, which ends its pending commands, and disconnects it. Unsynced writes
    /// are treated as in a [`crash`](Self::crash).
    fn stop(&mut self, server: usize);

    /// Restarts a server from its disk, and connects it.
    fn start(&mut self, server: usize);

    /// Submits commands to a server concurrently. A result is `None` if the server is not the
    /// leader.
    fn submit_all(&mut self, server: usize, commands: Vec<Bytes>) -> Vec<Option<Submitted>>;

    /// The outcome of a submitted command, once it has one.
    fn ended(&mut self, ticket: Ticket) -> Option<Ended>;

    /// The session and sequence numbers of the scenario's commands.
    fn numbering(&mut self) -> &mut Numbering;

    /// A server's view of the leadership, or `None` if it is down.
    fn view(&self, server: usize) -> Option<View>;

    /// The number of servers that have executed this entry.
    fn executed_entry(&self, entry: EntryId) -> usize;

    /// The position of the entry at `index` among the committed commands, starting at 1. The course
    /// calls this an index. A leader's empty entry and the opening of a session are not counted.
    fn place(&self, index: Index) -> u64;

    /// The number of servers that have executed at least `n` commands, counted as in
    /// [`place`](Self::place).
    fn executed(&self, n: u64) -> usize;

    /// The position of an entry among the commands in this server's log, committed or not.
    fn place_in_log(&self, server: usize, index: Index) -> u64;

    /// The value of a key in a server's local state. A missing key reads as empty.
    fn value_at(&self, server: usize, key: &[u8]) -> Bytes;

    /// Enables snapshots. Must be called before any command is submitted.
    fn snapshot(&mut self, every: Every);

    /// The last index in a server's latest snapshot; zero if it has none or is down.
    fn snapshot_index(&self, server: usize) -> Index;

    /// The number of snapshots that servers have received from others.
    fn installs(&self) -> u64;

    /// The range of indexes in a running server's log.
    fn held(&self, server: usize) -> RangeInclusive<Index>;

    /// The size of a server's in-memory log in bytes, counting 32 per entry plus its command. Zero
    /// if the server is down.
    fn log_bytes(&self, server: usize) -> usize;

    /// The size of a server's log files in bytes; `None` if segments are too large for the course's
    /// limit to be meaningful.
    fn log_file_bytes(&self, server: usize) -> Option<usize>;

    /// The number of requests between servers, including lost ones and excluding responses.
    fn requests(&self) -> u64;

    /// The number of requests sent to a server.
    fn requests_to(&self, server: usize) -> u64;

    /// The number of frame bytes sent between servers, including responses.
    fn bytes(&self) -> u64;

    /// Checks the invariants at the end of a scenario.
    fn check_end(&mut self) {
        self.check_logs();
    }
}

/// A server's view of the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// The server's term.
    pub term: Term,
    /// The leader of that term, if the server knows it. It may be the server itself.
    pub leader: Option<usize>,
    /// Whether the server is the leader.
    pub leads: bool,
}

/// Converts a node ID to a server number.
fn server_of(id: NodeId) -> usize {
    id as usize - 1
}
