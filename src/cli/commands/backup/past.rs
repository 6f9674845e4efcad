//! Reads a running cluster's past: the snapshots and committed entries in its nodes' data
//! directories and log archives. Those are equal on all nodes, so each may come from any of them.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use super::{RETRY_INTERVAL, unavailable};
use crate::cli::commands::status;
use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::format::progress_bar;
use crate::client::{Clerk, NodeRequestError};
use crate::kv::{Kv, V10_OUTAGES};
use crate::raft::{Entry, Index, NodeId};
use crate::storage::{Identity, SnapshotReader, UnixMs, receive};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;
use crate::wire::replay::{Catalog, Request, What};

/// A node's data directory, or its log archive.
struct Source {
    node: NodeId,
    address: String,
    is_archived: bool,
    /// The Unix time at which each snapshot was written, by its last index.
    snapshots: BTreeMap<Index, u64>,
}

pub(super) struct Past<'a> {
    clerk: &'a Clerk,
    pub interrupt: &'a Interrupt,
    /// The one that has answered last comes first.
    sources: Vec<Source>,
    /// The archives that were not asked yet. They may be slow, so they are the last resort.
    archives: Vec<(NodeId, String)>,
    /// Why nodes were left out.
    problems: Vec<String>,
    pub identity: Identity,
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
            sources: Vec::new(),
            archives: Vec::new(),
            problems: Vec::new(),
            identity: Identity { cluster: String::new(), node: 0, machine: String::new() },
            last: 0,
        };
        for server in status::of_all(clerk)? {
            match server.result {
                Ok(status) if wanted.is_some_and(|wanted| wanted != status.id) => {}
                Ok(status) if status.max_version < V10_OUTAGES => {
                    past.problems.push(format!(
                        "node {} cannot send its log before it runs 0.10.0",
                        status.id
                    ));
                }
                Ok(status) => {
                    if past.add(status.id, &server.address, false)? {
                        past.archives.push((status.id, server.address));
                    }
                }
                Err(error) => past.problems.push(format!("{}: {error}", server.address)),
            }
        }

        if past.sources.is_empty() {
            past.problems.extend(wanted.map(|id| format!("node {id} was to send it")));
            return Err(unavailable(format!(
                "no node has sent its log: {}",
                past.problems.join("; ")
            )));
        }
        Ok(past)
    }

    /// Returns whether the node has answered.
    fn add(&mut self, node: NodeId, address: &str, is_archived: bool) -> Result<bool, Failure> {
        let mut source =
            Source { node, address: address.into(), is_archived, snapshots: BTreeMap::new() };
        let catalog: Catalog = match self.ask(&source, What::Catalog)?.and_then(decode) {
            Ok(catalog) => catalog,
            Err(why) => {
                self.problems.push(format!("node {node}: {why}"));
                return Ok(false);
            }
        };
        if !is_archived {
            self.last = self.last.max(catalog.commit);
        }
        self.identity = Identity { cluster: catalog.cluster, node: 0, machine: catalog.machine };
        source.snapshots.extend(catalog.snapshots);
        self.sources.push(source);
        Ok(true)
    }

    /// Adds the log archives. Returns whether that was left to do.
    pub fn add_archives(&mut self) -> Result<bool, Failure> {
        let archives = std::mem::take(&mut self.archives);
        for (node, address) in &archives {
            self.add(*node, address, true)?;
        }
        Ok(!archives.is_empty())
    }

    /// The inner error concerns only this source.
    fn ask(&self, source: &Source, what: What) -> Result<Result<Answer, String>, Failure> {
        let request = Request { is_archived: source.is_archived, what };
        let ask = Ask::Replay(codec::to_bytes(&request));
        if self.interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        Ok(match self.clerk.ask_server(&source.address, &ask) {
            Err(NodeRequestError::Denied(why)) => {
                let message = format!("only an administrator may read the log: {why}");
                return Err(Failure::Unfinished { message, code: exit::NO });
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
        &mut self,
        what: What,
        may_have: impl Fn(&Source) -> bool,
        read: impl Fn(Answer) -> Result<Option<T>, String>,
    ) -> Result<Option<T>, Failure> {
        let deadline = Instant::now() + self.clerk.options().deadline;
        loop {
            let mut failures = Vec::new();
            let mut is_lacking = false;
            for place in 0..self.sources.len() {
                let source = &self.sources[place];
                if !may_have(source) {
                    continue;
                }
                match self.ask(source, what)?.and_then(&read) {
                    Ok(Some(found)) => {
                        self.sources[..=place].rotate_right(1);
                        return Ok(Some(found));
                    }
                    Ok(None) => is_lacking = true,
                    Err(why) => failures.push(format!("node {}: {why}", source.node)),
                }
            }

            if self.add_archives()? {
                continue;
            }
            if failures.is_empty() || is_lacking && Instant::now() >= deadline {
                self.problems.extend(failures);
                return Ok(None);
            }
            if Instant::now() >= deadline {
                return Err(unavailable(format!(
                    "the log cannot be read: {}",
                    failures.join("; ")
                )));
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Fetches one chunk of committed entries that begins at `from`. Returns `None` if no log or
    /// archive has that entry, in which case a replay cannot continue.
    pub fn entries(&mut self, from: Index) -> Result<Option<Vec<Entry>>, Failure> {
        let read = |answer| decode(answer).map(|all: Vec<Entry>| (!all.is_empty()).then_some(all));
        self.find(What::Entries { from }, |_| true, read)
    }

    /// The indexes from which a replay may begin, ascending. 0 stands for the empty state.
    pub fn bases(&self) -> BTreeMap<Index, UnixMs> {
        let snapshots = self.sources.iter().flat_map(|source| &source.snapshots);
        let snapshots = snapshots.map(|(index, created_ms)| (*index, UnixMs(*created_ms)));
        snapshots.chain([(0, UnixMs(0))]).collect()
    }

    /// Downloads a snapshot; `None` for the empty state. Its files differ between nodes, so all of
    /// one comes from one source.
    pub fn snapshot(&mut self, index: Index) -> Result<Option<SnapshotReader>, Failure> {
        let sources = self.sources.iter().filter(|source| source.snapshots.contains_key(&index));
        let sources = Vec::from_iter(sources.map(|source| (source.node, source.is_archived)));
        let bar = progress_bar("copying [{bar:24}] {bytes} of {total_bytes}, {eta} left");
        let mut result = Ok(None);
        for chosen in sources {
            let piece = |answer| match answer {
                Answer::Piece { bytes, length } => {
                    bar.set_length(length);
                    Ok(Some(bytes))
                }
                _ => Err(UNEXPECTED.into()),
            };
            let received = receive(|offset| {
                bar.set_position(offset);
                let is_chosen = |source: &Source| (source.node, source.is_archived) == chosen;
                let bytes = self.find(What::Snapshot { index, offset }, is_chosen, piece)?;
                Ok::<_, Failure>(bytes.filter(|bytes| !bytes.is_empty()))
            });
            result = received.map(Some);
            if matches!(result, Ok(_) | Err(Failure::Interrupted)) {
                break;
            }
        }
        bar.finish_and_clear();
        result
    }

    pub fn empty_store(&self) -> Result<Kv, Failure> {
        Kv::of_identity(&self.identity.machine).ok_or_else(|| {
            Failure::Input(format!(
                "this kvcli cannot execute the log of {:?}: see docs/operate/embedded.md",
                self.identity.machine
            ))
        })
    }

    /// The node that has sent the last part.
    pub fn last_node(&self) -> NodeId {
        self.sources[0].node
    }

    /// The first base after `index` that the log continues.
    pub fn base_after(&mut self, index: Option<Index>) -> Result<Option<Index>, Failure> {
        self.add_archives()?;
        for base in self.bases().into_keys().filter(|base| Some(*base) > index) {
            if base >= self.last || self.entries(base + 1)?.is_some() {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    /// The newest base from which to replay up to the entry `last`.
    pub fn base_for(&mut self, last: Index) -> Result<Index, Failure> {
        loop {
            let bases = self.bases();
            let base = bases.range(..=last).next_back().map_or(0, |(base, _)| *base);
            // Asking for entries may add the archives, and so a later base.
            let is_usable = base == last || self.entries(base + 1)?.is_some();
            if self.bases() == bases {
                return if is_usable { Ok(base) } else { Err(self.gone(base + 1)?) };
            }
        }
    }

    /// The failure for a missing entry, which says what is left.
    pub fn gone(&mut self, index: Index) -> Result<Failure, Failure> {
        let left = match self.base_after(Some(index - 1))? {
            Some(base) => format!("The next point that is left is before entry {}", base + 1),
            None => "No later point is left either".into(),
        };
        let mut message = format!(
            "that point is gone, so nothing was changed: the cluster's logs and archives do not \
             reach it. {left}. For an earlier one, restore keys from a backup. Before a restore \
             or a recovery, the cluster had another archive, which kvnode backup can still read"
        );
        if !self.problems.is_empty() {
            message +=
                &format!(". Repeat this when all nodes answer ({})", self.problems.join("; "));
        }
        Ok(Failure::Unfinished { message, code: exit::NO })
    }

    /// Why a listing may be incomplete.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }
}

const UNEXPECTED: &str = "its answer is of another kind";

fn decode<T: serde::de::DeserializeOwned>(answer: Answer) -> Result<T, String> {
    match answer {
        Answer::Reply(reply) => codec::decode(&reply).map_err(|error| error.to_string()),
        _ => Err(UNEXPECTED.into()),
    }
}
