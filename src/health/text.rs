//! The summary and the advice. Those of a [`Health`] contain no text from users or nodes, only ids.

use super::{Condition, Health, State};
use crate::raft::NodeId;

/// The procedure after a total loss. The log archive comes first: a backup may be a day older.
pub(crate) const RESTORE: &str = "save the end of the log archive with kvnode backup BACKUP_DIR \
    FILE, or take the newest backup if there is no archive. Give that file to kvnode restore \
    on every node";

/// The command that records a node's new address. `members` has the recorded ones, if any.
pub(crate) fn move_command(id: NodeId, address: &str, members: &[(NodeId, String)]) -> String {
    let is_removed = !members.is_empty() && members.iter().all(|(member, _)| *member != id);
    let verb = if is_removed { "add" } else { "move" };
    let is_taken = members.iter().any(|(member, at)| *member != id && at == address);
    let force = if is_taken { " --force" } else { "" };
    format!("kvcli member {verb} {id}={address}{force}")
}

impl Health {
    /// The state of the cluster in one sentence.
    pub fn summary(&self) -> String {
        let leader = match self.leader {
            Some(leader) => format!("leader {leader}"),
            None if self.is_led => "no status from the leader".into(),
            None => "no leader".into(),
        };
        let voters = self.voters(|_| true).len();
        let answering = voters - self.unreachable().len();
        let verb = if answering == 1 { "answers" } else { "answer" };
        let count = format!("{answering} of {voters} voters {verb}, {leader}");

        let lost = self.voters(Condition::is_lost);
        let loss = || match lost[..] {
            [id] => format!("node {id} has lost its data"),
            _ => format!("{} have lost their data", names(&lost)),
        };

        match self.state {
            State::Unknown => "no node that knows the members answers".into(),
            _ if voters == 0 => leader,
            State::LostMajority if lost.is_empty() => {
                format!("the majority is lost in a membership change: {}", self.copy())
            }
            State::LostMajority => format!("the majority is lost: {}, and {}", loss(), self.copy()),
            State::Refounded => format!(
                "a majority started empty and founded a new cluster, and {} of the earlier data",
                self.copy()
            ),
            State::NoQuorum if !lost.is_empty() => format!("{count}; {}: no quorum", loss()),
            State::NoQuorum => {
                format!("{count}; a quorum needs {}: start the others", voters / 2 + 1)
            }
            State::Bootstrapping => {
                format!("{count}; a new cluster needs all its initial members: start the others")
            }
            State::UnequalFounders => format!("{count}; they have different initial data"),
            State::Partitioned => format!("{count}; they do not reach each other"),
            State::DisksBlocked => {
                let blocked = names(&self.voters(|condition| condition == Condition::DiskBlocked));
                format!("{count}; no quorum can write: the disk is full or hangs on {blocked}")
            }
            State::Available if !lost.is_empty() => format!("{count}; {}", loss()),
            State::Available | State::NoLeader => count,
        }
    }

