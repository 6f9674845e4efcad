//! A database as a boundary: its grants, its quota and its eviction policy.

use super::client::*;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::api::changed_keys::{CHANGED_KEYS_QUERY, ChangedKeysQuery};
use crate::kv::etcd::request::{Op, Request};
use crate::kv::etcd::response::Refusal;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::redis::native;
use crate::kv::redis::request::{Call, Job, Mode, Watched};
use crate::kv::{Command, Maintenance, Query, Quota, Reply};
use crate::machine::StateMachine;
use crate::users::channels::Subscriber;
use crate::users::{Change, Grant, Principal, Right};
use crate::wire::codec;

const KIB: u64 = 1 << 10;
const ADMIN: Principal = Principal::NodeFor(1);

impl Client {
    fn administer(&mut self, database: u8, op: DatabaseOp) -> Reply {
        let numbers = self.numbers();
        let command = Administration::Execute {
            session: numbers.session,
            seq: numbers.seq,
            lowest_unanswered: numbers.lowest_unanswered,
            database,
            op,
        };
        let command = self.principal.with_header(&command.to_bytes());
        self.replica.apply_encoded(&command)
    }

    pub(super) fn configure(&mut self, database: u8, quota: Quota, policy: Option<&str>) -> Reply {
        let policy = policy.map(|name| Policy::named(name.as_bytes()).unwrap().number());
        let quota = Some(quota);
        self.administer(database, DatabaseOp::SetQuota { quota, policy })
    }

    pub(super) fn within(&mut self, database: u8, line: &str) -> String {
        self.execute(job(database, line))
    }

    /// Sets keys of 1000 bytes, and returns how many were not refused.
    pub(super) fn fill(&mut self, database: u8, count: usize) -> usize {
        let value = "v".repeat(1000);
        let set = |key: &usize| self.within(database, &format!("SET k{key} {value}")) == "+OK";
        (0..count).filter(set).count()
    }

    pub(super) fn usage_of(&self, database: u8) -> u64 {
        self.replica.kv.keyspace.usage_of(database)
    }
}

fn everything_in(right: Right) -> Grant {
    let prefix = "".into();
    Grant { right, prefix }
}

/// The client of a user who may write database 1 and read database 2. Each of the databases 0 to 3
/// has the key `k`.
fn limited_user() -> Client {
    let mut client = Client::newest();
    (0..4).for_each(|database| drop(client.within(database, "SET k v")));
    client.principal = client.add_user(&[(Right::Admin, "")]);
    let add = Change::Add {
        name: "cache".into(),
        password: String::new(),
        grants: vec![everything_in(Right::Write)],
    };
    assert_eq!(client.administer(1, DatabaseOp::ChangeUsers(add)), Reply::Done);
    let user = Principal::NodeFor(client.revision());
    let (name, grant) = ("cache".into(), everything_in(Right::Read));
    let grant = DatabaseOp::ChangeUsers(Change::Grant { name, grant });
    assert_eq!(client.administer(2, grant), Reply::Done);
    client.restart();
    client.copy_as(user)
}

#[test]
#[cfg(feature = "lua")]
fn a_script_selects_only_a_database_in_which_its_user_may_use_one_of_its_keys() {
    let mut client = limited_user();
    let grant = Grant { right: Right::Write, prefix: "own/".into() };
    let grant = DatabaseOp::ChangeUsers(Change::Grant { name: "cache".into(), grant });
    let user = std::mem::replace(&mut client.principal, ADMIN);
    assert_eq!(client.administer(0, grant), Reply::Done);
    client.principal = user;

    for (own, other, keys, is_allowed) in [
        (1, 3, "0", false),
        (1, 3, "1 lock", false),
        (1, 0, "1 lock", false),
        (1, 0, "2 lock own/lock", true),
        (1, 0, "0", true),
        (1, 2, "1 lock", true),
        (3, 3, "1 lock", true),
    ] {
        let mut eval =
            |script: String| client.evaluated(job(own, &format!("EVAL {script} {keys}")));
        let reply = eval(format!("return(redis.pcall('select',{other}))"));
        let expected = if is_allowed { "+OK" } else { "-NOPERM" };
        assert!(reply.starts_with(expected), "SELECT {other} with the keys {keys}: {reply}");
        let check = eval(format!("return(redis.acl_check_cmd('select',{other}))"));
        assert_eq!(check == ":1", is_allowed);
    }

    let lock = "EVAL redis.pcall('select',0)return(redis.call('incr',KEYS[1])) 1";
    for (key, database) in [("lock", 1), ("own/lock", 0)] {
        assert_eq!(client.evaluated(job(1, &format!("{lock} {key}"))), ":1");
        assert_eq!(client.within(database, &format!("EXISTS {key}")), ":1");
    }
}

