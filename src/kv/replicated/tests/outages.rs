//! TTLs run on through outages, and through nothing else.

use super::client::Client;
use super::*;
use crate::kv::policy::cluster_version::{V9_CORRECTIONS, V10_OUTAGES, V11_BOUNDS};
use crate::kv::snapshot::records::{Content, Records};
use crate::kv::{Expiry, Life, Step};
use crate::raft::tests::dice::Dice;

const START_MS: i64 = 1_800_000_000_000;

impl Client {
    fn log_as_node(&mut self, command: Maintenance) -> Reply {
        self.replica.apply_encoded(&Principal::Node.with_header(&command.to_bytes()))
    }

    /// Logs an offset that is this much above the first.
    fn correct_clock(&mut self, rise_ms: i64) {
        self.log_as_node(Maintenance::Clock { offset_ms: START_MS + rise_ms, may_go_back: true });
    }

    fn end_outage(&mut self, rise_ms: i64) -> Reply {
        self.log_as_node(Maintenance::EndOutage { offset_ms: START_MS + rise_ms })
    }
}

/// Bounds that are this much above the first offset.
fn bounds([low_ms, high_ms]: [i64; 2], ends_outage: bool) -> Maintenance {
    let (offset_ms, ceiling_ms) = (START_MS + low_ms, START_MS + high_ms);
    Maintenance::ClockBounds { offset_ms, ceiling_ms, may_go_back: false, ends_outage }
}

fn with_token(version: u32) -> Client {
    let mut client = Client::at_version(version);
    client.correct_clock(0);
    client.redis("SET token valid PX 100000");
    client
}

#[test]
fn an_outage_shortens_ttls_by_all_but_a_second() {
    let mut client = with_token(V10_OUTAGES);
    client.end_outage(900);
    assert_eq!(client.redis("PTTL token"), ":100000");
    client.end_outage(31_900);
    assert_eq!(client.redis("PTTL token"), ":70000");
    client.end_outage(3_600_000);
    assert_eq!(client.replica.read("token"), None);
    assert_eq!(client.replica.kv.due().map(|(due_ms, _)| due_ms), Some(0));
}

#[test]
fn corrections_of_the_clock_change_no_ttl() {
    let mut client = with_token(V10_OUTAGES);
    client.correct_clock(-3_600_000);
    client.restart();
    // The clocks are right again at the next election.
    client.end_outage(0);
    assert_eq!(client.redis("PTTL token"), ":100000");
    client.correct_clock(3_600_000);
    client.end_outage(3_600_000);
    assert_eq!(client.redis("PTTL token"), ":100000");
}

#[test]
fn an_ignored_outage_is_not_counted_by_a_later_term() {
    let mut client = with_token(V10_OUTAGES);
    client.log_as_node(Maintenance::IgnoreOutage);
    client.restart();
    client.end_outage(3_600_000);
    assert_eq!(client.redis("PTTL token"), ":100000");
    client.end_outage(3_611_000);
    assert_eq!(client.redis("PTTL token"), ":90000");
}

#[test]
fn the_first_offset_and_the_raise_expire_no_key() {
    let mut client = Client::newest();
    client.redis("SET token valid PX 100000");
    client.end_outage(0);
    assert_eq!(client.redis("PTTL token"), ":100000");

    let mut client = with_token(V9_CORRECTIONS);
    assert_eq!(client.end_outage(3_600_000), Reply::NotYet);
    client.correct_clock(3_600_000);
    client.replica.apply(&Command::Raise { cluster_version: V10_OUTAGES });
    assert_eq!(client.redis("PTTL token"), ":100000");
    client.end_outage(3_611_000);
    assert_eq!(client.redis("PTTL token"), ":90000");
}

#[test]
fn only_a_node_reports_an_outage() {
    let mut client = with_token(V11_BOUNDS);
    let end = Maintenance::EndOutage { offset_ms: i64::MAX };
    for command in [end, Maintenance::IgnoreOutage, bounds([0, 0], true)] {
        assert!(matches!(client.maintain(command), Reply::Denied(_)));
    }
}

#[test]
fn a_lease_keeps_its_time_through_an_outage() {
    let mut client = with_token(V10_OUTAGES);
    let put = Step::Put { key: "lock".into(), value: "mine".into(), life: Life::Granted };
    client.replica.take_steps(vec![Step::Grant { ttl_ms: 5000 }, put]);
    client.end_outage(3_600_000);
    client.replica.at.time_ms += 5000;
    client.replica.apply(&Command::Expire);
    assert_eq!(client.replica.read("lock"), Some("mine".into()));
    client.replica.at.time_ms += 1;
    client.replica.apply(&Command::Expire);
    assert_eq!(client.replica.read("lock"), None);
}

