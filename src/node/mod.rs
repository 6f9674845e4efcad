//! A running node: the threads that carry inputs to the pure core and outputs away from it.
//!
//! Each task is a type or a function with a step ([`steps`]). Each thread takes one step after the
//! other, and waits when there is nothing to do. A simulator takes the same steps, in an order and
//! at times that it draws.
//!
//! | thread | steps | what it does |
//! | --- | --- | --- |
//! | `rpc` | [`Intake::flush`](steps::Intake::flush) | the event loop: messages of peers and requests of clients in, messages out |
//! | `ticker` | [`Ticker::step`](steps::Ticker::step) | counts time |
//! | `replicator` | [`Replicator::step`](steps::Replicator::step) | writes the log and syncs it, sends what waited for that |
//! | `apply` | [`Hub::finish_apply`](steps::Hub::finish_apply) | executes what is committed, answers |
//! | `courier` | [`Courier::step`](steps::Courier::step) | sends and stores parts of snapshots, removes files |
//! | `snapshot` | [`Taker::step`](steps::Taker::step) | writes snapshots |
//! | `watch` | [`Watcher::step`](steps::Watcher::step) | answers clients that watch |
//! | `scrub` | [`Scrubber::step`](steps::Scrubber::step) | verifies the files of the log and of snapshots |
//! | `verify` | [`Verifier::step`](steps::Verifier::step) | compares the state with that of the other replicas |
//! | `confirm` | [`Hub::begin_confirmation`](steps::Hub::begin_confirmation) | asks the leader for its revision before access is granted |
//! | `join` | | asks to be let in, if the node is new; ends when it is a member |
//! | `peers` | [`Registrar::step`](steps::Registrar::step) | writes down which founders the node has met, and whether its folder is admitted; ends when nothing of that can change any more |
//!
//! The threads share a [`Hub`](steps::Hub): the core and the requests that wait for it under one
//! lock, and the signals by which the threads wake each other. All decisions are made by
//! [`Replica`] and the modules that it uses. A program starts a node with [`Node::start`].

mod apply_loop;
mod auth;
mod config;
mod disk;
mod error;
mod handle;
mod history;
mod membership;
mod metrics;
mod nudge;
mod outcome;
mod peers;
mod replica;
mod rpc_loop;
mod runtime;
mod shared;
mod snapshot;
mod startup;
#[doc(hidden)]
pub mod steps;
#[cfg(test)]
mod tests;
mod ticker;
mod transport;
mod watch;

pub use apply_loop::validation::{InadmissibleFromLeader, InadmissibleInLog};
pub use config::{Config, Danger, Timing};
pub use error::{NodeError, StartError};
pub use handle::Handle;
pub use membership::parse::{check_address, parse_members};
pub use outcome::{Outcome, Pending};
pub use replica::output::End;
pub use startup::Node;
pub use transport::{ProbeCallback, Transport};

// For the programs and the simulator.
#[doc(hidden)]
pub use self::{
    membership::rejoin_check::check_rejoin,
    replica::Replica,
    replica::apply_batch::{ApplyBatch, ApplyBudget, ApplyBudgets, ApplyScope, Read, ReadyReads},
    replica::cluster_version::{ClusterVersion, VersionBlockers},
    replica::disk_health::{DiskNotice, DiskProblem, DiskState},
    replica::output::{Ready, ReadyFilter, Remaining, SnapshotJobs},
};

// The names of 0.2.0.
#[doc(hidden)]
pub use self::{
    ApplyBatch as Work, ApplyBudget as Share, ApplyBudgets as Shares, ApplyScope as Takes,
    ClusterVersion as Levels, DiskProblem as Trouble, ProbeCallback as ProbeEnd,
    Ready as Consequences, ReadyFilter as Wanted, Remaining as Left, SnapshotJobs as Errands,
    VersionBlockers as Lacking, check_rejoin as can_begin_anew,
};
