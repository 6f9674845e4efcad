//! The server's options, and their translation into a node configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Parser;

use super::logging::LogFormat;
use super::{auth, backups, front_ends, tls};
use crate::kv::{Kv, Limits};
use crate::node::{Config, Node, Timing, check_address, parse_members};
use crate::raft::{MemberRole, NodeId};
use crate::redis;
use crate::redis::OutageErrors;
use crate::util::input;

const MIN_MEMORY: u64 = 64 << 20;

/// The top of both `-h` and `--help`.
const INTRODUCTION: &str = "\
One node of a replicated key/value store.

To try one node, run `kvnode --dev`, then `kvcli` in another terminal.
To run three nodes on this machine, each with one port for clients and peers:

  members=1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
  kvnode --id 1 --cluster $members --data data/node-1 &
  kvnode --id 2 --cluster $members --data data/node-2 &
  kvnode --id 3 --cluster $members --data data/node-3 &
  kvcli put greeting hello";

/// What `--help` adds to the [`INTRODUCTION`].
const DETAILS: &str = "\
In production, start one node per machine with the same --cluster list and its own --id. The first \
start needs 3 of 3 nodes, or 4 of 5; after that a majority is enough.

To join an existing cluster, start a node with a new --id, --listen and --join. It votes once it \
has caught up. A node that lost its data directory rejoins the same way, with its old --id. After \
the first start the membership is in the log, and `kvcli member` shows and changes it.

Flags override environment variables, which override the --config file. Sizes and times may have \
units: 64MB, 1GiB, 250ms, 1h30m, 7d.

Offline commands, each with its own --help:
  kvnode inspect DIR          show and verify a data directory, or backups
  kvnode backup DIR FILE      back up a data directory
  kvnode restore FILE ...     create a data directory for a new cluster from backups
  kvnode recover DIR...       force a one-node cluster after permanent quorum loss

Exit codes: 0 clean shutdown, 1 failure, 2 usage error, 3 data directory in use, 4 data directory \
damaged, quarantined, replaced or another node's, 5 cannot listen.";

const MEMBERSHIP: &str = "Membership";
const ADDRESSES: &str = "Addresses";
const LIMITS: &str = "Limits";
const PROTOCOLS: &str = "Redis and etcd clients";
const TUNING: &str = "Timing and maintenance";
const LOGGING: &str = "Logging";