/// What an export reads of each key: its TTL, and the rows of a hash with theirs.
fn exported(client: &Client) -> Vec<String> {
    let (encoded, limits) = (client.replica.encoded(), Limits::default());
    let mut input = &encoded[..];
    let streamed = Records::new(&mut input, &limits).unwrap().map(Result::unwrap);
    let state = client.replica.kv.snapshot();
    let records = streamed.chain(state.records(client.replica.kv.last().time_ms));
    let live = records.filter(|it| it.expiry != Expiry::In(0));
    let shown = live.map(|record| match record.content {
        Content::String(_) => format!("{:?} {:?}", record.key, record.expiry),
        Content::Collection(hash) => format!("{:?} {:?} {}", record.key, record.expiry, hash.len()),
    });
    shown.collect()
}

/// One cluster has outages, and its twin runs through the same time.
#[test]
fn an_outage_equals_the_same_time_with_a_leader() {
    #[rustfmt::skip]
    const LINES: [&str; 22] = [
        "SET k v PX #", "SET k v KEEPTTL", "PSETEX k # v", "GETEX k PX #", "PEXPIRE k # GT",
        "PEXPIRE h #", "PTTL k", "PTTL h", "GET k", "APPEND k x", "RENAME k other", "MOVE k 2",
        "HSET h a 1 b 2", "HPEXPIRE h # FIELDS 1 a", "HSETEX h PX # FIELDS 1 b 3", "HGETALL h",
        "HPTTL h FIELDS 2 a b", "HGETEX h PX # FIELDS 1 a", "HLEN h", "KEYS *", "DUMP k", "TTL other",
    ];
    for seed in 0..20 {
        let mut dice = Dice::new(seed);
        let [mut failing, mut steady] = [(); 2].map(|()| with_token(V10_OUTAGES));
        let mut rise_ms = 0;
        for _ in 0..200 {
            let ms = 1 + dice.below(5000);
            match dice.below(12) {
                0 => {
                    rise_ms += ms as i64 + 1000;
                    failing.end_outage(rise_ms);
                    steady.replica.at.time_ms += ms;
                    steady.correct_clock(0);
                }
                1 => failing.restart(),
                2 => {
                    for client in [&mut failing, &mut steady] {
                        client.replica.at.time_ms += ms / 4;
                        client.replica.apply(&Command::Expire);
                    }
                }
                3 => {
                    let put = Step::Put { key: "k".into(), value: "v".into(), life: Life::For(ms) };
                    let steps = vec![Step::Get { key: "k".into() }, put];
                    let reply = failing.replica.take_steps(steps.clone());
                    assert_eq!(reply, steady.replica.take_steps(steps), "seed {seed}");
                }
                _ => {
                    let line = dice.pick(&LINES).replace('#', &ms.to_string());
                    let database = dice.pick(&[0, 0, 2, 7]);
                    let reply = failing.within(database, &line);
                    assert_eq!(reply, steady.within(database, &line), "seed {seed}: {line}");
                }
            }
            assert_eq!(exported(&failing), exported(&steady), "seed {seed}");
            let counters = |client: &Client| {
                Vec::from_iter(
                    client.replica.kv.counters().into_iter().filter(|it| it.0.ends_with("ttl_ms")),
                )
            };
            let wait = |client: &Client| {
                let first = client.replica.kv.keyspace.first_deadline();
                first.map(|first| first.saturating_sub(client.replica.at.time_ms))
            };
            assert_eq!(counters(&failing), counters(&steady), "seed {seed}");
            assert_eq!(wait(&failing), wait(&steady), "seed {seed}");
        }
    }
}

#[test]
fn absolute_times_mean_the_same_after_an_outage() {
    let mut client = with_token(V10_OUTAGES);
    client.end_outage(50_000);
    let end_ms = START_MS + 60_000;
    client.redis(&format!("SET k v PXAT {end_ms}; HSET h f v; HPEXPIREAT h {end_ms} FIELDS 1 f"));
    assert_eq!(client.redis("PTTL k"), ":10000");
    assert_eq!(client.redis("PEXPIRETIME k"), format!(":{end_ms}"));
    assert_eq!(client.redis("HPEXPIRETIME h FIELDS 1 f"), format!("*1 :{end_ms}"));

    // A payload has the absolute times of its fields, whatever the outages were.
    let mut steady = with_token(V10_OUTAGES);
    steady.redis(&format!("HSET h f v; HPEXPIREAT h {end_ms} FIELDS 1 f"));
    assert_eq!(client.redis("DUMP h"), steady.redis("DUMP h"));
}

#[test]
fn idle_time_is_refused_from_cluster_version_10() {
    assert_eq!(with_token(V9_CORRECTIONS).redis("OBJECT IDLETIME token"), ":0");
    let mut client = with_token(V10_OUTAGES);
    assert_eq!(client.redis("OBJECT IDLETIME token"), "-ERR idle time is not tracked");
    assert_eq!(client.redis("OBJECT IDLETIME missing"), "$-1");
}

