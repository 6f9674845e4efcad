//! Deleting every key needs a confirmation at a terminal, and only there.

use super::terminal::Terminal;
use super::{DONE, NO};
use crate::common::processes::Cluster;

const QUESTION: &str = "[y/N] ";

#[test]
#[ignore = "needs script"]
fn deleting_every_key_asks_first_at_a_terminal() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    for (words, typed, code) in [
        ("delete --all", "\n", NO),
        ("delete --all", "\x04", NO),
        ("delete --all", "\x03", Some(130)),
        ("delete --all >/dev/null 2>&1", "no\n", NO),
        ("del --all", "yesterday\n", NO),
        ("delete --all", "y\n", DONE),
        ("delete --all", "YES\n", DONE),
    ] {
        clerk.put("k", "v").unwrap();
        let mut terminal = Terminal::run(&cluster, &format!("exec \"$KVCLI\" {words}"));
        terminal.answer(QUESTION, typed);
        assert_eq!(terminal.exit_code(), code, "{words}: {typed:?}");
        assert_eq!(clerk.get("k").unwrap().is_none(), code == DONE, "{words}");
    }
}

#[test]
#[ignore = "needs script"]
fn the_shell_asks_before_it_deletes_every_key() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    clerk.put("k", "v").unwrap();
    let mut terminal = Terminal::run(&cluster, "exec \"$KVCLI\"");
    terminal.answer("raftkv> ", "delete --from \"\\x00\" --to \"\\xff\"\r");
    for refusal in ["n\n", "\x03"] {
        terminal.answer(QUESTION, refusal);
        terminal.answer("raftkv> ", "delete --all\r");
        assert!(clerk.get("k").unwrap().is_some());
    }
    terminal.answer(QUESTION, "y\n");
    terminal.answer("raftkv> ", "exit\r");
    assert_eq!(terminal.exit_code(), DONE);
    assert_eq!(clerk.get("k"), Ok(None));
}

#[test]
#[ignore = "needs script"]
fn scripts_and_narrower_deletes_need_no_confirmation() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    for line in [
        r#""$KVCLI" delete --all </dev/null"#,
        r#"echo "delete --all" | "$KVCLI""#,
        r#""$KVCLI" delete --prefix k"#,
        r#""$KVCLI" delete --to l"#,
    ] {
        clerk.put("k", "v").unwrap();
        assert_eq!(Terminal::run(&cluster, line).exit_code(), DONE, "{line}");
        assert_eq!(clerk.get("k"), Ok(None), "{line}");
    }
}
