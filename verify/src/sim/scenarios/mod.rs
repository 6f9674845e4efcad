//! Scripted runs, for situations that independent random faults rarely reach.
//!
//! | module | scenario |
//! | --- | --- |
//! | `forks` | restores, recoveries and user changes, with operator mistakes |
//! | `lab` | a cluster whose faults a test controls |
//! | `moments` | a membership change with a crash at every possible point |
//! | `moves` | members and their copies start at other addresses |
//! | `overload` | more load than links, disks and memory can handle |

pub(super) mod forks;
pub mod lab;
pub mod moments;
pub mod moves;
pub(super) mod overload;
