//! The quota, the budget and the replicated settings of cluster version 6.

use super::client::*;
use super::*;
use crate::kv::SessionSeq;
use crate::kv::etcd::request::{Keys, Request};
use crate::kv::etcd::response::Refusal;
use crate::kv::policy::budget;
use crate::kv::redis::upload::Name;
use crate::users::Right;

const MIB: u64 = 1 << 20;

fn with_memory(bytes: Option<u64>) -> Client {
    let mut client = Client::new();
    client.replica.apply_encoded(&Kv::limit_memory(bytes).unwrap());
    client
}

#[test]
fn a_full_store_takes_only_the_etcd_requests_that_do_not_grow_it() {
    let mut client = Client::new();
    client.grant(7).unwrap();
    client.run(put("k", "12")).unwrap();
    client.set_quota(1);
    for (request, grows) in [
        (Request::Op(put("k", "34")), false),
        (Request::Op(put("k", "123")), true),
        (Request::Op(all(vec![all(vec![put("j", "")])])), true),
        (Request::Op(all(vec![put("j", ""), delete(Keys::one("k"))])), false),
        (Request::Grant { id: 8, ttl_s: 9 }, true),
        (Request::Renew(vec![7]), false),
        (Request::Revoke(7), false),
    ] {
        let refusal = client.clone().send(request.clone()).err();
        assert_eq!(refusal, grows.then_some(Refusal::NoSpace), "{request:?}");
    }
}

#[test]
fn only_a_transaction_that_frees_memory_first_may_exceed_the_quota_by_less_than_an_eighth() {
    let mut client = Client::new();
    client.redis("SETRANGE filler 8000 v; SET a v");
    client.set_quota(client.usage());
    let margin = client.usage() / 8;
    for (line, is_refused) in [
        (format!("DEL a; SETRANGE b {} v", margin - 1), false),
        (format!("DEL a; SETRANGE b {margin} v"), true),
        ("SET b v; DEL a".into(), false),
        ("SET b vv; DEL a".into(), true),
        ("DEL missing; SET b v".into(), true),
    ] {
        assert_eq!(client.clone().redis(&line).starts_with("-OOM"), is_refused, "{line}");
    }
}

#[test]
fn the_later_of_the_quota_and_maxmemory_applies() {
    let mut client = Client::new();
    client.set_quota(MIB);
    client.redis("setmemory maxmemory 70000");
    client.restart();
    assert_eq!(client.replica.gauge("quota_bytes"), 70_000);
    client.set_quota(2 * MIB);
    assert_eq!(client.replica.gauge("quota_bytes"), 2 * MIB);
}

#[test]
fn the_budget_follows_the_logged_memory_limit_and_not_the_replicas_own() {
    for (limit, expected) in
        [(None, 1024 * MIB), (Some(MIB), 64 * MIB), (Some(520 * MIB), 65 * MIB)]
    {
        let kv = with_memory(limit).replica.kv.with_memory_limit(Some(800 * MIB));
        assert_eq!(kv.budget().memory, expected);
    }
}

#[test]
fn free_work_is_bounded_and_serves_only_its_own_command() {
    let work = 1 << 19;
    let fits = |words, within, after| {
        let _unit = budget::start(Budget { work: work as u64, memory: 0 });
        budget::with_free_work(words, || budget::work(within));
        budget::work(after);
        budget::check().is_ok()
    };
    assert!(fits(10, 10, work) && !fits(10, 11, work));
    assert!(!fits(10, 0, work + 1));
    assert!(fits(9 * work, 5 * work, 0) && !fits(9 * work, 5 * work + 1, 0));
}

#[test]
fn a_write_is_complete_or_undone_wherever_its_budget_ends() {
    let mut client = Client::new();
    client.redis("MSET a 1 b 1 c 1; SADD set 1 2 3");
    client.execute(job(3, "MSET a 2 b 2"));
    let writes: [fn(&mut Client) -> bool; 5] = [
        |it| it.redis("FLUSHALL") == "+OK",
        |it| it.redis("SWAPDB 0 3") == "+OK",
        |it| it.redis("SUNIONSTORE a set set") == ":3",
        |it| it.redis("DEL a; MOVE c 3") == ":1 :1",
        |it| it.run(delete(Keys::prefix(""))).is_ok(),
    ];
    for (number, write) in writes.into_iter().enumerate() {
        let mut complete = client.clone();
        assert!(write(&mut complete));
        let enough = (0..1_000_000).step_by(50).find(|work| {
            let mut copy = client.clone();
            copy.replica.kv.local.max_work = *work;
            let is_done = write(&mut copy);
            let expected = if is_done { &complete } else { &client };
            assert_eq!(copy.contents(), expected.contents(), "write {number} with {work} work");
            is_done
        });
        assert!(enough > Some(0), "write {number}: {enough:?}");
    }
}

