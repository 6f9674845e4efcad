//! Cluster version 4: the memory quota, and expiry under load.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::kv::{Condition, Life, OVER_QUOTA, OnFailure, Quota, Step, Transaction};

impl Replica {
    fn at_version(cluster_version: u32) -> Self {
        let mut replica = Self::new(Limits::default());
        replica.apply(&Command::Raise { cluster_version });
        replica
    }

    fn set_quota(&mut self, quota: Quota) -> Reply {
        self.apply_encoded(&Maintenance::Quota(quota).to_bytes())
    }

    fn is_refused(&mut self, steps: Vec<Step>) -> bool {
        match self.take_steps(steps) {
            Reply::Refused(why) if why.starts_with(OVER_QUOTA) => true,
            Reply::Transacted(_) | Reply::Failed { .. } => false,
            other => panic!("{other:?}"),
        }
    }

    fn store_digest(&self) -> u64 {
        let mut digest = Digest::new();
        self.kv.keyspace.db0.digest(&mut digest);
        digest.finish()
    }

    fn put_expiring(&mut self, prefix: u64, count: u64, ttl_ms: u64) {
        let put = |number| put(&format!("{prefix}/{number}"), 1, Life::For(ttl_ms));
        assert!(!self.is_refused((0..count).map(put).collect()));
    }
}

#[test]
fn the_automatic_quota_rises_only_with_cluster_version_7() {
    let quota_mib = |cluster_version| {
        let mut replica = Replica::at_version(cluster_version);
        replica.apply_encoded(&Kv::limit_memory(Some(2 << 30)).unwrap());
        replica.kv.quota_bytes().unwrap() >> 20
    };
    assert_eq!([4, 6, 7].map(quota_mib), [592, 592, 1228], "an old log replays differently");
}

fn put(key: &str, len: usize, life: Life) -> Step {
    let (key, value) = (key.to_string().into(), vec![b'1'; len].into());
    Step::Put { key, value, life }
}

