//! Undoes deletions on a node in memory, through a transport that can write, fail or hide the log
//! between two requests.

mod model;
mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::super::args::UndoArgs;
use super::Undo;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::client::{Answered, CallError, Clerk, Options, Stop, Transport, transaction};
use crate::kv::redis::rdb::Fingerprint;
use crate::kv::{Expiry, Kv, Limits, Step};
use crate::machine::StateMachine;
use crate::raft::{Entry, Index};
use crate::testkit::{Cluster, HookedDisk};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;
use crate::wire::replay::{Catalog, Request, What};

/// A database and a key.
type Name = (u8, String);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ends {
    Never,
    WithTtl,
    WithLease,
}

type Keys = BTreeMap<Name, (Fingerprint, Ends)>;

/// Runs before each request of an undo. If it returns false, the request fails.
type Hook = Box<dyn FnMut(&Ask) -> bool + Send>;

struct Link {
    node: Arc<dyn Transport>,
    hook: Mutex<Hook>,
    compacted: Arc<AtomicU64>,
}

impl Transport for Link {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        if !self.hook.lock()(ask) {
            return Ok(Answer::Invalid("interrupted".into()).into());
        }
        let mut answered = self.node.call(server, ask, known, timeout, stop)?;
        if let (Ask::Replay(request), Answer::Reply(reply)) = (ask, &mut answered.answer) {
            let compacted = self.compacted.load(Ordering::SeqCst);
            match codec::decode::<Request>(request).unwrap().what {
                What::Entries { from } if from <= compacted => {
                    *reply = codec::to_bytes(&Vec::<Entry>::new());
                }
                What::Catalog => {
                    let mut catalog: Catalog = codec::decode(reply).unwrap();
                    catalog.snapshots.retain(|(index, _)| *index >= compacted);
                    *reply = codec::to_bytes(&catalog);
                }
                _ => {}
            }
        }
        Ok(answered)
    }
}

fn wall_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().cast_unsigned()
}

/// A node, and the directory in which undos run.
#[derive(Clone)]
struct Site {
    cluster: Arc<Cluster<Kv>>,
    clerk: Arc<Clerk>,
    directory: Arc<TempDir>,
    /// The log is hidden up to this entry.
    compacted: Arc<AtomicU64>,
}

impl Site {
    fn new() -> Self {
        // A node takes the wall clock from its disk.
        let disk = |_, disk| Arc::new(HookedDisk::with_clock(disk, wall_ms)) as _;
        let cluster = Arc::new(Cluster::start_on(1, || Kv::new(Limits::default()), |_| {}, disk));
        let (clerk, directory) = (cluster.clerk().into(), TempDir::new().unwrap().into());
        Self { cluster, clerk, directory, compacted: Arc::default() }
    }

    /// Runs commands, separated by `;`, in one entry. Returns its index.
    fn redis(&self, database: u8, commands: &str) -> Index {
        let words = |line: &str| line.split(' ').map(|word| word.to_string().into()).collect();
        let job = transaction(database, commands.split(';').map(words));
        let (replies, index) = self.clerk.redis_with_revisions(vec![job]).unwrap().remove(0);
        replies.unwrap_or_else(|error| panic!("{commands:.80}: {error}"));
        index
    }

    /// Runs one step of the deletion of a prefix that ends with `/`. Returns its index.
    fn delete(&self, prefix: &str) -> Index {
        let (start, end) = (prefix.to_string().into(), Bytes::from(prefix.replace('/', "0")));
        let step = Step::DeleteRange { start, end: Some(end) };
        self.clerk.txn().step(step).commit().unwrap().revision
    }

    fn keys(&self) -> Keys {
        let snapshot = self.cluster.node(1).with_machine(Kv::snapshot);
        let records = snapshot.records(0).map(|record| {
            let ends = match record.expiry {
                Expiry::Never => Ends::Never,
                Expiry::In(_) => Ends::WithTtl,
                Expiry::Lease(_) => Ends::WithLease,
            };
            let name = (record.database, String::from_utf8(record.key.into()).unwrap());
            (name, (Fingerprint::of(&record.content), ends))
        });
        records.collect()
    }

    /// Hides the log so far, as if the node had taken two snapshots.
    fn compact(&self) {
        let last = self.redis(15, "set compacted v;del compacted");
        let server = &self.clerk.servers()[0];
        let index = self.cluster.wait_for("a snapshot", |_| {
            let _ = self.clerk.take_snapshot(server);
            Some(self.clerk.status_of(server).unwrap().snapshot_index)
                .filter(|index| *index >= last)
        });
        self.compacted.store(index, Ordering::SeqCst);
    }

    fn has_file(&self, id: Index, database: Option<u8>) -> bool {
        let database = database.map_or(String::new(), |number| format!("-db{number}"));
        let end = format!("-{id}{database}.backup");
        let mut files = std::fs::read_dir(self.directory.path()).unwrap();
        files.any(|file| file.unwrap().file_name().to_str().unwrap().ends_with(&end))
    }

    /// Returns the numbers of restored, equal, expired, leased and written keys, and the exit code.
    fn undo_with(
        &self,
        id: Index,
        database: Option<u8>,
        args: &UndoArgs,
        hook: impl FnMut(&Ask) -> bool + Send + 'static,
    ) -> Result<([u64; 5], u8), Failure> {
        let (node, compacted) = (self.cluster.transport(), self.compacted.clone());
        let link = Arc::new(Link { node, hook: Mutex::new(Box::new(hook)), compacted });
        let clerk = &self.cluster.clerk_over(link, [1], Options::default());
        let interrupt = &Interrupt::that_ends();
        let directories = [(); 2].map(|()| self.directory.path().into());
        let undone = Undo::new(clerk, id, database, args, directories, interrupt)?.run()?;
        let count = |name| undone.json()[name].as_u64().unwrap();
        Ok((["restored", "equal", "expired", "leased", "written"].map(count), undone.code()))
    }
}
