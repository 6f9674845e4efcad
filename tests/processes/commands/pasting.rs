//! A script has the same effect whether it is piped, typed or pasted.

use std::collections::BTreeSet;
use std::fs;

use proptest::prelude::*;
use proptest::sample::select;

use super::terminal::Terminal;
use super::{DONE, fed};
use crate::common::processes::{Cluster, text};
use crate::common::{scaled, wait_until};

const SHELL: &str = "exec \"$KVCLI\"";

/// Marks text as a terminal does when it pastes, and adds Enter.
fn pasted(text: &str) -> String {
    format!("\x1b[200~{text}\x1b[201~\r")
}

/// Commands, transactions of several lines, and mistakes in both. `@` stands for a key prefix,
/// and `|` for a line feed within a value.
fn script() -> impl Strategy<Value = String> {
    let step = (
        select(&["delete @?", "put @? 'x y'", "append @? 7", "incr @?"][..]),
        select(&["a", "b", "c"][..]),
    );
    let step = step.prop_map(|(step, key)| step.replace('?', key));
    let head = prop_oneof![
        4 => select(&["txn", "txn if missing @a then", "txn\nif exists @b then\n# it's so"][..]),
        1 => select(&["txn if mising @a then", "txn if exists @b\nthen", "tnx if missing @a"][..]),
    ];
    let joint = prop_oneof![
        4 => select(&[" and\n", " and\n\n  ", " and "][..]),
        1 => select(&[" else\n", " adn\n", "\n", "\nelse\n", " and # note\n"][..]),
    ];
    let other =
        ["", "# note", "get @a", "gte @a", "put @a it's", "put @a 'x|# y|delete @b|'", "select 16"];
    let statement = prop_oneof![
        3 => step.clone(),
        2 => select(other.to_vec()).prop_map(String::from),
        2 => (head, step.clone(), joint, step)
            .prop_map(|(head, first, joint, last)| format!("{head}\n{first}{joint}{last}")),
    ];
    prop::collection::vec(statement, 2..7).prop_map(|all| all.join("\n"))
}

#[test]
#[ignore = "needs script"]
fn generated_scripts_leave_the_same_keys_when_piped_typed_and_pasted() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let ends = select(&["\n", "\r", "\r\n"][..]);
    proptest!(ProptestConfig::with_cases(scaled(16, 64)), |(script in script(), end in ends)| {
        let stores = ["piped", "typed", "pasted"].map(|way| {
            let script = format!("txn put @a 1 and put @b 2 and delete @c\n{script}");
            let script = script.replace('@', &format!("{way}/")).replace('\n', end);
            // A pipe that has line feeds does not take carriage returns alone for line ends.
            let script = script.replace('|', if end == "\r" { " " } else { "\n" });
            if way == "piped" {
                fed(&cluster, &[], script.as_bytes());
            } else {
                let keys = if way == "typed" { script + "\r" } else { pasted(&script) };
                let mut terminal = Terminal::run(&cluster, SHELL);
                terminal.answer("raftkv> ", &(keys + "exit\r"));
                terminal.answer_unless_ended("was not executed", "exit\r");
                assert_eq!(terminal.exit_code(), DONE);
            }
            ["a", "b", "c"].map(|key| clerk.get(format!("{way}/{key}")).unwrap().map(|it| text(&it).replace(way, "")))
        });
        prop_assert_eq!(BTreeSet::from_iter(&stores).len(), 1, "{:?}", stores);
    });
}

#[test]
#[ignore = "needs script"]
fn each_pasted_line_is_a_command_and_an_entry_of_the_history() {
    let cluster = Cluster::start(1);
    fed(&cluster, &[], b"put a 1\nput b 2\nput c 3\n");
    let mut terminal = Terminal::run(&cluster, SHELL);
    let lines = "delete a\rget b\rauth hunter2\r put d hunter2\r# note\rput c 4\rexit\rdelete b";
    terminal.answer("raftkv> ", &pasted(lines));
    assert_eq!(terminal.exit_code(), DONE);
    let keys = fed(&cluster, &[], b"scan");
    assert_eq!(text(&keys.stdout), "b 2 c 4 d hunter2\n");
    let history = fs::read_to_string(cluster.dir().join("history")).unwrap();
    assert!(history.contains("\nget b\n# note\nput c 4\n"), "{history}");
}

#[test]
#[ignore = "needs script"]
fn a_mistake_drops_the_waiting_input_and_nothing_later() {
    let cluster = Cluster::start(1);
    let mut terminal = Terminal::run(&cluster, SHELL);
    for mistake in
        ["txn if mising a then", "txn if missing a then get a\rstauts", "select 16", "put a it's"]
    {
        // More than the line editor reads at once.
        let script = format!("{mistake}{}", "\rappend k A".repeat(200));
        for keys in [pasted(&script) + "append k B\rappend k", script + "\r"] {
            terminal.answer("raftkv> ", &keys);
            terminal.answer("was not executed", "");
        }
    }
    terminal.answer("raftkv> ", "put text 'one\r");
    terminal.answer("...> ", "\t# two\r\r'\r");
    terminal.answer("raftkv> ", "put k 'cancelled\r");
    terminal.answer("...> ", "\x03");
    terminal.answer("raftkv> ", "append k 12\r");
    terminal.answer("2 bytes", "");
    assert_eq!(cluster.clerk().get("text").unwrap().unwrap(), "one\n\t# two\n\n");
    terminal.answer("raftkv> ", "append recalled 'seven b\r");
    terminal.answer("...> ", "\x03");
    terminal.answer("raftkv> ", "\x1b[A'\r");
    terminal.answer("7 bytes", "");
    // Ctrl-C cancels the whole paste, not only the running command.
    terminal.answer("raftkv> ", &pasted("delete --all\rappend k D"));
    terminal.answer("[y/N] ", "\x03");
    terminal.answer("raftkv> ", "exit\r");
    assert_eq!(terminal.exit_code(), DONE);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "12");
}

#[test]
#[ignore = "needs script"]
fn without_line_editing_a_mistake_drops_the_waiting_input_and_ctrl_c_cancels_a_transaction() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let mut terminal = Terminal::run(&cluster, &format!("TERM=dumb {SHELL}"));
    terminal.answer("raftkv> ", "select 16\rappend k A\r");
    terminal.answer("was not executed", "append k 12\r");
    terminal.answer("2 bytes", "");
    terminal.answer("raftkv> ", "");
    // Nothing shows when the shell has handled the signal, so a line may overtake it.
    let mut interrupt_then_type = |lines: &str| {
        terminal.answer("", "\x03");
        terminal.answer("^C", lines);
        terminal.answer("raftkv> ", "")
    };
    let mut key = 0;
    wait_until("transactions are still executed", || {
        key += 1;
        let shown = interrupt_then_type(&format!("txn\rput {key} 1\r"));
        shown.contains("cancelled; nothing was executed")
    });
    assert_eq!(clerk.get(key.to_string()).unwrap(), None);
}
