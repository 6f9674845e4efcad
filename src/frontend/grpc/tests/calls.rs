//! The life of a call, and the rules of framing.

use super::*;

#[test]
fn a_unary_call_works_however_its_bytes_are_split() {
    let input = [PREFACE, &settings(&[]), &unary(1, "/a", b"hi")].concat();
    for size in 1..=input.len() {
        let mut peer = Peer::unopened(Limits::default());
        input.chunks(size).for_each(|piece| peer.feed(piece));
        assert_eq!(peer.events(), ["1 open /a", "1 message hi", "1 half"]);
        peer.output();
        peer.send(1, 3);
        peer.session.finish(1, Status::OK);
        peer.send(1, 4);
        assert_eq!(peer.output(), ["1 headers 200", "1 data 8", "1 end 0"]);
        assert_eq!(peer.events(), ["1 close"]);
    }
}

#[test]
fn messages_are_independent_of_frames() {
    let data = [prefixed(b"one"), prefixed(b""), prefixed(b"three")].concat();
    for size in 1..=data.len() {
        let mut peer = Peer::new();
        peer.feed(&open(1));
        data.chunks(size).for_each(|piece| peer.feed(&raw(DATA, 0, 1, piece)));
        let expected = ["1 message one", "1 message ", "1 message three"];
        assert_eq!(peer.events()[1..], expected);
    }
}

#[test]
fn padding_priority_continuations_and_extensions_are_accepted() {
    let (mut peer, block) = (Peer::new(), block("/a", &[]));
    let first = [&[2, 0, 0, 0, 0, 9], &block[..7], &[0, 0]].concat();
    peer.feed(&raw(PRIORITY, 0, 5, &[0; 5]));
    peer.feed(&raw(0xfe, 0xff, 9, b"unknown"));
    peer.feed(&raw(HEADERS, PADDED | flag::PRIORITY, 1, &first));
    peer.feed(&raw(CONTINUATION, 0, 1, &block[7..9]));
    peer.feed(&raw(CONTINUATION, END_HEADERS, 1, &block[9..]));
    let padded = [&[1], &prefixed(b"x")[..], &[0]].concat();
    peer.feed(&raw(DATA, PADDED, 1, &padded));
    peer.feed(&raw(HEADERS, END_HEADERS | END_STREAM, 1, &[]));
    assert_eq!(peer.events(), ["1 open /a", "1 message x", "1 half"]);
    assert_eq!(peer.output(), NOTHING);
}

#[test]
fn the_head_has_metadata_and_a_timeout() {
    let mut peer = Peer::new();
    let more = [("tokens", "no"), ("token", "a:b"), ("grpc-timeout", "15m")];
    peer.feed(&open_with(1, "/a", &more));
    let Some(Event::Open(_, head)) = peer.take_events().pop() else {
        panic!("no call was opened");
    };
    assert_eq!(head.metadata("token"), Some(&b"a:b"[..]));
    assert_eq!(head.metadata("tok"), None);
    assert_eq!(head.timeout, Some(Duration::from_millis(15)));
}

#[test]
fn an_early_error_stands_alone_is_escaped_and_stops_the_request() {
    let mut peer = Peer::new();
    peer.feed(&open(1));
    peer.session.finish(1, Status::new(Code::Unauthenticated, "5% é\n"));
    assert_eq!(peer.output(), ["1 end 200 16 5%25 %C3%A9%0A", "1 reset 0"]);
    peer.feed(&raw(DATA, END_STREAM, 1, &prefixed(b"late")));
    assert_eq!(peer.events(), ["1 open /a", "1 close"]);
    assert_eq!(peer.output(), NOTHING);
}

#[test]
fn a_long_error_text_is_cut_between_characters() {
    let mut peer = Peer::new();
    peer.feed(&open(1));
    peer.session.finish(1, Status::new(Code::Unknown, "€".repeat(50_000)));
    assert!(peer.output()[0].ends_with("%E2%82%AC"));
}

#[test]
fn calls_end_at_their_deadlines() {
    let mut peer = Peer::new();
    for (id, timeout) in [(1, "2S"), (3, "1S"), (5, "99999999H")] {
        peer.feed(&open_with(id, "/a", &[("grpc-timeout", timeout)]));
    }
    peer.events();
    for (id, seconds) in [(3, 1), (1, 2)] {
        let at = peer.now + Duration::from_secs(seconds);
        assert_eq!(peer.session.next_deadline(), Some(at));
        peer.session.expire(at);
        assert_eq!(peer.events(), [format!("{id} close")]);
        assert!(peer.output()[0].starts_with(&format!("{id} end 200 4 ")));
    }
    assert!(peer.session.is_open(5));
}

