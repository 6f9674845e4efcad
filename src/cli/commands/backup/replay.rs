//! Replays a running cluster's [past](super::past) in this process, and saves a moment of it.

use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use super::BackupFile;
use super::past::Past;
use crate::cli::error::{Failure, exit};
use crate::cli::output::format::{progress_bar, size};
use crate::kv::Kv;
use crate::kv::describe::{self, LogContext};
use crate::machine::{At, StateMachine};
use crate::memory::process::{free_bytes, resident_bytes};
use crate::raft::{
    Configuration, Entry, EntryId, Index, LoggedConfiguration, Payload, SnapshotMeta,
};
use crate::storage::time_search::{Place, Point, Search};
use crate::storage::{UnixMs, write_backup};

/// The first entry to leave out of a backup.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Before {
    Index(Index),
    Time(u64),
}

/// Ends a replay before it takes the memory of others, such as the node in whose pod it runs.
#[derive(Clone, Copy)]
pub(super) struct MemoryGuard {
    /// The most resident bytes of this process.
    limit: u64,
}

impl MemoryGuard {
    pub fn new() -> Self {
        let free = free_bytes().zip(resident_bytes());
        Self { limit: free.map_or(u64::MAX, |(free, resident)| resident + free / 4 * 3) }
    }

    pub fn check(self) -> Result<(), Failure> {
        match resident_bytes() {
            Some(resident) if resident > self.limit => Err(self.exceeded()),
            _ => Ok(()),
        }
    }

    fn exceeded(self) -> Failure {
        let message = format!(
            "nothing was changed: the replay needs as much memory as the store had, and only {} are \
             to spare here. Run kvcli on a machine with more",
            size(self.limit)
        );
        Failure::Unfinished { message, code: exit::NO }
    }
}

struct Guarded<R>(R, MemoryGuard);

impl<R: Read> Read for Guarded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.check().map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.0.read(buffer)
    }
}

/// The state after some entry.
pub(super) struct Replay {
    pub store: Kv,
    meta: SnapshotMeta,
    guard: MemoryGuard,
}

impl Replay {
    /// Loads the state after the entry `base`.
    pub fn start(past: &mut Past, base: Index, guard: MemoryGuard) -> Result<Self, Failure> {
        let mut store = past.empty_store()?;
        // A snapshot must name a voter. The log does so soon, and a restore replaces them anyway.
        let configuration =
            LoggedConfiguration::founding(Configuration::founding([(1, String::new())]));
        let mut meta = SnapshotMeta { last: EntryId::ZERO, time_ms: 0, configuration };
        if let Some(snapshot) = past.snapshot(base)? {
            meta = snapshot.info().meta.clone();
            store = store.restore(&mut Guarded(snapshot, guard)).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::OutOfMemory => guard.exceeded(),
                    _ => {
                        unreadable(&format!("the snapshot up to entry {base}"), &error.to_string())
                    }
                }
            })?;
        }
        store.take_deletions();
        Ok(Self { store, meta, guard })
    }

    pub fn index(&self) -> Index {
        self.meta.last.index
    }

    /// Applies the entries up to `last`, and calls `visit` after each. Returns false at a gap.
    pub fn run(
        &mut self,
        past: &mut Past,
        last: Index,
        mut visit: impl FnMut(&Entry, &mut Kv) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<bool, Failure> {
        let gate = self.store.gate();
        each_entry(past, self.index(), last, |entry| {
            if let Payload::Command(command) = &entry.payload {
                gate(command)
                    .map_err(|why| unreadable(&format!("entry {}", entry.id.index), &why))?;
                self.store.apply(At { index: entry.id.index, time_ms: entry.time_ms }, command);
            }
            // Reading the resident memory takes longer than most entries.
            if entry.id.index.is_multiple_of(64) || entry.weight() > 64 << 10 {
                self.guard.check()?;
            }
            self.meta.extend_to(entry);
            visit(entry, &mut self.store)
        })
    }
}

fn unreadable(what: &str, why: &str) -> Failure {
    let message = format!("{what} cannot be replayed: {why}. Use the kvcli of the nodes' release");
    Failure::Unfinished { message, code: exit::NO }
}

