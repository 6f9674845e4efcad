//! Where a response goes: to an HTTP/1 connection, or to a stream of an HTTP/2 connection.

use std::sync::Arc;

use bytes::Bytes;

use super::request::{Method, Request};
use super::response::Response;
use crate::frontend::grpc::{self, Call};
use crate::net::{ConnectionHandle, Replies, SharedBytes};

#[derive(Clone)]
pub(crate) struct Output {
    pub conn: ConnectionHandle,
    /// `None` in HTTP/1.
    pub(super) stream: Option<Call>,
}

impl Output {
    /// Queues a response to this request, or the head of an [endless](Response::endless) one.
    pub(super) fn queue_response(
        &self,
        response: &Response,
        request: &Request,
        replies: &mut Replies,
    ) {
        let body = response.body().filter(|_| request.method != Method::Head);
        let Some(stream) = &self.stream else {
            let head = response.bytes(true, self.conn.end_if_draining() || request.is_last);
            return self.queue(&[&head, body.map_or(&[], |body| body)], replies);
        };

        let mut fields = vec![(":status", (response.status as u16).to_string())];
        fields.extend(response.fields());
        stream.send_fields(&fields, replies);
        body.inspect(|body| stream.send_joined([(*body).clone(), Bytes::new()], replies));
    }

    /// Queues a part of a body.
    pub(super) fn queue(&self, pieces: &[&[u8]], replies: &mut Replies) {
        match &self.stream {
            Some(stream) => stream.send_joined([pieces.concat().into(), Bytes::new()], replies),
            None => self
                .conn
                .queue(|out| pieces.iter().for_each(|piece| out.extend_from_slice(piece)), replies),
        }
    }

    /// As [`queue`](Self::queue), for bytes whose `start` other clients get too.
    pub(super) fn queue_shared(
        &self,
        bytes: &Bytes,
        start: &Arc<SharedBytes>,
        replies: &mut Replies,
    ) {
        match &self.stream {
            Some(stream) => stream.send_joined([bytes.clone(), Bytes::new()], replies),
            None => self.conn.queue_shared(start, &bytes[start.bytes.len()..], replies),
        }
    }

    /// The bytes that the client has not read.
    pub fn queued(&self) -> usize {
        self.stream.as_ref().map_or_else(|| self.conn.queued(), Call::queued_bytes)
    }

    pub fn is_closed(&self) -> bool {
        self.conn.is_closed() || self.stream.as_ref().is_some_and(Call::is_closed)
    }

    /// Whether the client has closed at least its sending half.
    pub fn has_hung_up(&self) -> bool {
        self.conn.has_hung_up() || self.stream.as_ref().is_some_and(Call::is_closed)
    }

    /// Gives up a response that is incomplete.
    pub fn abort(&self, why: &'static str) {
        match &self.stream {
            Some(stream) => stream.finish(grpc::Status::new(grpc::Code::Canceled, why)),
            None => self.conn.cut(why),
        }
    }
}
