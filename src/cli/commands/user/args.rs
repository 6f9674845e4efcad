//! Syntax and help of `user`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::str::FromStr;

use bytes::Bytes;

use crate::cli::commands::database::DB_ONLY;
use crate::cli::parse::request::{Command, Credential, UserCommand};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::text;
use crate::users::{Change, Grant, LimitChange, Right};

pub const SPEC: Spec = Spec {
    name: "user",
    aliases: &["users"],
    usage: "user list|add|passwd|grant|revoke|limit|remove [NAME] [RIGHT [PREFIX]]",
    summary: "manage users and permissions",
    details: "Until the first user exists, anonymous clients have full access. The first user must \
              be an administrator; after that, all clients must log in. The right read allows \
              reading and watching keys with PREFIX, and write also allows writing; \"\" matches \
              all keys. Grants cover channels too. admin allows everything. backup allows only \
              taking backups, which hold every key and all password hashes; neither can be granted \
              with --db. revoke exits with 1 if another grant still gives that access. Changes \
              apply immediately, even to open connections. list and passwd cover other users only \
              for an administrator. A new password comes from --new-password-file, \
              RAFTKV_NEW_PASSWORD or a prompt; only its hash is sent. limit gives a user's writes \
              and scripts at most a share of the cluster's time, or bounds its connections at each \
              node. A share of 0% suspends the user, and none lifts a limit.",
    examples: &[
        "user add root --admin",
        "user add ann --read config/ --write jobs/",
        "user grant ann write config/",
        "user limit ann --share 20% --connections 100",
    ],
    options: &[
        DB_ONLY,
        Opt::flag("--admin", "add: grant full access"),
        Opt::flag("--backup", "add: allow taking backups"),
        Opt::repeated("--read", "PREFIX", "add: grant read access"),
        Opt::repeated("--write", "PREFIX", "add: grant read and write access"),
        Opt::flag("--certificate", "add, passwd: log in by client certificate"),
        Opt::taking(
            "--new-password-file",
            "FILE",
            "add, passwd: password file; - is standard input",
        ),
        Opt::taking("--share", "P%", "limit: from 0% to 100%, or none"),
        Opt::taking("--connections", "N", "limit: at each node, or none"),
    ],
    operands: &[Operand::OneOf(SUBCOMMANDS), Operand::Value, Operand::OneOf(RIGHTS), Operand::Key],
    required: 1,
    build,
    ..Spec::BASE
};

const SUBCOMMANDS: &[&str] = &["list", "add", "passwd", "grant", "revoke", "limit", "remove"];
const RIGHTS: &[&str] = &["admin", "backup", "read", "write"];

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    let word = arguments.required("the subcommand")?;
    let name = arguments.operand();
    let name = name.as_deref().map(|name| text(name, "NAME"));
    let name = name.transpose()?.map(String::from);

    let granted = options(arguments);
    if !granted.is_empty() && *word != *b"add" {
        return Err("--admin, --backup, --read and --write are for add only".into());
    }

    let proof = proof(arguments)?;
    if proof.is_some() && !matches!(&*word, b"add" | b"passwd") {
        return Err("--certificate and --new-password-file are for add and passwd only".into());
    }
    let proof = proof.unwrap_or(Credential::Password(None));

    let share = limit(arguments, "--share", "%", "a whole percentage from 0% to 100%")?;
    let connections = limit(arguments, "--connections", "", "a number")?;
    match (*word == *b"limit", share.is_some() || connections.is_some()) {
        (true, false) => return Err("limit needs --share or --connections".into()),
        (false, true) => return Err("--share and --connections are for limit only".into()),
        _ => {}
    }

    let right = arguments.operand();
    if right.is_some() && !matches!(&*word, b"grant" | b"revoke") {
        return Err("unexpected argument after NAME".into());
    }

    let required_name = || name.clone().ok_or("NAME is missing");
    Ok(Command::User(match &*word {
        b"list" if name.is_some() => return Err("user list takes no arguments".into()),
        b"list" => UserCommand::List,
        b"add" => UserCommand::Add { name: required_name()?, grants: granted, proof },
        b"passwd" => UserCommand::Password { name, proof },
        b"grant" | b"revoke" => {
            let name = required_name()?;
            let grant = grant(right, arguments.operand())?;
            UserCommand::Change(match &*word {
                b"grant" => Change::Grant { name, grant },
                _ => Change::Revoke { name, grant },
            })
        }
        b"limit" => {
            let change = LimitChange { name: required_name()?, share, connections };
            change.check()?;
            UserCommand::Limit(change)
        }
        b"remove" => UserCommand::Change(Change::Remove { name: required_name()? }),
        _ => {
            let words = SUBCOMMANDS.join(", ");
            return Err(format!("user has no such subcommand; expected one of {words}"));
        }
    }))
}

/// The permissions from `--admin`, `--backup`, `--read` and `--write`.
fn options(arguments: &mut Arguments) -> Vec<Grant> {
    let mut all = Vec::new();
    if arguments.flag("--admin") {
        all.push(Grant { right: Right::Admin, prefix: Bytes::new() });
    }
    if arguments.flag("--backup") {
        all.push(Grant::backup());
    }
    for (option, right) in [("--read", Right::Read), ("--write", Right::Write)] {
        let prefixes = arguments.take_all(option).into_iter();
        all.extend(prefixes.map(|prefix| Grant { right, prefix }));
    }
    all
}

