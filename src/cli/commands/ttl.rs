//! Syntax and help of `expire`, `persist` and `ttl`.

use super::database::DB;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::{duration, lease_id};
use crate::kv::Life;

pub const EXPIRE: Spec = Spec {
    name: "expire",
    usage: "expire KEY TIME | expire KEY --lease ID",
    summary: "set a key's TTL",
    details: "Replaces the TTL, counting from now. A missing key prints (missing) and exits with \
              1.",
    examples: &["expire token 10m"],
    options: &[Opt::taking("--lease", "ID", "attach the key to this lease"), DB],
    operands: &[Operand::Key, Operand::Value],
    required: 1,
    build: |arguments| {
        let key = arguments.required("KEY")?;
        let life = match (arguments.operand(), life(arguments)?) {
            (Some(time), None) => Life::from(duration(&time, "TIME")?),
            (None, Some(life)) => life,
            (Some(_), Some(_)) => return Err("TIME and --lease cannot be used together".into()),
            (None, None) => return Err("TIME is missing".into()),
        };
        Ok(Command::Expire { key, life })
    },
    ..Spec::BASE
};

pub const PERSIST: Spec = Spec {
    name: "persist",
    usage: "persist KEY",
    summary: "remove a key's TTL",
    details: "Also detaches the key from its lease.",
    examples: &["persist token"],
    options: &[DB],
    operands: &[Operand::Key],
    required: 1,
    build: |arguments| {
        Ok(Command::Expire { key: arguments.required("KEY")?, life: Life::UntilDeleted })
    },
    ..Spec::BASE
};

pub const TTL: Spec = Spec {
    name: "ttl",
    usage: "ttl KEY",
    summary: "show a key's remaining TTL",
    details: "Prints a duration such as 9.5s, never, or lease:ID. A TTL runs on while the \
              cluster is down. A lease counts only time with a leader.",
    examples: &["ttl token"],
    options: &[DB],
    operands: &[Operand::Key],
    required: 1,
    build: |arguments| Ok(Command::Ttl { key: arguments.required("KEY")? }),
    ..Spec::BASE
};

/// Parses `--ttl` or `--lease`; `None` if neither is given.
pub(crate) fn life(arguments: &mut Arguments) -> Result<Option<Life>, String> {
    match (arguments.take("--ttl"), arguments.take("--lease")) {
        (Some(_), Some(_)) => Err("--ttl and --lease cannot be used together".into()),
        (Some(ttl), None) => Ok(Some(duration(&ttl, "--ttl")?.into())),
        (None, Some(id)) => Ok(Some(Life::Lease(lease_id(&id)?))),
        (None, None) => Ok(None),
    }
}
