//! Backups: copies of a snapshot's file outside of any data directory, and new data directories
//! made from them. The path of a backup may also be `-` or a [pipe](super::pipe).
//!
//! A restored directory looks like that of a node that has a snapshot and has lost its log: the
//! vote file holds the snapshot's term and no vote, and the log is empty. At the node's first
//! start, the log is reset after the snapshot's last entry, which is the second case in
//! `recovery.rs`.
//!
//! # What a crash may leave on disk
//!
//! - *While a backup is made:* an unfinished file, whose name is that of the backup and `.new`. A
//!   file that has the backup's own name is complete and verified.
//! - *While a directory is restored:* see [`in_place`]. Earlier versions left a directory named
//!   like the data directory and `.new`, which [`layout::check_not_half_restored`] looks for.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::raft::{Configuration, HardState, LoggedConfiguration, NodeId, SnapshotMeta, Write};

use super::disk::{DataDir, Disk, NamedFile, Owner, ReadOnlyDisk, RealDisk, unfinished};
use super::error::{StorageError, at};
use super::pipe::Pipe;
use super::repair::in_place;
use super::snapshot::{self, SnapshotInfo, SnapshotReader};
use super::voter::identity;
use super::voter::origin::OriginWriter;
use super::voter::owner::Identity;
use super::voter::quarantine;
use super::{Options, Storage, layout};

/// A running node may remove a snapshot while it is copied; the next attempt takes a newer one.
const ATTEMPTS: usize = 3;

/// How many bytes a backup copies at a time.
const COPIED_BYTES: u64 = 1 << 20;

const ANOTHER_BACKUP: &str = "Use another backup, and look for the cause";

/// Precedes the state machine's identity in a backup that has only some keys, so that no node can
/// start from it.
const PARTIAL: &str = "part of ";

/// Follows [`PARTIAL`] if a preface precedes the state. 0.11.0 wrote none.
#[cfg(feature = "cli")]
const PREFACED: &str = "prefaced ";

/// What a backup has copied, and what it could not use.
#[derive(Debug)]
pub struct Backup {
    /// The snapshot that is in the backup.
    pub info: SnapshotInfo,
    /// One error for each newer snapshot that was skipped as damaged.
    pub passed_over: Vec<StorageError>,
}

/// Copies the newest valid snapshot of a data directory to the file `to`, and verifies the copy.
/// The directory is only read, so a node may run on it. Writes after the snapshot are left out:
/// [`StoredState`](super::StoredState) includes them.
///
/// # Errors
/// [`StorageError::Unusable`] if the directory holds no valid snapshot, or if `to` exists already;
/// [`StorageError::Io`] if copying fails; as [`inspect`](super::inspect) if the directory cannot be
/// read; [`StorageError::WrongDirectory`] if it is quarantined as diverged.
pub fn back_up(dir: &Path, to: &Path) -> Result<Backup, StorageError> {
    check_target(to)?;
    let source = DataDir::new(Arc::new(ReadOnlyDisk::new(dir)));
    // List the directory before reading any file in it: if the directory is missing, the error then
    // names the directory and not a file.
    in_place::check_complete(&source, &source.list()?)?;
    quarantine::check_not_diverged(&source)?;
    let (_, identity) = identity::read_any(&source)?;
    let owner = snapshot::SnapshotOwner::from(&identity);

    let mut passed_over = Vec::new();
    for _ in 0..ATTEMPTS {
        passed_over.clear();
        for last in snapshot::newest_first(&source)? {
            match snapshot::verify(&source, &owner, last) {
                Ok(info) => match copy(&dir.join(snapshot::name(last)), to) {
                    Ok(()) => return Ok(Backup { info, passed_over }),
                    Err(error) if error.is_not_found() => {}
                    Err(error) => return Err(error),
                },
                Err(StorageError::NoSnapshot { .. }) => {}
                Err(error) => passed_over.push(error),
            }
        }
    }

    let problem = match passed_over.first() {
        Some(error) => format!("it holds no valid snapshot: {error}"),
        None => "it holds no snapshot".into(),
    };
    let advice = "Let the node take one (kvcli snapshot), then try again";
    Err(unusable(dir, problem, advice))
}