#[test]
fn an_outage_counts_from_the_first_millisecond_beyond_a_second_and_beyond_an_earlier_error() {
    for error_ms in [0, 5000] {
        for (outage_ms, left) in [(-1, 100_000), (999, 100_000), (1000, 100_000), (1001, 99_999)] {
            let mut client = with_token(V10_OUTAGES);
            client.correct_clock(error_ms);
            client.correct_clock(0);
            client.end_outage(error_ms + outage_ms);
            assert_eq!(client.redis("PTTL token"), format!(":{left}"), "{error_ms}, {outage_ms}");
        }
    }
}

#[test]
fn an_outage_expires_a_key_only_if_it_counts_for_more_than_the_ttl() {
    for (counted_ms, is_kept) in [(99_999, true), (100_000, true), (100_001, false)] {
        let mut client = with_token(V10_OUTAGES);
        client.end_outage(1000 + counted_ms);
        assert_eq!(client.replica.read("token").is_some(), is_kept, "{counted_ms}");
        client.replica.apply(&Command::Expire);
        assert_eq!(client.replica.gauge("keys"), u64::from(is_kept), "{counted_ms}");
    }
}

#[test]
fn an_outage_is_ignored_neither_after_a_later_offset_nor_by_a_request_from_before_the_raise() {
    let mut corrected = with_token(V10_OUTAGES);
    corrected.log_as_node(Maintenance::IgnoreOutage);
    corrected.correct_clock(0);

    let mut raised = with_token(V9_CORRECTIONS);
    assert_eq!(raised.log_as_node(Maintenance::IgnoreOutage), Reply::NotYet);
    raised.replica.apply(&Command::Raise { cluster_version: V10_OUTAGES });

    for mut client in [corrected, raised] {
        client.end_outage(11_000);
        assert_eq!(client.redis("PTTL token"), ":90000");
    }
}

#[test]
fn a_repeated_raise_does_not_end_the_ignoring_of_an_outage() {
    let mut client = with_token(V10_OUTAGES);
    client.log_as_node(Maintenance::IgnoreOutage);
    client.replica.apply(&Command::Raise { cluster_version: V10_OUTAGES });
    client.end_outage(11_000);
    assert_eq!(client.redis("PTTL token"), ":100000");
}

#[test]
fn an_outage_counts_from_the_last_ceiling_or_the_highest_offset() {
    let mut client = with_token(V11_BOUNDS);
    for (rises_ms, ends_outage, left_ms) in [
        ([0, 3_600_000], false, 100_000),
        ([0, 5000], false, 100_000),
        ([16_000, 18_000], true, 90_000),
        ([30_000, 30_000], false, 90_000),
        ([-5000, -5000], true, 90_000),
        ([41_000, 41_000], true, 80_000),
    ] {
        assert_eq!(client.log_as_node(bounds(rises_ms, ends_outage)), Reply::Done);
        client.restart();
        assert_eq!(client.redis("PTTL token"), format!(":{left_ms}"), "{rises_ms:?}");
    }
}

#[test]
fn bounds_need_cluster_version_11_and_an_infinite_ceiling_outlasts_the_raise() {
    let mut client = with_token(V10_OUTAGES);
    client.log_as_node(Maintenance::IgnoreOutage);
    let end = bounds([11_000, 11_000], true);
    assert_eq!(Kv::level_of(&end.to_bytes()), V11_BOUNDS);
    assert_eq!(client.log_as_node(end), Reply::NotYet);

    client.replica.apply(&Command::Raise { cluster_version: V11_BOUNDS });
    client.restart();
    client.log_as_node(end);
    assert_eq!(client.redis("PTTL token"), ":100000");
    client.log_as_node(bounds([22_000, 22_000], true));
    assert_eq!(client.redis("PTTL token"), ":90000");
}

#[cfg(feature = "cli")]
#[test]
fn the_records_of_a_snapshot_are_dated_by_the_ceiling_unless_it_is_below_the_offset() {
    for (ceiling_ms, rise_ms) in [(30_000, 30_000), (-30_000, 0)] {
        let mut client = with_token(V11_BOUNDS);
        client.log_as_node(bounds([-60_000, ceiling_ms], false));
        let kv = &client.replica.kv;
        let bytes = super::snapshots::written(kv);
        let mut input = &bytes[..];
        let unix_ms = Records::new(&mut input, kv.limits()).unwrap().unix_ms();
        assert_eq!(unix_ms, Some(START_MS + kv.last().time_ms as i64 + rise_ms));
    }
}

#[cfg(feature = "cli")]
#[test]
fn entries_are_dated_by_the_offset_of_the_bounds() {
    let mut context = crate::kv::describe::LogContext::default();
    let steps = [(5000, false, 5000), (2000, false, 5000), (2000, true, 2000)];
    for (index, (offset_ms, may_go_back, unix_ms)) in (1..).zip(steps) {
        let (ceiling_ms, ends_outage) = (9000, false);
        let command = Maintenance::ClockBounds { offset_ms, ceiling_ms, may_go_back, ends_outage };
        context.follow(index, &Principal::Node.with_header(&command.to_bytes()));
        assert_eq!(context.unix_ms(At { index, time_ms: 0 }), Some(unix_ms), "misdated");
    }
}
