//! Copies, follows and compares an etcd with a given history.

use std::collections::BTreeMap;
use std::io::{BufRead, Read, Write};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{AT_ONCE, LONG, serve};
use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::tests::{Cancelling, run, store};
use crate::cli::migrate::etcd::client::{Client, Url};
use crate::cli::migrate::etcd::copy::{Copy, Settings};
use crate::cli::migrate::follow::{self, Followed};
use crate::cli::migrate::import;
use crate::cli::migrate::sink::Report;
use crate::cli::parse::invocation::Invocation;
use crate::cli::parse::request::Command;
use crate::client::Clerk;
use crate::kv::Versioned;

/// The revision of the first read. All later changes of a history happen right after that read.
const COPIED: u64 = 100;

#[derive(Default)]
struct Etcd {
    /// The events of a watch, with their revisions and keys.
    history: Vec<(u64, &'static str, Value)>,
    /// The granted and the remaining seconds of each lease.
    leases: BTreeMap<u64, [i64; 2]>,
    was_read: bool,
    is_other_cluster: bool,
    /// Replaces the response of the first watch.
    watch_end: Option<Value>,
    /// Replaces the history when the first watch begins.
    restored: Option<Box<Etcd>>,
}

fn number(field: &Value) -> u64 {
    field.as_str().map_or(0, |it| it.parse().unwrap())
}

impl Etcd {
    /// Puts each key at its revision, or deletes it if it begins with `-`.
    fn with(changes: &[(u64, &'static str)]) -> Self {
        let mut etcd = Self::default();
        for &(revision, change) in changes {
            let key = change.trim_start_matches('-');
            let old = etcd.keys_at(revision).remove(key).unwrap_or_default();
            let version = number(&old["version"]) + 1;
            let created = if version == 1 { revision } else { number(&old["create_revision"]) };
            let kv = json!({
                "key": BASE64_STANDARD.encode(key),
                "value": BASE64_STANDARD.encode(revision.to_string()),
                "create_revision": created.to_string(),
                "mod_revision": revision.to_string(),
                "version": version.to_string(),
                "lease": key.strip_prefix("lease").unwrap_or("0"),
            });
            let event = json!({"type": (key != change).then_some("DELETE"), "kv": kv});
            etcd.history.push((revision, key, event));
        }
        etcd
    }

    fn keys_at(&self, revision: u64) -> BTreeMap<&'static str, Value> {
        let mut keys = BTreeMap::new();
        for (_, key, event) in self.history.iter().filter(|it| it.0 <= revision) {
            match event["type"] {
                Value::Null => keys.insert(*key, event["kv"].clone()),
                _ => keys.remove(key),
            };
        }
        keys
    }

    /// A page has one key.
    fn range(&mut self, request: &Value) -> Value {
        let last = self.history.last().filter(|_| self.was_read);
        let head = last.map_or(COPIED, |it| it.0.max(COPIED));
        self.was_read = true;
        let [start, end] = ["key", "range_end"]
            .map(|it| BASE64_STANDARD.decode(request[it].as_str().unwrap_or("")).unwrap());
        let mut keys = self.keys_at(match number(&request["revision"]) {
            0 => head,
            revision => revision,
        });
        keys.retain(|key, _| *key.as_bytes() >= *start && (end == [0] || *key.as_bytes() < *end));
        let page = Vec::from_iter(keys.values().take(1));
        let id = if self.is_other_cluster { "2" } else { "1" };
        let header = json!({"cluster_id": id, "revision": head.to_string()});
        json!({"header": header, "kvs": page, "more": keys.len() > 1, "count": keys.len()})
    }

    fn answer(&mut self, path: &str, request: &Value) -> Value {
        match path {
            "/v3/kv/range" => self.range(request),
            "/v3/lease/leases" => {
                let ids = self.leases.keys().map(|id| json!({"ID": id.to_string()}));
                json!({"leases": Vec::from_iter(ids)})
            }
            "/v3/lease/timetolive" => {
                let [granted, left] = self.leases.get(&number(&request["ID"])).unwrap_or(&[0, -1]);
                json!({"grantedTTL": granted.to_string(), "TTL": left.to_string()})
            }
            "/v3/maintenance/status" => json!({}),
            // A watch breaks after three revisions.
            _ => {
                if let Some(restored) = self.restored.take() {
                    self.is_other_cluster = restored.is_other_cluster;
                    self.history = restored.history;
                }
                let start = number(&request["create_request"]["start_revision"]);
                let events = self.history.iter().filter(|it| (start..start + 3).contains(&it.0));
                let events = json!({"events": Vec::from_iter(events.map(|it| &it.2))});
                json!({"result": self.watch_end.take().unwrap_or(events)})
            }
        }
    }

    fn start(self) -> Client {
        let etcd = Mutex::new(self);
        let address = serve(move |socket| {
            let lines = (&mut *socket).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|it| !it.is_empty()).collect();
            let length = head.iter().find_map(|it| it.strip_prefix("Content-Length: "))?;
            let body = (&mut *socket).take(length.parse().unwrap());
            let request: Value = serde_json::from_reader(body).unwrap();
            let reply = etcd.lock().answer(head[0].split(' ').nth(1)?, &request).to_string();
            let chunks = format!("{:x}\r\n{reply}\n\r\n", reply.len() + 1);
            // A watch without later changes stays open.
            let start = number(&request["create_request"]["start_revision"]);
            let is_idle = start > 0 && etcd.lock().history.iter().all(|it| it.0 < start + 3);
            let chunks = if is_idle { chunks } else { chunks + "0\r\n\r\n" };
            let response = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
            socket.get_mut().write_all(response.as_bytes()).ok()
        });
        let url = Url::parse(&format!("etcd://{address}"), None).unwrap();
        Client::open(&url, LONG).unwrap()
    }

