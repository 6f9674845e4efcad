//! Prompts for passwords.

use std::io::{self, IsTerminal};

use super::error::Failure;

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
