//! One leader, node 1, whose followers and disk are played by the test. That reaches the exact tick
//! or index at which a rule begins to apply.

mod catching_up;
mod proposals;
mod read_requests;
mod status;
mod successors;

use super::harness::{envelope, take_entries, take_messages, take_write};
use crate::raft::{
    Config, Configuration, Entry, EntryId, HardState, Index, Message, NodeId, Payload, Raft,
    RoleName, Term,
};

/// The leader's term. The entries that it starts with are of the term before.
const TERM: Term = 2;

/// The settings of node 1 among `size` voters.
fn config(size: u64) -> Config {
    Config::new(1, Configuration::of_voters(1..=size), 7)
}

/// A follower in the term before [`TERM`]. It has these entries in memory, and those between them
/// only on disk.
fn follower(config: Config, indexes: &[Index]) -> Raft {
    let term = TERM - 1;
    let entry = |index| Entry { id: EntryId { term, index }, time_ms: 0, payload: Payload::Empty };
    let entries = indexes.iter().copied().map(entry).collect();
    Raft::restore_abridged(config, HardState { term, vote: None }, None, entries)
}

/// As [`follower`], but just elected. Its no-op is not on disk, and no follower has answered.
fn elected(config: Config, indexes: &[Index]) -> Raft {
    let others = 2..=config.founding.voters().count() as NodeId;
    let longest_timeout = 2 * config.election_ticks;
    let mut raft = follower(config, indexes);

    (0..longest_timeout).for_each(|_| raft.tick());
    for voter in others.clone() {
        let granted = Message::PreVoteReply { next_term: TERM, granted: true };
        raft.step(envelope(voter, 1, TERM - 1, granted));
    }
    sync(&mut raft);
    take_messages(&mut raft);
    for voter in others {
        give(&mut raft, voter, Message::VoteReply { granted: true });
    }

    assert_eq!(raft.role(), RoleName::Leader);
    take_messages(&mut raft);
    raft
}

/// A leader whose only entry, the no-op, is on every disk.
fn established(config: Config) -> Raft {
    let others: Vec<NodeId> = (2..).take(config.founding.voters().count() - 1).collect();
    let mut raft = elected(config, &[]);
    replicate(&mut raft, &others);
    raft
}

fn give(raft: &mut Raft, from: NodeId, message: Message) {
    raft.step(envelope(from, 1, TERM, message));
}

/// The messages that leave now, each with its receiver.
fn sent(raft: &mut Raft) -> Vec<(NodeId, Message)> {
    take_messages(raft).into_iter().map(|sent| (sent.to, sent.message)).collect()
}

fn sync(raft: &mut Raft) {
    if let Some(write) = take_write(raft) {
        raft.durable(write.id);
    }
}

/// Puts the whole log on the disks of the leader and of `followers`. Returns the entries that the
/// leader then applies.
fn replicate(raft: &mut Raft, followers: &[NodeId]) -> Vec<Entry> {
    sync(raft);
    let matched = raft.last().index;
    for follower in followers {
        give(raft, *follower, Message::Accepted { matched });
    }

    let entries = take_entries(raft, usize::MAX);
    raft.applied(raft.commit());
    take_messages(raft);
    entries
}

/// Lets ticks pass in which only `responding` answer the leader.
fn pass(raft: &mut Raft, ticks: u32, responding: &[NodeId]) {
    for _ in 0..ticks {
        raft.tick();
        for follower in responding {
            give(raft, *follower, Message::HeartbeatReply { round: 0, max_version: 1 });
        }
    }
    assert_eq!(raft.role(), RoleName::Leader);
}
