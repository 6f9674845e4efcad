//! Where versions of Redis and Valkey differ from raftkv, which follows Redis 7.4.

use crate::common::installed::Server::{Redis, Valkey};
use crate::common::installed::server;

/// Parts of errors, as Redis 7.4 and as Valkey word them.
#[rustfmt::skip]
const VALKEY_WORDING: &[(&str, &str)] = &[
    ("Lua redis lib command arguments", "Command arguments"),
    ("Unknown Redis command called", "Unknown command called"),
    ("args calling Redis command", "args calling command"),
    ("$51\r\nERR Invalid command passed to redis.", "$52\r\nERR Invalid command passed to server."),
    (" redis.register_function", " server.register_function"),
    ("Error registering functions: ERR Library names", "Function names"),
    ("No matching script. Please use EVAL.", "No matching script."),
];

/// Removes what the installed server words differently. Apply it to both replies.
pub fn comparable(reply: &str) -> String {
    let mut reply = reply.to_string();
    if matches!(server(), Redis(8, 2..)) {
        reply = reply.replace(", with args beginning with: \r\n", "\r\n");
    }
    if matches!(server(), Redis(8, 8..)) {
        // The classes of keyspace events.
        reply = reply.replace("KEtmdnocaSTIV'", "KEtmdn'");
    }
    if matches!(server(), Redis(7, 4) | Valkey(..)) {
        reply = reply.replace("an ID, '+', or '$' must", "an ID or '$' must");
    }
    if matches!(server(), Valkey(..)) {
        for (redis, valkey) in VALKEY_WORDING {
            reply = reply.replace(redis, valkey);
        }
    }
    if matches!(server(), Valkey(9, _)) {
        reply = reply.split_inclusive('\n').map(line_for_valkey_9).collect();
    }
    reply
}

/// Valkey 9 does not name a failed script, names a missing geo member, and has polygons.
fn line_for_valkey_9(line: &str) -> String {
    if let Some((error, rest)) = line.rsplit_once(" script: ")
        && let Some((_name, place)) = rest.split_once(", on @")
    {
        return format!("{error} script: on @{place}");
    }
    if line.starts_with("-ERR member ") && line.ends_with(" does not exist\r\n") {
        return "-ERR could not decode requested zset member\r\n".into();
    }
    line.replace("BYRADIUS, BYBOX and BYPOLYGON", "BYRADIUS and BYBOX")
}

/// Removes the commands that the installed server executes differently.
pub fn retain_comparable(commands: &mut Vec<String>) {
    for command in std::mem::take(commands) {
        if !differs(&command, commands) {
            commands.push(command);
        }
    }
}

fn differs(command: &str, earlier: &[String]) -> bool {
    const MAX: &str = "9223372036854775807";
    const MIN: &str = "-9223372036854775808";
    let follows = |word| earlier.iter().any(|it| it.contains(word));
    let is_boundary = |it: &&String| ["MULTI", "EXEC", "DISCARD"].contains(&it.as_str());
    let in_transaction = earlier.iter().rfind(is_boundary).is_some_and(|it| it == "MULTI");
    let words: Vec<_> = command.split(' ').collect();
    match (server(), &words[..]) {
        // Skip adding a fraction to a 19-digit integer: raftkv returns the exact sum, while Redis
        // rounds the sum to an 80-bit float.
        (_, ["HINCRBYFLOAT", key, field, amount]) if amount.contains('.') => {
            [MAX, MIN].iter().any(|it| earlier.contains(&format!("HINCRBY {key} {field} {it}")))
        }
        // Since 7.2, the index into a short list is truncated to 32 bits. raftkv refuses it.
        (server, ["LSET", _, MAX | MIN, _]) => server != Redis(7, 0),
        // The number is lowered to that of the entries that were ever added.
        (Redis(8, 2..) | Valkey(..), ["XGROUP", .., "ENTRIESREAD", number]) => {
            number.parse::<u64>().is_ok_and(|it| it > 0)
        }
        // An empty element is no number.
        (Redis(8, 8..) | Valkey(9, 1..), ["SORT", _, "DESC", ..]) => follows("''"),
        // The lag counts entries that were removed.
        (Valkey(..), ["XINFO", "GROUPS", _]) => {
            ["XDEL", "XSETID", "MAXLEN", "MINID"].into_iter().any(follows)
        }
        // The refusal also aborts the transaction.
        (Valkey(..), ["MULTI"] | ["WATCH", ..]) => in_transaction,
        // The end is optional, and is checked after the unit.
        (Valkey(..), ["BITCOUNT", _, _] | ["BITCOUNT", _, _, "x", "WORD"]) => true,
        // `+` is the last id that was generated, even if the stream has no such entry.
        (Valkey(..), ["XREAD", .., "+"]) => true,
        // An invalid time is refused even if the key is missing.
        (Valkey(9, _), ["GETEX", _, "EX", "0" | "-1" | "x" | MAX]) => true,
        _ => false,
    }
}
