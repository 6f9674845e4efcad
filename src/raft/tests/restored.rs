//! A snapshot stands for the entries that it covers (paper 7): a node that was restored from one
//! equals a node that has replayed them.

use super::harness::{envelope, members, take_write};
use crate::raft::{Capacity, Config, Configuration, Entry, EntryId, HardState, Index};
use crate::raft::{LoggedConfiguration, Message, Payload, Raft, RoleName};
use crate::raft::{SnapshotMeta, StoredSnapshot, Term};

/// The term of all nodes, which no entry exceeds.
const TERM: Term = 5;

/// The cluster's log. Each entry has another time, and the third adds a learner.
fn history() -> Vec<Entry> {
    let entry = |(index, term)| {
        let payload = match index {
            3 => Payload::Configuration(Box::new(members([1, 2, 3], [], [4]))),
            _ => Payload::Empty,
        };
        Entry { id: EntryId { term, index }, time_ms: 1000 * index, payload }
    };
    (1..).zip([1, 3, 3, TERM]).map(entry).collect()
}

/// The log of a deposed leader: it is longer, its time is ahead, and it has other members.
fn diverged() -> Vec<Entry> {
    let entry = |index| Entry {
        id: EntryId { term: 2, index },
        time_ms: 9000 * index,
        payload: Payload::Configuration(Box::new(members([1, 2, 3], [], [10 + index]))),
    };
    history().into_iter().take(1).chain((2..=6).map(entry)).collect()
}

fn start(snapshot: Option<StoredSnapshot>, entries: &[Entry]) -> Raft {
    let config = Config::new(1, Configuration::of_voters(1..=3), 7);
    Raft::restore(config, HardState { term: TERM, vote: None }, snapshot, entries.to_vec())
}

fn snapshot_of(entries: &[Entry]) -> StoredSnapshot {
    let last = entries.last().expect("a snapshot covers an entry");
    let configuration = start(None, entries).configuration().clone();
    let meta = SnapshotMeta { last: last.id, time_ms: last.time_ms, configuration };
    StoredSnapshot { meta, bytes: 100 }
}

/// Lets the leader send the part of `log` after the node's commit index, and commit all of it.
fn replicate(raft: &mut Raft, log: &[Entry]) {
    let (committed, rest) = log.split_at(raft.commit() as usize);
    let prev = committed.last().map_or(EntryId::ZERO, |entry| entry.id);
    let append = Message::Append { prev, entries: rest.to_vec(), commit: log.len() as Index };
    raft.step(envelope(2, 1, TERM, append));

    let output = raft.output(Capacity::EVERYTHING);
    assert_eq!(output.entries, rest);
    raft.applied(raft.commit());
    if let Some(write) = output.write {
        raft.durable(write.id);
    }
}

/// Elects the node, and returns the first entry of its term.
fn lead(raft: &mut Raft) -> Entry {
    for _ in 0..2 * raft.election_ticks() {
        raft.tick();
    }
    let next_term = TERM + 1;
    raft.step(envelope(3, 1, TERM, Message::PreVoteReply { next_term, granted: true }));
    let vote = take_write(raft).expect("it votes for itself");
    raft.durable(vote.id);
    raft.step(envelope(3, 1, next_term, Message::VoteReply { granted: true }));

    assert_eq!(raft.role(), RoleName::Leader);
    take_write(raft).expect("a leader begins with an entry").entries.remove(0)
}

/// What a node shows once it has all of a log, and what it logs if it leads next.
#[derive(Debug, PartialEq)]
struct Outcome {
    last: EntryId,
    commit: Index,
    durable: Index,
    time_ms: u64,
    configuration: LoggedConfiguration,
    next_entry: Entry,
}

fn outcome(mut raft: Raft, log: &[Entry]) -> Outcome {
    replicate(&mut raft, log);
    Outcome {
        last: raft.last(),
        commit: raft.commit(),
        durable: raft.durable_index(),
        time_ms: raft.time_ms(),
        configuration: raft.configuration().clone(),
        next_entry: lead(&mut raft),
    }
}

/// If its time were behind, the others would ignore its entries, and nothing would commit. If it
/// were ahead, keys and sessions would expire early.
#[test]
fn a_node_restored_from_a_snapshot_equals_one_that_replayed_the_log() {
    let history = history();
    for length in 1..=history.len() {
        let log = &history[..length];
        let replayed = outcome(start(None, &[]), log);
        assert_eq!(replayed.next_entry.time_ms, log[length - 1].time_ms);

        for covered in 1..=length {
            let case = format!("a snapshot of {covered} of {length} entries");
            let snapshot = snapshot_of(&log[..covered]);

            for kept in covered..=length {
                let raft = start(Some(snapshot.clone()), &log[covered..kept]);
                assert_eq!(outcome(raft, log), replayed, "a restarted node differs: {case}");
            }

            // The diverged log has the first entry too, so a snapshot of that would not replace it.
            let prefixes = (0..=length).map(|held| log[..held].to_vec());
            for own in prefixes.chain((covered > 1).then(diverged)) {
                let mut raft = start(None, &own);
                assert!(raft.install(snapshot.clone()));
                assert_eq!(
                    outcome(raft, log),
                    replayed,
                    "a node that installed a snapshot differs: {case}, over {} entries",
                    own.len()
                );
            }
        }
    }
}
