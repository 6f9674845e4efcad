//! Sends generated keys through each kind of file, between stores whose time the test sets.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::cli::batch;
use crate::cli::commands::backup::contents::Contents;
use crate::cli::dispatch::{Backend, Session};
use crate::cli::error::exit;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::tests::{Cancelling, Store};
use crate::cli::migrate::{libraries, unix_ms};
use crate::cli::parse::invocation::Invocation;
use crate::cli::parse::request::Format;
use crate::client::{Clerk, Options, transaction};
use crate::kv::{Content, Expiry, LATEST_TIME_QUERY, Life, Maintenance};
use crate::testkit::scaled;

/// Clusters in 2001 and in 2096, for which the clock of `kvcli` is far ahead and far behind.
const EPOCHS_MS: [u64; 2] = [1_000_000_000_000, 4_000_000_000_000];
const MAX_TTL_MS: u64 = 4000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Carrier {
    Lines,
    Rdb,
    LinesOfBackup,
    RdbOfBackup,
    Backup,
}

const CARRIERS: [Carrier; 5] =
    [Carrier::Lines, Carrier::Rdb, Carrier::LinesOfBackup, Carrier::RdbOfBackup, Carrier::Backup];

/// Returns the exit code, the output and the errors.
fn kvcli(clerk: Clerk, backend: Backend, line: &str) -> (u8, String, String) {
    let mut session = Session::new(clerk, Arc::new(Interrupt::that_ends()), Format::Raw, false);
    session.backend = backend;
    let request = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
    let (mut out, mut errors) = (Vec::new(), Vec::new());
    let code = batch::invoke(&mut session, &request, &mut out, &mut errors);
    (code, String::from_utf8(out).unwrap(), String::from_utf8(errors).unwrap())
}

#[track_caller]
fn succeed(store: &Arc<Store>, line: &str) -> String {
    let (code, out, errors) = kvcli(store.clerk(), Backend::Other, line);
    assert_eq!(code, 0, "{line}: {out}{errors}");
    out
}

impl Carrier {
    /// Saves the store, and returns the command that loads it.
    fn save(self, source: &Arc<Store>, directory: &TempDir, export_options: &str) -> String {
        let [backup, file] = ["backup", "file"].map(|name| directory.path().join(name));
        let is_rdb = matches!(self, Self::Rdb | Self::RdbOfBackup);
        let format = if is_rdb { "rdb --for redis-7.4" } else { "jsonl" };
        let export = format!("export {} --format {format} {export_options}", file.display());
        source.back_up(&backup);
        match self {
            Self::Backup => return format!("restore {}", backup.display()),
            Self::Lines | Self::Rdb => _ = succeed(source, &export),
            Self::LinesOfBackup | Self::RdbOfBackup => {
                let contents = Contents::open(&backup).unwrap();
                let clerk = contents.clerk(Options::default());
                assert_eq!(kvcli(clerk, Backend::Backup(contents), &export).0, 0);
            }
        }
        format!("import {}", file.display())
    }
}

fn execute(clerk: &Clerk, database: u8, command: &str) {
    let words = command.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    clerk.redis(vec![transaction(database, [words])]).unwrap().remove(0).unwrap();
}

/// A store with strings, and unless `has_only_strings` with lists and hashes, of which one needs a
/// staging key. Most keys and fields have a TTL.
fn generated(random: &mut ChaCha8Rng, epoch_ms: u64, has_only_strings: bool) -> Arc<Store> {
    let store = Store::with_clock(epoch_ms);
    let clerk = store.clerk();
    let mut below = |limit: u64| random.next_u64() % limit;
    let large = 1 + below(3);
    for number in 0..16 {
        let (kind, database) = if has_only_strings { (0, 0) } else { (number % 4, below(2) * 3) };
        let run = |command: String| execute(&clerk, database as u8, &command);
        let value = "v".repeat(if number == large { 45_000 } else { 3 });
        // The other hashes end with their last field.
        let has_lasting_fields = kind == 2;
        for element in 0..6 {
            match kind {
                0 => run(format!("SET k{number} {element}")),
                1 => run(format!("RPUSH k{number} {element}{value}")),
                _ => run(format!("HSET k{number} f{element} {value}")),
            }
            if kind >= 2 && (!has_lasting_fields || below(2) == 0) {
                let ttl_ms = 1 + below(MAX_TTL_MS / 6 * (element + 1));
                run(format!("HPEXPIRE k{number} {ttl_ms} FIELDS 1 f{element}"));
            }
        }
        if below(3) > 0 {
            run(format!("PEXPIRE k{number} {}", 1 + below(MAX_TTL_MS)));
        }
    }
    store
}

