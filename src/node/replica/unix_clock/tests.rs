//! A leader of the store, which is elected after an outage, and whose voters' clocks the test sets.

use super::*;
use crate::kv::{Command, Kv, Limits};
use crate::machine::At;
use crate::node::replica::cluster_version::ClusterVersion;
use crate::node::replica::evaluation::Verdict;
use crate::node::{ApplyBudget, ReadyFilter};
use crate::raft::{Config, Configuration, Entry, EntryId, HardState, MemberId, Payload, Raft};
use crate::testkit::RedisRequest;

const START_MS: i64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
/// The TTL of `token` when the outage began.
const TTL_MS: i64 = 100_000;
const OUTAGE_MS: i64 = 20_000;
const SESSION: u64 = 3;
const TERM: Term = 2;

struct Leader {
    replica: Replica<()>,
    kv: Kv,
    uptime: Duration,
    /// How far the wall clock of each voter is ahead, from node 1 on; `None` while it is down.
    errors_ms: [Option<i64>; 3],
    /// The newest cluster version that node 3 supports.
    third_version: u32,
    seq: u64,
}

impl Leader {
    /// Node 1, just elected with a log of this cluster version, of which it has applied nothing.
    fn elected(cluster_version: u32, errors_ms: [Option<i64>; 3]) -> Self {
        let token = RedisRequest::new(0, &["SET", "token", "v", "PX", &TTL_MS.to_string()]);
        let commands = [
            Kv::raise(cluster_version).unwrap(),
            Kv::set_unix_clock(START_MS, false).unwrap(),
            Command::OpenSession.to_bytes(),
            token.unwrap().command(SESSION, 1),
        ];
        let log = commands.into_iter().zip(1..).map(|(command, index)| Entry {
            id: EntryId { term: 1, index },
            time_ms: 0,
            payload: Payload::Command(command),
        });

        let kv = Kv::new(Limits::default());
        let config = Config::new(1, Configuration::of_voters([1, 2, 3]), 1);
        let raft = Raft::new(config, HardState { term: 1, vote: None }, log.collect());
        let replica = Replica::new(raft, 10, None).with_cluster_version(ClusterVersion::of(&kv));
        let mut leader = Self {
            replica: replica.with_machine(&kv),
            third_version: kv.newest_level(),
            kv,
            uptime: Duration::ZERO,
            errors_ms,
            seq: 1,
        };
        while leader.replica.raft().role() == RoleName::Follower {
            leader.replica.tick();
        }
        leader.hears(2, 1, Message::PreVoteReply { next_term: TERM, granted: true });
        leader.hears(2, TERM, Message::VoteReply { granted: true });
        leader.write();
        assert_eq!(leader.replica.raft().role(), RoleName::Leader);
        leader
    }

    /// At the newest cluster version, when commands wait no longer.
    fn new(errors_ms: [Option<i64>; 3]) -> Self {
        Self::at_version(Kv::new(Limits::default()).newest_level(), errors_ms)
    }

    /// At a cluster version above which node 3 supports none.
    fn at_version(version: u32, errors_ms: [Option<i64>; 3]) -> Self {
        let mut leader = Self { third_version: version, ..Self::elected(version, errors_ms) };
        leader.run(1000);
        leader
    }

    /// Of a cluster that was restored from a backup of cluster version 9, just after its fork.
    fn restored(third_version: u32) -> Self {
        let mut leader = Self { third_version, ..Self::elected(9, [Some(0); 3]) };
        leader.replica.awaits_fork = true;
        leader.tick();
        leader.replica.awaits_fork = false;
        leader
    }

    fn hears(&mut self, from: NodeId, term: Term, message: Message) {
        let (from_dir, to_dir) = (MemberId::plain(from).dir, Some(MemberId::plain(1).dir));
        self.replica.step(Envelope { from, from_dir, to: 1, to_dir, term, message });
    }

    fn true_ms(&self) -> i64 {
        START_MS + OUTAGE_MS + self.uptime.as_millis() as i64
    }

    fn pass(&mut self, ms: u64) {
        self.uptime += Duration::from_millis(ms);
        self.replica.clock_shows(self.uptime);
    }

