//! Replicates your own state: implement [`State`], start a node with a [`Machine`], and call the
//! cluster through a [`Client`].
//!
//! Snapshots, leader discovery and retries are provided, and each command takes effect exactly
//! once. `examples/embedded.rs` runs three nodes over TCP. For timers, watches or a format of your
//! own, implement [`StateMachine`](crate::machine::StateMachine) instead.
//!
//! ```
//! use raftkv::embed::{Machine, State};
//! use raftkv::testkit::Cluster;
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl State for Counter {
//!     const NAME: &str = "counter";
//!     type Command = u32;
//!     type Reply = ();
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, _: raftkv::machine::At, amount: u32) {
//!         self.0 = self.0.saturating_add(amount.into());
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! let cluster = Cluster::start(3, Machine::<Counter>::default);
//! let client = cluster.client();
//! client.apply(&5)?;
//! assert_eq!(client.query(&())?, 5);
//! # Ok::<(), raftkv::client::Error>(())
//! ```

mod client;
mod digest;
mod encoding;
mod lost_fields;
mod lost_somes;
mod machine;
mod panics;
mod scanner;
mod snapshot;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::machine::At;
pub use client::Client;
pub use machine::Machine;

/// The state that a cluster replicates. It starts as its [`Default`].
///
/// All types are stored or sent as MessagePack, with the names of their fields and variants. So a
/// later version of your program may add a variant, or a named field with `#[serde(default)]`.
/// Raise [`VERSION`](Self::VERSION) with it. A node refuses its own data and the leader's
/// snapshot if a renamed or removed field would lose a value. A command, a query and a reply may
/// each take 8 MiB, and nest 128 levels deep.
///
/// Each value must be equal after it is encoded and decoded, or a restarted node would differ from
/// the others. `#[serde(skip)]` breaks that, and so do untagged variants that look alike.
/// `Some(None)`, `Some(())` and `Some(serde_json::Value::Null)` would become `None`, so they fail
/// the call or the snapshot that has them. A command whose reply fails is still executed.
///
/// The first command during a snapshot or a comparison of the replicas clones the state. A large
/// state should therefore use persistent collections, such as those of `imbl`.
pub trait State: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the state. A node refuses peers, clients and data directories of another name.
    const NAME: &'static str;

    /// The version of this program, from 1 to 255. Raise it when a command or a field changes.
    ///
    /// A cluster starts at version 1, and rises to the highest version that all its members have.
    /// From then on, an older program cannot be a member.
    const VERSION: u32 = 1;

    /// A request that changes the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned;
    /// A request that only reads.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// Executes a committed command, on every node and again when a node replays its log.
    ///
    /// This method must use only the state, the command and `at`. A clock, a random number or the
    /// order of a `HashMap` differs between nodes, so their states would diverge.
    ///
    /// Report a bad command in the reply. A panic would stop every node, and would do so again
    /// whenever a node replays the command.
    fn apply(&mut self, at: At, command: Self::Command) -> Self::Reply;

    /// Answers a read. The state has every command that was acknowledged before the read began.
    ///
    /// A panic fails only this call, unless the program is built with `panic = "abort"`.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// The oldest version that understands all of this command, including its new fields. The
    /// client sends it along, and a cluster below that version refuses the command.
    ///
    /// By default, a new client can change nothing until every member is upgraded.
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        Self::VERSION
    }

    /// Migrates the state when the cluster rises to `version`: once for each version from 2 on, and
    /// between the same two commands on every node. The rules of [`apply`](Self::apply) hold.
    ///
    /// To change what an existing command does, set a flag in the state here, and let `apply` keep
    /// the old behaviour while the flag is unset. Otherwise an upgraded node would replay old log
    /// entries with the new behaviour, and differ from the other replicas.
    fn upgrade(&mut self, version: u32) {
        let _ = version;
    }

    /// Further sequences whose order must be the same on all replicas, such as an `imbl::Vector`.
    ///
    /// Elsewhere, the comparison of replicas checks only the order of a `Vec` or a `VecDeque`. The
    /// result must contain no `HashSet` or `BinaryHeap`.
    fn ordered(&self) -> impl Serialize {}
}
