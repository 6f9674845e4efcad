//! What nodes and clients of 0.1.0 have said to each other, as recorded on their connections: one
//! frame of each kind, the shortest one that came. This version reads each of them, and says the
//! same in the same bytes.
//!
//! The file has a line for each frame: what it is, a colon, and its bytes in hexadecimal.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::raft::Message;
use raftkv::wire::client::Ask;
use raftkv::wire::handshake::{Caller, Hello, Welcome};
use raftkv::wire::versioned::{Encode, Version};
use raftkv::wire::{codec, frame, v3};

use super::kept;

/// What a frame is, and its bytes.
pub fn recorded(file: &Path) -> Vec<(String, Vec<u8>)> {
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

/// The same in version 3, as it would be sent.
fn said(value: &impl Encode) -> Vec<u8> {
    let mut out = Vec::new();
    value.put(Version::V3, &mut out);
    out
}

pub fn framed(payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put_with(&mut out, |out| out.extend_from_slice(payload));
    out
}

/// What this version says if it means what the frame says.
fn said_again(name: &str, payload: &[u8]) -> Vec<u8> {
    match name.split(' ').next().expect("a word") {
        "hello" => {
            let hello = Hello::decode(payload).expect(name);
            assert_eq!(hello.speaks(), Version::V3);
            assert_eq!(matches!(hello.caller, Caller::Peer(_)), name == "hello peer");
            framed(&codec::to_bytes(&v3::hello(&hello)))
        }
        "welcome" => {
            let welcome: Welcome = codec::decode(payload).expect(name);
            let Welcome::Accepted { cluster, id } = &welcome else {
                panic!("{name}: {welcome:?}");
            };
            match name {
                "welcome peer" => said(&Welcome::Peer(v3::welcomed(cluster.clone(), *id))),
                _ => said(&welcome),
            }
        }
        "message" => {
            let envelope = v3::read_envelope(payload, 7).expect(name);
            assert_eq!((envelope.from_folder, envelope.to_folder), (7, None));
            if let Message::HeartbeatReply { level, .. } = envelope.message {
                assert_eq!(level, 0, "it cannot read members in the log");
            }
            said(&envelope)
        }
        "request" => {
            let request = v3::read_request(payload).expect(name);
            if let Ask::Submit(command) = &request.ask {
                let gate = Kv::new(Limits::default()).gate();
                gate(command).expect(name);
                assert_eq!(Kv::level_of(command), 1);
            }
            framed(&v3::request(&request))
        }
        "response" => {
            let response = v3::read_response(payload).expect(name);
            said(&response)
        }
        other => panic!("there is no kind {other:?}"),
    }
}

#[test]
fn frames_of_0_1_0_decode_and_encode_to_the_same_bytes() {
    let mut kinds = BTreeSet::new();
    for (name, bytes) in recorded(&kept().join("frames.lz4")) {
        let split = frame::split(&bytes, frame::MAX_PAYLOAD);
        let (payload, len) = split.expect("a frame").expect("a whole one");
        assert_eq!(len, bytes.len());
        assert!(said_again(&name, payload) == bytes, "{name} is said differently");
        kinds.insert(name);
    }
    assert!(kinds.len() > 20, "{kinds:?}");
}
