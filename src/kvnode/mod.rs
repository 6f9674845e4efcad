//! The `kvnode` server and its offline commands.
//!
//! `args` declares the options, with `auth` and `tls`; `settings` merges flags, environment and
//! config file; `dev` adds the defaults of `--dev`. This file starts the node and handles signals.
//! `offline` and `recover` work on data directories without a node.
//!
//! The program is a library function so that tests can run it on a disk that loses unsynced writes.

mod auth;
mod logging;
mod offline;
mod recover;
mod self_repair;
mod settings;
mod systemd;
mod throttle;
mod tls;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;
use signal_hook::iterator::Signals;

use crate::http;
use crate::kv::{Command, Kv, Limits};
use crate::machine::StateMachine;
use crate::node::{
    Config, Handle, Node, NodeError, StartError, Timing, check_address, parse_members,
};
use crate::raft::{Fault, MemberRole, NodeId};
use crate::redis;
use crate::storage::{Disk, QuarantineCause, StorageError};
use crate::tls::Credentials;

use logging::LogFormat;
use settings::Asked;

/// One node of a replicated key/value store.
///
/// To try it out, run `kvnode --dev`, then `kvcli` in another terminal.
///
/// To bootstrap a cluster, start one node per machine with the same --cluster list and its own
/// --id. The first start needs 3 of 3 nodes, or 4 of 5; after that a majority is enough.
///
/// To join an existing cluster, start a node with a new --id, --listen and --join. It votes once it
/// has caught up. A node that lost its data directory rejoins the same way, with its old --id.
/// After the first start the membership is in the log, and `kvcli member` shows and changes it.
///
/// Flags override environment variables, which override the --config file.
///
/// Offline commands, each with its own --help:
///   kvnode inspect DIR          show and verify the contents of a data directory
///   kvnode backup DIR FILE      back up a data directory
///   kvnode restore FILE ...     create a data directory for a new cluster from a backup
///   kvnode recover DIR...       force a one-node cluster after permanent quorum loss
///
/// Exit codes: 0 clean shutdown, 1 failure, 2 usage error, 3 data directory in use, 4 data
/// directory damaged, quarantined, replaced or another node's, 5 cannot listen.
#[derive(Parser)]
#[command(name = "kvnode", version, about, long_about, verbatim_doc_comment)]
struct Args {
    /// Read settings from this TOML file. Its keys are the option names.
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    config: Option<std::path::PathBuf>,
    /// Validate the configuration and exit.
    #[arg(long)]
    check_config: bool,
    /// Print the effective configuration as a commented TOML file and exit.
    #[arg(long)]
    print_config: bool,
    /// This node's permanent, unique id: 1 or higher.
    #[arg(long, env = "RAFTKV_ID")]
    id: NodeId,
    /// Initial members of a new cluster, including this node. Must be the same on all nodes.
    #[arg(
        long,
        env = "RAFTKV_MEMBERS",
        value_name = "ID=HOST:PORT,...",
        conflicts_with = "join"
    )]
    cluster: Option<String>,
    /// Join an existing cluster through these nodes.
    #[arg(
        long,
        env = "RAFTKV_JOIN",
        value_name = "HOST:PORT,...",
        value_delimiter = ','
    )]
    join: Vec<String>,
    /// With --join: replicate the log as a non-voting learner.
    #[arg(long, env = "RAFTKV_LEARNER")]
    learner: bool,
    /// Do not rejoin automatically with a new data directory: wait for `kvcli member add` or
    /// `replace`.
    #[arg(long, env = "RAFTKV_NO_REJOIN")]
    no_rejoin: bool,
    /// Data directory, created if missing.
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    data: std::path::PathBuf,
    /// Cluster name. Nodes and clients that give another name are refused.
    #[arg(
        long,
        env = "RAFTKV_CLUSTER_NAME",
        default_value = "raftkv",
        value_name = "NAME"
    )]
    cluster_name: String,
    /// Listen address, if it differs from the advertised address.
    #[arg(long, env = "RAFTKV_LISTEN", value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Serve HTTP (metrics, health, web page) here instead of on the main port. Use the same port
    /// on all nodes, so that the web page finds them.
    #[arg(long, env = "RAFTKV_ADMIN_LISTEN", value_name = "HOST:PORT")]
    admin_listen: Option<String>,
    /// Extra names to accept in the HTTP Host header, such as a load balancer's. IP addresses, this
    /// machine's name and the members' names are always accepted.
    #[arg(
        long,
        env = "RAFTKV_HTTP_HOST",
        value_name = "HOST,...",
        value_delimiter = ','
    )]
    http_host: Vec<String>,
    /// Address advertised to peers and clients, if it differs from --cluster and --listen.
    #[arg(long, env = "RAFTKV_ADDRESS", value_name = "HOST:PORT")]
    address: Option<String>,
    /// Override the addresses at which this node dials its peers, for example to use a tunnel.
    #[arg(long, env = "RAFTKV_REACH", value_name = "ID=HOST:PORT,...")]
    reach: Option<String>,
    /// Heartbeat interval in milliseconds.
    #[arg(
        long,
        env = "RAFTKV_HEARTBEAT_MS",
        default_value_t = 50,
        value_name = "MS"
    )]
    heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds. Each timeout is randomized up to twice this.
    #[arg(
        long,
        env = "RAFTKV_ELECTION_MS",
        default_value_t = 250,
        value_name = "MS"
    )]
    election_ms: u64,
    /// Maximum key size. Must be the same on all nodes, and cannot be changed later.
    #[arg(long, env = "RAFTKV_MAX_KEY_BYTES", default_value_t = Limits::default().max_key_bytes,
          value_name = "BYTES")]
    max_key_bytes: usize,
    /// Maximum value size. Must be the same on all nodes, and cannot be changed later.
    #[arg(long, env = "RAFTKV_MAX_VALUE_BYTES",
          default_value_t = Limits::default().max_value_bytes, value_name = "BYTES")]
    max_value_bytes: usize,
    /// Size of the watch history. A watcher that falls further behind must read its keys again.
    /// Must be the same on all nodes, and cannot be changed later.
    #[arg(long, env = "RAFTKV_HISTORY_BYTES",
          default_value_t = Limits::default().history_bytes, value_name = "BYTES")]
    history_bytes: usize,
    /// Take a snapshot when the log has grown by this many bytes, or by the size of the last
    /// snapshot if that is larger. -1: only on request (kvcli snapshot); the log grows until then.
    #[arg(long, env = "RAFTKV_SNAPSHOT_LOG_BYTES", default_value_t = 64 << 20,
          value_parser = clap::value_parser!(i64).range(-1..), allow_hyphen_values = true,
          value_name = "BYTES")]
    snapshot_log_bytes: i64,
    /// Interval in seconds for verifying the checksums of the log and snapshots. 0: never.
    #[arg(
        long,
        env = "RAFTKV_SCRUB",
        default_value_t = 86400,
        value_name = "SECONDS"
    )]
    scrub: u64,
    /// Interval in seconds for comparing the state of all replicas; the leader's setting applies.
    /// 0: only on request (kvcli verify).
    #[arg(long, env = "RAFTKV_VERIFY_INTERVAL", default_value_t = Kv::VERIFY_INTERVAL.as_secs(),
          value_name = "SECONDS")]
    verify_interval: u64,
    /// Log requests and disk writes that take at least this many milliseconds. 0: never.
    #[arg(
        long,
        env = "RAFTKV_SLOW_REQUEST",
        default_value_t = 500,
        value_name = "MS"
    )]
    slow_request: u64,
    /// Format of the log on standard error.
    #[arg(long, env = "RAFTKV_LOG_FORMAT", value_enum, default_value = "text")]
    log_format: LogFormat,
    #[command(flatten)]
    tls: tls::TlsArgs,
    #[command(flatten)]
    access: auth::AccessArgs,
}

