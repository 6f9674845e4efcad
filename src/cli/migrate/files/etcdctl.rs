//! Reads the output of `etcdctl get -w json`. It is one JSON object, so it is parsed as a stream.

use std::fmt;
use std::io::BufRead;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::lines::decode;
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::migrate::sink::Sink;
use crate::kv::Expiry;
use crate::util::plural::counted;

/// How many keys without a value an input may begin with.
const MAX_HELD: usize = 100_000;

/// etcdctl leaves out empty and zero fields.
#[derive(Deserialize)]
struct Entry {
    key: String,
    #[serde(default)]
    value: String,
    lease: Option<IgnoredAny>,
}

/// Visits the response, and then its list of keys.
struct Response<'a, 'b> {
    sink: &'a mut Sink<'b>,
    /// Why the sink ended the import. The parser's errors hold only text.
    failure: Option<Failure>,
    /// The keys so far, until one has a value. `--keys-only` output looks like empty values.
    held: Option<Vec<(Key, Expiry)>>,
    has_keys: bool,
    /// The number of keys that etcd says are in the range.
    count: u64,
}

/// An input in which no key has a value needs `allows_empty`.
pub fn read(
    name: &str,
    input: &mut dyn BufRead,
    allows_empty: bool,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let mut parser = serde_json::Deserializer::from_reader(input);
    let mut response = Response {
        sink,
        failure: None,
        held: (!allows_empty).then(Vec::new),
        has_keys: false,
        count: 0,
    };
    let parsed = parser.deserialize_map(&mut response);
    if let Err(error) = parsed.and_then(|()| parser.end()) {
        let invalid = format!("{name} is not the whole output of one etcdctl get: {error}");
        return Err(response.failure.unwrap_or(Failure::Input(invalid)));
    }

    if response.count > 0 && !response.has_keys {
        return Err(Failure::Input(format!(
            "{name} counts {} but has none: run etcdctl without --count-only",
            counted(response.count, "key", "keys")
        )));
    }

    if response.has_keys && response.held.is_some() {
        return Err(without_values());
    }
    Ok(())
}

fn without_values() -> Failure {
    let advice = "the keys have no values: run etcdctl without --keys-only. If the values are \
                  really empty, add --empty-values";
    Failure::Input(advice.into())
}

impl Response<'_, '_> {
    fn put(&mut self, key: Key, value: Bytes, expiry: Expiry) -> Result<(), Failure> {
        self.has_keys = true;
        if let Some(held) = self.held.as_mut().filter(|_| value.is_empty()) {
            held.push((key, expiry));
            return if held.len() < MAX_HELD { Ok(()) } else { Err(without_values()) };
        }

        for (key, expiry) in self.held.take().unwrap_or_default() {
            self.sink.put(key, Bytes::new(), expiry)?;
        }
        self.sink.put(key, value, expiry)
    }
}

impl<'de> Visitor<'de> for &mut Response<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a response with a list of keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(field) = fields.next_key::<String>()? {
            if field == "kvs" {
                fields.next_value_seed(&mut *self)?;
            } else if field == "count" {
                self.count = fields.next_value::<Value>()?.as_u64().unwrap_or(0);
            } else if field != "more" {
                fields.next_value::<IgnoredAny>()?;
            } else if fields.next_value()? {
                let why = "etcdctl was run with --limit";
                self.sink.report.skip("the remaining keys", why);
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(entry) = entries.next_element::<Entry>()? {
            let name = decode("a key", &entry.key).map_err(A::Error::custom)?;
            let value = decode("a value", &entry.value).map_err(A::Error::custom)?;
            let expiry = entry.lease.map_or(Expiry::Never, |_| Expiry::Lease(0));
            if let Err(failure) = self.put(Key { database: 0, name }, value, expiry) {
                self.failure = Some(failure);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Response<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}
