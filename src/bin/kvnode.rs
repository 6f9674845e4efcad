//! The server.

use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use raftkv::storage::RealDisk;

/// A request allocates on one thread and frees on another, which is slow in glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The allocator returns free memory to the system only during later allocations, so an idle node
/// would keep what a replay or a snapshot has needed.
fn release_free_memory() {
    loop {
        thread::sleep(Duration::from_secs(1));
        mimalloc::collect(true);
    }
}

fn main() -> ExitCode {
    // Without this thread, the node only takes more memory.
    let _ = (thread::Builder::new().name("purge".into())).spawn(release_free_memory);
    raftkv::kvnode::main(|folder| Ok(Arc::new(RealDisk::open(folder)?)))
}
