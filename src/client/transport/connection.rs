//! One connection to one server. Many threads share it, and no thread is reserved for it.
//!
//! Each request has an id, and answers come in any order. At any time at most one of the waiting
//! threads has the role of the *reader*: it reads from the socket, hands answers to the threads
//! that wait for them, and passes the role on when its own answer has come. So if only one thread
//! makes calls, each call costs it one write and one read. If a separate thread did the reading,
//! every call would cost two switches between threads.
//!
//! The role is a value, the buffer [`Frames`]: the thread that has taken it out of the inbox is the
//! reader. The buffer holds the beginning of a frame that is not complete, so that the next reader
//! goes on where the last one stopped.
//!
//! A thread waits for at most [`SLICE`] at a time, so that it soon notices that its call is
//! cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::Shutdown;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::frames::{Frames, is_timeout};
use super::{Answered, CallError, Deadline, MAX_WAITING, SILENCE, Stop, is_large, is_write};
use crate::client::cause::{CANCELLED, SILENT, TIMED_OUT, WRITE_DISCARDED};
use crate::raft::Index;
use crate::tls::Stream;
use crate::util::latency::RoundTrip;
use crate::wire::client::{Ask, Request, Response};
use crate::wire::members::MemberList;
use crate::wire::routing::Routing;
use crate::wire::{codec, frame};

/// How often a waiting thread checks for cancellation.
pub(crate) const SLICE: Duration = Duration::from_millis(50);

/// A connection that was not used for this long is checked before the next request. Otherwise the
/// request may be written to a connection that the server has closed: it is never executed, but its
/// call is in doubt.
const IDLE: Duration = Duration::from_millis(100);

/// A watch outlasts its timeout while a response is arriving, with pauses up to this long.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

/// A connection to one server, with the handshake done. Many threads use it at once.
pub(crate) struct Connection {
    stream: Stream,
    /// Held while a frame is written. The value is the time of the last write.
    writer: Mutex<Instant>,
    /// No thread holds this lock during a read from the stream or a write to it.
    inbox: Mutex<Inbox>,
}

struct Inbox {
    /// The id of the last request; 0 if there was none. Ids count from 1.
    last_id: u64,
    /// The requests whose threads have not taken their answers yet, by id.
    waiting: BTreeMap<u64, Slot>,
    /// The ids of the unanswered writes whose threads have stopped waiting.
    lost_writes: BTreeSet<u64>,
    /// When bytes last arrived. Before any have arrived: when the connection was opened.
    heard: Instant,
    round_trip: RoundTrip,
    /// Whether those bytes ended within a response.
    is_receiving: bool,
    /// The read buffer; `None` while a thread holds it and is the reader.
    reader: Option<Frames>,
    /// Why the connection was closed; `None` as long as it can be used.
    broken: Option<String>,
    /// A member list that no call has received yet. The server sends each list only once, and a
    /// call that missed it would not notice that the server belongs to another cluster.
    unseen_members: Option<Box<MemberList>>,
}

/// The place into which the reader puts the answer to one request.
struct Slot {
    is_large: bool,
    /// Whether the request only looks for a new leader, on behalf of other calls.
    is_probe: bool,
    /// The thread that waits for the answer.
    thread: Thread,
    /// Whether the thread has begun to wait for the answer. Before that it still writes its
    /// request, and could not take the role of the reader if it were woken.
    listening: bool,
    answer: Option<Answered>,
}

impl Connection {
    /// Creates a connection of a stream whose handshake is done. `frames` holds the bytes that were
    /// read after the handshake. The stream's write timeout must be [`SLICE`].
    pub(crate) fn new(stream: Stream, frames: Frames) -> Self {
        Connection {
            stream,
            writer: Mutex::new(Instant::now()),
            inbox: Mutex::new(Inbox {
                last_id: 0,
                waiting: BTreeMap::new(),
                lost_writes: BTreeSet::new(),
                heard: Instant::now(),
                round_trip: RoundTrip::default(),
                is_receiving: false,
                reader: Some(frames),
                broken: None,
                unseen_members: None,
            }),
        }
    }

    /// Sets the round trip that the handshake has measured.
    pub(super) fn with_round_trip(mut self, round_trip: RoundTrip) -> Self {
        self.inbox.get_mut().round_trip = round_trip;
        self
    }