#[test]
fn headers_are_sent_once_when_they_are_due_unless_the_call_has_been_answered() {
    let mut peer = Peer::new();
    let [first, second] = [1, 2].map(|seconds| peer.now + Duration::from_secs(seconds));
    for (id, due) in [(1, first), (3, first), (5, first), (7, second)] {
        peer.feed(&open(id));
        peer.session.send_headers_by(id, due);
    }
    peer.send(3, 1);
    peer.session.finish(5, Status::new(Code::Unavailable, "no"));
    let early = peer.output();
    let headers = early.iter().find(|line| line.starts_with("3 ")).unwrap()[1..].to_string();
    assert!(early.iter().any(|line| line.starts_with("5 end 200 14")), "{early:?}");

    peer.session.expire(first - Duration::from_millis(1));
    assert_eq!(peer.output(), [""; 0]);
    for (id, due) in [(1, first), (7, second)] {
        assert_eq!(peer.session.next_deadline(), Some(due));
        peer.session.expire(due);
        assert_eq!(peer.output(), [format!("{id}{headers}")]);
    }
    assert_eq!(peer.session.next_deadline(), None);

    peer.send(1, 1);
    assert!(!peer.output().contains(&format!("1{headers}")));
}

#[test]
fn due_headers_and_the_deadline_of_their_call_do_not_delay_each_other() {
    for due in [1, 3] {
        let mut peer = Peer::new();
        let start = peer.now;
        let at = |seconds| start + Duration::from_secs(seconds);
        peer.feed(&open_with(1, "/a", &[("grpc-timeout", "2S")]));
        peer.session.send_headers_by(1, at(due));
        peer.output();
        assert_eq!(peer.session.next_deadline(), Some(at(due.min(2))));

        peer.session.expire(at(1));
        assert_eq!(peer.output().len(), usize::from(due == 1));
        assert_eq!(peer.session.next_deadline(), Some(at(2)));
        peer.session.expire(at(2));
        assert!(peer.output()[0].starts_with("1 end "));
        peer.session.expire(at(3));
        assert_eq!(peer.output(), [""; 0], "headers follow the end of the call");
    }
}

#[test]
fn a_deadline_within_a_message_resets_the_stream() {
    let mut peer = Peer::new();
    peer.feed(&open_with(1, "/a", &[("grpc-timeout", "1S")]));
    peer.send(1, 100_000);
    peer.output();
    peer.session.expire(peer.now + Duration::from_secs(1));
    assert_eq!(peer.output(), ["1 reset 8"]);
    assert_eq!(peer.session.unsent(), 0);
}

#[test]
fn unreadable_messages_fail_only_their_call() {
    for (data, code) in [(&[1, 0, 0, 0, 0][..], 12), (&[2; 5], 13), (&[0, 0], 13)] {
        let mut peer = Peer::new();
        peer.feed(&[open(1), raw(DATA, END_STREAM, 1, data), open(3)].concat());
        assert_eq!(peer.events(), ["1 open /a", "1 close", "3 open /a"]);
        assert!(peer.output()[0].starts_with(&format!("1 end 200 {code} ")));
    }
}

#[test]
fn other_requests_get_an_http_status_or_a_reset() {
    let get = fields(&[(":method", "GET"), (":scheme", "http"), (":path", "/")]);
    let grpc = fields(&[("content-type", "application/grpc+proto")]);
    for (block, expected) in [
        (get.clone(), "1 end 415"),
        ([get, grpc.clone()].concat(), "1 end 405"),
        (block("/a", &[("grpc-timeout", "soon")]), "1 end 400"),
        (grpc, "1 reset 1"),
        (block("", &[]), "1 reset 1"),
        (block("/a", &[(":path", "/b")]), "1 reset 1"),
        (block("/a", &[("Upper", "case")]), "1 reset 1"),
        (block("/a", &[("a", "b\ntoken:forged")]), "1 reset 1"),
    ] {
        let mut peer = Peer::new();
        peer.feed(&raw(HEADERS, END_HEADERS, 1, &block));
        assert!(peer.output()[0].starts_with(expected), "{expected}");
        assert_eq!(peer.events(), NOTHING);
    }
}

#[test]
fn violations_end_the_connection() {
    use Reason::{Compression, FlowControl, FrameSize, Protocol};
    let interrupted = [raw(HEADERS, 0, 3, &[]), ping()].concat();
    for (input, reason) in [
        (open(2), Protocol),
        (raw(DATA, 0, 0, b"x"), Protocol),
        (raw(DATA, 0, 3, b"x"), Protocol),
        (raw(DATA, PADDED, 1, &[1]), Protocol),
        (raw(CONTINUATION, END_HEADERS, 1, &[]), Protocol),
        (raw(PUSH_PROMISE, 0, 1, &[0; 4]), Protocol),
        (interrupted, Protocol),
        (window(0, 0), Protocol),
        (settings(&[(setting::MAX_FRAME_SIZE, 1)]), Protocol),
        (window(0, frame::MAX_STREAM), FlowControl),
        (settings(&[(4, u32::MAX)]), FlowControl),
        (raw(PING, 0, 0, b"short"), FrameSize),
        (raw(SETTINGS, 0, 0, &[0; 5]), FrameSize),
        (vec![0, 0x40, 1, DATA, 0, 0, 0, 0, 1], FrameSize),
        (raw(HEADERS, END_HEADERS, 3, &[0x80]), Compression),
    ] {
        let mut peer = Peer::new();
        peer.feed(&open(1));
        assert_eq!(peer.violation(&input), reason, "{input:?}");
        assert!(!peer.session.is_open(1));
    }
    let mut peer = Peer::unopened(Limits::default());
    assert_eq!(peer.violation(&[PREFACE, &ping()].concat()), Protocol);
}
