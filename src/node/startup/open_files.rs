//! Divides the limit on open files between the node and its clients. A node that cannot open the
//! next file of its log must stop, so connections get only what the node never needs.

use std::fs;

use rustix::process::{Resource, getrlimit};

use crate::net::Limits;
use crate::node::{Config, StartError};

/// The log, snapshots, backups, event loops, the script compiler and connections being evicted.
const NODE_FILES: usize = 48;
/// The poll and the waker of each event loop after the first.
const PER_LOOP: usize = 2;
/// The connections that one member opens to another.
const PER_PEER: usize = 6;
/// The fewest connections that a node without peers must accept.
const MIN_ACCEPTED: usize = 16;
/// The peers assumed for a node that has yet to learn its members.
const PEERS_OF_JOINER: usize = 4;

/// Connection limits that fit the process's limit on open files.
pub(super) fn connection_limits(
    config: &Config,
    max_clients: usize,
    has_metrics_port: bool,
) -> Result<Limits, StartError> {
    let files = getrlimit(Resource::Nofile).current;
    let files = files.map_or(usize::MAX, |limit| limit.try_into().unwrap_or(usize::MAX));
    // Inherited files and those of an embedding program count towards the limit too.
    let already_open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let peers = config.members.len().checked_sub(1).unwrap_or(PEERS_OF_JOINER);
    let other_ports = Limits::at_other_ports(config.admin_listen.is_some(), has_metrics_port);
    let loops = config.io_threads.saturating_sub(1) * PER_LOOP;
    let own = already_open + NODE_FILES + loops + peers * PER_PEER + other_ports;

    let wanted = Limits::for_clients(max_clients);
    let enough = wanted.open_files(own);
    // Clients can take half of the accepted connections.
    let min_files = own + MIN_ACCEPTED + 2 * peers * PER_PEER;
    if files < min_files {
        return Err(StartError::Config(format!(
            "this process may have {files} files open, and the node needs {min_files}, or {enough} \
             for {max_clients} clients: raise the limit (ulimit -n, or LimitNOFILE of systemd)"
        )));
    }

    let limits = wanted.fitted(files, own);
    if limits.max_clients < max_clients {
        log::warn!(
            "this process may have {files} files open, so the node serves at most {} clients \
             instead of {max_clients}: raise the limit (ulimit -n, or LimitNOFILE of systemd) to \
             {enough}, or lower --max-clients",
            limits.max_clients
        );
    }
    Ok(limits)
}
