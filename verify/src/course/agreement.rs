//! The course's Raft tests, part B: agreement.

use std::time::Duration;

use super::{Arena, Procedures, Scripted};
use crate::sim::lab::Submitted;
use bytes::Bytes;
use raftkv::kv::Op;

/// Submits a new command to a leader without waiting, and returns its position in that leader's
/// log.
fn submit_without_waiting(arena: &mut impl Arena, leader: usize) -> u64 {
    let command = arena.fresh();
    let submitted = arena.submit(leader, command).expect("the leader accepts the command");
    arena.place_in_log(leader, submitted.entry.index)
}

/// Submits `count` new commands to a server concurrently.
fn submit_many(arena: &mut impl Arena, server: usize, count: usize) -> Vec<Option<Submitted>> {
    let commands = (0..count).map(|_| arena.fresh()).collect();
    arena.submit_all(server, commands)
}

/// Each command gets the next position, and none is executed before it is submitted.
pub fn basic_agree(arena: &mut impl Arena) {
    for n in 1..=3 {
        assert_eq!(arena.executed(n), 0, "command {n} before it was submitted");
        assert_eq!(arena.agree_without_retry(3), n);
    }
}

/// Each entry is sent to each follower once. Counts all frame bytes, including responses.
pub fn rpc_bytes(arena: &mut impl Arena) {
    arena.agree_without_retry(3);
    let before = arena.bytes();
    for n in 0..10 {
        let random: Vec<u8> = (0..5000).map(|_| arena.below(256) as u8).collect();
        let command =
            arena.command(Op::Put { key: Bytes::from_static(b"random"), value: random.into() });
        assert_eq!(arena.agree_on(command, 3, false), n + 2);
    }
    let (sent, bytes) = (10 * 5000, arena.bytes() - before);
    // Each of the two followers must receive every entry.
    assert!(bytes >= 2 * sent, "only {bytes} bytes were counted");
    assert!(bytes <= 3 * sent + 50_000, "sent {bytes} bytes to replicate {sent}");
}

/// A majority makes progress without one follower; an isolated leader commits nothing.
pub fn follower_failure(arena: &mut impl Arena) {
    arena.agree_without_retry(3);
    let leader = arena.check_one_leader();
    arena.disconnect(arena.server_after(leader, 1));
    arena.agree_without_retry(2);
    arena.run_for(arena.nominal_timeout());
    arena.agree_without_retry(2);

    let leader = arena.check_one_leader();
    arena.disconnect(arena.server_after(leader, 1));
    arena.disconnect(arena.server_after(leader, 2));
    assert_eq!(submit_without_waiting(arena, leader), 4);
    arena.run_for(2 * arena.nominal_timeout());
    assert_eq!(arena.executed(4), 0);
}

/// A majority makes progress without its leader; an isolated second leader commits nothing.
pub fn leader_failure(arena: &mut impl Arena) {
    arena.agree_without_retry(3);
    let first = arena.check_one_leader();
    arena.disconnect(first);
    arena.agree_without_retry(2);
    arena.run_for(arena.nominal_timeout());
    arena.agree_without_retry(2);

    let second = arena.check_one_leader();
    arena.disconnect(second);
    let command = arena.fresh();
    let accepted = (0..3).filter_map(|server| arena.submit(server, command.clone()));
    assert!(accepted.count() >= 1, "the second leader cannot know yet that it is isolated");
    arena.run_for(2 * arena.nominal_timeout());
    assert_eq!(arena.executed(4), 0);
}

/// A follower that was disconnected catches up.
pub fn fail_agree(arena: &mut impl Arena) {
    arena.agree_without_retry(3);
    let leader = arena.check_one_leader();
    let follower = arena.server_after(leader, 1);
    arena.disconnect(follower);
    arena.agree_without_retry(2);
    arena.agree_without_retry(2);
    arena.run_for(arena.nominal_timeout());
    arena.agree_without_retry(2);
    arena.agree_without_retry(2);

    arena.connect(follower);
    arena.agree(3);
    arena.run_for(arena.nominal_timeout());
    arena.agree(3);
}

/// A minority commits nothing, and progress resumes when a majority reconnects.
pub fn fail_no_agree(arena: &mut impl Arena) {
    arena.agree_without_retry(5);
    let leader = arena.check_one_leader();
    let cut = [1, 2, 3].map(|distance| arena.server_after(leader, distance));
    cut.iter().for_each(|server| arena.disconnect(*server));
    assert_eq!(submit_without_waiting(arena, leader), 2);
    arena.run_for(2 * arena.nominal_timeout());
    assert_eq!(arena.executed(2), 0);

    cut.iter().for_each(|server| arena.connect(*server));
    // The three may have elected a leader that never received the second command.
    let leader = arena.check_one_leader();
    let place = submit_without_waiting(arena, leader);
    assert!((2..=3).contains(&place), "{place}");
    arena.agree_without_retry(5);
}

