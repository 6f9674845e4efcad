//! The server.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;

use raftkv::storage::RealDisk;
use rustix::process::{Resource, getrlimit};

/// A request allocates on one thread and frees on another, which is slow in glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Settings that keep the allocators from reserving address space that they may never use: mimalloc
/// takes 1 GiB at a time, and glibc, which C and C++ code uses, 64 MiB for each thread.
const FRUGAL_ALLOCATORS: [(&str, &str); 3] = [
    ("MIMALLOC_ARENA_RESERVE", "32MiB"),
    // An arena is never unmapped, so larger blocks bypass them.
    ("MIMALLOC_ARENA_MAX_OBJECT_SIZE", "8MiB"),
    ("MALLOC_ARENA_MAX", "1"),
];

/// Under `ulimit -v` or `-d`, runs the program again with [`FRUGAL_ALLOCATORS`], because the
/// allocators read their settings before `main`. Values that the operator has set are kept.
fn save_address_space() {
    let is_missing = |(name, _): &(&str, &str)| env::var_os(name).is_none();
    let missing: Vec<_> = FRUGAL_ALLOCATORS.into_iter().filter(is_missing).collect();
    let is_unlimited = |resource| getrlimit(resource).current.is_none();
    if missing.is_empty() || is_unlimited(Resource::As) && is_unlimited(Resource::Data) {
        return;
    }

    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(args).envs(missing).exec(),
        Err(error) => error,
    };
    eprintln!("kvnode: cannot restart with allocator settings for ulimit: {error}");
}

fn main() -> ExitCode {
    // Before any thread starts, whose memory would count against the compiler's limit.
    if let Some(code) = raftkv::kv::isolate_script_compiler() {
        return code;
    }
    save_address_space();
    raftkv::kvnode::main(|dir| Ok(Arc::new(RealDisk::open(dir)?)))
}
