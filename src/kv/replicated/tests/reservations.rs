//! Databases that share a cluster's quota, under generated writes and changes of every setting.

use super::client::{Client, body, job, leased, shown};
use super::*;
use crate::kv::keyspace::shares::Share;
use crate::kv::redis::native;
use crate::kv::redis::request::Job;
use crate::kv::{Life, OVER_QUOTA, Step};
use crate::raft::tests::dice::Dice;
use crate::testkit::scaled;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const USED: [u8; 4] = [0, 1, 2, 3];

/// `#` is the rest of a key's name, `$` a value, and `@` the next database.
const COMMANDS: &[&str] = &[
    "SET s# $",
    "SET s# $ EX 50",
    "APPEND s# $",
    "HSET h# f $",
    "HSETEX h# EX 50 FIELDS 1 g $",
    "HEXPIRE h# 50 FIELDS 1 f",
    "RPUSH l# $",
    "SADD m# $",
    "ZADD z# 1 $",
    "PFADD p# $",
    "XADD x# * f $",
    "XADD x# * f $;XGROUP CREATE x# g 0;XREADGROUP GROUP g c STREAMS x# >",
    "LPOP l#;SET s# $$",
    "RENAME s# s##",
    "MOVE s# @",
    "COPY s# c# DB @",
    "SWAPDB 1 @",
    "EVAL redis.call('restore','r#',0,redis.call('dump','s#')) 0",
    "DEL s# h# l# x#",
    "GET s#",
];

/// Writes that a full database accepts, although they add to its usage.
const EXEMPT: &[Write] = &[
    Write::Redis("EXPIRE s# 50"),
    Write::Redis("GETEX s# EX 50"),
    Write::Redis("EXPIRE s# 50;EXPIRE h# 50"),
    Write::Redis("GET s#;EXPIRE s# 50;TTL s#"),
    Write::Redis("SET s# $ XX EX 50"),
    Write::Redis("EVAL redis.call('expire','s#',50) 0"),
    Write::NativeTtl,
    Write::EtcdLease,
];

const POLICIES: [&str; 6] =
    ["noeviction", "noeviction", "allkeys-lru", "allkeys-lfu", "volatile-lfu", "volatile-ttl"];

#[derive(Clone, Copy, Debug)]
enum Write {
    Redis(&'static str),
    NativePut,
    NativeTtl,
    EtcdLease,
    Library,
}

#[derive(Clone, Copy, Debug)]
struct Action {
    write: Write,
    database: u8,
    key: u64,
    name_len: usize,
    value_len: usize,
    lease: i64,
}

impl Action {
    /// Returns the reply as text.
    fn run(self, client: &mut Client) -> String {
        let name = format!("{}{}", self.key, "n".repeat(self.name_len));
        let key = format!("s{name}");
        let value = "v".repeat(self.value_len);
        let op = match self.write {
            Write::Redis(line) => {
                let line = line.replace('@', &(self.database % 3 + 1).to_string());
                let line = line.replace('$', &value).replace('#', &name);
                return client.evaluated(job(self.database, &line));
            }
            Write::Library => {
                let function = format!("redis.register_function('f{}',function() end)", self.key);
                let code = format!("#!lua name=l{}\n{function} --{value}", self.key);
                let words = vec!["loadlibrary".into(), code.into(), "replace".into()];
                return client.evaluated(Job::single(self.database, words));
            }
            Write::EtcdLease => {
                return format!("{:?}", client.run(leased(&key, value, self.lease)));
            }
            Write::NativePut => Op::Put { key: key.into(), value: value.into() },
            Write::NativeTtl => Op::Transact(Transaction {
                then: vec![Step::Expire { key: key.into(), life: Life::For(50_000) }],
                ..Transaction::default()
            }),
        };
        if self.database > 0 {
            let words = vec![native::command_for(&op).into(), codec::to_bytes(&op)];
            return client.execute(Job::single(self.database, words));
        }
        let numbers = client.numbers();
        let command = numbered(numbers.session, numbers.seq, numbers.seq, op);
        format!("{:?}", client.replica.apply(&command))
    }
}

impl Client {
    fn raised_to(cluster_version: u32) -> Self {
        let mut client = Self::new();
        client.replica.apply(&Command::Raise { cluster_version });
        client
    }

