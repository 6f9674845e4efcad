//! Checks of what all nodes must agree on: one committed log, one leader for each term, and one
//! state for each index.

use std::collections::BTreeMap;

use super::decisions::NodeView;
use super::members::Members;
use super::script_coverage::Round;
use crate::sim::client::history::number_of;
use crate::sim::{Failure, Time};
use raftkv::kv::{Kv, Reply, SessionId};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Entry, EntryId, Index, Payload, Raft, RoleName, Term};

/// The cluster version from which a renewal takes effect even if its session refuses it.
pub(crate) const RENEWS_EARLY: u32 = 7;

/// An entry that some node knew to be committed. All nodes must agree on it.
pub struct Committed {
    pub entry: Entry,
    /// When it was first known to be committed.
    pub at: Time,
    /// The term of the first node to see it committed. It was committed in this term or earlier.
    pub term: Term,
}

/// The interval, in log indexes, at which states are compared. Hashing a state costs time in
/// proportion to its size, most of which is the change history, so the interval grows with that
/// history.
fn comparison_interval(machine: &Kv) -> u64 {
    const CHANGE_BYTES: u64 = 4096;
    let gauges = machine.gauges();
    let bytes = gauges.iter().find(|(name, _)| *name == "change_bytes");
    let bytes = bytes.map_or(0, |(_, bytes)| *bytes);
    (bytes / CHANGE_BYTES).next_power_of_two()
}

/// What the checks have observed of the cluster so far.
pub struct Checks {
    /// The committed log, from index 1 on.
    pub canonical: Vec<Committed>,
    /// The current and past configurations and votes.
    pub members: Members,
    leaders: BTreeMap<Term, usize>,
    /// The expected state at each index, starting with the empty one. The clones share memory.
    states: Vec<Kv>,
    digests: BTreeMap<Index, u64>,
    /// The early replies to renewals that took effect without their session, by their numbers. No
    /// session keeps these replies, so the log does not show them.
    pub unkept_replies: BTreeMap<(SessionId, u64), Vec<Reply>>,
    /// The session and sequence number that each script had before its client resent it under a new
    /// one. If the log executes an old number too, the script can run twice.
    pub(crate) resent_numbers: Vec<(SessionId, u64)>,
    /// The evaluation rounds of all leaders.
    pub(super) rounds: Vec<Round>,
    /// States are compared at each index that is a multiple of this.
    compare_every: u64,
}

impl Checks {
    /// `machine` must be the empty store.
    pub fn new(machine: Kv, compare_every: u64) -> Self {
        Self {
            canonical: Vec::new(),
            members: Members::default(),
            leaders: BTreeMap::new(),
            states: vec![machine],
            digests: BTreeMap::new(),
            unkept_replies: BTreeMap::new(),
            resent_numbers: Vec::new(),
            rounds: Vec::new(),
            compare_every,
        }
    }

    /// How many terms had a leader.
    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks a node after a step. Entries that it has dropped from memory since the last check are
    /// read from the record of its disk.
    pub fn node(&mut self, view: &NodeView<'_>) -> Result<(), Failure> {
        let (n, raft) = (view.n, view.raft);
        if raft.role() == RoleName::Leader && self.leader(n, raft)? {
            self.elected(view)?;
        }
        let known = self.last().index;
        let durable = &view.directories.nodes[n].durable;
        for index in view.checked + 1..=raft.commit() {
            let entry = raft.entry(index).or_else(|| durable.entry(index));
            self.committed(view, index, entry)?;
        }
        if self.last().index > known {
            self.decided(view, known)?;
        }
        if raft.configuration() != view.before {
            self.reconfigured(view)?;
        }
        self.check_active_configuration(view)
    }

    /// Checks a leader. Returns whether it was newly elected.
    fn leader(&mut self, n: usize, raft: &Raft) -> Result<bool, Failure> {
        let term = raft.term();
        match self.leaders.get(&term) {
            Some(known) if *known == n => return Ok(false),
            Some(known) => {
                let detail = format!("nodes {} and {} both lead term {term}", known + 1, n + 1);
                return Err(Failure::new("one leader for each term", detail));
            }
            None => {}
        }
        self.leaders.insert(term, n);
        // Leader completeness (Raft paper, 5.4.3). Entries committed in a later term do not bind a
        // stale leader. Entries in its snapshot were checked when that was stored.
        let earlier = self.canonical.iter().filter(|known| known.term < term);
        let covered = raft.first_index() - 1;
        for known in earlier.skip_while(|known| known.entry.id.index <= covered) {
            let id = known.entry.id;
            let held = raft.term_at(id.index).map(|term| EntryId { term, ..id });
            if held != Some(id) {
                let held = held.map_or("nothing".to_string(), |held| held.to_string());
                return Err(Failure::new(
                    "a leader has every committed entry",
                    format!("node {} leads term {term} and has {held} instead of {id}", n + 1),
                ));
            }
        }
        Ok(true)
    }

