//! The `kvnode` server and its offline commands.
//!
//! `args` declares the options, with `auth` and `tls`; `settings` merges flags, environment and
//! config file, and checks their `paths`; `dev` and `temporary` implement those two flags. This
//! file starts the node with its `front_ends`, and handles signals. `backups` writes the scheduled
//! backups.
//!
//! `resource_limits`, `purge` and `systemd` adapt the process to its limits, its allocator and its
//! supervisor. `logging` writes through `throttle` and `stderr`. `exit` has the exit codes, and
//! `output` the messages that several commands print.
//!
//! `offline`, `recover`, `entries` and `stop_point` work on data directories without a node;
//! `archived` and `lineages` work on backup directories.
//!
//! The program is a library function so that tests can run it on a disk that loses unsynced writes.

mod archived;
mod args;
mod auth;
mod backups;
mod dev;
mod entries;
mod exit;
pub(crate) mod front_ends;
mod lineages;
mod logging;
mod offline;
mod output;
mod paths;
mod purge;
mod recover;
mod rejoin;
mod resource_limits;
mod restore;
mod settings;
mod stderr;
mod stop_point;
mod systemd;
mod temporary;
mod throttle;
mod tls;

use std::cell::LazyCell;
use std::io::Write;
use std::net::ToSocketAddrs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;
use signal_hook::iterator::Signals;

use crate::kv::{Command, Kv};
use crate::node::{Config, FrontEnds, Handle, Node, NodeError, StartError};
use crate::raft::Fault;
use crate::storage::{Disk, QuarantineCause, StorageError};
use crate::util::input::quote;

use args::{Args, configured};
use dev::Announcement;
use exit::{Exit, Failure, explain};
use settings::Action;

/// The command line of `kvnode`, for its manual page and shell completions.
#[cfg(any(test, feature = "unstable"))]
pub fn described() -> clap::Command {
    // A manual page's NAME section takes one line.
    <Args as clap::CommandFactory>::command().about(env!("CARGO_PKG_DESCRIPTION"))
}

/// Runs the program. The node opens its data directory with `open_disk`; the offline commands
/// always use the real disk.
pub fn main(open_disk: impl Fn(&Path) -> Result<Arc<dyn Disk>, StorageError>) -> ExitCode {
    run_program(&open_disk)
}

type OpenDisk<'a> = dyn Fn(&Path) -> Result<Arc<dyn Disk>, StorageError> + 'a;

/// Not generic, so that the node is compiled in this crate. In the caller's crate it could not
/// inline this one's functions without link-time optimisation.
#[inline(never)]
fn run_program(open_disk: &OpenDisk<'_>) -> ExitCode {
    if let Some(code) = crate::kv::isolate_script_compiler().or_else(temporary::run_if_owner) {
        return code;
    }
    if let Err(message) = resource_limits::ensure_stack() {
        eprintln!("kvnode: {message}");
        return Exit::Usage.into();
    }
    if let Some(command) = offline::Command::from_args() {
        return offline::run(command).into();
    }

    let args = match settings::read() {
        Ok(Action::Run(args)) => args,
        Ok(Action::Check(args)) => return check_config(args).into(),
        Ok(Action::Print(text)) => {
            print!("{text}");
            return Exit::Stopped.into();
        }
        Err(message) => {
            eprintln!("kvnode: {}", quote::for_process(&message));
            return Exit::Usage.into();
        }
    };

    resource_limits::raise();
    // Exceeding `ulimit -f` raises SIGXFSZ, which kills the process silently. With a handler, the
    // write fails instead and the node reports it.
    let too_large = Arc::new(AtomicBool::new(false));
    if let Err(error) = flag::register(SIGXFSZ, too_large) {
        eprintln!("kvnode: cannot catch a signal: {error}");
        return Exit::Failed.into();
    }
    if let Err(error) = logging::init(args.log_format, args.id) {
        eprintln!("kvnode: {}", StartError::Thread(error));
        return Exit::Failed.into();
    }

    let ended = run(args, open_disk);
    log::logger().flush();
    let exit = ended.unwrap_or_else(|Failure { exit, message }| {
        let message = quote::for_process(&message);
        // The message may quote another node.
        let lines = message.lines().map(|line| format!("{}\n", logging::Escaped(line)));
        let message: String = lines.collect();
        let _ = stderr::Stderr.write_all(format!("kvnode: {message}").as_bytes());
        exit
    });
    stderr::drain();
    exit.into()
}

