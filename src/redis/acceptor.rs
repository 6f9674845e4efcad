//! Accepts Redis connections and owns the front end's threads.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::commands::guards::redact;
use super::connection::Conversation;
use super::exec::forwarder::Forwarder;
use super::pubsub::notifier::Feed;
use super::server::Door;
use crate::client::Carrier;
use crate::net::{Guest, Home, Host, Line, Service};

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
    let forwarder = Forwarder::new(home.clone(), carrier.start(), carrier.waker()?)?;
    let door = Arc::new(Door::new(home, forwarder.clone(), feed, redact));
    let thread = thread::Builder::new().name("forward".into());
    let thread = thread.spawn(move || {
        if let Err(error) = forwarder.forward(carrier) {
            log::error!("Redis request forwarding stopped: {error}");
        }
    })?;
    let threads = vec![thread, feeding];
    Ok(Box::new(Porter { door, threads }))
}

impl Host for Porter {
    /// Accepts RESP arrays and inline commands.
    fn knows(&self, first: &[u8]) -> Option<bool> {
        let first = first.first();
        Some(first.is_some_and(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace()))
    }

    fn receive(&self, line: Line) -> Box<dyn Guest> {
        let profile = self.door.register(line);
        Box::new(Conversation::new(self.door.clone(), profile))
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        format!("-ERR {why}\r\n").into()
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.door.forwarder.depart(node)
    }

    fn turn_away(&self) -> Vec<u8> {
        b"-ERR max number of clients reached\r\n".to_vec()
    }
}

impl Drop for Porter {
    fn drop(&mut self) {
        self.door.forwarder.stop();
        self.door.feed.stop();
        for thread in self.threads.drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
