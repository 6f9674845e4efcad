//! The course's key/value tests without snapshots.

use std::time::Duration;

use raftkv::kv::Reply;

use super::clients::{append, get, put, value_in};
use super::generic::PLAIN;
use super::versions::{PutReply, Versioned, VersionedCalls};
use super::{Calls, Procedures, Scripted, Service};
use crate::sim::lab::Call;
use crate::sim::{self, Action, End, Record, Time};

const SECOND: Duration = Duration::from_secs(1);

/// One client, and no faults.
pub fn basic(service: &mut impl Service) {
    PLAIN.run(service);
}

/// Like [`basic`], with many clients.
pub fn concurrent(service: &mut impl Service) {
    PLAIN.run(service);
}

/// Messages are lost and delayed, both between servers and between clients and servers.
pub fn unreliable(service: &mut impl Service) {
    PLAIN.unreliable().run(service);
}

/// Servers are repeatedly partitioned into two groups.
pub fn many_partitions_one_client(service: &mut impl Service) {
    PLAIN.partitions().run(service);
}

/// Like [`many_partitions_one_client`], with many clients.
pub fn many_partitions_many_clients(service: &mut impl Service) {
    PLAIN.partitions().run(service);
}

/// All servers crash and restart.
pub fn persist_one_client(service: &mut impl Service) {
    PLAIN.crashes().run(service);
}

/// Like [`persist_one_client`], with many clients.
pub fn persist_concurrent(service: &mut impl Service) {
    PLAIN.crashes().run(service);
}

/// Like [`persist_concurrent`], with lost and delayed messages.
pub fn persist_concurrent_unreliable(service: &mut impl Service) {
    PLAIN.unreliable().crashes().run(service);
}

/// Like [`persist_concurrent`], with partitions.
pub fn persist_partition(service: &mut impl Service) {
    PLAIN.crashes().partitions().run(service);
}

/// Like [`persist_partition`], with lost and delayed messages.
pub fn persist_partition_unreliable(service: &mut impl Service) {
    PLAIN.unreliable().crashes().partitions().run(service);
}

/// Like [`persist_partition_unreliable`], with keys that all clients share.
pub fn persist_partition_unreliable_linearizable(service: &mut impl Service) {
    let generic = PLAIN.unreliable().crashes().partitions();
    generic.random_keys().run(service);
}

/// Sequential writes are fast enough: appends as in the 2024 course, and conditional puts as in
/// 2025. The heartbeat interval is raftkv's 50 ms; the course's limit assumes 100 ms.
pub fn speed(service: &mut impl Service) {
    let writes = if service.is_short() { 100 } else { 1000 };
    service.get(0, "x");
    let part = |n| format!("x 0 {n} y");
    let start = service.now();
    (0..writes).for_each(|n| service.append(0, "x", &part(n)));
    check_speed(service, start, writes);
    let expected: String = (0..writes).map(part).collect();
    assert_eq!(service.get(0, "x"), expected);

    let start = service.now();
    for n in 0..writes {
        let reply = service.put_if(0, "versioned", &part(n), n);
        assert_eq!(reply, PutReply::Put(n + 1));
    }
    check_speed(service, start, writes);
    let (version, value) = (writes, part(writes - 1));
    let found = service.get_versioned(0, "versioned");
    assert_eq!(found, Versioned { version, value });
    service.check_history();
}

/// Checks that the writes since `start` met the course's limit of 33.3 ms each.
fn check_speed(service: &impl Service, start: Time, writes: u64) {
    let took = Duration::from_micros(service.now() - start);
    assert!(took < Duration::from_micros(33_300 * writes), "{took:?}");
}

/// Concurrent appends to one key each occur once, and in order for each client.
pub fn unreliable_one_key(service: &mut impl Service) {
    service.set_unreliable(true);
    service.put(0, "a", "");
    let part = |client, n| format!("x {client} {n} y");
    let mut calls: [Vec<Call>; 5] = Default::default();
    let ended = service.run_until(60 * SECOND, |service| {
        for (client, calls) in calls.iter_mut().enumerate() {
            if calls.len() < 10 && are_done(service, calls) {
                let action = Action::Execute(append("a", &part(client, calls.len())));
                calls.push(service.begin(client, action));
            }
        }
        let mut all = calls.iter();
        all.all(|calls| calls.len() == 10 && are_done(service, calls))
    });
    assert!(ended, "the clients did not finish");
    let value = service.get(0, "a");
    let mut len = 0;
    for client in 0..5 {
        let parts: Vec<String> = (0..10).map(|n| part(client, n)).collect();
        len += parts.iter().map(String::len).sum::<usize>();
        let places = parts.iter().map(|part| value.find(part));
        let places: Vec<usize> = places.map(|place| place.expect("an append was lost")).collect();
        assert!(places.is_sorted(), "client {client} out of order");
    }
    assert_eq!(value.len(), len, "duplicate or unexpected appends");
    service.check_history();
}

