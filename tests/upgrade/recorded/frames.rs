//! Frames recorded between nodes and clients of a release, each named after its enum and variant.
//!
//! A file has a line for each frame: its name, a colon, and its bytes in hexadecimal.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use raftkv::kv::{Kv, Limits, Query, Reply, Watch};
use raftkv::machine::StateMachine;
use raftkv::raft::Envelope;
use raftkv::users::Principal;
use raftkv::wire::client::{Answer, Ask, Request, Response};
use raftkv::wire::handshake::{Hello, Welcome};
use raftkv::wire::{codec, frame};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::fixture;
use super::replay::store_at;

/// What a frame is, and its bytes.
fn recorded(file: &Path) -> Vec<(String, Vec<u8>)> {
    let packed = fs::read(file).expect("the frames are kept");
    let text = lz4_flex::block::decompress_size_prepended(&packed).expect("they can be unpacked");
    let text = String::from_utf8(text).expect("they are lines of text");
    let byte = |pair: &[u8]| {
        let pair = str::from_utf8(pair).expect("two digits");
        u8::from_str_radix(pair, 16).expect("two digits")
    };
    let frame = |line: &str| {
        let (name, digits) = line.split_once(": ").expect("a name and the bytes");
        let bytes = digits.as_bytes().chunks(2).map(byte);
        (name.to_string(), bytes.collect())
    };
    text.lines().map(frame).collect()
}

fn framed(payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put_with(&mut out, |out| out.extend_from_slice(payload));
    out
}

fn round_trip<T: Serialize + DeserializeOwned>(name: &str, bytes: &[u8]) -> T {
    let value = codec::decode(bytes).expect(name);
    assert_eq!(codec::to_bytes(&value), bytes, "{name} is encoded differently");
    value
}

fn is_redis(request: &[u8]) -> bool {
    matches!(Principal::read(request).unwrap().1[0], 243 | 248)
}

/// Returns the `Debug` form of the enum that names the frame.
fn decode(name: &str, kind: &str, payload: &[u8], cluster_version: u32) -> String {
    match kind {
        "Caller" => {
            let hello: Hello = round_trip(name, payload);
            assert_eq!(Hello::decode(payload).as_ref(), Ok(&hello));
            format!("{:?}", hello.caller)
        }
        "Welcome" => format!("{:?}", round_trip::<Welcome>(name, payload)),
        "Message" => format!("{:?}", round_trip::<Envelope>(name, payload).message),
        "Ask" => {
            let ask = round_trip::<Request>(name, payload).ask;
            match &ask {
                Ask::Submit(command) => {
                    Kv::new(Limits::default()).gate()(command).expect(name);
                    assert!(Kv::level_of(command) <= cluster_version, "{name}");
                }
                // Since 0.4.0, a client waits for a new leader with an empty query.
                Ask::Query(query) if query.is_empty() => assert!(cluster_version >= 6, "{name}"),
                Ask::Query(query) if is_redis(query) => {
                    let reply = store_at(cluster_version).query(0, query);
                    assert!(matches!(reply, Reply::Value(Some(_))), "{name}: {reply:?}");
                }
                Ask::Watch(feed) if is_redis(feed) => {}
                Ask::Query(query) => {
                    drop(round_trip::<Query>(name, Principal::read(query).unwrap().1))
                }
                Ask::Watch(watch) => {
                    drop(round_trip::<Watch>(name, Principal::read(watch).unwrap().1))
                }
                _ => {}
            }
            format!("{ask:?}")
        }
        "Answer" => {
            let answer = round_trip::<Response>(name, payload).answer;
            if let Answer::Reply(reply) = &answer {
                round_trip::<Reply>(name, reply);
            }
            format!("{answer:?}")
        }
        other => panic!("there is no kind {other:?}"),
    }
}

#[test]
fn frames_of_0_2_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.2.0", 2);
}

#[test]
fn frames_of_0_3_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.3.0", 5);
}

#[test]
fn frames_of_0_4_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.4.0", 6);
}

#[test]
fn frames_of_0_5_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.5.0", 7);
}

#[test]
fn frames_of_0_6_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.6.0", 8);
}

#[test]
fn frames_of_0_7_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.7.0", 9);
}

#[test]
fn frames_of_0_10_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.10.0", 10);
}

#[test]
fn frames_of_0_12_0_decode_to_the_same_variants_and_encode_to_the_same_bytes() {
    assert_frames("0.12.0", 11);
}

fn assert_frames(release: &str, cluster_version: u32) {
    let mut names = BTreeSet::new();
    for (name, bytes) in recorded(&fixture(release).join("frames.lz4")) {
        let (payload, _) = frame::split(&bytes, frame::MAX_PAYLOAD).unwrap().unwrap();
        assert_eq!(framed(payload), bytes, "{name}");
        let (kind, variant) = name.split_once(' ').unwrap();
        let decoded = decode(&name, kind, payload, cluster_version);
        assert_eq!(decoded.split(['(', ' ']).next(), Some(variant));
        names.insert(name);
    }
    assert!(names.len() > 35, "{names:?}");
}