fn run(mut args: Args, open_disk: &OpenDisk<'_>) -> Result<Exit, Failure> {
    resource_limits::check();

    let directory = args.temporary.then(temporary::Directory::create).transpose();
    let directory = directory.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot create a temporary directory: {error}"))
    })?;
    if let Some(directory) = &directory {
        log::info!("the data in {} is deleted when this node stops", directory.path.display());
        args.data = directory.path.clone();
    }

    let is_dev = args.dev;
    let announcement =
        is_dev.then_some(if args.temporary { Announcement::Address } else { Announcement::Banner });
    let max_clients = args.max_clients as usize;
    let admin = args.auth.first_administrator();
    let admin = admin.map_err(Failure::usage)?;
    let admin = admin.map(|command| (command, args.auth.reset_admin_password));
    let interval =
        Some(Duration::from_secs(args.verify_interval)).filter(|interval| !interval.is_zero());
    let script_time =
        Some(Duration::from_millis(args.script_time_limit)).filter(|limit| !limit.is_zero());

    let memory = resource_limits::memory(args.memory_limit);
    memory.inspect(|bytes| crate::kv::fit_scripts_into(*bytes));
    purge::start(memory);

    let schedule = args.backups.schedule(&args.data);
    let schedule = schedule.map_err(Failure::usage)?;
    let options = args::front_end_options(&args);
    let (config, limits) = configured(args).map_err(Failure::usage)?;
    if is_dev {
        dev::check(&config)?;
    }

    // Registered first, so that a signal during startup still leads to a clean shutdown.
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP]).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot listen for signals: {error}"))
    })?;
    // Read before the start, so that a renewal during a long start is still detected.
    let files = tls::Files::read(config.tls.as_deref());
    if !await_own_names(&config, &mut signals) {
        return Ok(Exit::Stopped);
    }

    let store = Kv::new(limits).with_verify_interval(interval).with_script_time_limit(script_time);
    let store = store.with_memory_limit(memory);
    let has_earlier_backup = LazyCell::new(|| {
        schedule.as_ref().is_some_and(|schedule| schedule.shows_earlier_data(&config))
    });
    let front_ends = FrontEnds {
        start: &|context| front_ends::start(context, &options),
        metrics_listen: options.metrics_listen.as_deref(),
        is_dev,
        may_found: &|| !*has_earlier_backup,
    };
    let node = Node::start_serving(config.clone(), store, max_clients, Some(front_ends), open_disk);
    let node = Arc::new(node.map_err(explain)?);
    if options.has_local_reads {
        node.expect_local_reads();
    }
    if LazyCell::get(&has_earlier_backup) == Some(&true) {
        node.update_backup_status(|status| status.earlier = 1);
    }

    let backups = schedule.map(|schedule| schedule.start(node.clone(), &config)).transpose();
    let backups = backups
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start backups: {error}")))?;

    let ended = serve(&node, &config, admin, announcement, signals, files);
    if let Some(backups) = backups {
        backups.stop();
    }

    match (ended, node.quarantined()) {
        (Err(_), Some(QuarantineCause::Diverged)) if config.rejoins => Err(restart()),
        (Err(Failure { message, .. }), Some(_)) => Err(Failure::new(Exit::DataDir, message)),
        (ended, _) => ended,
    }
}

/// The host names to listen on that do not resolve, with the reason.
fn unresolved(config: &Config) -> Option<String> {
    let mut addresses = config.listens_at(None).into_iter().chain(config.admin_listen.clone());
    addresses.find_map(|address| {
        let error = address.to_socket_addrs().err()?;
        Some(format!("{address} does not resolve ({error})"))
    })
}

/// Waits for DNS, where a container's name often appears after its start. Returns false if a signal
/// has asked the node to stop.
fn await_own_names(config: &Config, signals: &mut Signals) -> bool {
    for attempt in 0u64.. {
        let Some(why) = unresolved(config) else {
            break;
        };
        if attempt % 20 == 0 {
            log::warn!("this node's address {why}: waiting until it does");
        }
        thread::sleep(Duration::from_millis(500));
        if signals.pending().any(|signal| signal != SIGHUP) {
            return false;
        }
    }
    true
}

