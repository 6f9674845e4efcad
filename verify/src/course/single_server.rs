//! The course's single-server key/value tests, with the conditional puts of the 2025 edition, and
//! tests of its *maybe* result on several servers.
//!
//! In the course, a client that retries a put and gets a version mismatch cannot know whether its
//! first attempt succeeded, so it returns "maybe". raftkv's sessions give a retry the reply to the
//! first attempt. The outcome is unknown only if a call reaches its deadline.

use std::time::Duration;

use bytes::Bytes;

use super::generic::PLAIN;
use super::versions::{self, PutReply, Versioned, VersionedCalls};
use super::{Calls, Procedures, Scripted, Service};
use crate::sim::lab::{Call, Ended, Every};
use crate::sim::{Action, End};
use raftkv::kv::{Command, Reply};

const SECOND: Duration = Duration::from_secs(1);

/// The maximum growth of the state per client that has put once, in bytes.
const MAX_BYTES_PER_CLIENT: u64 = 200;

/// The number of commands submitted before waiting for their replies.
const BATCH: usize = 100;

/// A put succeeds if the key has the given version, and otherwise changes nothing.
pub fn reliable_put(service: &mut impl Service) {
    let of = |version, value: &str| Versioned { version, value: value.into() };
    let wrong = |found| PutReply::WrongVersion(found);
    assert_eq!(service.put_if(0, "k", "6.824", 0), PutReply::Put(1));
    assert_eq!(service.get_versioned(0, "k"), of(1, "6.824"));
    assert_eq!(service.put_if(0, "k", "other", 0), wrong(of(1, "6.824")));
    assert_eq!(service.put_if(0, "k", "other", 2), wrong(of(1, "6.824")));
    assert_eq!(service.put_if(0, "none", "other", 1), wrong(of(0, "")));
    assert_eq!(service.get_versioned(0, "none"), of(0, ""));
    assert_eq!(service.put_if(0, "k", "6.5840", 1), PutReply::Put(2));
    assert_eq!(service.get_versioned(0, "k"), of(2, "6.5840"));
    service.check_history();
}

/// Many clients compete with conditional puts.
pub fn put_concurrent_reliable(service: &mut impl Service) {
    PLAIN.run(service);
}

/// A client retries after lost requests and replies. The course treats "maybe" as success here,
/// because there is only one writer. raftkv never returns it: a retry cannot conflict with its own
/// first attempt.
pub fn unreliable_net(service: &mut impl Service) {
    service.set_unreliable(true);
    let before = service.attempts();
    for n in 0..100 {
        let value = n.to_string();
        assert_eq!(service.put_if(0, "k", &value, n), PutReply::Put(n + 1));
        let version = n + 1;
        let present = Versioned { version, value };
        let again = service.put_if(0, "k", "again", n);
        assert_eq!(again, PutReply::WrongVersion(present.clone()));
        assert_eq!(service.get_versioned(0, "k"), present);
    }
    let attempts = service.attempts() - before;
    assert!(attempts > 300, "no request or reply was lost");
    service.check_history();
}

/// 1,000 clients overwrite a 1,000-byte value in turn. The state must hold one value and little per
/// client. The course measures process memory with 100,000 clients, which exceeds raftkv's session
/// limit.
pub fn mem_put_many_clients(service: &mut impl Service) {
    service.snapshot(Every::Entries(10));
    let clients = service.rounds(1000);
    let open = vec![Command::OpenSession.to_bytes(); clients as usize];
    let mut sessions = Vec::new();
    for reply in replies(service, open) {
        match reply {
            Reply::Opened(session) => sessions.push(session),
            other => panic!("unexpected reply to OpenSession: {other:?}"),
        }
    }
    let value = "x".repeat(1000);
    let put = |(version, session): (u64, &u64)| Command::Execute {
        session: *session,
        seq: 1,
        lowest_unanswered: 1,
        op: versions::put("k", &value, version),
    };
    let puts = (0..).zip(&sessions).map(|each| put(each).to_bytes());
    for (version, reply) in (1..).zip(replies(service, puts.collect())) {
        assert_eq!(versions::put_reply(&reply), PutReply::Put(version));
    }
    let last = service.snapshot_index(0);
    let taken = service.run_until(10 * SECOND, |service| {
        service.put(0, "other", "for another snapshot");
        service.snapshot_index(0) > last + 10
    });
    assert!(taken, "no snapshot covers the last put");
    let bytes = service.snapshot_bytes(0);
    let max_bytes = 2 * value.len() as u64 + clients * MAX_BYTES_PER_CLIENT;
    assert!(bytes <= max_bytes, "{bytes} bytes for {clients} clients");
}

