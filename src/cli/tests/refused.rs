//! What is refused, and with which sentence.

use std::sync::Arc;

use super::cluster::StoreCluster;
use super::{code, single};
use crate::cli::dispatch::exit;
use crate::cli::parse::parser::parse_line;

#[test]
fn wrong_words_for_keys_are_refused_before_anything_is_sent() {
    let table = [
        (
            "put k v --if-version x",
            "--if-version must be a whole number, not x",
        ),
        (
            "put k v --if-version -1",
            "--if-version must be a whole number, not \"-1\"",
        ),
        (
            "put k v --ttl soon",
            "--ttl: \"soon\" is no time: write 500ms, 10s, 5m or 2h",
        ),
        ("put k v --ttl 0", "--ttl: a time is at least 1ms"),
        (
            "put k v --ttl 900000h",
            "--ttl: a time is at most 100 years",
        ),
        (
            "put k v --ttl 1s --lease 2",
            "--ttl and --lease: one is too many",
        ),
        ("put k v --lease 0", "no lease has the id 0"),
        (
            "put k v --lease x",
            "the ID of the lease must be a whole number",
        ),
        ("incr k 1.5", "BY must be a whole number, not 1.5"),
        (
            "incr k 9223372036854775808",
            "BY is too high: 9223372036854775808",
        ),
        ("decr k -9223372036854775808", "is too low to be taken away"),
        ("expire k", "TIME is missing"),
        ("expire k 1s --lease 2", "TIME and --lease: one is too many"),
        ("ttl", "ttl needs more than its name"),
        ("delete", "delete needs more than its name"),
        ("delete k --prefix p", "only one of these at a time"),
        ("delete --prefix p --from a", "only one of these at a time"),
    ];
    refuses(&table);
}

#[test]
fn wrong_words_for_leases_watches_and_locks_are_refused_before_anything_is_sent() {
    let table = [
        (
            "lease frob",
            "lease knows no word frob; there are grant, keep, revoke, list, show",
        ),
        ("lease grant", "TIME is missing: how long the lease lasts"),
        ("lease keep", "the ID of the lease is missing"),
        ("lease revoke -5", "must be a whole number, not \"-5\""),
        ("lease list 3", "lease list takes nothing more"),
        ("lease show 3 --once", "--once is for keep only"),
        ("watch", "KEY is missing, or --prefix"),
        ("watch k --prefix p", "KEY and --prefix: one is too many"),
        ("watch k --from 0", "--from starts at 1"),
        ("watch k --limit 0", "--limit starts at 1"),
        (
            "watch k --from 3 --present",
            "--from and --present: one is too many",
        ),
        ("watch k sh", "watch does not know what to do with sh"),
        ("lock l", "COMMAND is missing: write it behind --"),
        ("lock l --", "COMMAND is missing: write it behind --"),
        ("lock -- sh", "lock needs more than its name"),
        ("lock l sh", "lock does not know what to do with sh"),
        ("lock l --ttl 10ms -- sh", "--ttl is at least 1s"),
        ("elect l -- sh", "elect needs at least 2 words"),
        ("holder", "holder needs more than its name"),
    ];
    refuses(&table);
}

#[test]
fn a_transaction_that_is_wrong_is_told_what_can_stand_where() {
    let table = [
        ("txn", "txn needs more than its name"),
        ("txn frob", "behind txn comes if, get, put, append, incr, "),
        ("txn get", "behind get comes KEY"),
        ("txn put k", "behind k comes VALUE"),
        (
            "txn put k v, incr n",
            "a comma belongs to its word: write and between two steps",
        ),
        ("txn put k v and", "behind and comes get, "),
        (
            "txn put k v else get k",
            "behind v comes ttl, lease or and, not else",
        ),
        ("txn get k frob", "behind k comes and, not frob"),
        (
            "txn if",
            "behind if comes missing, exists, value, version, modified or created",
        ),
        (
            "txn if k = 3 then get k",
            "behind if comes missing, exists, value, ",
        ),
        (
            "txn if version k 3 then get k",
            "behind k comes =, !=, < or >, not 3",
        ),
        (
            "txn if version k = x then get k",
            "VERSION must be a whole number, not x",
        ),
        ("txn if missing k", "behind k comes and or then"),
        (
            "txn if missing k put k v",
            "behind k comes and or then, not put",
        ),
        ("txn if missing k then", "behind then comes get, "),
        (
            "txn if missing k then get k else",
            "behind else comes get, ",
        ),
        ("txn 'if missing k then get k'", "write each word by itself"),
        ("txn incr n x", "BY must be a whole number, not x"),
        ("txn put k v ttl x", "TIME: \"x\" is no time"),
        ("txn put k v lease 0", "no lease has the id 0"),
        ("txn get k -o json", "behind k comes and, not \"-o\""),
    ];
    refuses(&table);
}

fn refuses(table: &[(&str, &str)]) {
    for (line, sentence) in table {
        let error = parse_line(line.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(sentence), "{line}: {error}");
    }
}

#[test]
fn what_the_store_refuses_changes_nothing_and_exits_with_1() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[
        ("word", "x"),
        ("most", "9223372036854775807"),
        ("padded", "07"),
    ]);
    let before = cluster.all();
    let no_lease = "there is no lease 7: it has expired, was revoked, or never was";
    let table = [
        ("incr word", "the value is not a decimal integer of 64 bits"),
        (
            "incr padded",
            "the value is not a decimal integer of 64 bits",
        ),
        ("incr most", "the sum does not fit into 64 bits"),
        ("put k v --lease 7", no_lease),
        ("expire word --lease 7", no_lease),
        ("lease keep 7 --once", no_lease),
        ("lease revoke 7", no_lease),
        ("lease show 7", no_lease),
        ("txn put k v lease 7", no_lease),
    ];
    for (line, sentence) in table {
        let (_, result) = single(&cluster, line);
        assert_eq!(code(&result), exit::NO, "{line}");
        let error = result.unwrap_err().to_string();
        // Not "says no: step 1: ...".
        let sentence = format!("says no: {sentence}");
        assert!(error.contains(&sentence), "{line}: {error}");
    }
    assert_eq!(cluster.all(), before);
}

#[test]
fn a_transaction_of_too_many_steps_is_refused_with_the_limit() {
    for step in ["get k", "incr k"] {
        let steps = vec![step; 10_001].join(" and ");
        let (_, result) = single(&Arc::default(), &format!("txn {steps}"));
        let error = result.unwrap_err().to_string();
        assert!(
            error.contains("has 10001 conditions and steps; the limit is 10000"),
            "{error}"
        );
    }
}
