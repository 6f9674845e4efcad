//! `kvnode --dev`: a one-node store for local development.
//!
//! It is an ordinary, durable node with other defaults. Two rules keep it away from real data: it
//! reads neither the environment nor a config file, and it has its own cluster name, so it never
//! opens a real node's directory or talks to its peers.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use clap::{Arg, Command};

use super::auth::PASSWORD;
use super::exit::{Exit, Failure, failed};
use super::output::say;
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::node::{Config, Handle, check_address};
use crate::raft::Raft;
use crate::storage::{Disk, ReadOnlyDisk, identity_of};

/// The cluster name, and the default data directory.
const NAME: &str = "raftkv-dev";
/// The first address that `kvcli` tries by default.
const LISTEN: &str = "127.0.0.1:7001";

/// Detaches the options from their environment variables, and names those that are set.
pub(super) fn without_environment(command: Command) -> Command {
    let names = command.get_arguments().filter_map(Arg::get_env);
    let names = names.filter_map(|name| name.to_str()).chain([PASSWORD]);
    let set: Vec<_> = names.filter(|name| env::var_os(name).is_some()).collect();
    if !set.is_empty() {
        eprintln!("kvnode: note: --dev ignores {}", set.join(", "));
    }
    command.mut_args(|arg| arg.env(None))
}

/// Sets the defaults for a node that listens on `listen`.
pub(super) fn with_defaults(mut command: Command, listen: Option<&str>) -> Result<Command, String> {
    let listen = listen.unwrap_or(LISTEN);
    check_address(listen).map_err(|why| format!("--listen: {why}"))?;
    // A wildcard address cannot be dialled.
    let address = match listen.parse() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => format!("127.0.0.1:{}", any.port()),
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => format!("[::1]:{}", any.port()),
        _ => listen.to_string(),
    };

    for (id, value) in [
        ("id", "1"),
        ("cluster", &format!("1={address}")),
        ("cluster_name", NAME),
        ("data", NAME),
        ("listen", listen),
        ("address", &address),
        ("redis_outage_errors", "standalone"),
    ] {
        command = command.mut_arg(id, |arg| arg.default_value(value.to_string()).required(false));
    }
    Ok(command)
}

/// Refuses a foreign directory or a taken port before anything is written.
pub(super) fn check(config: &Config) -> Result<(), Failure> {
    check_directory(&config.data)?;
    let listen = config.listen.as_deref().unwrap_or(LISTEN);
    if TcpListener::bind(listen).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
        let message = format!(
            "{listen} is already in use, perhaps by another kvnode. Stop that program, or choose \
             another port with --listen 127.0.0.1:PORT"
        );
        return Err(Failure::new(Exit::Listen, message));
    }
    Ok(())
}

fn check_directory(data: &Path) -> Result<(), Failure> {
    let disk = ReadOnlyDisk::new(data);
    // The start creates a missing directory, and reports an unreadable one.
    let names = disk.list().unwrap_or_default();
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let problem = if has("identity") {
        let cluster = identity_of(Arc::new(disk)).map_err(failed)?.cluster;
        if cluster == NAME {
            return Ok(());
        }
        format!("it holds data of cluster {cluster:?}")
    } else if names.is_empty() || has("identity.new") {
        // New, or its first start was interrupted.
        return Ok(());
    } else {
        // A node deletes the files named `*.new` in its directory.
        "it is not empty".to_string()
    };

    let message = format!(
        "--dev cannot use {}: {problem}. Nothing was changed. Choose another directory with --data",
        data.display()
    );
    Err(Failure::new(Exit::DataDir, message))
}

/// What a node prints on standard output once it serves.
#[derive(Clone, Copy)]
pub(super) enum Announcement {
    /// How to connect, for a person.
    Banner,
    /// One line with `HOST:PORT`, for a program.
    Address,
}

/// Waits until the node serves, then prints the announcement.
pub(super) fn announce(node: &Handle<Kv>, config: &Config, announcement: Announcement) {
    let address = config.address.as_deref().unwrap_or(LISTEN);
    // Clients follow the address in the log, which an earlier start may have set to another port.
    let serves = |raft: &Raft| {
        let committed = raft.committed_configuration();
        let own = committed.configuration.contact(config.id).filter(|_| committed.index > 0);
        raft.leads_since().is_some_and(|first| raft.applied_index() >= first.max(raft.commit()))
            && own.is_some_and(|own| own.address == address)
    };
    if node.wait_until(Duration::MAX, serves) {
        let has_users = !node.with_machine(StateMachine::users).is_empty();
        say(&match announcement {
            Announcement::Banner => banner(config, address, has_users),
            Announcement::Address => format!("{address}\n"),
        });
    }
}

fn banner(config: &Config, address: &str, has_users: bool) -> String {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let mut redis = format!("redis-cli -h {} -p {port}", host.trim_matches(['[', ']']));
    let mut kvcli = "kvcli".to_string();
    // These variables would send a bare `kvcli` to another cluster.
    if address != LISTEN || env::var_os("RAFTKV_CLUSTER").is_some() {
        kvcli += &format!(" --cluster {address}");
    }
    if env::var_os("RAFTKV_CLUSTER_NAME").is_some() {
        kvcli += &format!(" --cluster-name {NAME}");
    }

    if has_users {
        kvcli += " --user admin";
        redis += " --user admin --askpass";
    }

    let http = config.admin_listen.as_deref().unwrap_or(address);
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    format!(
        "\nraftkv is ready on {address} (development mode: one node, no replication)\n\n\
         Connect:   {kvcli}\n\
         Redis:     {redis}\n\
         Web UI:    http://{http}/\n\
         Data:      {}\n\n\
         Ctrl-C stops the node. The data is kept; delete its directory to start empty.\n",
        data.display()
    )
}
