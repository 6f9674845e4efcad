//! Flow control and scheduling.

use super::*;

fn initial_window(size: u32) -> Vec<u8> {
    settings(&[(setting::INITIAL_WINDOW_SIZE, size)])
}

#[test]
fn output_follows_the_stream_window_and_changes_of_settings() {
    let mut peer = Peer::new();
    peer.feed(&[initial_window(10), unary(1, "/a", b"")].concat());
    peer.send(1, 95);
    peer.session.finish(1, Status::OK);
    assert_eq!(peer.output(), ["ack", "1 headers 200", "1 data 10"]);
    assert!(!peer.session.has_output());
    peer.feed(&[initial_window(0), window(1, 10)].concat());
    assert_eq!(peer.output(), ["ack"], "the window was negative");
    peer.feed(&initial_window(30));
    assert_eq!(peer.output(), ["ack", "1 data 30"]);
    assert_eq!(peer.session.unsent_of(1), 60);
    peer.feed(&window(1, 60));
    assert_eq!(peer.output(), ["1 data 60", "1 end 0"]);
}

#[test]
fn an_empty_connection_window_holds_back_only_data() {
    let mut peer = Peer::new();
    peer.feed(&[initial_window(1 << 20), open(1), unary(3, "/a", b"")].concat());
    peer.send(1, 65_535);
    peer.output();
    peer.feed(&ping());
    peer.session.finish(3, Status::OK);
    assert_eq!(peer.output(), ["pong", "3 end 200 0"]);
    peer.feed(&window(0, 100));
    assert_eq!(peer.output(), ["1 data 5"]);
}

#[test]
fn a_large_response_starves_neither_pings_nor_other_streams() {
    let mut peer = Peer::new();
    peer.feed(&[initial_window(1 << 30), window(0, 1 << 30), open(1), open(3)].concat());
    peer.send(1, 10 << 20);
    assert!(peer.written(100_000).len() < 120_000);
    peer.send(3, 1);
    peer.feed(&ping());
    assert_eq!(peer.output_within(0), ["pong"]);
    let expected = ["1 data 16384", "3 headers 200", "3 data 6", "1 data 16384"];
    assert_eq!(peer.output_within(20_000), expected);
}

#[test]
fn messages_survive_any_window() {
    for size in 1..20 {
        let mut peer = Peer::new();
        peer.feed(&[initial_window(0), open(1)].concat());
        [3, 0, 9].into_iter().for_each(|len| peer.send(1, len));
        let mut data = Vec::new();
        while peer.session.unsent() > 0 {
            peer.feed(&window(1, size));
            for frame in frames(&peer.written(usize::MAX)) {
                data.extend_from_slice(if frame.kind == DATA { frame.payload } else { &[] });
            }
        }
        assert_eq!(data, [3, 0, 9].map(|len| prefixed(&vec![7; len])).concat());
    }
}

#[test]
fn receive_windows_are_refilled_also_for_ended_streams() {
    let mut peer = Peer::new();
    let data = |id| raw(DATA, 0, id, &prefixed(&[0; (16 << 10) - 5]));
    peer.feed(&[open(1), open(3), cancel(3)].concat());
    (0..128).for_each(|_| peer.feed(&data(1)));
    assert_eq!(peer.output(), ["1 window 2097152"]);
    (0..384).for_each(|_| peer.feed(&data(3)));
    assert_eq!(peer.output(), ["0 window 8388608"]);
}
