//! `kvcli bench`: a load generator that measures throughput and latency.
//!
//! - [`args`] validates the options, and `run` goes through the phases.
//! - `load` draws requests from a seed.
//! - `clients` runs all clients on one event loop; `threads` gives each a blocking Clerk instead.
//! - `measure` records latencies for the `report` and the `chart`.
//!
//! The generator may share CPUs with the nodes, so it defaults to one thread and allocates little.

pub mod args;
mod chart;
mod clients;
mod driver;
mod load;
mod measure;
mod progress;
mod report;
mod run;
mod threads;

pub use run::run;
