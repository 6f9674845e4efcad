//! `kvcli lease`: grants, renews, revokes and lists leases.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::database::DB_0;
use crate::cli::error::{Failure, UsageError};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::new_table;
use crate::cli::parse::request::{Command, LeaseCommand};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::{duration, lease_id};
use crate::cli::parse::{duration, lexer};
use crate::client::{Clerk, Error};
use crate::kv::{Lease, LeaseId};
use crate::util::plural::counted;
use crate::wire::json::text;

pub const SPEC: Spec = Spec {
    name: "lease",
    aliases: &["leases"],
    usage: "lease grant|keep|revoke|list|show [TIME|ID]",
    summary: "manage leases",
    details: "grant TIME prints the ID of a new lease, for put --lease. keep renews it until \
              Ctrl-C and prints its TTL. revoke prints the number of keys deleted. When a lease \
              expires or is revoked, its keys are deleted atomically. Exits with 1 if the lease \
              does not exist or keep loses it.",
    examples: &["lease grant 30s", "lease keep 812"],
    options: &[Opt::flag("--once", "keep: renew the lease once"), DB_0],
    operands: &[Operand::OneOf(SUBCOMMANDS), Operand::Value],
    required: 1,
    build,
    ..Spec::BASE
};

const SUBCOMMANDS: &[&str] = &["grant", "keep", "revoke", "list", "show"];

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    let word = arguments.required("the subcommand")?;
    let once = arguments.flag("--once");
    let operand = arguments.operand();
    if once && *word != *b"keep" {
        return Err("--once is for keep only".into());
    }

    let id = || lease_id(operand.as_ref().ok_or("the lease ID is missing")?);
    Ok(Command::Lease(match &*word {
        b"grant" => {
            let ttl = operand.ok_or("TIME is missing: the TTL of the lease")?;
            LeaseCommand::Grant(duration(&ttl, "TIME")?)
        }
        b"keep" => LeaseCommand::Keep { lease: id()?, once },
        b"revoke" => LeaseCommand::Revoke(id()?),
        b"show" => LeaseCommand::Show(id()?),
        b"list" if operand.is_some() => return Err("lease list takes no arguments".into()),
        b"list" => LeaseCommand::List,
        _ => {
            let words = SUBCOMMANDS.join(", ");
            return Err(format!("lease has no such subcommand; expected one of {words}"));
        }
    }))
}

/// Refuses a decimal ID that also names a lease in hexadecimal, as `etcdctl` prints it. The command
/// would otherwise act on another client's lease.
pub(crate) fn check_unambiguous(clerk: &Clerk, ids: &[(LeaseId, LeaseId)]) -> Result<(), Failure> {
    for (decimal, hex) in ids {
        // A user who may not list leases can still use its own.
        let found = match clerk.find_lease(*hex) {
            Err(Error::Denied { .. }) => None,
            found => found?,
        };
        if found.is_some() {
            return Err(UsageError(format!(
                "the lease ID {decimal:016} is ambiguous: write {hex:#x} for the ID that etcdctl \
                 prints, or {decimal:#x} for the decimal number {decimal}"
            ))
            .into());
        }
    }
    Ok(())
}

/// The result of a `lease` subcommand.
#[derive(Debug)]
pub enum LeaseReply {
    Granted(LeaseId),
    /// The TTL after the renewal.
    Renewed(Duration),
    /// The number of keys deleted with the lease.
    Revoked(u64),
    Leases(Vec<Lease>),
    /// A lease with its keys.
    Lease(Lease, Vec<Bytes>),
}

/// Runs a subcommand. For `keep`, this is only the first renewal.
///
/// # Errors
/// [`Error::No`] if there is no such lease.
pub fn execute(clerk: &Clerk, subcommand: LeaseCommand) -> Result<LeaseReply, Error> {
    Ok(match subcommand {
        LeaseCommand::Grant(ttl) => LeaseReply::Granted(clerk.grant(ttl)?),
        LeaseCommand::Keep { lease, .. } => LeaseReply::Renewed(clerk.renew(lease)?),
        LeaseCommand::Revoke(lease) => LeaseReply::Revoked(clerk.revoke(lease)?),
        LeaseCommand::List => LeaseReply::Leases(clerk.leases()?),
        LeaseCommand::Show(id) => {
            let keys = clerk.lease_keys(id)?;
            // The lease may have expired since its keys were read.
            let lease = clerk.find_lease(id)?.unwrap_or(Lease {
                id,
                ttl_ms: 0,
                left_ms: 0,
                keys: keys.len() as u64,
            });
            LeaseReply::Lease(lease, keys)
        }
    })
}