    /// Copies the keys into a store whose history begins at revision 10.
    fn copy_into<T>(self, target: &Clerk, prefix: &str, then: impl FnOnce(&mut Copy) -> T) -> T {
        let etcd = self.start();
        let report = Report::quiet();
        let settings = Settings { prefix: prefix.as_bytes(), ..settings() };
        let mut copy = Copy::new(etcd, settings, target, &report);
        copy.copy_keys(&Interrupt::that_ends()).unwrap();
        assert_eq!(copy.revision, COPIED);
        let result = then(&mut copy);
        assert_eq!(report.skipped.get(), 0);
        result
    }
}

fn settings() -> Settings<'static> {
    Settings { is_followed: true, prefix: b"", leased_ttl: None, first_revision: 10 }
}

fn follow(copy: &mut Copy) -> Result<Followed, Failure> {
    follow::etcd::follow(copy, AT_ONCE, &Interrupt::that_ends(), &Report::quiet())
}

fn found(target: &Clerk, key: &str) -> Versioned {
    target.get_versioned(key).unwrap().expect(key)
}

#[test]
fn a_copy_holds_one_revision_and_keeps_the_order_of_creations_and_changes() {
    let history = [(9, "d"), (9, "e"), (10, "c"), (13, "b"), (50, "a"), (60, "d"), (101, "-e")];
    let target = store("");
    Etcd::with(&history).copy_into(&target, "", |copy| copy.finish().unwrap());
    let keys = ["e", "c", "b", "a", "d"].map(|key| found(&target, key));
    assert_eq!(keys.each_ref().map(|it| it.created), [10, 11, 13, 50, 10]);
    assert_eq!(keys.each_ref().map(|it| it.modified), [10, 11, 13, 50, 60]);
    assert_eq!(keys.map(|it| it.version), [1, 1, 1, 1, 2]);
    target.put("next", "").unwrap();
    assert_eq!(found(&target, "next").created, 1_000_102);
}

#[test]
fn a_broken_watch_resumes_at_the_next_revision() {
    let history =
        [(99, "a"), (100, "b"), (101, "a"), (102, "c"), (102, "d"), (103, "e"), (104, "-b")];
    let target = store("");
    let followed = Etcd::with(&history).copy_into(&target, "", follow).unwrap();
    assert!(followed.is_equal());
    assert_eq!((followed.changes, followed.compared), (5, 4));
    let created = ["a", "c", "d", "e"].map(|key| found(&target, key).created);
    assert_eq!(created, [99, 102, 102, 103]);
    target.put("next", "").unwrap();
    assert!(found(&target, "next").created > 1_000_104);
}

