//! `kvnode` on a disk that loses unsynced writes when the process is killed. For tests only.

use std::process::ExitCode;
use std::sync::Arc;

use raftkv_verify::soak::UnsyncedDisk;

fn main() -> ExitCode {
    raftkv::kvnode::main(|dir| Ok(Arc::new(UnsyncedDisk::open(dir)?)))
}