#[test]
fn only_a_reader_of_a_database_may_list_its_changed_keys() {
    let client = limited_user();
    for (database, expected) in [(0, "Denied"), (2, "Value"), (3, "Denied"), (16, "Refused")] {
        let mut query = CHANGED_KEYS_QUERY.to_vec();
        codec::encode(&ChangedKeysQuery { database, from: None }, &mut query);
        let query = client.principal.with_header(&bytes::Bytes::from(query));
        let reply = format!("{:?}", client.replica.kv.query(0, &query));
        assert!(reply.starts_with(expected), "{database}: {reply}");
    }
}

#[test]
fn a_grant_for_one_database_reaches_no_other_by_any_command() {
    let client = limited_user();
    let allowed = [
        (1, "SET k w"),
        (1, "FLUSHDB"),
        (1, "DBSIZE"),
        (1, "PUBLISH k message"),
        (2, "PUBSUB NUMSUB k"),
        (2, "KEYS *"),
        (2, "COPY k new DB 1"),
    ];
    for (database, line) in allowed {
        let reply = client.clone().within(database, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    let denied = [
        (0, "GET k"),
        (0, "DBSIZE"),
        (3, "SCAN 0"),
        (3, "RANDOMKEY"),
        (2, "DEL k"),
        (2, "FLUSHDB"),
        (1, "FLUSHALL"),
        (1, "flushsome FLUSHALL"),
        (1, "SWAPDB 1 2"),
        (1, "SWAPDB 3 4"),
        (1, "COPY k new DB 2"),
        (1, "MOVE k 4"),
        (1, "SET moved v; MOVE moved 2"),
        (2, "MOVE k 1"),
        (2, "PUBLISH k message"),
        (1, "PUBLISH +switch-master forged"),
        (1, "PUBLISH __keyspace@0__:k forged"),
        (3, "PUBSUB NUMSUB k"),
    ];
    for (database, line) in denied {
        let mut copy = client.clone();
        let reply = copy.within(database, line);
        assert!(reply.starts_with("-NOPERM"), "{line} is allowed: {reply}");
        assert_eq!(copy.contents(), client.contents(), "{line}");
    }
}

#[test]
fn a_grant_for_one_database_exchanges_no_messages_with_another() {
    let client = limited_user();
    let users = &client.replica.kv.users;
    for [sender, principal] in
        [[client.principal, Principal::Node], [Principal::Node, client.principal]]
    {
        let origin = users.allow_channel(1, sender, Right::Write, b"k").unwrap();
        let hears = |databases| users.hears(Subscriber { principal, databases }, b"k", origin);
        assert_eq!([1 << 1, 1 << 2].map(hears), [true, false]);
    }
}

#[test]
fn a_denied_move_keeps_its_key() {
    let mut client = limited_user();
    client.within(1, "SET mine v");
    assert!(client.within(1, "MOVE mine 2").starts_with("-NOPERM"));
    assert_eq!(client.within(1, "EXISTS mine"), ":1", "the key is lost");
}

#[test]
fn native_and_etcd_requests_and_watches_need_a_grant_in_their_database() {
    let mut client = limited_user();
    let get = Query::Get { key: "k".into() };
    for query in [get, Query::Size] {
        let encoded = client.principal.with_header(&query.to_bytes());
        let reply = client.replica.kv.query(0, &encoded);
        assert!(matches!(reply, Reply::Denied(_)), "{query:?}: {reply:?}");
        for (database, is_allowed) in [(2, true), (3, false)] {
            let words = vec![native::QUERY.into(), query.to_bytes()];
            let reply = client.query(Job::single(database, words));
            assert_eq!(!reply.starts_with("-NOPERM"), is_allowed, "{reply}");
        }
    }
    assert_eq!(client.run(put("k", "w")), Err(Refusal::PermissionDenied));
    assert_eq!(client.grant(0), Err(Refusal::PermissionDenied));
    for (database, expected) in [(2, "+OK"), (3, "*-1")] {
        let watch = watching(database, "k", client.revision(), true);
        assert_eq!(client.execute(watch), expected);
    }
}

#[test]
fn grants_in_a_database_are_changed_by_administrators_only_and_end_with_their_user() {
    let user = limited_user();
    let (name, grant) = (|| "cache".into(), || everything_in(Right::Write));
    let widen = DatabaseOp::ChangeUsers(Change::Grant { name: name(), grant: grant() });
    assert!(matches!(user.clone().administer(0, widen), Reply::Denied(_)));
    let reply = user.clone().configure(1, Quota::Unlimited, None);
    assert!(matches!(reply, Reply::Denied(_)));

    let mut admin = user.copy_as(ADMIN);
    let revoke = DatabaseOp::ChangeUsers(Change::Revoke { name: name(), grant: grant() });
    assert!(matches!(admin.administer(2, revoke.clone()), Reply::Refused(_)));
    assert_eq!(admin.administer(1, revoke), Reply::Done);
    let reply = admin.copy_as(user.principal).within(1, "GET k");
    assert!(reply.ends_with("in database 1"), "{reply}");

    let users = &mut admin.replica.kv.users;
    users.change(99, ADMIN, &Change::Remove { name: name() }).unwrap();
    assert!(users.told_database_grants(ADMIN).is_empty());
}

#[test]
fn a_cache_evicts_only_its_own_keys_and_stays_within_its_quota() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"] {
        let mut client = Client::newest();
        client.fill(0, 50);
        client.fill(2, 50);
        client.configure(1, Quota::Bytes(100 * KIB), Some(policy));
        assert_eq!(client.fill(1, 500), 500);
        assert!((95 * KIB..=100 * KIB).contains(&client.usage_of(1)));
        let counts = [0, 2].map(|database| client.within(database, "DBSIZE"));
        assert_eq!(counts, [":50"; 2], "another database has lost keys");
        assert!(client.replica.gauge("db1_evicted_keys") > 400);
        client.restart();
    }
}