/// Retries up to five times until an attempt completes without a term change.
fn in_one_term<A: Arena>(arena: &mut A, attempt: fn(&mut A) -> bool) {
    for attempts in 0..5 {
        if attempts > 0 {
            arena.run_for(3 * arena.nominal_timeout());
        }
        if attempt(arena) {
            return;
        }
    }
    panic!("the term changed during every attempt");
}

/// Concurrently submitted commands are all executed.
pub fn concurrent_starts(arena: &mut impl Arena) {
    in_one_term(arena, |arena| {
        let leader = arena.check_one_leader();
        let first = submit_many(arena, leader, 1);
        let Some(Some(Submitted { entry: first, .. })) = first.first() else {
            return false;
        };
        let all = submit_many(arena, leader, 5);
        all.into_iter().all(|submitted| {
            let submitted = submitted.filter(|s| s.entry.term == first.term);
            submitted.is_some_and(|s| arena.wait_in_term(s, 3, first.term))
        })
    });
}

/// A former leader discards its uncommitted entries when it reconnects.
pub fn rejoin(arena: &mut impl Arena) {
    arena.agree(3);
    let first = arena.check_one_leader();
    arena.disconnect(first);
    let uncommitted = submit_many(arena, first, 3);
    assert!(
        uncommitted.iter().all(Option::is_some),
        "the leader cannot know yet that it is isolated"
    );
    arena.agree(2);

    let second = arena.check_one_leader();
    arena.disconnect(second);
    arena.connect(first);
    arena.agree(2);
    arena.connect(second);
    arena.agree(3);
}

/// Commits 50 commands in sequence, each within the course's limit of ten seconds.
fn agree_50(arena: &mut impl Arena) {
    for _ in 0..50 {
        arena.agree(3);
    }
}

/// A log that diverges by many entries is repaired in few requests.
pub fn backup(arena: &mut impl Arena) {
    arena.agree(5);
    // A leader with one follower, and 50 commands that cannot be committed.
    let first = arena.check_one_leader();
    let follower = arena.server_after(first, 1);
    let rest = [2, 3, 4].map(|distance| arena.server_after(first, distance));
    rest.iter().for_each(|server| arena.disconnect(*server));
    submit_many(arena, first, 50);
    arena.run_for(arena.nominal_timeout() / 2);

    // The other three commit 50. Then one is disconnected, and 50 more cannot be committed.
    arena.disconnect(first);
    arena.disconnect(follower);
    rest.iter().for_each(|server| arena.connect(*server));
    agree_50(arena);
    let second = arena.check_one_leader();
    let other = rest.into_iter().find(|server| *server != second);
    let other = other.expect("there are three servers");
    arena.disconnect(other);
    submit_many(arena, second, 50);
    arena.run_for(arena.nominal_timeout() / 2);

    // Connect the first leader, its follower, and the server that was disconnected last.
    (0..5).for_each(|server| arena.disconnect(server));
    let three = [first, follower, other];
    three.iter().for_each(|server| arena.connect(*server));
    let requests = arena.requests();
    agree_50(arena);
    let took = arena.requests() - requests;
    // Two followers each discard 50 entries and receive 50 new ones, plus heartbeats.
    assert!(took <= 800, "{took} requests: did the leader back up one entry at a time?");
    arena.connect_all();
    arena.agree(5);
}

/// An election, ten commands and an idle second each take few requests.
pub fn count(arena: &mut impl Arena) {
    arena.check_one_leader();
    for server in 0..3 {
        let requests = arena.requests_to(server);
        assert!(requests <= 30, "{requests} requests to one server for the first election");
    }
    let requests = arena.requests();
    assert!((1..=30).contains(&requests), "{requests} requests for the first election");
    arena.agree(3);

    in_one_term(arena, |arena| {
        let leader = arena.check_one_leader();
        let before = arena.requests();
        let first = submit_many(arena, leader, 1);
        let Some(Some(Submitted { entry: first, .. })) = first.first() else {
            return false;
        };
        let all = submit_many(arena, leader, 11);
        let agreed = all.into_iter().all(|submitted| {
            let submitted = submitted.filter(|s| s.entry.term == first.term);
            submitted.is_some_and(|s| arena.wait_in_term(s, 3, first.term))
        });
        let took = arena.requests() - before;
        assert!(!agreed || took <= (10 + 1 + 3) * 3, "{took} requests for 10 commands");
        agreed
    });

    let before = arena.requests();
    arena.run_for(Duration::from_secs(1));
    let idle = arena.requests() - before;
    assert!(idle <= 3 * 20, "{idle} requests in an idle second");
}
