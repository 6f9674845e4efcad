use super::*;
use crate::cli::commands::status::tests::status;
use crate::load::Figures;
use crate::load::report::{Report, Source};
use crate::raft::RoleName;
use crate::users::UserLimits;
use crate::wire::client::Answer;
use crate::wire::codec;

/// A command that takes this share of the time. A name that starts with `get` is a read.
fn row(user: Option<&str>, database: u8, command: &str, time: f64) -> Row<()> {
    let source = Source { user: user.map(Into::into), database, command: command.into() };
    let write_time = if command.starts_with("get") { 0.0 } else { time };
    Row {
        source,
        of: (),
        figures: Figures { time, write_time, samples: 100, ..Figures::default() },
    }
}

fn user(name: &str, share: Option<u8>, latency_ms: f64) -> User {
    let samples = if latency_ms > 0.0 { 10 } else { 0 };
    let latency = Figures { calls: 1.0, time: latency_ms / 1000.0, samples, ..Figures::default() };
    let limits = UserLimits { share, connections: None };
    User { name: name.into(), is_admin: name == "root", limits, connections: 1, latency }
}

fn load(commands: Vec<Row<()>>, users: Vec<User>) -> ClusterLoad {
    let report = Report { commands, users, ..Report::default() };
    ClusterLoad::of([(1, Ok(Answer::Reply(codec::to_bytes(&report))))])
}

/// The arguments of the advised `kvcli user limit`, "other" for other advice, or else "quiet".
fn advised(findings: impl IntoIterator<Item = Finding>) -> String {
    let command = |finding: Finding| {
        finding.advice.split_once("run: kvcli user limit ").map_or("other", |(_, rest)| rest).into()
    };
    let all: Vec<String> = findings.into_iter().map(command).collect();
    if all.is_empty() { "quiet".into() } else { all.join("; ") }
}

#[test]
fn a_flood_is_reported_if_another_user_waits_and_its_share_is_not_limited_yet() {
    for (command, time, share, victim_ms, expected) in [
        ("set", 0.101, None, 0.51, "jobs --share 5%"),
        ("set", 0.099, None, 9.0, "quiet"),
        ("set", 0.9, None, 0.49, "quiet"),
        ("set", 0.9, None, 0.0, "quiet"),
        ("get", 0.9, None, 9.0, "quiet"),
        ("set", 0.9, Some(6), 9.0, "jobs --share 5%"),
        ("set", 0.9, Some(5), 9.0, "quiet"),
        ("set", 0.9, Some(0), 9.0, "quiet"),
    ] {
        // A user's databases add up, although the victim's row is larger than each.
        let mut rows = Vec::from_iter((1..=2).map(|db| row(Some("jobs"), db, command, time / 2.0)));
        rows.push(row(Some("shop"), 0, "hset", 0.06));
        let users = vec![user("jobs", share, 50.0), user("shop", None, victim_ms)];
        let case = format!("{command} {time} {share:?} {victim_ms}");
        assert_eq!(advised(findings(&load(rows, users))), expected, "{case}");
    }
}

#[test]
fn a_user_who_waits_for_its_own_limit_is_no_victim() {
    for (time, expected) in [(0.05, "quiet"), (0.001, "jobs --share 5%")] {
        let rows = vec![row(Some("jobs"), 0, "set", 0.5), row(Some("shop"), 0, "set", time)];
        let users = vec![user("jobs", None, 1.0), user("shop", Some(5), 90.0)];
        assert_eq!(advised(findings(&load(rows, users))), expected);
    }
}

#[test]
fn administrators_and_anonymous_clients_get_other_advice() {
    let users = vec![user("root", None, 1.0), user("shop", None, 9.0)];
    assert_eq!(advised(findings(&load(vec![row(Some("root"), 0, "set", 0.5)], users))), "other");
    for (database, expected) in [(4, "quiet"), (1, "other")] {
        let rows = vec![row(None, 4, "set", 0.5), row(None, database, "get", 0.01)];
        assert_eq!(advised(findings(&load(rows, Vec::new()))), expected);
    }
}

