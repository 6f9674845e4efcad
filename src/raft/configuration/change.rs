//! Membership changes: validates a change and computes the next configuration.
//!
//! A new member always enters as a non-voter and is promoted by a later change, which must wait for
//! the first to commit. So every voter appears in a committed configuration before its vote counts,
//! and every later leader knows it.
//!
//! Changing the voters goes through joint consensus (thesis 4.3). Other changes leave the quorums
//! unchanged and take a single entry.

use std::collections::BTreeMap;

use super::{Configuration, MAX_CONFIGURATION_WEIGHT, MAX_VOTERS, Member, MemberRole};
use crate::raft::error::ChangeError;
use crate::raft::types::{DirectoryId, Index, NodeId};

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a node. A voter starts as [joining](MemberRole::Joining) and does not vote yet.
    Add(Member),
    /// Promotes a learner to voter once it has caught up.
    Promote(NodeId),
    /// Demotes a voter or joining member to learner.
    Demote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Replaces a member's data directory. A voter regains its vote once it has caught up.
    Replace {
        /// The member.
        id: NodeId,
        /// Its new data directory.
        dir: DirectoryId,
        /// The address of the replacement.
        address: String,
    },
    /// Changes a member's address.
    Move {
        /// The member.
        id: NodeId,
        /// The data directory found at the new address; must be the member's own.
        dir: DirectoryId,
        /// The new address.
        address: String,
    },
    /// Changes the addresses of all members that the list has, which must be distinct.
    MoveAll(BTreeMap<NodeId, String>),
    /// Makes a joining member a voter. The leader proposes this once the member has caught up.
    Seat(NodeId),
    /// Records the data directories of members that have none yet. The leader proposes this once
    /// they have responded.
    Settle {
        /// The data directories.
        dirs: BTreeMap<NodeId, DirectoryId>,
        /// The lineage, if the cluster has none yet; not 0.
        lineage: u64,
    },
}

/// The result of an accepted change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The index of the configuration with the change. The change is complete once this index is
    /// committed and the configuration is no longer joint.
    pub index: Index,
    /// False if the change had already been made, as on a retry.
    pub is_new: bool,
}

impl Change {
    /// Applies the change to a non-joint configuration. The result is joint if the voters change,
    /// and equals `current` if the change was already made. Other members are unaffected.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is invalid regardless of the cluster's state.
    pub fn applied_to(&self, current: &Configuration) -> Result<Configuration, ChangeError> {
        self.apply(current, false)
    }

    /// With `force`, a member may move to another member's address: members that have swapped
    /// addresses can only be moved one at a time. Quorums do not depend on addresses.
    pub(crate) fn apply(
        &self,
        current: &Configuration,
        force: bool,
    ) -> Result<Configuration, ChangeError> {
        let mut members = current.members().to_vec();
        self.edit(&mut members)?;
        if members == current.members() && !matches!(self, Change::Settle { .. }) {
            return Ok(current.clone());
        }

        if !(force && matches!(self, Change::Move { .. })) {
            check_addresses(&members, self.address())?;
        }

        let next = match self {
            Change::Settle { lineage, .. } if current.is_founding() => {
                Configuration::of(*lineage, members, Vec::new())
            }
            // No joint consensus is needed: an empty seat never counted, and during bootstrap only
            // these admitted directories did.
            Change::Settle { .. } => Configuration::of(current.lineage(), members, Vec::new()),
            _ => changed(current, members),
        };
        self.check_size(current, &next)?;
        Ok(next)
    }

