//! The newest state is an extension, followed by a state that 0.5.0 reads.

use proptest::prelude::*;

use super::client::Client;
use super::snapshots::{restored, written};
use super::*;
use crate::kv::history::credit::MAX_CLOSED;
use crate::wire::codec::extension;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn edited_strings_need_no_extension_and_restart_alike(
        edits in prop::collection::vec((0..4, 0..70_000usize, any::<bool>()), 1..12),
    ) {
        let (mut client, mut restarting) = (Client::newest(), Client::newest());
        for (kind, offset, restarts) in edits {
            let line = match kind {
                0 => format!("SET k {}", "v".repeat(offset + 1)),
                1 => format!("APPEND k {}", "a".repeat(offset / 10 + 1)),
                _ => format!("SETRANGE k {offset} x"),
            };
            assert_eq!(client.redis(&line), restarting.redis(&line));
            let (bytes, limits) = (written(&client.replica.kv), &client.replica.kv.limits);
            assert!(written(&restarting.replica.kv) == bytes);
            let older = &bytes[extension::at_start(&bytes).len()..];
            let store = restored(limits.clone(), older).unwrap();
            assert_eq!(store.level(), cluster_version::V7_DATABASES);
            assert!(written(&store) == older);
            if restarts {
                restarting.replica.kv = restored(limits.clone(), &bytes).unwrap();
            }
        }
    }

    #[test]
    fn every_number_of_an_extension_is_restored(
        threshold_and_division in any::<[u64; 19]>(),
        expired in 0..1u64 << 56,
        period in (0..1u64 << 56, 0..1u64 << 56),
    ) {
        let bytes = written(&Client::newest().replica.kv);
        let older = &bytes[extension::at_start(&bytes).len()..];
        for closed in 0..=MAX_CLOSED as u64 {
            let periods = (0..=closed).flat_map(|it| [0, period.0 ^ it, period.1]);
            let numbers = [9].into_iter().chain(threshold_and_division).chain([expired, closed]);
            let body = Vec::from_iter(numbers.chain(periods).flat_map(u64::to_le_bytes));
            let state = [&extension::frame(&body), older].concat();
            assert!(written(&restored(Limits::default(), &state).unwrap()) == state);
        }
    }
}

/// 0.5.0 refuses a state that marks a shorter string.
#[test]
fn strings_are_marked_as_paged_from_64_kib() {
    for len in [8192, 65_535, 65_536] {
        let mut client = Client::newest();
        client.redis(&format!("SETRANGE k {} x", len - 1));
        let (_, value) = client.replica.kv.keyspace.db0.iter().next().unwrap();
        assert_eq!(value.is_paged(), len == 65_536, "{len} bytes");
    }
}

#[test]
fn a_malformed_or_misplaced_extension_is_refused() {
    let bytes = written(&Client::newest().replica.kv);
    let (frame, older) = bytes.split_at(extension::at_start(&bytes).len());
    let body = extension::read_body(&mut &frame[extension::MAGIC.len()..]).unwrap();
    for len in 0..body.len() + 9 {
        let mut resized = body.clone();
        resized.resize(len, 0);
        let state = [&extension::frame(&resized), older].concat();
        let is_read = restored(Limits::default(), &state).is_ok();
        assert_eq!(is_read, len == body.len(), "{len} bytes");
    }
    let too_old = written(&Client::at_version(cluster_version::V6_BUDGET).replica.kv);
    for state in [&too_old, &bytes] {
        assert!(restored(Limits::default(), &[frame, state].concat()).is_err());
    }
}

#[cfg(feature = "cli")]
#[test]
fn only_tools_skip_the_extension_of_a_later_release() {
    let read_by_tool = |bytes: &[u8]| {
        let mut state = crate::kv::without_newer_extension(bytes).unwrap();
        written(&Kv::new(Limits::default()).restore(&mut state).unwrap())
    };
    let bytes = written(&Client::newest().replica.kv);
    let older = &bytes[extension::at_start(&bytes).len()..];
    let later = [&extension::frame(&13u64.to_le_bytes()), older].concat();
    assert_eq!(read_by_tool(&bytes), bytes);
    assert_eq!(read_by_tool(older), older);
    assert_eq!(read_by_tool(&later), older);
    let error = restored(Limits::default(), &later).err().unwrap();
    assert!(error.to_string().contains("format version 13"), "{error}");
}
