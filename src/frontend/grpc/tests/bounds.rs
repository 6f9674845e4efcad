//! What a client can make a session keep or do.

use super::*;
use crate::frontend::grpc::flood::FRAMES_PER_SECOND;

fn with_streams(max_streams: u32) -> Peer {
    Peer::with(Limits { max_streams, ..Limits::default() })
}

#[test]
fn a_reset_stream_counts_until_the_service_is_done_with_it() {
    let mut peer = with_streams(2);
    peer.feed(&[open(1), cancel(1), open(3), open(5)].concat());
    assert_eq!(peer.events(), ["1 open /a", "1 close", "3 open /a"]);
    peer.send(1, 1);
    peer.session.finish(1, Status::OK);
    assert_eq!(peer.output(), ["5 reset 7"]);
    peer.feed(&open(7));
    assert_eq!(peer.events(), ["7 open /a"]);
}

#[test]
fn a_finished_stream_counts_until_its_response_is_sent() {
    let mut peer = with_streams(1);
    peer.feed(&open(1));
    peer.send(1, 100_000);
    peer.session.finish(1, Status::OK);
    peer.output();
    peer.feed(&[open(3), cancel(1), open(5)].concat());
    assert_eq!(peer.output(), ["3 reset 7"]);
    assert_eq!(peer.events(), ["1 open /a", "1 close", "5 open /a"]);
}

#[test]
fn a_large_message_is_refused_by_its_prefix() {
    let mut peer = Peer::with(Limits {
        max_message: 3,
        too_large: Status::new(Code::InvalidArgument, "large"),
        ..Limits::default()
    });
    peer.feed(&[unary(1, "/a", b"abc"), open(3)].concat());
    peer.feed(&raw(DATA, 0, 3, &[0, 0, 0, 0, 4]));
    assert_eq!(peer.output(), ["3 end 200 3 large", "3 reset 0"]);
}

#[test]
fn partial_messages_cost_what_has_arrived_and_are_bounded_together() {
    let mut peer = Peer::with(Limits { max_partial: 50_000, ..Limits::default() });
    for id in [1, 3] {
        peer.feed(&[open(id), raw(DATA, 0, id, &[0, 0, 16, 0, 0])].concat());
    }
    assert!(peer.session.memory() < 2000);
    peer.feed(&raw(DATA, 0, 1, &[0; 16_000]));
    assert!(peer.session.memory() > 16_000);
    peer.feed(&raw(DATA, 0, 3, &[0; 16_000]));
    assert!(peer.output()[0].starts_with("3 end 200 8 "));
    peer.feed(&cancel(1));
    assert!(peer.session.memory() < 2000);
}

#[test]
fn unread_responses_are_bounded_but_one_may_be_larger() {
    let mut peer = Peer::with(Limits { max_queued: 1000, ..Limits::default() });
    peer.feed(&[open(1), open(3)].concat());
    peer.send(1, 5000);
    peer.send(3, 1);
    assert!(peer.session.memory() > 5000);
    assert!(peer.session.is_open(1));
    assert!(peer.output()[0].starts_with("3 end 200 2 "));
}

/// A call whose headers repeat one field of 4000 bytes, at one byte per repetition.
fn expanding(stream: u32, repetitions: usize) -> Vec<u8> {
    let mut field = fields(&[("a", &"b".repeat(4000))]);
    field[0] = 0x40;
    let block = [block("/a", &[]), field, vec![0x80 | 62; repetitions]].concat();
    raw(HEADERS, END_HEADERS | END_STREAM, stream, &block)
}

#[test]
fn large_headers_fail_the_call_and_huge_ones_the_connection() {
    let mut peer = Peer::new();
    peer.feed(&[expanding(1, 5), expanding(3, 2)].concat());
    assert!(peer.output()[0].starts_with("1 end 431 "));
    assert_eq!(peer.events(), ["3 open /a", "3 half"]);
    assert_eq!(peer.violation(&expanding(5, 9000)), Reason::EnhanceYourCalm);
}

