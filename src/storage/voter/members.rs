//! The file `members`: the last committed membership that this node knows, with addresses.
//!
//! The log and snapshots are authoritative. This copy lets a node that cannot read them find its
//! peers. It also records a pending join, so that the node repeats the request after a restart.
//! Self-repair sets that flag, and so does a first join request, because an uncommitted membership
//! entry may be truncated. A removed node does not set it.
//!
//! The file is one [block] with the magic `rkvmemb\n`. Its body is, in this order: the owner, as in
//! the file `identity`; the configuration's index; the configuration, encoded as in the log; the
//! join flag. Before a joining node knows any member, the configuration is empty and its index 0.
//!
//! A missing or damaged file counts as empty. A read error prevents the start, because the node
//! could forget a pending join. The file is replaced atomically.

use serde::{Deserialize, Serialize};

use crate::raft::{Index, LoggedConfiguration, MemberId};
use crate::storage::block::{self, Body};
use crate::storage::disk::{DataDir, NamedFile};
use crate::storage::error::StorageError;
use crate::wire::codec::{self, DecodeError};

use super::owner::DirOwner;

pub(in crate::storage) const NAME: &str = "members";

const MAGIC: &[u8; 8] = b"rkvmemb\n";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MembersFile {
    owner: DirOwner,
    members: LoggedConfiguration,
    is_join_pending: bool,
}

impl Body for MembersFile {
    fn decode(_format: u32, bytes: &[u8]) -> Result<Self, DecodeError> {
        let contents: Self = codec::decode(bytes)?;
        if contents.is_join_pending && contents.members == LoggedConfiguration::default() {
            return Ok(contents);
        }
        let validated = contents.members.configuration.validate();
        validated.map(|()| contents).map_err(DecodeError::Malformed)
    }
}

/// The members that a data directory names for a node that cannot read its log any more.
pub struct AddressBook {
    dir: DataDir,
    owner: DirOwner,
    written: Option<MembersFile>,
}

impl AddressBook {
    /// Opens the address book of a directory. A book that is missing or damaged has nothing in it.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the file cannot be read.
    pub(in crate::storage) fn open(dir: &DataDir, owner: &DirOwner) -> Result<Self, StorageError> {
        let written = match read(dir, owner) {
            Ok(contents) => Some(contents),
            Err(StorageError::Damaged { .. }) => None,
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        };
        Ok(Self { written, dir: dir.clone(), owner: owner.clone() })
    }

    /// The configuration that the book holds.
    pub fn members(&self) -> Option<&LoggedConfiguration> {
        let members = self.written.as_ref().map(|contents| &contents.members);
        members.filter(|members| has_members(members))
    }

    /// Whether a join is pending: no committed configuration has included this directory since its
    /// self-repair or join request.
    pub fn is_join_pending(&self) -> bool {
        self.written.as_ref().is_some_and(|contents| contents.is_join_pending)
    }

    /// The index of the committed configuration in the book, if that has this directory; 0 if not.
    pub fn member_index(&self) -> Index {
        let members = self.members().filter(|_| !self.is_join_pending());
        let members = members.filter(|members| self.has_this_dir(members));
        members.map_or(0, |members| members.index)
    }

    /// The index of the configuration in the book, if that lacks this node and no join is pending.
    pub(crate) fn removed_at(&self) -> Option<Index> {
        let members = self.members().filter(|_| !self.is_join_pending())?;
        let own = members.configuration.contact(self.owner.node);
        own.is_none().then_some(members.index)
    }

