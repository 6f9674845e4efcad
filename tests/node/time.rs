//! Time: when sessions expire, how many ticks are made up for, and when requests end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{after, bounded};
use raftkv::kv::{Command, Kv, Limits, Op, Reply, SessionId};
use raftkv::node::{End, Handle, Outcome};
use raftkv::storage::SimDisk;
use raftkv::wire::client::UnknownCause;

use super::probe::{Probe, config, execute, leader, start};
use crate::common::{PATIENCE, wait_until};

fn open_session(node: &Handle<Kv>) -> SessionId {
    match execute(node, Command::OpenSession.to_bytes()) {
        Reply::Opened(session) => session,
        other => panic!("{other:?} instead of a session"),
    }
}

#[test]
fn a_session_expires_by_the_clock_of_a_running_leader() {
    let limits = Limits { session_ttl_ms: 300, ..Limits::default() };
    let node = leader(config(1), Kv::new(limits), Arc::new(SimDisk::new(1)));
    let unused = open_session(&node);
    let put = |session, seq| {
        let op = Op::Put { key: "key".into(), value: "value".into() };
        let command = Command::Execute { session, seq, lowest_unanswered: seq, op };
        execute(&node, command.to_bytes())
    };
    // Each command that is executed looks for sessions that have expired.
    let mut others = open_session(&node);
    let mut seq = 0;
    let number_of_sessions = || {
        let gauges = node.status().gauges;
        let sessions = gauges.iter().find(|(name, _)| name == "sessions");
        sessions.map(|(_, sessions)| *sessions)
    };
    wait_until("the session that nobody uses does not expire", || {
        seq += 1;
        // On a very slow machine the other one may expire, too.
        if put(others, seq) != Reply::Done {
            (others, seq) = (open_session(&node), 0);
        }
        number_of_sessions() == Some(1)
    });
    assert_eq!(put(unused, 1), Reply::NoSession(unused));
}

#[test]
fn after_a_pause_at_most_one_heartbeat_of_ticks_is_replayed() {
    let (go, held) = bounded::<()>(0);
    let (begins, begun) = bounded(1);
    let machine = Probe::new(move |_| {
        let _ = begins.try_send(());
        let _ = held.recv_timeout(PATIENCE);
    });
    let config = config(1);
    let timing = config.timing;
    let node = leader(config, machine, Arc::new(SimDisk::new(1)));
    let executing = start(&node, "keeps the machine busy");
    begun.recv_timeout(PATIENCE).expect("it is executed");
    let (pause, timeout) = (Duration::from_secs(1), Duration::from_millis(500));
    let asked = Instant::now();
    let waits = node.start("is not executed in time", timeout);
    let waits = waits.unwrap_or_else(|end| panic!("refused: {end:?}"));
    // Under the lock that every thread of the node needs: none goes on before the pause is over.
    node.wait_until(PATIENCE, |_| after(pause).recv().is_ok());
    let end = Outcome::Ended(End::Unknown(UnknownCause::Timeout));
    assert_eq!(waits.wait(PATIENCE), end);
    let ran = asked.elapsed() - pause;
    // The tick that waited for the lock, and the ones that are made up for. Rounded up at both
    // ends, twice a heartbeat's ticks are more than enough.
    assert!(
        ran + 2 * timing.heartbeat + 4 * timing.tick >= timeout,
        "the pause of {pause:?} was made up for: {timeout:?} of ticks in {ran:?} of running"
    );
    drop(go);
    executing.wait(PATIENCE);
}

#[test]
fn a_request_timeout_is_capped_at_the_nodes_maximum() {
    let (go, held) = bounded::<()>(0);
    let (begins, begun) = bounded(1);
    let machine = Probe::new(move |_| {
        let _ = begins.try_send(());
        let _ = held.recv_timeout(PATIENCE);
    });
    let mut config = config(1);
    config.max_request_time = Duration::from_millis(100);
    let node = leader(config, machine, Arc::new(SimDisk::new(1)));
    let executing = start(&node, "takes long");
    begun.recv_timeout(PATIENCE).expect("it is executed");
    let greedy = node.start("asks for an hour", Duration::from_secs(3600));
    let greedy = greedy.expect("it is accepted");
    let ends_as = |cause| Outcome::Ended(End::Unknown(cause));
    // What is asked for after it, and for no longer than the node allows, ends no earlier; and
    // when the second of two such has ended, the end of the first has been told for certain.
    for _ in 0..2 {
        let modest = node.start("asks for little", Duration::from_millis(100));
        let modest = modest.expect("it is accepted");
        assert_eq!(modest.wait(PATIENCE), ends_as(UnknownCause::Timeout));
    }
    drop(go);
    node.shutdown();
    drop(executing);
    // Had it still been in flight, the shutdown would have ended it, or it would have been executed
    // by now.
    let end = greedy.wait(Duration::ZERO);
    let in_time = ends_as(UnknownCause::Timeout);
    assert_eq!(end, in_time, "a request outlives the longest time allowed");
}
