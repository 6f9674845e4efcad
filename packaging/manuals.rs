//! Writes the manual pages of `kvnode` and `kvcli`, and what shells need to complete their command
//! lines, into a directory: `cargo run --example manuals -- DIR`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use clap_complete::{Shell, generate_to};

fn main() -> io::Result<()> {
    let Some(dir) = env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("usage: cargo run --example manuals -- DIR");
        std::process::exit(2);
    };
    write(&dir)
}

fn write(dir: &Path) -> io::Result<()> {
    let (man, completion) = (dir.join("man"), dir.join("completion"));
    fs::create_dir_all(&man)?;
    fs::create_dir_all(&completion)?;
    for mut command in [raftkv::kvnode::described(), raftkv::cli::described()] {
        let name = command.get_name().to_string();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            generate_to(shell, &mut command, &name, &completion)?;
        }
        clap_mangen::generate_to(command, &man)?;
    }
    Ok(())
}
