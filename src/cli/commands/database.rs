//! The 16 databases: `--db`, `select`, `count`, and the database in which a command runs.

use super::{history, user};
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
    details: "The databases are 0 to 15, as Redis clients see them. Leases, locks and watches \
              exist only in database 0. quota and the grants of user hold for the selected \
              database; after select 0 they need --db 0. The rights admin and backup cannot be \
              granted after select. In a pipe, an invalid select ends kvcli.",
    examples: &["select 3"],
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
    examples: &["count"],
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

/// Checks a command for which `--db` or `select` has chosen a database. Refuses it if it would
/// grant or change something beyond that database, and returns a warning if the choice has no
/// effect.
///
/// Scripts pass the global option to all their commands, so it never prevents a backup or the end
/// of a user's access. The `--db` of `user` itself does, if the change would reach further.
pub fn check_option(invocation: &Invocation, number: u8) -> Result<Option<String>, UsageError> {
    if matches!(invocation.command, Command::History(history::Args::Set(_))) && number != 0 {
        return Err(UsageError(format!(
            "only database 0 has a history, not {number}: run history without --db and select"
        )));
    }
    let Some(why) = unlimited_user_change(invocation) else {
        let why = why_ignored(&invocation.command, number);
        return Ok(why.map(|why| format!("--db {number} has no effect: {why}")));
    };

    let advice = match &invocation.command {
        Command::User(UserCommand::Add { grants, .. })
            if grants.iter().any(user::can_be_limited) =>
        {
            "add the user without --admin and --backup. If it needs one of those too, give it that \
             afterwards with user grant"
        }
        Command::User(UserCommand::Add { .. } | UserCommand::Change(Change::Grant { .. })) => {
            "for one database, grant only read or write, as in user add NAME --db N --write \"\". \
             For all databases, run kvcli without --db and select"
        }
        _ if !matches!(invocation.target, Target::Named(_)) => {
            return Ok(Some(format!("although database {number} is selected, {why}")));
        }
        Command::User(UserCommand::Change(Change::Remove { .. })) => {
            "for one database, use user revoke with the rights that user list shows"
        }
        _ => "--db applies only to read and write",
    };
    Err(UsageError(format!("{why}: {advice}")))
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
        Command::Undo(None) => Some("the list covers all databases"),
        Command::User(command) if !user::grants(command).is_empty() => None,
        Command::Verify
        | Command::User(_)
        | Command::Status { .. }
        | Command::Top { .. }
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
    let Some(number) = chosen(invocation, selected).or(is_from_select.then_some(0)) else {
        return Ok(None);
    };
    let warning = check_option(invocation, number).map_err(|error| Failure::Input(error.0))?;
    if !is_from_select || matches!(invocation.target, Target::Named(_)) {
        return Ok(warning);
    }

    let has_scope = match &invocation.command {
        Command::Quota(args) => args.changes_settings(),
        Command::User(UserCommand::Add { grants, .. }) => !grants.is_empty(),
        Command::User(UserCommand::Change(Change::Grant { .. })) => true,
        _ => false,
    };
    // `select 0` may choose database 0, or only end an earlier choice.
    if selected.is_none() && has_scope {
        return Err(Failure::Input(
            "after select 0, this could mean database 0 or all databases: add --db 0, or for all \
             databases run it in a kvcli that has run no select"
                .into(),
        ));
    }
    Ok(warning.filter(|_| unlimited_user_change(invocation).is_some()))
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
