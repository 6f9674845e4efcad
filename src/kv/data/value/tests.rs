use proptest::prelude::*;

use super::*;
use crate::kv::policy::cluster_version::V8_ISOLATION;

fn whole(bytes: &[u8]) -> Value {
    let bytes = Bytes::copy_from_slice(bytes);
    Value::new(&bytes, &bytes, None)
}

fn digest_of(value: &Value) -> u64 {
    let mut digest = Digest::new();
    value.digest(&mut digest);
    digest.finish()
}

#[test]
fn a_handle_takes_three_words() {
    assert_eq!(size_of::<Value>(), 3 * size_of::<usize>());
}

#[test]
fn small_appends_gather_into_chunks_that_are_never_moved_again() {
    let line = Bytes::from(vec![b'x'; 64]);
    let mut value = whole(b"");
    let mut first_chunk = None;
    for _ in 0..(4 << 20) / line.len() {
        value.append(&line, &line, None);
        if first_chunk.is_none() && value.len() > CHUNK {
            first_chunk = value.pieces().next().map(<[u8]>::as_ptr);
        }
    }
    assert_eq!(value.len(), 4 << 20);
    assert_eq!(value.pieces().next().map(<[u8]>::as_ptr), first_chunk);
    // `pieces` yields all chunks, and last the tail, which is empty here.
    assert_eq!(value.pieces().count(), (4 << 20) / CHUNK + 1);
    assert!(value.equals(&vec![b'x'; 4 << 20]));
}

#[test]
fn a_clone_keeps_its_content_and_shares_the_chunks() {
    let line = Bytes::from(vec![b'x'; 1000]);
    let mut value = whole(b"");
    (0..20).for_each(|_| value.append(&line, &line, None));
    let clone = value.clone();
    value.append(&line, b"", None);
    value.append(&line, &line[..1], None);
    assert_eq!((clone.len(), value.len()), (20_000, 20_001));
    assert!(clone.equals(&[b'x'; 20_000]));
    let first = |value: &Value| value.pieces().next().map(<[u8]>::as_ptr);
    assert_eq!(first(&clone), first(&value));
}

#[test]
fn a_part_is_shared_if_it_is_most_of_its_source_and_copied_otherwise() {
    let source = Bytes::from(vec![7; 1000]);
    let shares = |part: &[u8]| keep(&source, part).as_ptr() == part.as_ptr();
    assert!(shares(&source[10..]));
    assert!(shares(&source[..875]));
    assert!(!shares(&source[..874]));
    assert!(keep(&source, &source[..0]).is_empty());
}

#[test]
fn a_large_part_becomes_a_chunk_without_a_copy() {
    let source = Bytes::from(vec![7; CHUNK + 10]);
    let mut value = whole(b"before");
    value.append(&source, &source[10..], None);
    assert_eq!(value.pieces().nth(1).unwrap().as_ptr(), source[10..].as_ptr());
    assert_eq!(value.len(), CHUNK + 6);
}

proptest! {
    #[test]
    fn overwrites_and_appends_match_a_vector_and_leave_clones_unchanged(
        edits in prop::collection::vec(
            (prop::option::weighted(0.7, 0..32 * CHUNK), 1..3 * CHUNK, any::<u8>()),
            1..20,
        ),
        version in V8_ISOLATION - 1..=V8_ISOLATION,
    ) {
        let (mut value, mut model) = (whole(b"abc"), b"abc".to_vec());
        for (offset, len, seed) in edits {
            let part: Bytes = (0..len).map(|place| seed ^ place as u8).collect();
            let (clone, before) = (value.clone(), model.clone());
            let start = offset.unwrap_or(model.len());
            match offset {
                Some(_) => {
                    let parts = [(start, &part[..])];
                    let end = start + len;
                    value = Value::overwritten(Some(&value), end, &parts, None, version);
                }
                None => value.append(&part, &part, None),
            }
            model.resize(model.len().max(start + len), 0);
            model[start..][..len].copy_from_slice(&part);
            prop_assert!(value.equals(&model) && clone.equals(&before));
            prop_assert_eq!(value.read(start / 2..start + 1), &model[start / 2..start + 1]);
            prop_assert_eq!(value.read(start..usize::MAX), &model[start..]);
        }
    }

    #[test]
    fn a_value_does_not_depend_on_how_it_was_assembled(
        parts in prop::collection::vec((any::<u8>(), 0..2 * CHUNK), 1..12),
    ) {
        let parts: Vec<Vec<u8>> =
            parts.into_iter().map(|(byte, len)| vec![byte; len]).collect();
        let mut grown = whole(&parts[0]);
        for part in &parts[1..] {
            let part = Bytes::from(part.clone());
            grown.append(&part, &part, None);
        }
        let bytes = parts.concat();
        prop_assert_eq!(grown.len(), bytes.len());
        prop_assert_eq!(digest_of(&grown), digest_of(&whole(&bytes)));
        prop_assert!(grown.equals(&bytes));
        prop_assert_eq!(&grown.to_bytes()[..], &bytes[..]);
        if let Some(last) = bytes.last() {
            let mut other = bytes.clone();
            *other.last_mut().unwrap() = last.wrapping_add(1);
            prop_assert!(!grown.equals(&other));
            prop_assert!(!grown.equals(&bytes[1..]));
            prop_assert_ne!(digest_of(&grown), digest_of(&whole(&other)));
        }
    }
}