/// A key by its database and name, or a field of it.
type Name = (u8, Bytes, Option<Vec<u8>>);

/// The TTL of each key and field that is alive; `u64::MAX` if it has none.
fn ttls(store: &Store) -> BTreeMap<Name, u64> {
    let mut ttls = BTreeMap::new();
    for record in store.records().into_iter().filter(|record| record.expiry != Expiry::In(0)) {
        let name = |field| (record.database, record.key.clone(), field);
        ttls.insert(name(None), if let Expiry::In(ms) = record.expiry { ms } else { u64::MAX });
        if let Content::Collection(collection) = &record.content {
            for (_, row) in collection.rows() {
                let ttl = row.get(2).map(|ms| str::from_utf8(ms).unwrap().parse().unwrap());
                let field = row[0].iter().take(4).copied().collect();
                ttls.insert(name(Some(field)), ttl.unwrap_or(u64::MAX));
            }
        }
    }
    ttls
}

fn count(result: &str, name: &str) -> usize {
    let found = result.split_whitespace().find_map(|pair| pair.strip_prefix(name));
    found.map_or(0, |number| number.parse().unwrap())
}

#[test]
fn keys_and_fields_end_at_their_deadline_whatever_file_has_carried_them() {
    for (seed, carrier) in (0..scaled(4, 16)).flat_map(|seed| CARRIERS.map(|it| (seed, it))) {
        let case = format!("seed {seed}, {carrier:?}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let epoch_ms = EPOCHS_MS[seed as usize % 2];
        let source = generated(&mut random, epoch_ms, seed % 4 == 3);
        let saved_ms = random.next_u64() % 500;
        source.pass(saved_ms);
        let directory = TempDir::new().unwrap();
        let load = carrier.save(&source, &directory, "");
        let saved_keys = ttls(&source).keys().filter(|name| name.2.is_none()).count();

        // Time passes before the load, and with each of its requests.
        let loaded_ms = saved_ms + random.next_u64() % 1000;
        let step_ms = random.next_u64() % 60;
        let target = Store::with_clock(epoch_ms + loaded_ms);
        target.set_step(step_ms);
        let result = succeed(&target, &load);
        let counted = ["imported=", "restored=", "expired="].map(|name| count(&result, name));
        assert!(counted.iter().sum::<usize>() >= saved_keys, "{case}: a key is not counted");
        source.pass(loaded_ms + target.time_ms() - saved_ms);

        let (expected, found) = (ttls(&source), ttls(&target));
        for (name, ttl_ms) in &expected {
            // A field is left with 1 ms at its deadline.
            let found_ms = found.get(name).copied().unwrap_or(1);
            assert!(found_ms >= *ttl_ms || is_due(name, &expected), "{case}: {name:?} ends early");
        }
        for (name, ttl_ms) in &found {
            // The TTL of a field counts from its write, which may first have to open a session.
            let slack_ms = if name.2.is_some() { 2 * step_ms + 1 } else { 0 };
            let is_late = *ttl_ms > expected.get(name).unwrap_or(&0).saturating_add(slack_ms);
            let is_kept_by_fields = !expected.contains_key(&(name.0, name.1.clone(), None))
                && found
                    .range(name..)
                    .skip(1)
                    .take_while(|(it, _)| it.1 == name.1)
                    .any(|(_, ttl_ms)| *ttl_ms <= 2 * step_ms + 1);
            assert!(!is_late || is_kept_by_fields, "{case}: {name:?} outlives its deadline");
        }
    }
}

#[test]
fn a_load_is_called_not_executed_only_if_it_wrote_nothing() {
    let source = Store::with_clock(EPOCHS_MS[0]);
    let code = "#!lua name=one\nredis.register_function('one', function() return 1 end)";
    let words = vec!["loadlibrary".into(), code.into(), "replace".into()];
    libraries::load(&source.clerk(), words).unwrap();
    for (database, command) in [(0, "SET a v"), (0, "SET b v PX 9000"), (3, "RPUSH c v")] {
        execute(&source.clerk(), database, command);
    }

    let carriers = CARRIERS.map(|carrier| (carrier, TempDir::new().unwrap()));
    let mut loads = Vec::from_iter(carriers.iter().map(|(it, to)| it.save(&source, to, "")));
    // This file has the library at its other end.
    let lines = succeed(&source, "export");
    let reversed = carriers[0].1.path().join("reversed");
    fs::write(&reversed, Vec::from_iter(lines.lines().rev()).join("\n")).unwrap();
    loads.push(format!("import {}", reversed.display()));

    for load in loads {
        for case in Cancelling::cases() {
            let target = Store::with_clock(EPOCHS_MS[0]);
            let clerk = Cancelling::clerk(&target.clerk(), case, None);
            let (code, _, errors) = kvcli(clerk, Backend::Other, &load);
            let items = target.records().len() + libraries::names(&target.clerk()).unwrap().len();
            if code == exit::DONE {
                assert_eq!(items, 4, "{load}");
                break;
            }
            if items > 0 {
                assert_eq!(code, exit::UNKNOWN, "something is written, but: {errors}");
                assert!(!errors.contains("not executed"), "something is written, but: {errors}");
            }
        }
    }
}

/// Whether this is a hash whose last field is at its deadline.
fn is_due(name: &Name, ttls: &BTreeMap<Name, u64>) -> bool {
    let mut fields = ttls.iter().filter(|(it, _)| (it.0, &it.1) == (name.0, &name.1)).skip(1);
    name.2.is_none() && fields.clone().count() > 0 && fields.all(|(_, ttl_ms)| *ttl_ms == 1)
}

#[test]
fn remaining_ttls_are_kept_on_request_or_if_the_target_is_behind_the_source() {
    let source = generated(&mut ChaCha8Rng::seed_from_u64(1), EPOCHS_MS[0], false);
    let later_ms = EPOCHS_MS[0] + 2 * MAX_TTL_MS;
    for (carrier, export_options, load_options, target_ms) in [
        (Carrier::Lines, "--remaining-ttls", "", later_ms),
        (Carrier::LinesOfBackup, "", "--remaining-ttls", later_ms),
        (Carrier::Backup, "", "--remaining-ttls", later_ms),
        (Carrier::Lines, "", "", EPOCHS_MS[0] / 2),
        (Carrier::Backup, "", "", EPOCHS_MS[0] / 2),
    ] {
        let directory = TempDir::new().unwrap();
        let load = carrier.save(&source, &directory, export_options);
        let target = Store::with_clock(target_ms);
        succeed(&target, &format!("{load} {load_options}"));
        assert_eq!(ttls(&target), ttls(&source), "{carrier:?} {export_options}{load_options}");
    }
}

#[test]
fn keys_are_dated_by_the_ceiling_unless_it_is_infinite() {
    const LAG_MS: u64 = 30_000;
    // A page of strings, and a selection.
    for commands in [&["SET k v PX 25000"][..], &["HSET k f v", "HPEXPIRE k 25000 FIELDS 1 f"]] {
        for (carrier, is_finite) in
            CARRIERS.into_iter().flat_map(|carrier| [(carrier, true), (carrier, false)])
        {
            let source = Store::with_clock(EPOCHS_MS[1]);
            let offset_ms = EPOCHS_MS[1].cast_signed();
            source.log_as_node(Maintenance::ClockBounds {
                offset_ms,
                ceiling_ms: offset_ms.strict_add_unsigned(LAG_MS),
                may_go_back: false,
                ends_outage: false,
            });
            if !is_finite {
                source.log_as_node(Maintenance::IgnoreOutage);
            }
            commands.iter().for_each(|command| execute(&source.clerk(), 0, command));

            let directory = TempDir::new().unwrap();
            let load = carrier.save(&source, &directory, "");
            let target =
                Store::with_clock(EPOCHS_MS[1] + if is_finite { LAG_MS } else { 0 } + 5000);
            succeed(&target, &load);
            let left_ms = ttls(&target).into_values().min();
            assert_eq!(left_ms, Some(20_000), "{carrier:?} misdates {commands:?}");
        }
    }
}

#[test]
fn an_export_from_nodes_that_know_no_ceiling_is_dated_by_their_clock() {
    let source = Store::with_clock(EPOCHS_MS[0]);
    source.refuse_query(LATEST_TIME_QUERY);
    execute(&source.clerk(), 0, "SET k v PX 25000");
    let directory = TempDir::new().unwrap();
    let target = Store::with_clock(EPOCHS_MS[0] + 5000);
    succeed(&target, &Carrier::Lines.save(&source, &directory, ""));
    assert_eq!(Vec::from_iter(ttls(&target).into_values()), [20_000]);
}

#[test]
fn an_rdb_file_gets_remaining_ttls_from_its_export_or_from_its_own_time() {
    let source = Store::with_clock(EPOCHS_MS[0]);
    execute(&source.clerk(), 0, "SET k v EX 9000");
    let directory = TempDir::new().unwrap();
    let target = Store::with_clock(unix_ms().cast_unsigned());
    let load = Carrier::RdbOfBackup.save(&source, &directory, "--remaining-ttls");
    assert_eq!(succeed(&target, &load), "imported=1 skipped=0\n");
    let (code, _, errors) =
        kvcli(target.clerk(), Backend::Other, &format!("{load} --remaining-ttls"));
    assert!(code == 2 && errors.contains("does not record when it was written"), "{errors}");

    let key = [&b"\xfc"[..], &7_000_u64.to_le_bytes(), b"\0\x01k\x01v"].concat();
    let file = [&b"REDIS0012\xfa\x05ctime\x015"[..], &key, b"\xff", &[0; 8]].concat();
    fs::write(directory.path().join("file"), file).unwrap();
    assert_eq!(succeed(&target, &load), "imported=0 skipped=0 expired=1\n");
    succeed(&target, &format!("{load} --remaining-ttls"));
    assert_eq!(Vec::from_iter(ttls(&target).into_values()), [2000]);
}

#[test]
fn the_ttl_for_leased_keys_of_an_old_backup_counts_from_the_export() {
    let source = Store::with_clock(EPOCHS_MS[0]);
    let clerk = source.clerk();
    let lease = clerk.grant(Duration::from_secs(60)).unwrap();
    clerk.put_with("k", "v", Life::Lease(lease)).unwrap();
    let directory = TempDir::new().unwrap();
    let target = Store::with_clock(unix_ms().cast_unsigned());
    let load = Carrier::RdbOfBackup.save(&source, &directory, "--leased-ttl 1h");
    assert_eq!(succeed(&target, &load), "imported=1 skipped=0\n");
}

/// A `kvcli` that is killed sends nothing more, so it leaves the state after one of its writes.
#[test]
fn a_load_that_is_killed_after_any_write_and_repeated_gives_the_same_keys() {
    let loads = [
        (Carrier::Lines, ""),
        (Carrier::Rdb, ""),
        (Carrier::Backup, ""),
        (Carrier::Backup, "--missing"),
    ];
    for (seed, (carrier, options)) in (0..scaled(4, 12)).zip(loads.into_iter().cycle()) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let source = generated(&mut random, EPOCHS_MS[0], false);
        let directory = TempDir::new().unwrap();
        let load = format!("{} {options}", carrier.save(&source, &directory, ""));

        let target = Store::with_clock(EPOCHS_MS[0] + 300);
        execute(&target.clerk(), 0, "MSET k4 5 other old");
        target.record_states();
        succeed(&target, &load);
        let states = target.take_states();
        assert!(states.len() > 2, "the load has too few writes");
        // The repetition comes later, when more keys have expired.
        let pause_ms = random.next_u64() % 100;
        target.pass(pause_ms);

        for (writes, killed) in states.into_iter().enumerate() {
            killed.pass(pause_ms);
            succeed(&killed, &load);
            let [expected, mut found] = [&target, &killed].map(|store| contents(store));
            // If the large key has expired or shrunk meanwhile, its staging key is left to expire.
            if expected.iter().all(|(_, words)| words.len() < 256 << 10) {
                found.retain(|(name, _)| !name.contains("~load-"));
            }
            let names = |all: &[(String, _)]| Vec::from_iter(all.iter().map(|it| it.0.clone()));
            let case = format!("seed {seed}, {carrier:?}, killed after {writes} writes");
            assert_eq!(names(&found), names(&expected), "{case}: the repetition has other keys");
            assert!(found == expected, "{case}: the repetition has other values");
        }
    }
}