#[test]
fn the_clusters_policy_spares_a_database_with_settings_of_its_own() {
    let mut client = Client::newest();
    client.set_quota(200 * KIB);
    client.redis("setmemory maxmemory-policy allkeys-random");
    client.configure(0, Quota::Unlimited, Some("noeviction"));
    client.fill(0, 50);
    assert_eq!(client.fill(1, 500), 500);
    assert_eq!(client.redis("DBSIZE"), ":50");
    // A write to the spared database still evicts the cache's keys.
    assert!(client.run(put("large", vec![0; 50_000])).is_ok());
    client.configure(0, Quota::Automatic, None);
    client.fill(1, 1000);
    assert_ne!(client.redis("DBSIZE"), ":51");
}

#[test]
fn a_full_database_leaves_the_others_their_room() {
    for (own, other) in [(0, 1), (1, 0)] {
        for order in [[own, other], [other, own]] {
            let mut client = Client::newest();
            client.set_quota(300 * KIB);
            client.configure(own, Quota::Bytes(100 * KIB), None);
            order.into_iter().for_each(|it| _ = client.fill(it, 400));
            for (database, room) in [(own, 100 * KIB), (other, 200 * KIB)] {
                let usage = client.usage_of(database);
                assert!((room - 2 * KIB..=room).contains(&usage), "{usage} of {room}");
            }
            assert_eq!(client.run(put("new", vec![0; 2000])), Err(Refusal::NoSpace));
            client.redis("FLUSHDB");
            assert!(client.run(put("new", vec![0; 2000])).is_ok());
        }
    }
}

