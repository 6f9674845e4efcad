//! The basic guarantees of a replicated store. Each file tests against a known way of breaking one:
//! duplicate or early execution, stale reads, misdirected replies, deadlocks, and so on.

mod buffer_reuse;
mod deadlock;
mod disks;
mod exactly_once;
mod execution;
mod idle;
mod index_reuse;
mod latency;
mod request_deadlines;
mod support;