    /// Logs a job as the leader does, which runs its scripts first.
    pub(super) fn evaluated(&mut self, job: Job) -> String {
        // On a busy machine, the scripts after the first would be left for another request.
        crate::util::time_slice::make_unlimited();
        let mut command = self.principal.with_header(&self.numbers().command(&body(job)));
        if Kv::needs_evaluation(&command) {
            let index = self.replica.at.index + 1;
            command = self.replica.kv.evaluate(At { index, ..self.replica.at }, &command);
        }
        shown(&self.replica.apply_encoded(&command))
    }

    fn report_memory(&mut self, bytes: u64) -> Reply {
        self.replica.apply_encoded(&Kv::limit_memory(Some(bytes)).unwrap())
    }

    /// The automatic quota of a small node is a sixth of its memory.
    fn report_quota(&mut self, bytes: u64) -> Reply {
        self.report_memory(6 * bytes)
    }

    fn keyspace(&self) -> &Keyspace {
        &self.replica.kv.keyspace
    }

    fn limit_in(&self, share: Share) -> u64 {
        let limit = self.keyspace().quota_of(share, self.replica.kv.quota_bytes());
        limit.unwrap_or(u64::MAX)
    }

    fn is_step_due(&self) -> bool {
        let kv = &self.replica.kv;
        kv.eviction_due() == Some((kv.last.time_ms, Command::Expire.to_bytes()))
    }

    fn is_lowered(&self, share: Share) -> bool {
        let quota = |database: u8| self.keyspace().eviction_of(database).maxmemory;
        matches!(share, Share::Own(it) if quota(it) != Some(self.limit_in(share)))
    }

    fn has_lowered(&self) -> bool {
        self.keyspace().shares().any(|it| self.is_lowered(it))
    }

    /// Whether memory pressure allows an eviction within a reservation: the store's `total` is
    /// above the eviction threshold, and the share's `usage` is above the part that a cache always
    /// keeps.
    fn may_shrink(&self, share: Share, usage: u64, total: u64) -> bool {
        let automatic = self.replica.gauge("automatic_quota_bytes");
        self.replica.kv.eviction_threshold().is_some_and(|it| total > it)
            && usage > self.limit_in(share).min(automatic) / 2
            && (share == Share::Shared || usage > automatic / 8)
    }

    fn evicted_in(&self, share: Share) -> u64 {
        let keyspace = self.keyspace();
        let databases = USED.into_iter().filter(|it| keyspace.share_of(*it) == share);
        databases.map(|it| keyspace.eviction_of(it).evicted).sum()
    }

    /// A copy with the same shares, in which no quota refuses or evicts anything.
    fn without_limits(&self) -> Self {
        let mut copy = self.clone();
        let keyspace = &mut copy.replica.kv.keyspace;
        keyspace.division = None;
        keyspace.eviction.maxmemory = Some(1 << 50);
        for settings in keyspace.settings.values_mut() {
            settings.maxmemory = settings.maxmemory.map(|_| 1 << 40);
        }
        copy
    }
}

struct Run {
    dice: Dice,
    client: Client,
    /// Gets the same commands, and is often restored from a snapshot.
    restored: Client,
    /// Whether the automatic quota has changed, which may lower reservations.
    may_be_lowered: bool,
    /// How often a share has evicted for a lower eviction threshold.
    shrunk: u32,
}

impl Run {
    fn check(seed: u64, version: u32) -> Result<Self, String> {
        let mut dice = Dice::new(seed);
        let mut client = Client::raised_to(version);
        client.report_quota(256 * KIB);
        for database in USED {
            if dice.chance(750) {
                client.configure(database, Quota::Bytes(64 * KIB), Some(dice.pick(&POLICIES)));
            }
        }
        let mut restored = client.clone();
        restored.restart();
        let mut run = Self { dice, client, restored, may_be_lowered: false, shrunk: 0 };
        for _ in 0..8 {
            run.write_keys()?;
            run.move_threshold()?;
            run.change_setting()?;
            run.restored.restart();
            assert_eq!(
                run.client.replica.kv.digest(),
                run.restored.replica.kv.digest(),
                "seed {seed}"
            );
        }
        Ok(run)
    }

