//! A replicated key/value store on its own Raft: linearizable and durable.
//!
//! ```no_run
//! use raftkv::client::Clerk;
//!
//! let clerk = Clerk::connect(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"])?;
//! clerk.put("config/limit", "100")?;
//! assert_eq!(clerk.get("config/limit")?.as_deref(), Some(&b"100"[..]));
//! # Ok::<(), raftkv::client::Error>(())
//! ```
//!
//! The [`client`] page shows how to handle errors, share a Clerk and call it from async code.
//!
//! Three or five nodes each keep a copy of all data. A client sees one store that survives the loss
//! of a minority of the nodes and loses no acknowledged write. Writes from `kvcli` and the Rust
//! client execute exactly once, because these clients number their requests and the store
//! recognizes a retry. Redis, etcd and HTTP requests have no such number, so a write that the
//! client sends again can run twice. To prevent that, use the Redis command `ONCE`, or make the
//! write conditional.
//!
//! # Cargo features
//! A client needs none of them, even for TLS and logins:
//!
//! ```toml
//! [dependencies]
//! raftkv = { path = "../raftkv", default-features = false }
//! ```
//!
//! | default feature | adds |
//! | --- | --- |
//! | `server` | [`node`], [`embed`], [`storage`], [`redis`], [`testkit`], the store [`kv::Kv`], and issuing certificates |
//! | `lua` | Redis scripts in a node that you embed. Needs a C++ compiler. Enables `server` |
//! | `cli` | the programs `kvnode` and `kvcli`, with their HTTP and etcd front ends. Enables `lua` |
//!
//! The features `unstable` and `shuttle` are only for this project's tests.
//!
//! # Where to start
//! | to | use |
//! | --- | --- |
//! | talk to a cluster | [`client::Clerk`], with the types in [`kv`], [`users`] and [`tls`] |
//! | replicate your own state | [`embed::State`] and [`node::Node`]; see `examples/embedded.rs` |
//! | control its formats, timers and watches | [`machine::StateMachine`], with [`storage`] and [`wire`] |
//! | serve Redis clients from an embedded store | [`redis::host`] |
//! | drive Raft with your own I/O | [`raft::Raft`] |
//! | test against a whole cluster | [`testkit::Cluster`] |
//!
//! These pages show the whole API. `docs/internals/architecture.md` is a guide to the code.

#![cfg_attr(not(test), warn(clippy::unwrap_used))]
// Only the two programs own a terminal and choose an exit code.
#![cfg_attr(not(test), warn(clippy::exit, clippy::print_stderr, clippy::print_stdout))]
// Much of the library serves only the programs.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]
// The client's pages also link to the server's types.
#![cfg_attr(not(feature = "server"), allow(rustdoc::broken_intra_doc_links))]

/// Re-exports items that are public only with the feature `unstable`, and otherwise internal.
macro_rules! unstable {
    (use $items:tt;) => {
        #[cfg(any(test, feature = "unstable"))]
        pub use $items;
        #[cfg(not(any(test, feature = "unstable")))]
        #[allow(unused_imports)]
        pub(crate) use $items;
    };
}

/// The crate of [`Bytes`](bytes::Bytes), in which keys and values are returned.
pub use bytes;

// Consensus, and the trait of the state that it replicates.
pub mod machine;
pub mod raft;

// The store.
pub mod kv;
#[cfg(feature = "server")]
mod memory;
#[cfg(feature = "server")]
mod resp;
pub mod users;

// Messages, files and sockets.
#[cfg(any(test, feature = "unstable"))]
pub mod net;
#[cfg(all(feature = "server", not(any(test, feature = "unstable"))))]
mod net;
#[cfg(feature = "server")]
pub mod storage;
pub mod tls;
pub mod wire;

// The threads of a node, and what a node reports.
pub mod audit;
#[cfg(feature = "server")]
mod health;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
mod replay;

// Clients, of the store and of a user's own state.
pub mod client;
#[cfg(feature = "server")]
pub mod embed;

// The front ends for other protocols.
#[cfg(any(test, feature = "unstable"))]
pub mod frontend;
#[cfg(all(feature = "server", not(any(test, feature = "unstable"))))]
mod frontend;
#[cfg(feature = "server")]
pub mod redis;

// The two programs.
#[cfg(feature = "cli")]
#[doc(hidden)]
#[allow(clippy::exit)]
pub mod cli;
#[cfg(feature = "cli")]
#[doc(hidden)]
#[allow(clippy::exit, clippy::print_stderr, clippy::print_stdout)]
pub mod kvnode;

// What several layers use.
#[cfg(feature = "server")]
mod load;
mod util;

// Clusters for tests.
#[cfg(feature = "server")]
pub mod testkit;

/// The programs in Rust of docs/clients/recipes.md, as tests.
#[cfg(doctest)]
#[doc = include_str!("../docs/clients/recipes.md")]
struct Recipes;