    /// The node that the change concerns, if there is a single one.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Change::Add(Member { id, .. })
            | Change::Promote(id)
            | Change::Demote(id)
            | Change::Remove(id)
            | Change::Replace { id, .. }
            | Change::Move { id, .. }
            | Change::Seat(id) => Some(*id),
            Change::MoveAll(_) | Change::Settle { .. } => None,
        }
    }

    /// The address that the change assigns, and to which node.
    fn address(&self) -> Option<(NodeId, &str)> {
        match self {
            Change::Add(Member { id, address, .. })
            | Change::Replace { id, address, .. }
            | Change::Move { id, address, .. } => Some((*id, address)),
            _ => None,
        }
    }

    fn edit(&self, members: &mut Vec<Member>) -> Result<(), ChangeError> {
        match self {
            Change::Add(new) => return add(members, new),
            Change::Remove(id) => members.retain(|member| member.id != *id),
            Change::Promote(id) => {
                let member = find(members, *id)?;
                if member.role == MemberRole::Learner {
                    member.role = MemberRole::Joining;
                }
            }
            Change::Seat(id) => {
                let member = find(members, *id)?;
                if member.role == MemberRole::Joining {
                    member.role = MemberRole::Voter;
                }
            }
            Change::Demote(id) => find(members, *id)?.role = MemberRole::Learner,
            Change::Replace { id, dir, address } => replace(find(members, *id)?, *dir, address),
            Change::Move { id, dir, address } => {
                let member = find(members, *id)?;
                if member.dir.is_some_and(|known| known != *dir) {
                    return Err(ChangeError::OtherDirectory { id: *id, address: address.clone() });
                }
                member.address.clone_from(address);
            }
            Change::MoveAll(addresses) => {
                for member in members {
                    if let Some(address) = addresses.get(&member.id) {
                        member.address.clone_from(address);
                    }
                }
            }
            Change::Settle { dirs, .. } => {
                for member in members {
                    member.dir = member.dir.or(dirs.get(&member.id).copied());
                }
            }
        }
        Ok(())
    }

    fn check_size(&self, current: &Configuration, next: &Configuration) -> Result<(), ChangeError> {
        if next.voters().next().is_none() {
            // Only a change of one voter can take the last one away.
            return Err(ChangeError::LastVoter(self.node().unwrap_or_default()));
        }

        let to_vote = |configuration: &Configuration| {
            configuration.members().iter().filter(|member| member.is_to_vote()).count()
        };
        if to_vote(next) > to_vote(current).max(MAX_VOTERS) {
            return Err(ChangeError::TooManyVoters);
        }

        // Also check the largest configuration ahead: a joint one with all joining members voting.
        let voters = next.members().iter().filter(|member| member.is_to_vote());
        let later = Configuration::of(1, next.members().to_vec(), voters.cloned().collect());
        let assigns_address = self.address().is_some() || matches!(self, Change::MoveAll(_));
        let weight = next.weight().max(if assigns_address { later.weight() } else { 0 });
        if weight <= MAX_CONFIGURATION_WEIGHT {
            Ok(())
        } else {
            Err(ChangeError::TooLarge { weight })
        }
    }
}

fn find(members: &mut [Member], id: NodeId) -> Result<&mut Member, ChangeError> {
    let mut members = members.iter_mut();
    let member = members.find(|member| member.id == id);
    member.ok_or(ChangeError::NotMember(id))
}

fn add(members: &mut Vec<Member>, new: &Member) -> Result<(), ChangeError> {
    let id = new.id;
    if let Ok(known) = find(members, id) {
        // A retry succeeds, even if the member has been promoted since.
        let is_same = known.dir == new.dir
            && known.address == new.address
            && known.is_to_vote() == new.is_to_vote();
        let address = known.address.clone();
        return if is_same { Ok(()) } else { Err(ChangeError::AlreadyMember { id, address }) };
    }

    let role = match new.role {
        MemberRole::Learner => MemberRole::Learner,
        MemberRole::Joining | MemberRole::Voter => MemberRole::Joining,
    };
    members.push(Member { role, ..new.clone() });
    members.sort_by_key(|member| member.id);
    Ok(())
}

fn replace(member: &mut Member, dir: DirectoryId, address: &str) {
    if member.dir == Some(dir) {
        return;
    }

    member.dir = Some(dir);
    member.address = address.to_string();
    if member.role == MemberRole::Voter {
        member.role = MemberRole::Joining;
    }
}

/// Rejects an address that another member already has.
fn check_addresses(
    members: &[Member],
    assigned: Option<(NodeId, &str)>,
) -> Result<(), ChangeError> {
    let Some((id, address)) = assigned.filter(|(_, address)| !address.is_empty()) else {
        return Ok(());
    };
    let mut others = members.iter().filter(|member| member.id != id);
    match others.find(|member| member.address == address) {
        None => Ok(()),
        Some(by) => Err(ChangeError::AddressTaken { address: address.to_string(), by: by.id }),
    }
}

/// The configuration with these members: joint if the voters differ.
fn changed(current: &Configuration, members: Vec<Member>) -> Configuration {
    let next = Configuration::of(current.lineage(), members, Vec::new());
    let named = |member: &Member| (member.id, member.dir);
    if current.voters().map(named).eq(next.voters().map(named)) {
        next
    } else {
        let outgoing = current.voters().cloned().collect();
        Configuration::of(current.lineage(), next.members().to_vec(), outgoing)
    }
}

#[cfg(test)]
mod tests;
