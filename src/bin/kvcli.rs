//! The command-line client.

fn main() -> std::process::ExitCode {
    raftkv::cli::run_if_guard().unwrap_or_else(raftkv::cli::main)
}