/// How often `lease keep` checks whether the lease is lost.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Renews a lease until Ctrl-C or until it is lost, and returns the reason. If the cluster is
/// unreachable, this returns before the lease expires.
pub fn keep(clerk: &Clerk, lease: LeaseId, interrupt: &Interrupt) -> Failure {
    let kept = match clerk.keep_alive(lease) {
        Ok(kept) => kept,
        Err(error) => return error.into(),
    };

    while kept.is_held() {
        if interrupt.wait(POLL_INTERVAL.min(kept.left())) {
            kept.leave();
            return Failure::Interrupted;
        }
    }
    kept.leave();
    Failure::no(format!(
        "lease {lease} is lost: it expired, was revoked, or could not be renewed in time"
    ))
}

impl Forms for LeaseReply {
    fn raw(&self) -> Vec<String> {
        match self {
            LeaseReply::Granted(id) => vec![id.to_string()],
            LeaseReply::Renewed(ttl) => vec![duration::shown(*ttl)],
            LeaseReply::Revoked(keys) => vec![keys.to_string()],
            LeaseReply::Leases(leases) if leases.is_empty() => vec!["(empty)".into()],
            LeaseReply::Leases(leases) => leases.iter().map(line).collect(),
            LeaseReply::Lease(lease, keys) => {
                let keys = keys.iter().map(|key| lexer::word(key).into_owned());
                std::iter::once(line(lease)).chain(keys).collect()
            }
        }
    }

    fn json(&self) -> Value {
        match self {
            LeaseReply::Granted(id) => json!({"lease": id}),
            LeaseReply::Renewed(ttl) => json!({"ttl_ms": ttl.as_millis() as u64}),
            LeaseReply::Revoked(keys) => json!({"keys": keys}),
            LeaseReply::Leases(leases) => {
                json!({"leases": leases.iter().map(object).collect::<Vec<_>>()})
            }
            LeaseReply::Lease(lease, keys) => {
                let mut answer = object(lease);
                answer["keys"] = keys.iter().map(|key| text(key)).collect();
                answer
            }
        }
    }

    fn table(&self) -> String {
        match self {
            LeaseReply::Granted(id) => format!("lease {id}"),
            LeaseReply::Renewed(ttl) => format!("renewed, TTL {}", duration::shown(*ttl)),
            LeaseReply::Revoked(keys) => {
                format!("revoked, {} removed", counted(keys, "key", "keys"))
            }
            LeaseReply::Leases(leases) if leases.is_empty() => "(empty)".into(),
            LeaseReply::Leases(leases) => {
                let mut table = new_table();
                table.set_header(["id", "ttl", "remaining", "keys"]);
                for lease in leases {
                    let [ttl, left] = times(lease);
                    table.add_row([lease.id.to_string(), ttl, left, lease.keys.to_string()]);
                }
                table.to_string()
            }
            LeaseReply::Lease(lease, keys) => {
                let [ttl, left] = times(lease);
                let count = counted(lease.keys, "key", "keys");
                let mut lines = vec![format!("TTL {ttl}, {left} left, {count}")];
                lines.extend(keys.iter().map(|key| lexer::word(key).into_owned()));
                lines.join("\n")
            }
        }
    }
}

fn line(lease: &Lease) -> String {
    let [lasts, left] = times(lease);
    let Lease { id, keys, .. } = lease;
    format!("id={id} lasts={lasts} left={left} keys={keys}")
}

fn object(lease: &Lease) -> Value {
    json!({
        "id": lease.id,
        "ttl_ms": lease.ttl_ms,
        "left_ms": lease.left_ms,
        "keys": lease.keys,
    })
}

/// The granted and the remaining TTL.
fn times(lease: &Lease) -> [String; 2] {
    [lease.ttl_ms, lease.left_ms].map(|ms| duration::shown(Duration::from_millis(ms)))
}
