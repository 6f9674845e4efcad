//! Which keys of an RDB file are imported, and with which TTLs.

use super::load;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::tests::{Store, run, store};
use crate::cli::migrate::files::rdb::{Clock, Selection, read, verify};
use crate::cli::migrate::unix_ms;

/// A file without a checksum.
fn file(records: &[&[u8]]) -> Vec<u8> {
    [&b"REDIS0012"[..], &records.concat(), b"\xff", &[0; 8]].concat()
}

/// A string, and a hash whose field `f` expires with it. The field `g` has no TTL.
fn expiring_at(end_ms: i64) -> Vec<u8> {
    let end = end_ms.to_le_bytes();
    file(&[b"\xfc", &end, b"\0\x01k\x01v", b"\x18\x01h", &end, b"\x02\x01\x01f\x01v\0\x01g\x01v"])
}

#[test]
fn keys_and_fields_expire_at_their_time_on_the_clock_of_their_server() {
    for clock_ahead_ms in [0, -3_600_000] {
        for left_ms in [0, 600_000] {
            let clerk = store("");
            let began = unix_ms();
            let file = expiring_at(began + left_ms + clock_ahead_ms);
            let selection =
                Selection { database: None, clock: Clock::Source { ahead_ms: clock_ahead_ms } };
            load(&clerk, |sink| read("", &file[..], selection, sink).unwrap());
            let expected = match left_ms {
                0 => -2..=-2,
                _ => began + left_ms - unix_ms()..=left_ms,
            };
            for command in ["PTTL k", "HPTTL h FIELDS 1 f"] {
                let ttl: i64 = run(&clerk, command)[1..].parse().unwrap();
                assert!(expected.contains(&ttl), "{command}: {ttl}, not {expected:?}");
            }
            assert_eq!(run(&clerk, "PTTL h; HPTTL h FIELDS 1 g"), ":-1 :-1");
        }
    }
}

#[test]
fn a_key_beyond_database_15_is_reported_unless_it_is_left_out_or_moved() {
    let file = file(&[b"\xfe\x0f\0\x01a\x01v", b"\xfe\x10\0\x01b\x01v"]);
    for (database, target, skipped, in_database_0) in
        [(None, None, 1, ""), (Some(15), None, 0, ""), (Some(16), Some(0), 0, "b")]
    {
        let clerk = store("");
        let selection = Selection { database, ..Selection::default() };
        let report = load(&clerk, |sink| {
            sink.database = target;
            read("", &file[..], selection, sink).unwrap();
            assert_eq!(sink.accepted, 1);
        });
        assert_eq!(report.skipped.get(), skipped);
        assert_eq!(run(&clerk, "KEYS *"), in_database_0);
    }
}

#[test]
fn the_start_of_an_append_only_file_is_reported_as_incomplete() {
    for name in [&b"\x08aof-base"[..], b"\x0caof-preamble"] {
        for flag in [0, 1] {
            let file = file(&[b"\xfa", name, &[1, b'0' + flag]]);
            let report =
                load(&store(""), |sink| read("", &file[..], Selection::default(), sink).unwrap());
            assert_eq!(report.skipped.get(), u64::from(flag));
        }
    }
}

#[test]
fn verifying_reads_the_whole_file_and_finds_the_database_of_the_stream() {
    let mut file = file(&[b"\xfa\x0erepl-stream-db\x013", b"\0\x01k\x01v"]);
    let verified = |bytes: &[u8]| verify("", bytes, &Interrupt::that_ends()).ok();
    assert_eq!(verified(&file), Some(3));
    assert!((0..file.len()).all(|len| verified(&file[..len]).is_none()));
    *file.last_mut().unwrap() = 1;
    assert_eq!(verified(&file), None);
}

#[test]
fn a_newer_file_is_refused_only_for_an_unknown_type_or_record() {
    let valkey_hash = b"\x16\x01k\x01\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff";
    for (header, record, is_read) in [
        (b"REDIS0015", &b"\0\x01k\x01v"[..], true),
        (b"REDIS0015", b"\x1d\x01k\x01v", false),
        (b"REDIS0015", b"\xf2", false),
        (b"REDIS0079", valkey_hash, false),
        (b"VALKEY081", valkey_hash, true),
        (b"VALKEY081", b"\x18\x01k", false),
    ] {
        let bytes = [header, record, b"\xff", &[0; 8]].concat();
        match crate::cli::migrate::files::rdb::verify("", &bytes[..], &Interrupt::that_ends()) {
            Ok(_) => assert!(is_read, "{record:?}"),
            Err(error) => {
                assert!(!is_read && error.to_string().contains("not supported"), "{error}")
            }
        }
    }
}

#[test]
fn a_key_or_a_field_is_left_out_from_the_millisecond_of_its_deadline_on() {
    const SAVED_MS: i64 = 1_800_000_000_000;
    const TARGET_MS: i64 = SAVED_MS + 3_600_000;
    for (clock, now_ms) in [(Clock::Target, TARGET_MS), (Clock::Saved, SAVED_MS)] {
        for (left_ms, ttls, expired) in [(-1, ":-2 :-2", 1), (0, ":-2 :-2", 1), (1, ":1 :1", 0)] {
            let mut file = expiring_at(now_ms + left_ms);
            file.splice(9..9, *b"\xfa\x05ctime\x0a1800000000");
            let clerk = Store::with_clock(TARGET_MS.cast_unsigned()).clerk();
            let selection = Selection { database: None, clock };
            let report = load(&clerk, |sink| read("", &file[..], selection, sink).unwrap());
            assert_eq!(run(&clerk, "PTTL k; HPTTL h FIELDS 1 f"), ttls, "{now_ms}, {left_ms}");
            assert_eq!(report.expired.get(), expired, "{now_ms}, {left_ms}");
            assert_eq!(run(&clerk, "HGET h g"), "v");
        }
    }
}

#[test]
fn a_hash_counts_as_expired_only_once_all_its_fields_have() {
    const END_MS: u64 = 1_800_000_000_000;
    // The field `f` ends then, and `g` a millisecond later.
    let file = file(&[b"\x18\x01h", &END_MS.to_le_bytes(), b"\x02\x01\x01f\x01v\x02\x01g\x01v"]);
    for (now_ms, fields, expired) in
        [(END_MS - 1, ":2", 0), (END_MS, ":1", 0), (END_MS + 1, ":0", 1)]
    {
        let clerk = Store::with_clock(now_ms).clerk();
        let report = load(&clerk, |sink| read("", &file[..], Selection::default(), sink).unwrap());
        assert_eq!((&*run(&clerk, "HLEN h"), report.expired.get()), (fields, expired));
    }
}