    fn tick(&mut self) {
        self.pass(self.replica.raft().tick_ms());
        let times = self.errors_ms.map(|error_ms| Some((self.true_ms() + error_ms?) as u64));
        self.replica.note_wall_clock(times[0].unwrap(), true);
        self.replica.tick();
        for (id, max_version) in [(2, self.kv.newest_level()), (3, self.third_version)] {
            if let Some(unix_ms) = times[id as usize - 1] {
                let report = Extension::ClockReport { unix_us: unix_ms * 1000 };
                self.hears(id, TERM, report.into_message(max_version));
                self.hears(id, TERM, Message::HeartbeatReply { round: 0, max_version });
            }
        }
        self.commit();
    }

    fn run(&mut self, ms: u64) {
        (0..ms / self.replica.raft().tick_ms()).for_each(|_| self.tick());
    }

    fn write(&mut self) {
        while let Some(write) = self.replica.output(ReadyFilter::WRITE).write {
            self.replica.durable(write.id);
        }
    }

    /// Commits and applies the log as it is now.
    fn commit(&mut self) {
        self.write();
        let matched = self.replica.raft().last().index;
        self.hears(2, TERM, Message::Accepted { matched });
        for (entry, _) in
            self.replica.output(ReadyFilter::work(ApplyBudget::EVERYTHING)).work.entries
        {
            if let Payload::Command(command) = &entry.payload {
                self.kv.apply(At { index: entry.id.index, time_ms: entry.time_ms }, command);
            }
        }
        self.replica.set_cluster_version(self.kv.level());
        self.replica.applied(matched, None);
        self.replica.note_resources(self.kv.resources());
    }

    /// Sets `lock` with the TTL of `token`, by a command that waits for no offset.
    fn lock(&mut self) {
        self.seq += 1;
        let request = RedisRequest::new(0, &["SET", "lock", "v", "PX", &TTL_MS.to_string()]);
        self.replica.submit(request.unwrap().command(SESSION, self.seq), 1000, ()).unwrap();
        self.commit();
    }

    /// Applies the first offset of a later term, whose leader knows the true time.
    fn end_later_outage(&mut self, outage_ms: i64) {
        let raft = self.replica.raft();
        let at = At { index: raft.last().index + 1, time_ms: raft.time_ms() };
        let set = self.kv.resources().unwrap().outage_commands.unwrap().set;
        let offset_ms = self.true_ms() + outage_ms - at.time_ms as i64;
        let bounds =
            ClockBounds { offset_ms, ceiling_ms: offset_ms, may_go_back: false, ends_outage: true };
        self.kv.apply(at, &set(bounds));
    }

    /// By how many milliseconds the TTL of a key has fallen.
    fn age(&self, key: &str) -> i64 {
        let query = RedisRequest::new(0, &["PTTL", key]).unwrap().query().unwrap();
        let reply = RedisRequest::reply(&self.kv.query(self.replica.raft().time_ms(), &query));
        let left: i64 = str::from_utf8(&reply.unwrap()).unwrap()[1..].trim_end().parse().unwrap();
        TTL_MS - left
    }

    /// How much more than cluster time has counted against `token`.
    fn counted_ms(&self) -> i64 {
        self.age("token") - self.replica.raft().time_ms() as i64
    }
}

#[test]
fn an_outage_that_a_slow_clock_hides_is_not_counted_against_later_keys() {
    for version in [10, 11] {
        for error_ms in [-HOUR_MS, -OUTAGE_MS / 2, -1500] {
            for errors_ms in [[Some(0), Some(error_ms), None], [Some(error_ms), Some(0), None]] {
                let mut leader = Leader::at_version(version, errors_ms);
                leader.lock();
                let last = leader.replica.raft().last();
                leader.run(1000);
                assert_eq!(leader.replica.raft().last(), last, "a wrong clock fills the log");

                leader.end_later_outage(0);
                assert_eq!(leader.age("lock"), 1000, "an earlier outage shortens a new TTL");
            }
        }
    }
}

#[test]
fn a_slow_clock_shortens_the_outage_before_it_and_a_fast_one_the_outage_after_it() {
    for error_ms in [-HOUR_MS, -2000, -500, 0, 500, 2000, HOUR_MS] {
        for errors_ms in [[Some(0), Some(error_ms), None], [Some(error_ms), Some(0), None]] {
            let counted_ms = |lost_ms: i64| (OUTAGE_MS - MARGIN_MS - lost_ms.max(0)).max(0);
            let mut leader = Leader::new(errors_ms);
            assert_eq!(leader.counted_ms(), counted_ms(-error_ms), "{errors_ms:?}");
            leader.lock();
            leader.end_later_outage(OUTAGE_MS);
            assert_eq!(leader.age("lock"), counted_ms(error_ms), "{errors_ms:?}");
        }
    }
}