#[test]
fn a_later_key_is_created_after_those_whose_revisions_were_raised() {
    let target = store("");
    let history = [(99, "a"), (100, "b"), (101, "c")];
    let etcd = Etcd::with(&history).start();
    let report = Report::quiet();
    let settings = Settings { first_revision: 500, ..settings() };
    let mut copy = Copy::new(etcd, settings, &target, &report);
    copy.copy_keys(&Interrupt::that_ends()).unwrap();
    follow(&mut copy).unwrap();
    assert_eq!(["a", "b", "c"].map(|key| found(&target, key).created), [500, 501, 502]);
}

#[test]
fn changes_outside_the_prefix_only_advance_the_position() {
    let target = store("SET b own");
    let history = [(50, "b"), (101, "a1"), (102, "b"), (103, "-b")];
    let followed = Etcd::with(&history).copy_into(&target, "a", follow).unwrap();
    assert!(followed.is_equal());
    assert_eq!(run(&target, "MGET a1 b"), "101 own");
}

#[test]
fn a_cancelled_watch_fails_the_import() {
    let mut etcd = Etcd::with(&[(101, "a")]);
    etcd.watch_end = Some(json!({"canceled": true}));
    let error = etcd.copy_into(&store(""), "", follow).unwrap_err();
    assert!(error.to_string().contains("must watch all keys"), "{error}");
}

/// Runs `kvcli import`, without its retries.
fn import_into(target: &Clerk, etcd: Etcd, options: &str) -> Result<(), Failure> {
    let line = format!("import etcd://{} {options}", etcd.start().url.address);
    let invocation = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
    let Command::Import(args) = invocation.command else { panic!("{line}") };
    import::run_with(target, target, &args, false, &Interrupt::that_ends()).map(drop)
}

#[test]
fn an_import_that_has_written_does_not_exit_as_if_it_had_not() {
    let mut etcd = Etcd::with(&[(20, "a"), (101, "b")]);
    etcd.watch_end = Some(json!({"canceled": true}));
    let failure = import_into(&store(""), etcd, "--follow").unwrap_err();
    assert_eq!(failure.code(), exit::NO, "something is written, but: {failure}");

    // The switch raises the revisions, and writes a lease although there is no key.
    let mut incomplete = 0;
    for case in Cancelling::cases() {
        let target = store("");
        let etcd = Etcd { leases: [(7, [60, 60])].into(), ..Etcd::default() };
        let Err(failure) = import_into(&Cancelling::clerk(&target, case, None), etcd, "") else {
            break;
        };
        target.put("next", "").unwrap();
        if found(&target, "next").created > COPIED {
            assert_eq!(failure.code(), exit::UNKNOWN, "something is written, but: {failure}");
            incomplete += 1;
        }
    }
    assert!(incomplete > 1, "no request followed the first write");
}

#[test]
fn after_a_compacted_watch_only_changed_keys_of_the_source_are_written() {
    let mut etcd = Etcd::with(&[(20, "a"), (30, "b"), (40, "c"), (101, "-b"), (102, "c")]);
    etcd.watch_end = Some(json!({"compact_revision": "102"}));
    let target = store("SET own 1");
    let followed = etcd.copy_into(&target, "", follow).unwrap();
    assert_eq!((followed.copies, followed.differing), (2, 1));
    assert_eq!(run(&target, "MGET a c own; EXISTS b"), "20 102 1 :0");
    assert_eq!(found(&target, "a").modified, 20);
    assert_eq!(found(&target, "c").created, 40);
}

#[test]
fn an_etcd_with_another_history_at_the_same_revision_is_copied_again() {
    let mut etcd = Etcd::with(&[(20, "a"), (101, "b")]);
    etcd.restored = Some(Box::new(Etcd::with(&[(30, "a"), (101, "b")])));
    let target = store("");
    assert!(etcd.copy_into(&target, "", follow).unwrap().is_equal());
    assert_eq!(run(&target, "MGET a b"), "30 101", "the old history was kept");
}

