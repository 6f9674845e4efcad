//! Login options and password input.
//!
//! Passwords come from a file, the environment or a prompt. They are never arguments, which would
//! expose them in the process list and in shell history.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::error::Failure;
use crate::client::Login;
use crate::input;
use crate::users::MAX_PASSWORD;

/// The authentication options.
#[derive(Debug, clap::Args)]
pub struct Identity {
    /// Log in as this user, with the password from --password-file, RAFTKV_PASSWORD or a prompt;
    /// --tls-cert needs no password
    #[arg(long, env = "RAFTKV_USER", hide_env_values = true, value_name = "NAME")]
    user: Option<String>,

    /// Read the password from the first line of this file; - is standard input
    #[arg(long, env = "RAFTKV_PASSWORD_FILE", hide_env_values = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl Identity {
    /// The credentials, if a user is named. With a client certificate there is no prompt.
    pub fn login(&self, has_certificate: bool) -> Result<Option<Login>, Failure> {
        let Some(user) = self.user.clone().filter(|user| !user.is_empty()) else {
            return Ok(None);
        };

        let file = self.password_file.as_deref();
        let file = file.filter(|path| !path.as_os_str().is_empty());
        let name = shown_name(&user);
        let password = match given(file, "--password-file", "RAFTKV_PASSWORD")? {
            Some(password) => password,
            None if has_certificate && file.is_none() => String::new(),
            None => ask(&format!("Password of {name}: "))?.ok_or_else(|| {
                Failure::Input(format!(
                    "the password of {name} is missing: give --password-file, or set \
                     RAFTKV_PASSWORD. --user takes only a name"
                ))
            })?,
        };

        // The server would close the connection without an error message.
        if password.len() > MAX_PASSWORD {
            let message = format!("a password has at most {MAX_PASSWORD} bytes");
            return Err(Failure::Input(message));
        }
        Ok(Some(Login { user, password }))
    }
}

/// A user's name for a message. What follows a colon may be a password, as etcdctl takes it.
pub fn shown_name(name: &str) -> String {
    name.split_once(':').map_or_else(|| name.into(), |(start, _)| format!("{start}:..."))
}

/// Reads a password from the `file` of `option` or, without one, from the environment variable.
pub fn given(file: Option<&Path>, option: &str, variable: &str) -> Result<Option<String>, Failure> {
    match file {
        // The caller prompts instead.
        Some(path) if path == Path::new("-") && io::stdin().is_terminal() => Ok(None),
        Some(path) => {
            let read = first_line(path).and_then(|line| {
                let line = input::text(line)?;
                if line.trim_start_matches(input::BOM).is_empty() {
                    Err(io::Error::other("its first line is empty"))
                } else {
                    Ok(Some(line))
                }
            });
            read.map_err(|error| {
                // The path may be the password itself.
                Failure::Input(format!("cannot read a password from the file of {option}: {error}"))
            })
        }
        None => match std::env::var(variable) {
            Ok(password) => Ok(Some(password).filter(|password| !password.is_empty())),
            Err(std::env::VarError::NotPresent) => Ok(None),
            // The error itself would show the password.
            Err(_) => Err(Failure::Input(format!("{variable} is not UTF-8"))),
        },
    }
}

/// Reads the first line of a file, without its line ending. The function must not read further:
/// if the file is standard input, the next lines are commands or a value, and would be lost.
fn first_line(path: &Path) -> io::Result<Vec<u8>> {
    let file = if path == Path::new("-") {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path)?
    };

    let mut line = Vec::new();
    let longest = MAX_PASSWORD as u64 + 2;
    BufReader::with_capacity(1, file.take(longest)).read_until(b'\n', &mut line)?;
    for end in [b'\n', b'\r'] {
        line.pop_if(|last| *last == end);
    }
    Ok(line)
}

/// Prompts for a password without echo; `None` without a terminal.
pub fn ask(prompt: &str) -> Result<Option<String>, Failure> {
    if !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        return Ok(None);
    }
    match rpassword::prompt_password(prompt) {
        Ok(password) => Ok(Some(password)),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(Failure::Interrupted),
        Err(error) => Err(Failure::Input(format!("cannot ask for a password: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let read = |text: &[u8]| {
            std::fs::write(&file, text).unwrap();
            given(Some(&file), "--file", "NOT_SET").map_err(|failure| failure.to_string())
        };
        for text in [&b"two words"[..], b"two words\n", b"two words\r\nmore\n"] {
            assert_eq!(read(text), Ok(Some("two words".into())));
        }
        for (text, why) in [
            (&b""[..], "is empty"),
            (b"\nx", "is empty"),
            (b"\xff", "UTF-8"),
            (b"\xff\xfea\0", "UTF-16"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(given(None, "--file", "NOT_SET").unwrap(), None);
    }
}
