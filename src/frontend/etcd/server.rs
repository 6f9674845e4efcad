//! The state that all etcd calls of a node share.

use std::io;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::counted::Counts;
use super::headers::Headers;
use super::load::{Loads, MAX_READS};
use super::token::Tokens;
use super::watch::Hub;
use crate::frontend::Frontend;
use crate::frontend::http::Http2;
use crate::memory::Pool;
use crate::net::{NodeContext, Service};

/// Serves the calls of any transport.
#[derive(Clone)]
pub(crate) struct Server(Arc<Shared>);

pub(crate) struct Shared {
    pub(super) context: NodeContext,
    pub(super) frontend: Arc<Frontend>,
    pub(super) headers: Arc<Headers>,
    pub(super) hub: Arc<Hub>,
    pub(super) loads: Loads,
    /// Divides the number of large reads among users.
    pub(super) large_reads: Pool,
    pub(super) tokens: Tokens,
    pub(super) counts: Arc<Counts>,
    /// Whether serializable reads are answered from this node's own state.
    pub(super) has_local_reads: bool,
    /// Serves the plain HTTP requests of HTTP/2 connections, once the HTTP front end has started.
    pub(super) http: OnceLock<Http2>,
}

impl Deref for Server {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Server {
    pub(super) fn start(frontend: Arc<Frontend>, has_local_reads: bool) -> io::Result<Self> {
        let context = frontend.context.clone();
        let headers = Arc::new(Headers::new(&context.cluster));
        let for_leader = headers.clone();
        let for_header = headers.clone();
        let hub = Hub::start(
            Arc::new(move || for_leader.has_leader()),
            Arc::new(move |revision| for_header.at(revision)),
        )?;

        if has_local_reads {
            // Local reads need one confirmation, and the quorum may be gone by the first read.
            frontend.after_catching_up(Duration::MAX, || {});
        }

        Ok(Self(Arc::new(Shared {
            loads: Loads::of_node(|purpose| frontend.forwarder.pool(purpose)),
            context,
            frontend,
            headers,
            hub,
            large_reads: Pool::fixed(MAX_READS),
            tokens: Tokens::default(),
            counts: Counts::new(),
            has_local_reads,
            http: OnceLock::new(),
        })))
    }

    /// Whether the node leads, or hears a leader.
    pub fn has_leader(&self) -> bool {
        self.headers.has_leader()
    }

    /// Submits queued work, on the event loop. Returns whether the node received any.
    pub(super) fn flush(&self, node: &mut dyn Service) -> bool {
        if self.headers.node.get().is_none()
            && let Some(local) = node.local_node()
        {
            self.hub.attach(self.headers.node.get_or_init(|| local));
        }
        self.frontend.flush(node)
    }

    /// Drops all unfinished work, which refers to this server.
    pub(super) fn stop(&self) {
        self.frontend.stop();
        self.hub.stop();
    }
}
