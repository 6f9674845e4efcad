//! Runs the soak test and reports the results. See `docs/internals/soak.md`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Parser;
use raftkv_verify::soak::{self, Options, Programs};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Runs kvnode processes under faults, checks the client history, and writes a report.
///
/// Exit codes: 0 passed, 1 failed, 2 usage error, 130 interrupted.
#[derive(Parser)]
#[command(name = "kvsoak", verbatim_doc_comment)]
struct Args {
    /// Checks the history in the output directory of an earlier run, without starting nodes.
    #[arg(long, value_name = "DIR")]
    check: Option<PathBuf>,
    /// How long to inject faults.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed for the faults, the clients and their requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The output directory; must be new or empty.
    #[arg(long, value_name = "DIR", default_value = "soak")]
    dir: PathBuf,
    /// The directory with the node program and kvcli; defaults to this program's directory.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// A directory with kvnode and kvcli of an older release, to test a rolling upgrade from it.
    #[arg(long, value_name = "DIR")]
    older: Option<PathBuf>,
    /// The node program: kvnode, or kvnode_unsynced, which loses unsynced writes when killed.
    #[arg(long, value_name = "NAME", default_value = "kvnode_unsynced")]
    node: String,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        if let Err(error) = flag::register(signal, interrupted.clone()) {
            eprintln!("kvsoak: cannot install a signal handler: {error}");
            return ExitCode::FAILURE;
        }
    }
    let done = match &args.check {
        Some(dir) => check(dir),
        None => run(&args, &interrupted),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("kvsoak: {message}");
            match interrupted.load(Ordering::SeqCst) {
                true => ExitCode::from(130),
                false => ExitCode::FAILURE,
            }
        }
    }
}

fn check(dir: &std::path::Path) -> Result<(), String> {
    let operations = soak::check(dir)?;
    println!("{operations} operations: all checks passed");
    Ok(())
}

fn run(args: &Args, interrupted: &AtomicBool) -> Result<(), String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let beside = || own.parent().map(PathBuf::from).unwrap_or_default();
    let programs = args.programs.clone().unwrap_or_else(beside);
    let options = Options {
        programs: Programs { kvnode: programs.join(&args.node), kvcli: programs.join("kvcli") },
        older: args
            .older
            .as_ref()
            .map(|dir| Programs { kvnode: dir.join("kvnode"), kvcli: dir.join("kvcli") }),
        seed: args.seed,
        seconds: args.seconds,
        dir: args.dir.clone(),
    };
    let ended = soak::run(&options, interrupted)?;
    print!("{}", ended.report);
    ended.verdict
}