#[test]
fn the_history_takes_from_one_mib_to_an_eighth_of_the_memory() {
    for (memory, most) in
        [(Some(800 * MIB), 100 * MIB), (Some(1 << 40), 4096 * MIB), (None, 4096 * MIB)]
    {
        let is_refused = [MIB - 1, MIB, most, most + 1].map(|bytes| {
            let command = Maintenance::HistorySize { bytes: Some(bytes) };
            matches!(with_memory(memory).maintain(command), Reply::Refused(_))
        });
        assert_eq!(is_refused, [true, false, false, true]);
    }
}

#[test]
fn settings_need_an_administrator_or_a_node() {
    let mut client = Client::new();
    let grants = [(Right::Admin, ""), (Right::Write, ""), (Right::Admin, "backup")];
    let [admin, writer, backup] = grants.map(|grant| client.add_user(&[grant]));
    for (command, needs_node) in [
        (Maintenance::HistorySize { bytes: None }, false),
        (Maintenance::Quota(Quota::Unlimited), false),
        (Maintenance::Checkpoint, false),
        (Maintenance::MemoryLimit { bytes: None }, true),
        (Maintenance::Clock { offset_ms: 1, may_go_back: true }, true),
    ] {
        let is_denied = [Principal::Node, admin, writer, backup, Principal::Anonymous].map(|by| {
            let reply = client.replica.apply_encoded(&by.with_header(&command.to_bytes()));
            matches!(reply, Reply::Denied(_))
        });
        assert_eq!(is_denied, [false, needs_node, true, true, true], "{command:?}");
    }
}

#[test]
fn the_unix_clock_goes_back_only_if_the_command_says_so() {
    let mut replica = Client::new().replica;
    for (offset_ms, may_go_back, expected) in
        [(5, false, 5), (4, false, 5), (6, false, 6), (4, true, 4)]
    {
        replica.apply_encoded(&Kv::set_unix_clock(offset_ms, may_go_back).unwrap());
        assert_eq!(replica.kv.resources().unwrap().unix_offset_ms, Some(expected));
    }
}

#[test]
fn commands_that_version_5_cannot_apply_need_version_6() {
    let numbers = SessionSeq { session: 1, seq: 1, lowest_unanswered: 1 };
    let old = body(job(0, "SET k v"));
    assert_eq!(Kv::level_of(&numbers.command(&old)), 5);
    let (name, mut costly) = (Name::of(1, &old), old.clone());
    request::Traits::mark_costly(&mut costly);
    for command in [
        numbers.command(&costly),
        numbers.command(&name.parts(&old).next().unwrap()),
        numbers.command(&name.execution(&old)),
        numbers.command(&body(job(0, "SET k v; HPERSIST h FIELDS 1 f"))),
        numbers.command(&body(job(0, "setmemory maxmemory 0"))),
        Client::new().command(&Request::Compact(1).encode()),
        Principal::Node.with_header(&vec![crate::kv::keyspace::read_sample::PREFIX].into()),
        Kv::set_unix_clock(0, false).unwrap(),
        Maintenance::HistorySize { bytes: None }.to_bytes(),
    ] {
        assert_eq!(Kv::level_of(&command), 6, "{command:?}");
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_script_resumes_its_scan_without_searching_for_the_cursor() {
    use super::client::{Client, body, shown};
    use crate::kv::redis::request::Job;

    let mut client = Client::newest();
    let pairs: String = (0..600).map(|key| format!(" {key} v")).collect();
    client.redis(&format!("MSET{pairs}"));
    client.replica.kv.local.max_work = 4_000_000;
    let script = "local cursor, keys = '0', 0 repeat \
        local page = redis.call('SCAN', cursor, 'COUNT', 2) \
        cursor, keys = page[1], keys + #page[2] until cursor == '0' return keys";
    let words = ["EVAL", script, "0"].map(Into::into).into();
    let request = client.numbers().command(&body(Job::single(0, words)));
    let at = At { index: client.replica.at.index + 1, ..client.replica.at };
    let effects = client.replica.kv.evaluate(at, &request);
    assert_eq!(shown(&client.replica.apply_encoded(&effects)), ":600");
}

#[test]
fn a_large_deletion_is_releasable_until_the_next_write() {
    let mut client = super::client::Client::newest();
    let mut releasable_after = |commands| {
        client.redis(commands);
        client.replica.kv.resources().unwrap().releasable_bytes
    };
    for write in ["SETRANGE a 7000000 v", "SETRANGE b 7000000 v", "SETRANGE c 7000000 v"] {
        releasable_after(write);
    }
    assert!(releasable_after("FLUSHALL") > 4_000_000);
    assert_eq!(releasable_after("SET k v"), 0);
}
