//! `kvcli` in the databases 1 to 15.

use super::terminal::Terminal;
use super::{DONE, NO, USAGE, fed};
use crate::common::processes::{Cluster, text};

/// Starts one node. Sets `k` in database 0, so that a test notices a command that runs in the
/// wrong database.
fn cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.clerk().put("k", "zero").unwrap();
    cluster
}

#[test]
fn key_commands_answer_in_every_database_as_in_database_0() {
    let cluster = cluster();
    let commands = b"get a\nput a 1\nappend a 2\nincr a\ndecr a 3\ncas a 1 x\ncas a 10 x\nincr a\n\
        put b 1 --if-version 0\nput b 2 --if-version 0\nexpire b 1h\npersist b\nttl b\nshow a\n\
        txn if missing c then put c 3 and get a\nscan --to d\ndelete a z\ndelete --to d\nget b\n";
    let expected = fed(&cluster, &[], commands);
    let output = fed(&cluster, &["--db", "15"], commands);
    assert_eq!(text(&output.stdout), text(&expected.stdout), "{output:?}");
    assert_eq!(output.status.code(), expected.status.code());

    let commands = b"select 3\nput k three\nput j 3\ncount\nget k --db 0\nget k\nget k --db 4\n\
        show k\ndelete --all\nselect 0\nscan\n";
    let output = fed(&cluster, &[], commands);
    let expected = "ok\nok\nok\n2\nzero\nthree\n(missing)\n\
        type=string length=5 shown=1 three\n2\nok\nk zero\n";
    assert_eq!(text(&output.stdout), expected, "{output:?}");
}

#[test]
fn a_command_that_cannot_use_the_selected_database_never_runs_in_database_0() {
    let cluster = cluster();
    for (line, code, reason) in [
        ("--db 3 watch k --present --limit 1", USAGE, "only in database 0"),
        ("watch k --present --limit 1 --db 3", USAGE, "only in database 0"),
        ("--db 3 lease grant 1m", USAGE, "only in database 0"),
        ("--db 3 lock l -- true", USAGE, "only in database 0"),
        ("--db 3 holder l", USAGE, "only in database 0"),
        ("--db 3 put k v --lease 1", NO, "only in database 0"),
        ("--db 3 bench", USAGE, "only database 0"),
        ("--db 3 export", USAGE, "selected database 3"),
        ("--db 3 import f", USAGE, "selected database 3"),
        ("--db 0 restore f", USAGE, "selected database 0"),
        ("select 3", USAGE, "add --db 3"),
        ("--db 16 put k v", USAGE, "0 to 15"),
        ("put k v --db 16", USAGE, "0 to 15"),
        ("--db 3 watch k --present --limit 1 --db 0", DONE, ""),
        ("--db 3 quota", DONE, ""),
    ] {
        let output = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), code, "{line}: {output:?}");
        assert!(text(&output.stderr).contains(reason), "{line}: {output:?}");
    }
    for select in [
        "select 16",
        "SELECT",
        "select '3",
        "'select' 16",
        "slect 3",
        "select3",
        "\u{200b}select 3",
    ] {
        let output = fed(&cluster, &[], format!("{select}\ndelete k\n").as_bytes());
        assert_eq!(text(&output.stdout), "(error)\n", "{select}");
    }
    let output = fed(&cluster, &[], "\u{feff}select 9\ncount\n".as_bytes());
    assert_eq!(text(&output.stdout), "ok\n0\n");
    let output = fed(&cluster, &[], b"delet 3\nget k\n");
    assert_eq!(text(&output.stdout), "(error)\nzero\n");
}

#[test]
#[ignore = "needs script"]
fn the_prompt_and_the_confirmation_show_the_selected_database() {
    let cluster = cluster();
    let mut terminal = Terminal::run(&cluster, "exec \"$KVCLI\" --db 2");
    terminal.answer("raftkv[2]> ", "select 3\r");
    terminal.answer("raftkv[3]> ", "delete --all\r");
    terminal.answer("database 3", "");
    terminal.answer("[y/N] ", "y\n");
    terminal.answer("raftkv[3]> ", "select 0\r");
    terminal.answer("raftkv> ", "exit\r");
    assert_eq!(terminal.exit_code(), DONE);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "zero");
}
