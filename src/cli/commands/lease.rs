//! The command `lease`: makes leases, keeps them alive, ends and shows them.

use std::time::Duration;

use bytes::Bytes;
use comfy_table::{Table, presets};
use serde_json::{Value, json};

use super::catalog::{Operand, Opt, Spec, duration, lease_id};
use crate::cli::dispatch::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Forms, text};
use crate::cli::parse::parser::{Arguments, Command};
use crate::cli::parse::{duration, lexer};
use crate::client::{Clerk, Error};
use crate::kv::{Lease, LeaseId};

/// What to do with leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Make a lease that ends after this time.
    Grant(Duration),
    /// Renew a lease again and again, or once.
    Keep {
        /// The lease.
        lease: LeaseId,
        /// Whether to renew it only once.
        once: bool,
    },
    /// End a lease and remove its keys.
    Revoke(LeaseId),
    /// Show all leases.
    List,
    /// Show a lease with its keys.
    Show(LeaseId),
}

/// The row of the catalogue.
pub const SPEC: Spec = Spec {
    name: "lease",
    aliases: &["leases"],
    usage: "lease grant|keep|revoke|list|show [TIME|ID]",
    summary: "let keys vanish together",
    details: "grant makes a lease that ends after TIME, and answers its ID, for put --lease. keep \
              renews it until Ctrl-C, and with --once a single time; the answer is the time that \
              it lasts. revoke ends it now, and answers how many keys vanished with it. When a \
              lease ends, all its keys vanish at one moment. If there is no such lease, or if keep \
              loses it, kvcli exits with 1.",
    examples: &[
        "lease grant 30s",
        "lease keep 812",
        "lease revoke 812",
        "lease list",
        "lease show 812",
    ],
    options: &[Opt::flag("--once", "keep: renew the lease once")],
    operands: &[Operand::OneOf(WORDS), Operand::Value],
    required: 1,
    repeats: false,
    build,
};

const WORDS: &[&str] = &["grant", "keep", "revoke", "list", "show"];

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    let word = arguments.required("the word after lease")?;
    let (once, operand) = (arguments.flag("--once"), arguments.operand());
    if once && *word != *b"keep" {
        return Err("--once is for keep only".into());
    }
    let id = || lease_id(operand.as_ref().ok_or("the ID of the lease is missing")?);
    Ok(Command::Lease(match &*word {
        b"grant" => {
            let ttl = operand.ok_or("TIME is missing: how long the lease lasts")?;
            Order::Grant(duration(&ttl, "TIME")?)
        }
        b"keep" => Order::Keep { lease: id()?, once },
        b"revoke" => Order::Revoke(id()?),
        b"show" => Order::Show(id()?),
        b"list" if operand.is_some() => return Err("lease list takes nothing more".into()),
        b"list" => Order::List,
        other => {
            let (other, words) = (lexer::word(other), WORDS.join(", "));
            return Err(format!("lease knows no word {other}; there are {words}"));
        }
    }))
}

/// The answer to one of the orders.
#[derive(Debug)]
pub enum Told {
    /// The id of the lease that was made.
    Granted(LeaseId),
    /// How long the lease lasts again.
    Renewed(Duration),
    /// How many keys have vanished with the lease.
    Revoked(u64),
    /// The leases.
    Leases(Vec<Lease>),
    /// A lease with its keys.
    Lease(Lease, Vec<Bytes>),
}

/// Carries out an order, but for what comes behind the first renewal of [`Order::Keep`].
///
/// # Errors
/// [`Error::No`] if there is no such lease.
pub fn execute(clerk: &Clerk, order: Order) -> Result<Told, Error> {
    Ok(match order {
        Order::Grant(ttl) => Told::Granted(clerk.grant(ttl)?),
        Order::Keep { lease, .. } => Told::Renewed(clerk.renew(lease)?),
        Order::Revoke(lease) => Told::Revoked(clerk.revoke(lease)?),
        Order::List => Told::Leases(clerk.leases()?),
        Order::Show(id) => {
            let keys = clerk.lease_keys(id)?;
            // It may have ended since its keys were read. Then it had no time left.
            let lease = clerk.find_lease(id)?.unwrap_or(Lease {
                id,
                ttl_ms: 0,
                left_ms: 0,
                keys: keys.len() as u64,
            });
            Told::Lease(lease, keys)
        }
    })
}

/// How long `lease keep` may take to notice that somebody has ended the lease.
const NOTICE: Duration = Duration::from_millis(100);

/// Renews a lease again and again. Returns why that ends: [`Failure::Interrupted`] on Ctrl-C, and
/// else that the lease is lost. If the cluster cannot be reached, this ends before the lease does.
pub fn keep(clerk: &Clerk, lease: LeaseId, interrupt: &Interrupt) -> Failure {
    let kept = match clerk.keep_alive(lease) {
        Ok(kept) => kept,
        Err(error) => return error.into(),
    };
    while kept.is_held() {
        if interrupt.wait(NOTICE.min(kept.left())) {
            kept.leave();
            return Failure::Interrupted;
        }
    }
    kept.leave();
    Failure::Unfinished {
        sentence: format!("lease {lease} is lost: it has ended, or could not be renewed in time"),
        code: exit::NO,
    }
}

impl Forms for Told {
    fn raw(&self) -> Vec<String> {
        match self {
            Told::Granted(id) => vec![id.to_string()],
            Told::Renewed(ttl) => vec![duration::shown(*ttl)],
            Told::Revoked(keys) => vec![keys.to_string()],
            Told::Leases(leases) if leases.is_empty() => vec!["(empty)".into()],
            Told::Leases(leases) => leases.iter().map(line).collect(),
            Told::Lease(lease, keys) => {
                let keys = keys.iter().map(|key| lexer::word(key).into_owned());
                std::iter::once(line(lease)).chain(keys).collect()
            }
        }
    }

    fn json(&self) -> Value {
        match self {
            Told::Granted(id) => json!({"lease": id}),
            Told::Renewed(ttl) => json!({"ttl_ms": ttl.as_millis() as u64}),
            Told::Revoked(keys) => json!({"keys": keys}),
            Told::Leases(leases) => {
                json!({"leases": leases.iter().map(object).collect::<Vec<_>>()})
            }
            Told::Lease(lease, keys) => {
                let mut answer = object(lease);
                answer["keys"] = keys.iter().map(|key| text(key)).collect();
                answer
            }
        }
    }

    fn table(&self) -> String {
        match self {
            Told::Granted(id) => format!("lease {id}"),
            Told::Renewed(ttl) => format!("lasts for {}", duration::shown(*ttl)),
            Told::Revoked(keys) => format!("ended, {keys} keys removed"),
            Told::Leases(leases) if leases.is_empty() => "(empty)".into(),
            Told::Leases(leases) => {
                let mut table = Table::new();
                table.load_style(presets::UTF8_FULL_CONDENSED);
                table.set_header(["id", "lasts", "left", "keys"]);
                for lease in leases {
                    let [lasts, left] = times(lease);
                    table.add_row([lease.id.to_string(), lasts, left, lease.keys.to_string()]);
                }
                table.to_string()
            }
            Told::Lease(lease, keys) => {
                let [lasts, left] = times(lease);
                let mut lines = vec![format!("lasts {lasts}, {left} left, {} keys", lease.keys)];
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

/// How long the lease lasts as a whole, and how long from now on.
fn times(lease: &Lease) -> [String; 2] {
    [lease.ttl_ms, lease.left_ms].map(|ms| duration::shown(Duration::from_millis(ms)))
}
