//! Reads the output of `etcdctl get -w json`. It is one JSON object, so it is parsed as a stream.

use std::fmt;
use std::io::BufRead;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::lines::decode;
use super::sink::Sink;
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::kv::Expiry;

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
}

pub fn read(name: &str, input: &mut dyn BufRead, sink: &mut Sink) -> Result<(), Failure> {
    let mut parser = serde_json::Deserializer::from_reader(input);
    let failure = None;
    let mut response = Response { sink, failure };
    let parsed = parser.deserialize_map(&mut response);
    parsed.and_then(|()| parser.end()).map_err(|error| {
        let invalid = format!("{name} is not the whole output of one etcdctl get: {error}");
        response.failure.unwrap_or(Failure::Input(invalid))
    })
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
            if let Err(failure) = self.sink.put(Key { database: 0, name }, value, expiry) {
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
