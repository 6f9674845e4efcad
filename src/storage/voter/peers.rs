//! The file `peers`: bootstrap admission. It records the directory ids of the other initial members
//! (*founders*), and whether this node counts towards quorums before the membership is in the log.
//!
//! A node whose data directory was lost has forgotten its votes and its entries. If it came back
//! under its old id as if nothing had happened, it could vote a second time in a term, or help to
//! elect a leader that lacks an entry which the node had acknowledged. So every directory has a
//! random number, drawn when the directory is made, and members are named by id *and* directory.
//! Each member's directory id is in the log, as part of the configuration. Until the first
//! configuration is logged, these rules hold:
//!
//! 1. A node that was started with a list of founders is *founding* until its newest configuration
//!    is one of the log, unless it was told before that the cluster exists (rule 3).
//! 2. When a founding node first hears from another founder, which was given the same list of ids,
//!    it records the id of that node's directory. That id is durable before the other node is
//!    told. From then on no other directory of that node is recorded. The nodes that recorded a
//!    directory are its *witnesses*. A directory is *admitted* once it has [`welcomes_needed`]
//!    witnesses. The directory's node writes this to its own file before it acts on it. Until then
//!    the node ignores peers that know only its node id: it does not vote or stand for election,
//!    acknowledges no entry and no snapshot, confirms no read, and answers no heartbeat.
//!    [`Raft`](crate::raft::Raft) enforces this where messages leave
//!    ([`Config::admitted`](crate::raft::Config::admitted)).
//! 3. A node that is not founding witnesses no peer ([`may_witness`]). It tells the caller whether
//!    the caller's directory is in its configuration. A node that is not admitted, and hears that
//!    its directory is not in a logged configuration, [stops founding](Peers::found_no_more): it is
//!    no witness any more and is never admitted. It can become a member by a membership change
//!    only.
//!
//! ## Why no acknowledged entry is lost
//!
//! Let `f` be the largest minority of `n` founders: as many as may fail. A founder is *blank* from
//! the moment at which it has lost its directory, until it *comes back*: until a configuration with
//! its new directory is committed. At most `f` founders may be blank at the same time. Let C1 be
//! the first logged configuration that is committed. It is on a majority of `q` founders.
//!
//! **Before C1 is committed** no founder comes back, so at most `f` directories are lost in all.
//!
//! - Two directories of one node are never both admitted. Each needs `w = welcomes_needed(n)`
//!   witnesses among the `n - 1` others, so at least `2 * w - (n - 1)` nodes are witnesses of both.
//!   `w` is chosen so that this number is at least `f` and at least 1. The node itself has lost a
//!   directory, so at most `f - 1` of the others have lost one. So one of the common witnesses
//!   never lost its own directory. It recorded one of the two numbers first, and never recorded the
//!   other one.
//! - So each node has at most one directory that ever counts. After a directory that counted is
//!   lost, neither that directory nor its successor counts again: for every majority the node has
//!   crashed permanently. The loss of a directory that never counted changes no majority.
//! - This is the case that Raft is made for. A majority that commits an entry and a later majority
//!   that elects a leader have a node in common, with the same directory in both. This node has the
//!   entry, and refuses a candidate without it (paper 5.4.3).
//!
//! | nodes | may fail (`f`) | majority | witnesses needed (`w`) | in common at least |
//! | --- | --- | --- | --- | --- |
//! | 3 | 1 | 2 | 2 of 2 | 2 |
//! | 4 | 1 | 3 | 2 of 3 | 1 |
//! | 5 | 2 | 3 | 3 of 4 | 2 |
//! | 7 | 3 | 4 | 5 of 6 | 4 |
//!
//! For example, take five nodes L, X, Y, Z and C, where C is new and has met only L. An entry is on
//! L, X and C. C does not acknowledge the entry, because C has one witness and needs three. So the
//! entry is not committed. Suppose that C did acknowledge it, lost its directory, and L failed.
//! Then X, Y and Z would admit C's next directory, and Y, Z and C could elect a leader without the
//! entry.
//!
//! **From C1 on** the directories are in the log, and Raft's own argument holds for pairs of id and
//! directory: a quorum of one configuration and a quorum of the next one share a member. Only a
//! candidate that has no logged configuration asks by ids alone. It needs `q` founders that vote
//! for it, and those that hold a logged configuration refuse: their logs are longer. What is left
//! are *laggards*, founders that never got a logged configuration, and blank founders whose new
//! directory is admitted. They are never `q`. Let `t` be the last moment at which C1 was committed
//! or a founder came back. What was committed then is on `q` founders that were not blank. Let `b`
//! founders be blank at `t`; so the laggards are `n - q - b` at most from then on.
//!
//! - A founder that is blank since before `t` may be admitted, by witnesses that came back one
//!   after the other, each after it was a witness. But these founders and the laggards are `n - q`
//!   at most, which is less than `q`.
//! - A founder that held a logged configuration and has gone blank after `t` is not admitted. Its
//!   witnesses have held none after `t`: they are the laggards, and `f - 1` other blank founders.
//!   As long as no new directory has replaced an old one in the log, the old directory in question
//!   was admitted, so that its own witnesses among the laggards refuse:
//!
//!   | nodes | `q` | `w` | laggards | of these did not meet the old directory, at most | other blank founders | enough for `w`? |
//!   | --- | --- | --- | --- | --- | --- | --- |
//!   | 3 | 2 | 2 | 1 | 0: both others have met it | 0 | no |
//!   | 4 | 3 | 2 | 1 | 1 | 0 | no |
//!   | 5 | 3 | 3 | 2 | 1: three of four have met it, two at most are no laggards | 1 | no |
//!   | 7 | 4 | 5 | 3 | 1: five of six have met it, three at most are no laggards | 2 | no |
//!
//!   Once a new directory has replaced an old one, its node and `q` others hold a logged
//!   configuration, so there are at most `f - 1` laggards. Perhaps none of them has met the
//!   directory that is lost now, which may have come by the log as well. With `f - 1` blank
//!   founders they are `2 * f - 2`: none of three and four nodes, 2 of five, 4 of seven; `w` is
//!   more. (From nine nodes on this asks for more witnesses than the other arguments do.)
//!
//! `a_founding_directory_never_counts_alongside_a_logged_one` goes through all states. The argument
//! takes each election as one moment. More than `f` blank founders at once are not tolerated. A
//! cluster that *one* node has founded needs no witness: if its directory is lost, that node founds
//! another cluster with the same list.
//!
//! The nodes of a new cluster admit each other as soon as enough of them have met, so no flag has
//! to tell a first start from a later one. The price is paid only at that first start, when `w`
//! other nodes have to be up, which may be more than a majority needs. A node that has lost its
//! directory comes back by a membership change, in which its new directory replaces the old one.
//!
//! The file `peers` is one [block] with the magic `rkvpeer\n`. Its body is, in this order: the
//! owner, as in the file `identity`; whether this node's directory is admitted; the number of known
//! nodes, and for each of them its id and the id of its directory; whether the node may found a
//! cluster (not in format 2, where each may). If the file is missing, no node is known, and the
//! node may.
//!
//! ## What a crash may leave on disk
//!
//! A change writes a whole new file and renames it over the old one, so a crash leaves the old
//! contents or the new ones. If the old contents are left, the node has not acted on the change
//! yet: it has not welcomed the node that it met, and has sent nothing that only an admitted node
//! may send.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::raft::NodeId;
use crate::storage::block::{self, Body};
use crate::storage::disk::{DataDir, NamedFile};
use crate::storage::error::StorageError;
use crate::wire::codec::{self, DecodeError};

