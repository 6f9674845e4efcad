//! Drives the [`Engine`] without a thread or a clock, for the simulator.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use super::Id;
use super::engine::{Client, Engine, Input};
use super::inbox::Charge;
use super::request::Request;
use super::source::{Ask, Purpose};
use crate::frontend::etcd::call::Sink;
use crate::frontend::etcd::pb;
use crate::frontend::grpc::Status;
use crate::kv::etcd::request::Keys;
use crate::kv::etcd::response::KeyValue;
use crate::kv::{Events, Revision};
use crate::users::Principal;

const STREAM: Id = Id::MAX;

/// One stream of watches, with an engine of its own.
pub struct WatchStream {
    engine: Engine,
    responses: Arc<Responses>,
    inputs: Vec<Input>,
    /// The revision that the node must reach for the confirmation in progress.
    confirms_at: Option<Revision>,
    /// The copies that the engine waits for, each with the revision that it needs.
    copies: Vec<(Revision, Purpose)>,
}

/// A decoded response.
#[derive(Debug)]
pub struct WatchResponse {
    /// -1 for the progress of the whole stream.
    pub watch_id: i64,
    /// The revision in the header.
    pub revision: Revision,
    /// Whether it answers the creation.
    pub created: bool,
    /// If the watch has ended: its `compact_revision`.
    pub canceled: Option<Revision>,
    /// The changes.
    pub events: Vec<WatchEvent>,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// Otherwise it is a deletion.
    pub is_put: bool,
    /// The key after the change.
    pub now: KeyValue,
    /// The key before the change.
    pub previous: Option<KeyValue>,
}

#[derive(Default)]
struct Responses {
    sent: Mutex<Vec<Bytes>>,
    is_stalled: AtomicBool,
}

impl Default for WatchStream {
    fn default() -> Self {
        let header = |revision: Revision| pb::ResponseHeader {
            revision: revision.cast_signed(),
            ..Default::default()
        };
        let responses = Arc::<Responses>::default();
        let client = Client::new(Principal::Anonymous, false, responses.clone());
        Self {
            engine: Engine::new(Arc::new(|| true), Arc::new(header), Arc::default()),
            responses,
            inputs: vec![Input::Open(STREAM, client)],
            confirms_at: None,
            copies: Vec::new(),
        }
    }
}

impl WatchStream {
    /// Requests a watch with previous values and progress notifications.
    pub fn create(&mut self, watch_id: i64, keys: &Keys, start: Revision) {
        self.request(pb::WatchUnion::Create(pb::WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: start.cast_signed(),
            progress_notify: true,
            prev_kv: true,
            watch_id,
            ..Default::default()
        }));
    }

    /// Requests the progress of the whole stream.
    pub fn request_progress(&mut self) {
        self.request(pb::WatchUnion::Progress(Default::default()));
    }

    /// Sets whether the client has so much to read that the stream is full.
    pub fn stall(&self, is_stalled: bool) {
        self.responses.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Takes one turn on a node with these events, and returns what it has sent. A confirmation
    /// that begins now succeeds once the node has reached the revision `committed`.
    pub fn turn(
        &mut self,
        now: Duration,
        node: &Events,
        committed: Revision,
    ) -> Vec<WatchResponse> {
        let applied = node.revision();
        if self.confirms_at.take_if(|at| *at <= applied).is_some() {
            self.inputs.push(Input::Confirmed(true));
        }
        for (_, purpose) in self.copies.extract_if(.., |(at, _)| *at <= applied) {
            let copy = Box::new(node.clone());
            self.inputs.push(Input::Copy(purpose, applied, copy));
        }

        self.inputs.drain(..).for_each(|input| self.engine.take(input, now));
        self.engine.turn(now);
        while let Some(ask) = self.engine.ask(now) {
            match ask {
                Ask::Confirm => self.confirms_at = Some(committed),
                Ask::Copy(index, purpose) => self.copies.push((index, purpose)),
            }
        }

        let sent = mem::take(&mut *self.responses.sent.lock());
        sent.into_iter().map(decode).collect()
    }

    fn request(&mut self, request: pb::WatchUnion) {
        let request = Request::new(pb::WatchRequest { request_union: Some(request) });
        self.inputs.extend(request.map(|request| Input::Request(STREAM, request, Charge::none())));
    }
}

impl Sink for Responses {
    fn send(&self, message: Bytes) {
        self.sent.lock().push(message);
    }

    fn finish(&self, _: Status) {
        unreachable!("the stream needs no leader, and its engine never stops");
    }

    fn respond(&self, _: Result<Bytes, Status>) {
        unreachable!("a stream has no single response");
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn queued_bytes(&self) -> usize {
        usize::from(self.is_stalled.load(Ordering::Relaxed)) << 30
    }
}

fn decode(message: Bytes) -> WatchResponse {
    let response = pb::WatchResponse::decode(message).expect("the engine has encoded it");
    let event = |event: pb::Event| WatchEvent {
        is_put: event.r#type == pb::EventType::Put as i32,
        now: key_value(event.kv.unwrap_or_default()),
        previous: event.prev_kv.map(key_value),
    };
    WatchResponse {
        watch_id: response.watch_id,
        revision: response.header.unwrap_or_default().revision.cast_unsigned(),
        created: response.created,
        canceled: response.canceled.then_some(response.compact_revision.cast_unsigned()),
        events: response.events.into_iter().map(event).collect(),
    }
}

fn key_value(encoded: pb::KeyValue) -> KeyValue {
    KeyValue {
        key: encoded.key,
        value: encoded.value,
        version: encoded.version.cast_unsigned(),
        created: encoded.create_revision.cast_unsigned(),
        modified: encoded.mod_revision.cast_unsigned(),
        lease: encoded.lease,
    }
}
