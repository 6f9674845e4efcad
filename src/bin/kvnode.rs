//! The server.

use std::process::ExitCode;
use std::sync::Arc;

use raftkv::storage::RealDisk;

/// A request allocates on one thread and frees on another, which is slow in glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    raftkv::kvnode::main(|folder| Ok(Arc::new(RealDisk::open(folder)?)))
}
