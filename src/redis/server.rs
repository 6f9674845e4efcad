//! The state shared by all Redis connections of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::client::info::ClientInfo;
use super::commands::scan::Cursors;
use super::exec::forwarder::Forwarder;
use super::pubsub::notifier::Notifier;
use super::scripts::ScriptCache;
use super::slow_log::{Redact, SlowLog};
use crate::net::{ConnectionHandle, NodeContext};

pub struct Server {
    pub context: NodeContext,
    pub forwarder: Arc<Forwarder>,
    pub notifier: Arc<Notifier>,
    pub cursors: Arc<Cursors>,
    pub scripts: ScriptCache,
    pub slow_log: Arc<SlowLog>,
    clients: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    last_client_id: AtomicU64,
    commands: AtomicU64,
}

impl Server {
    pub fn new(
        context: NodeContext,
        forwarder: Arc<Forwarder>,
        notifier: Arc<Notifier>,
        redact: Redact,
    ) -> Self {
        Self {
            context,
            forwarder,
            notifier,
            cursors: Arc::default(),
            scripts: ScriptCache::default(),
            slow_log: Arc::new(SlowLog::new(redact)),
            clients: Mutex::default(),
            last_client_id: AtomicU64::new(0),
            commands: AtomicU64::new(0),
        }
    }

    /// Assigns an id to a new connection and adds it to the client list.
    pub fn register(&self, conn: ConnectionHandle) -> Arc<ClientInfo> {
        let id = self.last_client_id.fetch_add(1, Ordering::Relaxed) + 1;
        let info = Arc::new(ClientInfo::new(id, conn));
        self.clients.lock().insert(id, info.clone());
        info
    }

    /// Without those that were disconnected, and that the event loop has yet to remove.
    pub fn clients(&self) -> Vec<Arc<ClientInfo>> {
        let clients = self.clients.lock();
        let connected = clients.values().filter(|client| !client.conn.is_cut());
        connected.cloned().collect()
    }

    pub fn unregister(&self, id: u64) {
        self.clients.lock().remove(&id);
    }

    pub fn is_connected(&self, id: u64) -> bool {
        self.clients.lock().contains_key(&id)
    }

    pub fn count_commands(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    pub fn total_connections(&self) -> u64 {
        self.last_client_id.load(Ordering::Relaxed)
    }

    pub fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }
}
