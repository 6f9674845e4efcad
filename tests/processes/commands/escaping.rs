//! Control characters in users' text do not reach a terminal.

use super::terminal::Terminal;
use super::{DONE, USAGE, fed};
use crate::common::processes::{Cluster, text};

#[test]
fn control_characters_in_an_import_file_are_escaped_on_standard_error() {
    let cluster = Cluster::start(1);
    let line = br#"{"key":"k","value":"v","x\u001b[31m\nforged\u009b":1}"#;
    let output = fed(&cluster, &["import", "-"], line);
    let errors = text(&output.stderr);
    assert!(errors.contains("forged"), "{errors}");
    assert!(!errors.contains(['\x1b', '\u{9b}']) && !errors.contains("\nforged"));
}

#[test]
#[ignore = "needs script"]
fn control_characters_in_values_are_escaped_on_a_terminal_but_not_in_a_pipe() {
    let cluster = Cluster::start(1);
    cluster.clerk().put("k", "a\x1b\u{9b}z").unwrap();
    for words in ["get k -o raw", "get k -o json", "scan -o json", "export"] {
        let mut terminal = Terminal::run(&cluster, &format!("exec \"$KVCLI\" {words}"));
        terminal.answer(r"a\u001b\u009b", "");
        assert_eq!(terminal.exit_code(), DONE, "{words}");
    }
    assert_eq!(text(&cluster.run(&["get", "k"]).stdout), "a\x1b\u{9b}z");
}

#[test]
#[ignore = "needs script"]
fn an_rdb_file_is_not_written_to_a_terminal() {
    let cluster = Cluster::start(1);
    let mut terminal = Terminal::run(&cluster, "exec \"$KVCLI\" export --format rdb");
    terminal.answer("name a FILE", "");
    assert_eq!(terminal.exit_code(), USAGE);
}
