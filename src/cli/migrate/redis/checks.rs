//! What is checked and pointed out before a Redis source is read. Nothing here makes it fork.

use std::io;

use super::replies::{Answer, Tree};
use super::server::Server;
use crate::cli::migrate::sink::Report;
use crate::cli::output::format::size;

/// Covers the import's connections, and the statistics that Redis allocates for each new command.
const OVERHEAD_BYTES: u64 = 1 << 20;

/// Points out keys that the import leaves out, and a source that is short of memory.
pub fn note_surroundings(server: &Server, follows: bool, report: &Report) {
    let info = &server.info;
    for (other, _) in info.databases().filter(|(number, _)| *number != server.url.database) {
        report.note(&format!("database {other} has keys too: end the URL in /{other} for them"));
    }

    if server.is_shard() {
        report.note("this is one node of a Redis Cluster: import each primary");
        if server.slots.is_none() {
            report.note(
                "warning: the source refuses CLUSTER NODES, so moved slots go unnoticed, and \
                 --follow counts the keys of other shards as differences",
            );
        }
    }

    let mut needed = OVERHEAD_BYTES;
    if follows && info.field("repl_backlog_active") == "0" {
        needed = needed.saturating_add(info.number("repl_backlog_size").unwrap_or(0));
    }
    if info.number("maxmemory").is_some() && info.spare_bytes().is_some_and(|spare| spare < needed)
    {
        report.note(&format!(
            "warning: the source is close to its maxmemory, and may evict keys or refuse writes. \
             Raise that by {} for the import",
            size(needed)
        ));
    }
}

/// Why `--follow` would fail, if it would.
pub fn obstacle_to_following(server: &mut Server, report: &Report) -> io::Result<Option<String>> {
    if server.info.offset().is_none() {
        return Ok(Some("--follow needs the right to INFO".into()));
    }

    let mut refused = Vec::new();
    match probe_psync(server)? {
        Some(Err(why)) if !why.contains("not an integer") => refused.push(format!("PSYNC ({why})")),
        Some(_) => {}
        None => report.note("warning: PSYNC is not checked, because the source refuses MULTI"),
    }

    for command in ["REPLCONF capa eof", "SCAN 0 COUNT 1", "PTTL key"] {
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        // Rights are checked before a redirection. Those to keys are checked with the real keys.
        if let Err(why) = server.call(&words)?
            && !["MOVED ", "ASK ", "to access"].iter().any(|sign| why.contains(sign))
        {
            refused.push(format!("{} ({why})", words[0].escape_ascii()));
        }
    }

    Ok((!refused.is_empty()).then(|| {
        format!(
            "--follow needs commands that the source refuses: {}. Allow them, or stop the writers \
             and import without --follow",
            refused.join(", ")
        )
    }))
}

/// Sends a `PSYNC` that passes the checks of its name and rights, but starts no transfer. Returns
/// `None` if there is no safe way to do that.
fn probe_psync(server: &mut Server) -> io::Result<Option<Answer>> {
    const PSYNC: &[&[u8]] = &[b"PSYNC", b"?", b"no-offset"];
    let major = server.info.field("redis_version").split('.').next();
    if major.and_then(|digits| digits.parse::<u32>().ok()) >= Some(7) {
        // A replica without a link refuses any `PSYNC`, but only after those checks.
        return server.ask(|redis| {
            redis.queue(PSYNC);
            match Tree::read(redis) {
                Err(error) if error.to_string().starts_with("NOMASTERLINK") => {
                    Ok(Some(Ok(Tree::Null)))
                }
                answer => answer.map(Some),
            }
        });
    }

    // Older versions answer a bad offset with a transfer, but let a transaction queue the command.
    // Closing the connection discards the transaction.
    let answer = server.ask(|redis| {
        redis.queue(&[b"MULTI"]);
        if Tree::read(redis)?.is_err() {
            return Ok(None);
        }
        redis.queue(PSYNC);
        Tree::read(redis).map(Some)
    });
    server.disconnect();
    answer
}
