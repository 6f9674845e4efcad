//! Lets all event loops use the node's one [`Service`].
//!
//! A loop collects the messages of a round without a lock. Then it flushes them, with those that
//! other loops have left, and with the requests of the front ends. So a lone request wakes no other
//! thread. If another loop is flushing or soon will, the loop leaves its messages and goes on with
//! its sockets. The next flush takes the messages of several loops as one batch.

use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::LONGEST_ROUND;
use super::signals::FIRST_LOOP;
use crate::net::client::local::LocalNode;
use crate::net::client::login::LoginClient;
use crate::net::client::reply::ReplyTo;
use crate::net::conn::protocol::Local;
use crate::net::service::{ConfirmTimeout, LoginCallback, Service};
use crate::raft::{Envelope, NodeId};
use crate::users::ConnectionIdentity;
use crate::util::time_slice::cpu_time;
use crate::wire::client::{Ask, Request};
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};

/// A loop leaves requests to another active loop for at most this long. Without a limit, loops that
/// are always busy would keep leaving the flush to each other.
const MAX_GATHERING: Duration = Duration::from_micros(500);

/// One of so many flushes is timed, because the CPU clock's system calls would slow a lone request.
/// The number is prime, so that samples do not always hit the same step of a request.
const TIMED_EVERY: u64 = 17;

/// One loop's access to the service.
pub(crate) struct SharedService {
    shared: Arc<Shared>,
    /// The messages of this round.
    inputs: Vec<Input>,
    /// Whether the service has work from this round.
    has_delivered: bool,
}

struct Shared {
    service: Mutex<Box<dyn Service>>,
    next: Mutex<NextFlush>,
}

#[derive(Default)]
struct NextFlush {
    number: u64,
    inputs: Vec<Input>,
    has_delivered: bool,
    /// When a round first left work.
    due_since: Option<Instant>,
    running_since: Option<Instant>,
}

enum Input {
    Peer(Envelope),
    Unreachable(NodeId),
    Request(Request, ReplyTo),
}

impl SharedService {
    pub fn new(service: Box<dyn Service>) -> Self {
        let shared = Arc::new(Shared { service: Mutex::new(service), next: Mutex::default() });
        Self { shared, inputs: Vec::new(), has_delivered: false }
    }

    pub fn for_other_loop(&self) -> Self {
        Self { shared: self.shared.clone(), inputs: Vec::new(), has_delivered: false }
    }

    /// Has the service and the front ends take the work of all loops, now or soon.
    pub fn end_round(&mut self, local: &Local, number: usize, has_work: bool) {
        let signals = &local.signals;
        // Other loops read this flag under the lock, and leave their requests to an active loop.
        // Clearing the flag after the lock would let a loop leave requests that nobody flushes.
        signals.mailboxes[number].is_active.store(false, Ordering::Relaxed);
        let mut next = self.shared.next.lock();
        if !has_work && next.due_since.is_none() {
            return;
        }

        let now = Instant::now();
        let due_since = *next.due_since.get_or_insert(now);
        next.has_delivered |= mem::take(&mut self.has_delivered);
        if next.inputs.is_empty() {
            mem::swap(&mut next.inputs, &mut self.inputs);
        }
        next.inputs.append(&mut self.inputs);

        if let Some(since) = next.running_since {
            drop(next);
            // This loop stops reading during a long flush. Only the service can refuse requests as
            // busy, so the queue would otherwise grow without a bound.
            if now > since + LONGEST_ROUND {
                drop(self.shared.service.lock());
            }
            return;
        }
        if number != FIRST_LOOP {
            // Each flush costs messages to the followers, and so should serve all busy loops.
            let mut others = signals.mailboxes[FIRST_LOOP + 1..].iter();
            if now < due_since + MAX_GATHERING
                && others.any(|other| other.is_active.load(Ordering::Relaxed))
            {
                return;
            }
            if signals.pinned.load(Ordering::SeqCst) > 0 {
                drop(next);
                return signals.wake();
            }
        }

        mem::swap(&mut next.inputs, &mut self.inputs);
        let has_delivered = mem::take(&mut next.has_delivered);
        next.due_since = None;
        next.running_since = Some(now);
        next.number += 1;
        let is_timed = next.number.is_multiple_of(TIMED_EVERY);
        drop(next);

        let began = is_timed.then(cpu_time);
        self.run_flush(local, has_delivered);
        if let Some(began) = began {
            let took = (cpu_time() - began).as_nanos() as u64;
            signals.flush_ns.fetch_add(took * TIMED_EVERY, Ordering::Relaxed);
        }

        let mut next = self.shared.next.lock();
        next.running_since = None;
        let is_due = next.due_since.is_some();
        drop(next);
        // The first loop takes the requests that arrived meanwhile, because that loop has the
        // fewest clients. Repeating the flush here could starve this loop's own clients.
        if is_due {
            signals.wake();
        }
    }

    fn run_flush(&mut self, local: &Local, mut has_work: bool) {
        let service = &mut **self.shared.service.lock();
        has_work |= !self.inputs.is_empty();
        for input in self.inputs.drain(..) {
            match input {
                Input::Peer(envelope) => service.peer(envelope),
                Input::Unreachable(peer) => service.report_unreachable(peer),
                Input::Request(request, reply) => service.request(request, reply),
            }
        }
        for server in &local.servers {
            has_work |= server.flush(service);
        }
        if has_work {
            service.flush();
        }
    }
}

impl Service for SharedService {
    fn peer(&mut self, envelope: Envelope) {
        self.inputs.push(Input::Peer(envelope));
    }

    fn report_unreachable(&mut self, peer: NodeId) {
        self.inputs.push(Input::Unreachable(peer));
    }

    fn request(&mut self, request: Request, reply: ReplyTo) {
        match request.ask {
            Ask::Submit(_) | Ask::Query(_) => self.inputs.push(Input::Request(request, reply)),
            // Other requests may be expensive. They run within the connection's turn, so that the
            // limit on a round's length keeps them from delaying heartbeats.
            _ => self.shared.service.lock().request(request, reply),
        }
    }

    /// Makes the end of the round flush the service.
    fn flush(&mut self) {
        self.has_delivered = true;
    }

    fn hello(&mut self, hello: &Hello, from: SocketAddr) -> Option<Welcome> {
        self.shared.service.lock().hello(hello, from)
    }

    fn queue_login(&mut self, login: Login, client: LoginClient, tell: LoginCallback) {
        self.shared.service.lock().queue_login(login, client, tell);
    }

    fn is_administrator(&self, who: ConnectionIdentity) -> bool {
        self.shared.service.lock().is_administrator(who)
    }

    fn confirm(&mut self, who: ConnectionIdentity, timeout: ConfirmTimeout, tell: LoginCallback) {
        self.shared.service.lock().confirm(who, timeout, tell);
    }

    fn refuses_anonymous(&self) -> bool {
        self.shared.service.lock().refuses_anonymous()
    }

    fn check_peer(&mut self, welcome: &PeerWelcome) -> Result<(), String> {
        self.shared.service.lock().check_peer(welcome)
    }

    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str) {
        self.shared.service.lock().welcomed(welcome, address);
    }

    fn refused(&mut self, peer: NodeId, why: &str) {
        self.shared.service.lock().refused(peer, why);
    }

    fn local_node(&self) -> Option<LocalNode> {
        self.shared.service.lock().local_node()
    }
}
