//! The command-line client.

/// A large undo or import would spend half of its time in glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    raftkv::cli::run_if_guard().unwrap_or_else(raftkv::cli::main)
}
