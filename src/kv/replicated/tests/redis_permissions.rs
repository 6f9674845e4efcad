//! The permissions that each Redis command needs, including those that only nodes should send.

use std::sync::Arc;

use bytes::Bytes;

use super::client::*;
use crate::kv::redis::native;
use crate::kv::redis::request::{Effects, Job, Mode, Step, Watched};
use crate::kv::redis::state::libraries::{Libraries, Library};
use crate::kv::redis::table::{self, SCRIPT, Spec, WRITE};
use crate::kv::{Op, Query, Scan};
use crate::resp::Value;
use crate::resp::binary::put_value;
use crate::users::{Principal, Right};
use crate::wire::codec;

/// The calls that [`shortest_call`] cannot derive. A key in `r/` is read, and one in `w/` written.
const CALLS: &[&str] = &[
    "bitop AND w/new r/string r/missing",
    "copy r/string w/new",
    "copy r/string w/new DB 5",
    "del w/string w/set",
    "exists r/string r/set",
    "georadius r/geo 1 1 9 km STORE w/new",
    "georadius r/geo 1 1 9 km STOREDIST w/new",
    "georadiusbymember r/geo a 9 km STORE w/new",
    "geosearch r/geo FROMMEMBER a BYRADIUS 9 km",
    "geosearchstore w/new r/geo FROMMEMBER a BYRADIUS 9 km",
    "geosearchstore w/string r/missing FROMLONLAT 1 1 BYRADIUS 9 km",
    "keys r/*",
    "memory USAGE r/string",
    "mget r/string r/missing",
    "mset w/string 2 w/new 2",
    "object ENCODING r/string",
    "pfcount r/sketch r/missing",
    "pfmerge w/sketch r/sketch",
    "pfmerge w/new r/sketch",
    "publish w/channel message",
    "pubsub NUMSUB r/one r/other",
    "scan 0 MATCH r/*",
    "scanfrom a 0 MATCH r/*",
    "sdiffstore w/new r/set r/missing",
    "sinterstore w/new r/set r/set",
    "sort r/set BY r/* GET r/* STORE w/new",
    "spublish w/channel message",
    "sunionstore w/new r/set r/missing",
    "xgroup CREATE w/new group $ MKSTREAM",
    "xinfo STREAM r/missing",
    "zdiffstore w/new 2 r/geo r/missing",
    "zinterstore w/new 2 r/geo r/set",
    "zrangestore w/new r/geo 0 -1",
    "zunionstore w/new 2 r/geo r/set",
];

/// The client of a user who may read `r/` and write `w/`, but has no right to `n/`.
fn user(database: u8) -> Client {
    let mut client = Client::new();
    for prefix in ["n/", "r/", "w/"] {
        let line = "SET _string 1; SADD _set 1; GEOADD _geo 1 1 a; PFADD _sketch a";
        assert_eq!(client.execute(job(database, &line.replace('_', prefix))), "+OK :1 :1 :1");
    }
    client.execute(job(5, "SET other 1"));
    client.add_user(&[(Right::Admin, "")]);
    client.principal = client.add_user(&[(Right::Read, "r/"), (Right::Write, "w/")]);
    client
}

/// A call with the required arguments of the command's syntax.
fn shortest_call(spec: &Spec) -> String {
    let (mut words, mut depth) = (vec![spec.name], 0);
    for word in spec.syntax.split_whitespace() {
        depth += word.matches('[').count();
        if depth == 0 {
            words.push(match word {
                "key" | "key1" | "key2" | "source" | "destination" | "new-name" => {
                    if spec.is(WRITE) { "w/missing" } else { "r/missing" }
                }
                "min" | "max" if spec.name.contains("lex") => "-",
                _ if word.starts_with(char::is_uppercase) => word.split('|').next().unwrap(),
                _ => "1",
            });
        }
        depth -= word.matches(']').count();
    }
    words.join(" ")
}

/// Runs the job on a copy, and checks that a denial changes no key.
fn is_denied(client: &Client, job: Job) -> bool {
    let mut copy = client.clone();
    let is_denied = copy.execute(job.clone()).starts_with("-NOPERM");
    assert!(!is_denied || copy.contents() == client.contents(), "{job:?}");
    if job.calls().all(|call| !call.is(WRITE)) {
        assert_eq!(client.query(job).starts_with("-NOPERM"), is_denied);
    }
    is_denied
}

