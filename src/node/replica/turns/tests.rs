mod mixes;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::node::replica::Replica;
use crate::node::replica::apply_batch::ApplyBudget;
use crate::node::replica::evaluation::Verdict;
use crate::node::replica::output::{End, ReadyFilter};
use crate::raft::Payload;
use crate::users::{Principal, UserId};
use crate::util::fair_queue::user_of;
use crate::wire::client::UnknownCause;

type Leader = Replica<&'static str>;

const TIMEOUT: u64 = 50;

fn leader() -> Leader {
    let mut replica = crate::node::replica::tests::leader();
    replica.turns.is_slow = |command| command.ends_with(b"slow");
    apply(&mut replica, 0);
    replica
}

fn submit(replica: &mut Leader, user: UserId, command: &'static str) {
    let bytes = Principal::NodeFor(user).with_header(&command.into());
    replica.submit_or_hold(bytes, TIMEOUT, command);
}

/// Applies all that is logged in one batch, which takes this many ticks.
fn apply(replica: &mut Leader, ticks: u64) -> Vec<&'static str> {
    while let Some(write) = replica.output(ReadyFilter::WRITE).write {
        replica.durable(write.id);
    }
    let work = ReadyFilter::work(ApplyBudget::EVERYTHING);
    let entries = replica.output(work).work.entries;
    for _ in 0..ticks {
        replica.clock_shows(replica.turns.now + Duration::from_millis(10));
        replica.tick();
    }
    replica.applied(replica.applying(), None);
    entries.into_iter().filter_map(|it| it.1).collect()
}

#[test]
fn other_commands_wait_for_one_of_a_users_slow_commands() {
    let mut replica = leader();
    for command in ["1 slow", "2 slow", "3 slow", "quick"] {
        submit(&mut replica, 1, command);
    }
    submit(&mut replica, 2, "another's slow");
    let first = apply(&mut replica, 10);
    assert_eq!(first, ["1 slow", "quick", "another's slow"], "a burst enters the log");
    assert_eq!(apply(&mut replica, 10), ["2 slow"]);
}

#[test]
fn the_limit_grows_while_the_commands_are_quick() {
    let mut replica = leader();
    (0..20).for_each(|_| submit(&mut replica, 1, "slow"));
    let batches = [0, 0, 0, 10, 0].map(|ticks| apply(&mut replica, ticks).len());
    assert_eq!(batches, [1, 2, 4, 8, 1]);
}

#[test]
fn a_retry_keeps_its_place_and_an_abandoned_command_is_not_logged() {
    let mut replica = leader();
    for command in ["1 slow", "2 slow", "abandoned slow", "3 slow"] {
        submit(&mut replica, 1, command);
    }
    (0..TIMEOUT).for_each(|_| replica.tick());
    let ended = replica.output(ReadyFilter::NOTHING).ended;
    assert_eq!(ended.len(), 4);
    assert!(ended.iter().all(|it| it.1 == End::Unknown(UnknownCause::Timeout)));
    for command in ["3 slow", "2 slow"] {
        submit(&mut replica, 1, command);
    }
    let batches = [(); 4].map(|()| apply(&mut replica, 10));
    assert_eq!(batches, [&[][..], &["2 slow"], &["3 slow"], &[]]);
}

#[test]
fn commands_that_never_wait_earn_no_burst() {
    let mut replica = leader();
    for _ in 0..20 {
        submit(&mut replica, 1, "slow");
        apply(&mut replica, 0);
    }
    (0..20).for_each(|_| submit(&mut replica, 1, "slow"));
    assert_eq!(apply(&mut replica, 10).len(), 1);
}

proptest::proptest! {
    #[test]
    fn each_command_is_admitted_once_in_its_users_order_and_within_the_limit(
        steps in proptest::collection::vec((1..4u64, 0..10u8), 1..100),
    ) {
        let mut replica = leader();
        replica.max_waiting = usize::MAX;
        let mut next = replica.raft().last().index + 1;
        let mut waiting = [(); 4].map(|()| VecDeque::<Bytes>::new());
        let mut unapplied = [0; 4];
        let drain = std::iter::repeat_n((0, 0), steps.len());
        for (number, (user, step)) in steps.into_iter().chain(drain).enumerate() {
            if step < 2 {
                apply(&mut replica, 10 * u64::from(step));
                unapplied = [0; 4];
            } else {
                let command = Bytes::from(format!("{number} slow"));
                let command = Principal::NodeFor(user).with_header(&command);
                waiting[user as usize].push_back(command.clone());
                replica.submit_or_hold(command, 10_000, "waiter");
            }
            while let Some(entry) = replica.raft().entry(next) {
                next += 1;
                if let Payload::Command(command) = &entry.payload {
                    let user = user_of(command).unwrap() as usize;
                    assert_eq!(waiting[user].pop_front().as_ref(), Some(command));
                    unapplied[user] += 1;
                }
            }
            for (held, logged) in waiting.iter().zip(unapplied) {
                assert!(logged <= 1 + super::MAX_EXTRA_SLOW);
                assert!(logged > 0 || held.is_empty(), "a user waits for another's commands");
            }
        }
        assert!(waiting.iter().all(VecDeque::is_empty));
    }
}

#[test]
fn a_full_pool_refuses_the_user_who_fills_it() {
    let mut replica = leader();
    while replica.ended.is_empty() {
        submit(&mut replica, 1, "flood's slow");
    }
    submit(&mut replica, 2, "1 slow");
    submit(&mut replica, 2, "2 slow");
    assert_eq!(replica.output(ReadyFilter::NOTHING).ended, [("flood's slow", End::Busy); 2]);
    apply(&mut replica, 10);
    assert!(apply(&mut replica, 10).contains(&"2 slow"));
}

#[test]
fn a_retry_fetches_its_reply_during_the_pause_that_its_request_has_caused() {
    let mut replica = leader();
    replica.note_users(mixes::users_with_share(Some(1)));
    replica.turns.request_id = |command| Some(command[command.len() - 1].into());
    replica.evaluations.is_needed = |command| command.contains(&b'!');
    let evaluate = |replica: &mut Leader, took| {
        let round = replica.begin_round(replica.raft().last().index).unwrap();
        replica.charge_round(&round, &[took]);
        replica.finish_round(&round, vec![Verdict::Write(round.commands[0].1.clone())]);
        apply(replica, 0)
    };

    submit(&mut replica, 2, "write 1");
    submit(&mut replica, 2, "script! 2");
    assert_eq!(evaluate(&mut replica, Duration::from_secs(1)), ["write 1", "script! 2"]);
    for command in ["write 1", "script! 2", "write 3", "script! 4"] {
        submit(&mut replica, 2, command);
    }
    let refused = replica.output(ReadyFilter::NOTHING).ended.into_iter().map(|(waiter, _)| waiter);
    assert_eq!(Vec::from_iter(refused), ["write 3", "script! 4"]);
    assert_eq!(evaluate(&mut replica, Duration::ZERO), ["write 1", "script! 2"]);
}
