//! Values in [Redis's serialization format](crate::kv::redis::rdb).

use super::expiry::until_in;
use super::prelude::*;
use crate::kv::collection::rows::{Parsed, RowType};
use crate::kv::data::stamp::Until;
use crate::kv::data::value;
use crate::kv::redis::rdb::{self, Error, Fingerprint, Payload, Visitor};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("dump key", READ | SLOW | SINCE_V7, ONE, dump, "Returns a value in serialized form"),
    row("fingerprint key", READ | SLOW | SINCE_V7 | INTERNAL, ONE, fingerprint,
        "Returns a hash of a value that does not depend on its encoding"),
    row("restore key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        GROW | SLOW | SINCE_V7, ONE, restore, "Creates a key from the result of DUMP"),
];

const MALFORMED: &str = "ERR Bad data format";

/// A key's collection without its expired fields; `None` if the key is missing or a string.
fn collection(cx: &Context, key: &[u8]) -> Outcome<Option<Collection>> {
    let kind = cx.value(key)?.and_then(value::Value::kind);
    kind.map(|kind| cx.read(key, kind)).transpose()
}

fn dump(cx: &mut Context, words: Words) -> Outcome {
    let Some(value) = cx.value(words[1])? else {
        return Ok(Value::Null);
    };
    // A payload that cannot be sent is not built first.
    { cx.room }.take(value.size() / 2)?;

    let offset_ms = cx.unix_ms.saturating_sub_unsigned(cx.ttl_time());
    let payload = match collection(cx, words[1])? {
        Some(all) => {
            rdb::dump_collection(&all, cx.version, |end| end.saturating_add_signed(offset_ms))
        }
        None => rdb::dump_string(value.len(), value.pieces()),
    };
    { cx.room }.take(payload.len())?;
    Ok(Value::Bulk(payload.into()))
}

fn fingerprint(cx: &mut Context, words: Words) -> Outcome {
    let Some(value) = cx.value(words[1])? else {
        return Ok(Value::Null);
    };

    budget::work(value.size() / 4);
    let mut fingerprint = Fingerprint::default();
    match collection(cx, words[1])? {
        Some(all) => all.rows().for_each(|(row_type, row)| {
            budget::work(200);
            fingerprint.add_row(row_type, &row);
        }),
        None => fingerprint = Fingerprint::of_string(value.pieces()),
    }
    Ok(Value::Int(fingerprint.to_integer()))
}

/// Builds the value of a payload.
struct Builder<'a, 'b> {
    cx: &'a Context<'b>,
    string: Option<Vec<u8>>,
    collection: Option<Collection>,
    has_rows: bool,
    refusal: Option<String>,
}

impl Builder<'_, '_> {
    fn add(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), String> {
        let cx = self.cx;
        let new = || Collection::new(row_type.kind());
        let all = self.collection.get_or_insert_with(new);

        let lengths = row.iter().map(|word| word.len());
        let longest = match row_type {
            RowType::Stream => lengths.skip(1).sum(),
            _ => lengths.max().unwrap_or(0),
        };
        cx.limits.check_value("an element", longest)?;

        let mut parsed = row_type.parse(row)?;
        if let Parsed::ExpiringField(name, value, unix_ms) = parsed {
            match unix_ms.saturating_add_signed(-cx.unix_ms) {
                0 => return Ok(()),
                left_ms => parsed = Parsed::ExpiringField(name, value, left_ms),
            }
        }

        let before = all.size();
        all.add_row(parsed, cx.ttl_time(), cx.packs())?;
        budget::allocate(all.size().saturating_sub(before));
        Ok(())
    }
}

impl Visitor for Builder<'_, '_> {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), Error> {
        self.string = Some(bytes);
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), Error> {
        self.has_rows = true;
        self.refusal = self.add(row_type, row).err();
        if self.refusal.is_some() || budget::check().is_err() {
            return Err(Error::Stopped);
        }
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, why: String) {
        self.refusal = Some(why);
    }
}

/// Decodes the payload of `RESTORE`; `None` for a hash whose fields have all expired.
fn decode(cx: &Context, payload: &[u8]) -> Outcome<Option<value::Value>> {
    let payload = Payload::open(payload).and_then(|payload| payload.at_cluster_version(cx.version));
    let payload = payload.ok_or("ERR DUMP payload version or checksum are wrong")?;

    let mut builder =
        Builder { cx, string: None, collection: None, has_rows: false, refusal: None };
    // RDB stores many small elements in one string (a listpack). Without this minimum, a low
    // `--max-value-bytes` would refuse collections whose elements all fit.
    let decoded = payload.decode(cx.max_string.max(1 << 20), &mut builder);
    budget::check()?;
    match (builder.refusal, decoded) {
        (Some(why), _) => return Err(format!("{MALFORMED}: {why}").into()),
        (_, Err(error @ Error::Unsupported(_))) => {
            return Err(format!("{MALFORMED}: {error}").into());
        }
        (_, Ok(())) if builder.has_rows || builder.string.is_some() => {}
        _ => return Err(MALFORMED.into()),
    }

    if let Some(bytes) = builder.string {
        cx.check_length(bytes.len())?;
        let value = value::Value::restored(bytes, None);
        return Ok(Some(value.marked_long(cx.limits.max_value_bytes)));
    }
    Ok(builder.collection.filter(Collection::exists).map(|mut all| {
        all.pack_integers();
        all.index_if_long();
        value::Value::of_collection(all, None)
    }))
}

fn restore(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let mut options = Options(&words[4..]);
    let [mut replaces, mut is_absolute, mut has_idle_time, mut has_frequency] = [false; 4];
    // Eviction counts a restored key as just used, so its former uses are only checked.
    while options.remain() {
        if options.flag("replace") {
            replaces = true;
        } else if options.flag("absttl") {
            is_absolute = true;
        } else if !has_frequency && let Some(seconds) = options.value("idletime") {
            has_idle_time = true;
            if integer_arg(seconds)? < 0 {
                return Err("ERR Invalid IDLETIME value, must be >= 0".into());
            }
        } else if !has_idle_time && let Some(frequency) = options.value("freq") {
            has_frequency = true;
            if !(0..=255).contains(&integer_arg(frequency)?) {
                return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
            }
        } else {
            return Err(SYNTAX.into());
        }
    }

    if !replaces && cx.exists(key)? {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    let until = match integer_arg(words[2])? {
        ..0 => return Err("ERR Invalid TTL value, must be >= 0".into()),
        0 => Some(Until::Deleted),
        time if is_absolute => until_in(cx, time.saturating_sub(cx.unix_ms)),
        ttl => until_in(cx, ttl),
    };

    match decode(cx, words[3])?.zip(until) {
        Some((value, until)) => cx.put(key, value, until, "restore")?,
        None => _ = cx.delete(key)?,
    }
    Ok(Value::OK)
}