/// The options, in the order of the help. The basic ones have no heading, so clap lists them first.
#[derive(Parser)]
#[command(name = "kvnode", version, about = INTRODUCTION)]
#[command(long_about = format!("{INTRODUCTION}\n\n{DETAILS}"))]
pub(super) struct Args {
    /// This node's permanent, unique id: 1 or higher. `ordinal` takes the number at the end of the
    /// host name plus one, so that the pod raftkv-0 is node 1.
    #[arg(long, env = "RAFTKV_ID", value_parser = id)]
    pub id: NodeId,
    /// Initial members of a new cluster, including this node. Must be the same on all nodes.
    #[arg(long, env = "RAFTKV_MEMBERS", value_name = "ID=HOST:PORT,...", conflicts_with = "join")]
    pub cluster: Option<String>,
    /// Data directory, created if missing.
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    pub data: std::path::PathBuf,
    /// Run a one-node store for development, on 127.0.0.1:7001 (or --listen) with its data kept in
    /// ./raftkv-dev (or --data). Ignores the RAFTKV_* variables.
    #[arg(long, conflicts_with_all = [
        "config", "id", "cluster", "cluster_name", "join", "learner", "no_rejoin", "reach",
        "address", "require_login", "tls_cert", "tls_key", "tls_ca", "tls_client_auth",
        "tls_optional", "cluster_secret_file",
    ])]
    pub dev: bool,
    /// With --dev: start empty on a free port (or --listen), print the address once the node
    /// serves, and delete the data when it stops. For an application's tests.
    #[arg(long, conflicts_with_all = ["data", "backup_dir"])]
    pub temporary: bool,
    /// Read settings from this TOML file. Its keys are the option names.
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    pub config: Option<std::path::PathBuf>,
    /// Validate the configuration and exit.
    #[arg(long)]
    pub check_config: bool,
    /// Print the effective configuration as a commented TOML file and exit.
    #[arg(long)]
    pub print_config: bool,

    /// Join an existing cluster through these nodes.
    #[arg(long, env = "RAFTKV_JOIN", value_name = "HOST:PORT,...", value_delimiter = ',',
          help_heading = MEMBERSHIP)]
    pub join: Vec<String>,
    /// With --join: replicate the log as a non-voting learner.
    #[arg(long, env = "RAFTKV_LEARNER", help_heading = MEMBERSHIP)]
    pub learner: bool,
    /// Do not rejoin automatically with a new data directory: wait for `kvcli member add` or
    /// `replace`.
    #[arg(long, env = "RAFTKV_NO_REJOIN", help_heading = MEMBERSHIP)]
    pub no_rejoin: bool,
    /// Cluster name. Nodes and clients that give another name are refused.
    #[arg(long, env = "RAFTKV_CLUSTER_NAME", default_value = "raftkv", value_name = "NAME",
          help_heading = MEMBERSHIP)]
    pub cluster_name: String,

    /// Listen address, if it differs from the advertised address. The IPv6 wildcard also accepts
    /// IPv4, even on a kernel without IPv6.
    #[arg(long, env = "RAFTKV_LISTEN", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub listen: Option<String>,
    /// Address advertised to peers and clients, if it differs from --cluster and --listen.
    #[arg(long, env = "RAFTKV_ADDRESS", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub address: Option<String>,
    /// Override the addresses at which this node dials its peers, for a tunnel or during a move.
    #[arg(long, env = "RAFTKV_REACH", value_name = "ID=HOST:PORT,...", help_heading = ADDRESSES)]
    pub reach: Option<String>,
    /// Serve HTTP (metrics, health, web UI) here instead of on the main port. Use the same port
    /// on all nodes, so that the web UI finds them.
    #[arg(long, env = "RAFTKV_ADMIN_LISTEN", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub admin_listen: Option<String>,
    /// Also serve probes and metrics here, and nothing else. They need no TLS and no login.
    #[arg(long, env = "RAFTKV_METRICS_LISTEN", value_name = "HOST:PORT", help_heading = ADDRESSES)]
    pub metrics_listen: Option<String>,
    /// Extra names to accept in the HTTP Host header, such as a load balancer's. IP addresses, this
    /// machine's name and the members' names are always accepted.
    #[arg(long, env = "RAFTKV_HTTP_HOST", value_name = "HOST,...", value_delimiter = ',',
          help_heading = ADDRESSES)]
    pub http_host: Vec<String>,

    #[command(flatten, next_help_heading = "Authentication")]
    pub auth: auth::AuthArgs,
    #[command(flatten, next_help_heading = "Encryption")]
    pub tls: tls::TlsArgs,
    #[command(flatten, next_help_heading = "Backups")]
    pub backups: backups::BackupArgs,

    /// Memory that this node may use, if it shares the machine. The smallest member's limit
    /// determines the automatic quota (kvcli quota). Default: the lowest of RAM, cgroup limit and
    /// ulimit. A percentage, such as 33%, is that share of the default. 0: unlimited.
    #[arg(long, env = "RAFTKV_MEMORY_LIMIT", value_name = "SIZE", value_parser = memory_size,
          help_heading = LIMITS)]
    pub memory_limit: Option<u64>,
    /// Maximum number of client connections, of all protocols together. Members, administrators and
    /// health probes have reserved ones besides. A low limit on open files lowers it.
    #[arg(long, env = "RAFTKV_MAX_CLIENTS", default_value_t = 10_000, value_name = "COUNT",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000), help_heading = LIMITS)]
    pub max_clients: u32,
    /// Threads that read, decrypt and answer clients, at most 16. Default: half of the cores that
    /// the process may use, from 1 to 4.
    #[arg(long, env = "RAFTKV_IO_THREADS", value_name = "COUNT", help_heading = LIMITS,
          value_parser = clap::value_parser!(u8).range(1..=Config::MAX_IO_THREADS as i64))]
    pub io_threads: Option<u8>,
    /// Maximum key size. Must be the same on all nodes, and cannot be changed later.
    #[arg(long, env = "RAFTKV_MAX_KEY_BYTES", default_value_t = Limits::default().max_key_bytes,
          value_name = "BYTES", value_parser = bytes, help_heading = LIMITS)]
    pub max_key_bytes: usize,
    /// Maximum value size. Must be the same on all nodes, and cannot be changed later.
    #[arg(long, env = "RAFTKV_MAX_VALUE_BYTES", default_value_t = Limits::default().max_value_bytes,
          value_name = "BYTES", value_parser = bytes, help_heading = LIMITS)]
    pub max_value_bytes: usize,
    /// Size of the watch history, which by default grows into unused memory. Must be the same on
    /// all nodes, and only `kvcli history` can change the size later.
    #[arg(long, env = "RAFTKV_HISTORY_BYTES", default_value_t = Limits::default().history_bytes,
          value_name = "BYTES", value_parser = bytes, help_heading = LIMITS)]
    pub history_bytes: usize,

    /// Milliseconds of CPU time a Redis script may take, at most 3000; the leader's setting
    /// applies. Other writes wait while a script runs. 0: refuse all scripts.
    #[arg(long, env = "RAFTKV_SCRIPT_TIME_LIMIT", value_name = "MS", value_parser = script_millis,
          default_value_t = Kv::SCRIPT_TIME_LIMIT.as_millis() as u64, help_heading = PROTOCOLS)]
    pub script_time_limit: u64,
    /// What plain Redis clients see while there is no leader. cluster: -CLUSTERDOWN, -TRYAGAIN and
    /// -UNKNOWN. standalone: -LOADING if nothing was executed, otherwise a closed connection. Queue
    /// workers retry only after those.
    #[arg(long, env = "RAFTKV_REDIS_OUTAGE_ERRORS", value_name = "KIND", default_value = "cluster",
          value_parser = ["cluster", "standalone"], help_heading = PROTOCOLS)]
    pub redis_outage_errors: String,
    /// The role that Redis clients see. primary: every node is a standalone primary. actual: only
    /// the leader is the primary, and CLUSTER is served, for Cluster clients and reads at replicas.
    #[arg(long, env = "RAFTKV_REDIS_ROLE", value_name = "ROLE", default_value = "primary",
          value_parser = ["primary", "actual"], help_heading = PROTOCOLS)]
    pub redis_role: String,
    /// Emit only these classes of keyspace events, such as KEA, and let every matching pattern get
    /// them. By default all are emitted, but only to channels and patterns that begin with `__key`.
    #[arg(long, env = "RAFTKV_NOTIFY_KEYSPACE_EVENTS", value_name = "CLASSES",
          help_heading = PROTOCOLS)]
    pub notify_keyspace_events: Option<redis::EventClasses>,
    /// Answer etcd's serializable reads from this node's own state, which may be out of date, also
    /// without a quorum. With users, the leader must still confirm their permissions.
    #[arg(long, env = "RAFTKV_ETCD_LOCAL_READS", help_heading = PROTOCOLS)]
    pub etcd_local_reads: bool,

    /// Heartbeat interval in milliseconds.
    #[arg(long, env = "RAFTKV_HEARTBEAT_MS", default_value_t = 50, value_name = "MS",
          value_parser = millis, help_heading = TUNING)]
    pub heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds. Each timeout is randomized up to twice this.
    #[arg(long, env = "RAFTKV_ELECTION_MS", default_value_t = 250, value_name = "MS",
          value_parser = millis, help_heading = TUNING)]
    pub election_ms: u64,
    /// Take a snapshot when the log has grown by this many bytes, or by the size of the last
    /// snapshot if that is larger. -1: only on request (kvcli snapshot); the log grows until then.
    #[arg(long, env = "RAFTKV_SNAPSHOT_LOG_BYTES", default_value_t = 64 << 20,
          value_parser = bytes_or_never, allow_hyphen_values = true, value_name = "BYTES",
          help_heading = TUNING)]
    pub snapshot_log_bytes: i64,
    /// Interval in seconds for verifying the checksums of the log and snapshots. 0: never.
    #[arg(long, env = "RAFTKV_SCRUB", default_value_t = 86400, value_name = "SECONDS",
          value_parser = seconds, help_heading = TUNING)]
    pub scrub: u64,
    /// Interval in seconds for comparing the state of all replicas; the leader's setting applies.
    /// 0: only on request (kvcli verify).
    #[arg(long, env = "RAFTKV_VERIFY_INTERVAL", default_value_t = Kv::VERIFY_INTERVAL.as_secs(),
          value_name = "SECONDS", value_parser = seconds, help_heading = TUNING)]
    pub verify_interval: u64,

    /// Log requests and disk writes that take at least this many milliseconds. 0: never.
    #[arg(long, env = "RAFTKV_SLOW_REQUEST", default_value_t = 500, value_name = "MS",
          value_parser = millis, help_heading = LOGGING)]
    pub slow_request: u64,
    /// Format of the log on standard error.
    #[arg(long, env = "RAFTKV_LOG_FORMAT", value_enum, default_value = "text",
          help_heading = LOGGING)]
    pub log_format: LogFormat,
}

