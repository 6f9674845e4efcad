//! Feeds damaged conversations to a session, while a service answers at random.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;

const SEEDS: u64 = 5000;

struct Dice(ChaCha8Rng);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }
}

fn conversation() -> Vec<Vec<u8>> {
    let mut token = Vec::new();
    httlib_huffman::encode(b"Bearer 0123456789", &mut token).unwrap();
    let indexed = [&block("/b", &[])[..], &[0x57, 0x80 | token.len() as u8], &token].concat();
    let padded = [&[3], &prefixed(b"padded")[..], &[0; 3]].concat();
    vec![
        settings(&[(setting::INITIAL_WINDOW_SIZE, 100), (1, 0)]),
        unary(1, "/a", b"hello"),
        raw(HEADERS, 0, 3, &indexed[..20]),
        raw(CONTINUATION, END_HEADERS, 3, &indexed[20..]),
        raw(DATA, PADDED, 3, &padded),
        open_with(5, "/c", &[("grpc-timeout", "5m")]),
        raw(DATA, 0, 5, &prefixed(&[1; 50])[..30]),
        window(3, 70_000),
        raw(HEADERS, END_HEADERS, 7, &[block("/d", &[]), vec![0xbe]].concat()),
        ping(),
        raw(DATA, 0, 5, &[1; 25]),
        cancel(3),
        settings(&[(setting::INITIAL_WINDOW_SIZE, 10)]),
        raw(HEADERS, END_HEADERS | END_STREAM, 7, &[]),
        unary(9, "/e", b""),
        window(0, 1000),
        window(5, 1000),
    ]
}

fn mutated(dice: &mut Dice) -> Vec<u8> {
    let mut parts = conversation();
    for _ in 0..dice.below(4) {
        let (a, b) = (dice.below(parts.len()), dice.below(parts.len()));
        let at = dice.below(parts[a].len());
        match dice.below(6) {
            0 => parts.swap(a, b),
            1 => parts.insert(a, parts[b].clone()),
            2 => drop(parts.remove(a)),
            3 => parts[a].truncate(at + 1),
            4 => parts[a][at] ^= 1 << dice.below(8),
            _ => parts[a][at] = dice.below(256) as u8,
        }
    }
    [PREFACE, &parts.concat()].concat()
}

/// Checks the order of events. `calls` says for each call that was opened whether it is closed.
fn check_events(peer: &mut Peer, calls: &mut BTreeMap<u32, bool>) {
    for event in peer.take_events() {
        match event {
            Event::Open(id, _) => assert_eq!(calls.insert(id, false), None),
            Event::Message(id, _) | Event::HalfClose(id) => assert!(!calls[&id]),
            Event::Close(id) => assert_eq!(calls.insert(id, true), Some(false)),
        }
    }
}

/// Checks that the output is well-formed, and that nothing follows the end of a stream.
fn check_output(output: &[u8], ended: &mut BTreeSet<u32>) {
    for frame in frames(output) {
        describe(&frame);
        assert!(frame.kind > HEADERS || !ended.contains(&frame.stream));
        if frame.kind == RST_STREAM || (frame.kind == HEADERS && frame.has(END_STREAM)) {
            ended.insert(frame.stream);
        }
    }
}

/// Returns whether the connection survived.
fn run(dice: &mut Dice) -> bool {
    let mut peer =
        Peer::unopened(Limits { max_streams: 4, max_queued: 50_000, ..Limits::default() });
    let (mut calls, mut ended) = (BTreeMap::new(), BTreeSet::new());
    for piece in mutated(dice).chunks(1 + dice.below(60)) {
        let result = peer.try_feed(piece);
        check_events(&mut peer, &mut calls);
        let id = 1 + 2 * dice.below(5) as u32;
        match dice.below(8) {
            0 => peer.session.finish(id, Status::OK),
            1 => peer.send(id, dice.below(70_000)),
            2 | 3 => peer.send(id, dice.below(100)),
            _ => peer.now += Duration::from_millis(1),
        }
        peer.session.expire(peer.now);
        check_output(&peer.written(dice.below(200)), &mut ended);
        if result.is_err() {
            return false;
        }
        let unsent = calls.keys().map(|id| peer.session.unsent_of(*id));
        assert_eq!(peer.session.unsent(), unsent.sum::<usize>());
    }
    calls.keys().for_each(|id| peer.session.finish(*id, Status::OK));
    check_events(&mut peer, &mut calls);
    assert!(calls.values().all(|is_closed| *is_closed));
    true
}

#[test]
fn damaged_input_breaks_no_invariant() {
    let survives = |seed: &u64| {
        // The last line of a failed test's output.
        println!("seed {seed}");
        run(&mut Dice(ChaCha8Rng::seed_from_u64(*seed)))
    };
    let survivors = (0..SEEDS).filter(survives).count() as u64;
    assert!((SEEDS / 4..SEEDS * 9 / 10).contains(&survivors), "{survivors}");
}