    fn on_both<T: PartialEq + std::fmt::Debug>(&mut self, act: impl Fn(&mut Client) -> T) -> T {
        let result = act(&mut self.client);
        assert_eq!(result, act(&mut self.restored), "a restored replica differs");
        assert_eq!(self.client.usage(), self.restored.usage());
        result
    }

    /// Logs the leader's samples of reads, and its steps of eviction.
    fn lead(&mut self) {
        let samples = self.client.keyspace().evictions().filter_map(|it| it.sample.as_ref());
        for (_, command) in Vec::from_iter(samples.filter_map(|it| it.due(0))) {
            self.on_both(|it| it.replica.apply_encoded(&command));
        }
        for _ in 0..10 {
            if !self.client.is_step_due() {
                return;
            }
            self.on_both(|it| it.replica.apply(&Command::Expire));
        }
        panic!("eviction does not end");
    }

    /// Lowers the eviction threshold as during a shortage of memory, or raises it.
    fn move_threshold(&mut self) -> Result<(), String> {
        let lower = self.dice.chance(400);
        let command = Maintenance::EvictionThreshold { lower }.to_bytes();
        let command = crate::users::Principal::Node.with_header(&command);
        for _ in 0..self.dice.below(if lower { 6 } else { 40 }) {
            let before = self.client.clone();
            self.on_both(|it| it.replica.apply_encoded(&command));
            self.lead();
            for share in before.keyspace().shares() {
                let usage = before.keyspace().usage_in(share);
                let limit = self.client.limit_in(share);
                if share != Share::Shared && limit < before.limit_in(share) {
                    return Err(format!("the threshold lowers the limit of {share:?}"));
                }
                if usage <= limit && self.client.evicted_in(share) > before.evicted_in(share) {
                    self.shrunk += 1;
                    if !self.client.may_shrink(share, usage, before.usage()) {
                        return Err(format!("{share:?} shrinks at {usage} of {limit} bytes"));
                    }
                }
            }
        }
        Ok(())
    }

    fn change_setting(&mut self) -> Result<(), String> {
        let database = self.dice.pick(&USED);
        let policy = self.dice.pick(&POLICIES);
        let bytes = self.dice.pick(&[64, 64, 100, 200, 256, 400]) * KIB;
        let size = Quota::Bytes(bytes);
        let quota = self.dice.pick(&[size, size, Quota::Automatic, Quota::Unlimited]);
        let maxmemory = self.dice.pick(&[0, bytes]);
        let kind = self.dice.below(8);
        self.may_be_lowered |= kind == 0;
        self.on_both(|it| match kind {
            0 => _ = it.report_quota(bytes),
            1 => _ = it.maintain(Maintenance::Quota(quota)),
            2 => _ = it.maintain(Maintenance::HistorySize { bytes: Some(32 * bytes) }),
            3 => {
                _ = it.redis(&format!("setmemory maxmemory {maxmemory} maxmemory-policy {policy}"))
            }
            4 => _ = it.configure(database, quota, None),
            5 | 6 => _ = it.configure(database, quota, Some(policy)),
            _ => {
                it.replica.at.time_ms += 30_000;
                it.replica.apply(&Command::Expire);
            }
        });
        self.lead();
        let client = &self.client;
        let limits = client.keyspace().shares().map(|it| client.limit_in(it));
        let sum = limits.fold(0, u64::saturating_add);
        match client.replica.kv.quota_bytes() {
            Some(cluster) if sum > cluster => Err(format!("the limits are {sum} of {cluster}")),
            _ => Ok(()),
        }
    }

