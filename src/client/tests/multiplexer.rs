//! The multiplexer against small servers, where each test writes every byte that the server sends.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::server::{Server, dead_address, echo_of};
use super::with_enough_time;
use crate::client::{CallError, Completion, Multiplexer};
use crate::wire::client::{Answer, Ask, Request, Response};
use crate::wire::frame;
use crate::wire::handshake::{Caller, Login, Welcome};

/// A timeout that only a failing test reaches.
const LONG: Duration = Duration::from_secs(20);

fn query(tag: usize) -> Ask {
    Ask::Query(Bytes::from(tag.to_string()))
}

fn ask(multiplexer: &mut Multiplexer, address: &str, tag: usize) {
    multiplexer.ask(tag, (0, address), tag, (query(tag), 0), LONG);
}

/// Waits until this many requests have ended. Returns the result of each, by its tag.
#[track_caller]
fn completions(
    multiplexer: &mut Multiplexer,
    count: usize,
) -> BTreeMap<usize, Result<Answer, CallError>> {
    let (mut all, mut some) = (BTreeMap::new(), Vec::new());
    let deadline = multiplexer.now() + LONG;
    while all.len() < count {
        assert!(multiplexer.now() < deadline, "{} of {count}", all.len());
        multiplexer.wait(deadline, &mut some).unwrap();
        for Completion { tag, result, .. } in some.drain(..) {
            let result = result.map(|answered| answered.answer);
            assert!(all.insert(tag, result).is_none(), "{tag} ended twice");
        }
    }
    all
}

#[track_caller]
fn assert_not_sent(result: &Result<Answer, CallError>, part: &str) {
    match result {
        Err(CallError::NotSent(why)) if why.contains(part) => {}
        other => panic!("{other:?} instead of not sent because of {part:?}"),
    }
}

#[test]
fn many_requests_share_few_connections_and_each_gets_its_own_answer() {
    let server = Server::echo();
    let mut multiplexer = Multiplexer::new(3, "").unwrap();
    for round in 0..3 {
        for tag in 0..500 {
            ask(&mut multiplexer, &server.address, tag + round);
        }
        for (tag, result) in completions(&mut multiplexer, 500) {
            assert_eq!(result, Ok(echo_of(&query(tag))));
        }
    }
    assert_eq!(server.connections(), 3);
}

#[test]
fn requests_and_answers_larger_than_any_buffer_arrive_whole() {
    let server = Server::echo();
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    let large = |tag: u8| Ask::Query(Bytes::from(vec![tag; 3 << 20]));
    for tag in 0..3 {
        multiplexer.ask(0, (0, &server.address), tag.into(), (large(tag), 0), LONG);
    }
    for (tag, result) in completions(&mut multiplexer, 3) {
        assert_eq!(result, Ok(echo_of(&large(tag as u8))));
    }
}

#[test]
fn a_request_larger_than_a_frame_is_not_sent() {
    let server = Server::echo();
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    let ask = Ask::Query(Bytes::from(vec![0; frame::MAX_PAYLOAD]));
    multiplexer.ask(0, (0, &server.address), 1, (ask, 0), LONG);
    assert_not_sent(&completions(&mut multiplexer, 1)[&1], "more than can be sent");
}

#[test]
fn every_request_of_a_denied_user_gets_the_denial() {
    let why = "the password is wrong";
    let server = Server::raw(move |_, mut peer| {
        let login = peer.hear_hello().caller;
        assert!(matches!(login, Caller::User(login) if login.user == "ann"));
        peer.send(&Welcome::Denied(why.into()));
        peer.try_receive::<Request>();
    });
    let (user, password) = ("ann".into(), "guessed".into());
    let login = Caller::User(Login { user, password });
    let mut multiplexer = Multiplexer::new(1, "").unwrap().calling_as(login);
    for tag in 0..2 {
        ask(&mut multiplexer, &server.address, tag);
    }
    for (tag, result) in completions(&mut multiplexer, 2) {
        assert_eq!(result, Ok(Answer::Denied(why.into())), "{tag}");
    }
}