impl Args {
    /// Whether the data directory is new. A restart is never refused for a leftover option.
    pub fn is_first_start(&self) -> bool {
        matches!(self.data.join("identity").try_exists(), Ok(false))
    }
}

pub(super) fn id(text: &str) -> Result<NodeId, String> {
    match text {
        "ordinal" => ordinal_id(&rustix::system::uname().nodename().to_string_lossy()),
        _ => text.parse().or(Err("expected a number, or ordinal".into())),
    }
}

fn ordinal_id(host: &str) -> Result<NodeId, String> {
    let name = host.split('.').next().unwrap_or(host);
    let ordinal = name.rsplit_once('-').and_then(|(_, suffix)| suffix.parse().ok());
    let id = ordinal.map(|ordinal: u32| NodeId::from(ordinal) + 1);
    id.ok_or_else(|| format!("the host name {host:?} does not end in an ordinal, as in raftkv-0"))
}

pub(super) fn bytes(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok().or(parse_size::parse_size(text).ok());
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    bytes.ok_or_else(|| "expected a size such as 65536, 64KiB or 8MB".into())
}

fn bytes_or_never(text: &str) -> Result<i64, String> {
    match text {
        "-1" => Ok(-1),
        _ => i64::try_from(bytes(text)?).map_err(|error| error.to_string()),
    }
}

