//! Writing and reading snapshots.
//!
//! [`writer`] saves the state, paced by [`throttle`]. On the I/O worker, [`reader`] reads chunks
//! for followers and [`backup`] reads them for clients. [`pipe`] passes an encoded state to the
//! thread that writes a scheduled backup.

pub(crate) mod backup;
pub(crate) mod pipe;
pub(crate) mod reader;
pub(crate) mod throttle;
pub(crate) mod writer;