/// The name, TTL and words of each key. What is exactly at its deadline does not count: the store
/// keeps it for that millisecond, but a load, like `PEXPIREAT`, does not.
fn contents(store: &Store) -> Vec<(String, Vec<u8>)> {
    let records = store.records().into_iter().filter(|record| record.expiry != Expiry::In(0));
    Vec::from_iter(records.filter_map(|record| {
        let mut words = match &record.content {
            Content::String(value) => value.to_vec(),
            Content::Collection(all) => {
                let rows = all.rows().filter(|(_, row)| row.get(2).is_none_or(|ms| **ms != *b"1"));
                rows.map(|(_, row)| row.concat()).collect::<Vec<_>>().concat()
            }
        };
        if words.is_empty() {
            return None;
        }
        words.extend(format!("{:?}", record.expiry).bytes());
        Some((format!("{} {:?}", record.database, record.key), words))
    }))
}

fn import(text: &[u8]) -> (u8, String, String) {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, text).unwrap();
    let target = Store::with_clock(EPOCHS_MS[0]);
    kvcli(target.clerk(), Backend::Other, &format!("import {}", file.display()))
}

#[test]
fn a_file_that_ends_inside_a_line_fails_the_import() {
    let lines = [
        r#"{"key":"é","value":{"base64":"AP8="},"ttl_ms":15,"expires_at_ms":1000000000015}"#,
        r#"{"key":"h","type":"hash","value":[["f","v","15","1000000000015"]]}"#,
    ];
    let text = lines.join("\n").into_bytes();
    let line_ends = [lines[0].len(), text.len()].map(|end| end - 2..=end + 2);
    let ends = (0..text.len()).step_by(9).chain(line_ends.into_iter().flatten());
    for end in ends.filter(|end| *end <= text.len()) {
        let is_whole = end == text.len() || end > 0 && text[end - 1..=end].contains(&b'\n');
        assert_eq!(import(&text[..end]).0 == 0, is_whole, "cut after {end} bytes");
    }
}

