//! Decides whether keys of Redis equal their copies. The two are read at different moments, so a
//! key or a field that is about to expire may be missing on one side.

use bytes::Bytes;

use super::commands::Command;
use super::target::{Target, command, integers, with_fields};
use crate::cli::migrate::follow::{DIFFERENT, EXTRA, MISSING};
use crate::cli::migrate::redis::clocks::Clocks;
use crate::cli::migrate::redis::values::Found;
use crate::cli::migrate::unix_ms;
use crate::client::{Error, Replies};
use crate::kv::collection::rows::RowType;
use crate::kv::redis::rdb::{self, Fingerprint, Visitor};
use crate::kv::redis::sketch::Sketch;
use crate::resp::Value;
use crate::resp::number::integer;

/// Deadlines that are closer count as equal.
const TOLERANCE_MS: i64 = 500;
/// The fields in one `HPTTL`.
pub const MAX_FIELDS: usize = 2000;
/// The replies to `PTTL` and `HPTTL` that are no times.
pub const NO_TTL: i64 = -1;
const ABSENT: i64 = -2;

/// What is compared of a value at the source.
#[derive(Default)]
pub struct Summary {
    fingerprint: Fingerprint,
    pub bytes: usize,
    registers: Option<Fingerprint>,
    expiring_fields: Vec<Field>,
    /// Why the value cannot be compared.
    problem: Option<String>,
}

struct Field {
    name: Bytes,
    /// In the source's Unix time.
    end_ms: i64,
    /// What the field adds to the fingerprint of its hash.
    fingerprint: i64,
}

/// The fingerprint of a HyperLogLog without its cached count and its encoding.
fn registers(bytes: &[u8]) -> Option<Fingerprint> {
    let mut sketch = Sketch::decode(bytes).ok()?;
    sketch.make_dense();
    Some(Fingerprint::of_string([&sketch.encode()[..]].into_iter()))
}

impl Visitor for Summary {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), rdb::Error> {
        self.bytes = bytes.len();
        self.registers = registers(&bytes);
        self.fingerprint = Fingerprint::of_string([&bytes[..]].into_iter());
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), rdb::Error> {
        if let (RowType::Hash, [name, _, end]) = (row_type, row) {
            let mut alone = Fingerprint::default();
            alone.add_row(row_type, row);
            self.expiring_fields.push(Field {
                name: Bytes::copy_from_slice(name),
                end_ms: integer(end).unwrap_or(i64::MAX),
                fingerprint: alone.to_integer(),
            });
        }

        self.bytes += row.iter().map(|word| word.len() + 8).sum::<usize>();
        self.fingerprint.add_row(row_type, row);
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, why: String) {
        self.problem = Some(why);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// With the commands that correct the copy's TTLs.
    Equal(Vec<Command>),
    Differs(String),
}

/// Reads the copies of keys, and compares them with what was found at the source.
pub fn of(
    target: Target,
    clocks: Clocks,
    keys: &[Bytes],
    found: &mut [Option<Found<Summary>>],
) -> Result<Vec<Verdict>, Error> {
    let reads = keys.iter().zip(found.iter_mut());
    let reads: Vec<_> = reads.map(|(key, found)| reads_of(key, found.as_mut())).collect();
    let counts: Vec<_> = reads.iter().map(Vec::len).collect();

    let began_ms = unix_ms();
    let mut replies = target.run(reads.into_iter().flatten())?.into_iter();
    let reading = Reading { clocks, began_ms, ended_ms: unix_ms() };

    let mut verdicts = Vec::new();
    for ((key, found), count) in keys.iter().zip(found.iter()).zip(counts) {
        let copy_replies: Vec<Replies> = replies.by_ref().take(count).collect();
        verdicts.push(match copy_replies.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(copy_replies) => {
                let summary = found.as_ref().map(|found| &found.value);
                let copy = Copied::of(&copy_replies.concat())?.normalized(target, key, summary)?;
                reading.judge(key, found.as_ref(), &copy)
            }
            Err(error) => Verdict::Differs(format!("cannot be compared: {error}")),
        });
    }
    Ok(verdicts)
}

/// The transactions that read a copy. The fields that expire first are read with the fingerprint,
/// which shows whether that includes them.
fn reads_of(key: &Bytes, found: Option<&mut Found<Summary>>) -> Vec<Vec<Command>> {
    let mut reads = vec![vec![command("fingerprint", key), command("pttl", key)]];
    if let Some(found) = found {
        let fields = &mut found.value.expiring_fields;
        fields.sort_by_key(|field| field.end_ms);
        let mut ttls = fields.chunks(MAX_FIELDS).map(|fields| {
            with_fields(command("hpttl", key), fields.iter().map(|field| field.name.clone()))
        });
        reads[0].extend(ttls.next());
        reads.extend(ttls.map(|command| vec![command]));
    }
    reads
}

/// What is compared of a key in raftkv.
struct Copied {
    /// 0 for a missing key, as for a hash without fields.
    fingerprint: i64,
    ttl_ms: i64,
    /// The TTLs of [`Summary::expiring_fields`].
    field_ttls_ms: Vec<i64>,
}

impl Copied {
    fn of(replies: &[Value]) -> Result<Self, Error> {
        let [fingerprint, Value::Int(ttl_ms), fields @ ..] = replies else {
            return Err(Error::bad_answer(&replies, "PTTL"));
        };
        Ok(Self {
            fingerprint: integers(fingerprint).pop().unwrap_or(0),
            ttl_ms: *ttl_ms,
            field_ttls_ms: fields.iter().flat_map(integers).collect(),
        })
    }

