//! What is refused, and with which sentence.

use std::sync::Arc;

use super::cluster::StoreCluster;
use super::{code, single};
use crate::cli::error::exit;
use crate::cli::parse::invocation::Invocation;

#[test]
fn invalid_key_arguments_are_refused_before_anything_is_sent() {
    let table = [
        ("put k v --if-version x", "--if-version must be an integer"),
        ("put k v --if-version -1", "--if-version must be an integer"),
        ("put k v --ttl soon", "--ttl: expected a duration such as 500ms, 10s, 5m, 1h30m or 7d"),
        ("put k v --ttl 0", "--ttl: the minimum duration is 1ms"),
        ("put k v --ttl 900000h", "--ttl: the maximum duration is 100 years"),
        ("put k v --ttl 1s --lease 2", "--ttl and --lease cannot be used together"),
        ("put k v --lease 0", "no lease has the id 0"),
        ("put k v --lease x", "the lease ID must be an integer"),
        ("incr k 1.5", "BY must be an integer"),
        ("incr k 9223372036854775808", "BY is out of range"),
        ("decr k -9223372036854775808", "is out of range for a decrement"),
        ("expire k", "TIME is missing"),
        ("expire k 1s --lease 2", "TIME and --lease cannot be used together"),
        ("ttl", "ttl requires an argument"),
        ("delete", "delete requires an argument"),
        ("delete k --prefix p", "use only one of KEY, --prefix"),
        ("delete --prefix p --from a", "use only one of KEY, --prefix"),
    ];
    refuses(&table);
}

#[test]
fn invalid_lease_watch_and_lock_arguments_are_refused_before_anything_is_sent() {
    let table = [
        (
            "lease frob",
            "lease has no such subcommand; expected one of grant, keep, revoke, list, show",
        ),
        ("lease grant", "TIME is missing: the TTL of the lease"),
        ("lease keep", "the lease ID is missing"),
        ("lease revoke -5", "must be an integer"),
        ("lease list 3", "lease list takes no arguments"),
        ("lease show 3 --once", "--once is for keep only"),
        ("watch", "KEY or --prefix is required"),
        ("watch k --prefix p", "KEY and --prefix cannot be used together"),
        ("watch k --from 0", "--from must be at least 1"),
        ("watch k --limit 0", "--limit must be at least 1"),
        ("watch k --from 3 --present", "--from and --present cannot be used together"),
        ("watch k sh", "argument 2 of watch is unexpected"),
        ("lock l", "COMMAND is missing: put it after --"),
        ("lock l --", "COMMAND is missing: put it after --"),
        ("lock -- sh", "lock requires an argument"),
        ("lock l sh", "argument 2 of lock is unexpected"),
        ("lock l --ttl 10ms -- sh", "--ttl must be at least 1s"),
        ("elect l -- sh", "elect requires at least 2 arguments"),
        ("holder", "holder requires an argument"),
    ];
    refuses(&table);
}

#[test]
fn a_transaction_syntax_error_lists_the_expected_words() {
    let table = [
        ("txn", "txn requires an argument"),
        ("txn frob", "after txn: expected if, get, put, append, incr, "),
        ("txn get", "after get: expected KEY"),
        ("txn put k", "after KEY: expected VALUE"),
        ("txn put k v, incr n", "separate steps with and, not with a comma"),
        ("txn put k v and", "after and: expected get, "),
        ("txn put k v else get k", "word 4 of the transaction, after VALUE: expected ttl, lease"),
        ("txn get k frob", "after KEY: expected and"),
        ("txn if", "after if: expected missing, exists, value, version, modified or created"),
        ("txn if k = 3 then get k", "after if: expected missing, exists, value, "),
        ("txn if version k 3 then get k", "after KEY: expected =, !=, < or >"),
        ("txn if version k = x then get k", "VERSION must be an integer"),
        ("txn if missing k", "after KEY: expected and or then"),
        ("txn if missing k put k v", "after KEY: expected and or then"),
        ("txn if missing k then", "after then: expected get, "),
        ("txn if missing k then get k else", "after else: expected get, "),
        ("txn 'if missing k then get k'", "do not quote the whole transaction"),
        ("txn incr n x", "BY must be an integer"),
        ("txn put k v ttl x", "TIME: expected a duration"),
        ("txn put k v lease 0", "no lease has the id 0"),
        ("txn get k -o json", "after KEY: expected and"),
    ];
    refuses(&table);
}

fn refuses(table: &[(&str, &str)]) {
    for (line, message) in table {
        let error = Invocation::parse_line(line.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(message), "{line}: {error}");
    }
}

#[test]
fn a_refused_command_changes_nothing_and_exits_with_1() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("word", "x"), ("most", "9223372036854775807"), ("padded", "07")]);
    let before = cluster.all();
    let no_lease = "there is no lease 7: it has expired, was revoked, or never existed";
    let table = [
        ("incr word", "the value is not a decimal integer of 64 bits"),
        ("incr padded", "the value is not a decimal integer of 64 bits"),
        ("incr most", "the sum does not fit into 64 bits"),
        ("put k v --lease 7", no_lease),
        ("expire word --lease 7", no_lease),
        ("lease keep 7 --once", no_lease),
        ("lease revoke 7", no_lease),
        ("lease show 7", no_lease),
        ("txn put k v lease 7", no_lease),
    ];
    for (line, message) in table {
        let (_, result) = single(&cluster, line);
        assert_eq!(code(&result), exit::NO, "{line}");
        let error = result.unwrap_err().to_string();
        // Not "rejected the request: step 1: ...".
        let message = format!("rejected the request: {message}");
        assert!(error.contains(&message), "{line}: {error}");
    }
    assert_eq!(cluster.all(), before);
}

#[test]
fn a_transaction_of_too_many_steps_is_refused_with_the_limit() {
    for step in ["get k", "incr k"] {
        let steps = vec![step; 10_001].join(" and ");
        let (_, result) = single(&Arc::default(), &format!("txn {steps}"));
        let error = result.unwrap_err().to_string();
        assert!(error.contains("has 10001 conditions and steps; the limit is 10000"), "{error}");
    }
}