use super::owner::DirOwner;

pub(in crate::storage) const NAME: &str = "peers";

const MAGIC: &[u8; 8] = b"rkvpeer\n";

const ADVICE: &str = "Check the disk, and start the node again once the other nodes have a \
    quorum: it is then rebuilt from them";

/// What a node knows about the data directories of its cluster. All of it is durable, in the file
/// `peers`.
pub struct Peers {
    dir: DataDir,
    book: PeersFile,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PeersFile {
    owner: DirOwner,
    admitted: bool,
    dirs: BTreeMap<NodeId, u128>,
    founding: bool,
}

/// The file's body in format 2.
#[derive(Deserialize)]
struct PeersFileV2 {
    owner: DirOwner,
    admitted: bool,
    dirs: BTreeMap<NodeId, u128>,
}

impl Body for PeersFile {
    fn decode(format: u32, bytes: &[u8]) -> Result<Self, DecodeError> {
        if format > 2 {
            return codec::decode(bytes);
        }
        let old: PeersFileV2 = codec::decode(bytes)?;
        Ok(Self { owner: old.owner, admitted: old.admitted, dirs: old.dirs, founding: true })
    }
}

/// The result of comparing a peer's data directory with the directory that this node recorded for
/// the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMatch {
    /// The peer has the directory that was recorded, or this node had not met the peer and has
    /// recorded its directory now.
    Known,
    /// The peer has another directory, so it may have forgotten votes and entries. This node is no
    /// witness of the new directory.
    OtherDirectory,
}