/// Visits the entries after `index` up to `last`. Returns false at a gap.
fn each_entry(
    past: &mut Past,
    mut index: Index,
    last: Index,
    mut visit: impl FnMut(&Entry) -> Result<ControlFlow<()>, Failure>,
) -> Result<bool, Failure> {
    let bar = progress_bar("reading [{bar:24}] {pos} of {len} entries, {eta} left")
        .with_finish(indicatif::ProgressFinish::AndClear);
    bar.set_length(last.saturating_sub(index));
    while index < last {
        let Some(entries) = past.entries(index + 1)? else {
            return Ok(false);
        };
        for entry in entries.iter().take_while(|entry| entry.id.index <= last) {
            if past.interrupt.is_set() {
                return Err(Failure::Interrupted);
            }
            if visit(entry)?.is_break() {
                return Ok(true);
            }
            index = entry.id.index;
            bar.inc(1);
        }
    }
    Ok(true)
}

/// Writes the state before a point to a new file or a pipe. A failure leaves no file.
pub(super) fn save(past: &mut Past, file: &Path, before: Before) -> Result<BackupFile, Failure> {
    let index = match before {
        Before::Index(index) => index,
        Before::Time(unix_ms) => first_at(past, UnixMs(unix_ms))?,
    };
    // A mistyped index must not include the entry that it was meant to leave out.
    if !(2..=past.last + 1).contains(&index) {
        return Err(Failure::Input(format!(
            "--before-index can be 2 to {}. Give a log index, as kvcli undo and the audit log show \
             it, not a revision",
            past.last + 1
        )));
    }

    let base = past.base_for(index - 1)?;
    let mut replay = Replay::start(past, base, MemoryGuard::new())?;
    let is_whole = replay.run(past, index - 1, |_, store| {
        store.take_deletions();
        Ok(ControlFlow::Continue(()))
    })?;
    if !is_whole {
        return Err(past.gone(replay.index() + 1)?);
    }

    let Replay { store, meta, .. } = replay;
    let info =
        write_backup(file, &past.identity, meta, |out| Kv::write_snapshot(&store.snapshot(), out))?;
    Ok(BackupFile {
        file: file.display().to_string(),
        revision: index - 1 + store.index_offset(),
        bytes: info.bytes,
        node: past.last_node(),
    })
}

/// The first entry at or after `time`, by the cluster's clock. Reads on to the end of the log,
/// because a later entry may show that the clock was wrong.
fn first_at(past: &mut Past, time: UnixMs) -> Result<Index, Failure> {
    past.add_archives()?;
    let earlier = past.bases().into_iter().rfind(|(_, written)| *written < time);
    let base = earlier.map_or(0, |(base, _)| base);
    let mut next = past.base_after(base.checked_sub(1))?;
    let mut search = Search::new(time, next.map_or(0, |base| base + 1));

    while let Some(base) = next {
        let mut context = LogContext::default();
        if let Some(mut snapshot) = past.snapshot(base)? {
            let at = At { index: base, time_ms: snapshot.info().meta.time_ms };
            context =
                LogContext::of(&mut snapshot, past.empty_store()?.limits()).map_err(|error| {
                    unreadable(&format!("the snapshot up to entry {base}"), &error.to_string())
                })?;
            if let Some(unix_ms) = context.unix_ms(at) {
                search.add(Point { index: base, time: UnixMs(unix_ms), cluster_ms: at.time_ms });
            }
        }

        let mut index = base;
        let is_whole = each_entry(past, base, past.last, |entry| {
            index = entry.id.index;
            let mut sent_ms = None;
            if let Payload::Command(command) = &entry.payload {
                context.follow(index, command);
                sent_ms = describe::sent_ms(command);
            }
            let cluster_ms = entry.time_ms;
            match context.unix_ms(At { index, time_ms: cluster_ms }) {
                Some(unix_ms) => {
                    search.add(Point { index, time: UnixMs::near(unix_ms, sent_ms), cluster_ms })
                }
                None => search.add_undated(index, matches!(entry.payload, Payload::Command(_))),
            }
            Ok(ControlFlow::Continue(()))
        })?;
        next = if is_whole { None } else { past.base_after(Some(index))? };
    }

    let problem = match search.place() {
        Place::Entry(index) => return Ok(index),
        Place::AfterEnd(last) => {
            format!(
                "the last entry is from {}. To save the present, leave out --before-time",
                last.time
            )
        }
        Place::Ambiguous(indexes) => {
            format!(
                "the cluster's clock passed that time more than once. Give one of {indexes:?} as --before-index"
            )
        }
        Place::BeforeStart | Place::Unknown(_) => {
            let first = search
                .first
                .map(|first| format!(" The entries that were read begin at {}.", first.time));
            format!(
                "no log or archive has that time.{} Restore keys from a backup",
                first.unwrap_or_default()
            )
        }
    };
    Err(Failure::Unfinished {
        message: format!("the state at {time} was not saved: {problem}"),
        code: exit::NO,
    })
}
