//! Reads a running cluster's past: the snapshots and committed entries in its nodes' data
//! directories and log archives. Those are equal on all nodes, so each may come from any of them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::thread;
use std::time::Instant;

use super::RETRY_INTERVAL;
use super::memory_guard::{Guarded, MemoryGuard};
use crate::cli::commands::status;
use crate::cli::error::{Failure, warn};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::format::progress_bar;
use crate::client::{Clerk, NodeRequestError};
use crate::kv::Kv;
use crate::raft::{Entry, Index, NodeId};
use crate::replay::{History, Replay, ReplayError, Snapshot, Visit};
use crate::storage::{Identity, Received, UnixMs};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;
use crate::wire::replay::{Catalog, Request, What};

/// A node's data directory, or its log archive.
#[derive(Clone)]
struct Source {
    node: NodeId,
    address: String,
    is_archived: bool,
    /// The Unix time at which each snapshot was written, by its last index.
    snapshots: BTreeMap<Index, u64>,
}

pub(super) struct Past<'a> {
    clerk: &'a Clerk,
    interrupt: &'a Interrupt,
    /// The one that has answered last comes first.
    sources: RefCell<Vec<Source>>,
    /// The archives that were not asked yet. They may be slow, so they are the last resort.
    archives: RefCell<Vec<(NodeId, String)>>,
    /// Why nodes were left out.
    problems: RefCell<Vec<String>>,
    /// The last download, which a search by time and the replay after it both need.
    received: RefCell<Option<(Index, Received)>>,
    pub guard: MemoryGuard,
    identity: Identity,
    /// The last committed entry when the nodes were asked.
    pub last: Index,
}

impl<'a> Past<'a> {
    /// Asks all nodes, or only `wanted`, what they have.
    pub fn open(
        clerk: &'a Clerk,
        wanted: Option<NodeId>,
        interrupt: &'a Interrupt,
    ) -> Result<Self, Failure> {
        let mut past = Self {
            clerk,
            interrupt,
            sources: RefCell::default(),
            archives: RefCell::default(),
            problems: RefCell::default(),
            received: RefCell::default(),
            guard: MemoryGuard::new(),
            identity: Identity { cluster: String::new(), node: 0, machine: String::new() },
            last: 0,
        };
        for server in status::of_all(clerk)? {
            match server.result {
                Ok(status) if wanted.is_some_and(|wanted| wanted != status.id) => {}
                Ok(status) => {
                    if let Some(catalog) = past.add(status.id, &server.address, false)? {
                        let Catalog { cluster, machine, commit, .. } = catalog;
                        past.identity = Identity { cluster, node: 0, machine };
                        past.last = past.last.max(commit);
                        past.archives.get_mut().push((status.id, server.address));
                    }
                }
                Err(error) => past.note(format!("{}: {error}", server.address)),
            }
        }

        if past.sources.get_mut().is_empty() {
            let mut problems = past.problems();
            problems.extend(wanted.map(|id| format!("node {id} was to send it")));
            return Err(Failure::unavailable(format!(
                "no node has sent its log: {}",
                problems.join("; ")
            )));
        }
        Ok(past)
    }

    fn note(&self, problem: String) {
        self.problems.borrow_mut().push(problem);
    }

    /// Adds a source if it answers.
    fn add(
        &self,
        node: NodeId,
        address: &str,
        is_archived: bool,
    ) -> Result<Option<Catalog>, Failure> {
        let mut source =
            Source { node, address: address.into(), is_archived, snapshots: BTreeMap::new() };
        let answer = self.ask(&source, What::Catalog)?.and_then(decode::<Catalog>);
        let catalog = answer.map_err(|why| self.note(format!("node {node}: {why}"))).ok();
        if let Some(catalog) = &catalog {
            source.snapshots.extend(catalog.snapshots.iter().copied());
            self.sources.borrow_mut().push(source);
        }
        Ok(catalog)
    }