impl Peers {
    /// Reads the file `peers` of a data directory. If the file does not exist, no peer is known.
    pub(in crate::storage) fn open(dir: &DataDir, owner: &DirOwner) -> Result<Self, StorageError> {
        let book = if dir.list()?.iter().any(|name| name == NAME) {
            read(dir, owner)?
        } else {
            PeersFile {
                owner: owner.clone(),
                admitted: false,
                dirs: BTreeMap::new(),
                founding: true,
            }
        };
        Ok(Self { dir: dir.clone(), book })
    }

    /// The node that the directory belongs to.
    pub fn own_id(&self) -> NodeId {
        self.book.owner.node
    }

    /// The random id of this node's own directory.
    pub fn own_dir(&self) -> u128 {
        self.book.owner.dir
    }

    /// Whether this directory has enough witnesses to count for peers that know only the node id.
    pub fn admitted(&self) -> bool {
        self.book.admitted
    }

    /// Whether the node may take part in a bootstrap. Permanently false once it has learnt that the
    /// cluster exists: it then witnesses no peer and is never admitted.
    pub fn is_founding(&self) -> bool {
        self.book.founding
    }

    /// Notes that the cluster exists; durable when this returns.
    ///
    /// # Errors
    /// [`StorageError`] if the file cannot be written; then nothing has changed.
    pub fn found_no_more(&mut self) -> Result<(), StorageError> {
        self.change(|book| book.founding = false)
    }

    /// The directories of the nodes that this node has met.
    pub fn known(&self) -> &BTreeMap<NodeId, u128> {
        &self.book.dirs
    }

    /// Records that enough other nodes have welcomed this node; durable when this returns.
    ///
    /// # Errors
    /// [`StorageError`] if the file cannot be written; then nothing has changed.
    pub fn admit(&mut self) -> Result<(), StorageError> {
        self.change(|book| book.admitted = true)
    }

    /// Compares a peer's directory with the one that was recorded for this peer. If this node had
    /// no directory for the peer, it records the directory, durably when this returns.
    ///
    /// # Errors
    /// [`StorageError`] if the file cannot be written; then nothing has changed.
    pub fn meet(&mut self, peer: NodeId, dir_id: u128) -> Result<PeerMatch, StorageError> {
        match self.book.dirs.get(&peer) {
            Some(known) if *known == dir_id => Ok(PeerMatch::Known),
            Some(_) => Ok(PeerMatch::OtherDirectory),
            None => {
                self.change(|book| {
                    book.dirs.insert(peer, dir_id);
                })?;
                Ok(PeerMatch::Known)
            }
        }
    }

    fn change(&mut self, change: impl FnOnce(&mut PeersFile)) -> Result<(), StorageError> {
        let mut book = self.book.clone();
        change(&mut book);
        let block = block::seal(MAGIC, &book);
        self.dir.create(NAME, |file: &NamedFile| file.write(&block, 0))?;
        self.book = book;
        Ok(())
    }
}

/// The owner that the file names; `None` if it cannot be read.
pub(in crate::storage) fn owner(dir: &DataDir) -> Option<DirOwner> {
    let mut bytes = Vec::new();
    dir.open(NAME).ok()?.read_all(&mut bytes).ok()?;
    let book: PeersFile = block::unseal(MAGIC, &bytes).ok()?;
    Some(book.owner)
}

fn read(dir: &DataDir, owner: &DirOwner) -> Result<PeersFile, StorageError> {
    let damaged = |problem| StorageError::Damaged {
        path: dir.path().join(NAME),
        offset: 0,
        problem,
        advice: ADVICE,
    };

    let mut bytes = Vec::new();
    dir.open(NAME)?.read_all(&mut bytes)?;
    let book: PeersFile =
        block::unseal(MAGIC, &bytes).map_err(|error| damaged(error.to_string()))?;
    if book.owner == *owner {
        Ok(book)
    } else {
        Err(damaged(format!("it belongs to {}, not to {owner}", book.owner)))
    }
}

/// How many witnesses admit a directory in a cluster of `size` nodes. Any two sets of witnesses
/// overlap in as many nodes as may fail. After a replacement, they also outnumber the founders
/// without a logged configuration. See the proof in the module comment.
pub fn welcomes_needed(size: usize) -> usize {
    let others = size.saturating_sub(1);
    let may_fail = others / 2;
    let in_common = (others + may_fail).div_ceil(2);
    let beside_the_log = (2 * may_fail).saturating_sub(1);
    match others {
        0 => 0,
        _ => in_common.max(beside_the_log).max(1),
    }
}