fn millis(text: &str) -> Result<u64, String> {
    time(text, Duration::from_millis(1))
}

pub(super) fn seconds(text: &str) -> Result<u64, String> {
    time(text, Duration::from_secs(1))
}

/// A time in `unit`s. Rounding could give 0, which turns some settings off.
fn time(text: &str, unit: Duration) -> Result<u64, String> {
    if let Ok(count) = text.parse() {
        return Ok(count);
    }
    let time = input::duration(text, unit).ok_or("expected a time such as 250ms, 30s or 7d")?;
    let time = time.as_micros();
    let micros = unit.as_micros();
    let count = u64::try_from(time / micros).ok();
    let whole = count.filter(|_| time.is_multiple_of(micros));
    whole.ok_or_else(|| format!("expected a multiple of {unit:?}"))
}

/// A missing unit would give a quota of a few bytes, for the whole cluster.
fn memory_size(text: &str) -> Result<u64, String> {
    if let Some(percent) = text.strip_suffix('%') {
        let Ok(percent @ 1..=100) = percent.parse::<u64>() else {
            return Err("expected a whole percentage from 1% to 100%".into());
        };
        let whole = crate::memory::process::memory_limit()
            .ok_or("this machine's memory is unknown: give a size such as 4GiB")?;
        return Ok((whole / 100 * percent).max(MIN_MEMORY));
    }

    match parse_size::parse_size(text).map_err(|_| "expected a size such as 4GiB")? {
        bytes @ 1..MIN_MEMORY => Err(format!(
            "{bytes} bytes is less than the 64MiB that a node needs: add a unit, as in 4GiB"
        )),
        bytes => Ok(bytes),
    }
}