#[test]
fn no_command_moves_keys_past_a_quota() {
    let mut client = Client::newest();
    client.configure(1, Quota::Bytes(64 * KIB), None);
    client.within(2, "SETRANGE large 100000 v");
    let moves = ["MOVE large 1", "SWAPDB 1 2", "COPY large large DB 1"];
    for line in moves.into_iter().flat_map(|it| [it.into(), format!("{it}; DBSIZE")]) {
        let mut copy = client.clone();
        let reply = copy.within(2, &line);
        assert!(reply.starts_with("-OOM"), "{line} passes the quota: {reply}");
        assert_eq!(copy.contents(), client.contents());
    }
}

#[test]
fn the_quotas_of_databases_must_fit_into_that_of_the_cluster() {
    let mut client = Client::newest();
    client.set_quota(300 * KIB);
    client.fill(0, 100);
    let left = 300 * KIB - client.usage_of(0);
    let is_refused = |reply| matches!(reply, Reply::Refused(_));
    assert!(is_refused(client.configure(1, Quota::Bytes(left + 1), None)));
    assert_eq!(client.configure(1, Quota::Bytes(left), None), Reply::Done);
    assert!(is_refused(client.maintain(Maintenance::Quota(Quota::Bytes(left - 1)))));
    assert!(client.redis("setmemory maxmemory 70000").contains("lower their quotas"));
}

#[test]
fn the_leader_evicts_down_to_a_lowered_quota() {
    let mut client = Client::newest();
    client.fill(0, 100);
    client.fill(1, 200);
    client.configure(1, Quota::Bytes(64 * KIB), Some("allkeys-random"));
    let is_due = |client: &Client| client.replica.kv.due() == Some((0, Command::Expire.to_bytes()));
    assert!(is_due(&client));
    client.replica.apply(&Command::Expire);
    assert!(!is_due(&client) && client.usage_of(1) <= 64 * KIB);
    assert_eq!(client.redis("DBSIZE"), ":100");
}

#[test]
fn the_eviction_threshold_shrinks_only_large_caches_to_their_floor_and_refuses_nothing() {
    let mut client = Client::newest();
    let as_node = |client: &mut Client, command: Maintenance| {
        let command = Principal::Node.with_header(&command.to_bytes());
        assert_eq!(client.replica.apply_encoded(&command), Reply::Done);
        while client.replica.kv.due() == Some((0, Command::Expire.to_bytes())) {
            client.replica.apply(&Command::Expire);
        }
    };
    // The automatic quota is 1 MiB.
    as_node(&mut client, Maintenance::MemoryLimit { bytes: Some(6 << 20) });
    client.configure(1, Quota::Bytes(500 * KIB), Some("allkeys-random"));
    client.configure(2, Quota::Bytes(100 * KIB), Some("allkeys-random"));
    for (database, keys) in [(0, 50), (1, 400), (2, 80)] {
        client.fill(database, keys);
    }
    let lower = Maintenance::EvictionThreshold { lower: true };
    assert!(matches!(client.maintain(lower), Reply::Denied(_)));
    let before = client.replica.gauge("used_bytes");
    as_node(&mut client, lower);
    client.restart();
    assert_eq!(client.replica.kv.eviction_threshold(), Some(before - before / 8));
    (0..10).for_each(|_| as_node(&mut client, lower));
    let left = client.usage_of(1) / KIB;
    assert!((248..=250).contains(&left), "the cache is not at its floor: {left} KiB");
    assert!(!client.replica.kv.caches().can_shrink);
    assert_eq!([0, 2].map(|it| client.within(it, "DBSIZE")), [":50", ":80"]);
    assert_eq!([0, 1].map(|it| client.fill(it, 200)), [200, 200]);
    (0..20).for_each(|_| as_node(&mut client, Maintenance::EvictionThreshold { lower: false }));
    assert_eq!(client.replica.kv.eviction_threshold(), None);
    as_node(&mut client, lower);
    assert_eq!(client.replica.kv.caches().quota, Some(1 << 20));
    for (mib, remains) in [(6, true), (5, true), (12, false)] {
        let bytes = Some(mib << 20);
        as_node(&mut client, Maintenance::MemoryLimit { bytes });
        assert_eq!(client.replica.kv.eviction_threshold().is_some(), remains);
    }
}

