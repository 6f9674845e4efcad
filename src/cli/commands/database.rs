//! The 16 databases: `--db`, `select`, `count`, and the database in which a command runs.

use super::user;
use crate::cli::error::{Failure, UsageError};
use crate::cli::parse::invocation::{Invocation, Target};
use crate::cli::parse::request::{Command, UserCommand};
use crate::cli::parse::spec::{Operand, Opt, Spec};
use crate::cli::parse::values;
use crate::client::{Clerk, Error, transaction};
use crate::resp::Value;
use crate::users::Change;

pub const DB: Opt = Opt::taking("--db", "N", "the database; default: the selected one, or 0");

/// Lets leases, locks and watches be used while another database is selected.
pub const DB_0: Opt = Opt::taking("--db", "0", "use database 0, the only one that supports this");

/// For the commands whose settings hold for the cluster unless a database is chosen.
pub const DB_ONLY: Opt = Opt::taking("--db", "N", "only for this database, not for all");

pub const SELECT: Spec = Spec {
    name: "select",
    usage: "select N",
    summary: "select the database for later commands",
    details: "There are 16 databases, 0 to 15, the same that Redis clients see. Add --db N to a \
              command to override the selection once. Leases, locks and watches exist only in \
              database 0. quota and the grants of user hold for the selected database, until \
              select 0. In a pipe, an invalid select ends kvcli.",
    examples: &["select 3", "select 0"],
    operands: &[Operand::Value],
    required: 1,
    build: |arguments| values::database(&arguments.required("N")?).map(Command::Select),
    ..Spec::BASE
};

pub const COUNT: Spec = Spec {
    name: "count",
    aliases: &["dbsize"],
    usage: "count",
    summary: "count the keys of a database",
    examples: &["count", "count --db 3"],
    options: &[DB],
    build: |_| Ok(Command::Count),
    ..Spec::BASE
};

pub fn count(clerk: &Clerk, database: u8) -> Result<i64, Error> {
    let job = transaction(database, [vec!["dbsize".into()]]);
    match clerk.redis(vec![job])?.remove(0)?[..] {
        [Value::Int(count)] => Ok(count),
        _ => Err(Error::BadAnswer("the key count is not a number".into())),
    }
}

/// The database to which the user has limited a command, if any.
pub fn chosen(invocation: &Invocation, selected: Option<u8>) -> Option<u8> {
    match invocation.target {
        Target::Named(number) => Some(number),
        Target::Selected | Target::All(_) => selected,
    }
}

/// Checks a single command that has `--db`, and returns a warning if the option has no effect.
///
/// Scripts pass the global option to all their commands, so it is never refused here. The `--db` of
/// `user` itself is refused if the change would reach further.
pub fn check_option(invocation: &Invocation, number: u8) -> Result<Option<String>, UsageError> {
    Ok(match unlimited_user_change(invocation) {
        Some(why) if matches!(invocation.target, Target::Named(_)) => {
            let advice = match &invocation.command {
                Command::User(UserCommand::Add { .. }) => {
                    "add the user without --admin and --backup. If it needs one of those too, give \
                     it that afterwards with user grant"
                }
                Command::User(UserCommand::Change(Change::Remove { .. })) => {
                    "for one database, use user revoke with the rights that user list shows"
                }
                _ => "--db applies only to read and write",
            };
            return Err(UsageError(format!("{why}: {advice}")));
        }
        Some(why) => Some(format!("despite --db {number}, {why}")),
        None => why_ignored(&invocation.command, number)
            .map(|why| format!("--db {number} has no effect: {why}")),
    })
}

/// Why a change of a user's access cannot be limited to a database, if it is such a change.
fn unlimited_user_change(invocation: &Invocation) -> Option<&'static str> {
    match &invocation.command {
        Command::User(UserCommand::Change(Change::Remove { .. })) => {
            Some("user remove ends the user's access to all databases")
        }
        Command::User(command) if !user::grants(command).iter().all(user::can_be_limited) => {
            Some("admin and backup cover all databases")
        }
        _ => None,
    }
}

fn why_ignored(command: &Command, number: u8) -> Option<&'static str> {
    match command {
        Command::History(_) if number != 0 => Some("only database 0 has a history"),
        Command::Backup { .. } => Some("a backup holds all databases"),
        Command::User(command) if !user::grants(command).is_empty() => None,
        Command::Verify
        | Command::User(_)
        | Command::Status { .. }
        | Command::Top
        | Command::Doctor
        | Command::Transfer { .. }
        | Command::Snapshot { .. }
        | Command::Members
        | Command::ChangeMembers { .. }
        | Command::Tls(_) => Some("this command concerns the whole cluster"),
        _ => None,
    }
}

/// As [`check_option`], for a line of a shell or a pipe. `select` is no option: commands that
/// concern the whole cluster may follow it.
pub fn check_line(
    invocation: &Invocation,
    selected: Option<u8>,
    is_from_select: bool,
) -> Result<Option<String>, Failure> {
    let check = |number| check_option(invocation, number).map_err(|error| Failure::Input(error.0));
    let widens = match &invocation.command {
        Command::Quota(args) => args.changes_settings(),
        Command::User(UserCommand::Add { grants, .. }) => grants.iter().any(user::can_be_limited),
        Command::User(UserCommand::Change(Change::Grant { grant, .. })) => {
            user::can_be_limited(grant)
        }
        _ => false,
    };

    match (invocation.target, selected) {
        (Target::Named(number), _) => check(number),
        (_, Some(number)) if !is_from_select => check(number),
        (_, Some(number)) => {
            Ok(unlimited_user_change(invocation)
                .map(|why| format!("despite select {number}, {why}")))
        }
        (_, None) if is_from_select && widens => Ok(Some(
            "after select 0, this holds for all databases; --db 0 limits it to database 0".into(),
        )),
        _ => Ok(None),
    }
}

/// The database in which a command runs. Fails if the command would ignore the user's choice and
/// touch the keys of another database.
pub fn resolve(invocation: &Invocation, selected: Option<u8>) -> Result<u8, Failure> {
    let number = match (invocation.target, selected) {
        (Target::Named(number), _) | (Target::Selected, Some(number)) => number,
        (Target::All(name), Some(number)) => {
            let one = match name {
                "export" => String::new(),
                _ => format!("put --db {number} after {name} to use only that one, or "),
            };
            return Err(UsageError(format!(
                "{name} covers all databases, not the selected database {number}: {one}clear the \
                 selection (omit --db, or run select 0)"
            ))
            .into());
        }
        (Target::Selected | Target::All(_), None) => 0,
    };

    let feature = match &invocation.command {
        Command::Show(_)
        | Command::Count
        | Command::Get { .. }
        | Command::Put { .. }
        | Command::Add { .. }
        | Command::Append { .. }
        | Command::Delete { .. }
        | Command::DeleteRange { .. }
        | Command::Cas { .. }
        | Command::Scan(_)
        | Command::Transact(_)
        | Command::Expire { .. }
        | Command::Ttl { .. } => return Ok(number),
        Command::Lease(_) => "leases",
        Command::Watch(_) => "watches",
        Command::Hold(_) | Command::Holder { .. } => "locks",
        // The others concern the whole cluster.
        _ => return Ok(0),
    };

    if number == 0 {
        return Ok(0);
    }
    let why = format!("{feature} exist only in database 0, not in {number}: use --db 0");
    Err(UsageError(why).into())
}