    /// Fills a database, and then writes to the same keys in other ways.
    fn write_keys(&mut self) -> Result<(), String> {
        let lease = self.on_both(|it| it.grant(0)).unwrap_or(0);
        self.lead();
        let dice = &mut self.dice;
        let database = dice.pick(&USED);
        let name_len = dice.pick(&[0, 500, 6000, 6000]);
        let value_len = dice.pick(&[1, 1, 700, 5000]);
        let other = Write::Redis(dice.pick(COMMANDS));
        let writes = [
            dice.pick(&[Write::Redis("SET s# $"), Write::NativePut, other]),
            dice.pick(EXEMPT),
            if dice.chance(50) { Write::Library } else { Write::Redis(dice.pick(COMMANDS)) },
        ];
        for write in writes {
            for key in 0..12 {
                let action = Action { write, database, key, name_len, value_len, lease };
                self.write(action).map_err(|why| format!("{action:?}: {why}"))?;
            }
        }
        Ok(())
    }

    fn write(&mut self, action: Action) -> Result<(), String> {
        let before = self.client.clone();
        let mut wanted = before.without_limits();
        action.run(&mut wanted);
        let reply = self.on_both(|it| action.run(it));
        self.lead();
        let total = wanted.usage();
        let mut may_be_refused = false;
        for share in before.keyspace().shares() {
            let limit = before.limit_in(share);
            let [old, new, wanted] =
                [&before, &self.client, &wanted].map(|it| it.keyspace().usage_in(share));
            let evicts = self.client.evicted_in(share) > before.evicted_in(share);
            let own = match share {
                Share::Own(database) => Some(before.keyspace().eviction_of(database)),
                Share::Shared => None,
            };
            // Reservations that return take their room back from the databases without a quota.
            let gives_back = own.is_none() && before.has_lowered() && !self.client.has_lowered();
            let kept = limit.min(self.client.limit_in(share));
            if kept < limit && !gives_back || before.is_lowered(share) && !self.may_be_lowered {
                return Err(format!("{share:?} has lost room"));
            }
            if new > old.max(limit.saturating_add(limit / 8)) {
                return Err(format!("{share:?} has grown to {new} of {limit} bytes"));
            }
            // The leader may record the uses of two keys after the write.
            let may_shrink = self.client.may_shrink(share, wanted + 64, total + 64);
            if evicts && wanted + 64 <= kept && !may_shrink {
                return Err(format!("{share:?} evicts at {wanted} of {limit} bytes"));
            }
            // Only database 0 has leases, which no policy evicts.
            let is_cache = share != Share::Own(0)
                && own.is_some_and(|it| it.policy().name().starts_with("allkeys"));
            let can_evict = is_cache && limit >= 64 * KIB && wanted < old + limit / 2;
            may_be_refused |= wanted > limit && wanted != old && !can_evict;
        }
        let is_refused = ["OOM", OVER_QUOTA, "NoSpace"].iter().any(|it| reply.contains(*it));
        if is_refused && !may_be_refused {
            return Err(format!("a write that fits gets {reply:.200}"));
        }
        Ok(())
    }
}

#[test]
fn no_write_and_no_setting_takes_the_room_of_another_database() {
    let mut faults = Vec::new();
    let mut shrunk = 0;
    for seed in 0..scaled(2, 25) {
        match Run::check(seed, cluster_version::NEWEST) {
            Ok(run) => shrunk += run.shrunk,
            Err(why) => faults.push((seed, why)),
        }
    }
    assert!(faults.is_empty(), "by seed: {faults:#?}");
    assert!(shrunk > 0, "no cache has met the eviction threshold");
}

#[test]
fn the_generated_writes_take_the_room_of_another_database_at_version_7() {
    assert!((0..10).any(|seed| Run::check(seed, 7).is_err_and(|why| why.contains("lost room"))));
}

#[test]
fn ttls_end_at_an_eighth_above_the_quota_and_deletions_still_work() {
    for database in [0, 1] {
        let mut full = Client::newest();
        full.configure(database, Quota::Bytes(64 * KIB), None);
        let lease = full.grant(0).unwrap();
        let run = |client: &mut Client, write| {
            for key in 0..20 {
                Action { write, database, key, name_len: 4000, value_len: 1, lease }.run(client);
            }
            client.usage_of(database)
        };
        run(&mut full, Write::NativePut);
        for write in EXEMPT.iter().filter(|it| database == 0 || !matches!(it, Write::EtcdLease)) {
            let mut client = full.clone();
            let usage = run(&mut client, *write);
            assert!((68 * KIB..=72 * KIB).contains(&usage), "{write:?}: {usage}");
            assert!(run(&mut client, Write::Redis("EXPIRE s# 0")) < KIB);
        }
    }
}

#[test]
fn recorded_uses_end_at_an_eighth_above_the_quota() {
    let mut full = Client::newest();
    full.redis(&format!("MSET{}", String::from_iter((0..1200).map(|it| format!(" {it} 1")))));
    full.configure(0, Quota::Bytes(64 * KIB), Some("volatile-lfu"));
    for command in ["GET", "INCR"] {
        let mut client = full.clone();
        let lines = Vec::from_iter((0..600).map(|key| format!("{command} {key}")));
        assert!(!client.redis(&lines.join(";")).contains("OOM"));
        let sample = client.keyspace().eviction_of(0).sample.clone().unwrap();
        while let Some((_, reads)) = sample.due(0) {
            client.replica.apply_encoded(&reads);
        }
        assert!((71 * KIB..=72 * KIB).contains(&client.usage_of(0)), "{command}");
    }
}

#[test]
fn a_falling_quota_lowers_caches_first_and_a_rising_one_restores_them() {
    let mut client = Client::newest();
    client.report_quota(6400 * KIB);
    client.configure(1, Quota::Bytes(64 * KIB), None);
    client.configure(2, Quota::Bytes(1536 * KIB), None);
    client.configure(3, Quota::Bytes(4000 * KIB), Some("allkeys-lru"));
    for (cluster, expected) in [
        (6400, [800, 64, 1536, 4000]),
        (4800, [600, 64, 1536, 2600]),
        (1664, [38, 64, 1536, 26]),
        (1280, [160, 64, 1036, 20]),
        (9600, [4000, 64, 1536, 4000]),
    ] {
        client.report_quota(cluster * KIB);
        client.restart();
        let limits = USED.map(|it| client.limit_in(client.keyspace().share_of(it)) / KIB);
        assert_eq!(limits, expected, "of {cluster} KiB");
    }
    client.within(2, "SETRANGE k 1500000 v");
    client.report_quota(1024 * KIB);
    assert_eq!([1, 2, 3].map(|it| client.fill(it, 50)), [50, 0, 50]);
    assert_eq!(client.replica.gauge("db3_quota_bytes"), 16 * KIB);
    assert_eq!(client.replica.gauge("db3_configured_quota_bytes"), 4000 * KIB);
    assert_eq!(client.configure(3, Quota::Bytes(MIB), None), Reply::Done);
}

#[test]
fn a_lowered_reservation_returns_when_deletions_have_made_room() {
    let mut client = Client::newest();
    client.report_quota(1024 * KIB);
    client.configure(1, Quota::Bytes(400 * KIB), None);
    client.redis("SETRANGE k 600000 v");
    client.report_quota(700 * KIB);
    let write = |client: &mut Client| client.within(1, "SETRANGE k 399999 v");
    assert!(write(&mut client).contains("OOM") && !client.is_step_due());
    client.redis("DEL k");
    assert!(client.is_step_due());
    client.replica.apply(&Command::Expire);
    assert_eq!(write(&mut client), ":400000");
}

#[test]
fn no_setting_lowers_the_clusters_quota_below_the_reservations() {
    for (version, is_refused) in [(7, false), (8, true)] {
        let mut client = Client::raised_to(version);
        client.report_memory(1024 * MIB);
        let reserved = client.limit_in(Share::Shared) - 20 * MIB;
        client.configure(1, Quota::Bytes(reserved), None);
        let refusals = [32, 100].map(|size| {
            let bytes = Some(size * MIB);
            matches!(client.maintain(Maintenance::HistorySize { bytes }), Reply::Refused(_))
        });
        assert_eq!(refusals, [false, is_refused]);
        client.redis("setmemory maxmemory 2000000000");
        assert_eq!(client.configure(2, Quota::Bytes(reserved), None), Reply::Done);
        assert_eq!(client.redis("setmemory maxmemory 0") != "+OK", is_refused);
    }
}

#[test]
fn a_store_that_the_charges_of_version_8_put_above_its_quota_opens_whole() {
    let mut old = Client::raised_to(7);
    old.set_quota(192 * KIB);
    let streams = Vec::from_iter((0..300).map(|key| format!("XADD {key} 1 f v")));
    old.configure(0, Quota::Bytes(64 * KIB), None);
    for (database, policy) in [(1, None), (2, Some("allkeys-lru"))] {
        old.configure(database, Quota::Bytes(64 * KIB), policy);
        old.within(database, &streams.join(";"));
    }
    let from_backup = Client::of(old.replica.forked(1_800_000_000_000));
    for mut client in [old.clone(), from_backup] {
        client.replica.apply(&Command::Raise { cluster_version: 8 });
        let usage = old.usage() + 600 * 256;
        assert_eq!(client.usage(), usage);
        client.restart();
        assert_eq!(client.usage(), usage);
        client.replica.apply(&Command::Expire);
        assert_eq!(client.within(1, "DBSIZE"), ":300");
        assert!(client.usage_of(2) <= 64 * KIB);
        assert_eq!([0, 1, 2].map(|it| client.fill(it, 50)), [50, 0, 50]);
        assert_eq!(client.within(1, "DEL 0"), ":1");
    }
}

#[test]
fn a_database_that_the_raise_puts_above_its_limit_lowers_no_reservation() {
    for quota in [Quota::Bytes(64 * KIB), Quota::Automatic] {
        let mut client = Client::raised_to(7);
        client.set_quota(192 * KIB);
        client.configure(0, Quota::Bytes(64 * KIB), None);
        client.configure(1, quota, None);
        client.configure(2, Quota::Bytes(64 * KIB), Some("allkeys-lru"));
        let streams = Vec::from_iter((0..450).map(|key| format!("XADD {key} 1 f v")));
        client.within(1, &streams.join(";"));
        client.fill(2, 50);
        client.replica.apply(&Command::Raise { cluster_version: 8 });
        client.replica.apply(&Command::Expire);
        assert!(client.usage_of(1) > 128 * KIB);
        assert_eq!(client.within(2, "DBSIZE"), ":50");
        assert_eq!(client.fill(0, 50), 50);
        for (size, is_accepted) in [(128, false), (64, true)] {
            let reply = client.configure(1, Quota::Bytes(size * KIB), None);
            assert_eq!(reply == Reply::Done, is_accepted);
            assert!(!client.has_lowered());
        }
    }
}

/// The databases 0 to 2 are caches, of which the `owners` have a quota. The share of `overfull` is
/// above its limit, and the leader has yet to evict.
fn overfull_cache(version: u32, owners: &[u8], overfull: u8) -> Client {
    let mut client = Client::raised_to(version);
    client.report_quota(1024 * KIB);
    client.redis("setmemory maxmemory-policy allkeys-random");
    for owner in owners {
        client.configure(*owner, Quota::Bytes(300 * KIB), Some("allkeys-random"));
    }

    // The first run of a script also caches it, which makes the store measure all shares.
    for write in (0..3).flat_map(writes_from) {
        client.evaluated(write);
    }
    for database in 0..3 {
        client.within(database, "DEL new n");
        client.within(database, &format!("MSET old{database} 1 other 1"));
    }
    for key in 0..10 {
        client.within(overfull, &format!("SETRANGE large{key} 25000 v"));
    }

    for owner in owners {
        client.configure(*owner, Quota::Bytes(64 * KIB), None);
    }
    if !owners.contains(&overfull) {
        client.report_quota(200 * KIB + client.keyspace().reserved());
    }
    let share = client.keyspace().share_of(overfull);
    assert!(client.keyspace().usage_in(share) > client.limit_in(share));
    client
}

/// Writes by a client of `database` that add nothing, add to that database, or add to another.
fn writes_from(database: u8) -> Vec<Job> {
    let next = (database + 1) % 3;
    let lines = [
        "DEL missing".into(),
        "DEL other".into(),
        "SET other 2".into(),
        "SET other 2; DEL missing".into(),
        "EVAL redis.call('set','other',2) 0".into(),
        "SET new 1".into(),
        "EXPIRE other 50".into(),
        "SET new 1; DEL missing".into(),
        "EVAL redis.call('set','new',1) 0".into(),
        format!("MOVE old{database} {next}"),
        format!("COPY other new DB {next}"),
        format!(
            "EVAL redis.call('del','other')redis.call('select',{next})redis.call('incr','n') 0"
        ),
    ];
    let mut writes = Vec::from_iter(lines.iter().map(|line: &String| job(database, line)));

    let mut transaction = job(database, "DEL missing; DEL other");
    transaction.steps.extend(job(next, "SET new 1").steps);
    writes.push(transaction);
    writes
}

/// Released versions decide so. A replica that evicts at another entry diverges from them.
#[test]
fn a_write_evicts_from_a_share_that_it_does_not_grow_only_if_no_database_has_a_quota() {
    let cases: [(&[u8], u8); 6] =
        [(&[], 0), (&[0], 0), (&[1], 0), (&[1], 1), (&[1, 2], 0), (&[1, 2], 2)];
    for version in [cluster_version::V7_DATABASES, cluster_version::NEWEST] {
        for (owners, overfull) in cases {
            let before = overfull_cache(version, owners, overfull);
            let share = before.keyspace().share_of(overfull);

            for write in (0..3).flat_map(writes_from) {
                let case = format!("version {version}, quotas {owners:?}, {share:?}, {write:?}");
                let mut unlimited = before.without_limits();
                unlimited.evaluated(write.clone());
                let grows =
                    unlimited.keyspace().usage_in(share) > before.keyspace().usage_in(share);

                let mut client = before.clone();
                let reply = client.evaluated(write);
                assert!(!reply.starts_with('-'), "{case}: {reply}");
                assert_eq!(
                    client.evicted_in(share) > 0,
                    grows || owners.is_empty(),
                    "eviction differs from that of released versions: {case}"
                );
            }
        }
    }
}

/// Only the leader runs scripts, so it must evict between them as the replicas will.
#[test]
fn a_script_sees_the_evictions_that_an_earlier_one_of_its_entry_caused_in_another_database() {
    let mut client = overfull_cache(cluster_version::NEWEST, &[1], 1);
    let mut scripts = job(0, "EVAL redis.call('select',1)redis.call('incr','n') 0");
    scripts.steps.extend(job(1, "EVAL return(redis.call('dbsize')) 0").steps);

    let replies = client.evaluated(scripts);
    assert!(client.evicted_in(Share::Own(1)) > 0);
    assert_eq!(replies, format!("$-1 {}", client.within(1, "DBSIZE")));
}
