//! Reconnects to a peer with exponential backoff and jitter.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::bulk::Bulk;
use super::directory::DialerId;
use crate::net::conn::protocol::Local;
use crate::net::conn::writer::Writer;
use crate::net::error::Close;
use crate::net::event_loop::signals::LoopSignals;
use crate::raft::{DirectoryId, NodeId};
use crate::util::dial::{self, Target};
use crate::wire::frame;
use crate::wire::handshake::{Caller, Hello, MAGIC, PeerHello, VERSION};

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Decides when to dial one peer, so that this node has a connection to it whenever possible.
pub(crate) struct Dialer {
    id: DialerId,
    peer: NodeId,
    /// The peer's expected data directory, if the configuration has one.
    pub(crate) dir: Option<DirectoryId>,
    /// Whether the peer is dialled only because it connected to this node.
    pub(crate) is_unknown: bool,
    pub(crate) writer: Arc<Writer>,
    /// The peer's second connection, and whether that is the one to dial.
    pub(crate) bulk: Option<Arc<Bulk>>,
    pub(crate) is_bulk: bool,
    /// Whether the last connection carried entries and timed out. A path that drops large packets
    /// still passes heartbeats, so the leader would stay and commit nothing.
    pub(crate) needs_small_segments: bool,
    /// Where the peer is dialled, as the configuration has it.
    pub(crate) address: String,
    target: Target,
    /// The address of the last attempt.
    pub(crate) dialled: Option<SocketAddr>,
    state: State,
    pause: Duration,
    /// When a call from the peer last reset the backoff.
    reset_at: Option<Instant>,
    /// The last connection error, so that repeats are not logged.
    last_error: Option<String>,
}

enum State {
    /// There is no connection, and the next attempt to connect is due at this moment.
    Waiting(Instant),
    /// The peer's host name is being looked up, or a connection to the peer is being opened.
    Busy,
    /// The connection is open, and the peer welcomed this node at this moment.
    Welcomed(Instant),
}

impl Dialer {
    /// Returns `None` unless `address` has the form `HOST:PORT`.
    pub(crate) fn new(
        id: DialerId,
        peer: NodeId,
        dir: Option<DirectoryId>,
        address: &str,
        writer: Arc<Writer>,
    ) -> Option<Self> {
        dial::is_valid(address).then(|| Self {
            id,
            peer,
            dir,
            is_unknown: false,
            bulk: None,
            is_bulk: false,
            needs_small_segments: false,
            writer,
            address: address.to_string(),
            target: Target::new(address),
            dialled: None,
            state: State::Waiting(Instant::now()),
            pause: FIRST_PAUSE,
            reset_at: None,
            last_error: None,
        })
    }

