//! Replaces a data directory, after damage or quorum loss.
//!
//! | file | what |
//! | --- | --- |
//! | [`replacing`] | swaps two directories, crash-safely |
//! | [`in_place`] | replaces the files inside a directory that cannot be renamed |
//! | [`damaged`] | sets a damaged directory aside; its node rejoins |
//! | [`survivor`] | forces a one-node cluster from a survivor's directory |
//! | `overwriting` | sets the files aside for a backup, or for an empty start |
//!
//! Only the leftovers of an interrupted attempt are ever deleted.

mod damaged;
pub(super) mod in_place;
#[cfg(feature = "cli")]
pub(crate) mod overwriting;
mod replacing;
mod survivor;

pub use damaged::DamagedDir;
pub use replacing::{finish_interrupted, finish_recovery, interrupted_recovery};
pub use survivor::{Recovery, Survivor};
#[cfg(test)]
pub(super) use {damaged::SetAside, replacing::finish_recovery_in};

pub(super) use replacing::finish_interrupted_in;
