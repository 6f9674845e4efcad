//! Versions, numbers, times to live and transactions.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::StoreCluster;
use super::{code, pipe, single};
use crate::cli::error::exit;
use crate::cli::parse::request::Format;

/// Executes lines of a pipe, and compares the answer to each.
fn answers(cluster: &Arc<StoreCluster>, format: Format, table: &[(&str, &str)]) {
    for (line, expected) in table {
        let (out, errors, _) = pipe(cluster, line.as_bytes(), format, false);
        assert_eq!(out.trim_end(), *expected, "{line}: {errors}");
    }
}

#[test]
fn a_version_guards_a_put() {
    let cluster = Arc::default();
    let table = [
        ("put k a --if-version 0", "1"),
        ("put k b --if-version 0", "(differs) 1"),
        ("put k b --if-version 1", "2"),
        ("put k c --if-version 3 --ttl 10s", "(differs) 2"),
        ("put missing a --if-version 3", "(differs) 0"),
        ("get k", "b"),
        ("get missing --meta", "(missing)"),
    ];
    answers(&cluster, Format::Raw, &table);
    for (line, expected) in [
        ("put k c --if-version 2", exit::DONE),
        ("put k c --if-version 2", exit::NO),
        ("get missing --meta", exit::NO),
        ("ttl missing", exit::NO),
        ("expire missing 10s", exit::NO),
    ] {
        let (_, result) = single(&cluster, line);
        assert_eq!(code(&result), expected, "{line}");
    }
}

#[test]
fn key_metadata_is_printed_in_each_format() {
    let cluster = Arc::default();
    answers(&cluster, Format::Raw, &[("put k 'a b' --ttl 90s", "ok")]);
    let raw = "\"a b\" version=1 created=3 modified=3 expires=90s";
    answers(&cluster, Format::Raw, &[("get k --meta", raw)]);
    let json =
        r#"{"created":3,"lease":null,"modified":3,"ttl_ms":90000,"value":"a b","version":1}"#;
    answers(&cluster, Format::Json, &[("get k --meta", json)]);
    let table = "a b\nversion 1, created at revision 3, modified at revision 3, expires in 90s";
    answers(&cluster, Format::Table, &[("get k --meta", table)]);
}

#[test]
fn keys_expire_at_their_ttl_and_not_before() {
    let cluster = Arc::<StoreCluster>::default();
    let table = [
        ("put k a --ttl 10s", "ok"),
        ("ttl k", "10s"),
        ("expire k 2h", "ok"),
        ("ttl k", "2h"),
        ("persist k", "ok"),
        ("ttl k", "never"),
        ("expire k 1.5s", "ok"),
        ("ttl k -o json", r#"{"exists":true,"lease":null,"ttl_ms":1500}"#),
    ];
    answers(&cluster, Format::Raw, &table);
    cluster.pass(Duration::from_millis(1400));
    answers(&cluster, Format::Raw, &[("get k", "a")]);
    cluster.pass(Duration::from_millis(200));
    answers(&cluster, Format::Raw, &[("get k", "(missing)")]);
}

#[test]
fn counters_are_incremented_and_decremented() {
    let table = [
        ("incr n", "1"),
        ("incr n 41", "42"),
        ("decr n 2", "40"),
        ("incr n -50", "-10"),
        ("decr n -10 -o json", r#"{"number":0}"#),
        ("get n", "0"),
    ];
    answers(&Arc::default(), Format::Raw, &table);
}

#[test]
fn a_range_is_deleted_atomically() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a", ""), ("b1", ""), ("b2", ""), ("c", ""), ("d", "")]);
    let table = [
        ("delete --prefix b", "2"),
        ("delete --prefix b", "0"),
        ("delete --from c --to d", "1"),
        ("scan --keys", "a d"),
        ("delete --to d -o table", "1 key removed"),
        ("delete --all", "1"),
        ("scan", "(empty)"),
    ];
    answers(&cluster, Format::Raw, &table);
}

#[test]
fn an_empty_variable_deletes_nothing() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a", ""), ("b", ""), ("c", "")]);
    for (line, advice) in [
        ("delete --prefix ''", "use delete --all"),
        ("del --prefix=", "use delete --all"),
        ("delete --from ''", "use delete --all"),
        ("delete --from '' --to ''", "omit --to"),
        ("delete --from a --to ''", "omit --to"),
        ("delete --to ''", "omit --to"),
        ("delete --from '' --to b", "omit --from"),
        ("delete --all a", "use only one"),
        ("delete --all --prefix a", "use only one"),
        ("txn clear ''", "use delete --all"),
        ("txn if missing a then get a else delete a and clear ''", "use delete --all"),
    ] {
        let (_, errors, code) = pipe(&cluster, line.as_bytes(), Format::Raw, false);
        assert_eq!(cluster.all().len(), 3, "{line} has deleted keys");
        assert!(code == exit::USAGE && errors.contains(advice), "{line}: {errors}");
    }

    let table = [("delete --to b", "1"), ("delete --from c", "1"), ("delete --all", "1")];
    answers(&cluster, Format::Raw, &table);
}

