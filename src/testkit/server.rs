//! A node in this process that serves all protocols, as `kvnode` does.

use std::path::Path;
use std::sync::Arc;

use crate::kv::Kv;
use crate::kvnode::front_ends;
use crate::net::Limits;
use crate::node::{Config, Handle, Node, StartError};
use crate::storage::{Disk, RealDisk, StorageError};

/// As [`Node::start`], with the etcd, HTTP and Redis front ends.
///
/// # Errors
/// As [`Node::start`].
pub fn start(config: Config, store: Kv) -> Result<Handle<Kv>, StartError> {
    start_with(config, store, |path| Ok(Arc::new(RealDisk::open(path)?)))
}

/// As [`start`], with a custom disk.
///
/// # Errors
/// As [`Node::start`].
pub fn start_with(
    config: Config,
    store: Kv,
    open_disk: impl FnOnce(&Path) -> Result<Arc<dyn Disk>, StorageError>,
) -> Result<Handle<Kv>, StartError> {
    let front_ends = crate::node::FrontEnds {
        start: &|context| front_ends::start(context, &front_ends::Options::default()),
        metrics_listen: None,
        is_dev: true,
        may_found: &|| true,
    };
    let max_clients = Limits::default().max_clients;
    let open_disk = crate::node::opening_once(open_disk);
    Node::start_serving(config, store, max_clients, Some(front_ends), open_disk)
}
