//! State shared by all roles: term, vote, log and outbox.
//!
//! Three rules are enforced here:
//! - The term never decreases, and a node votes once per term ([`Common::enter_term`],
//!   [`Common::vote_for`]).
//! - A message is sent only after the term, vote or entries that it vouches for are durable
//!   ([`Common::respond`], [`Common::acknowledge`]; paper figure 2, persistent state).
//! - Unless its data directory is admitted, a node responds only to requests addressed to that
//!   directory ([`Common::may_respond`]).
//!
//! Changes that accumulate while the disk is busy share one write and one fsync. Writes are
//! numbered from 1, with `done_write < next_write`, and a message waits for the write it needs.

use std::collections::BTreeSet;
use std::ops::Range;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::cluster_time::ClusterTime;
use super::config::Config;
use super::configuration::update::Reported;
use super::configuration::{Configuration, LoggedConfiguration, Member};
use super::entry::{Entry, Payload, Write};
use super::event::{ConfigurationEvent, Event, Fault, Reason};
use super::follower_reads::FollowerReads;
use super::founders::Founders;
use super::log::{Log, NotIssued};
use super::message::{Envelope, Message, Receiver, Sender};
use super::outbox::Outbox;
use super::output::DecidedReads;
use super::snapshot::sender::StoredSnapshot;
use super::snapshot::{ChunkRequest, Snapshots};
use super::types::{EntryId, HardState, Index, MemberId, NodeId, RoleName, Term, WriteId};

#[derive(Debug)]
pub(super) struct Common {
    pub config: Config,
    /// `currentTerm` and `votedFor`. No log entry has a higher term.
    hard_state: HardState,
    /// The write that persists `hard_state`: `next_write` if not issued yet, 0 if loaded at start.
    hard_state_write: WriteId,
    /// The id of the next write to be handed out.
    next_write: WriteId,
    /// All writes up to this one are durable, inclusive; 0 before the first.
    done_write: WriteId,
    pub log: Log,
    /// The clock for entry timestamps.
    pub time: ClusterTime,
    outbox: Outbox,
    /// Randomizes election timeouts. Seeded, so that runs are reproducible.
    rng: ChaCha8Rng,
    /// Changes of role, term or leader since the last output, for the operator's log.
    pub events: Vec<Event>,
    pub configuration_events: Vec<ConfigurationEvent>,
    /// The membership state last reported in an output.
    pub reported: Reported,
    /// Nodes that have addressed another data directory of this node.
    pub(super) wrong_dirs: BTreeSet<NodeId>,
    /// Reads confirmed or failed since the last output.
    pub reads_decided: DecidedReads,
    pub follower_reads: FollowerReads,
    pub founders: Founders,
    /// Whether this node has let another campaign first, since its term began or it heard a leader.
    pub has_yielded: bool,
    /// The members that may still be replaying their logs, as the caller has reported.
    pub replaying: Vec<NodeId>,
    /// The lowest term in which this node campaigns.
    pub min_campaign_term: Term,
    pub snapshots: Snapshots,
    /// The first safety violation detected. Never cleared: the caller stops the node.
    pub fault: Option<Fault>,
}

impl Common {
    /// Starts from recovered state, all of which is durable.
    pub fn new(
        config: Config,
        hard_state: HardState,
        snapshot: Option<StoredSnapshot>,
        entries: Vec<Entry>,
    ) -> Self {
        let base = snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let log = Log::recovered(config.founding.clone(), base, entries);
        assert!(
            log.last().term <= hard_state.term,
            "the log holds a term that the node does not know"
        );

        Self {
            rng: ChaCha8Rng::seed_from_u64(config.seed),
            config,
            hard_state,
            hard_state_write: 0,
            next_write: 1,
            done_write: 0,
            time: ClusterTime::new(log.last_time_ms()),
            log,
            outbox: Outbox::default(),
            events: Vec::new(),
            configuration_events: Vec::new(),
            reported: Reported::nothing(),
            wrong_dirs: BTreeSet::new(),
            reads_decided: DecidedReads::default(),
            follower_reads: FollowerReads::default(),
            founders: Founders::default(),
            has_yielded: false,
            replaying: Vec::new(),
            min_campaign_term: 0,
            snapshots: Snapshots::new(snapshot),
            fault: None,
        }
    }

    pub fn id(&self) -> NodeId {
        self.config.id
    }

    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    pub fn vote(&self) -> Option<MemberId> {
        self.hard_state.vote
    }

    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Enters a higher term, in which this node has not voted yet.
    pub fn enter_term(&mut self, term: Term) {
        assert!(term > self.hard_state.term, "terms only grow");
        self.has_yielded = false;
        self.set_hard_state(HardState { term, vote: None });
    }

    /// Votes in the current term. Idempotent, so a duplicate request costs no write.
    pub fn vote_for(&mut self, candidate: MemberId) {
        let earlier = self.hard_state.vote;
        assert!(earlier.is_none_or(|vote| vote == candidate), "two votes in one term");
        if earlier.is_none() {
            self.set_hard_state(HardState { vote: Some(candidate), ..self.hard_state });
        }
    }

