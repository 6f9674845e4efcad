//! Accepts Redis connections and owns the front end's threads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use mio::Waker;
use parking_lot::Mutex;

use super::{ATTEMPT, Door, PATIENCE};
use crate::client::{Carrier, Errands, Options, Routes};
use crate::net::{Guest, Home, Host, Line, Service};
use crate::redis::conversation::Conversation;
use crate::redis::feed::Feed;
use crate::redis::talk::Profile;

pub(super) struct Porter {
    pub(super) door: Arc<Door>,
    pub(super) threads: Vec<JoinHandle<()>>,
}

/// Starts the Redis front end for a node that runs the [key/value store](crate::kv::Kv).
///
/// # Errors
/// If a thread or a file descriptor cannot be created.
pub fn host(home: Home) -> io::Result<Box<dyn Host>> {
    let carrier = Carrier::of_node(home.cluster.clone(), &home.address, home.tls.clone())?;
    let (feed, feeding) = Feed::start(&home)?;
    let door = Door::new(home, feed, (carrier.start(), carrier.waker()?))?;
    let shared = door.clone();
    let thread = thread::Builder::new().name("forward".into());
    let thread = thread.spawn(move || {
        if let Err(error) = shared.forward(carrier) {
            log::error!("Redis request forwarding stopped: {error}");
        }
    })?;
    let threads = vec![thread, feeding];
    Ok(Box::new(Porter { door, threads }))
}

impl Door {
    /// Nobody has come yet. `start` is the moment from which the errands count time, and `waker`
    /// wakes the forwarding thread.
    pub(super) fn new(
        home: Home,
        feed: Arc<Feed>,
        (start, waker): (Instant, Waker),
    ) -> io::Result<Arc<Self>> {
        let routes = Routes::new([home.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Arc::new(Self {
            errands: Mutex::new(Errands::new(routes, PATIENCE, ATTEMPT)),
            start,
            groups: Mutex::default(),
            paused: Mutex::default(),
            inbox: Mutex::default(),
            outbox: Mutex::default(),
            waker,
            is_woken: AtomicBool::new(false),
            stops: AtomicBool::new(false),
            guests: Mutex::default(),
            cursors: Arc::default(),
            scripts: Default::default(),
            feed,
            slow_log: Arc::default(),
            last_guest: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            home,
        }))
    }
}

impl Host for Porter {
    /// Accepts RESP arrays and inline commands.
    fn knows(&self, first: &[u8]) -> Option<bool> {
        let first = first.first();
        Some(first.is_some_and(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace()))
    }

    fn receive(&self, line: Line) -> Box<dyn Guest> {
        let id = self.door.last_guest.fetch_add(1, Ordering::Relaxed) + 1;
        let profile = Arc::new(Profile::new(id, line));
        self.door.guests.lock().insert(id, profile.clone());
        Box::new(Conversation::new(self.door.clone(), profile))
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        format!("-ERR {why}\r\n").into()
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.door.depart(node)
    }

    fn turn_away(&self) -> Vec<u8> {
        b"-ERR max number of clients reached\r\n".to_vec()
    }
}

impl Drop for Porter {
    fn drop(&mut self) {
        self.door.stops.store(true, Ordering::SeqCst);
        self.door.is_woken.store(false, Ordering::SeqCst);
        self.door.wake();
        self.door.feed.stop();
        for thread in self.threads.drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