    fn committed(
        &mut self,
        view: &NodeView<'_>,
        index: Index,
        entry: Option<&Entry>,
    ) -> Result<(), Failure> {
        let NodeView { n, now, raft, .. } = *view;
        if index < raft.first_index() && index <= self.last().index {
            // A snapshot covers this entry, and is checked when it is installed.
            return Ok(());
        }
        let Some(entry) = entry else {
            let detail = format!("node {} has no entry {index}, which it committed", n + 1);
            return Err(Failure::new("one committed log", detail));
        };
        match self.canonical.get(index as usize - 1) {
            Some(known) if known.entry == *entry => Ok(()),
            Some(known) => Err(Failure::new(
                "one committed log",
                format!(
                    "node {} committed {:?} at index {index}, and another node {:?}",
                    n + 1,
                    entry,
                    known.entry
                ),
            )),
            None => {
                let known = self.canonical.len() as Index;
                assert_eq!(index, known + 1, "a node commits in order");
                let mut state = self.states[known as usize].clone();
                if let Payload::Command(command) = &entry.payload {
                    let time_ms = entry.time_ms;
                    state.apply(At { index, time_ms }, command);
                }
                self.states.push(state);
                self.members.committed(entry, raft.term());
                self.canonical.push(Committed { entry: entry.clone(), at: now, term: raft.term() });
                Ok(())
            }
        }
    }

    /// The committed command at this index, and the reply that it gets when it is applied.
    fn applied(&self, index: Index) -> Option<(&[u8], Reply)> {
        let entry = &self.canonical.get(index as usize - 1)?.entry;
        let Payload::Command(command) = &entry.payload else {
            return None;
        };
        let time_ms = entry.time_ms;
        let mut state = self.states[index as usize - 1].clone();
        Some((&command[..], state.apply(At { index, time_ms }, command)))
    }

    /// Whether the renewal at this index takes effect although its session refuses it.
    pub fn renews_without_session(&self, index: Index) -> bool {
        index > self.raised_to(RENEWS_EARLY)
            && matches!(
                self.applied(index),
                Some((_, Reply::NoSession(_) | Reply::TooManyInFlight))
            )
    }

    /// An early reply must equal the applied one, unless the session turns out to be full or gone.
    pub fn early_reply(&mut self, n: usize, index: Index, early: &Reply) -> Result<(), Failure> {
        let (command, applied) = self.applied(index).unzip();
        if applied.as_ref() == Some(early) {
            return Ok(());
        }
        if let Some(number) = command.and_then(number_of) {
            let is_unkept = self.renews_without_session(index);
            let unkept = self.unkept_replies.entry(number).or_default();
            unkept.extend(is_unkept.then(|| early.clone()));
            // A retry of such a renewal gets the same early reply.
            if unkept.contains(early) {
                return Ok(());
            }
        }
        let node = n + 1;
        let detail = format!("node {node} answers entry {index} with {early:?}, not {applied:?}");
        Err(Failure::new("an early reply equals the applied one", detail))
    }

    /// Compares the state after an entry with the one that the committed log implies.
    pub fn state(&mut self, n: usize, index: Index, machine: &Kv) -> Result<(), Failure> {
        let is_due = |every: u64| index.is_multiple_of(every);
        if is_due(self.compare_every) && is_due(comparison_interval(machine)) {
            self.compare(n, index, machine)
        } else {
            Ok(())
        }
    }

    fn compare(&mut self, n: usize, index: Index, machine: &Kv) -> Result<(), Failure> {
        let state = &self.states[index as usize];
        let right = *self.digests.entry(index).or_insert_with(|| state.digest());
        if machine.digest() == right {
            return Ok(());
        }
        let detail = format!("node {} has a wrong state after entry {index}", n + 1);
        Err(Failure::new("one state for each index", detail))
    }

    /// Compares a restored snapshot with the state that the committed log implies at its last
    /// entry.
    pub fn snapshot(&mut self, n: usize, last: EntryId, machine: &Kv) -> Result<(), Failure> {
        let known = self.id(last.index);
        if known != Some(last) {
            let detail = format!("node {} has a snapshot of {last}, not of {known:?}", n + 1);
            return Err(Failure::new("a snapshot ends at a committed entry", detail));
        }
        self.compare(n, last.index, machine)
    }

    /// The state after the last entry that is known to be committed.
    pub fn latest(&self) -> &Kv {
        self.states.last().expect("the empty state is always there")
    }

    /// The index of the last committed command.
    pub fn revision(&self) -> Index {
        self.revision_before(Time::MAX)
    }

    /// The index of the last command that was known to be committed before this time.
    pub fn revision_before(&self, time: Time) -> Index {
        let known = &self.canonical[..self.canonical.partition_point(|it| it.at < time)];
        let is_command = |it: &&Committed| matches!(it.entry.payload, Payload::Command(_));
        let last = known.iter().rfind(is_command);
        last.map_or(0, |it| it.entry.id.index)
    }

    /// The first index with this cluster version; beyond the log if there is none.
    pub fn raised_to(&self, cluster_version: u32) -> Index {
        self.states.partition_point(|state| state.level() < cluster_version) as Index
    }

    /// The id of a committed entry.
    pub fn id(&self, index: Index) -> Option<EntryId> {
        let known = self.canonical.get((index as usize).checked_sub(1)?);
        known.map(|known| known.entry.id)
    }

    /// The id of the last entry that is known to be committed.
    pub fn last(&self) -> EntryId {
        self.canonical.last().map_or(EntryId::ZERO, |known| known.entry.id)
    }
}
