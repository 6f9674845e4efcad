//! The state shared by all Redis connections of a node.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::accounting::Records;
use super::client::coordinator::Coordinator;
use super::client::info::ClientInfo;
use super::client::listing::id_base;
use super::client::monitor::Monitors;
use super::client::pause::Pause;
use super::connection::word_budget::WordBudget;
use super::cursors::Cursors;
use super::outage::OutageErrors;
use super::pubsub::notifier::Notifier;
use super::pubsub::tracked_keys::TrackedKeys;
use super::router::Router;
use super::saves::Saves;
use super::upkeep::Upkeep;
use super::waits::Waits;
use crate::frontend::Frontend;
use crate::memory::Purpose;
use crate::net::{ConnectionHandle, NodeContext};

pub struct Server {
    pub context: NodeContext,
    pub frontend: Arc<Frontend>,
    pub notifier: Arc<Notifier>,
    pub router: Arc<Router>,
    pub records: Arc<Records>,
    pub outage_errors: OutageErrors,
    pub cursors: Cursors,
    /// The encoding thresholds that `CONFIG SET` has stored, by name.
    pub thresholds: Mutex<BTreeMap<&'static str, i64>>,
    pub coordinator: Coordinator,
    pub monitors: Arc<Monitors>,
    pub pause: Pause,
    pub word_budget: Arc<WordBudget>,
    pub tracked_keys: Arc<TrackedKeys>,
    id_base: OnceLock<u64>,
    /// The `/proc` directory of the first event loop, which registers all clients.
    pub main_thread: OnceLock<PathBuf>,
    pub saves: Saves,
    pub waits: Waits,
    pub upkeep: Upkeep,
    /// Whether clients may look up addresses with `SENTINEL` before they log in.
    pub has_open_sentinel: bool,
    /// See [`Options::has_actual_role`](super::Options::has_actual_role).
    pub has_actual_role: bool,
    clients: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    last_client_id: AtomicU64,
}

impl Server {
    pub fn new(frontend: Arc<Frontend>, notifier: Arc<Notifier>, records: Records) -> Self {
        let records = Arc::new(records);
        let router = Router::new(&frontend, records.clone());
        let pool = |purpose| frontend.forwarder.pool(purpose);
        Self {
            word_budget: Arc::new(WordBudget::new(pool(Purpose::RedisCommands))),
            tracked_keys: Arc::new(TrackedKeys::new(pool(Purpose::RedisTrackedKeys))),
            context: frontend.context.clone(),
            frontend,
            notifier,
            router: Arc::new(router),
            records,
            outage_errors: OutageErrors::default(),
            cursors: Cursors::default(),
            thresholds: Mutex::default(),
            saves: Saves::default(),
            waits: Waits::default(),
            upkeep: Upkeep::default(),
            has_open_sentinel: false,
            has_actual_role: false,
            coordinator: Coordinator::default(),
            monitors: Arc::default(),
            pause: Pause::default(),
            id_base: OnceLock::new(),
            main_thread: OnceLock::new(),
            clients: Mutex::default(),
            last_client_id: AtomicU64::new(0),
        }
    }

    /// Assigns an id to a new connection and adds it to the client list.
    pub fn register(&self, conn: ConnectionHandle) -> Arc<ClientInfo> {
        self.main_thread.get_or_init(|| fs::canonicalize("/proc/thread-self").unwrap_or_default());
        let base = self.id_base.get_or_init(|| id_base(self.context.api.status().id));
        let id = base + self.last_client_id.fetch_add(1, Ordering::Relaxed) + 1;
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

    pub fn client(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.clients.lock().get(&id).cloned()
    }

    pub fn unregister(&self, id: u64) {
        self.clients.lock().remove(&id);
    }

    pub fn is_connected(&self, id: u64) -> bool {
        self.clients.lock().contains_key(&id)
    }

    pub fn stop(&self) {
        self.notifier.stop();
        self.frontend.stop();
        self.router.stop();
    }
}