#[test]
fn a_deadline_needs_no_ttl_but_must_be_in_milliseconds() {
    for (deadline, result) in [
        ("1000000000001", "imported=1 skipped=0\n"),
        ("1000000000000", "imported=0 skipped=0 expired=1\n"),
        ("18446744073709551615", "imported=1 skipped=0\n"),
        ("4000000000", "imported=0 skipped=1\n"),
        ("\"soon\"", "imported=0 skipped=1\n"),
    ] {
        let line = format!(r#"{{"key":"k","value":"v","expires_at_ms":{deadline}}}"#);
        assert_eq!(import(line.as_bytes()).1, result, "{deadline}");
    }
    let field = br#"{"key":"h","type":"hash","value":[["f","v","15","soon"]]}"#;
    assert_eq!(import(field).1, "imported=0 skipped=1\n");
}

#[test]
fn a_json_array_is_refused_with_the_command_that_converts_it() {
    let entry = r#"{"key": "k", "flags": 0, "value": "NQ=="}"#;
    for start in ["[", "[\n\t", "\u{feff}[\r\n  ", "\n [ "] {
        let (code, _, errors) = import(format!("{start}{entry}]").as_bytes());
        assert!(code == 2 && errors.contains("Consul") && errors.contains("base64: "), "{errors}");
    }
}