    /// Sends a request and waits for its answer, until the deadline or `stop` is set. `known` is
    /// the index of the newest member list that this client has.
    pub(crate) fn call(
        &self,
        ask: &Ask,
        known: Index,
        deadline: Deadline,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        let (routing, _) = Routing::decode(known);
        let is_probe = matches!(routing, Routing::AwaitLeader(_));
        let id = self.register(is_large(ask), is_probe).map_err(CallError::NotSent)?;
        let bytes = request(id, ask, known, deadline.at);

        let allowance = self.inbox.lock().round_trip.allowance();
        let until = deadline.extended(allowance).at;
        match bytes.and_then(|bytes| self.send(&bytes, until, stop)) {
            Ok(()) => self.wait(id, ask, until, stop).map_err(CallError::Lost),
            // The server does not have the whole frame, so it cannot execute the request. It never
            // gets the rest, because `send` has closed the connection.
            Err(why) => {
                self.inbox.lock().leave(id);
                Err(CallError::NotSent(why))
            }
        }
    }

    /// Whether the connection seems to work, as far as this can be known without sending a request.
    pub(crate) fn is_usable(&self) -> bool {
        // Check the socket only while no thread writes to it or reads from it. A thread that uses
        // the socket notices a closed connection itself, and notes it in `broken`.
        if let Some(last_use) = self.writer.try_lock()
            && last_use.elapsed() >= IDLE
        {
            let mut inbox = self.inbox.lock();
            if let Some(frames) = inbox.reader.take() {
                self.poll(inbox, frames).pass_on();
            }
        }
        self.inbox.lock().broken.is_none()
    }

    /// Closes the connection if its socket may still hold a write for which no thread waits.
    /// Returns whether the connection is closed.
    pub(super) fn close_if_write_is_lost(&self) -> bool {
        let mut inbox = self.inbox.lock();
        if !inbox.lost_writes.is_empty() {
            self.close(&mut inbox, WRITE_DISCARDED);
        }
        inbox.broken.is_some()
    }

    /// Reads without blocking, to detect a closed stream. This briefly makes the socket
    /// non-blocking for all threads, so the caller must hold the write lock and be the reader.
    fn poll<'a>(&'a self, inbox: MutexGuard<'a, Inbox>, frames: Frames) -> MutexGuard<'a, Inbox> {
        let socket = self.stream.socket();
        // If this fails, the read blocks for a millisecond.
        let _ = socket.set_nonblocking(true);
        let mut inbox = self.read(inbox, frames, Duration::ZERO);
        if let Err(error) = socket.set_nonblocking(false) {
            self.close(&mut inbox, &error.to_string());
        }
        inbox
    }

    /// Creates a slot for a request of this thread. Returns the request's id.
    fn register(&self, is_large: bool, is_probe: bool) -> Result<u64, String> {
        let mut inbox = self.inbox.lock();
        if let Some(why) = &inbox.broken {
            return Err(why.clone());
        }
        if inbox.waiting.len() >= MAX_WAITING {
            return Err(format!("{MAX_WAITING} requests wait for this server already"));
        }

        inbox.last_id += 1;
        let id = inbox.last_id;
        let slot =
            Slot { thread: thread::current(), listening: false, is_large, is_probe, answer: None };
        inbox.waiting.insert(id, slot);
        Ok(id)
    }

    /// Writes a request. Closes the connection if the request cannot be written as a whole: the
    /// server would take the next request for the rest of this one.
    fn send(&self, bytes: &[u8], until: Instant, stop: &Stop) -> Result<(), String> {
        let mut last_use = loop {
            if let Some(writer) = self.writer.try_lock_for(SLICE) {
                break writer;
            }
            give_up(until, stop)?;
        };

        let bytes = self.stream.seal(bytes);
        let mut written = 0;
        while written < bytes.len() {
            let failed = match self.stream.socket().write(&bytes[written..]) {
                Ok(0) => Err("the connection takes no more bytes".to_string()),
                Ok(count) => {
                    written += count;
                    Ok(())
                }
                Err(error) if is_timeout(error.kind()) => give_up(until, stop),
                Err(error) => Err(error.kind().to_string()),
            };
            if let Err(why) = failed {
                self.close(&mut self.inbox.lock(), &why);
                return Err(why);
            }
        }

        *last_use = Instant::now();
        Ok(())
    }