#[test]
fn a_users_compaction_holds_for_that_user_alone() {
    let mut client = Client::newest();
    client.run(put("k", "old")).unwrap();
    let old = client.revision();
    client.run(put("k", "new")).unwrap();
    let admin = client.add_user(&[(Right::Admin, "")]);
    let [one, other] = [(); 2].map(|()| client.add_user(&[(Right::Write, "")]));
    let sees_the_past = |client: &Client, user| {
        let read = client.copy_as(user).run(Op::Range(everything(old)));
        let first = client.replica.kv.events().compacted_for(user, old);
        assert_eq!(read != Err(Refusal::Compacted), first.is_none());
        read.is_ok()
    };
    for (compactor, expected) in [(one, [false, true, true]), (admin, [false; 3])] {
        client.principal = compactor;
        assert!(client.send(Request::Compact(old + 1)).is_ok());
        assert_eq!(client.send(Request::Compact(old + 1)).err(), Some(Refusal::Compacted));
        client.restart();
        let seen = [one, other, admin].map(|user| sees_the_past(&client, user));
        assert_eq!(seen, expected, "the compaction holds for the wrong users");
    }
}

/// A transaction that sets a key in database 1 unless the watched one has changed.
fn watching(database: u8, key: &'static str, revision: u64, existed: bool) -> Job {
    let watched =
        Watched { database, key: key.into(), revision, left_ms: existed.then_some(u64::MAX) };
    let words = vec!["SET".into(), "result".into(), "1".into()];
    Job::of(Mode::Transaction(vec![watched]), [Call { database: 1, words }])
}

#[test]
fn watch_notices_every_change_of_its_key_and_none_of_another() {
    let mut client = Client::newest();
    client.redis("SET present v");
    let revision = client.revision();
    for first in (0..50_000).step_by(5000) {
        let keys = first..first + 5000;
        let lines = keys.map(|key| format!("SET {key} v; EXPIRE {key} 9; DEL {key}"));
        client.redis(&Vec::from_iter(lines).join(";"));
    }
    client.restart();
    let commits = |client: &mut Client| {
        let keys = [("present", true), ("missing", false)];
        keys.map(|(key, existed)| client.execute(watching(0, key, revision, existed)) == "+OK")
    };
    assert_eq!(commits(&mut client), [true; 2], "other keys abort it");
    for (change, expected) in [
        ("EXPIRE present 9; PERSIST present", [false, true]),
        ("DEL present; SET present v", [false, true]),
        ("SET missing v; DEL missing", [true, false]),
    ] {
        let mut copy = client.clone();
        copy.redis(change);
        assert_eq!(commits(&mut copy), expected, "WATCH misses {change}");
    }
}

#[test]
fn a_watch_from_before_the_upgrade_still_notices_a_deletion() {
    let mut client = Client::new();
    let revision = client.revision();
    client.redis("SET k v; DEL k");
    client.replica.apply(&Command::Raise { cluster_version: 7 });
    assert_eq!(client.execute(watching(0, "k", revision, false)), "*-1");
    assert_eq!(client.execute(watching(0, "other", revision, false)), "+OK");
}

#[test]
fn no_reservation_takes_room_that_is_in_use() {
    let mut client = Client::newest();
    client.set_quota(400 * KIB);
    client.redis("setmemory maxmemory-policy allkeys-lru");
    client.fill(0, 100);
    client.fill(1, 150);
    let is_refused = |reply| matches!(reply, Reply::Refused(_));
    // Database 0 could be evicted, and database 1 stays above its quota.
    assert_eq!(client.configure(1, Quota::Bytes(64 * KIB), None), Reply::Done);
    let left = 400 * KIB - client.usage_of(0) - client.usage_of(1);
    let too_large = client.configure(2, Quota::Bytes(left + KIB), None);
    assert!(is_refused(too_large), "a reservation evicts keys");
    assert_eq!(client.configure(2, Quota::Bytes(left - KIB), None), Reply::Done);
    let lowered = client.maintain(Maintenance::Quota(Quota::Bytes(390 * KIB)));
    assert!(is_refused(lowered));
}