    /// Durably records a committed configuration. Skips the initial configuration, and those that
    /// are not newer than the recorded one, which a restarted node sees again.
    ///
    /// # Errors
    /// [`StorageError::Io`]; then the book is as it was, or holds the new configuration.
    pub fn write(&mut self, members: &LoggedConfiguration) -> Result<(), StorageError> {
        let is_join_pending = self.is_join_pending() && !self.has_this_dir(members);
        if members.index == 0 {
            return Ok(());
        }

        // Indexes of different lineages are not comparable.
        let is_newer = |known: &LoggedConfiguration| {
            let lineage = known.configuration.lineage();
            members.index > known.index || members.configuration.lineage() != lineage
        };
        if self.members().is_none_or(is_newer) {
            return self.replace(members.clone(), is_join_pending);
        }

        // A configuration that is not newer still ends a pending join if it has this directory.
        match (is_join_pending == self.is_join_pending(), self.members().cloned()) {
            (false, Some(known)) => self.replace(known, is_join_pending),
            _ => Ok(()),
        }
    }

    /// Durably records a pending join, unless the recorded configuration includes this directory.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn ask(&mut self) -> Result<(), StorageError> {
        let members = self.members().cloned().unwrap_or_default();
        if self.is_join_pending() || self.has_this_dir(&members) {
            Ok(())
        } else {
            self.replace(members, true)
        }
    }

    /// Writes the book of a directory that replaces a damaged one.
    pub(in crate::storage) fn begin(
        &mut self,
        members: LoggedConfiguration,
    ) -> Result<(), StorageError> {
        self.replace(members, true)
    }

    fn has_this_dir(&self, members: &LoggedConfiguration) -> bool {
        let me = MemberId { id: self.owner.node, dir: self.owner.dir };
        let configuration = &members.configuration;
        let mut all = configuration.contacts();
        all.any(|member| configuration.seats(member, me))
    }

    fn replace(
        &mut self,
        members: LoggedConfiguration,
        is_join_pending: bool,
    ) -> Result<(), StorageError> {
        let contents = MembersFile { owner: self.owner.clone(), members, is_join_pending };
        let block = block::seal(MAGIC, &contents);
        self.dir.create(NAME, |file: &NamedFile| file.write(&block, 0))?;
        self.written = Some(contents);
        Ok(())
    }
}

/// What the book of this owner holds.
///
/// # Errors
/// [`StorageError::Damaged`] if it is not valid; [`StorageError::Io`], also if it is missing.
pub(in crate::storage) fn members(
    dir: &DataDir,
    owner: &DirOwner,
) -> Result<LoggedConfiguration, StorageError> {
    let members = read(dir, owner)?.members;
    if has_members(&members) {
        Ok(members)
    } else {
        Err(StorageError::Damaged {
            path: dir.path().join(NAME),
            offset: 0,
            problem: "it names no member: this node never joined".to_string(),
            advice: "Start it with --join on an empty directory",
        })
    }
}

fn has_members(members: &LoggedConfiguration) -> bool {
    members.configuration.contacts().next().is_some()
}