#[test]
fn a_step_that_covers_only_a_part_of_its_range_exits_with_4() {
    let cluster = Arc::<StoreCluster>::default();
    (0..=crate::kv::MAX_DELETED).for_each(|key| cluster.put(&[(&format!("k{key}"), "")]));

    let (out, _, code) = pipe(&cluster, b"txn scan k\nget none", Format::Raw, true);
    assert!(code == exit::UNKNOWN && out.ends_with("(more)\n"), "{code}: {out:.99}");
    for (line, expected) in [
        ("txn if exists none then get a else scan k", exit::UNKNOWN),
        ("txn scan k10000", exit::DONE),
        ("txn clear k", exit::UNKNOWN),
        ("txn clear k", exit::DONE),
    ] {
        let outcome = single(&cluster, line).1.unwrap();
        assert_eq!((outcome.code, outcome.note.is_some()), (expected, expected != 0), "{line}");
    }
}

#[test]
fn a_step_that_clears_a_range_of_exactly_10_000_keys_exits_with_0() {
    let cluster = Arc::<StoreCluster>::default();
    (0..10_000).for_each(|key| cluster.put(&[(&format!("k{key}"), "")]));
    cluster.put(&[("later", "")]);
    let outcome = single(&cluster, "txn clear k").1.unwrap();
    assert_eq!((outcome.code, outcome.note), (exit::DONE, None));
    assert_eq!(cluster.all().len(), 1);
}

#[test]
fn a_transaction_is_one_line_in_a_pipe_with_an_answer_to_each_step() {
    let cluster = Arc::<StoreCluster>::default();
    let swap = "txn if version k = 1 and missing x then put k v and incr n 2 else get k";
    let table = [
        (swap, "(differs) (missing)"),
        ("put k old", "ok"),
        (swap, "ok 2 2"),
        (swap, "(differs) v"),
        ("txn put and and and get and", "ok 1 and"),
        ("txn put a x, and put b y and scan a", "ok 1 1 a x, and and"),
        ("txn get k and get none and delete k and delete k", "ok v (missing) 1 0"),
        ("txn clear a and scan a and append z '1 2'", "ok 2 (empty) 3"),
        ("txn put t 1 ttl 5s and expire b 1m and persist b", "ok 1 1 1"),
        ("ttl t", "5s"),
        ("txn if value b = y and exists n and modified b > 0 then decr n", "ok 1"),
    ];
    answers(&cluster, Format::Raw, &table);
    let (_, result) = single(&cluster, "txn if missing n then get n");
    assert_eq!(code(&result), exit::NO);
}

#[test]
fn a_transaction_result_is_printed_as_a_table_and_as_json() {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("a", "1")]);
    let line = "txn if exists a then incr a and put b 'x y' and get b and scan a";
    let expected = "ok\nincr a: 2\nput b: version 1\nget b: \"x y\"\nscan a: a 2";
    answers(&cluster, Format::Table, &[(line, expected)]);
    let (out, _, _) = pipe(&cluster, line.as_bytes(), Format::Json, false);
    let answer: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(answer["held"], true);
    assert_eq!(answer["answers"][0]["number"], 3);
    assert_eq!(answer["answers"][1]["version"], 2);
    assert_eq!(answer["answers"][2]["value"], "x y");
    assert_eq!(answer["answers"][3]["items"][0]["key"], "a");
}

#[test]
fn a_transaction_may_have_several_lines() {
    let cluster = Arc::default();
    let input = b"txn\nif missing a then\n\nput a 1 and\nput b 2\nget b\nfrob\n";
    let (out, errors, _) = pipe(&cluster, input, Format::Raw, false);
    assert_eq!(out, "ok 1 1\n2\n(error)\n");
    assert!(errors.starts_with("line 7: "), "{errors}");
    // What is not finished at the end of the input is not executed.
    let (out, errors, _) = pipe(&cluster, b"txn put a 2 and\n", Format::Raw, false);
    assert_eq!(out, "(error)\n");
    assert!(errors.starts_with("line 1: after and: expected get, "), "{errors}");
}

#[test]
fn a_failed_step_rolls_back_the_transaction() {
    let cluster = Arc::default();
    let lines = b"put word x\ntxn put a 1 and incr word\nget a\n";
    let (out, errors, _) = pipe(&cluster, lines, Format::Raw, false);
    assert_eq!(out, "ok\n(error)\n(missing)\n");
    assert!(errors.contains("step 2: ") && errors.contains("nothing was changed"), "{errors}");
}
