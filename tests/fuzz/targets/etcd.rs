//! What an etcd client sends: HTTP/2 with HPACK, and the JSON of the gateway.

use std::collections::{BTreeMap, BTreeSet};

use raftkv::testkit::etcd::{CallEvent, Http2Session, JSON_PATHS, from_json};

use super::depth::reached;

/// The preface and empty settings, which no input needs to guess.
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// The calls in the bytes are the same however the bytes arrive, and can be answered.
pub fn frames(data: &[u8]) {
    let whole = listen(data, data.len().max(1));
    assert_eq!(whole, listen(data, 1));
    if whole.is_err() {
        reached("a violation ends the connection");
    }
    echo(data);
}

fn opened() -> Http2Session {
    let mut session = Http2Session::default();
    assert_eq!(session.receive(OPENING), Ok(Vec::new()));
    session
}

/// The events for a service that never answers, if the bytes arrive in pieces of this size.
fn listen(data: &[u8], size: usize) -> Result<Vec<(u32, CallEvent)>, &'static str> {
    let (mut session, mut events) = (opened(), Vec::new());
    for piece in data.chunks(size) {
        events.extend(session.receive(piece)?);
    }
    Ok(events)
}

/// Returns each request, and checks the order of the events and of the output.
fn echo(data: &[u8]) {
    let (mut session, mut is_open, mut ended) = (opened(), BTreeMap::new(), BTreeSet::new());
    for piece in data.chunks(20) {
        let Ok(events) = session.receive(piece) else {
            return check_output(&session.output(), &mut ended);
        };
        for (id, event) in events {
            let was_open = is_open.insert(id, event != CallEvent::Close);
            let begins = matches!(event, CallEvent::Open(..));
            assert_eq!(was_open, (!begins).then_some(true));
            match event {
                CallEvent::Open(_, Some(_)) => reached("a token is read"),
                CallEvent::Open(_, None) => {}
                CallEvent::Message(message) => session.send(id, message),
                CallEvent::HalfClose | CallEvent::Close => session.finish(id),
            }
        }
        check_output(&session.output(), &mut ended);
    }
}

/// The output consists of whole frames, and no response follows the end of its stream.
fn check_output(mut output: &[u8], ended: &mut BTreeSet<u32>) {
    while let Some((&[a, b, c, kind, flags, stream @ ..], rest)) = output.split_first_chunk::<9>() {
        output = &rest[u32::from_be_bytes([0, a, b, c]) as usize..];
        let stream = u32::from_be_bytes(stream);
        assert!(kind > HEADERS || !ended.contains(&stream));
        if kind == DATA {
            reached("a request is answered");
        }
        if kind == RST_STREAM || (kind == HEADERS && flags & END_STREAM != 0) {
            ended.insert(stream);
        }
    }
    assert!(output.is_empty());
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = (payload.len() as u16).to_be_bytes();
    [&[0, high, low, kind, flags, 0, 0, 0, stream][..], payload].concat()
}

pub fn frame_seeds() -> Vec<Vec<u8>> {
    // A path in Huffman code, from RFC 7541, and fields that enter the dynamic table.
    let first: &[u8] = b"\x83\x86\x44\x86\xa8\xeb\x10\x64\x9c\xbf\x5f\x10application/grpc\
        \x40\x05token\x01t\x00\x0cgrpc-timeout\x025S";
    let again: &[u8] = b"\x83\x86\xc0\xbf\xbe";
    let open = frame(HEADERS, END_HEADERS, 1, first);
    let last = |stream| frame(DATA, END_STREAM, stream, b"\0\0\0\0\x02hi");
    vec![
        [open.clone(), last(1)].concat(),
        [
            frame(HEADERS, 0, 1, &[&[0x3f, 0xe1, 0x1f], &first[..5]].concat()),
            frame(CONTINUATION, END_HEADERS, 1, &first[5..]),
            frame(HEADERS, END_HEADERS, 3, again),
            frame(DATA, PADDED, 1, b"\x02\0\0\0\0\x03a\0\0"),
            last(3),
            frame(DATA, 0, 1, b"bc"),
            frame(HEADERS, END_HEADERS | END_STREAM, 1, b""),
        ]
        .concat(),
        [
            frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\x03\0\x01\0\0\0\0"),
            open.clone(),
            last(1),
            frame(PING, 0, 0, b"12345678"),
            frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 2]),
            frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]),
        ]
        .concat(),
        [open, frame(HEADERS, END_HEADERS, 3, b"\xff\x7f")].concat(),
    ]
}

/// What the gateway accepts is valid protobuf, and stays the same when it is written and read
/// again.
pub fn json(data: &[u8]) {
    for (path, to_json) in JSON_PATHS {
        let Some(requests) = from_json(path, data) else {
            reached("a body is refused");
            continue;
        };
        for request in requests.into_iter().filter(|it| !it.is_empty()) {
            let json = to_json(request.clone()).expect("the service can decode it");
            assert_eq!(from_json(path, json.as_bytes()), Some(vec![request]));
            reached("a request has fields");
        }
    }
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    [
        r#"{"compare":[{"target":"MOD","key":"YQ==","mod_revision":"7","result":1}]}"#,
        r#"{"success":[{"requestPut":{"key":"-_8","value":"YW\nJj","lease":-1e3}}]}"#,
        r#"{"failure":[{"request_txn":{"success":[{"request_range":{"keys_only":true}}]}}]}"#,
        r#"{"create_request":{"key":"AA==","filters":["NOPUT",7]}} {"progress_request":{}}"#,
        r#"{"name":"\u00e9\"{","password":null,"unknown":[{}]}"#,
        r#"{"action":"ACTIVATE","memberID":"18446744073709551615"}"#,
        r#"{"compare":[{"version":1,"lease":1}]}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
