//! A state's extension survives every copy. Nodes that would skip it refuse the file.

use std::io::{Read, Write};

use proptest::prelude::*;

use crate::storage::Snapshots;
use crate::storage::block::{self, BLOCK};
use crate::storage::disk::DataDir;
use crate::storage::snapshot;
use crate::wire::codec::extension::{self, MAX_BODY};

use super::archives::restore_from;
use super::story::*;
use super::*;

/// The newest block format that 0.5.0 accepts.
const RELEASED: u32 = 3;

fn snapshot_of(state: &[u8]) -> (SimDisk, Snapshots) {
    let disk = SimDisk::new(1);
    let snapshots = open(&disk).0.snapshots();
    let mut writer = snapshots.create(meta(id(1, 1))).unwrap();
    writer.write_all(state).unwrap();
    writer.finish().unwrap();
    (disk, snapshots)
}

fn download(snapshots: &Snapshots, chunk: usize) -> Vec<u8> {
    let mut file = Vec::new();
    loop {
        let (piece, _) = snapshots.lend(1, file.len() as u64, chunk).unwrap();
        if piece.is_empty() {
            return file;
        }
        file.extend_from_slice(&piece);
    }
}

fn disk_with(file: &[u8]) -> SimDisk {
    let disk = SimDisk::new(2);
    disk.set_contents("backup", file);
    disk
}

fn read(file: &[u8]) -> Result<Vec<u8>, StorageError> {
    let file = DataDir::new(Arc::new(disk_with(file))).open("backup")?;
    let mut state = Vec::new();
    snapshot::open_any(file)?.1.read_to_end(&mut state).unwrap();
    Ok(state)
}

/// 0.5.0 checks the footer's format and ignores its padding.
fn read_as_released(file: &[u8]) -> Option<Vec<u8>> {
    let (start, footer) = file.split_at(file.len() - BLOCK);
    let mut plain = footer.to_vec();
    plain[block::padding(footer)].fill(0);
    let file = [start, &block::with_format(plain, RELEASED)].concat();
    (block::format_of(footer) <= RELEASED).then(|| read(&file).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_extension_survives_a_download_and_a_restore(
        body_len in prop_oneof![0..MAX_BODY, Just(MAX_BODY)],
        len in prop_oneof![0..3usize, 0..150_000usize],
        chunk in 1000..3 * BLOCK,
    ) {
        let rest = state(id(1, 1), len);
        let whole = [extension::frame(&vec![7; body_len]), rest].concat();
        let (_, snapshots) = snapshot_of(&whole);
        let copy = download(&snapshots, chunk);
        assert!(read(&copy).unwrap() == whole, "the backup is incomplete");

        // As 0.6.0 to 0.9.0 served it.
        let (start, footer) = copy.split_at(copy.len() - BLOCK);
        let lowered = [start, &block::with_format(footer.to_vec(), RELEASED)].concat();
        let restore = |file: &[u8]| {
            let restored = SimDisk::new(3);
            restore_from(&disk_with(file), &restored).unwrap();
            open(&restored).0.snapshots()
        };
        for snapshots in [snapshots, restore(&copy), restore(&lowered)] {
            let last = snapshots.newest().unwrap().meta.last;
            let file = snapshots.read_chunk(last, 0, usize::MAX).unwrap();
            assert!(read(&file).unwrap() == whole);
            assert!(read_as_released(&file).is_none(), "an older node would start on it");
        }
    }
}

#[test]
fn a_state_without_a_whole_extension_keeps_the_released_format() {
    let frame = extension::frame(b"body");
    let too_long = [&extension::MAGIC[..], &4001u32.to_le_bytes(), &[0; 5000]].concat();
    let cut = (0..frame.len()).map(|len| frame[..len].to_vec());
    for state in cut.chain([too_long]) {
        let (_, snapshots) = snapshot_of(&state);
        let file = snapshots.read_chunk(id(1, 1), 0, usize::MAX).unwrap();
        assert_eq!(download(&snapshots, BLOCK), file);
        assert_eq!(read_as_released(&file), Some(state));
    }
}

#[test]
fn a_damaged_extension_is_noticed_in_the_download() {
    let (disk, snapshots) = snapshot_of(&extension::frame(&[7; 1000]));
    disk.flip_bit(&snapshot::name(id(1, 1)), BLOCK + 500, 0);
    let error = read(&download(&snapshots, BLOCK)).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
}