#[test]
fn a_small_write_removes_few_keys_of_a_mass_expiry() {
    let mut client = Client::newest();
    let expiring = (0..3000).map(|key| format!("SET {key} v PX 10"));
    client.redis(&Vec::from_iter(expiring).join(";"));
    client.replica.at.time_ms += 100;
    assert_eq!(client.redis("SET k v;EXISTS 999"), "+OK :0");
    assert!(client.replica.kv.keyspace.db0.len() > 2900);
}

#[test]
fn a_write_of_any_protocol_fits_its_share_to_the_byte() {
    let writes: [fn(&mut Client); 5] = [
        |it| _ = it.redis("SET new v"),
        |it| _ = it.redis("RPUSH new v; SET more v"),
        |it| _ = it.within(1, "MOVE k 0"),
        |it| _ = it.run(put("new", "v")),
        |it| {
            let numbers = it.numbers();
            it.replica.apply(&super::numbered(numbers.session, numbers.seq, 1, super::append("v")));
        },
    ];
    let mut base = Client::newest();
    base.redis("SETRANGE filler 70000 v");
    base.within(1, "SET k v");
    base.configure(1, Quota::Bytes(64 * KIB), None);
    for (number, write) in writes.into_iter().enumerate() {
        let mut unlimited = base.clone();
        write(&mut unlimited);
        assert!(unlimited.usage_of(0) > base.usage_of(0));
        for is_own in [false, true] {
            for (lacking, expected) in [(0, &unlimited), (1, &base)] {
                let mut client = base.clone();
                let room = unlimited.usage_of(0) - lacking;
                match is_own {
                    true => _ = client.configure(0, Quota::Bytes(room), None),
                    false => client.set_quota(room + 64 * KIB),
                }
                write(&mut client);
                assert_eq!(
                    client.usage_of(0),
                    expected.usage_of(0),
                    "write {number} lacks {lacking} bytes; own quota: {is_own}"
                );
            }
        }
    }
}

#[test]
fn a_write_evicts_a_neighbours_keys_only_from_a_cache_in_the_same_share() {
    const CACHE: Option<&str> = Some("allkeys-random");
    let own = Quota::Bytes(64 * KIB);
    let settings = [
        (Quota::Automatic, None),
        // Changes nothing, so the cluster's policy still applies.
        (Quota::Unlimited, None),
        (Quota::Unlimited, Some("noeviction")),
        (Quota::Unlimited, CACHE),
        (own, None),
        (own, CACHE),
    ];
    for cluster_policy in ["noeviction", "allkeys-random"] {
        let mut base = Client::newest();
        base.set_quota(128 * KIB);
        base.redis(&format!("setmemory maxmemory-policy {cluster_policy}"));
        base.within(1, "SETRANGE k 30000 v");
        base.within(2, "SETRANGE k 30000 v");
        for writer_quota in [Quota::Unlimited, own] {
            for (quota, policy) in settings {
                let mut client = base.clone();
                // The writer may evict, but has no key with a TTL to give up.
                assert_eq!(client.configure(1, writer_quota, Some("volatile-random")), Reply::Done);
                assert_eq!(client.configure(2, quota, policy), Reply::Done);
                let replies = ["a", "b", "c"].map(|key| client.within(1, &format!("COPY k {key}")));
                let is_shared = writer_quota != own && quota != own;
                let may_evict = is_shared && policy.or(Some(cluster_policy)) == CACHE;
                let case = format!("{cluster_policy}, {writer_quota:?}, {quota:?}, {policy:?}");
                assert_eq!(client.within(2, "DBSIZE") == ":0", may_evict, "{case}");
                assert_eq!(replies[2] == ":1", may_evict, "{case}");
            }
        }
    }
}

