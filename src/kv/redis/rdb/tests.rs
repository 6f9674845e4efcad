use super::file::{File, Record};
use super::*;
use crate::kv::collection::stream::Id;
use crate::kv::collection::{Collection, Kind};

/// Written by Redis 8.8, from the commands in `keys.txt` beside it.
const FILE: &[u8] = include_bytes!("../../../../tests/redis/rdb/redis-8.8.rdb");

/// Each string, row and refusal as a line.
#[derive(Default)]
struct Lines(Vec<String>);

impl Visitor for Lines {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), Error> {
        self.row(RowType::List, &[&bytes])
    }

    fn row(&mut self, _: RowType, row: &[&[u8]]) -> Result<(), Error> {
        self.0.push(row.join(&b' ').escape_ascii().to_string());
        Ok(())
    }

    fn omit(&mut self, what: &str) {
        self.0.push(what.into());
    }

    fn refuse(&mut self, why: String) {
        self.0.push(why);
    }
}

fn read(bytes: &[u8]) -> Result<Vec<String>, Error> {
    let (mut file, mut lines) = (File::open(bytes)?, Lines::default());
    while let Some(record) = file.next_record()? {
        if let Record::Key { .. } = record {
            file.value(&mut lines)?;
        }
    }
    Ok(lines.0)
}

fn decode(value: &[u8]) -> Result<Vec<String>, Error> {
    let (version, mut lines) = (REDIS_VERSION, Lines::default());
    let decoded = Payload { value, version, cluster_version: NEWEST }.decode(1 << 20, &mut lines);
    decoded.map(|()| lines.0)
}

#[test]
fn every_truncation_and_every_flipped_bit_of_a_file_is_detected() {
    assert!(read(FILE).unwrap().contains(&"3-0 f 3 g 4".to_string()));
    for place in 0..FILE.len() {
        assert!(matches!(read(&FILE[..place]), Err(Error::Truncated)));
        for bit in 0..8 {
            let mut damaged = FILE.to_vec();
            damaged[place] ^= 1 << bit;
            assert!(read(&damaged).is_err(), "bit {bit} of byte {place}");
        }
    }
}

#[test]
fn a_payload_needs_its_checksum_and_before_cluster_version_9_a_known_version() {
    let payload = dump_string(1, [&b"v"[..]].into_iter());
    assert_eq!(Payload::open(&payload).unwrap().value, b"\0\x01v");
    for place in 0..payload.len() {
        let mut damaged = payload.clone();
        damaged[place] ^= 1;
        assert!(Payload::open(&damaged).is_none(), "byte {place}");
    }
    for version in [REDIS_VERSION + 1, VALKEY_VERSION + 1] {
        let mut newer = [b"\0\x01v", &version.to_le_bytes()[..]].concat();
        newer.extend(CHECKSUM.checksum(&newer).to_le_bytes());
        let opens_at = |it| Payload::open(&newer).unwrap().at_cluster_version(it).is_some();
        assert_eq!([8, 9].map(opens_at), [false, true]);
    }
}

#[test]
fn a_claimed_length_allocates_nothing() {
    let huge = [&[0x81][..], &(u64::MAX / 2).to_be_bytes()].concat();
    for kind in 0..=kind::ARRAY {
        let value = [&[kind][..], &huge, &huge, &huge].concat();
        let memory = allocation_counter::measure(|| assert!(decode(&value).is_err(), "{kind}"));
        assert!(memory.bytes_max < 1 << 20, "{kind}: {memory:?}");
    }
}

#[test]
fn a_module_value_is_named_and_skipped() {
    // The id of ReJSON-RL, then a number, a string and the end.
    let id = 0x45e2_5238_df91_2c03_u64.to_be_bytes();
    let value = [&[kind::MODULE, 0x81][..], &id, b"\x02\x07\x05\x02{}\0"].concat();
    let expected = ["the module type ReJSON-RL is not supported"];
    assert_eq!(decode(&value).unwrap(), expected);
}

#[test]
fn the_metadata_of_modules_is_skipped_in_payloads_and_files() {
    // One class, its four bytes, a number and the end.
    let metadata = b"\xf3\x01abcd\x02\x07\0";
    let value = [&metadata[..], b"\0\x01v"].concat();
    assert_eq!(decode(&value).unwrap(), ["v"]);
    let file = |header: &[u8]| [header, metadata, b"\0\x01k\x01v\xff", &[0; 8]].concat();
    assert_eq!(read(&file(b"REDIS0013")).unwrap(), ["v"]);
    assert!(matches!(read(&file(b"VALKEY080")), Err(Error::Unsupported(_))));
}

#[test]
fn the_new_form_of_a_disputed_string_needs_cluster_version_8_and_redis_8_8() {
    for len in [16_377, 16_378, 16_379, 2_097_146] {
        let word = vec![b'm'; len];
        let mut stream = Collection::new(Kind::Stream);
        stream.append_entry(Id(1, 0), &[b"f", &word], true);
        for written_at in [7, 8] {
            let bytes = dump_collection(&stream, written_at, |end| end);
            let is_new = written_at == 8 && matches!(len, 16_378 | 2_097_146);
            for read_at in [7, 8] {
                let payload = Payload::open(&bytes).unwrap().at_cluster_version(read_at).unwrap();
                assert_eq!(payload.version, if is_new { 14 } else { 10 });
                let decoded = payload.decode(usize::MAX, &mut file::Ignore);
                assert_eq!(decoded.is_err(), is_new && read_at == 7, "{len}");
            }
        }
    }
}

#[test]
fn a_server_is_named_with_its_major_and_minor_version() {
    for (name, expected) in [
        ("redis-6.2", Some(Dialect::Redis5)),
        ("Redis-7.0.15", Some(Dialect::Redis7_0)),
        ("valkey-8.1", Some(Dialect::Redis7_2)),
        ("redis-8.6", Some(Dialect::Redis7_4)),
        ("redis-8.10", Some(Dialect::Redis8_8)),
        ("valkey-9.0", Some(Dialect::Valkey9_0)),
        ("valkey-10.0", Some(Dialect::Valkey9_1)),
        ("redis-8", None),
        ("redis-4.0", None),
        ("valkey", None),
    ] {
        assert_eq!(Dialect::of_server(name), expected, "{name}");
    }
}

#[test]
fn a_field_in_a_written_file_keeps_its_remaining_time() {
    let mut hash = Collection::new(Kind::Hash);
    hash.set_field(b"f", b"v");
    hash.set_field_end(b"f", 5300);
    let dialect = Dialect::for_type_of(&hash);
    let record = crate::kv::Record {
        database: 0,
        key: "k".into(),
        content: crate::kv::Content::Collection(hash.at_time(5000)),
        expiry: crate::kv::Expiry::Never,
    };
    let mut bytes = Vec::new();
    let mut file = writer::Writer::new(&mut bytes, dialect).unwrap();
    file.key(&record, None, 1_000_000).unwrap();
    file.finish().unwrap();
    assert_eq!(read(&bytes).unwrap(), ["f v 1000300"]);
}