    /// When to dial next; `None` while connecting or connected.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Waiting(_) if self.is_bulk && !self.bulk.iter().any(|bulk| bulk.is_wanted()) => {
                None
            }
            State::Waiting(until) => Some(until),
            State::Busy | State::Welcomed(_) => None,
        }
    }

    /// The address to dial, if an attempt is due. May start a DNS lookup instead.
    pub(crate) fn due(&mut self, now: Instant, signals: &Arc<LoopSignals>) -> Option<SocketAddr> {
        if self.deadline().is_none_or(|until| until > now) {
            return None;
        }

        self.state = State::Busy;
        if let Some(address) = self.target.next() {
            return Some(address);
        }

        // A lookup blocks and cannot be cancelled, so it gets a detached thread.
        let id = self.id;
        let address = self.address.clone();
        let signals = signals.clone();
        let lookup = move || signals.push_resolved((id, dial::resolve(&address)));
        if let Err(error) = thread::Builder::new().name("resolve".into()).spawn(lookup) {
            self.lost(&Close::Io(error), now);
        }
        None
    }

    /// Handles a DNS result. Returns the address to dial, unless the lookup failed.
    pub(crate) fn resolved(
        &mut self,
        found: std::io::Result<Vec<SocketAddr>>,
        now: Instant,
    ) -> Option<SocketAddr> {
        match found {
            Ok(found) => self.target.resolved(&found),
            Err(error) => self.lost(&Close::Io(error), now),
        }
        self.target.next()
    }

    /// The address at which the peer has welcomed this node, while that connection is open.
    pub(crate) fn connected_to(&self) -> Option<SocketAddr> {
        self.dialled.filter(|_| matches!(self.state, State::Welcomed(_)))
    }

    /// The first bytes to send on an established connection: the magic and the hello.
    pub(crate) fn prelude(&self, local: &Local) -> Vec<u8> {
        let (lineage, configuration) = local.announced.claim();
        let founding = local.announced.founding();
        let moved = local.announced.address();
        let hello = Hello {
            version: VERSION,
            cluster: local.cluster.clone(),
            caller: Caller::Peer(PeerHello {
                from: local.id,
                to: self.peer,
                machine: local.machine.clone(),
                dir: local.dir,
                to_dir: self.dir,
                address: moved.unwrap_or_else(|| local.address.clone()),
                lineage,
                configuration,
                founding,
                admitted: local.announced.admitted(),
            }),
        };

        let mut bytes = MAGIC.to_vec();
        frame::put(&hello, &mut bytes);
        bytes
    }

    pub(crate) fn peer(&self) -> NodeId {
        self.peer
    }

    /// Whether this is the first connection to a node that the configuration names.
    pub(crate) fn is_for_contact(&self) -> bool {
        !self.is_unknown && !self.is_bulk
    }

    /// Records a successful handshake, so that the next failure is logged again.
    pub(crate) fn welcomed(&mut self, now: Instant) {
        match &self.bulk {
            Some(bulk) if self.is_bulk => bulk.connected(),
            Some(bulk) => bulk.offer(true),
            None => {}
        }
        if !self.is_bulk {
            log::info!("connected to node {} at {}", self.peer, self.address);
        }
        self.state = State::Welcomed(now);
        self.last_error = None;
    }

    /// The peer has connected to this node, so it is up. Without the reverse connection it would
    /// miss heartbeats and votes for the rest of the backoff.
    pub(crate) fn peer_called(&mut self, now: Instant) {
        // Two nodes that keep dropping each other's connections must still back off.
        if self.reset_at.is_some_and(|at| now < at + LONGEST_PAUSE) {
            return;
        }
        self.reset_at = Some(now);
        self.pause = FIRST_PAUSE;
        if let State::Waiting(until) = &mut self.state {
            *until = now;
        }
    }

    /// Schedules a retry after a failed attempt or a lost connection.
    pub(crate) fn lost(&mut self, why: &Close, now: Instant) {
        match &self.bulk {
            Some(bulk) if self.is_bulk => bulk.lost(),
            Some(bulk) => bulk.offer(false),
            None => {}
        }

        self.needs_small_segments = self.is_bulk && why.is_stall();
        if self.needs_small_segments {
            log::warn!(
                "the connection for entries to node {} at {} timed out: redialling it with small \
                 TCP segments. If that node is otherwise reachable, check the MTU of the path",
                self.peer,
                self.address
            );
        }

        // The peer is down, so its next call follows a restart.
        if why.is_refusal() {
            self.reset_at = None;
        }

        let why = why.to_string();
        // Reset the backoff only after a lasting connection, or a flapping peer would be dialled a
        // hundred times a second.
        if let State::Welcomed(since) = self.state
            && now.duration_since(since) >= LONGEST_PAUSE
        {
            self.pause = FIRST_PAUSE;
        }

        if !self.is_bulk && self.last_error.as_deref() != Some(&why) {
            log::warn!(
                "not connected to node {} at {}: {why}. The node keeps trying",
                self.peer,
                self.address
            );
            self.last_error = Some(why);
        }

        self.state = State::Waiting(now + jittered(self.pause));
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
    }
}

