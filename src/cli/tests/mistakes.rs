//! Every single mistake in a conditional transaction, in every way to break it into lines.

use std::sync::Arc;

use super::cluster::StoreCluster;
use super::pipe;
use crate::cli::error::exit;
use crate::cli::parse::request::Format;
use crate::wire::frame::MAX_PAYLOAD;

/// Runs a script on a store with the keys `a` and `guarded`. Returns whether `guarded` is still
/// there, and the errors.
fn run(script: &str) -> (bool, String) {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a", "1"), ("guarded", "1")]);
    let (_, errors, _) = pipe(&cluster, script.as_bytes(), Format::Raw, false);
    let (.., code) = pipe(&cluster, b"get guarded", Format::Raw, false);
    (code == exit::DONE, errors)
}

/// The script with one word dropped, mistyped, or next to something that does not belong there.
fn mistakes(script: &str) -> Vec<String> {
    let words: Vec<_> = script.split(' ').collect();
    let mut scripts = Vec::new();
    for (at, word) in words.iter().enumerate().filter(|it| *it.1 != "\n") {
        let mut wrong = vec![
            String::new(),
            format!("'{word}"),
            format!("\n {word}"),
            format!("{word} # note"),
            format!("{word} \\"),
        ];
        // Another key would make another valid condition.
        if *word != "a" {
            wrong.extend([format!("{word}:"), word.chars().rev().collect()]);
        }
        for wrong in &wrong {
            let mut words = words.clone();
            words[at] = wrong;
            scripts.push(words.join(" "));
        }
    }
    scripts
}

#[test]
fn no_single_mistake_runs_a_step_without_its_condition() {
    for script in [
        "txn \n if missing a then \n put c 1 and \n delete guarded and \n delete guarded",
        "txn if missing a then put c 1 and \n delete guarded and delete d",
        "txn if exists a then \n incr c and \n delete d else \n delete guarded",
        "txn if \n exists guarded and \n missing a then \n delete guarded",
    ] {
        assert_eq!(run(script), (true, String::new()), "{script:?}");
        for wrong in mistakes(script) {
            let (is_kept, errors) = run(&wrong);
            assert!(is_kept, "{wrong:?}: {errors}");
        }
    }
}

#[test]
fn a_malformed_line_after_a_conditional_transaction_aborts_the_script() {
    for script in [
        "txn if exists a then put c 1\notherwise\n",
        "txn if missing a then put c 1\nput d 1 adn\n",
        "txn if missing a then put c 1\n  put d 1\n  clear d adn\n",
        "txn if missing a then put c 1\ndelete guarded else delete d\n",
        "txn if mising a then put c 1\ndelete d and\n",
        "txn if mising a then put c 1\n  ",
        "txn exists b\n  ",
        "txn if missing a then\nput c and\n",
        "txn if missing a then put c and\n  ",
        "txn if missing a then put c 1\n\n# note\n&&\n",
        "txn if missing a then\nput c 1\nput d 1 and # note\n",
    ] {
        let (is_kept, errors) = run(&format!("{script}delete guarded\n"));
        assert!(is_kept && errors.contains("script ends"), "{script:?}");
    }
}

#[test]
fn no_mistake_hides_a_step_after_a_forgotten_connective() {
    for name in ["delete", "del", "DEL", "'delete'"] {
        for rest in ["and \n get a", "else set c 1", "d AND del c"] {
            for step in mistakes(&format!("{name} guarded {rest}")) {
                let (is_kept, errors) = run(&format!("txn if missing a then put c 1\n  {step}"));
                assert!(is_kept, "{step:?}: {errors}");
            }
        }
    }
}

#[test]
fn a_valid_command_that_looks_like_a_further_step_aborts_the_script() {
    for script in [
        "txn if exists a then\n  put c and\ndelete guarded",
        "txn if missing a then\nput c 1\nset d and\ndelete guarded",
        "txn if missing a then put c 1\n  del guarded d",
        "txn if missing a then\n\tput c 1\n\tdelete guarded",
    ] {
        let (is_kept, errors) = run(script);
        assert!(is_kept && errors.contains("indent it no more than the txn"), "{script:?}");
    }
}

#[test]
fn neither_line_ends_nor_comments_nor_a_margin_change_what_is_taken_for_a_step() {
    for (rest, aborts) in [
        ("put c 1\ndelete d and\n", true),
        ("put c 1\ndelete and\n", false),
        ("put c and\n  ", true),
        ("put c and\nget c\n  ", false),
        ("put c and\nput d 1\n", true),
        ("\nput c and\n", true),
        ("\n  put c and\n", true),
        ("\n  put c 'and'\n", false),
    ] {
        for end in ["\n", "\r", "\r\n", "\n\n", "\n# note\n"] {
            for margin in ["", "  "] {
                let script = format!("\ntxn if missing a then {rest}delete guarded");
                let script = script.replace('\n', &format!("{end}{margin}"));
                assert_eq!(run(&script).0, aborts, "{script:?}");
            }
        }
    }
}

#[test]
fn an_overlong_line_aborts_the_script_only_in_a_transaction() {
    let value = "v".repeat(4 * MAX_PAYLOAD);
    for (start, aborts) in [("txn if missing a then\n", true), ("", false)] {
        let (is_kept, errors) = run(&format!("{start}put c {value} and\ndelete guarded\n"));
        assert!(errors.starts_with("line 1: the line is longer"));
        assert_eq!(is_kept, aborts);
    }
}

#[test]
fn a_command_after_a_transaction_runs() {
    for script in [
        "txn if missing a then\n  put c 1\ndelete guarded",
        "  txn if missing a then put c 1\n  delete guarded c d",
        "txn if missing a then\nput c 'and'\ndelete guarded 'and'",
        "txn if missing a then put c 1\nget a\n  delete guarded and",
        "txn put c 1\n  delete guarded and",
    ] {
        assert_eq!(run(script), (false, String::new()), "{script:?}");
    }
}
