//! Checks of the paths in options.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};

/// Options whose value is sometimes the secret itself, by mistake.
const SECRET_FILES: [&str; 3] = ["admin_password_file", "cluster_secret_file", "tls_key"];

/// Checks every option that takes a path. No error quotes the value.
pub(super) fn check_all(command: &Command, matches: &ArgMatches) -> Result<(), String> {
    for option in command.get_arguments() {
        let id = option.get_id().as_str();
        let (Some(name), Ok(Some(path))) = (option.get_long(), matches.try_get_one::<PathBuf>(id))
        else {
            continue;
        };

        check_expanded(name, path)?;
        if SECRET_FILES.contains(&id)
            && let Err(error) = fs::metadata(path)
        {
            return Err(format!(
                "cannot read the file of --{name}: {error}. Give the path of a file, not its contents"
            ));
        }
    }
    Ok(())
}

/// Refuses a path that a shell should have expanded. Taken literally, it would name another file in
/// each working directory. One that exists is accepted, because it may hold a node's data.
pub(super) fn check_expanded(option: &str, path: &Path) -> Result<(), String> {
    let is_unexpanded = matches!(path.as_os_str().as_encoded_bytes(), [b'~' | b'$', ..]);
    if is_unexpanded && !path.exists() {
        return Err(format!(
            "--{option} begins with ~ or $, which kvnode does not expand: write the absolute path"
        ));
    }
    Ok(())
}