/// Validates the options and builds the node's configuration. Errors name the option to change.
pub(super) fn configured(mut args: Args) -> Result<(Config, Limits), String> {
    clean_addresses(&mut args)?;
    // clap does not see the conflict if one of the two comes from the config file.
    if args.cluster.is_some() && !args.join.is_empty() {
        return Err("--cluster and --join cannot be used together".into());
    }
    if args.learner && args.cluster.is_some() && args.is_first_start() {
        return Err("--cluster makes this node a voter: use --learner with --join instead".into());
    }
    let list = args.cluster.as_deref();
    let members = list.map(|list| members(list, args.id)).transpose();
    let members = members?.unwrap_or_default();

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
    config.http_hosts = input::addresses(&args.http_host);
    for name in &config.http_hosts {
        crate::frontend::http::check_host_setting(name)
            .map_err(|why| format!("--http-host: {why}"))?;
    }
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

    config.tls = args.tls.credentials(&config.cluster)?;
    config.requires_login = args.auth.requires_login();
    config.danger = auth::danger(&config);
    config.allows_danger = args.auth.is_insecure();
    config.check_danger()?;
    tls::check(&config)?;

    // The count respects the affinity mask and the cgroup's quota.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    config.io_threads = args.io_threads.map_or((cores / 2).clamp(1, 4), usize::from);

    config.scrub = (args.scrub > 0).then(|| Duration::from_secs(args.scrub));
    let slow = Duration::from_millis(args.slow_request);
    config.slow_request = (!slow.is_zero()).then_some(slow);
    config.timing = Timing {
        heartbeat: Duration::from_millis(args.heartbeat_ms),
        election: Duration::from_millis(args.election_ms),
        ..Timing::default()
    };

    Node::check(&config).map_err(|error| error.to_string())?;
    Ok((config, limits))
}

/// Reduces URLs to `HOST:PORT`, and checks the result.
fn clean_addresses(args: &mut Args) -> Result<(), String> {
    args.join = input::addresses(&args.join);
    let single =
        [&mut args.listen, &mut args.admin_listen, &mut args.metrics_listen, &mut args.address];
    for address in single.into_iter().flatten() {
        *address = input::address(address).to_string();
    }

    check_hosts(args)?;

    let options = [
        ("--join", &args.join[..]),
        ("--address", args.address.as_slice()),
        ("--admin-listen", args.admin_listen.as_slice()),
        ("--metrics-listen", args.metrics_listen.as_slice()),
    ];
    for (option, addresses) in options {
        let checked = addresses.iter().try_for_each(|address| check_address(address));
        checked.map_err(|message| format!("{option}: {message}"))?;
    }
    Ok(())
}

