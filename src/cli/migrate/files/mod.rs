//! The file formats that an import reads.

pub(super) mod etcdctl;
pub(super) mod formats;
pub(super) mod lines;
pub(super) mod rdb;
