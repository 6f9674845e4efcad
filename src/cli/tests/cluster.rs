//! A cluster for tests of kvcli: one real store in memory, without a log and without a network.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::client::{Answered, CallError, Stop, Transport};
use crate::kv::{self, Command, Kv, Limits, Op, Query, Reply, Scan};
use crate::machine::{At, Events, StateMachine};
use crate::raft::{Index, RoleName};
use crate::wire::client::{Answer, Ask, Status, UnknownCause};
use crate::wire::codec;

/// The most keys on a page of a scan.
const PAGE: usize = 3;

/// How long a watch that waits does so without a look at whether it is to end.
const GLANCE: Duration = Duration::from_millis(5);

/// The client timeout in tests that wait for it to expire.
pub const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// What the server does instead of executing a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    Down,
    UnknownCause,
    Refusal,
    /// A write neither gets an answer nor times out.
    Hang,
}

/// One server.
pub struct StoreCluster {
    store: Mutex<Store>,
    /// The timeout for new clients. The default is too long for a busy machine to reach.
    pub timeout: Mutex<Duration>,
    /// Notified when something was executed.
    executed: Condvar,
    /// The last index applied, and the last index in the newest snapshot.
    pub applied: AtomicU64,
    pub snapshot: AtomicU64,
    /// How many more statuses say that a snapshot is being written.
    pub writing: AtomicU64,
    /// How many bytes of that snapshot are written, and how many more each status reports.
    pub written: [AtomicU64; 2],
    /// Whether snapshots cannot be written.
    pub disk_is_full: AtomicBool,
    /// How many more operations are executed before the trouble begins, and what the trouble is.
    trouble: Mutex<Option<(u64, Trouble)>>,
}

impl StoreCluster {
    pub fn put(&self, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            self.put_bytes(key.as_bytes(), value.as_bytes());
        }
    }

    pub fn put_bytes(&self, key: &[u8], value: &[u8]) {
        let [key, value] = [key, value].map(Bytes::copy_from_slice);
        let mut store = self.store.lock();
        let Reply::Opened(session) = store.apply(&Command::OpenSession) else {
            panic!("no session");
        };
        store.apply(&Command::Execute {
            session,
            seq: 1,
            lowest_unanswered: 1,
            op: Op::Put { key, value },
        });
        self.executed.notify_all();
    }

    /// All keys with their values.
    pub fn all(&self) -> BTreeMap<Bytes, Bytes> {
        let (mut all, mut rest) = (BTreeMap::new(), Some(Scan::all()));
        while let Some(scan) = rest.take() {
            let Reply::Page(page) = self.store.lock().query(&Query::Scan(scan.clone()).to_bytes())
            else {
                panic!("unexpected reply to a scan");
            };
            all.extend(page.items.into_iter().map(|item| (item.key, item.value)));
            rest = page.next.map(|start| Scan { start, ..scan });
        }
        all
    }

    /// Lets cluster time pass, and removes what has expired.
    pub fn pass(&self, time: Duration) {
        let mut store = self.store.lock();
        store.time_ms += time.as_millis() as u64;
        store.apply(&Command::Expire);
        while store.kv.due().is_some_and(|(due, _)| due <= store.time_ms) {
            store.apply(&Command::Expire);
        }
        self.executed.notify_all();
    }

    pub fn trouble_after(&self, operations: u64, trouble: Trouble) {
        *self.timeout.lock() = SHORT_TIMEOUT;
        *self.trouble.lock() = Some((operations, trouble));
    }

    fn trouble(&self) -> Option<Trouble> {
        match &mut *self.trouble.lock() {
            Some((0, trouble)) => Some(*trouble),
            Some((left, _)) => {
                *left -= 1;
                None
            }
            None => None,
        }
    }

    /// Answers a watch as soon as there is something to tell.
    fn watch(&self, question: &Bytes, timeout: Duration, stop: &Stop) -> Result<Reply, CallError> {
        let end = Instant::now() + timeout;
        let question = <kv::Events as Events<Reply>>::read(question).unwrap();
        let mut store = self.store.lock();
        loop {
            let events = store.kv.events();
            if let Some(reply) = events.answer(&question, None) {
                return Ok(reply);
            }
            if Instant::now() >= end {
                return Ok(events.nothing(&question));
            }
            if stop.is_set() {
                return Err(CallError::Lost("cancelled".into()));
            }
            self.executed.wait_for(&mut store, GLANCE);
        }
    }

    fn take_snapshot(&self) -> Answer {
        let (up_to, is_there) = (self.applied.load(SeqCst), self.is_there());
        Answer::Snapshot { up_to, is_there }
    }

    fn is_there(&self) -> bool {
        self.snapshot.load(SeqCst) >= self.applied.load(SeqCst)
    }

    fn status(&self) -> Status {
        let left = self.writing.load(SeqCst);
        self.writing.store(left.saturating_sub(1), SeqCst);
        if left == 1 && !self.disk_is_full.load(SeqCst) {
            self.snapshot.store(self.applied.load(SeqCst), SeqCst);
        }
        Status {
            id: 1,
            cluster: "test".into(),
            role: RoleName::Leader,
            term: 3,
            leader: Some(1),
            members: vec![(1, "one:1".into())],
            learners: Vec::new(),
            active: vec![1],
            commit: 9,
            applied: 9,
            last_index: 9,
            first_index: 1,
            log_bytes: 512,
            snapshot_index: self.snapshot.load(SeqCst),
            snapshot_bytes: 2048,
            snapshot_age_ms: 0,
            sending: Vec::new(),
            cluster_version: 1,
            max_version: 1,
            uptime_ms: 1000,
            gauges: vec![],
            snapshot_pending: left > 1,
            snapshot_written: self.written[0].fetch_add(self.written[1].load(SeqCst), SeqCst),
            stages: Vec::new(),
            disk: Default::default(),
            access: Default::default(),
        }
    }
}

