//! `kvcli user`: manages users and permissions. `args` parses the command; `list` formats users.

pub mod args;
pub mod list;

use std::path::Path;

use crate::cli::error::{Failure, tell, warn};
use crate::cli::login;
use crate::cli::output::Answer;
use crate::cli::parse::lexer;
use crate::cli::parse::request::{Credential, UserCommand};
use crate::client::{Clerk, Error, settings};
use crate::kv::DatabaseOp;
use crate::users::{Change, Grant, Right, User, hash};
use list::Rights;

/// The grants that a command gives or revokes.
pub(crate) fn grants(command: &UserCommand) -> &[Grant] {
    match command {
        UserCommand::Add { grants, .. } => grants,
        UserCommand::Change(change) => change.grants(),
        UserCommand::List | UserCommand::Password { .. } | UserCommand::Limit(_) => &[],
    }
}

/// No database can limit `admin` or `backup`.
pub(crate) fn can_be_limited(grant: &Grant) -> bool {
    grant.right != Right::Admin
}

/// Runs a subcommand for a `database`, or for all. `is_named`: the command's own `--db` chose it.
/// If `is_piped`, standard input carries commands and cannot supply a password.
pub(crate) fn run(
    clerk: &Clerk,
    command: &UserCommand,
    database: Option<u8>,
    is_named: bool,
    is_piped: bool,
) -> Result<Answer, Failure> {
    let UserCommand::Change(Change::Revoke { name, grant }) = command else {
        return execute(clerk, command, database, is_piped);
    };

    // Read first: administrators who revoke their own right cannot list users afterwards.
    let mut held = held_by(clerk, name)?;
    let database = database.filter(|_| can_be_limited(grant));
    let holds_in = |database| held.contains(&(database, grant.clone()));
    // A script that passes `--db` to all its commands must be able to revoke a grant that holds in
    // all databases: a failure would leave the user's access.
    let is_widened = !is_named && !holds_in(database) && holds_in(None);
    let scope = database.filter(|_| !is_widened);

    let answer = execute(clerk, command, scope, is_piped)?;
    if is_widened {
        warn(&format!(
            "\"{name}\" had this grant in all databases, and has lost it in all of them"
        ));
    }

    held.retain(|(place, other)| {
        let is_revoked = *place == scope && other == grant;
        let is_elsewhere = place.is_some() && database.is_some() && *place != database;
        !is_revoked && !is_elsewhere && includes(other, grant)
    });
    if held.is_empty() {
        return Ok(answer);
    }
    let commands = Vec::from_iter(held.iter().map(|held| revocation(name, held))).join("; ");
    Err(Failure::no(format!(
        "the grant is revoked, but \"{name}\" keeps this access through others. To revoke all \
         that those give, run in a kvcli without --db and select: {commands}"
    )))
}

/// A grant, and the database to which it is limited.
type Held = (Option<u8>, Grant);

fn held_by(clerk: &Clerk, name: &str) -> Result<Vec<Held>, Failure> {
    let Some(user) = clerk.users()?.into_iter().find(|user| user.name == name) else {
        return Ok(Vec::new());
    };
    let limited = clerk.database_grants()?.remove(&user.id).unwrap_or_default();
    let limited = limited.into_iter().map(|scoped| (Some(scoped.database), scoped.grant));
    Ok(user.grants.into_iter().map(|grant| (None, grant)).chain(limited).collect())
}

/// Whether `wide` allows all that `narrow` does.
fn includes(wide: &Grant, narrow: &Grant) -> bool {
    match (wide.key_prefix(), narrow.key_prefix()) {
        (Some(start), Some(prefix)) => wide.right >= narrow.right && prefix.starts_with(start),
        _ => wide.is_admin(),
    }
}

/// The command that revokes a grant.
fn revocation(name: &str, (database, grant): &Held) -> String {
    let mut command =
        format!("user revoke {} {}", lexer::word(name.as_bytes()), grant.right_name());
    if let Some(prefix) = grant.key_prefix() {
        command += &format!(" {}", lexer::word(prefix));
    }
    if let Some(number) = database {
        command += &format!(" --db {number}");
    }
    command
}

