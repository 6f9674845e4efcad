//! Compares this replica's state with that of the others.
//!
//! At a [checkpoint](StateMachine::take_checkpoint), every replica copies its state in O(1). The
//! thread `verify` hashes the copy at low priority, publishes the digest in the node's status, and
//! polls the status of the other members. Each replica judges only itself: if a majority of the
//! voters agrees on another digest, it quarantines its data directory and stops. Without such a
//! majority nobody can tell which state is right, so the mismatch is only reported.
//!
//! A replica that has installed a snapshot has the leader's state, right or wrong. Its digest does
//! not count towards that majority until all members have had equal digests, or it restarts.
//!
//! A replica of an embedded state only reports a mismatch. The likely cause is the program, which
//! all members run, so a majority does not show which state is right.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use super::digests::Results;
use super::handshake::check_claimant;
use super::hasher::Hasher;
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::node::snapshot::throttle::{Pace, Throttled};
use crate::node::store;
use crate::raft::{Configuration, Index, NodeId};
use crate::storage::QuarantineCause;
use crate::util::latency::FIRST_BYTES;
use crate::wire::client::Status;
use crate::wire::embedded::Layout;
use crate::wire::replica::{StateDigest, gauge};

/// How long a member may take to send its status.
const TIMEOUT: Duration = FIRST_BYTES;

/// The pause between two polls of the members that have no digest yet.
const POLL: Duration = Duration::from_millis(250);

/// How long those members are polled.
const POLL_FOR: Duration = Duration::from_secs(300);

/// How long a diverged replica goes on answering status requests, so that the other members and
/// `kvcli verify` see its digest.
const LINGER: Duration = Duration::from_secs(2);

/// Hashes checkpoints and compares the digests with those of the other members.
#[derive(Default)]
pub struct Verifier {
    /// The log index of the last checkpoint.
    index: Index,
    /// The revisions that imports had added by then.
    imported: u64,
    /// The digests of the last checkpoint, this node's included; empty once the comparison is over.
    digests: BTreeMap<NodeId, u64>,
    /// The members among those whose state is an unconfirmed copy.
    copies: BTreeSet<NodeId>,
    /// The node's uptime at which the comparison ends.
    deadline: Duration,
}