impl Transport for StoreCluster {
    fn call(
        &self,
        _: &str,
        ask: &Ask,
        _: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        self.answer(ask, timeout, stop).map(Answered::from)
    }
}

impl StoreCluster {
    fn answer(&self, ask: &Ask, timeout: Duration, stop: &Stop) -> Result<Answer, CallError> {
        let reply = match ask {
            Ask::Status => return Ok(Answer::Status(Box::new(self.status()))),
            Ask::Transfer(_) => return Ok(Answer::Transferring),
            Ask::Snapshot => return Ok(self.take_snapshot()),
            Ask::Members
            | Ask::Change { .. }
            | Ask::Join(_)
            | Ask::Fetch { .. }
            | Ask::Replay(_) => {
                return Ok(Answer::Invalid("not here".into()));
            }
            Ask::Watch(question) => self.watch(question, timeout, stop)?,
            Ask::Submit(bytes) => {
                if let Err(reason) = self.store.lock().kv.gate()(bytes) {
                    return Ok(Answer::Invalid(reason));
                }
                let command = codec::decode(bytes).unwrap();
                let is_operation = matches!(command, Command::Execute { .. });
                match is_operation.then(|| self.trouble()).flatten() {
                    Some(Trouble::Down) => return Err(CallError::NotSent("refused".into())),
                    Some(Trouble::UnknownCause) => {
                        return Ok(Answer::Unknown(UnknownCause::Timeout));
                    }
                    Some(Trouble::Hang) => loop {
                        std::thread::park();
                    },
                    Some(Trouble::Refusal) => Reply::Refused("the value is too large".into()),
                    None => {
                        let reply = self.store.lock().apply(&command);
                        self.executed.notify_all();
                        reply
                    }
                }
            }
            Ask::Query(bytes) => match self.trouble() {
                Some(_) => return Err(CallError::NotSent("refused".into())),
                None => self.store.lock().query(bytes),
            },
        };
        Ok(Answer::Reply(codec::to_bytes(&reply)))
    }
}

/// The store, which executes commands one after the other.
struct Store {
    kv: Kv,
    index: Index,
    time_ms: u64,
}

impl Store {
    fn apply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let (index, time_ms) = (self.index, self.time_ms);
        self.kv.apply(At { index, time_ms }, &command.to_bytes())
    }

    fn query(&self, query: &Bytes) -> Reply {
        self.kv.query(self.time_ms, query)
    }
}

impl Default for StoreCluster {
    fn default() -> Self {
        let limits = Limits { max_scan_items: PAGE, ..Limits::default() };
        let mut store = Store { kv: Kv::new(limits), index: 0, time_ms: 0 };
        store.apply(&Command::Raise { cluster_version: store.kv.newest_level() });
        Self {
            store: Mutex::new(store),
            timeout: Mutex::new(Duration::from_secs(30)),
            executed: Condvar::new(),
            applied: AtomicU64::default(),
            snapshot: AtomicU64::default(),
            writing: AtomicU64::default(),
            written: Default::default(),
            disk_is_full: AtomicBool::default(),
            trouble: Mutex::default(),
        }
    }
}