#[test]
fn a_wrong_clock_stops_mattering_when_it_is_outvoted() {
    for version in [10, 11] {
        for error_ms in [-HOUR_MS, HOUR_MS] {
            let mut leader = Leader::at_version(version, [Some(0), Some(error_ms), None]);
            leader.errors_ms[2] = Some(0);
            leader.run(100);
            leader.lock();
            leader.end_later_outage(OUTAGE_MS);
            assert_eq!(leader.age("lock"), OUTAGE_MS - MARGIN_MS, "the next outage is ignored");
        }
    }
}

#[test]
fn an_upgrade_beside_a_wrong_clock_replaces_the_infinite_ceiling() {
    let mut leader = Leader::at_version(10, [Some(0), Some(2000), None]);
    leader.replica.propose_internal(Kv::raise(11).unwrap()).unwrap();
    leader.run(20);
    leader.lock();
    leader.end_later_outage(OUTAGE_MS);
    assert_eq!(leader.age("lock"), OUTAGE_MS - MARGIN_MS - 2000);
}

#[test]
fn a_stall_that_ends_in_a_crash_is_not_counted_against_the_keys_written_in_it() {
    let mut leader = Leader::new([Some(0); 3]);
    leader.replica.limit_time(true);
    // Nothing is applied meanwhile.
    for _ in 0..40 {
        leader.pass(100);
        leader.replica.propose_unix_offset();
    }
    leader.lock();
    leader.end_later_outage(0);
    assert_eq!(leader.age("lock"), 0, "a stall shortens a later TTL");
}

#[test]
fn a_first_offset_waits_for_the_other_voters_while_the_bounds_are_far_apart() {
    let newest = Kv::new(Limits::default()).newest_level();
    let mut leader = Leader::elected(newest, [Some(0), Some(-HOUR_MS), None]);
    leader.run(100);
    assert!(leader.replica.awaits_unix_offset());
    leader.errors_ms[2] = Some(0);
    leader.tick();
    assert_eq!(leader.counted_ms(), OUTAGE_MS - MARGIN_MS, "one slow clock hides an outage");
}

#[test]
fn a_pause_is_logged_before_the_next_command_or_read() {
    let mut leader = Leader::new([Some(0); 3]);
    assert!(leader.replica.take_counted_outage().is_some());
    let (before_ms, applied) = (leader.age("token"), leader.replica.raft().applied_index());

    leader.pass(10_000);
    assert!(leader.replica.reads_await_unix_offset(applied), "a read precedes the pause");
    assert_eq!(leader.replica.take_counted_outage(), None);
    leader.lock();
    assert_eq!(leader.age("token") - before_ms, 10_000 - MARGIN_MS);
    assert_eq!(leader.age("lock"), 0);

    let counted = leader.counted_ms() - (OUTAGE_MS - MARGIN_MS);
    let reports = [(); 2].map(|()| leader.replica.take_counted_outage());
    assert_eq!(reports, [Some(Duration::from_millis(counted as u64)), None]);
}

#[test]
fn a_script_that_began_before_a_pause_runs_again() {
    let mut leader = Leader::new([Some(0); 3]);
    let script = RedisRequest::new(0, &["EVAL", "return 1", "0"]).unwrap().command(SESSION, 2);
    leader.replica.submit_or_hold(script.clone(), 1000, ());
    let round = leader.replica.begin_round(leader.replica.raft().applied_index()).unwrap();

    leader.pass(10_000);
    assert!(!leader.replica.finish_round(&round, vec![Verdict::Write(script)]));
    assert!(leader.replica.awaits_evaluation());
    leader.commit();
    assert!(leader.counted_ms() > OUTAGE_MS);
}