    /// Sets the term and vote, and schedules them for the next write.
    fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
        self.hard_state_write = self.next_write;
    }

    /// Whether the current term and vote are on disk.
    pub fn hard_state_durable(&self) -> bool {
        self.hard_state_write <= self.done_write
    }

    /// Sends a request once its term is durable: immediately, except during an election.
    pub fn send_request(&mut self, to: Receiver, message: Message) {
        self.send_after(self.hard_state_write, to, message);
    }

    /// Sends a response once the current term and vote are durable.
    pub fn respond(&mut self, sender: Sender, message: Message) {
        self.respond_after(self.hard_state_write, sender, message);
    }

    /// Acknowledges the log through `matched` once it and the term are durable. The leader commits
    /// on this acknowledgement, so the entries must survive a crash.
    pub fn acknowledge(&mut self, leader: Sender, matched: Index) {
        let log_write = match self.log.write_covering(matched) {
            Ok(None) => 0,
            Ok(Some(id)) => id,
            Err(NotIssued) => self.next_write,
        };
        let write = log_write.max(self.hard_state_write);
        self.respond_after(write, leader, Message::Accepted { matched });
    }

    /// Sends a response once `write` is durable, if this node [may respond](Self::may_respond).
    ///
    /// Otherwise even rejections are dropped, because check-quorum counts every response. They are
    /// dropped before the outbox, so that none escapes after admission; the sender retries anyway.
    /// [`Message::Outdated`] is exempt: it counts toward no quorum.
    fn respond_after(&mut self, write: WriteId, sender: Sender, message: Message) {
        if self.may_respond(sender) || message == Message::Outdated {
            self.send_after(write, sender.into(), message);
        }
    }

    /// Sends a message once `write` is durable. Only snapshot chunks bypass this function.
    fn send_after(&mut self, write: WriteId, to: Receiver, message: Message) {
        let envelope = self.envelope(to, message);
        if write <= self.done_write {
            self.outbox.send(envelope);
        } else {
            self.outbox.send_after(write, envelope);
        }
    }

    fn envelope(&self, to: Receiver, message: Message) -> Envelope {
        Envelope {
            from: self.id(),
            from_dir: self.config.dir,
            to: to.id,
            to_dir: to.dir,
            term: self.term(),
            message,
        }
    }

    /// Asks the caller to read and send a snapshot chunk. A leader's term is always durable.
    pub fn request_chunk(&mut self, to: Receiver, snapshot: StoredSnapshot, chunk: Range<u64>) {
        self.snapshots.request(ChunkRequest {
            from: self.id(),
            from_dir: self.config.dir,
            to: to.id,
            to_dir: to.dir,
            term: self.term(),
            snapshot,
            offset: chunk.start,
            length: chunk.end - chunk.start,
        });
    }

    /// The messages that are ready to send.
    pub fn take_messages(&mut self) -> Vec<Envelope> {
        self.outbox.take()
    }

    /// Batches the unwritten term, vote and entries. Several writes may be in flight, in order.
    pub fn take_write(&mut self) -> Option<Write> {
        if !self.has_write() {
            return None;
        }

        let id = self.next_write;
        self.next_write += 1;
        Some(Write {
            id,
            hard_state: (self.hard_state_write == id).then_some(self.hard_state),
            restart: self.log.take_restart(),
            entries: self.log.issue(id),
        })
    }

    /// Whether [`take_write`](Self::take_write) would return something.
    pub fn has_write(&self) -> bool {
        self.hard_state_write == self.next_write || self.log.has_unwritten()
    }

    /// Marks all writes through `id` durable and releases the messages that waited for them.
    pub fn mark_durable(&mut self, id: WriteId) {
        assert!(self.done_write < id && id < self.next_write, "write {id} was not in flight");
        self.done_write = id;
        self.log.mark_durable(id);
        self.outbox.release(id, self.hard_state.term);
    }

    /// Appends an entry with the current term and cluster time. Leader only.
    pub fn append(&mut self, payload: Payload) -> EntryId {
        self.append_at(payload, self.time.ms())
    }

    /// As [`append`](Self::append), with a cluster time that lies between the last entry's and now.
    pub fn append_at(&mut self, payload: Payload, time_ms: u64) -> EntryId {
        let id = EntryId { term: self.term(), index: self.log.last().index + 1 };
        self.log.push(Entry { id, time_ms, payload });
        id
    }

    /// Evicts fully replicated entries, so that memory holds only what the slowest member lacks.
    pub fn evict_replicated(&mut self) {
        if !self.config.keeps_matched {
            self.log.evict_replicated();
        }
    }

    /// Whether the log contains a snapshot's last entry, so that its suffix continues the snapshot.
    pub fn matches_term(&self, last: EntryId) -> bool {
        self.log.term_at(last.index) == Some(last.term)
    }

    /// A randomized election timeout in `election_ticks..2 * election_ticks` (paper 5.2).
    pub fn random_timeout(&mut self) -> u32 {
        let shortest = self.config.election_ticks;
        shortest + self.rng.next_u32() % shortest
    }

    pub fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// Generates the lineage of a new cluster.
    pub fn generate_lineage(&mut self) -> u64 {
        Configuration::lineage_founded(self.rng.next_u64())
    }

    /// A delay in `1..=heartbeat_ticks`, to stagger nodes that detect a dead leader together.
    pub fn short_timeout(&mut self) -> u32 {
        1 + self.rng.next_u32() % self.config.heartbeat_ticks
    }

    /// Records a change of role, term or leader, for logging only.
    pub fn report(&mut self, role: RoleName, leader: Option<NodeId>, reason: Reason) {
        let term = self.term();
        self.events.push(Event { role, term, leader, reason });
    }

    /// This node's id and data directory.
    pub fn me(&self) -> MemberId {
        MemberId { id: self.config.id, dir: self.config.dir }
    }

    /// The configuration in effect: the last one in the log, committed or not (thesis 4.1).
    pub fn configuration(&self) -> &Configuration {
        &self.log.configurations().newest().configuration
    }

    /// All other members, including learners.
    pub fn others(&self) -> Vec<Member> {
        let contacts = self.configuration().contacts();
        let others = contacts.filter(|member| member.id != self.id());
        others.cloned().collect()
    }

    /// All other voters.
    pub fn other_voters(&self) -> Vec<Member> {
        let mut voters = self.others();
        voters.retain(|member| self.configuration().counts(member));
        voters
    }

    /// Whether this node's response may be counted: the sender addressed this data directory, or it
    /// is [admitted](Config::admitted) and so the only one that counts for the bare node id.
    ///
    /// The sender's configuration decides, since ours may be outdated (thesis 4.1). A node that
    /// does not know of its promotion must still vote, or no leader might be elected.
    pub fn may_respond(&self, sender: Sender) -> bool {
        sender.names_our_dir || self.config.admitted
    }

    /// Whether `who` is in the current or previous configuration. Other nodes' responses are
    /// dropped along with their terms, or a removed node could depose the leader.
    pub fn accepts_response_from(&self, who: MemberId) -> bool {
        let configurations = self.log.configurations();
        let both = [Some(configurations.newest()), configurations.former()];
        let mut contacts =
            both.into_iter().flatten().filter_map(|logged| logged.configuration.contact(who.id));
        contacts.any(|member| member.dir.is_none_or(|dir| dir == who.dir))
    }

    /// Whether this node is a voter of the latest configuration or, while that is uncommitted, of
    /// the previous one. If only removed nodes have the latest, one of them must lead to commit it
    /// (thesis 4.2.2). During bootstrap, the data directory must also be admitted.
    pub fn may_campaign(&self) -> bool {
        let votes = |logged: &LoggedConfiguration| {
            let configuration = &logged.configuration;
            let is_known = self.config.admitted || !configuration.is_founding();
            is_known && configuration.is_voter(self.me())
        };

        let configurations = self.log.configurations();
        let newest = configurations.newest();
        let is_committed = newest.index <= self.log.committed();
        votes(newest) || !is_committed && configurations.former().is_some_and(votes)
    }

    /// Reports a message for another data directory, once per sender, for a bounded set of senders.
    pub fn report_wrong_dir(&mut self, from: NodeId) {
        const MOST: usize = 64;
        if self.wrong_dirs.len() < MOST && self.wrong_dirs.insert(from) {
            let event = ConfigurationEvent::WrongDirectory { from };
            self.configuration_events.push(event);
        }
    }

    /// Whether a committed configuration has removed this member.
    pub fn is_removed(&self) -> bool {
        self.reported.was_member && !self.is_member(self.committed_configuration())
    }

    /// Whether this node, with this data directory, is a member.
    ///
    /// Only founders lack a directory, and that stands for the admitted one. A founder that lost
    /// its directory has the same initial configuration, but was never a member under it.
    pub fn is_member(&self, logged: &LoggedConfiguration) -> bool {
        let configuration = &logged.configuration;
        let both = configuration.members().iter().chain(configuration.outgoing());
        both.into_iter().any(|member| match member.dir {
            Some(_) => configuration.seats(member, self.me()),
            None => member.id == self.id() && self.config.admitted,
        })
    }

    /// The newest committed configuration.
    pub fn committed_configuration(&self) -> &LoggedConfiguration {
        let configurations = self.log.configurations();
        let committed = configurations.at(self.log.committed());
        // The history starts at or before `applying`, which is committed.
        committed.expect("one is committed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeded(seed: u64) -> Common {
        let config = Config::new(1, Configuration::of_voters(1..=3), seed);
        Common::new(config, HardState::default(), None, Vec::new())
    }

    #[test]
    fn short_timeouts_differ_and_last_at_most_one_heartbeat_interval() {
        let mut common = seeded(7);

        let delays: BTreeSet<u32> = (0..100).map(|_| common.short_timeout()).collect();

        let allowed = 1..=common.config.heartbeat_ticks;
        assert!(
            delays.len() > 1 && delays.iter().all(|delay| allowed.contains(delay)),
            "{delays:?}"
        );
    }

    #[test]
    fn two_bootstraps_get_different_lineages() {
        assert_ne!(seeded(1).generate_lineage(), seeded(2).generate_lineage());
    }
}