/// Replaces this process by a new run of the program, which rebuilds the quarantined data
/// directory. Nothing in memory survives, where the wrong state may have come from. Returns only on
/// failure.
fn restart() -> Failure {
    log::warn!("restarting to rebuild this replica from the others");
    log::logger().flush();
    stderr::drain();

    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let error = std::process::Command::new(program).args(args).exec();
    Failure::new(
        Exit::Failed,
        format!("cannot restart: {error}. Start the node again to rebuild it"),
    )
}

/// `--check-config`.
fn check_config(args: Args) -> Exit {
    // For the warnings that a start would log.
    let _ = logging::init(args.log_format, args.id);

    let schedule = args.backups.schedule(&args.data);
    if let Ok(Some(schedule)) = &schedule {
        schedule.warn_if_unusable();
    }
    let checked =
        schedule.and_then(|_| args.auth.first_administrator()).and_then(|_| configured(args));
    if let Some(why) = checked.as_ref().ok().and_then(|(config, _)| unresolved(config)) {
        log::warn!("this node's address {why}: it would wait until it does");
    }

    stderr::drain();
    match checked {
        Ok(_) => {
            println!("the configuration is valid");
            Exit::Stopped
        }
        Err(message) => {
            eprintln!("kvnode: {}", quote::for_process(&message));
            Exit::Usage
        }
    }
}

/// Waits until a signal or a failure ends the node.
fn serve(
    node: &Handle<Kv>,
    config: &Config,
    admin: Option<(Command, bool)>,
    announcement: Option<Announcement>,
    signals: Signals,
    files: Option<tls::Files>,
) -> Result<Exit, Failure> {
    let tls = config.tls.as_deref();
    let closer = signals.handle();
    let (running, stopped) = crossbeam::channel::bounded::<()>(0);
    let stopped = &stopped;

    let initialize = move || {
        if let Some((command, resets)) = admin {
            auth::create_admin(node, &command);
            if resets {
                auth::reset_admin(node, &command);
            }
        }
        if let Some(announcement) = announcement {
            dev::announce(node, config, announcement);
        }
    };

    let mut tasks: Vec<Box<dyn FnOnce() + Send + '_>> = vec![
        Box::new(move || systemd::report(node, stopped)),
        Box::new(move || handle_signals(node, config, signals)),
    ];
    if let Some(files) = files {
        tasks.push(Box::new(move || files.watch(node, tls, stopped)));
    }
    tasks.push(Box::new(initialize));

    let ended = thread::scope(|scope| {
        let started = tasks
            .into_iter()
            .try_for_each(|task| thread::Builder::new().spawn_scoped(scope, task).map(drop));
        if started.is_err() {
            node.shutdown();
        }
        let ended = node.wait();
        drop(running);
        closer.close();
        started.map(|()| ended)
    });

    match ended.map_err(|error| explain(StartError::Thread(error)))? {
        Ok(()) => Ok(Exit::Stopped),
        Err(NodeError::Fault(fault @ Fault::AcknowledgedEntriesLost { .. })) => {
            Err(Failure::new(Exit::DataDir, fault.to_string()))
        }
        Err(
            error @ (NodeError::Replaced { .. }
            | NodeError::Storage(StorageError::WrongDirectory { .. })),
        ) => Err(Failure::new(Exit::DataDir, error.to_string())),
        Err(error) => Err(Failure::new(Exit::Failed, error.to_string())),
    }
}

/// How long a planned stop may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Reloads the certificates on SIGHUP, and stops the node on any other signal.
fn handle_signals(node: &Handle<Kv>, config: &Config, mut signals: Signals) {
    let tls = config.tls.as_deref();
    let signal = signals.forever().find(|signal| !tls::reload_on_sighup(*signal, node, tls));
    let Some(signal) = signal else {
        return;
    };

    log::info!(
        "signal {signal}: transferring leadership, finishing requests and stopping; a second \
         signal stops at once"
    );
    // At the limit on threads, the node must still stop.
    let _ = thread::Builder::new().spawn(move || {
        if signals.forever().any(|signal| signal != SIGHUP) {
            std::process::exit(Exit::Failed as i32);
        }
    });

    systemd::stopping();
    if !node.drain(DRAIN_TIMEOUT) {
        log::warn!("some clients lack their replies after {DRAIN_TIMEOUT:?}: stopping anyway");
    }
    node.shutdown();
}