#[test]
fn every_command_needs_the_right_to_each_of_its_keys_in_every_database() {
    let is_listed = |spec: &Spec| CALLS.iter().any(|it| it.split(' ').next() == Some(spec.name));
    let has_keys = |spec: &Spec| !matches!(spec.keys, table::Keys::Range(0, ..));
    let derived = table::specs().filter(|it| has_keys(it) && !it.is(SCRIPT) && !is_listed(it));
    let listed = CALLS.iter().map(|it| it.to_string());
    let lines: Vec<_> = derived.map(shortest_call).chain(listed).collect();
    let mut wrong = Vec::new();
    for database in [0, 3] {
        let client = user(database);
        for line in &lines {
            if !line.contains('/') || is_denied(&client, job(database, line)) {
                wrong.push(format!("denied, or without a key: {line}"));
            }
            for (enough, too_little) in [("w/", "r/"), ("r/", "n/")] {
                for (start, _) in line.match_indices(enough) {
                    let line = [&line[..start], too_little, &line[start + 2..]].concat();
                    if !is_denied(&client, job(database, &line)) {
                        wrong.push(format!("allowed in database {database}: {line}"));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn commands_about_all_keys_or_the_cluster_need_a_right_without_a_prefix() {
    let mut libraries = Libraries::default();
    libraries.add(Arc::new(Library::new(b"lib", b"code", Vec::new()))).unwrap();
    let restore =
        Job::single(0, vec!["putlibraries".into(), libraries.dump().into(), "flush".into()]);
    let mut client = user(0).copy_as(Principal::Node);
    assert_eq!(client.execute(restore.clone()), "+OK");
    let table = [
        ("keys *", Right::Read),
        ("keys w*", Right::Read),
        ("scan 0", Right::Read),
        ("randomkey", Right::Read),
        ("dumplibraries", Right::Read),
        ("listlibraries WITHCODE", Right::Read),
        ("flushdb", Right::Write),
        ("flushall", Right::Write),
        ("flushsome FLUSHDB", Right::Write),
        ("swapdb 0 5", Right::Write),
        ("deletelibrary lib", Right::Admin),
        ("flushlibraries", Right::Admin),
        ("setmemory maxmemory 0", Right::Admin),
        ("setmemory maxmemory-policy allkeys-lru", Right::Admin),
        ("pubsub CHANNELS", Right::Admin),
        ("subscribers 1 1 1", Right::Admin),
    ];
    let mut jobs = Vec::from(table.map(|(line, needed)| (job(0, line), needed)));
    jobs.push((restore, Right::Admin));
    for (right, prefix) in [
        (Right::Write, "w/"),
        (Right::Admin, "backup"),
        (Right::Read, ""),
        (Right::Write, ""),
        (Right::Admin, ""),
    ] {
        client.principal = client.add_user(&[(right, prefix)]);
        for (job, needed) in &jobs {
            let expected = right < *needed || !prefix.is_empty();
            assert_eq!(is_denied(&client, job.clone()), expected, "{right} {prefix:?}: {job:?}");
        }
    }
}

#[test]
fn even_a_command_without_keys_needs_an_existing_user() {
    for principal in [Principal::Anonymous, Principal::NodeFor(9)] {
        let mut client = user(0).copy_as(principal);
        assert!(client.query(job(0, "DBSIZE")).starts_with("Denied"));
        assert!(client.redis("DBSIZE").starts_with("Denied"));
    }
}

#[test]
fn a_denied_command_undoes_its_transaction() {
    assert!(is_denied(&user(3), job(3, "SET w/new 1; GET n/string")));
}

#[test]
fn watching_a_key_without_the_right_to_read_it_aborts_the_transaction() {
    for (key, expected) in [("r/missing", "+OK"), ("n/missing", "*-1")] {
        let (mut client, mut job) = (user(0), job(0, "SET w/new 1"));
        let watched =
            Watched { database: 0, key: key.into(), revision: client.revision(), left_ms: None };
        job.mode = Mode::Transaction(vec![watched]);
        assert_eq!(client.execute(job), expected);
    }
}

/// A native client can send effects that no script has produced.
#[test]
fn the_effects_of_a_script_need_the_rights_of_their_sender() {
    let (mut client, mut calls, mut reply) = (user(0), Vec::new(), Vec::new());
    for key in ["r/string", "w/string"] {
        Effects::add(&mut calls, 1, 0, &[b"del", key.as_bytes()]);
    }
    put_value(&mut reply, &Value::OK);
    let steps = [Step::Effects(Effects::encode(&reply, &calls))].into();
    client.execute(Job { mode: Mode::Pipeline, steps });
    assert_eq!(client.redis("EXISTS r/string; EXISTS w/string"), ":1 :0");
}

#[test]
fn native_requests_need_their_rights_in_another_database() {
    let client = user(3);
    let is_allowed = |name: &'static str, request| {
        !is_denied(&client, Job::single(3, vec![name.into(), request]))
    };
    for (name, reads, writes) in
        [("n/string", false, false), ("r/string", true, false), ("w/string", true, true)]
    {
        let key = || Bytes::from(name);
        assert_eq!(is_allowed(native::QUERY, Query::Get { key: key() }.to_bytes()), reads);
        assert!(!is_allowed(native::QUERY, Query::Scan(Scan::range(name, None)).to_bytes()));
        for op in [Op::Delete { key: key() }, Op::Put { key: key(), value: key() }] {
            assert_eq!(is_allowed(native::command_for(&op), codec::to_bytes(&op)), writes);
        }
    }
}
