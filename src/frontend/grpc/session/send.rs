//! Queues responses, and writes them round-robin within the client's windows.

use std::time::Instant;

use bytes::Bytes;

use super::{Event, Session, State};
use crate::frontend::grpc::frame::{self, MAX_PAYLOAD, kind};
use crate::frontend::grpc::status::{Code, Status};

impl Session {
    /// Queues a message, unless the call has ended.
    pub fn send(&mut self, id: u32, message: Bytes) {
        self.send_joined(id, [message, Bytes::new()]);
    }

    /// Begins the call's only message, whose `len` bytes are then [sent](Self::send) in parts.
    pub fn announce(&mut self, id: u32, len: u32) {
        let stream = self.streams.get_mut(&id);
        if let Some(stream) = stream.filter(|stream| matches!(stream.state, State::Open)) {
            let prefix = stream.outbox.announce(len);
            self.send(id, prefix);
        }
    }

    /// Sends the headers of a plain HTTP response. Its body follows as messages.
    pub fn send_fields(&mut self, id: u32, fields: &[(&str, String)]) {
        let stream = self.streams.get_mut(&id);
        if let Some(stream) = stream.filter(|stream| matches!(stream.state, State::Open)) {
            stream.has_sent_headers = true;
            self.encoder.put_fields(&mut self.urgent, id, fields);
        }
    }

    /// Sends the call's headers at this time, unless a message or the status comes first.
    pub fn send_headers_by(&mut self, id: u32, due: Instant) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.headers_due = Some(due);
            self.next_deadline = Some(self.next_deadline.map_or(due, |next| next.min(due)));
        }
    }

    /// Sends the headers that are due. Returns when the next headers are due.
    pub(super) fn send_due_headers(&mut self, now: Instant) -> Option<Instant> {
        for (id, stream) in &mut self.streams {
            if stream.headers_due.take_if(|due| *due <= now).is_some()
                && matches!(stream.state, State::Open)
                && !std::mem::replace(&mut stream.has_sent_headers, true)
            {
                self.encoder.put_headers(&mut self.urgent, *id);
            }
        }
        self.streams.values().filter_map(|stream| stream.headers_due).min()
    }

    /// As [`send`](Self::send), for a message in two pieces.
    pub fn send_joined(&mut self, id: u32, message: [Bytes; 2]) {
        let stream = self.streams.get_mut(&id);
        let Some(stream) = stream.filter(|stream| matches!(stream.state, State::Open)) else {
            return;
        };

        // The call has had its effect, and clients take `ResourceExhausted` for a refusal.
        if u32::try_from(message[0].len() + message[1].len()).is_err() {
            return self.fail(id, &Status::new(Code::Unknown, "the response exceeds 4 GiB"));
        }
        if self.outbox_memory > self.limits.max_queued {
            let why = "a response was dropped, because too many on this connection are unread";
            return self.fail(id, &Status::new(Code::Unknown, why));
        }

        if !std::mem::replace(&mut stream.is_streaming, true) {
            self.concurrency.begin_streaming(&mut self.urgent);
        }
        let outbox = &mut stream.outbox;
        let memory = outbox.memory();
        let unsent = outbox.unsent();
        outbox.push(message);
        self.outbox_memory += outbox.memory() - memory;
        self.unsent += outbox.unsent() - unsent;
        stream.schedule(id, &mut self.ready);
    }

    /// The service is done with the call. The status follows its queued messages.
    pub fn finish(&mut self, id: u32, status: Status) {
        if self.streams.get(&id).is_some_and(|stream| stream.outbox.is_incomplete()) {
            self.fail(id, &status);
        }

        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        if std::mem::take(&mut stream.is_streaming) {
            self.concurrency.end_streaming(&mut self.urgent);
        }

        match stream.state {
            State::Open => {
                self.events.push(Event::Close(id));
                self.inbox_memory -= std::mem::take(&mut stream.inbox).memory();
                if stream.outbox.unsent() > 0 {
                    stream.state = State::Finishing(status);
                    return;
                }
                stream.put_end(id, &status, &mut self.encoder, &mut self.urgent);
            }
            State::Finishing(_) => return,
            State::Abandoned => {}
        }
        self.streams.remove(&id);
    }

    /// The queued bytes of all streams.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    /// The memory of the queued messages, each of which is freed only once it is sent whole.
    pub fn outbox_memory(&self) -> usize {
        self.outbox_memory
    }

    pub fn unsent_of(&self, id: u32) -> usize {
        self.streams.get(&id).map_or(0, |stream| stream.outbox.unsent())
    }

    /// Whether [`write`](Self::write) has anything to do, given room.
    pub fn has_output(&self) -> bool {
        !self.urgent.is_empty() || (self.window > 0 && !self.ready.is_empty())
    }

    /// Appends all urgent frames, and then messages until about `room` bytes are appended.
    pub fn write(&mut self, out: &mut Vec<u8>, room: usize) {
        let target_len = out.len().saturating_add(room);
        out.append(&mut self.urgent);
        self.urgent.shrink_to(1024);
        while out.len() < target_len
            && self.window > 0
            && let Some(id) = self.ready.pop_front()
        {
            self.write_turn(id, out);
        }
    }

    /// Writes one `DATA` frame, with the headers before the first and the trailers after the last.
    fn write_turn(&mut self, id: u32, out: &mut Vec<u8>) {
        let stream = self.streams.get_mut(&id).expect("ready streams exist");
        stream.is_ready = false;
        let allowed = stream.window.min(self.window).clamp(0, MAX_PAYLOAD as i64);
        let count = stream.outbox.unsent().min(allowed as usize);
        if count == 0 {
            return;
        }

        if !std::mem::replace(&mut stream.has_sent_headers, true) {
            self.encoder.put_headers(out, id);
        }
        let outbox = &mut stream.outbox;
        let memory = self.outbox_memory;
        let other_streams_memory = memory - outbox.memory();
        frame::put(out, kind::DATA, 0, id, |out| outbox.write(count, out));
        self.outbox_memory = other_streams_memory + outbox.memory();
        self.unsent -= count;
        self.window -= count as i64;
        stream.window -= count as i64;
        self.flood.note_progress();

        match &stream.state {
            State::Finishing(status) if stream.outbox.unsent() == 0 => {
                stream.put_end(id, status, &mut self.encoder, out);
                self.streams.remove(&id);
            }
            _ => stream.schedule(id, &mut self.ready),
        }
    }
}