    /// Adds the log archives. Returns whether any had not been asked yet.
    fn add_archives(&self) -> Result<bool, Failure> {
        let archives = self.archives.take();
        for (node, address) in &archives {
            self.add(*node, address, true)?;
        }
        Ok(!archives.is_empty())
    }

    /// The inner error concerns only this source.
    fn ask(&self, source: &Source, what: What) -> Result<Result<Answer, String>, Failure> {
        let request = Request { is_archived: source.is_archived, what };
        let ask = Ask::Replay(codec::to_bytes(&request));
        self.interrupt.check()?;
        Ok(match self.clerk.ask_server(&source.address, &ask) {
            Err(NodeRequestError::Denied(why)) => {
                return Err(Failure::no(format!("only an administrator may read the log: {why}")));
            }
            Err(error) => Err(error.to_string()),
            Ok(Answer::Invalid(why)) => Err(why),
            Ok(Answer::Busy) => Err("it is busy or behind".into()),
            Ok(answer) => Ok(answer),
        })
    }

    /// Asks the sources that `may_have` something until one has it. `None` once all lack it, or if
    /// some lack it and the others do not answer in time.
    fn find<T>(
        &self,
        what: What,
        may_add_archives: bool,
        may_have: impl Fn(&Source) -> bool,
        read: impl Fn(Answer) -> Result<Option<T>, String>,
    ) -> Result<Option<T>, Failure> {
        let deadline = Instant::now() + self.clerk.options().deadline;
        loop {
            let mut failures = Vec::new();
            let mut is_lacking = false;
            let sources = self.sources.borrow().clone();
            for (place, source) in sources.iter().enumerate().filter(|(_, source)| may_have(source))
            {
                match self.ask(source, what)?.and_then(&read) {
                    Ok(Some(found)) => {
                        self.sources.borrow_mut()[..=place].rotate_right(1);
                        return Ok(Some(found));
                    }
                    Ok(None) => is_lacking = true,
                    Err(why) => failures.push(format!("node {}: {why}", source.node)),
                }
            }

            if may_add_archives && self.add_archives()? {
                continue;
            }
            let is_overdue = Instant::now() >= deadline;
            if failures.is_empty() || (is_lacking && is_overdue) {
                self.problems.borrow_mut().extend(failures);
                return Ok(None);
            }
            if is_overdue {
                return Err(Failure::unavailable(format!(
                    "the log cannot be read: {}",
                    failures.join("; ")
                )));
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Fetches one chunk of committed entries that begins at `from`. Returns `None` if no log or
    /// archive has that entry, in which case a replay cannot continue.
    fn chunk(&self, from: Index) -> Result<Option<Vec<Entry>>, Failure> {
        self.find(What::Entries { from }, true, |_| true, entries)
    }

    /// As [`chunk`](Self::chunk), from either the archives or the nodes' logs.
    fn chunk_in(&self, is_archived: bool, from: Index) -> Result<Option<Vec<Entry>>, Failure> {
        self.find(
            What::Entries { from },
            false,
            |source| source.is_archived == is_archived,
            entries,
        )
    }

    fn bases_in(&self, is_archived: bool) -> BTreeSet<Index> {
        let sources = self.sources.borrow();
        let own = sources.iter().filter(|source| source.is_archived == is_archived);
        own.flat_map(|source| source.snapshots.keys().copied()).collect()
    }

    /// The oldest base that the nodes' logs continue. The next compaction may remove it.
    pub fn oldest_in_logs(&self) -> Result<Option<Index>, Failure> {
        for base in [0].into_iter().chain(self.bases_in(false)) {
            if base >= self.last || self.chunk_in(false, base + 1)?.is_some() {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    /// How far towards `last` the archives alone can replay from before the entry `first`. All
    /// those entries are read, because an archive can have gaps.
    pub fn archived_until(&self, first: Index, last: Index) -> Result<Index, Failure> {
        self.add_archives()?;
        let Some(mut end) = self.bases_in(true).range(..first).next_back().copied() else {
            return Ok(0);
        };
        while end < last
            && let Some(entries) = self.chunk_in(true, end + 1)?
        {
            end += entries.len() as Index;
        }
        Ok(end)
    }

    /// A committed entry; `None` if no log or archive has it.
    pub fn entry(&self, index: Index) -> Result<Option<Entry>, Failure> {
        Ok(self.chunk(index)?.and_then(|entries| entries.into_iter().next()))
    }

    /// Downloads a snapshot. Its files differ between nodes, so all of one comes from one source.
    fn download(&self, index: Index) -> Result<Received, Failure> {
        let mut sources = self.sources.borrow().clone();
        sources.retain(|source| source.snapshots.contains_key(&index));
        let bar = progress_bar("copying [{bar:24}] {bytes} of {total_bytes}, {eta} left");
        let mut result =
            Err(Failure::unavailable(format!("no node has a snapshot up to entry {index}")));
        for chosen in sources.iter().map(|source| (source.node, source.is_archived)) {
            let piece = |answer| match answer {
                Answer::Piece { bytes, length } => {
                    bar.set_length(length);
                    Ok(Some(bytes))
                }
                _ => Err(UNEXPECTED.into()),
            };
            result = Received::gather(|offset| {
                bar.set_position(offset);
                let is_chosen = |source: &Source| (source.node, source.is_archived) == chosen;
                let bytes = self.find(What::Snapshot { index, offset }, true, is_chosen, piece)?;
                Ok::<_, Failure>(bytes.filter(|bytes| !bytes.is_empty()))
            });
            if matches!(result, Ok(_) | Err(Failure::Interrupted)) {
                break;
            }
        }
        result
    }

    /// The node that has sent the last part.
    pub fn last_node(&self) -> NodeId {
        self.sources.borrow()[0].node
    }

    /// The last base that was written before this time, by its node's clock.
    pub fn base_written_before(&self, time: UnixMs) -> Result<Index, Failure> {
        self.add_archives()?;
        let sources = self.sources.borrow();
        let all = sources.iter().flat_map(|source| &source.snapshots);
        Ok(all.filter(|(_, written)| **written < time.0).map(|(base, _)| *base).max().unwrap_or(0))
    }

    /// The first base from `index` on that the log continues.
    pub fn base_from(&self, index: Index) -> Result<Option<Index>, Failure> {
        self.add_archives()?;
        for base in self.bases().into_iter().filter(|base| *base >= index) {
            if base >= self.last || self.chunk(base + 1)?.is_some() {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    /// The newest base up to the entry `last`, if the log continues it.
    pub fn base_for(&self, last: Index) -> Result<Option<Index>, Failure> {
        // Asking for entries may add the archives, and so a later base.
        let newest = || self.bases().into_iter().rfind(|base| *base <= last).unwrap_or(0);
        while let base = newest()
            && base != last
            && self.chunk(base + 1)?.is_none()
        {
            if newest() == base {
                return Ok(None);
            }
        }
        Ok(Some(newest()))
    }

    /// Begins a replay that is to reach the entry `last`.
    pub fn replay_towards(&self, last: Index) -> Result<Replay<'_, Self, Kv>, Failure> {
        let empty = Kv::of_identity(&self.identity.machine).ok_or_else(|| {
            Failure::Input(format!(
                "this kvcli cannot execute the log of {:?}: see docs/operate/embedded.md",
                self.identity.machine
            ))
        })?;

        // A snapshot is large, so first find out whether the log continues it.
        if self.base_for(last)?.is_none() {
            return Err(self.gone(last + 1)?);
        }

        let replay =
            Replay::start(self, empty, last, u32::MAX).map_err(|error| self.explain(error))?;
        for error in &replay.skipped {
            if matches!(error, Failure::Interrupted) {
                return Err(Failure::Interrupted);
            }
            warn(&format!("a snapshot is skipped: {error}"));
        }
        // The downloaded snapshot is deleted, because an undo may save its keys in `TMPDIR` too.
        self.received.take();
        Ok(replay)
    }

    pub fn explain(&self, error: ReplayError<Failure>) -> Failure {
        let (what, why) = match error {
            ReplayError::Source(failure) => return failure,
            ReplayError::Missing(index) => return self.gone(index).unwrap_or_else(|other| other),
            ReplayError::Snapshot(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                return self.guard.exceeded();
            }
            ReplayError::Snapshot(error) => ("a snapshot".into(), error.to_string()),
            ReplayError::Entry(index, why) => (format!("entry {index}"), why),
        };
        Failure::no(format!(
            "{what} cannot be replayed: {why}. Use the kvcli of the nodes' release"
        ))
    }

    /// The failure for a missing entry, which says what is left.
    pub fn gone(&self, index: Index) -> Result<Failure, Failure> {
        let left = match self.base_from(index)? {
            Some(base) => format!("The next point that is left is before entry {}", base + 1),
            None => "No later point is left either".into(),
        };
        let mut message = format!(
            "that point is gone, so nothing was changed: the cluster's logs and archives do not \
             reach it. {left}. For an earlier one, restore keys from a backup. Before a restore \
             or a recovery, the cluster had another archive, which kvnode backup can still read. \
             To finish an interrupted undo, repeat it in the directory with its undo-*.backup"
        );
        let problems = self.problems();
        if !problems.is_empty() {
            message += &format!(". Repeat this when all nodes answer ({})", problems.join("; "));
        }
        Ok(Failure::no(message))
    }

    /// Why a listing may be incomplete.
    pub fn problems(&self) -> Vec<String> {
        self.problems.borrow().clone()
    }
}

impl History for Past<'_> {
    type Error = Failure;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn bases(&self) -> Vec<Index> {
        let sources = self.sources.borrow();
        let all = sources.iter().flat_map(|source| source.snapshots.keys().copied());
        Vec::from_iter(BTreeSet::from_iter(all.chain([0])))
    }

    fn snapshot(&self, base: Index) -> Result<Option<Snapshot>, Failure> {
        if base == 0 {
            return Ok(None);
        }
        let kept = self.received.take().filter(|(index, _)| *index == base);
        let received = kept.map_or_else(|| self.download(base), |(_, kept)| Ok(kept))?;
        let (_, reader) = received.open()?;
        self.received.replace(Some((base, received)));
        let meta = reader.info().meta.clone();
        Ok(Some(Snapshot { meta, state: Box::new(Guarded(reader, self.guard)) }))
    }

    fn entries(&self, mut after: Index, visit: Visit<'_>) -> Result<(), Failure> {
        let bar = progress_bar("reading [{bar:24}] {pos} of {len} entries, {eta} left");
        bar.set_length(self.last.saturating_sub(after));
        while after < self.last {
            let Some(entries) = self.chunk(after + 1)? else {
                after = self.base_from(after + 1)?.unwrap_or(self.last);
                continue;
            };
            for entry in entries.iter().take_while(|entry| entry.id.index <= self.last) {
                self.interrupt.check()?;
                // Reading the resident memory takes longer than most entries.
                if entry.id.index.is_multiple_of(64) || entry.weight() > 64 << 10 {
                    self.guard.check()?;
                }
                if visit(entry).is_break() {
                    return Ok(());
                }
                after = entry.id.index;
                bar.inc(1);
            }
        }
        Ok(())
    }
}

const UNEXPECTED: &str = "its answer is of another kind";

fn entries(answer: Answer) -> Result<Option<Vec<Entry>>, String> {
    decode(answer).map(|all: Vec<Entry>| (!all.is_empty()).then_some(all))
}

fn decode<T: serde::de::DeserializeOwned>(answer: Answer) -> Result<T, String> {
    match answer {
        Answer::Reply(reply) => codec::decode(&reply).map_err(|error| error.to_string()),
        _ => Err(UNEXPECTED.into()),
    }
}

#[cfg(test)]
mod tests;
