//! The threads that work on the data directory.
//!
//! [`log_writer`] appends to the log, [`io_worker`] does the slow file I/O that appends must not
//! wait for, and [`scrubber`] verifies files. They hand work to each other through [`files`].

pub(crate) mod files;
pub(crate) mod io_worker;
pub(crate) mod log_writer;
pub(crate) mod reserve;
pub(crate) mod scrubber;