/// With a `database`, each grant that can be limited holds only there.
fn execute(
    clerk: &Clerk,
    command: &UserCommand,
    database: Option<u8>,
    is_piped: bool,
) -> Result<Answer, Failure> {
    let change = match command {
        UserCommand::List => {
            let rights = Rights {
                users: clerk.users()?,
                database_grants: clerk.database_grants()?,
                limits: clerk.user_limits()?,
                has_tls: clerk.options().tls.is_some(),
            };
            return Ok(Answer::Of(std::rc::Rc::new(rights)));
        }
        UserCommand::Add { name, grants, proof } => {
            let users = clerk.users()?;
            if users.iter().any(|user| user.name == *name) {
                return Err(Failure::no(format!("user \"{name}\" already exists")));
            }
            if name.contains(':') && *proof != Credential::Certificate {
                warn(
                    "what follows the colon is part of the name, and not the password as in \
                     etcdctl",
                );
            }
            if users.is_empty() {
                check_first_user(clerk, name, grants, proof)?;
            }

            let grants = grants.clone();
            Change::Add { name: name.clone(), password: hashed(name, proof, is_piped)?, grants }
        }
        UserCommand::Password { name, proof } => {
            let name = name.clone().or_else(|| own_name(clerk));
            let name = name
                .ok_or_else(|| Failure::Input("NAME is missing: you are not logged in".into()))?;

            let has_name = |user: &User| user.name == name;
            if !clerk.users()?.iter().any(has_name) {
                // The operand may be the new password.
                return Err(Failure::no("NAME is no user whose password you may change"));
            }

            let password = hashed(&name, proof, is_piped)?;
            Change::Password { name, password }
        }
        UserCommand::Limit(change) => return concluded(clerk.limit_user(change), &change.name),
        UserCommand::Change(change) => change.clone(),
    };

    let name = change.name().to_string();
    let changed = match database.filter(|_| change.grants().iter().any(can_be_limited)) {
        Some(number) => clerk.administer(number, &DatabaseOp::ChangeUsers(change)),
        None => clerk.change_user(change),
    };
    concluded(changed, &name)
}

fn concluded(changed: Result<(), Error>, name: &str) -> Result<Answer, Failure> {
    changed.map(|()| Answer::Done).map_err(|mut error| {
        if let Error::No { reason, .. } = &mut error {
            *reason = reason.replace(name, &settings::shown_name(name));
        }
        error.into()
    })
}

/// A reminder to log in again, for users who changed their own password.
pub fn note(clerk: &Clerk, command: &UserCommand) -> Option<String> {
    let UserCommand::Password { name, .. } = command else {
        return None;
    };
    let own = own_name(clerk)?;
    name.as_ref().is_none_or(|name| *name == own).then(|| {
        "restart kvcli and log in again: this session cannot reconnect with the old password".into()
    })
}

fn own_name(clerk: &Clerk) -> Option<String> {
    let login = clerk.options().login.as_ref();
    login.map(|login| login.user.clone())
}

/// Refuses a first user that would lock everyone out, and warns that it enables authentication.
fn check_first_user(
    clerk: &Clerk,
    name: &str,
    grants: &[Grant],
    proof: &Credential,
) -> Result<(), Failure> {
    if !grants.iter().any(Grant::is_admin) {
        return Err(Failure::no(
            "there are no users yet, and the first one must be an administrator: run user add \
             admin --admin, and log in as admin to add the others",
        ));
    }

    let tls = clerk.options().tls.as_ref();
    let files = tls.and_then(|tls| tls.settings());
    let has_certificate = files.is_some_and(|files| files.own.is_some());
    if *proof == Credential::Certificate && !has_certificate {
        return Err(Failure::no(
            "the first user would be locked out without a matching certificate: pass one with \
             --tls-cert, or give the user a password",
        ));
    }

    let name = settings::shown_name(name);
    tell(&format!("\"{name}\" is the first user: all clients must now log in"));
    Ok(())
}

/// The password hash to store; empty for certificate authentication.
fn hashed(name: &str, proof: &Credential, is_piped: bool) -> Result<String, Failure> {
    let Credential::Password(file) = proof else {
        return Ok(String::new());
    };
    if is_piped && file.as_deref() == Some(Path::new("-")) {
        return Err(Failure::Input(
            "--new-password-file - works for a single command only: here, commands come from \
             standard input"
                .into(),
        ));
    }

    let given = settings::password(file.as_deref(), "--new-password-file", "RAFTKV_NEW_PASSWORD");
    let password = match given.map_err(Failure::Input)? {
        Some(password) => password,
        None => ask_twice(name)?,
    };

    if name.ends_with(&format!(":{password}")) {
        let why = "the name contains the password, and names are logged: omit :PASSWORD";
        return Err(Failure::Input(why.into()));
    }
    hash(&password).map_err(Failure::Input)
}