/// A smaller member can lower the cluster's quota below the reservations.
#[test]
fn at_version_7_shares_shrink_with_the_clusters_quota_and_with_an_overfull_neighbour() {
    let mut client = Client::new();
    client.replica.apply(&Command::Raise { cluster_version: 7 });
    client.redis("SETRANGE k 10000 v");
    client.within(1, "SETRANGE k 70000 v");
    let shared = client.usage_of(0);
    let own = client.usage_of(1);
    for (reserved, cluster, expected) in [
        (100_000, 200_000, [100_000, 100_000]),
        (100_000, 100_000, [0, 100_000 - shared]),
        (100_000, 99_999, [99_999 - own, 99_999 - shared]),
        (66_000, 200_000, [200_000 - own, 66_000]),
    ] {
        client.configure(1, Quota::Bytes(reserved), None);
        let keyspace = &client.replica.kv.keyspace;
        let quotas = [0, 1].map(|it| keyspace.quota_of(keyspace.share_of(it), Some(cluster)));
        assert_eq!(quotas, expected.map(Some), "{reserved} of {cluster}");
        let needed = shared + own.max(reserved);
        assert!(keyspace.check_cluster_quota(Some(needed)).is_ok());
        assert!(keyspace.check_cluster_quota(Some(needed - 1)).is_err());
    }
}

#[test]
fn the_gate_keeps_invalid_settings_of_a_database_out_of_the_log() {
    let gate = Client::newest().replica.kv.gate();
    let set = |bytes, policy| DatabaseOp::SetQuota { quota: Some(Quota::Bytes(bytes)), policy };
    let grant = |right| {
        DatabaseOp::ChangeUsers(Change::Grant { name: "ann".into(), grant: everything_in(right) })
    };
    for (database, op, is_valid) in [
        (15, set(64 * KIB, None), true),
        (16, set(64 * KIB, None), false),
        (15, set(64 * KIB - 1, None), false),
        (15, set(64 * KIB, Some(99)), false),
        (15, grant(Right::Write), true),
        (16, grant(Right::Write), false),
        (15, grant(Right::Admin), false),
    ] {
        let command =
            Administration::Execute { session: 1, seq: 1, lowest_unanswered: 1, database, op };
        assert_eq!(gate(&command.to_bytes()).is_ok(), is_valid, "{command:?}");
    }
}

#[test]
fn a_user_who_loses_its_last_grant_gains_no_database() {
    let user = limited_user();
    let mut admin = user.copy_as(ADMIN);
    for (database, right) in [(1, Right::Write), (2, Right::Read)] {
        let revoke = Change::Revoke { name: "cache".into(), grant: everything_in(right) };
        assert_eq!(admin.administer(database, DatabaseOp::ChangeUsers(revoke)), Reply::Done);
    }
    admin.restart();
    let users = &admin.replica.kv.users;
    assert!((0..16).all(|it| users.allow_database(user.principal, it).is_err()));
}

#[test]
fn a_user_neither_lists_the_grants_of_others_nor_compacts_without_writing_database_0() {
    let mut client = limited_user();
    let mut admin = client.copy_as(ADMIN);
    for name in ["user1", "cache"] {
        let grant = Change::Grant { name: name.into(), grant: everything_in(Right::Read) };
        assert_eq!(admin.administer(0, DatabaseOp::ChangeUsers(grant)), Reply::Done);
    }
    client = admin.copy_as(client.principal);
    let told = client.replica.kv.users.told_database_grants(client.principal);
    assert!(told.iter().map(|it| it.0).eq(client.principal.user()));
    assert_eq!(client.send(Request::Compact(3)).err(), Some(Refusal::PermissionDenied));
}

/// Whoever adds a key and has a backup can sign tokens for every user.
#[test]
fn only_a_node_adds_a_key_for_tokens() {
    let mut client = limited_user();
    let add = Administration::AddTokenKey([7; 32]).to_bytes();
    for sender in [Principal::Anonymous, client.principal, ADMIN, Principal::Node] {
        client.replica.apply_encoded(&sender.with_header(&add));
        client.restart();
        let keys = client.replica.kv.users.token_keys();
        assert_eq!(keys.len(), usize::from(sender == Principal::Node), "{sender:?}");
    }
}