fn read(dir: &DataDir, owner: &DirOwner) -> Result<MembersFile, StorageError> {
    let file = dir.open(NAME)?;
    let mut bytes = Vec::new();
    file.read_all(&mut bytes)?;

    let damaged = |problem: String| StorageError::Damaged {
        path: file.path().to_path_buf(),
        offset: 0,
        problem,
        advice: "The node does not need it, and rewrites it",
    };
    let contents: MembersFile =
        block::unseal(MAGIC, &bytes).map_err(|error| damaged(error.to_string()))?;
    if contents.owner == *owner {
        Ok(contents)
    } else {
        Err(damaged(format!("it belongs to {}, not to {owner}", contents.owner)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::raft::{Configuration, Member};
    use crate::storage::{Outcome, SimDisk, Unreadable};

    fn book(disk: &SimDisk) -> AddressBook {
        let owner = DirOwner { cluster: "test".into(), node: 1, dir: 77 };
        AddressBook::open(&DataDir::new(Arc::new(disk.clone())), &owner).expect("a good disk")
    }

    fn logged(index: u64) -> LoggedConfiguration {
        LoggedConfiguration { index, configuration: Configuration::of_voters([1, index]) }
    }

    #[test]
    fn recorded_members_survive_a_crash() {
        let disk = SimDisk::new(1);
        assert_eq!(book(&disk).members(), None);
        book(&disk).write(&logged(3)).unwrap();
        book(&disk).write(&logged(4)).unwrap();
        let lost = disk.crash_with(Outcome::Lost);
        assert_eq!(book(&lost).members(), Some(&logged(4)));
    }

    #[test]
    fn an_unchanged_configuration_costs_no_write() {
        let disk = SimDisk::new(1);
        book(&disk).write(&logged(3)).unwrap();
        let before = disk.operations();
        book(&disk).write(&logged(3)).unwrap();
        book(&disk).write(&logged(0)).unwrap();
        assert_eq!(disk.operations(), before);
    }

    #[test]
    fn an_older_member_list_after_a_restart_does_not_replace_a_newer_one() {
        let disk = SimDisk::new(1);
        book(&disk).write(&logged(4)).unwrap();
        book(&disk).write(&logged(3)).unwrap();
        assert_eq!(book(&disk).members(), Some(&logged(4)));
        // Another cluster, made of what was left of this one.
        let mut recovered = logged(2);
        let members = recovered.configuration.members().to_vec();
        recovered.configuration = Configuration::of(9, members, Vec::new());
        book(&disk).write(&recovered).unwrap();
        assert_eq!(book(&disk).members(), Some(&recovered));
    }

    #[test]
    fn a_directory_is_marked_as_rebuilt_until_it_is_a_member() {
        let disk = SimDisk::new(1);
        book(&disk).begin(logged(3)).unwrap();
        // Here node 1 has another directory.
        book(&disk).write(&logged(4)).unwrap();
        assert!(book(&disk.crash()).is_join_pending());
        let mut let_in = logged(4);
        let member = Member { dir: Some(77), ..let_in.configuration.members()[0].clone() };
        let_in.configuration = Configuration::of(1, vec![member], Vec::new());
        book(&disk).write(&let_in).unwrap();
        assert!(!book(&disk.crash()).is_join_pending());
        // It is removed, and stays away.
        book(&disk).write(&logged(9)).unwrap();
        assert!(!book(&disk.crash()).is_join_pending());
    }

    #[test]
    fn a_directory_is_marked_as_joining_until_it_is_a_member() {
        let disk = SimDisk::new(1);
        book(&disk).ask().unwrap();
        let lost = disk.crash_with(Outcome::Lost);
        assert!(book(&lost).is_join_pending());
        assert_eq!(book(&lost).members(), None);
        // It reads of members in its log, and is none of them.
        book(&disk).write(&logged(4)).unwrap();
        assert!(book(&disk).is_join_pending());
        let mut let_in = logged(5);
        let member = Member { dir: Some(77), ..let_in.configuration.members()[0].clone() };
        let_in.configuration = Configuration::of(1, vec![member], Vec::new());
        book(&disk).write(&let_in).unwrap();
        // The thread that asks may come a little later than the one that records this.
        book(&disk).ask().unwrap();
        assert!(!book(&disk.crash()).is_join_pending());
    }

    #[test]
    fn an_unreadable_members_file_is_not_treated_as_empty() {
        let disk = SimDisk::new(1);
        book(&disk).ask().unwrap();
        let owner = book(&disk).owner;
        let dir = DataDir::new(Arc::new(disk.clone()));
        disk.fail_reads(Unreadable::File(NAME.to_string()));
        let opened = AddressBook::open(&dir, &owner);
        assert!(opened.is_err(), "the node would forget that it has to ask");
        disk.fail_reads(Unreadable::Nothing);
        assert!(book(&disk).is_join_pending());
    }

    #[test]
    fn a_damaged_members_file_reads_as_empty_and_is_rewritten() {
        let disk = SimDisk::new(1);
        book(&disk).write(&logged(3)).unwrap();
        disk.flip_bit(NAME, 100, 2);
        assert_eq!(book(&disk).members(), None);
        book(&disk).write(&logged(3)).unwrap();
        assert_eq!(book(&disk).members(), Some(&logged(3)));
    }
}
