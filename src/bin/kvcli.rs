//! The program `kvcli`, a client of the store for terminals, scripts and pipes: see
//! [`raftkv::cli`].

fn main() -> std::process::ExitCode {
    raftkv::cli::program::run_if_guard().unwrap_or_else(raftkv::cli::main)
}
