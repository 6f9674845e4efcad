//! The rows of the commands for how long keys stay.

use super::catalog::{Operand, Opt, Spec, duration, lease_id};
use crate::cli::parse::parser::{Arguments, Command};
use crate::kv::Life;

pub const EXPIRE: Spec = Spec {
    name: "expire",
    aliases: &[],
    usage: "expire KEY TIME | expire KEY --lease ID",
    summary: "let a key vanish after a time",
    details: "The time counts from now on, and replaces the one that the key had. The key may stay \
              a little longer, and never less; a new put without --ttl lets it stay again. With \
              --lease, it vanishes when that lease ends. If the key is missing, the answer is \
              (missing), and as a single command kvcli exits with 1.",
    examples: &["expire token 10m", "expire token --lease 812"],
    options: &[Opt::taking(
        "--lease",
        "ID",
        "let the key vanish with this lease",
    )],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let key = arguments.required("KEY")?;
        let life = match (arguments.operand(), life(arguments)?) {
            (Some(time), None) => Life::from(duration(&time, "TIME")?),
            (None, Some(life)) => life,
            (Some(_), Some(_)) => return Err("TIME and --lease: one is too many".into()),
            (None, None) => return Err("TIME is missing".into()),
        };
        Ok(Command::Expire { key, life })
    },
};

pub const PERSIST: Spec = Spec {
    name: "persist",
    aliases: &[],
    usage: "persist KEY",
    summary: "let a key stay until it is deleted",
    details: "Takes away what expire, put --ttl or put --lease has said.",
    examples: &["persist token"],
    options: &[],
    operands: &[Operand::Key],
    required: 1,
    repeats: false,
    build: |arguments| {
        let key = arguments.required("KEY")?;
        let life = Life::UntilDeleted;
        Ok(Command::Expire { key, life })
    },
};

pub const TTL: Spec = Spec {
    name: "ttl",
    aliases: &[],
    usage: "ttl KEY",
    summary: "show how long a key stays",
    details: "The answer is a time, such as 9.5s, or never, or lease:ID. Times are counted while \
              the cluster has a leader, so a key may stay longer, and never less.",
    examples: &["ttl token"],
    options: &[],
    operands: &[Operand::Key],
    required: 1,
    repeats: false,
    build: |arguments| {
        let key = arguments.required("KEY")?;
        Ok(Command::Ttl { key })
    },
};

/// How long the key stays that a command is about, as --ttl and --lease say; `None` without them.
pub(crate) fn life(arguments: &mut Arguments) -> Result<Option<Life>, String> {
    match (arguments.take("--ttl"), arguments.take("--lease")) {
        (Some(_), Some(_)) => Err("--ttl and --lease: one is too many".into()),
        (Some(ttl), None) => Ok(Some(duration(&ttl, "--ttl")?.into())),
        (None, Some(id)) => Ok(Some(Life::Lease(lease_id(&id)?))),
        (None, None) => Ok(None),
    }
}
