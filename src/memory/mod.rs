//! Divides a node's memory among the store, the log and the clients.
//!
//! | file | rule |
//! | --- | --- |
//! | [`process`] | how much memory the process may use, and how much it uses |
//! | [`replicated`] | the shares that all replicas must compute alike |
//! | [`plan`] | every local limit, derived from the process's limit |
//! | [`pool`] | how clients are counted against those limits |
//! | [`pressure`] | when memory that no pool counts takes the process near its limit |

pub(crate) mod plan;
pub(crate) mod pool;
pub(crate) mod pressure;
pub(crate) mod process;
pub(crate) mod replicated;

pub(crate) use plan::{Plan, Purpose};
pub(crate) use pool::{Claim, Memory, Pool};

const MIB: u64 = 1 << 20;