#[test]
fn an_answer_that_arrives_byte_by_byte_is_read() {
    let server = Server::greeting(|_, mut peer| {
        let request: Request = peer.receive();
        let (id, answer) = (request.id, echo_of(&request.ask));
        let mut bytes = Vec::new();
        frame::put(&Response { id, answer, members: None }, &mut bytes);
        for byte in bytes {
            peer.stream.write_all(&[byte]).unwrap();
        }
        peer.try_receive::<Request>();
    });
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    ask(&mut multiplexer, &server.address, 7);
    assert_eq!(completions(&mut multiplexer, 1)[&7], Ok(echo_of(&query(7))));
}

#[test]
fn a_request_that_a_server_does_not_accept_is_certainly_not_sent() {
    let refusing = Server::raw(|_, mut peer| {
        peer.hear_hello();
        peer.send(&Welcome::Refused("the cluster is called \"blue\"".into()));
    });
    let web = Server::raw(|_, mut peer| {
        peer.hear_hello();
        let page = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        peer.stream.write_all(page).unwrap();
    });
    let mute = Server::raw(|_, mut peer| {
        peer.hear_hello();
        // The server has not greeted, so the client must not have sent a request.
        assert_eq!(peer.try_receive::<Request>(), None);
    });
    let dead = dead_address();
    for (address, part) in [
        (&refusing.address, "the server refuses: the cluster is"),
        (&web.address, "not a compatible raftkv server"),
        (&mute.address, "handshake timed out"),
        (&dead, "connection refused"),
        (&"no such host:1".to_string(), ""),
    ] {
        let mut multiplexer = Multiplexer::new(1, "").unwrap();
        ask(&mut multiplexer, address, 1);
        assert_not_sent(&completions(&mut multiplexer, 1)[&1], part);
    }
}

#[test]
fn servers_of_different_clusters_are_distinguished() {
    let servers = ["blue", "green"].map(|name| {
        Server::raw(move |_, mut peer| {
            peer.handshake(name);
            while let Some(request) = peer.try_receive::<Request>() {
                peer.answer(request.id, echo_of(&request.ask));
            }
        })
    });
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    multiplexer.ask(0, (0, &servers[0].address), 1, (query(1), 0), LONG);
    assert_eq!(completions(&mut multiplexer, 1)[&1], Ok(echo_of(&query(1))));
    multiplexer.ask(0, (1, &servers[1].address), 2, (query(2), 0), LONG);
    assert_not_sent(&completions(&mut multiplexer, 1)[&2], "cluster \"green\", not to \"blue\"");
}

#[test]
fn a_broken_connection_fails_sent_requests_and_the_next_one_reconnects() {
    let server = Server::greeting(|number, mut peer| {
        let _: (Request, Request) = match number {
            1 => (peer.receive(), peer.receive()),
            _ => {
                let request: Request = peer.receive();
                return peer.answer(request.id, echo_of(&request.ask));
            }
        };
    });
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    ask(&mut multiplexer, &server.address, 1);
    ask(&mut multiplexer, &server.address, 2);
    for result in completions(&mut multiplexer, 2).into_values() {
        assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");
    }
    ask(&mut multiplexer, &server.address, 3);
    assert_eq!(completions(&mut multiplexer, 1)[&3], Ok(echo_of(&query(3))));
    assert_eq!(server.connections(), 2);
}

/// The kernel reports the last data and the end of the stream in one event, and reports neither of
/// them again. A multiplexer that read the data only would wait for the second answer until the
/// request's time is up.
#[test]
fn a_close_that_arrives_with_an_answer_is_detected_immediately() {
    let (heard_both, both) = mpsc::sync_channel(1);
    let (go, may_end) = mpsc::sync_channel::<()>(1);
    let (has_ended, ended) = mpsc::sync_channel(1);
    let may_end = Mutex::new(may_end);
    let server = Server::greeting(move |number, mut peer| {
        let first: Request = peer.receive();
        if number > 1 {
            return peer.answer(first.id, echo_of(&first.ask));
        }
        let _: Request = peer.receive();
        heard_both.send(()).unwrap();
        may_end.lock().recv().unwrap();
        peer.answer(first.id, echo_of(&first.ask));
        drop(peer);
        has_ended.send(()).unwrap();
    });
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    ask(&mut multiplexer, &server.address, 1);
    ask(&mut multiplexer, &server.address, 2);
    let mut none = Vec::new();
    let deadline = multiplexer.now() + LONG;
    while both.try_recv().is_err() {
        assert!(multiplexer.now() < deadline, "the requests do not arrive");
        multiplexer.wait(deadline, &mut none).unwrap();
        assert!(none.is_empty(), "{none:?}");
    }
    // Both the answer and the end of the stream arrive before the next wait.
    go.send(()).unwrap();
    ended.recv_timeout(LONG).unwrap();
    let completions = completions(&mut multiplexer, 2);
    assert_eq!(completions[&1], Ok(echo_of(&query(1))));
    let closed = Err(CallError::Lost("the server closed the connection".into()));
    assert_eq!(completions[&2], closed);
}