/// Submits commands in order to the only server, and returns their replies.
fn replies(service: &mut impl Service, commands: Vec<Bytes>) -> Vec<Reply> {
    let leader = service.check_one_leader();
    let mut replies = Vec::new();
    for some in commands.chunks(BATCH) {
        let submit = |command: &Bytes| service.submit(leader, command.clone());
        let submitted: Vec<_> = some.iter().map(submit).collect();
        for submitted in submitted {
            let ticket = submitted.expect("the only server is leader").ticket;
            let mut ended = None;
            service.run_until(10 * SECOND, |service| {
                ended = service.ended(ticket);
                ended.is_some()
            });
            match ended {
                Some(Ended::Reply(reply)) => replies.push(reply),
                other => panic!("a command failed: {other:?}"),
            }
        }
    }
    replies
}

/// A put reaches an isolated leader, and its client gives up. The majority continues without the
/// put, so it never takes effect.
pub fn a_maybe_that_was_not_done(service: &mut impl Service) {
    let (call, leader) = put_without_a_majority(service, |service, leader| {
        service.split(&[leader]);
    });
    let majority = [1, 2].map(|distance| service.server_after(leader, distance));
    service.connect_client(1, &majority);
    service.put(1, "other", "of a new term");
    check_unknown_outcome(service, call);
    service.connect_all();
    let value = "first".into();
    let first = Versioned { version: 1, value };
    assert_eq!(service.get_versioned(0, "k"), first);
    assert_eq!(service.put_if(0, "k", "second", 1), PutReply::Put(2));
    service.check_history();
}

/// A put reaches a leader whose followers are down, and its client gives up. When a follower
/// restarts, only the former leader can be elected, because its log is longer. The put takes
/// effect.
pub fn a_maybe_that_was_done(service: &mut impl Service) {
    let (call, leader) = put_without_a_majority(service, |service, leader| {
        for distance in [1, 2] {
            service.crash(service.server_after(leader, distance));
        }
    });
    check_unknown_outcome(service, call);
    service.start(service.server_after(leader, 1));
    let value = "second".into();
    let second = Versioned { version: 2, value };
    assert_eq!(service.get_versioned(0, "k"), second);
    let again = service.put_if(0, "k", "second", 1);
    assert_eq!(again, PutReply::WrongVersion(second));
    service.start(service.server_after(leader, 2));
    service.check_history();
}

/// Client 0 sends a put to a leader that has just lost its majority. Returns the call and the
/// leader.
fn put_without_a_majority<S: Service>(
    service: &mut S,
    remove_majority: impl FnOnce(&mut S, usize),
) -> (Call, usize) {
    assert_eq!(service.put_if(0, "k", "first", 0), PutReply::Put(1));
    let everywhere = service.run_until(10 * SECOND, |service| {
        (0..3).all(|server| service.value_at(server, b"k") == "first")
    });
    assert!(everywhere, "a server did not apply the put");
    let leader = service.check_one_leader();
    service.connect_client(0, &[leader]);
    remove_majority(service, leader);
    let put = Action::Execute(versions::put("k", "second", 1));
    let call = service.begin(0, put);
    service.run_for(service.nominal_timeout() / 2);
    (call, leader)
}

/// Abandons the call and checks that its outcome is unknown. Reconnects the client to all servers.
fn check_unknown_outcome(service: &mut impl Service, call: Call) {
    assert_eq!(service.reply(call), None, "replied without a majority");
    service.give_up(0);
    let ended = service.run_until(70 * SECOND, |service| service.record(call).end.is_some());
    assert!(ended, "the call did not end");
    let end = &service.record(call).end;
    assert!(matches!(end, Some((_, End::Unknown(_)))), "{end:?}");
    service.connect_client(0, &[0, 1, 2]);
}
