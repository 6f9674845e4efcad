//! The hint for a glob, such as `user:*`, that was given as a key or a prefix.
//!
//! A key may contain any byte, so such a command is valid. The hint goes to standard error, and
//! changes neither the output nor the exit code.

use super::error::exit;
use super::output::Answer;
use super::parse::lexer;
use super::parse::request::{Command, UserCommand};
use crate::client::Clerk;
use crate::kv::{Comparison, Outcome, Scan, Step, Test, Transacted, Transaction, Watch};
use crate::users::Change;

/// The hint, if `name` has `*`, `?` or `[...]`.
pub fn hint(name: &[u8]) -> Option<String> {
    let last_bracket = name.iter().rposition(|byte| *byte == b']');
    let wildcard = name.iter().enumerate().position(|(at, byte)| {
        matches!(byte, b'*' | b'?') || (*byte == b'[' && Some(at) < last_bracket)
    })?;

    let (prefix, rest) = name.split_at(wildcard);
    let advice = if rest.iter().all(|byte| *byte == b'*') {
        let prefix = lexer::excerpt(prefix);
        format!("give a prefix without the *, as in scan {prefix}")
    } else {
        "to list the keys that match it, use redis-cli --scan --pattern".to_string()
    };
    let name = lexer::excerpt(name);
    Some(format!("{name} is taken literally, not as a pattern: {advice}"))
}

/// The hint for a command with one answer, if the answer says that a key is missing.
pub fn for_answer(command: &Command, answer: &Answer) -> Option<String> {
    match (command, answer) {
        (
            Command::Get { key, .. }
            | Command::Ttl { key }
            | Command::Expire { key, .. }
            | Command::Holder { name: key },
            _,
        ) if answer.code() == exit::NO => hint(key),
        (Command::Cas { key, .. }, Answer::Swapped(Err(None))) => hint(key),
        (Command::DeleteRange { start, .. }, Answer::Deleted { removed: 0, .. }) => hint(start),
        (Command::Delete { keys }, Answer::Deleted { removed, .. })
            if *removed < keys.len() as u64 =>
        {
            keys.iter().find_map(|key| hint(key))
        }
        _ => None,
    }
}

/// The hint for the first condition or executed step that may have found no key.
pub fn for_transaction(transaction: &Transaction, reply: &Transacted) -> Option<String> {
    let conditions = transaction.conditions.iter().filter(|condition| {
        let wants_missing = condition.is == Comparison::Equal && condition.test == Test::Version(0);
        wants_missing == reply.held
    });

    let steps = if reply.held { &transaction.then } else { &transaction.otherwise };
    let missed = steps.iter().zip(&reply.outcomes).filter_map(|pair| match pair {
        (Step::Get { key }, Outcome::Found(None))
        | (Step::Delete { key }, Outcome::Deleted(false))
        | (Step::Expire { key, .. }, Outcome::Expiry(false)) => Some(key),
        (Step::DeleteRange { start, .. }, Outcome::DeletedRange { deleted: 0, .. }) => Some(start),
        (Step::Range { start, .. }, Outcome::Records { records, .. }) if records.is_empty() => {
            Some(start)
        }
        _ => None,
    });

    let mut names = conditions.map(|condition| &condition.key).chain(missed);
    names.find_map(|name| hint(name))
}

/// The hint for a watch whose range is empty now, and which would probably wait forever.
pub fn for_watch(clerk: &Clerk, watch: &Watch) -> Option<String> {
    let hint = hint(&watch.start)?;
    let range = Scan::range(watch.start.clone(), watch.end.clone());
    let page = clerk.scan(Scan { limit: 1, keys_only: true, ..range });
    page.ok()?.items.is_empty().then_some(hint)
}

/// The hint for a new grant. A grant usually precedes its keys, so the store is not consulted.
pub fn for_grants(command: &UserCommand) -> Option<String> {
    match command {
        UserCommand::Add { grants, .. } => grants.iter().find_map(|grant| hint(&grant.prefix)),
        UserCommand::Change(Change::Grant { grant, .. }) => hint(&grant.prefix),
        _ => None,
    }
}
