use super::*;
use crate::node::replica::apply_batch::ApplyBudget;
use crate::node::replica::output::ReadyFilter;
use crate::node::replica::resources::Space;
use crate::raft::{Config, Configuration, Envelope, HardState, Message, Raft};
use crate::users::{Principal, UserId};

const GUEST: UserId = 1;
const ADMIN: UserId = 2;
const SECOND: Duration = Duration::from_secs(1);

type Leader = Replica<&'static str>;

fn leader() -> Leader {
    let mut replica = crate::node::replica::tests::leader();
    replica.evaluations.is_needed = |command| command.ends_with(b"script");
    replica.evaluations.commutes = |command, _| command.ends_with(b"renewal");
    replica
}

fn submit(replica: &mut Leader, user: UserId, command: &'static str) {
    let bytes = Principal::NodeFor(user).with_header(&command.into());
    replica.submit_or_hold(bytes, 50, command);
}

fn begin(replica: &mut Leader) -> Option<Round> {
    replica.begin_round(replica.raft().last().index)
}

fn users(round: &Round) -> Vec<UserId> {
    let users = round.commands.iter().filter_map(|it| user_of(&it.1));
    users.collect()
}

fn write(command: &'static str) -> Verdict {
    Verdict::Write(command.into())
}

/// Ends a round whose first command took this long.
fn finish(replica: &mut Leader, round: &Round, took: Duration) {
    replica.charge_round(round, &[took]);
    replica.finish_round(round, vec![write("effects")]);
}

fn pass(replica: &mut Leader, time: Duration) {
    let until = replica.elapsed_ms() + time.as_millis() as u64;
    while replica.elapsed_ms() < until {
        replica.clock_shows(replica.turns.now + Duration::from_millis(10));
        replica.tick();
    }
}

#[test]
fn the_user_who_has_used_the_least_time_goes_first() {
    let mut replica = leader();
    (0..3).for_each(|_| submit(&mut replica, GUEST, "script"));
    let round = begin(&mut replica).unwrap();
    finish(&mut replica, &round, SECOND);
    for _ in 0..3 {
        submit(&mut replica, ADMIN, "script");
        let round = begin(&mut replica).unwrap();
        assert_eq!(users(&round), [ADMIN], "a light user waits for a heavy one");
        finish(&mut replica, &round, SECOND / 1000);
    }
    pass(&mut replica, 2 * SECOND);
    (0..2).for_each(|_| submit(&mut replica, GUEST, "script"));
    assert_eq!(users(&begin(&mut replica).unwrap()), [GUEST, GUEST]);
}

#[test]
fn a_user_whose_slow_script_held_up_another_pauses() {
    for (writer, pauses) in [(GUEST, false), (ADMIN, true)] {
        let mut replica = leader();
        (0..2).for_each(|_| submit(&mut replica, GUEST, "script"));
        let round = begin(&mut replica).unwrap();
        submit(&mut replica, writer, "write");
        pass(&mut replica, SECOND / 10);
        finish(&mut replica, &round, SECOND / 10);
        assert_eq!(replica.awaits_evaluation(), !pauses);
        assert!(replica.may_await_evaluation());
        pass(&mut replica, SECOND / 5);
        assert!(replica.awaits_evaluation());
    }
}

#[test]
fn a_full_queue_refuses_the_user_who_fills_it() {
    let mut replica = leader();
    let most = Pool::of(Purpose::QueuedScripts).limit();
    (0..most / OVERHEAD).for_each(|_| submit(&mut replica, GUEST, "guest's script"));
    submit(&mut replica, ADMIN, "admin's script");
    let ended = replica.output(ReadyFilter::NOTHING).ended;
    assert!(!ended.is_empty());
    assert!(ended.iter().all(|it| *it == ("guest's script", End::Busy)));
    assert!(users(&begin(&mut replica).unwrap()).contains(&ADMIN));
}

#[test]
fn abandoned_scripts_are_dropped_although_rounds_follow_without_a_gap() {
    let mut replica = leader();
    (0..100).for_each(|_| submit(&mut replica, GUEST, "script"));
    let mut rounds = 0;
    while let Some(round) = begin(&mut replica) {
        pass(&mut replica, SECOND);
        finish(&mut replica, &round, SECOND);
        rounds += 1;
    }
    assert_eq!(rounds, 4);
}

/// The commands in the log after a round's start, without their headers.
fn logged_since(replica: &Leader, round: &Round) -> Vec<String> {
    let indexes = round.last.index + 1..=replica.raft().last().index;
    let text = |index| match &replica.raft().entry(index).unwrap().payload {
        crate::raft::Payload::Command(it) => {
            Principal::read(it).unwrap().1.escape_ascii().to_string()
        }
        other => format!("{other:?}"),
    };
    indexes.map(text).collect()
}

#[test]
fn a_long_round_admits_renewals_and_then_logs_only_its_first_result() {
    for (took, expected) in [
        (SECOND / 20, &["first", "second", "renewal", "write"][..]),
        (SECOND / 5, &["renewal", "first", "write"]),
    ] {
        let mut replica = leader();
        (0..2).for_each(|_| submit(&mut replica, GUEST, "script"));
        let round = begin(&mut replica).unwrap();
        submit(&mut replica, ADMIN, "renewal");
        submit(&mut replica, ADMIN, "write");
        pass(&mut replica, took);
        replica.finish_round(&round, vec![write("first"), write("second")]);
        assert_eq!(logged_since(&replica, &round), expected, "the order in the log");
    }
}