/// Writes and verifies a backup from downloaded chunks. `next` returns the chunk at an offset, or
/// `None` at the end.
///
/// # Errors
/// [`StorageError::Unusable`] if `to` exists already; [`StorageError::Damaged`] if the pieces are
/// no valid snapshot; [`StorageError::Io`]; the errors of `next`. After an error there is no file.
pub fn gather<E: From<StorageError>>(
    to: &Path,
    next: impl FnMut(u64) -> Result<Option<Bytes>, E>,
) -> Result<SnapshotInfo, E> {
    publish(to, Owner::default(), |dir, name| gather_into(dir, name, next))
}

/// A downloaded snapshot, in a temporary file without a name.
#[cfg(feature = "cli")]
pub(crate) struct Received(DataDir);

#[cfg(feature = "cli")]
impl Received {
    const NAME: &str = "the downloaded snapshot";

    /// Saves and verifies the chunks, as [`gather`] does.
    pub fn gather<E: From<StorageError>>(
        next: impl FnMut(u64) -> Result<Option<Bytes>, E>,
    ) -> Result<Self, E> {
        let disk = super::disk::temporary::Temporary::new();
        let dir = DataDir::new(Arc::new(disk.map_err(at(Path::new(Self::NAME), "write to"))?));
        write_pieces(&dir, Self::NAME, next).map(|_| Self(dir))
    }

    /// As [`open_backup`].
    pub fn open(&self) -> Result<(String, SnapshotReader), StorageError> {
        let (owner, reader) = snapshot::open_any(self.0.open(Self::NAME)?)?;
        Ok((owner.machine, reader))
    }
}

/// Lets `write` create and verify a backup, which ends up in the file or the pipe `to`.
fn publish<T, E: From<StorageError>>(
    to: &Path,
    owner: Owner,
    write: impl FnOnce(&DataDir, &str) -> Result<T, E>,
) -> Result<T, E> {
    if let Some(pipe) = Pipe::target(to)? {
        return pipe.send(write);
    }
    check_absent(to)?;
    write(&beside(to, owner)?, file_name(to)?)
}

/// Refuses a path that no backup can be written to, before the work of making one.
pub(crate) fn check_target(to: &Path) -> Result<(), StorageError> {
    match Pipe::target(to)? {
        Some(_) => Ok(()),
        None => check_absent(to),
    }
}