    /// Waits for the answer to a request that was sent. This thread takes the role of the reader if
    /// no thread has it; otherwise it sleeps until the reader wakes it.
    fn wait(
        &self,
        id: u64,
        ask: &Ask,
        mut until: Instant,
        stop: &Stop,
    ) -> Result<Answered, String> {
        let sent = Instant::now();
        let mut inbox = self.inbox.lock();
        loop {
            let slot = inbox.waiting.get_mut(&id).expect("a slot is removed by its owner only");
            slot.listening = true;
            if let Some(answer) = slot.answer.take() {
                inbox.round_trip.record(sent.elapsed());
                inbox.leave(id);
                return Ok(answer);
            }

            // Another poll would transfer the same response again, and no faster.
            if matches!(ask, Ask::Watch(_)) && inbox.is_receiving {
                until = until.max(inbox.heard + TRANSFER_PAUSE);
            }
            let why = inbox.broken.clone().or_else(|| give_up(until, stop).err());
            if let Some(why) = why {
                inbox.leave(id);
                if is_write(ask) {
                    inbox.note_lost_write(id);
                }

                // An earlier large request explains the silence, and closing would abort it.
                let is_busy =
                    inbox.waiting.iter().any(|(other_id, slot)| *other_id < id && slot.is_large);
                let is_silent = inbox.heard < sent && sent.elapsed() >= SILENCE;
                if Instant::now() >= until && is_silent && !is_busy {
                    self.close(&mut inbox, SILENT);
                }
                return Err(why);
            }

            let timeout = until.saturating_duration_since(Instant::now()).min(stop.interval());
            inbox = match inbox.reader.take() {
                Some(frames) => self.read(inbox, frames, timeout),
                None => {
                    drop(inbox);
                    thread::park_timeout(timeout);
                    self.inbox.lock()
                }
            };
        }
    }

    /// Reads from the socket once, in the role of the reader, without holding the lock of the
    /// inbox. Then gives the role back and delivers the answers that have come.
    fn read<'a>(
        &'a self,
        inbox: MutexGuard<'a, Inbox>,
        mut frames: Frames,
        timeout: Duration,
    ) -> MutexGuard<'a, Inbox> {
        drop(inbox);

        let mut responses = Vec::new();
        let mut heard = false;
        let result = frames.read(&self.stream, timeout).and_then(|count| {
            heard = count > 0;
            while let Some(response) = frames.next::<Response>(frame::MAX_PAYLOAD)? {
                responses.push(response);
            }
            Ok(())
        });

        let mut inbox = self.inbox.lock();
        inbox.is_receiving = frames.has_partial();
        inbox.reader = Some(frames);
        if heard {
            inbox.heard = Instant::now();
        }

        let result = result.and_then(|()| inbox.deliver(responses));
        if let Err(why) = result {
            self.close(&mut inbox, &why);
        }
        inbox
    }

    /// Closes the connection and wakes all threads that wait for an answer, because none will come.
    fn close(&self, inbox: &mut Inbox, why: &str) {
        if inbox.broken.is_none() {
            inbox.broken = Some(why.to_string());
            // Shutting down fails if the connection is closed already, which does no harm.
            let _ = self.stream.socket().shutdown(Shutdown::Both);
            for slot in inbox.waiting.values() {
                slot.thread.unpark();
            }
        }
    }
}

impl Inbox {
    /// Puts answers into the slots of their requests. An answer without a slot is dropped: its
    /// thread has given up, and counts the request as lost.
    fn deliver(&mut self, responses: Vec<Response>) -> Result<(), String> {
        for Response { id, answer, members } in responses {
            if id == 0 || id > self.last_id {
                return Err(format!("the server answers request {id}, which was never sent"));
            }
            self.lost_writes.remove(&id);

            let members = members.or(self.unseen_members.take());
            let slot = self.waiting.get_mut(&id);
            if slot.as_ref().is_none_or(|slot| slot.is_probe) {
                self.unseen_members.clone_from(&members);
            }
            if let Some(slot) = slot {
                slot.answer = Some(Answered { answer, members });
                slot.thread.unpark();
            }
        }
        Ok(())
    }

    fn note_lost_write(&mut self, id: u64) {
        self.lost_writes.insert(id);
        // The oldest write has arrived once the later ones are answered.
        if self.lost_writes.len() > MAX_WAITING {
            self.lost_writes.pop_first();
        }
    }

