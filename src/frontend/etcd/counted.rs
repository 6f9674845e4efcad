//! Counts calls by method and status, for the `grpc_server_*` metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use super::call::{Connection, Sink};
use super::methods::{METHODS, kind};
use crate::frontend::grpc::{Code, Status};
use crate::frontend::http::metrics::etcd::MethodCounts;
use crate::net::Replies;

/// In the order of [`METHODS`].
pub(super) struct Counts(Vec<Mutex<MethodCounts>>);

impl Counts {
    pub fn new() -> Arc<Self> {
        let all = METHODS.iter().map(|(path, method)| MethodCounts {
            path,
            kind: kind(path, *method),
            ..MethodCounts::default()
        });
        Arc::new(Self(all.map(Mutex::new).collect()))
    }

    /// The methods that were called.
    pub fn used(&self) -> Vec<MethodCounts> {
        let all = self.0.iter().map(|counts| *counts.lock());
        all.filter(|counts| counts.started > 0).collect()
    }

    /// Counts the start of a call, and returns a sink that counts its end.
    pub fn start(self: &Arc<Self>, method: usize, sink: Arc<dyn Sink>) -> Arc<dyn Sink> {
        self.0[method].lock().started += 1;
        Arc::new(Counted {
            sink,
            counts: self.clone(),
            method,
            began: Instant::now(),
            has_ended: AtomicBool::new(false),
        })
    }
}

struct Counted {
    sink: Arc<dyn Sink>,
    counts: Arc<Counts>,
    method: usize,
    began: Instant,
    has_ended: AtomicBool,
}

impl Counted {
    fn end(&self, code: Code) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            let took = self.began.elapsed();
            let mut counts = self.counts.0[self.method].lock();
            counts.handled[code as usize] += 1;
            counts.times.note_time(took);
        }
    }

    fn end_with(&self, result: &Result<Bytes, Status>) {
        self.end(result.as_ref().map_or_else(|status| status.code, |_| Code::Ok));
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.end(Code::Canceled);
    }
}

impl Sink for Counted {
    fn send(&self, message: Bytes) {
        self.sink.send(message);
    }

    fn finish(&self, status: Status) {
        self.end(status.code);
        self.sink.finish(status);
    }

    fn respond(&self, result: Result<Bytes, Status>) {
        self.end_with(&result);
        self.sink.respond(result);
    }

    fn is_closed(&self) -> bool {
        self.sink.is_closed()
    }

    fn queued_bytes(&self) -> usize {
        self.sink.queued_bytes()
    }

    fn send_joined(&self, message: [Bytes; 2], replies: &mut Replies) {
        self.sink.send_joined(message, replies);
    }

    fn respond_in(&self, result: Result<Bytes, Status>, replies: &mut Replies) {
        self.end_with(&result);
        self.sink.respond_in(result, replies);
    }

    fn grpc_call(&self) -> Option<&crate::frontend::grpc::Call> {
        self.sink.grpc_call()
    }

    fn connection_queued_bytes(&self) -> usize {
        self.sink.connection_queued_bytes()
    }

    fn connection(&self) -> Option<&Connection> {
        self.sink.connection()
    }
}
