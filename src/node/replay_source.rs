//! Sends snapshots and committed entries to a client that replays them, as `kvcli undo` does.
//!
//! The node builds no second state, and holds one chunk for each request. It takes no snapshot
//! either, which could delete the one that the client needs. Each request has its own thread,
//! because the archive may be on a network file system that hangs.

use std::sync::Arc;

use super::auth::confirmation::Stale;
use super::outcome::AnswerCallback;
use super::runtime::sync::Mutex;
use super::shared::Shared;
use crate::machine::StateMachine;
use crate::raft::{Entry, Index, Raft};
use crate::storage::{OldEntries, SnapshotInfo};
use crate::wire::client::Answer;
use crate::wire::codec;
use crate::wire::replay::{Catalog, Request, What};

const CHUNK_BYTES: usize = 4 << 20;
/// How many requests run at a time: for the data directory, and again for the archive.
const MAX_RUNNING: usize = 4;

#[derive(Default)]
pub(super) struct ReplaySource {
    /// Remembers where the last read ended, which is usually where the next begins.
    log: Mutex<Option<OldEntries>>,
    /// Each running request holds a clone: the first for the data directory.
    running: [Arc<()>; 2],
    #[cfg(feature = "cli")]
    pub open_archive: std::sync::OnceLock<archived::Open>,
}

pub(super) fn serve<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    request: &[u8],
    respond: AnswerCallback,
) {
    let request: Request = match codec::decode(request) {
        Ok(request) => request,
        Err(error) => {
            return respond(Answer::Invalid(format!("this node cannot read the request: {error}")));
        }
    };
    // The snapshots of a diverged replica must not become backups.
    if shared.replica().is_abandoned() {
        return respond(Answer::Invalid(Stale::Stopping.refusal()));
    }
    let running = shared.replay_source.running[usize::from(request.is_archived)].clone();
    if Arc::strong_count(&running) > MAX_RUNNING + 1 {
        return respond(Answer::Busy);
    }

    let shared = shared.clone();
    // If the thread cannot start, the request times out.
    let _ = std::thread::Builder::new().name("replay".into()).spawn(move || {
        let answer = match request.is_archived {
            #[cfg(feature = "cli")]
            true => archived::answer(&shared, request.what),
            _ => answer(&shared, request.what),
        };
        drop((running, shared));
        respond(answer.unwrap_or_else(Answer::Invalid));
    });
}

fn answer<S: StateMachine>(shared: &Shared<S>, what: What) -> Result<Answer, String> {
    let snapshots = &shared.files.snapshots;
    match what {
        What::Catalog => Ok(catalog(shared, &snapshots.list())),
        What::Snapshot { index, offset } => {
            let chunk = snapshots.lend(index, offset, CHUNK_BYTES);
            let (bytes, length) = chunk.map_err(|error| error.to_string())?;
            Ok(Answer::Piece { bytes, length })
        }
        What::Entries { from } => {
            let last = shared.with_raft(Raft::durable_commit);
            let Some(last) = last.filter(|last| last.index >= from) else {
                return Ok(Answer::Busy);
            };
            let mut log = shared.replay_source.log.lock();
            let log = log.get_or_insert_with(|| shared.files.old_entries.lock().another());
            Ok(consecutive(from, log.read_committed(from, last, CHUNK_BYTES)?))
        }
    }
}

fn catalog<'a, S: StateMachine>(
    shared: &Shared<S>,
    snapshots: impl IntoIterator<Item = &'a SnapshotInfo>,
) -> Answer {
    let snapshots = snapshots.into_iter().map(|info| (info.meta.last.index, info.created_ms));
    Answer::Reply(codec::to_bytes(&Catalog {
        cluster: shared.config.cluster.clone(),
        machine: shared.identity.clone(),
        commit: shared.with_raft(Raft::commit),
        snapshots: snapshots.collect(),
    }))
}

/// The reply with those of the entries that follow `from` without a gap.
fn consecutive(from: Index, entries: Vec<Entry>) -> Answer {
    let entries =
        entries.into_iter().zip(from..).take_while(|(entry, index)| entry.id.index == *index);
    Answer::Reply(codec::to_bytes(&Vec::from_iter(entries.map(|(entry, _)| entry))))
}

#[cfg(feature = "cli")]
mod archived {
    use std::ops::ControlFlow;
    use std::path::Path;

    use super::{Answer, CHUNK_BYTES, Shared, StateMachine, What, catalog, consecutive};
    use crate::node::Handle;
    use crate::storage::archive::Archive;

    /// Opens the log archive of a data directory, if it has one.
    pub type Open = fn(&Path) -> Option<Archive>;

    impl<S: StateMachine> Handle<S> {
        /// Lets clients replay the log archive too, whose layout only `kvnode` knows.
        pub(crate) fn serve_archive(&self, open: Open) {
            self.shared.replay_source.open_archive.get_or_init(|| open);
        }
    }

    pub fn answer<S: StateMachine>(shared: &Shared<S>, what: What) -> Result<Answer, String> {
        let open = shared.replay_source.open_archive.get();
        let archive = open.and_then(|open| open(&shared.config.data)).unwrap_or_default();
        match what {
            What::Catalog => Ok(catalog(shared, archive.bases().iter().map(|base| &base.info))),
            What::Snapshot { index, offset } => {
                let base = archive.bases().iter().find(|base| base.index() == index);
                let base = base.ok_or("the backup has been deleted")?;
                let bytes =
                    base.read_chunk(offset, CHUNK_BYTES).map_err(|error| error.to_string())?;
                Ok(Answer::Piece { bytes: bytes.into(), length: base.info.bytes })
            }
            What::Entries { from } => {
                let mut entries = Vec::new();
                let mut bytes = 0;
                archive.for_each(from, |entry| {
                    bytes += entry.weight();
                    // The first entry is sent whatever its size, or the client could never get past
                    // a large one.
                    if bytes > CHUNK_BYTES && !entries.is_empty() {
                        return ControlFlow::Break(());
                    }
                    entries.push(entry.clone());
                    ControlFlow::Continue(())
                });
                Ok(consecutive(from, entries))
            }
        }
    }
}