#[test]
fn a_test_of_the_disk_does_not_discard_a_running_script() {
    let mut replica = leader();
    submit(&mut replica, GUEST, "script");
    let round = begin(&mut replica).unwrap();
    replica.note_space(Space::Compacting);
    pass(&mut replica, SECOND * 3 / 2);
    assert_eq!(replica.raft().last().index, round.last.index + 1);
    replica.note_space(Space::Enough);
    replica.tick();
    finish(&mut replica, &round, SECOND);
    assert_eq!(replica.raft().last().index, round.last.index + 2);
}

#[test]
fn a_renewal_does_not_hide_another_change_of_the_log_from_a_round() {
    let mut replica = leader();
    submit(&mut replica, GUEST, "script");
    let round = begin(&mut replica).unwrap();
    pass(&mut replica, SECOND / 5);
    replica.submit("embedded".into(), 50, "embedded");
    submit(&mut replica, ADMIN, "renewal");
    finish(&mut replica, &round, SECOND);
    assert_eq!(logged_since(&replica, &round), ["embedded", "renewal"], "stale effects are logged");
}

#[test]
fn a_round_is_as_evaluated_only_if_all_its_results_directly_follow_its_start() {
    // The leader refuses the eleventh waiting write.
    for (scripts, other, expected) in [(2, "write", true), (1, "renewal", false), (11, "", false)] {
        let mut replica = leader();
        (0..scripts).for_each(|_| submit(&mut replica, GUEST, "script"));
        let round = begin(&mut replica).unwrap();
        pass(&mut replica, SECOND / 5);
        submit(&mut replica, ADMIN, other);
        let results = (0..scripts).map(|_| write("effects")).collect();
        assert_eq!(replica.finish_round(&round, results), expected, "{other}");
    }
}

fn hear(replica: &mut Leader, term: Term, message: Message) {
    replica.step(Envelope { from: 2, from_dir: 2, to: 1, to_dir: Some(1), term, message });
    while let Some(write) = replica.output(ReadyFilter::WRITE).write {
        replica.durable(write.id);
    }
}

/// The leader of three nodes, with a script that has read the uncommitted last entry. Also returns
/// the messages that commit that entry and confirm the leadership.
fn reading_leader() -> (Leader, [Message; 2]) {
    let config = Config::new(1, Configuration::of_voters([1, 2, 3]), 1);
    let raft = Raft::new(config, HardState::default(), Vec::new());
    let mut replica = Replica::new(raft, 10, None);
    replica.evaluations.is_needed = |_| true;
    while replica.raft().role() == RoleName::Follower {
        replica.tick();
    }
    let next_term = 1;
    let granted = true;
    hear(&mut replica, 0, Message::PreVoteReply { next_term, granted });
    hear(&mut replica, 1, Message::VoteReply { granted });
    let matched = replica.raft().last().index;
    hear(&mut replica, 1, Message::Accepted { matched });
    let matched = replica.propose_internal("write".into()).unwrap().index;
    submit(&mut replica, GUEST, "script");
    let round = begin(&mut replica).unwrap();
    let verdict = Verdict::Read { reply: Prepared::new(Box::new(()), None), after: None };
    assert!(replica.finish_round(&round, vec![verdict]));
    assert_eq!(replica.raft().last().index, matched);
    let _heartbeats = replica.output(ReadyFilter::MESSAGES);
    let confirmation = Message::HeartbeatReply { round: 1, max_version: 1 };
    (replica, [Message::Accepted { matched }, confirmation])
}

fn answered(replica: &mut Leader) -> usize {
    let ready = replica.output(ReadyFilter::work(ApplyBudget::EVERYTHING));
    ready.work.reads.into_waiters().count()
}

#[test]
fn a_reading_script_waits_for_the_commit_of_what_it_saw_and_for_a_quorum() {
    for first in 0..2 {
        let (mut replica, mut messages) = reading_leader();
        messages.rotate_left(first);
        for (expected, message) in messages.into_iter().enumerate() {
            hear(&mut replica, 1, message);
            assert_eq!(answered(&mut replica), expected);
        }
    }
}

#[test]
fn a_reading_script_is_not_answered_if_another_leader_replaces_what_it_saw() {
    let (mut replica, [_, confirmation]) = reading_leader();
    hear(&mut replica, 1, confirmation);
    let index = replica.raft().last().index;
    let append = Message::Append {
        prev: replica.raft().entry(index - 1).unwrap().id,
        commit: index,
        entries: vec![Entry {
            id: EntryId { term: 2, index },
            time_ms: 0,
            payload: crate::raft::Payload::Command("other".into()),
        }],
    };
    hear(&mut replica, 2, append);
    assert_eq!(answered(&mut replica), 0);
    assert_eq!((replica.applying(), replica.waiting()), (index, (0, 0)));
}