/// Refuses an address that can never resolve, for which the node would wait forever. The error does
/// not quote it, because a URL may hold a password.
fn check_hosts(args: &Args) -> Result<(), String> {
    let mut options = vec![
        ("--listen", args.listen.as_slice()),
        ("--address", args.address.as_slice()),
        ("--admin-listen", args.admin_listen.as_slice()),
        ("--metrics-listen", args.metrics_listen.as_slice()),
    ];
    if let Some((option, _)) = options.iter().find(|(_, value)| value.concat().contains(',')) {
        return Err(format!("{option} takes one HOST:PORT, not a list"));
    }

    if args.is_first_start() {
        options.push(("--join", &args.join));
        options.push(("--cluster", args.cluster.as_slice()));
        options.push(("--reach", args.reach.as_slice()));
    }
    match options.iter().find(|(_, value)| value.concat().contains(['@', '$', '{'])) {
        Some((option, _)) => Err(format!(
            "{option}: write HOST:PORT, without a login or a variable, which kvnode does not expand"
        )),
        None => Ok(()),
    }
}

/// Reads the nodes of a `--cluster` list, one of which must be `id`.
pub(super) fn members(list: &str, id: NodeId) -> Result<BTreeMap<NodeId, String>, String> {
    let members = parse_members(list).map_err(|message| format!("--cluster: {message}"))?;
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

pub(super) fn front_end_options(args: &Args) -> front_ends::Options {
    let redis = redis::Options {
        outage_errors: if args.redis_outage_errors == "standalone" {
            OutageErrors::Standalone
        } else {
            OutageErrors::default()
        },
        has_open_sentinel: args.auth.open_sentinel,
        keyspace_events: args.notify_keyspace_events,
        has_actual_role: args.redis_role == "actual",
    };
    front_ends::Options {
        redis,
        has_local_reads: args.etcd_local_reads,
        metrics_listen: args
            .metrics_listen
            .as_deref()
            .map(|address| input::address(address).into()),
    }
}

fn script_millis(text: &str) -> Result<u64, String> {
    let limit = millis(text)?;
    let max = Kv::MAX_SCRIPT_TIME_LIMIT.as_millis() as u64;
    if limit > max {
        return Err(format!("a script may run for at most {max} ms"));
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_follows_the_ordinal_in_the_host_name() {
        assert_eq!(ordinal_id("raftkv-0"), Ok(1));
        assert_eq!(ordinal_id("eu-1-kv-12.peers-3.example"), Ok(13));
        assert!(ordinal_id("db1").unwrap_err().contains("db1"));
    }

    #[test]
    fn bootstrap_settings_are_refused_in_every_directory_that_no_node_has_used() {
        let above = tempfile::tempdir().unwrap();
        for dir in ["empty", "volume/lost+found", "used"] {
            std::fs::create_dir_all(above.path().join(dir)).unwrap();
        }
        std::fs::write(above.path().join("used/identity"), "").unwrap();

        for (name, is_new) in
            [("missing", true), ("empty", true), ("volume", true), ("used", false)]
        {
            let data = format!("--data={}", above.path().join(name).display());
            let args = |options: &[&str]| {
                Args::try_parse_from([&["kvnode", "--id=1", &data], options].concat()).unwrap()
            };
            let founder = "--cluster=1=127.0.0.1:1";
            assert_eq!(args(&[founder]).is_first_start(), is_new, "{name}");

            let refuses_learner = |options: &[&str]| {
                configured(args(options)).is_err_and(|why| why.contains("use --learner with"))
            };
            assert_eq!(refuses_learner(&[founder, "--learner"]), is_new, "{name}");
            assert!(!refuses_learner(&[founder]), "{name}");
            assert!(!refuses_learner(&["--join=127.0.0.1:1", "--learner"]), "{name}");

            for host in ["$SEED", "{seed}", "ann@seed"] {
                for (option, is_refused) in [
                    ("--join=", is_new),
                    ("--cluster=1=", is_new),
                    ("--reach=2=", is_new),
                    ("--listen=", true),
                    ("--address=", true),
                ] {
                    let option = format!("{option}{host}:1");
                    let others = (!option.starts_with("--cluster")).then_some("--join=127.0.0.1:1");
                    let options = Vec::from_iter(others.into_iter().chain([&*option]));
                    assert_eq!(
                        check_hosts(&args(&options)).is_err(),
                        is_refused,
                        "{name}: {option}"
                    );
                }
            }
        }
    }
}
