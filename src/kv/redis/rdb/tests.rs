use super::file::{File, Record};
use super::*;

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
    let decoded = Payload { value, version }.decode(1 << 20, &mut lines);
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
fn a_payload_needs_its_checksum_and_a_known_version() {
    let payload = dump_string(1, [&b"v"[..]].into_iter());
    assert_eq!(Payload::open(&payload).unwrap().value, b"\0\x01v");
    for place in 0..payload.len() {
        let mut damaged = payload.clone();
        damaged[place] ^= 1;
        assert!(Payload::open(&damaged).is_none(), "byte {place}");
    }
    let newer = [b"\0\x01v", &(REDIS_VERSION + 1).to_le_bytes()[..]].concat();
    let checksum = CHECKSUM.checksum(&newer).to_le_bytes();
    assert!(Payload::open(&[&newer, &checksum[..]].concat()).is_none());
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