/// What decides whether a node may be the witness of a caller's directory, besides the directories
/// that the node has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WitnessFacts {
    /// The node's newest configuration is one of the log, committed or not: its index is not 0.
    pub logged_here: bool,
    /// [`Peers::is_founding`] of the node.
    pub is_founding: bool,
    /// Both nodes were given the same ids of founders, and the caller's is one of them. With two
    /// lists there might be two clusters, and both would count the node.
    pub same_founders: bool,
}

/// Whether a node may be the witness of a directory. A node that has a logged configuration may
/// not: the log says whose directory counts, and it says so to every node of a majority. The top of
/// this file has the argument.
pub fn may_witness(facts: WitnessFacts) -> bool {
    !facts.logged_here && facts.is_founding && facts.same_founders
}

#[cfg(test)]
mod enumerated;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::storage::SimDisk;

    fn owner() -> DirOwner {
        DirOwner { cluster: "test".into(), node: 1, dir: 77 }
    }

    fn open(disk: &SimDisk) -> Result<Peers, StorageError> {
        Peers::open(&DataDir::new(Arc::new(disk.clone())), &owner())
    }

    #[test]
    fn a_peers_first_directory_id_survives_a_crash_and_a_different_one_is_detected() {
        let disk = SimDisk::new(1);
        let mut peers = open(&disk).unwrap();
        assert_eq!(peers.meet(2, 5).unwrap(), PeerMatch::Known);
        let mut peers = open(&disk.crash()).unwrap();
        assert_eq!(peers.meet(2, 5).unwrap(), PeerMatch::Known);
        assert_eq!(peers.meet(2, 6).unwrap(), PeerMatch::OtherDirectory);
        assert_eq!(peers.meet(3, 6).unwrap(), PeerMatch::Known);
    }

    #[test]
    fn a_node_that_learned_that_the_cluster_exists_never_bootstraps_it_again() {
        let disk = SimDisk::new(1);
        let mut peers = open(&disk).unwrap();
        assert!(peers.is_founding());
        peers.found_no_more().unwrap();
        assert!(!open(&disk.crash()).unwrap().is_founding());
    }

    #[test]
    fn admission_to_vote_is_permanent() {
        let disk = SimDisk::new(1);
        let mut peers = open(&disk).unwrap();
        assert!(!peers.admitted());
        peers.admit().unwrap();
        assert!(open(&disk.crash()).unwrap().admitted());
    }

    #[test]
    fn a_peer_that_cannot_be_recorded_stays_unknown() {
        let disk = SimDisk::new(1);
        let mut peers = open(&disk).unwrap();
        disk.fail_at(disk.operations());
        assert!(peers.meet(2, 5).is_err());
        disk.heal();
        assert_eq!(peers.meet(2, 6).unwrap(), PeerMatch::Known);
    }

    #[test]
    fn a_damaged_peers_file_is_not_treated_as_empty() {
        let disk = SimDisk::new(1);
        open(&disk).unwrap().meet(2, 5).unwrap();
        disk.flip_bit(NAME, 20, 3);
        assert!(matches!(open(&disk), Err(StorageError::Damaged { .. })));
    }

    /// Two sets of witnesses have as many nodes in common as the cluster may lose, and at least
    /// one. The node itself is one of those that lost a directory, so a common witness never lost
    /// its own.
    #[test]
    fn no_two_directories_of_one_node_can_both_be_admitted() {
        for size in 2..20_usize {
            let (others, needed) = (size - 1, welcomes_needed(size));
            let in_common = (2 * needed).checked_sub(others);
            let may_fail = (size - 1) / 2;
            assert!(needed <= others, "{size} nodes");
            assert!(in_common >= Some(may_fail.max(1)), "{size} nodes");
        }
        // The argument at the top of this file and the tests of the core use these numbers, too.
        let sizes = [1, 2, 3, 4, 5, 7, 9];
        assert_eq!(sizes.map(welcomes_needed), [0, 1, 2, 2, 3, 5, 7]);
    }

    /// Laggards and blank founders alone, once a new directory has replaced an old one.
    #[test]
    fn lagging_and_empty_nodes_are_too_few_to_admit_a_directory() {
        for size in 3..20_usize {
            let (quorum, may_fail) = (size / 2 + 1, (size - 1) / 2);
            let (laggards, blank) = (size - quorum - 1, may_fail - 1);
            assert!(laggards + blank < welcomes_needed(size), "{size} nodes");
        }
    }

    #[test]
    fn a_cluster_of_four_or_more_can_start_for_the_first_time_without_one_of_its_nodes() {
        for size in 4..20 {
            assert!(welcomes_needed(size) + 1 < size, "{size} nodes");
        }
    }
}