    /// Removes the slot of a request, because its thread stops waiting. That thread may have been
    /// woken to become the reader, so this wakes another thread for the role.
    fn leave(&mut self, id: u64) {
        self.waiting.remove(&id);
        self.pass_on();
    }

    /// Wakes a waiting thread to take the role of the reader, if no thread has it.
    fn pass_on(&self) {
        if self.reader.is_some()
            && let Some(next) =
                self.waiting.values().find(|slot| slot.listening && slot.answer.is_none())
        {
            next.thread.unpark();
        }
    }
}

/// Encodes a request as a frame.
fn request(id: u64, ask: &Ask, known: Index, until: Instant) -> Result<Vec<u8>, String> {
    let left = until.saturating_duration_since(Instant::now());
    let request = Request::new(id, ask.clone(), known, left);
    let payload = codec::to_bytes(&request);
    if payload.len() > frame::MAX_PAYLOAD {
        let len = payload.len();
        let limit = frame::MAX_PAYLOAD;
        return Err(format!("a request of {len} bytes is over the limit of {limit}"));
    }

    let mut bytes = Vec::with_capacity(payload.len() + frame::HEADER_LEN);
    frame::put_with(&mut bytes, |out| out.extend_from_slice(&payload));
    Ok(bytes)
}

/// Returns an error if the call is cancelled or its time is up.
fn give_up(until: Instant, stop: &Stop) -> Result<(), String> {
    if stop.is_set() {
        Err(CANCELLED.into())
    } else if Instant::now() >= until {
        Err(TIMED_OUT.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::client::Answer;

    /// A timeout that only a failing test reaches.
    const LONG: Duration = Duration::from_secs(20);

    /// Creates a connection on which this thread waits for the answers to so many requests.
    fn waiting(requests: usize) -> Connection {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = Stream::new(socket, None);
        let connection = Connection::new(stream, Frames::new());
        for _ in 0..requests {
            let id = connection.register(false, false).unwrap();
            let mut inbox = connection.inbox.lock();
            inbox.waiting.get_mut(&id).unwrap().listening = true;
        }
        connection
    }

    /// Whether `act` wakes this thread. A test of the whole connection would not notice a missing
    /// wake-up, because a waiting thread wakes up after [`SLICE`] anyway.
    fn wakes(act: impl FnOnce()) -> bool {
        // Clear an earlier wake-up of this thread, if there was one, so that it is not taken for
        // one by `act`.
        thread::park_timeout(Duration::ZERO);
        act();
        let begun = Instant::now();
        thread::park_timeout(LONG);
        begun.elapsed() < LONG
    }

    #[test]
    fn an_answer_wakes_the_thread_that_waits_for_it() {
        let connection = waiting(1);
        let (id, answer) = (1, Answer::Busy);
        let responses = vec![Response { id, answer, members: None }];
        assert!(wakes(|| connection.inbox.lock().deliver(responses).unwrap()));
    }

    #[test]
    fn a_member_list_for_a_probe_or_a_lost_request_also_reaches_the_next_call() {
        let list = Some(Box::new(MemberList { index: 8, lineage: 1, members: Vec::new() }));
        for is_probe in [true, false] {
            let connection = waiting(3);
            let mut inbox = connection.inbox.lock();
            if is_probe {
                inbox.waiting.get_mut(&1).unwrap().is_probe = true;
            } else {
                inbox.leave(1);
            }
            let responses = [(1, list.clone()), (2, None), (3, None)]
                .map(|(id, members)| Response { id, answer: Answer::Busy, members });
            inbox.deliver(responses.into()).unwrap();
            let members_of = |id| &inbox.waiting[&id].answer.as_ref().unwrap().members;
            assert_eq!(members_of(2), &list, "a call has missed the member list");
            assert_eq!(members_of(3), &None);
        }
    }

    #[test]
    fn a_departing_reader_wakes_another_thread_to_take_over() {
        let connection = waiting(2);
        assert!(wakes(|| connection.inbox.lock().leave(1)));
    }

    #[test]
    fn a_broken_connection_wakes_all_waiters() {
        let connection = waiting(1);
        let mut inbox = connection.inbox.lock();
        assert!(wakes(|| connection.close(&mut inbox, "broken by a test")));
    }
}