#[test]
fn an_etcd_that_comes_back_without_most_keys_leaves_the_copy_as_it_is() {
    let mut etcd = Etcd::with(&[(20, "a"), (21, "b"), (22, "c"), (101, "d")]);
    etcd.restored = Some(Box::new(Etcd::with(&[(2, "new"), (101, "d")])));
    let target = store("");
    let error = etcd.copy_into(&target, "", follow).unwrap_err();
    assert!(error.to_string().contains("The copy is kept"), "{error}");
    assert_eq!(run(&target, "MGET a b c"), "20 21 22");
}

#[test]
fn another_cluster_at_the_same_address_fails_the_import_and_deletes_nothing() {
    let mut etcd = Etcd::with(&[(20, "a"), (101, "b")]);
    let mut other = Etcd::with(&[(101, "b")]);
    other.is_other_cluster = true;
    etcd.restored = Some(Box::new(other));
    let target = store("");
    let error = etcd.copy_into(&target, "", follow).unwrap_err();
    assert!(error.to_string().contains("2 instead of 1"), "{error}");
    assert_eq!(run(&target, "GET a"), "20");
}

#[test]
fn the_comparison_finds_a_difference_at_each_position() {
    for damage in ["SET a 1", "SET b 1", "DEL b", "SET c 1", "SET d 1", "DEL d", "SET e 1"] {
        let target = store("");
        let followed = Etcd::with(&[(20, "b"), (30, "d")]).copy_into(&target, "", |copy| {
            run(&target, damage);
            follow(copy).unwrap()
        });
        assert_eq!(followed.differing, 1, "{damage}");
    }
}

#[test]
fn leases_outlast_the_import_and_then_get_their_own_time() {
    let seconds = |target: &Clerk| {
        let mut leases = target.leases().unwrap();
        leases.retain(|it| it.left_ms > 0);
        Vec::from_iter(leases.iter().map(|it| [it.ttl_ms / 1000, it.left_ms / 1000]))
    };
    // Lease 4 has ended, and lease 5 has no key.
    for (prefix, kept) in [("", 4), ("lease", 3)] {
        let mut etcd =
            Etcd::with(&[(21, "lease1"), (22, "lease2"), (23, "lease3"), (24, "lease4")]);
        etcd.leases = [(1, [5, 0]), (2, [599, 58]), (3, [601, 60]), (5, [90, 80])].into();
        let target = store("");
        etcd.copy_into(&target, prefix, |copy| {
            assert_eq!(seconds(&target), [[600; 2], [600; 2], [601; 2], [600; 2]]);
            copy.finish().unwrap();
        });
        assert_eq!(seconds(&target), [[5, 5], [599, 60], [601, 61], [90, 81]][..kept]);
    }
}

#[test]
fn with_a_ttl_for_leased_keys_no_lease_is_copied() {
    let mut etcd = Etcd::with(&[(101, "lease1"), (102, "plain")]);
    etcd.leases = [(1, [5, 5])].into();
    let target = store("");
    etcd.copy_into(&target, "", |copy| {
        copy.settings.leased_ttl = Some(Duration::from_secs(7));
        follow(copy).unwrap();
    });
    assert_eq!(run(&target, "PTTL lease1; PTTL plain"), ":7000 :-1");
    assert!(target.leases().unwrap().is_empty());
}

#[test]
fn following_needs_an_etcd_that_has_every_selected_key_of_the_target() {
    let names = ["a", "b", "c", "d", "e"];
    for chosen in 0..1 << names.len() {
        let keys = Vec::from_iter((0..).zip(names).filter(|(bit, _)| chosen >> bit & 1 == 1));
        let target = store(&String::from_iter(keys.iter().map(|(_, it)| format!("SET {it} 0; "))));
        for prefix in ["", "b", "c"] {
            let mut etcd = Etcd::with(&[(20, "b"), (30, "d")]).start();
            let checked = follow::etcd::check_target(&mut etcd, &target, prefix.as_bytes());
            let mut selected = keys.iter().map(|(_, it)| it).filter(|it| it.starts_with(prefix));
            let extra = selected.find(|it| !["b", "d"].contains(it));
            let named = checked.err().map(|error| error.to_string()[..5].to_owned());
            assert_eq!(named, extra.map(|it| format!("key {it}")), "{keys:?} {prefix}");
        }
    }
}