#[test]
fn continuations_are_bounded_in_number_and_size() {
    for (len, count) in [(0, 65), (16_000, 5)] {
        let mut peer = Peer::new();
        peer.feed(&raw(HEADERS, 0, 1, &[]));
        let flood = raw(CONTINUATION, 0, 1, &vec![0; len]).repeat(count);
        assert_eq!(peer.violation(&flood), Reason::EnhanceYourCalm);
    }
}

#[test]
fn floods_of_frames_without_messages_end_the_connection() {
    let count = FRAMES_PER_SECOND + 10;
    let resets = (1..count as u32).flat_map(|it| [open(2 * it + 1), cancel(2 * it + 1)].concat());
    for flood in [
        ping().repeat(count),
        settings(&[]).repeat(count / 100),
        window(0, 1).repeat(count),
        raw(DATA, 0, 1, &[]).repeat(count),
        raw(DATA, PADDED, 1, &[255; 256]).repeat(count),
        raw(PRIORITY, 0, 1, &[0; 5]).repeat(count),
        raw(0xfe, 0, 0, &[]).repeat(count),
        resets.collect(),
    ] {
        let mut peer = with_streams(2);
        peer.feed(&open(1));
        assert_eq!(peer.violation(&flood), Reason::EnhanceYourCalm);
    }
}

#[test]
fn busy_and_slow_clients_are_not_floods() {
    let mut peer = with_streams(2);
    for id in (1..4 * FRAMES_PER_SECOND as u32).step_by(2) {
        peer.feed(&[unary(id, "/a", b""), ping(), window(0, 5)].concat());
        peer.session.finish(id, Status::OK);
    }
    for _ in 0..3 {
        peer.now += Duration::from_secs(1);
        peer.feed(&ping().repeat(FRAMES_PER_SECOND));
    }
}

#[test]
fn one_step_decodes_a_bounded_number_of_calls() {
    let mut peer = Peer::new();
    let input: Vec<u8> = (0..1000).flat_map(|it| open(2 * it + 1)).collect();
    peer.session.receive(&input, peer.now).unwrap();
    assert_eq!(peer.events().len(), 256);
}

#[test]
fn headers_count_by_their_decoded_size() {
    let mut peer = with_streams(2);
    peer.feed(&expanding(1, 0));
    peer.session.finish(1, Status::OK);
    // Each is 64 KB when decoded, and causes no event, because its stream has ended.
    let late = raw(HEADERS, END_HEADERS, 1, &[0x80 | 62; 16]);
    let flood = late.repeat(200);
    let used = peer.session.receive(&flood, peer.now).unwrap();
    assert!(used <= 10 * late.len(), "{used}");
    assert_eq!(peer.violation(&flood[used..]), Reason::EnhanceYourCalm);
}

#[test]
fn streaming_calls_leave_room_for_others_and_a_burst_of_those_stays_paced() {
    let (mut peer, mut announced) = (Peer::new(), 4096);
    peer.feed(&window(0, 1 << 20));
    let mut check = |peer: &mut Peer, streaming: u32| {
        peer.take_events();
        for frame in frames(&peer.written(1 << 20)).iter().filter(|it| it.kind == SETTINGS) {
            announced = u32::from_be_bytes(frame.payload[2..].try_into().unwrap());
        }
        let room = announced - streaming;
        assert!((2048..=4096).contains(&room), "room for {room} calls beside {streaming}");
    };
    for count in 1..=17_000 {
        let id = 2 * count - 1;
        peer.feed(&open(id));
        assert!(peer.session.is_open(id));
        peer.send(id, 1);
        check(&mut peer, count);
    }
    for left in (0..17_000).rev() {
        if left % 2 == 0 {
            peer.feed(&cancel(2 * left + 1));
        }
        peer.session.finish(2 * left + 1, Status::OK);
        check(&mut peer, left);
    }
}
