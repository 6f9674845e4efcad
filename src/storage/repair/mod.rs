//! Replaces a data directory, after damage or quorum loss.
//!
//! | file | what |
//! | --- | --- |
//! | [`in_place`] | replaces the files inside a directory, crash-safely |
//! | [`damaged`] | sets a damaged directory aside; its node rejoins |
//! | [`survivor`] | forces a one-node cluster from a survivor's directory |
//! | `overwriting` | sets the files aside for a backup, or for an empty start |
//! | [`siblings`] | finishes a replacement that an older release has begun |
//!
//! Only the leftovers of an interrupted attempt are ever deleted.

mod damaged;
pub(super) mod in_place;
#[cfg(feature = "cli")]
pub(crate) mod overwriting;
mod siblings;
mod survivor;

pub use damaged::DamagedDir;
#[cfg(test)]
pub(super) use damaged::SetAside;
#[cfg(any(test, feature = "unstable"))]
pub use in_place::finish_replacement;
pub use siblings::{finish_interrupted, interrupted_recovery};
pub use survivor::{Recovery, Survivor, finish_recovery};