#[test]
fn a_malformed_answer_fails_the_request() {
    for (part, id) in [("never sent", 9), ("never sent", 0)] {
        let server = Server::greeting(move |_, mut peer| {
            let _: Request = peer.receive();
            peer.answer(id, Answer::Busy);
            peer.try_receive::<Request>();
        });
        let mut multiplexer = Multiplexer::new(1, "").unwrap();
        ask(&mut multiplexer, &server.address, 1);
        match &completions(&mut multiplexer, 1)[&1] {
            Err(CallError::Lost(why)) if why.contains(part) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_request_times_out_and_its_late_answer_is_ignored() {
    with_enough_time(0, |_| {
        let server = Server::greeting(|_, mut peer| {
            let first: Request = peer.receive();
            peer.answer(first.id, echo_of(&first.ask));
            let (late, next): (Request, Request) = (peer.receive(), peer.receive());
            peer.answer(late.id, echo_of(&late.ask));
            peer.answer(next.id, echo_of(&next.ask));
            peer.try_receive::<Request>();
        });
        let mut multiplexer = Multiplexer::new(1, "").unwrap();
        ask(&mut multiplexer, &server.address, 1);
        assert_eq!(completions(&mut multiplexer, 1)[&1], Ok(echo_of(&query(1))));
        let begun = std::time::Instant::now();
        let moment = Duration::from_millis(60);
        multiplexer.ask(0, (0, &server.address), 2, (query(2), 0), moment);
        let late = Err(CallError::Lost("timed out".into()));
        assert_eq!(completions(&mut multiplexer, 1)[&2], late);
        // After a stall this long, the client rightly replaces the silent connection.
        if begun.elapsed() >= Duration::from_millis(300) {
            return None;
        }
        ask(&mut multiplexer, &server.address, 3);
        assert_eq!(completions(&mut multiplexer, 1)[&3], Ok(echo_of(&query(3))));
        assert_eq!(server.connections(), 1);
        Some(())
    });
}

#[test]
fn a_connection_that_stays_silent_for_a_whole_request_is_replaced() {
    let server = Server::greeting(|number, mut peer| {
        while let Some(request) = peer.try_receive::<Request>() {
            if number > 1 || request.ask == query(1) {
                peer.answer(request.id, echo_of(&request.ask));
            }
        }
    });
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    ask(&mut multiplexer, &server.address, 1);
    completions(&mut multiplexer, 1);
    // The 300 ms of silence count from the write, which a busy machine may delay.
    let while_silent = Duration::from_secs(1);
    multiplexer.ask(0, (0, &server.address), 2, (query(2), 0), while_silent);
    assert!(completions(&mut multiplexer, 1)[&2].is_err());
    ask(&mut multiplexer, &server.address, 3);
    assert_eq!(completions(&mut multiplexer, 1)[&3], Ok(echo_of(&query(3))));
    assert_eq!(server.connections(), 2);
}

#[test]
fn an_idle_wait_does_not_return_before_its_deadline() {
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    let mut none = Vec::new();
    for us in [100, 1500, 7300] {
        let until = multiplexer.now() + Duration::from_micros(us);
        multiplexer.wait(until, &mut none).unwrap();
        assert!(multiplexer.now() >= until, "{us} us");
        assert!(none.is_empty());
    }
}