#[test]
fn neither_a_stall_nor_a_step_of_the_clocks_counts_as_a_pause() {
    let mut leader = Leader::new([Some(0); 3]);
    let before_ms = leader.counted_ms();
    leader.replica.limit_time(true);
    leader.pass(4000);
    leader.replica.limit_time(false);
    leader.run(100);
    assert_eq!(leader.counted_ms(), before_ms);

    // The clocks step while the last offset is unapplied, so no correction precedes the pause.
    for error_ms in [100, 30_000] {
        let unix_ms = (leader.true_ms() + error_ms) as u64;
        leader.replica.note_wall_clock(unix_ms, true);
        leader.replica.unix_clock.note(2, unix_ms * 1000);
        if error_ms == 100 {
            leader.replica.propose_unix_offset();
        }
    }
    leader.pass(10_000);
    leader.commit();
    let counted_ms = leader.counted_ms() - before_ms;
    assert!((8000..9000).contains(&counted_ms), "a step of the clocks counts: {counted_ms}");
}

#[test]
fn the_age_of_an_old_backup_counts_once_the_cluster_version_has_risen() {
    let mut leader = Leader::restored(Kv::new(Limits::default()).newest_level());
    assert!(leader.replica.awaits_unix_offset());
    leader.run(100);
    assert_eq!(leader.counted_ms(), OUTAGE_MS - MARGIN_MS, "the backup has not aged");
}

#[test]
fn an_old_backup_keeps_its_ttls_beside_an_old_member_or_after_a_write() {
    let mut leader = Leader::restored(9);
    leader.tick();
    assert!(!leader.replica.awaits_unix_offset());
    assert_eq!(leader.counted_ms(), 0);

    let mut leader = Leader::restored(leader.kv.newest_level());
    leader.lock();
    leader.run(100);
    leader.end_later_outage(0);
    assert_eq!((leader.counted_ms(), leader.age("lock")), (0, 100));
}

#[test]
fn an_outage_before_an_upgrade_counts_if_the_lower_version_counts_outages() {
    for (cluster_version, counted_ms) in [(9, 0), (10, OUTAGE_MS - MARGIN_MS)] {
        // The raise precedes the first reports of the clocks.
        let mut leader = Leader::elected(cluster_version, [Some(0), None, None]);
        let max_version = leader.kv.newest_level();
        for id in [2, 3] {
            leader.hears(id, TERM, Message::HeartbeatReply { round: 0, max_version });
        }
        leader.run(20);
        assert_eq!(leader.kv.level(), max_version);

        leader.errors_ms = [Some(0); 3];
        leader.run(100);
        assert_eq!(leader.counted_ms(), counted_ms, "an upgrade from {cluster_version}");
    }
}

#[test]
fn a_pause_delays_reads_only_if_it_exceeds_the_second_that_no_outage_counts() {
    for (pause_ms, is_outage) in [(999, false), (1000, false), (1001, true)] {
        let mut leader = Leader::new([Some(0); 3]);
        let applied = leader.replica.raft().applied_index();
        leader.replica.note_pause(Duration::from_millis(pause_ms));
        assert_eq!(leader.replica.reads_await_unix_offset(applied), is_outage, "{pause_ms} ms");
        leader.commit();
        assert!(!leader.replica.reads_await_unix_offset(leader.replica.raft().applied_index()));
    }
}

#[test]
fn at_cluster_version_10_the_next_outage_counts_unless_two_clocks_differ_by_about_a_second() {
    for (error_ms, counts) in [(0, true), (899, true), (901, false), (1000, false)] {
        for error_ms in [error_ms, -error_ms] {
            let mut leader = Leader::at_version(10, [Some(0), Some(error_ms), None]);
            leader.lock();
            leader.end_later_outage(OUTAGE_MS);
            let expected = if counts { OUTAGE_MS - MARGIN_MS..=OUTAGE_MS } else { 0..=0 };
            let age_ms = leader.age("lock");
            assert!(expected.contains(&age_ms), "{age_ms} ms with an error of {error_ms} ms");
        }
    }
}

#[test]
fn a_pause_is_no_outage_below_the_cluster_version_that_counts_outages() {
    let mut leader = Leader { third_version: 9, ..Leader::elected(9, [Some(0); 3]) };
    leader.run(1000);
    let last = leader.replica.raft().last();
    leader.replica.note_pause(Duration::from_secs(10));
    assert!(!leader.replica.reads_await_unix_offset(last.index));
    assert_eq!(leader.replica.raft().last(), last);
}