/// The value of a limit's option, as in [`LimitChange`]. The `unit` may be left out.
fn limit<N: FromStr>(
    arguments: &mut Arguments,
    option: &str,
    unit: &str,
    expected: &str,
) -> Result<Option<Option<N>>, String> {
    let parse = |value: Bytes| match text(&value, option)? {
        "none" => Ok(None),
        value => match value.strip_suffix(unit).unwrap_or(value).parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(format!("{option} takes {expected}, or none")),
        },
    };
    arguments.take(option).map(parse).transpose()
}

fn proof(arguments: &mut Arguments) -> Result<Option<Credential>, String> {
    let file = arguments.take("--new-password-file");
    match (arguments.flag("--certificate"), file) {
        (true, Some(_)) => {
            Err("--certificate and --new-password-file cannot be used together".into())
        }
        (true, None) => Ok(Some(Credential::Certificate)),
        (false, file) => {
            Ok(file.map(|file| Credential::Password(Some(OsStr::from_bytes(&file).into()))))
        }
    }
}

fn grant(right: Option<Bytes>, prefix: Option<Bytes>) -> Result<Grant, String> {
    let right =
        right.ok_or("the permission is missing: admin, backup, read PREFIX or write PREFIX")?;
    let right = match (&*right, &prefix) {
        (b"admin", None) => Right::Admin,
        (b"admin", Some(_)) => return Err("admin takes no PREFIX: it covers all keys".into()),
        (b"backup", None) => return Ok(Grant::backup()),
        (b"backup", Some(_)) => return Err("backup takes no PREFIX: it covers all keys".into()),
        (b"read" | b"write", None) => {
            return Err("PREFIX is missing: name one, such as config/. \"\" means all keys".into());
        }
        (b"read", _) => Right::Read,
        (b"write", _) => Right::Write,
        _ => {
            let rights = RIGHTS.join(", ");
            return Err(format!("unknown permission; expected one of {rights}"));
        }
    };
    Ok(Grant { right, prefix: prefix.unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parse::invocation::Invocation;

    fn parsed(line: &str) -> Result<Command, String> {
        match Invocation::parse_line(line.as_bytes()) {
            Ok(request) => Ok(request.unwrap().command),
            Err(error) => Err(error.to_string()),
        }
    }

    fn grant(right: Right, prefix: &'static str) -> Grant {
        let prefix = prefix.into();
        Grant { right, prefix }
    }

    #[test]
    fn each_subcommand_parses_to_its_change() {
        let name = || "ann".to_string();
        let add = |grants: &[Grant], proof| UserCommand::Add {
            name: name(),
            grants: grants.to_vec(),
            proof,
        };
        let change = UserCommand::Change;
        let limit = |share, connections| {
            UserCommand::Limit(LimitChange { name: name(), share, connections })
        };
        let asked = || Credential::Password(None);
        let table = [
            ("list", UserCommand::List),
            (
                "add ann --admin --certificate",
                add(&[grant(Right::Admin, "")], Credential::Certificate),
            ),
            (
                "add ann --read a/ --write b/ --read ''",
                add(
                    &[grant(Right::Read, "a/"), grant(Right::Read, ""), grant(Right::Write, "b/")],
                    asked(),
                ),
            ),
            ("passwd", UserCommand::Password { name: None, proof: asked() }),
            (
                "passwd ann --new-password-file -",
                UserCommand::Password {
                    name: Some(name()),
                    proof: Credential::Password(Some("-".into())),
                },
            ),
            (
                "grant ann admin",
                UserCommand::Change(Change::Grant { name: name(), grant: grant(Right::Admin, "") }),
            ),
            (
                "revoke ann write a/",
                UserCommand::Change(Change::Revoke {
                    name: name(),
                    grant: grant(Right::Write, "a/"),
                }),
            ),
            ("limit ann --share 20%", limit(Some(Some(20)), None)),
            ("limit ann --share 0 --connections none", limit(Some(Some(0)), Some(None))),
            ("limit ann --connections 5 --share none", limit(Some(None), Some(Some(5)))),
            ("remove ann", change(Change::Remove { name: name() })),
        ];
        for (words, command) in table.map(|(words, it)| (words, Command::User(it))) {
            assert_eq!(parsed(&format!("user {words}")), Ok(command), "{words}");
        }
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let table = [
            ("", "requires an argument"),
            ("frob", "no such subcommand; expected one of list, add"),
            ("list ann", "takes no arguments"),
            ("add", "NAME is missing"),
            ("add ann secret", "unexpected argument after NAME"),
            ("grant ann", "the permission is missing"),
            ("grant ann read", "PREFIX is missing"),
            ("grant ann admin a/", "admin takes no PREFIX"),
            ("grant ann backup a/", "backup takes no PREFIX"),
            ("grant ann fly a/", "unknown permission; expected"),
            ("grant ann read a/ --admin", "are for add only"),
            ("limit ann", "needs --share or --connections"),
            ("limit --share 5%", "NAME is missing"),
            ("limit ann --share 0.2", "takes a whole percentage"),
            ("limit ann --share 101%", "from 0% to 100%"),
            ("limit ann --connections 0", "suspend the user with a share of 0%"),
            ("add ann --share 5%", "for limit only"),
            ("remove ann --certificate", "for add and passwd only"),
            ("passwd --certificate --new-password-file f", "cannot be used together"),
        ];
        for (words, part) in table {
            let error = parsed(&format!("user {words}")).unwrap_err();
            assert!(error.contains(part), "{words}: {error}");
        }
    }
}