    /// What the operator should do; `None` while the cluster is available.
    pub fn advice(&self) -> Option<String> {
        Some(match self.state {
            State::Available => return None,
            State::NoLeader if self.is_led => {
                "followers hear a leader: check the network path to it, including the MTU, and \
                 whether its machine is overloaded"
                    .into()
            }
            State::NoLeader => {
                "wait a few seconds for an election, then check the node logs for refused votes"
                    .into()
            }
            State::NoQuorum => self.without_quorum(),
            // Empty nodes know only the founders, and a node that is down may have a newer log.
            State::LostMajority if !self.unreachable().is_empty() => format!(
                "start {} if possible, and check again. If the lost data directories cannot be \
                 put back, {}",
                names(&self.unreachable()),
                self.recovery()
            ),
            State::LostMajority => format!(
                "no election can succeed. If the old data directories still exist, as on volumes \
                 that are not mounted, put them back. Otherwise {}",
                self.recovery()
            ),
            State::Refounded => format!(
                "to get the earlier data back, stop the new cluster, then {}. If the new cluster \
                 is intended, start {} on an empty directory",
                self.recovery(),
                names(&self.nodes_that(|condition| condition == Condition::Foreign))
            ),
            State::Bootstrapping => format!(
                "start {0}. Unless this cluster is new or restored, the nodes that answer have \
                 lost their data: keep the data of {0}, and see kvnode recover",
                names(&self.unreachable())
            ),
            State::UnequalFounders => {
                let restore = "stop all nodes, move their data directories away, and restore the \
                               same backup on each";
                match self.survivor {
                    Some(id) => format!(
                        "{restore}. Node {id} has the data of the earlier cluster: if you want \
                         that instead of the backup, see kvnode recover"
                    ),
                    None => restore.into(),
                }
            }
            State::Partitioned => {
                "check the network between the nodes, and their certificates and secrets; their \
                 logs name the failing connections"
                    .into()
            }
            State::DisksBlocked => {
                "free disk space, or check the kernel log (dmesg); writes then resume".into()
            }
            // The client's own settings may be at fault, and a recovery would discard writes.
            State::Unknown => {
                "check the addresses, the cluster's name and the TLS options of this client. If \
                 the nodes do not run, start them: one that exits logs the reason, and what to do"
                    .into()
            }
        })
    }

    /// The advice if too few voters answer.
    fn without_quorum(&self) -> String {
        let down = self.unreachable();
        if down.is_empty() {
            return "run kvcli doctor again".into();
        }

        let rest = if self.is_led {
            "The cluster had a leader a moment ago, and may still have one".into()
        } else if self.survivor.is_some() {
            let recovery = self.recovery();
            format!("Only if a majority is permanently lost or damaged: {recovery}")
        } else {
            "If a majority has lost its data permanently, see docs/operate/recovery.md".into()
        };

        let down = names(&down);
        format!(
            "start {down}; a node that exits logs the reason. For a node that runs, check its \
             address, the network, certificates and secrets. {rest}"
        )
    }

    fn unreachable(&self) -> Vec<NodeId> {
        self.voters(|condition| condition == Condition::Unreachable)
    }

    /// Says which nodes hold a copy of the data.
    fn copy(&self) -> String {
        let is_complete = self.are_all_copies_known();
        match (self.survivor, self.candidates()) {
            (Some(id), _) if self.is_only_copy() => format!("node {id} holds the only copy"),
            (Some(id), _) if is_complete => format!("node {id} holds the newest copy"),
            (Some(id), _) => format!("node {id} holds the newest reachable copy"),
            (None, ids) if ids.is_empty() => "no node holds a copy".into(),
            (None, ids) => format!("only {} can hold a copy", names(&ids)),
        }
    }

    /// The procedure for a lost majority, in short.
    fn recovery(&self) -> String {
        const REST: &str = "start it, and add the other nodes on empty directories with kvcli \
                            member add or --join (docs/operate/recovery.md)";
        let candidates = self.candidates();
        // If one more voter would make a quorum, a majority is lost only with all that are down.
        let are_all_lost = self.state == State::NoQuorum
            && self.spare == -1
            && self.nodes_that(|condition| condition == Condition::Unreachable)
                == self.unreachable();
        let is_certain = are_all_lost || self.are_all_copies_known();

        match (self.survivor.filter(|_| is_certain), &candidates[..]) {
            (_, []) => format!("stop all nodes, and {RESTORE} (docs/operate/recovery.md)"),
            (Some(id), _) | (None, &[id]) => {
                format!("stop node {id}, run kvnode recover with its settings, {REST}")
            }
            (None, ids) => format!(
                "stop {}, find the newest last entry (by term, then index) with kvnode inspect, \
                 ignoring directories created since the loss, run kvnode recover on that node, \
                 {REST}",
                names(ids)
            ),
        }
    }
}

/// "node 1", or "nodes 1, 2 and 3".
pub(crate) fn names(ids: &[NodeId]) -> String {
    match ids {
        [] => "no node".into(),
        [id] => format!("node {id}"),
        [first @ .., last] => {
            let first: Vec<String> = first.iter().map(ToString::to_string).collect();
            format!("nodes {} and {last}", first.join(", "))
        }
    }
}