/// The command line of `kvnode`, for its manual page and shell completions.
pub fn described() -> clap::Command {
    <Args as clap::CommandFactory>::command()
}

#[derive(Clone, Copy)]
enum Exit {
    Stopped = 0,
    Failed = 1,
    Usage = 2,
    Locked = 3,
    Folder = 4,
    Listen = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// Runs the program. The node opens its data directory with `open_disk`; the offline commands
/// always use the real disk.
pub fn main(open_disk: impl Fn(&Path) -> Result<Arc<dyn Disk>, StorageError>) -> ExitCode {
    if let Some(command) = offline::Command::from_args() {
        return offline::run(command).into();
    }
    let args = match settings::read() {
        Ok(Asked::Run(args)) => args,
        Ok(Asked::Check(args)) => return checked(args).into(),
        Ok(Asked::Print(text)) => {
            print!("{text}");
            return Exit::Stopped.into();
        }
        Err(sentence) => {
            eprintln!("kvnode: {sentence}");
            return Exit::Usage.into();
        }
    };
    // Exceeding `ulimit -f` raises SIGXFSZ, which kills the process silently. With a handler, the
    // write fails instead and the node reports it.
    let too_large = Arc::new(AtomicBool::new(false));
    if let Err(error) = flag::register(SIGXFSZ, too_large) {
        eprintln!("kvnode: cannot catch a signal: {error}");
        return Exit::Failed.into();
    }
    logging::begin(args.log_format, args.id);
    allow_files();
    let ended = run(args, open_disk);
    log::logger().flush();
    ended
        .unwrap_or_else(|(exit, sentence)| {
            eprintln!("kvnode: {sentence}");
            exit
        })
        .into()
}

/// Raises the soft limit on open files to the hard limit.
fn allow_files() {
    let limit = getrlimit(Resource::Nofile);
    let most = Rlimit {
        current: limit.maximum.or(limit.current),
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, most) {
        log::warn!(
            "cannot raise the open file limit from {:?}: {error}",
            limit.current
        );
    }
}

fn run(
    args: Args,
    open_disk: impl Fn(&Path) -> Result<Arc<dyn Disk>, StorageError>,
) -> Result<Exit, (Exit, String)> {
    let begin = args.access.first_administrator();
    let begin = begin.map_err(|sentence| (Exit::Usage, sentence))?;
    let interval = Some(Duration::from_secs(args.verify_interval)).filter(|it| !it.is_zero());
    let (config, limits) = configured(args).map_err(|sentence| (Exit::Usage, sentence))?;
    // Registered first, so that a signal during startup still leads to a clean shutdown.
    let signals = Signals::new([SIGTERM, SIGINT, SIGHUP])
        .map_err(|error| (Exit::Failed, format!("cannot listen for signals: {error}")))?;
    let node = start(
        &config,
        &Kv::new(limits).with_verify_interval(interval),
        open_disk,
    )?;
    match (
        serve(&node, begin, config.tls.as_deref(), signals),
        node.quarantined(),
    ) {
        (Err(_), Some(QuarantineCause::Diverged)) if config.rejoins => Err(restart()),
        (Err((_, sentence)), Some(_)) => Err((Exit::Folder, sentence)),
        (ended, _) => ended,
    }
}

/// Replaces this process by a new run of the program, which rebuilds the quarantined data
/// directory. Nothing in memory survives, where the wrong state may have come from. Returns only on
/// failure.
fn restart() -> (Exit, String) {
    log::warn!("restarting to rebuild this replica from the others");
    log::logger().flush();
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let error = std::process::Command::new(program).args(args).exec();
    (
        Exit::Failed,
        format!("cannot restart: {error}. Start the node again to rebuild it"),
    )
}

/// `--check-config`.
fn checked(args: Args) -> Exit {
    let checked = configured(args).and_then(|(config, _)| {
        let core = config.raft(0);
        core.map(drop).map_err(|error| error.to_string())
    });
    match checked {
        Ok(()) => {
            println!("the configuration is valid");
            Exit::Stopped
        }
        Err(sentence) => {
            eprintln!("kvnode: {sentence}");
            Exit::Usage
        }
    }
}

/// Validates the options and builds the node's configuration. Errors name the option to change.
fn configured(args: Args) -> Result<(Config, Limits), String> {
    // clap does not see the conflict if one of the two comes from the config file.
    if args.cluster.is_some() && !args.join.is_empty() {
        return Err("--cluster and --join cannot be used together".into());
    }
    let list = args.cluster.as_deref();
    let members = list.map(|list| members(list, args.id)).transpose();
    let members = members?.unwrap_or_default();
    let addresses = [
        ("--join", &args.join[..]),
        ("--address", args.address.as_slice()),
        ("--admin-listen", args.admin_listen.as_slice()),
    ];
    for (option, address) in addresses
        .iter()
        .flat_map(|(o, all)| all.iter().map(move |a| (o, a)))
    {
        let checked = check_address(address);
        checked.map_err(|sentence| format!("{option}: {sentence}"))?;
    }
    let limits = Limits {
        max_key_bytes: args.max_key_bytes,
        max_value_bytes: args.max_value_bytes,
        history_bytes: args.history_bytes,
        ..Limits::default()
    };
    limits.validate().map_err(|error| error.to_string())?;
    let mut config = Config::new(args.id, members, args.data);
    config.cluster = args.cluster_name;
    config.listen = args.listen;
    config.admin_listen = args.admin_listen;
    config.http_hosts = args.http_host;
    config.address = args.address;
    config.join = args.join;
    config.rejoins = !args.no_rejoin;
    if args.learner {
        config.joins_as = MemberRole::Learner;
    }
    if let Some(list) = args.reach {
        config.reach = parse_members(&list).map_err(|why| format!("--reach: {why}"))?;
    }
    // -1 becomes `None`: snapshots only on request.
    config.snapshot_log_bytes = u64::try_from(args.snapshot_log_bytes).ok();
    config.hosts = vec![http::host, redis::host];
    config.tls = args.tls.credentials(&config.cluster)?;
    config.requires_login = args.access.requires_login();
    config.danger = args.access.danger(&config);
    config.allows_danger = args.access.is_insecure();
    auth::check(&config)?;
    config.scrub = (args.scrub > 0).then(|| Duration::from_secs(args.scrub));
    let slow = Duration::from_millis(args.slow_request);
    config.slow_request = (!slow.is_zero()).then_some(slow);
    config.timing = Timing {
        heartbeat: Duration::from_millis(args.heartbeat_ms),
        election: Duration::from_millis(args.election_ms),
        ..Timing::default()
    };
    Ok((config, limits))
}

/// Starts the node, after a self-repair if its data directory is damaged.
fn start(
    config: &Config,
    store: &Kv,
    open_disk: impl Fn(&Path) -> Result<Arc<dyn Disk>, StorageError>,
) -> Result<Handle<Kv>, (Exit, String)> {
    let start = || Node::start_with(config.clone(), store.clone(), &open_disk);
    let started = match start() {
        Err(StartError::Storage(error @ StorageError::Damaged { .. })) => {
            self_repair::begin_anew(config, &store.identity(), &error)?;
            start()
        }
        started => started,
    };
    started.map_err(explain)
}

/// Reads the nodes of a `--cluster` list, one of which must be `id`.
fn members(list: &str, id: NodeId) -> Result<BTreeMap<NodeId, String>, String> {
    let members = parse_members(list).map_err(|sentence| format!("--cluster: {sentence}"))?;
    if members.contains_key(&id) {
        return Ok(members);
    }
    let ids: Vec<String> = members.keys().map(NodeId::to_string).collect();
    Err(format!(
        "--cluster lists the nodes {} but not this one, --id {id}: the list must name every node, \
         and be the same on each",
        ids.join(", "),
    ))
}

/// Waits until a signal or a failure ends the node.
fn serve(
    node: &Handle<Kv>,
    begin: Option<Command>,
    tls: Option<&Credentials>,
    mut signals: Signals,
) -> Result<Exit, (Exit, String)> {
    let closer = signals.handle();
    let (running, stopped) = crossbeam::channel::bounded::<()>(0);
    let ended = thread::scope(|scope| {
        scope.spawn(move || systemd::report(node, &stopped));
        scope.spawn(move || begin.map(|begin| auth::begin(node, &begin)));
        scope.spawn(move || {
            let mut others = (signals.forever()).filter(|it| !tls::is_to_read_again(*it, tls));
            if let Some(signal) = others.next() {
                log::info!(
                    "signal {signal}: transferring leadership and stopping; a second signal stops \
                     at once"
                );
                thread::spawn(move || {
                    if signals.forever().any(|signal| signal != SIGHUP) {
                        std::process::exit(Exit::Failed as i32);
                    }
                });
                systemd::stopping();
                // If the transfer fails, the others elect a leader after their election timeout.
                node.resign(Duration::from_secs(1));
                node.shutdown();
            }
        });
        let ended = node.wait();
        drop(running);
        closer.close();
        ended
    });
    match ended {
        Ok(()) => Ok(Exit::Stopped),
        Err(NodeError::Fault(fault @ Fault::AcknowledgedEntriesLost { .. })) => {
            Err((Exit::Folder, fault.to_string()))
        }
        Err(error @ NodeError::Replaced { .. }) => Err((Exit::Folder, error.to_string())),
        Err(error) => Err((Exit::Failed, error.to_string())),
    }
}

fn explain(error: StartError) -> (Exit, String) {
    let exit = match &error {
        StartError::Config(_) => Exit::Usage,
        StartError::Net(_) => Exit::Listen,
        StartError::Storage(error) => of_storage(error),
        StartError::Thread(_) => Exit::Failed,
        StartError::Restore(_) | StartError::Inadmissible(_) => Exit::Folder,
    };
    (exit, error.to_string())
}

fn of_storage(error: &StorageError) -> Exit {
    match error {
        StorageError::Locked { .. } => Exit::Locked,
        StorageError::Io { .. } => Exit::Failed,
        StorageError::Unusable { .. } => Exit::Usage,
        _ => Exit::Folder,
    }
}
