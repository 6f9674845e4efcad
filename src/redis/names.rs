//! Tells `kvcli` which words are Redis commands, for its hints.

use super::command::Command;
pub(crate) use super::unsupported::advice;

/// Whether a node serves a command of this name, in upper or lower case.
pub(crate) fn is_served(name: &[u8]) -> bool {
    Command::named(name).is_some()
}

#[cfg(test)]
pub(crate) fn served() -> impl Iterator<Item = &'static str> {
    super::handlers::table::all_commands().map(|command| command.spec.name)
}
