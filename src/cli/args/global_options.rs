//! Every command with every global option. A script passes the same options to all its commands,
//! so a new refusal breaks it.

use clap::{CommandFactory, Parser};

use super::Args;
use crate::cli::commands::catalog;
use crate::cli::commands::database;
use crate::cli::parse::invocation::Invocation;

/// The commands that have refused a selected database ever since `--db` exists. They would
/// otherwise touch the keys of another database.
const ONLY_DATABASE_0: &[&str] = &["lease", "watch", "lock", "elect", "holder", "bench"];
const ALL_DATABASES: &[&str] = &["restore", "import", "export"];

fn each_global_option() -> Vec<Args> {
    let mut lines = vec!["--db 0".to_string(), "--db 15".to_string()];
    for option in Args::command().get_arguments() {
        lines.push(match option.get_long() {
            None => continue,
            Some("output") => "--output json".into(),
            Some("tls-cert" | "tls-key") => "--tls-ca a --tls-cert b --tls-key c".into(),
            Some("password-file") => "--user a --password-file b".into(),
            Some(name) if option.get_action().takes_values() => format!("--{name} 1"),
            Some(name) => format!("--{name}"),
        });
    }
    let parse = |line: &String| Args::try_parse_from(format!("kvcli {line}").split(' ')).unwrap();
    lines.iter().map(parse).collect()
}

fn was_always_refused(command: &str, database: Option<u8>) -> bool {
    database.is_some_and(|number| {
        ALL_DATABASES.contains(&command) || number != 0 && ONLY_DATABASE_0.contains(&command)
    })
}

/// The examples that would change more than the selected database.
fn reaches_beyond(line: &str, database: Option<u8>) -> bool {
    let covers_all = line.contains("--admin") || line.contains("--backup");
    database.is_some_and(|number| covers_all || number != 0 && line.starts_with("history "))
}

#[test]
fn a_command_refuses_a_global_option_only_if_it_would_act_against_it() {
    for args in each_global_option() {
        let is_refused = args.check_for_bench().is_err();
        let would_write_elsewhere = was_always_refused("bench", args.db) || args.backup.is_some();
        assert_eq!(is_refused, would_write_elsewhere, "{args:?}");
        for spec in catalog::commands().filter(|it| !was_always_refused(it.name, args.db)) {
            for line in spec.examples {
                let command = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
                database::resolve(&command, args.db).expect(line);
                let is_refused = reaches_beyond(line, args.db);
                if let Some(number) = database::chosen(&command, args.db) {
                    let checked = database::check_option(&command, number);
                    assert_eq!(checked.is_err(), is_refused, "{line}");
                }
                for is_from_select in [false, args.db.is_some()] {
                    let checked = database::check_line(&command, args.db, is_from_select);
                    assert_eq!(checked.is_err(), is_refused, "{line}");
                }
            }
        }
    }
}

#[test]
fn a_backup_and_the_end_of_access_only_warn_of_the_selected_database() {
    for (line, reason) in [
        ("backup file", "holds all databases"),
        ("history", "only database 0"),
        ("user remove ann", "access to all databases"),
        ("user revoke ann admin", "cover all databases"),
    ] {
        let command = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
        let warning = database::check_option(&command, 1).unwrap().unwrap();
        assert!(warning.contains(reason), "{line}: {warning}");
        let piped = database::check_line(&command, Some(1), false).unwrap();
        assert_eq!(piped, Some(warning));
    }
}

#[test]
fn a_user_change_that_its_own_db_option_cannot_limit_is_refused_with_advice_that_fits_it() {
    for (line, advice) in [
        ("user add ann --admin --db 1", "grant only read or write"),
        ("user add ann --backup --read a --db 1", "add the user without --admin"),
        ("user remove ann --db 1", "use user revoke"),
        ("user grant ann backup --db 1", "grant only read or write"),
        ("user revoke ann admin --db 1", "only to read and write"),
    ] {
        let command = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
        let error = database::check_option(&command, 1).unwrap_err().0;
        assert!(error.contains(advice), "{line}: {error}");
    }
}

#[test]
fn after_select_0_a_grant_or_quota_must_name_its_database() {
    for (line, is_refused) in [
        ("user add ann --write ''", true),
        ("user add ann --admin", true),
        ("user grant ann read a", true),
        ("user grant ann backup", true),
        ("quota 1GiB", true),
        ("quota --policy allkeys-lru", true),
        ("user add ann --write '' --db 0", false),
        ("user add ann", false),
        ("quota 1GiB --db 0", false),
        ("quota", false),
        ("history 8MiB", false),
        ("user revoke ann admin", false),
        ("user revoke ann read a", false),
        ("user remove ann", false),
        ("backup file", false),
    ] {
        let command = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
        assert_eq!(database::check_line(&command, None, true).is_err(), is_refused, "{line}");
    }
}