    /// Gives a HyperLogLog the source's fingerprint if their registers are equal.
    fn normalized(
        mut self,
        target: Target,
        key: &Bytes,
        source: Option<&Summary>,
    ) -> Result<Self, Error> {
        if let Some(source) = source
            && source.registers.is_some()
            && source.fingerprint.to_integer() != self.fingerprint
            && let Some(Ok(replies)) = target.run([vec![command("get", key)]])?.pop()
            && let [Value::Bulk(bytes)] = &replies[..]
            && registers(bytes) == source.registers
        {
            self.fingerprint = source.fingerprint.to_integer();
        }
        Ok(self)
    }
}

/// When copies were read. These times, and the deadlines below, are in this host's Unix time.
struct Reading {
    clocks: Clocks,
    began_ms: i64,
    ended_ms: i64,
}

impl Reading {
    fn is_due(&self, end_ms: i64) -> bool {
        end_ms <= self.ended_ms + TOLERANCE_MS
    }

    /// The command that sets a deadline, unless a copy with this TTL has it.
    fn correction(
        &self,
        name: &'static str,
        key: &Bytes,
        end_ms: i64,
        ttl_ms: i64,
    ) -> Option<Command> {
        let possible = self.began_ms - TOLERANCE_MS..=self.ended_ms + TOLERANCE_MS;
        if ttl_ms >= 0 && possible.contains(&end_ms.saturating_sub(ttl_ms)) {
            return None;
        }
        let end_ms = end_ms.saturating_add(self.clocks.target_ahead_ms).max(1);
        Some(vec![name.into(), key.clone(), end_ms.to_string().into()])
    }

    fn judge(&self, key: &Bytes, found: Option<&Found<Summary>>, copy: &Copied) -> Verdict {
        let differs = |how: &str| Verdict::Differs(how.into());
        let mut corrections = Vec::new();
        let Some(found) = found else {
            return match copy.ttl_ms {
                ABSENT | 0..=TOLERANCE_MS => Verdict::Equal(corrections),
                _ => differs(EXTRA),
            };
        };

        let source = &found.value;
        let mut expected = source.fingerprint.to_integer();
        for (field, ttl_ms) in source.expiring_fields.iter().zip(&copy.field_ttls_ms) {
            let end_ms = field.end_ms.saturating_sub(self.clocks.source_ahead_ms);
            if *ttl_ms != ABSENT {
                let words = self.correction("hpexpireat", key, end_ms, *ttl_ms);
                corrections.extend(
                    words.map(|words| with_fields(words, [field.name.clone()].into_iter())),
                );
            } else if self.is_due(end_ms) {
                expected = expected.wrapping_sub(field.fingerprint);
            }
        }

        let is_same = source.problem.is_none() && expected == copy.fingerprint;
        match (copy.ttl_ms, found.end_ms) {
            (ABSENT, end_ms) if is_same || end_ms.is_some_and(|end_ms| self.is_due(end_ms)) => {}
            (ABSENT, _) => return differs(MISSING),
            _ if let Some(why) = &source.problem => {
                return differs(&format!("cannot be compared: {why}"));
            }
            _ if !is_same => return differs(DIFFERENT),
            (NO_TTL, None) => {}
            (_, None) => return differs("has another TTL in raftkv"),
            (ttl_ms, Some(end_ms)) => {
                corrections.extend(self.correction("pexpireat", key, end_ms, ttl_ms))
            }
        }
        Verdict::Equal(corrections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READING: Reading = Reading {
        clocks: Clocks { source_ahead_ms: 100_000, target_ahead_ms: 7 },
        began_ms: 1000,
        ended_ms: 2000,
    };

    fn hash(rows: &[&[&[u8]]]) -> Summary {
        let mut summary = Summary::default();
        for row in rows {
            summary.row(RowType::Hash, row).unwrap();
        }
        summary
    }

    fn judged(found: &Found<Summary>, copy: &Copied) -> String {
        match READING.judge(&"k".into(), Some(found), copy) {
            Verdict::Equal(commands) => String::from_utf8(commands.concat().join(&b' ')).unwrap(),
            Verdict::Differs(how) => how,
        }
    }

    #[test]
    fn a_ttl_is_rewritten_only_if_it_is_certainly_wrong() {
        for (end_ms, ttl_ms, expected) in [
            (9000, 6499, "pexpireat k 9007"),
            (9000, 6500, ""),
            (9000, 8500, ""),
            (9000, 8501, "pexpireat k 9007"),
            (2000, NO_TTL, "pexpireat k 2007"),
            (2500, ABSENT, ""),
            (2501, ABSENT, MISSING),
        ] {
            let value = hash(&[&[b"f", b"v"]]);
            let copy = Copied {
                fingerprint: value.fingerprint.to_integer() * i64::from(ttl_ms != ABSENT),
                ttl_ms,
                field_ttls_ms: Vec::new(),
            };
            let end_ms = Some(end_ms);
            assert_eq!(judged(&Found { end_ms, value }, &copy), expected);
        }
    }

    #[test]
    fn only_a_field_that_is_due_may_be_missing() {
        for (end, ttl_ms, expected) in [
            (b"102500", ABSENT, ""),
            (b"102501", ABSENT, DIFFERENT),
            (b"109000", 7000, ""),
            (b"109000", 70, "hpexpireat k 9007 fields 1 g"),
        ] {
            let rows: [&[&[u8]]; 2] = [&[b"f", b"v"], &[b"g", b"v", end]];
            let copied = &rows[..if ttl_ms == ABSENT { 1 } else { 2 }];
            let copy = Copied {
                fingerprint: hash(copied).fingerprint.to_integer(),
                ttl_ms: NO_TTL,
                field_ttls_ms: vec![ttl_ms],
            };
            let found = Found { end_ms: None, value: hash(&rows) };
            assert_eq!(judged(&found, &copy), expected);
        }
    }
}
