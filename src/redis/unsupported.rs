//! The Redis commands that raftkv leaves out, each with what to use instead.

use crate::redis::args::Word;
use crate::resp::Value;

const MEMBERS: &str = "Redis replication is not supported. Raft replicates the data: add a \
                       replica with kvnode --join, and see kvcli member";
const COPY: &str = "Redis replication is not supported. Copy the data with kvcli backup or kvcli \
                    export, and follow changes with kvcli watch";
const MIGRATE: &str = "MIGRATE is not supported. Move keys with DUMP and RESTORE, or with \
                       kvcli export and kvcli import";
const MODULES: &str = "modules are not supported. Use EVAL or FUNCTION for server-side code";

#[rustfmt::skip]
const ADVICE: &[(&str, &str)] = &[
    ("debug", "DEBUG is not supported. Use kvcli status, kvcli doctor or kvnode inspect"),
    ("failover", "Redis replication is not supported. Change the leader with RAFT TRANSFER"),
    ("migrate", MIGRATE),
    ("module", MODULES),
    ("psync", COPY),
    ("replconf", COPY),
    ("replicaof", MEMBERS),
    ("restore-asking", "moving slots is not supported. Use RESTORE"),
    ("shutdown", "SHUTDOWN is not supported. Send SIGTERM to kvnode, or use systemctl stop raftkv"),
    ("slaveof", MEMBERS),
    ("sync", COPY),
];

/// What to use instead, if raftkv leaves out the command of this name.
pub fn advice(name: &[u8]) -> Option<&'static str> {
    let is_named = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    let (_, advice) = ADVICE.iter().find(|(known, _)| is_named(known))?;
    Some(*advice)
}

/// The error for such a command. It begins like that for any unknown command, because libraries
/// detect features by that text. It omits the arguments, among which `MIGRATE` has a password.
pub fn error(args: &[impl Word]) -> Option<Value> {
    let name = args.first()?;
    let advice = advice(name)?;
    let name = name.escape_ascii();
    Some(Value::error(format!("ERR unknown command '{name}', because {advice}")))
}
