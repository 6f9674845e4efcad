//! Globs in place of keys and prefixes.

use std::sync::Arc;

use super::cluster::StoreCluster;
use super::{clerk, pipe, request};
use crate::cli::globs;
use crate::cli::parse::request::{Command, Format};

const LINES: [&str; 19] = [
    "get @",
    "get @ --meta",
    "ttl @",
    "expire @ 1h",
    "persist @",
    "cas @ 1 2",
    "delete @",
    "delete green @",
    "delete --prefix @",
    "scan @",
    "scan --prefix @ --keys --all",
    "scan @ -o json",
    "scan @ -o table",
    "txn get @",
    "txn delete @",
    "txn scan @",
    "txn put a 1 and clear @",
    "txn if exists @ then put a 1",
    "txn if missing @ then put a 1",
];

fn store_with(key: &str) -> Arc<StoreCluster> {
    let cluster = Arc::<StoreCluster>::default();
    cluster.put(&[("green", "1"), (key, "1")]);
    cluster
}

#[test]
fn a_glob_that_matches_nothing_gets_a_hint_and_the_answer_of_any_missing_key() {
    for line in LINES {
        let run = |stored: &str, name: &str| {
            let line = line.replace('@', name);
            pipe(&store_with(stored), line.as_bytes(), Format::Raw, false)
        };
        let (plain_output, errors, plain_code) = run("grey", "no]such[");
        assert_eq!(errors, "", "{line}");
        for glob in ["gr*", "*", "gr??n", "gr[ae]y"] {
            let (output, errors, code) = run("grey", glob);
            assert!(errors.contains("not as a pattern"), "{line} {glob}: {errors}");
            assert_eq!((&output, code), (&plain_output, plain_code), "{line}");
        }
        assert_eq!(run("gr*", "gr*").1, "", "{line}");
    }
}

#[test]
fn a_prefix_is_suggested_only_if_it_means_the_same_as_the_glob() {
    assert!(globs::hint(b"gr*").unwrap().ends_with("scan gr"));
    assert!(globs::hint(b"*").unwrap().ends_with("scan \"\""));
    assert!(globs::hint(b"gr*n").unwrap().contains("redis-cli"));
}

#[test]
fn a_glob_in_a_watch_or_a_grant_gets_a_hint() {
    let clerk = clerk(&store_with("a*"));
    for (line, is_hinted) in [
        ("watch gr*", true),
        ("watch --prefix gr*", true),
        ("watch a*", false),
        ("watch b", false),
        ("user add ann --write shop/*", true),
        ("user grant ann read *", true),
        ("user grant ann read shop/", false),
    ] {
        let hint = match request(line).command {
            Command::Watch(args) => globs::for_watch(&clerk, &args.watch),
            Command::User(command) => globs::for_grants(&command),
            other => panic!("{other:?}"),
        };
        assert_eq!(hint.is_some(), is_hinted, "{line}");
    }
}