fn are_done(service: &impl Service, calls: &[Call]) -> bool {
    calls.iter().all(|call| service.reply(*call).is_some())
}

/// The leader and one follower are partitioned from the other three, and their clients get no reply
/// until the partition heals. The network is unreliable, as in the 2025 course. The course's
/// clients start after the majority has committed something, when raftkv's leader has already
/// stepped down, so an extra client reads immediately.
pub fn one_partition(service: &mut impl Service) {
    service.set_unreliable(true);
    let (all, within, writer, reader, early) = (0, 1, 2, 3, 4);
    service.put(all, "1", "13");

    let leader = service.check_one_leader();
    let minority = [leader, service.server_after(leader, 1)];
    let majority = [2, 3, 4].map(|distance| service.server_after(leader, distance));
    for client in [writer, reader, early] {
        service.connect_client(client, &minority);
    }
    service.put(writer, "other", "for a session");
    assert_eq!(service.get(early, "1"), "13");
    service.connect_client(within, &majority);
    service.split(&minority);
    let early_read = service.begin(early, get("1"));

    service.put(within, "1", "14");
    assert_eq!(service.get(within, "1"), "14");
    let write = service.begin(writer, Action::Execute(put("1", "15")));
    let read = service.begin(reader, get("1"));
    let calls = [write, read, early_read];
    let answered = service
        .run_until(SECOND, |service| calls.iter().any(|call| service.reply(*call).is_some()));
    assert!(!answered, "the minority answered");
    assert_eq!(service.get(within, "1"), "14");
    service.put(within, "1", "16");
    assert_eq!(service.get(within, "1"), "16");

    service.connect_all();
    for client in [writer, reader, early, within] {
        service.connect_client(client, &[0, 1, 2, 3, 4]);
    }
    service.run_for(service.nominal_timeout());
    let healed = service.run_until(3 * SECOND, |service| are_done(service, &calls));
    assert!(healed, "the minority did not answer after the partition healed");
    for read in [read, early_read] {
        let value = value_in(&service.await_reply(read));
        assert!(["15", "16"].contains(&&*value), "read the stale value {value}");
    }
    assert_eq!(service.get(all, "1"), "15");
    service.check_history();
}

/// The course's Raft tests have long delays: a call to an unreachable server takes up to seven
/// seconds to fail, and must not block other work. raftkv's nodes exchange one-way messages and
/// never wait for a call, so this test applies the delays to clients.
pub fn long_delays(service: &mut impl Service) {
    service.set_long_delays(true);
    for client in 0..5 {
        service.append(client, &client.to_string(), "<0>");
    }
    let mut longest = 0;
    let rounds = service.rounds(10);
    for round in 1..=rounds {
        // Every client knows this leader, and some try the other crashed server next.
        let leader = service.check_one_leader();
        let down = [leader, service.server_after(leader, round as usize % 4 + 1)];
        down.iter().for_each(|server| service.crash(*server));
        let begun = service.now();
        let part = format!("<{round}>");
        let begin = |client: usize| {
            let action = Action::Execute(append(&client.to_string(), &part));
            service.begin(client, action)
        };
        let calls: Vec<Call> = (0..5).map(begin).collect();
        for call in calls {
            service.await_reply(call);
        }
        longest = longest.max(service.now() - begun);
        down.iter().for_each(|server| service.start(*server));
    }
    for client in 0..5 {
        let expected: String = (0..=rounds).map(|round| format!("<{round}>")).collect();
        assert_eq!(service.get(client, &client.to_string()), expected);
    }
    let longest = Duration::from_micros(longest);
    assert!(longest < Duration::from_secs(5), "{longest:?} with two servers down");
    service.check_history();
}

/// Tests the checker: it must reject the history that a stale local read would produce.
pub fn a_get_from_local_state_is_not_linearizable(service: &mut impl Service) {
    service.put(0, "1", "old");
    let everywhere = service.run_until(10 * SECOND, |service| {
        (0..3).all(|server| service.value_at(server, b"1") == "old")
    });
    assert!(everywhere, "a server did not apply the put");
    let leader = service.check_one_leader();
    let server_after = service.server_after(leader, 1);
    service.disconnect(server_after);
    service.put(0, "1", "new");
    let local = service.value_at(server_after, b"1");
    let answer = service.get(0, "1");
    let is_linearizable = |read: &str| {
        let put = |value| (Action::Execute(put("1", value)), Reply::Done);
        let read = Reply::Value(Some(read.to_string().into()));
        let record = |(at, (action, reply)): (u64, (Action, Reply))| Record {
            client: 0,
            action,
            called: 2 * at,
            number: None,
            end: Some((2 * at + 1, End::Reply(reply))),
        };
        let history = (0..).zip([put("old"), put("new"), (get("1"), read)]);
        sim::seen(&history.map(record).collect::<Vec<_>>()).is_ok()
    };
    assert!(!is_linearizable(&String::from_utf8_lossy(&local)));
    assert!(is_linearizable(&answer));
    service.connect_all();
    service.check_history();
}
