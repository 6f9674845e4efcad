//! Writing and reading snapshots.
//!
//! [`writer`] saves the state, paced by [`throttle`], and [`trial`] checks that it can be decoded.
//! On the I/O worker, [`reader`] reads chunks for followers and [`backup`] reads them for clients.
//! [`pipe`] passes an encoded state to the thread that writes a scheduled backup.

pub(crate) mod backup;
pub(crate) mod pipe;
pub(crate) mod reader;
pub(crate) mod throttle;
pub(crate) mod trial;
pub(crate) mod writer;
