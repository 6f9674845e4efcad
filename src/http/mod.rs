//! A node answers HTTP on its port, or on one apart (`kvnode --admin-listen`), so that operators
//! can watch the cluster with the tools that they have: Prometheus reads metrics, a load balancer
//! asks whether the node serves, and a browser shows the whole cluster and its keys.
//!
//! | path | what | answered |
//! | --- | --- | --- |
//! | `/` | the cluster in a browser | by the thread `http` |
//! | `/livez` | whether this node runs, with a quorum or without | by the event loop |
//! | `/readyz` | whether the leader confirms a read, and this node has applied the log up to it | by the thread `http` |
//! | `/metrics` | [numbers](metrics) for Prometheus | by the thread `http` |
//! | `/user` | who asks, and what he may do | by the thread `http` |
//! | `/keys`, `/keys/KEY` | [keys](keys), which can be changed, too | by the leader |
//! | `/status` | the same as `kvcli -o json status` has of a node, and how far the others are | by the thread `http` |
//!
//! All but `/livez` is answered only to who asks for a [name](names) that the node knows. If the
//! cluster has users, whoever asks for more than whether the node serves logs in with each request
//! (`Authorization: Basic`). A page of another site can change nothing: a browser asks before it
//! sends such a request, and names the page with it.
//!
//! A request is bounded in bytes and in time. One connection has one request under way at a time;
//! further ones wait, in order.
//!
//! The event loop only takes a request apart. What it takes to answer it, to look at the node, to
//! write a hundred lines, to ask the leader, happens on a thread of its own ([`office`]), once for
//! all who wait. So however many scrape, the node has no more to do than one thread can ask for.

mod conversation;
mod errands;
mod keys;
pub mod metrics;
mod names;
mod office;
mod process;
mod request;
mod response;
mod status;

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use conversation::Conversation;
use office::Office;
use request::MAX_HEAD;
use response::{Response, Status};

use crate::net::{Guest, Home, Host, Line, Service};

/// Receives clients that speak HTTP.
struct Porter {
    office: Arc<Office>,
    thread: Option<JoinHandle<()>>,
}

/// Makes the host of a node whose machine is the [store](crate::kv::Kv).
///
/// ```no_run
/// use raftkv::kv::{Kv, Limits};
/// use raftkv::node::{Config, Node};
///
/// let mut config = Config::new(1, [(1, "127.0.0.1:7001".to_string())], "data/1");
/// config.hosts = vec![raftkv::http::host];
/// let node = Node::start(config, Kv::new(Limits::default()))?;
/// // http://127.0.0.1:7001/ shows the cluster.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// If the system refuses a thread or a file descriptor.
pub fn host(home: Home) -> io::Result<Box<dyn Host>> {
    let (office, thread) = Office::open(home)?;
    let thread = Some(thread);
    Ok(Box::new(Porter { office, thread }))
}

impl Host for Porter {
    /// The third word of a request line is the version of HTTP. What a person types for Redis may
    /// begin alike: `GET key`.
    fn knows(&self, first: &[u8]) -> Option<bool> {
        if !first.first()?.is_ascii_uppercase() {
            return Some(false);
        }
        match first.iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                let mut words = first[..end].split(|byte| *byte == b' ');
                Some(
                    words
                        .nth(2)
                        .is_some_and(|third| third.starts_with(b"HTTP/")),
                )
            }
            None => (first.len() > MAX_HEAD).then_some(false),
        }
    }

    fn receive(&self, line: Line) -> Box<dyn Guest> {
        Box::new(Conversation::new(self.office.clone(), line))
    }

    fn is_for_operators(&self) -> bool {
        true
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.office.check_access(node);
        false
    }

    fn turn_away(&self) -> Vec<u8> {
        let why = "as many clients are connected as this node serves: try again later\n";
        Response::text(Status::Unavailable, why).bytes(false, true)
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        Response::text(Status::Misdirected, format!("{why}\n")).bytes(false, true)
    }
}

impl Drop for Porter {
    fn drop(&mut self) {
        self.office.close();
        if let Some(thread) = self.thread.take() {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