impl Verifier {
    /// Hashes the pending checkpoint, if there is one, and polls the members whose digests are
    /// missing: `status_of` takes an id and an address. Returns whether to poll again soon.
    ///
    /// # Errors
    /// This replica has diverged. It refuses clients, its data directory is quarantined, and the
    /// caller has to stop the node.
    pub fn step<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        mut status_of: impl FnMut(NodeId, &str) -> Option<Status>,
    ) -> Result<bool, NodeError> {
        self.hash_pending(shared);
        if self.digests.is_empty() {
            return Ok(false);
        }

        let members = shared.with_raft(|raft| raft.committed_configuration().configuration.clone());
        let mut is_complete = true;
        for member in members.contacts() {
            if self.digests.contains_key(&member.id) || shared.is_stopping() {
                continue;
            }

            let status = status_of(member.id, &member.address);
            let status = status.filter(|status| status.id == member.id);
            let offset = status.as_ref().map_or(0, Status::fork_offset);
            // A replica of another fork has another offset, and must not be skipped.
            let expected = (self.index + self.imported).saturating_add(offset);
            let found = status.as_ref().and_then(StateDigest::of);
            match found.filter(|found| found.lineage == gauge::shorten(members.lineage())) {
                Some(found) if found.index == expected => {
                    let layout = status.as_ref().map(Layout::of).unwrap_or_default();
                    self.record(shared, member.id, found.digest, &layout)
                }
                _ => is_complete = false,
            }

            if status.is_some_and(|status| status.gauge(gauge::VERIFY_COPIED) == Some(1)) {
                self.copies.insert(member.id);
            }
        }

        self.judge(shared, &members)?;
        let mut results = shared.verification.results.lock();
        if is_complete && results.differing == 0 {
            results.copied.take_if(|snapshot| *snapshot < self.index);
        }

        if is_complete || shared.uptime() > self.deadline {
            self.digests.clear();
        }
        Ok(!self.digests.is_empty())
    }

    fn hash_pending<S: StateMachine>(&mut self, shared: &Shared<S>) {
        let Some((index, state)) = shared.verification.pending.lock().take() else {
            return;
        };

        self.digests.clear();
        self.copies.clear();
        let offsets = S::offsets_in(&state);
        self.index = index;
        self.imported = offsets.map_or(0, |(_, imported)| imported);
        let revision =
            offsets.map_or_else(|| shared.lineage.revision_at(index), |offsets| index + offsets.0);

        // The copy retains every value that is overwritten while it is hashed. No write should wait
        // for that memory, so the hashing hurries when memory gets short, and then gives up.
        let began = shared.uptime();
        let resident = shared.replica().resident();
        let pace = |_| {
            if shared.is_stopping() {
                Pace::GiveUp
            } else {
                Pace::under(shared.replica().copy_pressure(resident))
            }
        };
        let hasher = Hasher::of(store::snapshot_of::<S>(&state));
        let mut out = Throttled::new(hasher, shared.clock(), || shared.activity(), pace);
        let written = S::write_snapshot(&state, &mut out);

        let (digest, layout) = match written.and_then(|()| out.into_inner().finish()) {
            Ok(hashed) => hashed,
            Err(_) if shared.is_stopping() => return,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                log::warn!("replica verification was skipped: {error}");
                return;
            }
            Err(_) => {
                log::warn!(
                    "replica verification was skipped, because writes need the memory of its \
                     copy. If this repeats, lower the quota or add memory"
                );
                return;
            }
        };

        self.digests.insert(shared.config.id, digest);
        self.deadline = shared.uptime() + POLL_FOR;
        let mut results = shared.verification.results.lock();
        *results = Results {
            index: revision,
            digest,
            layout,
            hash_ms: (shared.uptime() - began).as_millis() as u64,
            differing: 0,
            ..*results
        };
    }

    fn record<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        member: NodeId,
        theirs: u64,
        layout: &Layout,
    ) {
        self.digests.insert(member, theirs);
        let mut results = shared.verification.results.lock();
        let Results { index, digest, .. } = *results;
        if theirs == digest {
            return;
        }

        // During an upgrade, an embedded state may have other fields on another member. Unequal
        // digests then do not prove unequal data.
        if results.layout.as_ref().is_some_and(|ours| !ours.is_comparable(layout)) {
            drop(results);
            log::warn!(
                "the state of node {member} has other fields. Unless it runs another release of \
                 the program, its data is unequal: run kvcli verify"
            );
            return;
        }

        // `mismatches` counts checkpoints, so only the first member that differs raises it.
        results.mismatches += u64::from(results.differing == 0);
        results.differing += 1;
        drop(results);
        log::error!(
            "replicas differ at revision {index}: node {member} has the state digest \
             {theirs:013x}, this node {digest:013x}"
        );
    }

    fn judge<S: StateMachine>(
        &self,
        shared: &Shared<S>,
        members: &Configuration,
    ) -> Result<(), NodeError> {
        let results = shared.verification.results.lock().clone();
        let is_embedded = results.layout.is_some();
        if is_embedded {
            return Ok(());
        }

        let Results { index, digest, .. } = results;
        // A member that has installed a snapshot only repeats the leader's state: do not count it.
        let mut independent = self.digests.clone();
        independent.retain(|id, _| !self.copies.contains(id));
        let Some(agreed) = agreed(&independent, members).filter(|agreed| *agreed != digest) else {
            return Ok(());
        };

        shared.update_and_send(|replica| {
            replica.abandon();
            replica.transfer(None);
        });
        let evidence = format!(
            "at revision {index} its state digest was {digest:013x}, and that of a majority \
             {agreed:013x}"
        );
        shared.lineage.quarantine(QuarantineCause::Diverged, &evidence).map_or(Ok(()), Err)
    }

    /// Runs until the node stops.
    pub(in crate::node) fn run<S: StateMachine>(
        mut self,
        shared: &Shared<S>,
    ) -> Result<(), NodeError> {
        sync::lower_priority();
        let (nudger, nudged) = sync::nudges();
        *shared.verification.nudger.lock() = Some(nudger);

        // The recorded address is ignored, because the settings may give another one to dial.
        let status_of = |id, _: &str| shared.status_at(id, &shared.dial_address(id)?, TIMEOUT);

        while !shared.is_stopping() {
            check_claimant(shared);
            match self.step(shared, status_of) {
                Ok(true) => nudged.wait_for(POLL),
                Ok(false) => nudged.wait(),
                Err(diverged) => {
                    shared.wait_until(LINGER, |_| false);
                    return Err(diverged);
                }
            }
        }
        Ok(())
    }
}

/// The digest that a majority of the voters has, if there is one.
fn agreed(digests: &BTreeMap<NodeId, u64>, members: &Configuration) -> Option<u64> {
    let mut candidates = digests.values().copied();
    candidates.find(|digest| members.has_quorum(|voter| digests.get(&voter.id) == Some(digest)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv;
    use crate::machine::At;

    #[test]
    fn the_digest_is_sha_256_before_cluster_version_8() {
        let mut store = kv::Kv::new(kv::Limits::default());
        for cluster_version in 2..=8 {
            let index = u64::from(cluster_version);
            store.apply(
                At { index, time_ms: 0 },
                &kv::Command::Raise { cluster_version }.to_bytes(),
            );
            let mut hasher = Hasher::of(Some(&store.snapshot()));
            io::Write::write_all(&mut hasher, b"abc").unwrap();
            let expected = match cluster_version {
                8 => xxhash_rust::xxh3::xxh3_64(b"abc"),
                _ => 0xba78_16bf_8f01_cfea,
            };
            assert_eq!(
                hasher.finish().unwrap().0,
                gauge::shorten(expected),
                "at {cluster_version}"
            );
        }
    }

    #[test]
    fn only_a_majority_of_all_voters_decides_which_digest_is_right() {
        let members = Configuration::of_voters(1..=5);
        let of = |digests: &[(NodeId, u64)]| agreed(&digests.iter().copied().collect(), &members);
        assert_eq!(of(&[(1, 7), (2, 8), (3, 8), (4, 8)]), Some(8));
        assert_eq!(of(&[(1, 7), (2, 8), (3, 8)]), None, "a minority decides");
        assert_eq!(of(&[(1, 7), (2, 8), (3, 8), (6, 8)]), None, "a non-voter counts");
    }
}