fn ask_twice(name: &str) -> Result<String, Failure> {
    let missing = || {
        Failure::Input(
            "the new password is missing: give --new-password-file, or set RAFTKV_NEW_PASSWORD"
                .into(),
        )
    };

    let name = settings::shown_name(name);
    let password = login::ask(&format!("New password of {name}: "))?.ok_or_else(missing)?;
    let again = login::ask("Enter it again: ")?.ok_or_else(missing)?;
    if password == again {
        Ok(password)
    } else {
        Err(Failure::Input("the passwords do not match: try again".into()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;
    use crate::cli::error::exit;
    use crate::client::{Answered, CallError, Options, Stop, Transport};
    use crate::kv::{Kv, Limits};
    use crate::machine::{At, StateMachine};
    use crate::raft::Index;
    use crate::users::Principal;
    use crate::wire::client::{self as wire, Ask};
    use crate::wire::codec;

    /// A store and its last index. Every request has all rights.
    struct Trusting(Mutex<(Kv, Index)>);

    impl Transport for Trusting {
        fn call(
            &self,
            _: &str,
            ask: &Ask,
            _: Index,
            _: Duration,
            _: &Stop,
        ) -> Result<Answered, CallError> {
            let (kv, index) = &mut *self.0.lock();
            let reply = match ask {
                Ask::Submit(command) => {
                    *index += 1;
                    let at = At { index: *index, time_ms: 0 };
                    kv.apply(at, &Principal::Node.with_header(command))
                }
                Ask::Query(query) => kv.query(0, &Principal::Node.with_header(query)),
                other => panic!("{other:?}"),
            };
            Ok(wire::Answer::Reply(codec::to_bytes(&reply)).into())
        }
    }

    /// A client of a store in which `ann` has these grants.
    fn clerk_with(held: &[Held]) -> Clerk {
        let mut kv = Kv::new(Limits::default());
        kv.apply(At { index: 1, time_ms: 0 }, &Kv::raise(kv.newest_level()).unwrap());
        let transport: Arc<dyn Transport> = Arc::new(Trusting(Mutex::new((kv, 1))));
        let clerk = Clerk::over(transport, ["one:1"], Options::default()).unwrap();

        let admin = Grant { right: Right::Admin, prefix: "".into() };
        for (name, grants) in [("root", vec![admin]), ("ann", Vec::new())] {
            let add = Change::Add { name: name.into(), password: String::new(), grants };
            clerk.change_user(add).unwrap();
        }
        for (database, grant) in held {
            let change = Change::Grant { name: "ann".into(), grant: grant.clone() };
            assert!(execute(&clerk, &UserCommand::Change(change), *database, false).is_ok());
        }
        clerk
    }

    #[test]
    fn a_grant_includes_another_only_if_both_its_right_and_its_prefix_cover_it() {
        let grant = |right, prefix: &'static str| Grant { right, prefix: prefix.into() };
        let (read, write) =
            (|prefix| grant(Right::Read, prefix), |prefix| grant(Right::Write, prefix));
        let admin = || grant(Right::Admin, "");
        for (wide, narrow, expected) in [
            (read("a"), read("a/"), true),
            (read("a/"), read("a/"), true),
            (read("a/b"), read("a/"), false),
            (read("b/"), read("a/"), false),
            (read(""), read("a/"), true),
            (write("a/"), read("a/"), true),
            (read(""), write("a/"), false),
            (admin(), write(""), true),
            (admin(), Grant::backup(), true),
            (write(""), admin(), false),
            (write(""), Grant::backup(), false),
            (Grant::backup(), read("backup"), false),
            (Grant::backup(), admin(), false),
        ] {
            assert_eq!(includes(&wide, &narrow), expected, "{wide:?}, {narrow:?}");
        }
    }

    #[test]
    fn a_revocation_succeeds_only_if_no_grant_is_left_that_gives_the_access_in_its_databases() {
        let write = |prefix: &'static str| Grant { right: Right::Write, prefix: prefix.into() };
        let [all, zero, one, two] = [None, Some(0), Some(1), Some(2)];
        let same = |database: Option<u8>| (database, write("a/"));
        let wider = |database: Option<u8>| (database, write(""));
        // The third value is whether the command's own `--db` has chosen the database.
        for (held, database, is_named, is_done, left) in [
            (vec![same(all)], all, false, true, vec![]),
            (vec![same(all)], one, false, true, vec![]),
            (vec![same(all)], one, true, false, vec![same(all)]),
            (vec![same(all)], zero, true, false, vec![same(all)]),
            (vec![same(one)], one, false, true, vec![]),
            (vec![same(one)], one, true, true, vec![]),
            (vec![same(one)], two, false, false, vec![same(one)]),
            (vec![same(zero)], all, false, false, vec![same(zero)]),
            (vec![same(one), same(two)], one, true, true, vec![same(two)]),
            (vec![same(all), same(one)], one, false, false, vec![same(all)]),
            (vec![same(all), same(two)], one, false, true, vec![same(two)]),
            (vec![same(all), same(one)], all, false, false, vec![same(one)]),
            (vec![same(one), wider(one)], one, true, false, vec![wider(one)]),
            (vec![same(one), wider(all)], one, true, false, vec![wider(all)]),
            (vec![same(one), wider(two)], one, true, true, vec![wider(two)]),
        ] {
            let clerk = clerk_with(&held);
            let revoke = Change::Revoke { name: "ann".into(), grant: write("a/") };
            let result = run(&clerk, &UserCommand::Change(revoke), database, is_named, false);

            let case = format!("{held:?} in {database:?}, named: {is_named}");
            let code = result.err().map(|failure| failure.code());
            assert_eq!(code, (!is_done).then_some(exit::NO), "{case}");
            assert_eq!(held_by(&clerk, "ann").ok(), Some(left), "{case}");
        }
    }
}