#[test]
fn a_command_that_blocks_for_5_percent_of_the_time_gets_a_lower_share_than_it_has() {
    for (name, command, blocking, share, expected) in [
        ("jobs", "evalsha", 0.049, None, "quiet"),
        ("jobs", "evalsha", 0.05, None, "jobs --share 1%"),
        ("jobs", "sort", 0.9, Some(2), "jobs --share 1%"),
        ("jobs", "fcall_ro", 0.1, Some(1), "jobs --share 0%"),
        ("jobs", "eval", 0.1, Some(0), "quiet"),
        ("jobs", "getrange", 0.1, None, "other"),
        ("#7", "eval", 0.1, None, "quiet"),
    ] {
        let mut row = row(Some(name), 0, command, 1.0);
        row.figures.blocking = blocking;
        let found = findings(&load(vec![row], vec![user("jobs", share, 0.0)]));
        let is_script = ["eval", "fcal"].contains(&&command[..4]);
        assert!(
            found.iter().all(|found| found.advice.contains("--script-time-limit") == is_script)
        );
        assert_eq!(advised(found), expected, "{command} {blocking} {share:?}");
    }
}

#[test]
fn the_user_who_holds_over_a_quarter_of_a_full_node_is_named() {
    for (name, clients, held, limit, expected) in [
        ("leak", 89, 89, None, "quiet"),
        ("leak", 90, 26, None, "leak --connections 25"),
        ("leak", 90, 25, None, "other"),
        ("leak", 90, 80, Some(80), "leak --connections 25"),
        ("leak", 90, 80, Some(25), "other"),
        ("root", 90, 80, None, "other"),
    ] {
        let mut status = status(1, RoleName::Leader, 1);
        status.gauges = vec![(gauge::CLIENTS.into(), clients), (gauge::MAX_CLIENTS.into(), 100)];
        let limits = UserLimits { share: None, connections: limit };
        let holder = User { connections: held, limits, ..user(name, None, 0.0) };
        let load = load(Vec::new(), vec![user("a", None, 0.0), holder, user("z", None, 0.0)]);
        let found = many_clients(&status, Some(&load));
        let named = format!("user {name} holds {held}");
        assert!(found.iter().all(|found| found.what.ends_with(&named) == (held > 25)));
        assert_eq!(advised(found), expected, "{name} {clients} {held} {limit:?}");
    }
}

#[test]
fn a_shell_passes_any_name_in_the_advised_command_unchanged() {
    for name in
        ["a b", "it's", "$(echo x)`echo y`", "a;b\\", "*", "~", "#", "\"é\"", "-x", "--help"]
    {
        let advice = remedy(Some(&user(name, None, 0.0)), "--share 5%");
        let words = advice.split_once("kvcli user limit ").unwrap().1;
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &format!("printf '%s\\n' {words}")]).output().unwrap();
        let expected = if name.starts_with('-') {
            format!("--share\n5%\n--\n{name}\n")
        } else {
            format!("{name}\n--share\n5%\n")
        };
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
    }
}

#[test]
fn top_shows_the_user_with_the_most_connections_beside_the_busiest() {
    let names = ["a", "b", "c", "d"];
    let rows = Vec::from_iter(names.map(|name| row(Some(name), 0, "set", 0.1)));
    let mut users = Vec::from_iter(names.map(|name| user(name, None, 0.0)));
    let live = |users| super::super::super::top::load::text(&load(rows.clone(), users), true);
    let lines = live(users.clone()).lines().count();
    users.push(User { connections: 900, ..user("leak", Some(20), 0.0) });

    let text = live(users);
    assert_eq!(text.lines().count(), lines + 1, "{text}");
    let line = text.lines().find(|line| line.contains("leak")).unwrap();
    assert_eq!(Vec::from_iter(line.split_whitespace()).join(" "), "- - - 900 - leak - share 20%");
}