#[test]
fn above_the_quota_only_what_does_not_grow_the_store_is_executed() {
    let mut replica = Replica::at_version(4);
    let granted = vec![Step::Grant { ttl_ms: 9000 }, put("a", 5000, Life::Granted)];
    assert!(!replica.is_refused(granted));
    let lease = replica.at.index;
    assert!(!replica.is_refused(vec![put("b", 5000, Life::UntilDeleted)]));
    replica.set_quota(Quota::Bytes(1000));
    let mut replica = replica.reloaded();
    assert_eq!(replica.gauge("keys"), 2, "nothing is evicted");

    let (key, value) = (|| Bytes::from("b"), || Bytes::from("x"));
    let before = replica.store_digest();
    for step in [
        put("c", 0, Life::UntilDeleted),
        put("b", 5001, Life::UntilDeleted),
        Step::Append { key: key(), value: value() },
        Step::Overwrite { key: key(), offset: 8_000_000, value: value() },
        Step::Copy { from: key(), to: "c".into() },
        Step::Rename { from: key(), to: "longer".into() },
        Step::Add { key: "n".into(), amount: 1 },
        Step::Grant { ttl_ms: 1 },
    ] {
        assert!(replica.is_refused(vec![step.clone()]), "{step:?}");
        assert_eq!(replica.store_digest(), before, "{step:?}");
    }
    for steps in [
        vec![put("b", 5000, Life::UntilDeleted)],
        vec![Step::Expire { key: key(), life: Life::For(10) }],
        vec![Step::Renew { lease }],
        vec![put("c", 10, Life::UntilDeleted), Step::Delete { key: key() }],
        vec![Step::Revoke { lease }],
        vec![put("d", 10, Life::UntilDeleted)],
    ] {
        assert!(!replica.is_refused(steps.clone()), "{steps:?}");
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let key = || (1..4usize).prop_map(|len| Bytes::from("k".repeat(len * len * len * len)));
    (0..9, key(), key(), 0..3000usize).prop_map(|(kind, key, to, len)| {
        let value = Bytes::from(vec![b'1'; len]);
        match kind {
            0 => Step::Put { key, value, life: Life::UntilDeleted },
            1 => Step::Put { key, value, life: Life::For(50) },
            2 => Step::Append { key, value },
            3 => Step::Overwrite { key, offset: len as u64, value: "x".into() },
            4 => Step::Copy { from: key, to },
            5 => Step::Rename { from: key, to },
            6 => Step::AddDecimal { key, amount: "1e300".into() },
            7 => Step::Add { key, amount: i64::MAX },
            _ => Step::Delete { key },
        }
    })
}

proptest! {
    /// A replica that restarts must refuse the same writes as one that does not.
    #[test]
    fn no_write_grows_the_store_past_the_quota(transactions in vec(vec(any_step(), 1..3), 1..40)) {
        const QUOTA: u64 = 5000;
        let mut replica = Replica::at_version(4);
        replica.set_quota(Quota::Bytes(QUOTA));
        for steps in transactions {
            replica.is_refused(steps);
            let used = replica.gauge("used_bytes");
            // The index of deadlines may exceed it: three keys, with 98 bytes of names.
            assert!(used <= QUOTA + 3 * 48 + 98, "{used}");
            assert_eq!(replica.reloaded().gauge("used_bytes"), used);
        }
    }
}

#[test]
fn the_quota_follows_the_memory_limit_unless_it_is_set() {
    let limit = |bytes| Kv::limit_memory(Some(bytes)).unwrap();
    let mut older = Replica::at_version(3);
    assert_eq!(older.set_quota(Quota::Bytes(1)), Reply::NotYet);
    assert_eq!(Kv::level_of(&limit(1)), 4);

    let mut replica = Replica::at_version(4);
    assert_eq!(replica.gauge("quota_bytes"), 0);
    let from_client = Maintenance::MemoryLimit { bytes: Some(1) }.to_bytes();
    assert!(matches!(replica.apply_encoded(&from_client), Reply::Denied(_)));
    replica.apply_encoded(&limit(384 << 20));
    assert_eq!(replica.gauge("quota_bytes"), 64 << 20);
    replica.apply_encoded(&limit((3072 + 272) << 20));
    assert_eq!(replica.gauge("quota_bytes"), 1 << 30);
    for (quota, bytes) in [(Quota::Bytes(7), 7), (Quota::Unlimited, 0), (Quota::Automatic, 1 << 30)]
    {
        replica.set_quota(quota);
        assert_eq!(replica.reloaded().gauge("quota_bytes"), bytes);
    }
}

#[test]
fn the_quota_bounds_the_replies_that_sessions_keep() {
    let mut replica = Replica::at_version(4);
    replica.set_quota(Quota::Bytes(64 << 20));
    assert!(!replica.is_refused(vec![put("k", 8 << 20, Life::UntilDeleted)]));
    for _ in 0..10 {
        replica.take_steps(vec![Step::Get { key: "k".into() }]);
    }
    assert_eq!(replica.gauge("reply_bytes") >> 20, 24);
}

#[test]
fn from_cluster_version_4_a_lease_does_not_wait_for_keys_that_expire_later() {
    for (cluster_version, leases_left) in [(2, 1), (3, 1), (4, 0)] {
        let mut replica = Replica::at_version(cluster_version);
        replica.take_steps(vec![Step::Grant { ttl_ms: 10 }]);
        replica.put_expiring(0, 3000, 20);
        replica.at.time_ms = 100;
        replica.apply(&Command::Expire);
        assert_eq!(replica.gauge("leases"), leases_left, "{cluster_version}");
    }
}

#[test]
fn from_cluster_version_8_a_lease_does_not_wait_for_keys_that_expire_earlier() {
    for (cluster_version, leases_left) in [(7, 2), (8, 1)] {
        let mut replica = Replica::at_version(cluster_version);
        replica.put_expiring(0, 1100, 10);
        for ttl_ms in [99, 100] {
            replica.take_steps(vec![Step::Grant { ttl_ms }]);
        }
        replica.at.time_ms += 100;
        replica.apply(&Command::Expire);
        assert_eq!(replica.gauge("leases"), leases_left, "{cluster_version}");
    }
}

#[test]
fn from_cluster_version_8_a_lock_with_a_ttl_can_be_taken_during_a_mass_expiry() {
    let swap = Op::Cas { key: "lock".into(), expected: None, value: "11".into() };
    let transaction = Op::Transact(Transaction {
        conditions: vec![Condition::missing("lock")],
        then: vec![put("lock", 2, Life::For(100))],
        otherwise: Vec::new(),
        on_failure: OnFailure::default(),
    });
    for op in [swap, transaction] {
        for (cluster_version, ttl_ms, holder) in [(7, 99, "1"), (8, 99, "11"), (8, 100, "1")] {
            let mut replica = Replica::at_version(cluster_version);
            replica.put_expiring(0, 1100, 10);
            replica.take_steps(vec![put("lock", 1, Life::For(ttl_ms))]);
            replica.at.time_ms += 100;
            let session = replica.open();
            replica.apply(&numbered(session, 1, 1, op.clone()));
            assert_eq!(replica.read("lock").unwrap(), holder, "{cluster_version}, {ttl_ms}");
        }
    }
}

#[test]
fn from_cluster_version_4_writes_cannot_outrun_expiry() {
    for (cluster_version, keys_left) in [(3, 20_000), (4, 2000)] {
        let mut replica = Replica::at_version(cluster_version);
        for round in 0..10 {
            replica.at.time_ms += 10;
            replica.put_expiring(round, 2000, 1);
        }
        assert_eq!(replica.gauge("keys"), keys_left, "{cluster_version}");
    }
}

#[test]
fn while_anything_has_a_deadline_the_time_is_logged_every_second() {
    let mut replica = Replica::at_version(2);
    assert_eq!(replica.kv.due(), None);
    replica.put_expiring(0, 1, 2500);
    for due in [1000, 2000, 2501] {
        assert_eq!(replica.kv.due(), Some((due, Command::Expire.to_bytes())));
        replica.at.time_ms = due;
        replica.apply(&Command::Expire);
    }
    assert_eq!(replica.kv.due(), None);
}
