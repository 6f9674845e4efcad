//! Attempts that are abandoned because another server leads.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::{Duration, Instant};

use super::server::Server;
use crate::client::cause::{CANCELLED, SUPERSEDED};
use crate::client::retry::call::{Call, Idempotency, Next};
use crate::client::transport::Answered;
use crate::client::{CallError, Clerk, Error, Kind, Multiplexer, Options, Routes, Stop, Transport};
use crate::kv::{Command, Reply};
use crate::net::NodeContext;
use crate::raft::{Index, RoleName, Term};
use crate::testkit::FakeNode;
use crate::wire::client::{Answer, Ask, NotLeader, Request};
use crate::wire::codec;
use crate::wire::routing::Routing;

/// A timeout that no test reaches.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        thread::park_timeout(Duration::from_millis(1));
    }
}

/// The routes to a leader that executes a write and falls silent, and the context of a follower
/// that then learns of a new leader.
pub(crate) fn failover(node: &FakeNode) -> (Routes, NodeContext) {
    let has_failed = Arc::new(AtomicBool::new(false));
    let addresses = [true, false].map(|is_old| {
        let (node, has_failed) = (node.clone(), has_failed.clone());
        let server = Server::greeting(move |_, mut peer| {
            while let Some(Request { id, ask: Ask::Submit(command), .. }) = peer.try_receive() {
                let answer = node.execute(command);
                if is_old && answer != reply(&Reply::Opened(node.last_index())) {
                    has_failed.store(true, SeqCst);
                } else {
                    peer.answer(id, answer);
                }
            }
        });
        server.address
    });
    let routes = Routes::new([&addresses[0]], 1).unwrap();
    let leader = move || Some(addresses[usize::from(has_failed.load(SeqCst))].clone());
    let context = node.context_with_leader(leader);
    (routes, context)
}

fn reply(reply: &Reply) -> Answer {
    Answer::Reply(codec::to_bytes(reply))
}

fn write(multiplexer: &mut Multiplexer, server: &Server) {
    multiplexer.ask(1, (1, &server.address), 7, (Ask::Submit("write".into()), 0), NEVER);
}

fn failures(multiplexer: &mut Multiplexer) -> Vec<CallError> {
    let mut completions = Vec::new();
    multiplexer.wait(Duration::ZERO, &mut completions).unwrap();
    Vec::from_iter(completions.into_iter().map(|it| it.result.unwrap_err()))
}

#[test]
fn an_abandoned_write_that_was_sent_may_have_been_executed() {
    let has_arrived = Arc::new(AtomicBool::new(false));
    let arrived = has_arrived.clone();
    let server = Server::greeting(move |_, mut peer| {
        while peer.try_receive::<Request>().is_some() {
            arrived.store(true, SeqCst);
        }
    });
    let multiplexer = &mut Multiplexer::new(2, "").unwrap();
    write(multiplexer, &server);
    wait_for("the write", || {
        // The handshake can time out on a busy machine.
        if let [CallError::NotSent(_)] = failures(multiplexer)[..] {
            write(multiplexer, &server);
        }
        has_arrived.load(SeqCst).then_some(())
    });
    multiplexer.abandon(0, Duration::ZERO);
    multiplexer.abandon(1, NEVER);
    assert_eq!(failures(multiplexer), [], "too young, or at another server");
    multiplexer.abandon(1, Duration::ZERO);
    let lost = CallError::Lost(SUPERSEDED.into());
    assert_eq!(failures(multiplexer), [lost], "a sent write counts as not executed");
}

#[test]
fn a_write_that_is_abandoned_before_the_handshake_is_never_sent() {
    let (tell, told) = crossbeam::channel::bounded(1);
    let server = Server::raw(move |_, mut peer| {
        let _ = tell.send(std::io::Read::read(&mut peer.stream, &mut [0]).unwrap_or(0));
    });
    let multiplexer = &mut Multiplexer::new(2, "").unwrap();
    write(multiplexer, &server);
    multiplexer.abandon(1, Duration::ZERO);
    assert_eq!(failures(multiplexer), [CallError::NotSent(SUPERSEDED.into())]);
    assert_eq!(wait_for("the end of the connection", || told.try_recv().ok()), 0);
}

#[test]
fn a_redirect_ends_neither_doubt_nor_the_backoff_from_a_busy_leader() {
    let (routes, now) = (&mut Routes::new(["a:1", "b:1", "c:1"], 1).unwrap(), Duration::ZERO);
    let mut call = Call::new(Idempotency::Once, now, NEVER, NEVER);
    call.heard(now, 0, Err::<Answer, _>(CallError::Lost(SUPERSEDED.into())), routes);
    assert!(call.redirect(2));
    assert!(matches!(call.next(now, routes), Next::Ask { server: 2, .. }));
    call.heard(now, 2, Ok(Answer::Busy), routes);
    assert!(!call.redirect(2));
    assert!(matches!(call.next(now, routes), Next::Pause(_)));
    assert_eq!(call.give_up(now, routes).kind(), Kind::Unknown);
}

/// `a` opens the session and steps down, `b` is a slow follower, and `c` leads. The session has
/// expired by then, so the write succeeds only if it is not in doubt.
#[derive(Default)]
struct SlowFollower {
    /// The probe learns of each term up to this one.
    last_term: Term,
    has_write: AtomicBool,
    knows_last_term: AtomicBool,
    sessions: AtomicUsize,
}

fn not_leader(term: Term, knows_leader: bool) -> Answer {
    let leader = knows_leader.then(|| (3, "c:1".into()));
    Answer::NotLeader(NotLeader { id: 1, role: RoleName::Follower, term, leader })
}

impl Transport for SlowFollower {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        _: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        if let (Routing::AwaitLeader(term), _) = Routing::decode(known) {
            self.knows_last_term.store(term == self.last_term, SeqCst);
            return Ok(not_leader(self.last_term.min(term + 1), self.has_write.load(SeqCst)).into());
        }
        let answer = match server {
            _ if *ask == Ask::Submit(Command::OpenSession.to_bytes()) => {
                reply(&Reply::Opened(self.sessions.fetch_add(1, SeqCst) as u64 + 1))
            }
            "a:1" => not_leader(1, false),
            "b:1" => wait_for("the probe", || {
                self.has_write.store(true, SeqCst);
                let answers = self.last_term == 1 && self.knows_last_term.load(SeqCst);
                if stop.is_set() {
                    return Some(Err(CallError::Lost(CANCELLED.into())));
                }
                answers.then(|| Ok(not_leader(1, true)))
            })?,
            _ if self.sessions.load(SeqCst) == 1 => reply(&Reply::NoSession(1)),
            _ => reply(&Reply::Done),
        };
        Ok(answer.into())
    }

    fn allows_leader_probe(&self) -> bool {
        true
    }
}

#[test]
fn a_write_leaves_a_slow_follower_only_after_an_election() {
    let put = |last_term| {
        let cluster = Arc::new(SlowFollower { last_term, ..SlowFollower::default() });
        let options = Options { deadline: NEVER, ..Options::default() };
        let clerk = Clerk::over(cluster.clone(), ["a:1", "b:1", "c:1"], options).unwrap();
        let result = clerk.put("k", "v");
        assert!(cluster.has_write.load(SeqCst));
        result
    };
    assert_eq!(put(1), Ok(()), "a slow follower has put the write in doubt");
    assert!(matches!(put(2), Err(Error::SessionExpired { .. })));
}