/// A random duration in `pause / 2..pause`, so that nodes do not reconnect in lockstep.
fn jittered(pause: Duration) -> Duration {
    // Each `RandomState` has another random seed, which is random enough for a pause.
    let random = RandomState::new().hash_one(0u8) % 1024;
    pause / 2 + pause / 2 * random as u32 / 1024
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::net::conn::writer::{Bounds, WhenFull};

    fn dialer() -> Dialer {
        let bounds = Bounds { queue: 1, when_full: WhenFull::Abort, keep: 0 };
        let writer = Arc::new(Writer::new(bounds));
        Dialer::new(1, 2, None, "127.0.0.1:1", writer).unwrap()
    }

    fn pause(dialer: &Dialer, now: Instant) -> Duration {
        dialer.deadline().expect("waiting") - now
    }

    #[test]
    fn dial_backoff_doubles_up_to_the_maximum_and_is_jittered_downwards() {
        let (mut dialer, now) = (dialer(), Instant::now());
        for doubled in [10, 20, 40, 80, 160, 320, 640, 1000, 1000] {
            dialer.lost(&Close::Ended, now);
            let full = Duration::from_millis(doubled);
            let pause = pause(&dialer, now);
            assert!(pause >= full / 2 && pause <= full, "{pause:?} of {full:?}");
        }
    }

    #[test]
    fn a_call_from_a_restarted_peer_ends_the_backoff() {
        let (mut dialer, now) = (dialer(), Instant::now());
        let refused = Close::Io(ErrorKind::ConnectionRefused.into());
        for _ in 0..2 {
            (0..10).for_each(|_| dialer.lost(&refused, now));
            dialer.peer_called(now);
            assert_eq!(pause(&dialer, now), Duration::ZERO);
        }
        (0..10).for_each(|_| dialer.lost(&Close::Ended, now));
        dialer.peer_called(now);
        assert!(pause(&dialer, now) >= LONGEST_PAUSE / 2, "it only flaps");
    }

    #[test]
    fn only_a_lasting_connection_resets_the_backoff() {
        let (mut dialer, now) = (dialer(), Instant::now());
        for _ in 0..10 {
            dialer.welcomed(now);
            dialer.lost(&Close::Ended, now);
        }
        assert!(pause(&dialer, now) >= LONGEST_PAUSE / 2);
        dialer.welcomed(now);
        let later = now + LONGEST_PAUSE;
        dialer.lost(&Close::Ended, later);
        assert!(pause(&dialer, later) <= FIRST_PAUSE);
    }

    #[test]
    fn calls_from_a_peer_that_never_refuses_end_the_backoff_once_in_each_longest_pause() {
        let mut dialer = dialer();
        let mut now = Instant::now();
        for _ in 0..3 {
            for (after, ends_backoff) in [(Duration::ZERO, true), (LONGEST_PAUSE / 2, false)] {
                dialer.lost(&Close::ConnectTimeout(LONGEST_PAUSE), now + after);
                dialer.peer_called(now + after);
                assert_eq!(pause(&dialer, now + after).is_zero(), ends_backoff);
            }
            now += LONGEST_PAUSE;
        }
    }

    #[test]
    fn only_a_stalled_connection_for_entries_is_redialled_with_small_segments() {
        let stalled = Close::Io(ErrorKind::TimedOut.into());
        let others = [
            Close::Ended,
            Close::ConnectTimeout(LONGEST_PAUSE),
            Close::Io(ErrorKind::ConnectionRefused.into()),
            Close::Io(ErrorKind::ConnectionReset.into()),
            Close::Io(ErrorKind::HostUnreachable.into()),
        ];
        for is_bulk in [false, true] {
            let mut dialer = Dialer { is_bulk, ..dialer() };
            assert!(!dialer.needs_small_segments);

            for other in &others {
                // Small segments may stall too.
                for _ in 0..2 {
                    dialer.lost(&stalled, Instant::now());
                    assert_eq!(dialer.needs_small_segments, is_bulk);
                }
                dialer.lost(other, Instant::now());
                assert!(!dialer.needs_small_segments, "{other}");
            }
        }
    }
}