/// Checks that a new backup would not overwrite a file.
///
/// # Errors
/// [`StorageError::Unusable`].
pub fn check_absent(to: &Path) -> Result<(), StorageError> {
    if to.exists() {
        let advice = "Nothing is overwritten: choose another name, or move it away first";
        Err(unusable(to, "it already exists", advice))
    } else {
        Ok(())
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), StorageError> {
    let source = open_file(from)?;
    publish(to, Owner::of(parent(from)), |dir, name| copy_into(&source, dir, name))
}

/// Writes and verifies a backup of the state that `write_state` writes. If root writes it, it belongs
/// to the owner of the directory `source`.
pub(crate) fn write_backup_for(
    source: Option<&Path>,
    to: &Path,
    identity: &Identity,
    meta: SnapshotMeta,
    write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<SnapshotInfo, StorageError> {
    let owner = source.map(Owner::of).unwrap_or_default();
    publish(to, owner, |dir, name| export(dir, name, to, identity, meta, write_state))
}

/// Writes a [partial](PARTIAL) backup. Its name is predictable, so another user's pipe of that name
/// must not receive it. `preface` comes back from [`read_preface`].
#[cfg(feature = "cli")]
pub(crate) fn write_partial(
    to: &Path,
    may_replace: bool,
    of: &Identity,
    meta: SnapshotMeta,
    preface: &[u8],
    write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<SnapshotInfo, StorageError> {
    if !may_replace {
        check_absent(to)?;
    }
    let identity = Identity { machine: format!("{PARTIAL}{PREFACED}{}", of.machine), ..of.clone() };
    export(&beside(to, Owner::default())?, file_name(to)?, to, &identity, meta, |out| {
        out.write_all(&(preface.len() as u64).to_le_bytes())?;
        out.write_all(preface)?;
        write_state(out)
    })
}

/// Reads what precedes the state in a backup, which is nothing in a whole one. Also returns the
/// identity of the machine to which that state belongs.
#[cfg(feature = "cli")]
pub(crate) fn read_preface<'a>(
    machine: &'a str,
    state: &mut SnapshotReader,
) -> io::Result<(&'a str, Vec<u8>)> {
    use io::Read as _;

    let machine = machine.trim_start_matches(PARTIAL);
    let Some(machine) = machine.strip_prefix(PREFACED) else { return Ok((machine, Vec::new())) };
    let (mut length, mut preface) = ([0; 8], Vec::new());
    state.read_exact(&mut length)?;
    state.take(u64::from_le_bytes(length)).read_to_end(&mut preface)?;
    Ok((machine, preface))
}

fn export(
    dir: &DataDir,
    name: &str,
    to: &Path,
    identity: &Identity,
    meta: SnapshotMeta,
    write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<SnapshotInfo, StorageError> {
    check_no_leftover(dir, &unfinished(name))?;
    snapshot::export(dir, name, identity.into(), meta, |writer| {
        write_state(writer).map_err(|error| error.downcast().unwrap_or_else(at(to, "write to")))
    })
}

/// As [`write_backup_for`], for a file that belongs to the user of this process.
pub(crate) fn write_backup(
    to: &Path,
    identity: &Identity,
    meta: SnapshotMeta,
    write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> Result<SnapshotInfo, StorageError> {
    write_backup_for(None, to, identity, meta, write_state)
}

fn check_no_leftover(dir: &DataDir, temp: &str) -> Result<(), StorageError> {
    if dir.list()?.iter().any(|name| name == temp) {
        let advice = "It is left from a backup that was interrupted: remove it and try again";
        return Err(unusable(&dir.path().join(temp), "it already exists", advice));
    }
    Ok(())
}

fn beside(file: &Path, owner: Owner) -> Result<DataDir, StorageError> {
    let disk =
        RealDisk::unlocked(parent(file), owner).map_err(at(parent(file), "open the directory"))?;
    Ok(DataDir::new(Arc::new(disk)))
}

/// Copies a snapshot's file to `name`.
pub(super) fn copy_into(source: &NamedFile, dir: &DataDir, name: &str) -> Result<(), StorageError> {
    let len = source.len()?;
    let copied = gather_into(dir, name, |offset| {
        let mut bytes = vec![0; COPIED_BYTES.min(len - offset) as usize];
        source.read(&mut bytes, offset)?;
        Ok::<_, StorageError>((!bytes.is_empty()).then(|| bytes.into()))
    });
    copied.map(drop)
}

/// Writes the pieces of a snapshot to `name`. Until the file is synced and verified, its name ends
/// in `.new`.
fn gather_into<E: From<StorageError>>(
    dir: &DataDir,
    name: &str,
    next: impl FnMut(u64) -> Result<Option<Bytes>, E>,
) -> Result<SnapshotInfo, E> {
    let temp = unfinished(name);
    check_no_leftover(dir, &temp)?;
    let gathered = write_pieces(dir, &temp, next).and_then(|info| {
        dir.rename(&temp, name)?;
        Ok(info)
    });

    if gathered.is_err() {
        // If this fails, the next backup reports the leftover file.
        let _ = dir.remove(&temp);
    }
    let info = gathered?;
    dir.sync()?;
    Ok(info)
}

fn write_pieces<E: From<StorageError>>(
    dir: &DataDir,
    temp: &str,
    mut next: impl FnMut(u64) -> Result<Option<Bytes>, E>,
) -> Result<SnapshotInfo, E> {
    let file = dir.create_unfinished(temp)?;
    let mut offset = 0;
    while let Some(bytes) = next(offset)? {
        file.write(&bytes, offset)?;
        offset += bytes.len() as u64;
    }

    file.sync()?;
    let (_, copy) = snapshot::open_any(dir.open(temp)?)?;
    Ok(copy.verify()?)
}

/// Opens a backup, to read the state that it holds. Also returns the identity of the state machine
/// that can read it.
///
/// # Errors
/// [`StorageError::Damaged`] if the file is not a snapshot; [`StorageError::Io`].
pub fn open_backup(file: &Path) -> Result<(String, SnapshotReader), StorageError> {
    let (owner, reader) = open(file)?;
    Ok((owner.machine, reader))
}

/// Opens a backup, lets `read` look at its state, and verifies all of it in the same pass, since a
/// pipe can be read only once. The identity's node is 0.
#[cfg(feature = "cli")]
pub(crate) fn open_verified<T>(
    file: &Path,
    read: impl FnOnce(&Identity, &mut SnapshotReader) -> io::Result<T>,
) -> Result<T, StorageError> {
    let (owner, mut reader) = open(file)?;
    let identity = Identity { cluster: owner.cluster, node: 0, machine: owner.machine };

    let found = read(&identity, &mut reader).map_err(|error| {
        error.downcast().unwrap_or_else(|error: io::Error| StorageError::Damaged {
            path: file.into(),
            offset: 0,
            problem: format!("its state cannot be read: {error}"),
            advice: ANOTHER_BACKUP,
        })
    });

    found.and_then(|found| reader.verify().map(|_| found)).map_err(for_backup)
}

/// The name of the cluster that wrote a backup.
#[cfg(feature = "cli")]
pub(crate) fn cluster_of_backup(file: &Path) -> Result<String, StorageError> {
    let (owner, _) = open(file)?;
    Ok(owner.cluster)
}

/// Makes a new data directory for one node of a new cluster, with the state of the snapshot in
/// `from`. Every member of the new cluster is to be made from the same file. Terms and indexes
/// continue those of the snapshot, and the directory records its [`Origin`](super::Origin).
/// `members` is what the new cluster is founded with: whatever configuration the file holds, it is
/// that of another cluster.
///
/// The directory may be a mount point. If root restores, the files belong to the owner of the
/// directory, or else to the owner of the closest directory above it.
///
/// # Errors
/// [`StorageError::Unusable`] if the directory is not empty; [`StorageError::Damaged`] if `from` is
/// not a valid snapshot; [`StorageError::Io`]. After an error the directory has no state, or the
/// next start finishes the restore.
pub fn restore(
    from: &Path,
    dir: &Path,
    cluster: &str,
    node: NodeId,
    members: Configuration,
) -> Result<SnapshotInfo, StorageError> {
    // Check both paths before anything is created.
    restore_state(dir, Source::open(from, cluster, node, members)?.0)
}

/// As [`restore`], from any source.
pub(crate) fn restore_state(dir: &Path, source: Source) -> Result<SnapshotInfo, StorageError> {
    create(dir, |to| {
        check_empty(&DataDir::new(to.clone()))?;
        in_place::replace(to, None, |new| source.fill(new, Options::default()))
    })
}

/// Refuses a directory that [`restore`] would refuse.
pub(crate) fn check_restorable(dir: &Path) -> Result<(), StorageError> {
    RealDisk::prepare(dir)?;
    if dir.exists() {
        check_empty(&DataDir::new(Arc::new(ReadOnlyDisk::new(dir))))?;
    }
    Ok(())
}

/// Opens an empty or missing directory for `fill`. If `fill` fails, a directory that this call has
/// created is removed, provided that it is still empty.
fn create(
    dir: &Path,
    fill: impl FnOnce(Arc<dyn Disk>) -> Result<SnapshotInfo, StorageError>,
) -> Result<SnapshotInfo, StorageError> {
    check_restorable(dir)?;

    let existed = dir.exists();
    let owner = Owner::of_new(dir);
    let to = Arc::new(RealDisk::open_for(dir.to_path_buf(), owner)?);
    owner.give_dir(dir);

    let restored = fill(to.clone());
    if restored.is_err() && !existed && to.list().is_ok_and(|names| names.is_empty()) {
        let _ = fs::remove_dir_all(dir);
    }
    restored
}

/// Refuses to restore into a directory with anything but leftovers and set-aside files in it.
fn check_empty(dir: &DataDir) -> Result<(), StorageError> {
    let names = dir.list()?;
    in_place::check_complete(dir, &names)?;
    let is_in_the_way =
        |name: &&String| !in_place::is_leftover(name) && !layout::is_set_aside(name);
    let Some(name) = names.iter().filter(is_in_the_way).min() else {
        return Ok(());
    };
    let advice = "Name the directory of the node's `data` setting. If it holds a node's files, \
                  kvnode restore --replace sets them aside. Nothing was changed";
    Err(unusable(dir.path(), format!("it is not empty (it holds {name:?})"), advice))
}

/// As [`restore`], from the backup `file` on the disk `from` onto the empty disk `to`. The new
/// directory gets a log with these options. Any snapshot file of a data directory is a backup.
///
/// # Errors
/// As [`restore`].
#[cfg(any(test, feature = "unstable"))]
pub fn restore_in(
    from: Arc<dyn Disk>,
    file: &str,
    to: Arc<dyn Disk>,
    cluster: &str,
    node: NodeId,
    members: Configuration,
    options: Options,
) -> Result<SnapshotInfo, StorageError> {
    let (owner, reader) = snapshot::open_any(DataDir::new(from).open(file)?).map_err(for_backup)?;
    check_empty(&DataDir::new(to.clone()))?;
    let identity = Identity { cluster: cluster.into(), node, machine: owner.machine };
    in_place::replace(to, None, |new| Source::of(identity, reader, members).fill(new, options))
}

type WriteState = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()>>;

/// What a restored directory is to hold.
pub(crate) struct Source {
    pub identity: Identity,
    /// Has the new cluster's members.
    pub meta: SnapshotMeta,
    /// About how large its snapshot will be.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only a dry run reads it"))]
    pub bytes: u64,
    pub write_state: WriteState,
}

impl Source {
    /// The state in a backup, for one node of a new cluster, and what the backup says of itself.
    pub fn open(
        file: &Path,
        cluster: &str,
        node: NodeId,
        members: Configuration,
    ) -> Result<(Self, SnapshotInfo), StorageError> {
        let (owner, reader) = open(file)?;
        if owner.machine.starts_with(PARTIAL) {
            let problem = "it holds only the keys of one deletion, which kvcli undo has saved";
            return Err(unusable(file, problem, "Repeat that undo in the directory of the file"));
        }
        let identity = Identity { cluster: cluster.into(), node, machine: owner.machine };
        let info = reader.info().clone();
        Ok((Self::of(identity, reader, members), info))
    }

    pub(super) fn of(
        identity: Identity,
        mut reader: SnapshotReader,
        members: Configuration,
    ) -> Self {
        let meta = SnapshotMeta {
            configuration: LoggedConfiguration::founding(members),
            ..reader.info().meta.clone()
        };
        let bytes = reader.info().bytes;
        let copy = move |out: &mut dyn io::Write| io::copy(&mut reader, out).map(drop);
        Self { identity, meta, bytes, write_state: Box::new(copy) }
    }

    /// Writes the state, which verifies it. `dir` names the target in errors.
    pub(super) fn write_to<W: io::Write>(
        self,
        out: W,
        dir: &Path,
    ) -> Result<OriginWriter<W>, StorageError> {
        let mut writer = OriginWriter::new(out, self.meta.last);
        (self.write_state)(&mut writer).map_err(|error| match error.downcast() {
            Ok(error) => for_backup(error),
            Err(error) => at(dir, "write to")(error),
        })?;
        Ok(writer)
    }

    /// Makes the files of the directory; all of them are durable when this returns.
    pub(super) fn fill(
        self,
        disk: Arc<dyn Disk>,
        options: Options,
    ) -> Result<SnapshotInfo, StorageError> {
        let dir = disk.dir().to_path_buf();
        let (mut storage, _) = Storage::open(disk, &self.identity, options)?;

        // The node's term must be at least the snapshot's. No node of the new cluster leads in this
        // very term, because an election always begins a higher one. So no new entry has the term
        // and index of an entry that the old cluster wrote after the snapshot's last entry.
        storage.write(&Write {
            id: 0,
            hard_state: Some(HardState { term: self.meta.last.term, vote: None }),
            entries: Vec::new(),
            restart: None,
        })?;

        let snapshot = storage.snapshots().create(self.meta.clone())?;
        self.write_to(snapshot, &dir)?.finish(&storage.dir, &storage.owner)?.finish()
    }
}

/// Opens a snapshot's file, which may lie anywhere, and returns the cluster and the state machine
/// that it belongs to.
pub(super) fn open(path: &Path) -> Result<(snapshot::SnapshotOwner, SnapshotReader), StorageError> {
    const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh"];
    let file = open_file(path)?;
    let name = file.path().to_path_buf();
    let mut head = vec![0; file.len()?.min(32) as usize];
    file.read(&mut head, 0)?;

    snapshot::open_any(file).map_err(|error| {
        let path = name.as_path();
        match foreign_snapshot(&head) {
            Some((problem, advice)) => unusable(path, problem, advice),
            None if head.starts_with(b"{\"") => {
                unusable(path, "it is JSON, not a backup", "Use kvcli import")
            }
            None if COMPRESSED.iter().any(|magic| head.starts_with(magic)) => {
                unusable(path, "it is compressed", "Decompress it into a pipe, and name the file -")
            }
            None => for_backup(error),
        }
    })
}

/// Recognises another store's snapshot by its first bytes. Returns what it is, and what to do.
pub(crate) fn foreign_snapshot(head: &[u8]) -> Option<(&'static str, &'static str)> {
    /// The magic number in the first page of a bbolt database.
    const BBOLT: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
    if head.starts_with(b"REDIS0") || head.starts_with(b"VALKEY0") {
        Some(("it is a Redis RDB file", "Use kvcli import"))
    } else if head.get(16..20) == Some(&BBOLT) {
        let advice = "Restore an etcd server from it, and run: kvcli import etcd://HOST:PORT";
        Some(("it is an etcd snapshot", advice))
    } else {
        None
    }
}

pub(super) fn open_file(path: &Path) -> Result<NamedFile, StorageError> {
    if let Some(pipe) = Pipe::source(path)? {
        return pipe.receive();
    }
    DataDir::new(Arc::new(ReadOnlyDisk::new(parent(path)))).open(file_name(path)?)
}

fn file_name(path: &Path) -> Result<&str, StorageError> {
    let name = path.file_name().and_then(|name| name.to_str());
    name.ok_or_else(|| {
        let advice = "Name a file, with a name that is UTF-8";
        unusable(path, "it is not the name of a file", advice)
    })
}

/// Replaces the usual advice for a damaged snapshot, which does not apply to a backup.
pub(super) fn for_backup(error: StorageError) -> StorageError {
    match error {
        StorageError::Damaged { path, offset, problem, .. } => {
            StorageError::Damaged { path, offset, problem, advice: ANOTHER_BACKUP }
        }
        other => other,
    }
}

pub(super) fn unusable(
    path: &Path,
    problem: impl Into<String>,
    advice: &'static str,
) -> StorageError {
    StorageError::Unusable { path: path.to_path_buf(), problem: problem.into(), advice }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}
