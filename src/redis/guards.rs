//! Which commands need a selected database or confirmed users, and which arguments are secret.

use bytes::Bytes;

use super::strings::number;
use super::table::{Act, Spec};
use super::talk::Talk;

/// The error for a key command after a refused `SELECT`.
pub const NO_DATABASE: &str = "ERR SELECT was refused on this connection, so key commands are \
                               refused too: only database 0 exists. Send SELECT 0, or remove the \
                               database number from the URL";

/// Whether this is a `SELECT` of anything but database 0, well-formed or not.
pub fn selects_other_database(words: &[Bytes]) -> bool {
    words[0].eq_ignore_ascii_case(b"SELECT")
        && !matches!(&words[1..], [index] if matches!(number(index), Ok(0)))
}

/// Whether the command reads or writes keys.
pub fn uses_keys(spec: &Spec) -> bool {
    matches!(spec.act, Act::Store(_))
        || matches!(
            spec.name,
            "eval" | "evalsha" | "memory" | "object" | "once" | "scan" | "watch"
        )
}

/// Whether the node has to confirm that its users are current before it runs the command.
pub fn needs_confirmation(talk: &Talk, spec: &Spec, words: &[Bytes]) -> bool {
    if talk.profile.who().is_provisional() && (uses_keys(spec) || spec.name == "script") {
        return true;
    }
    if matches!(spec.act, Act::Store(_)) {
        return false;
    }
    let is = |place: usize, word: &str| {
        words
            .get(place)
            .is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    };
    // These are authorized against this node's users, or served from its state.
    match spec.name {
        "psubscribe" | "pubsub" | "slowlog" | "subscribe" => true,
        "acl" => !is(1, "WHOAMI") || talk.profile.who().is_provisional(),
        "client" => is(1, "LIST") || is(1, "KILL") || is(1, "TRACKING") && is(2, "ON"),
        "config" => is(1, "SET"),
        "exec" => talk.queue.as_ref().is_some_and(|queue| {
            queue
                .commands()
                .any(|(spec, words)| needs_confirmation(talk, spec, words))
        }),
        _ => false,
    }
}
