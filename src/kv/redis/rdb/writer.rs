//! Writes an RDB [file](super::file), one key at a time.

use std::io::{self, Write};

use crc::{Digest, Table};

use super::encode::{self, Output};
use super::file::{DATABASE, END, EXPIRY_MS, LIBRARY};
use super::packed::is_disputed;
use super::{CHECKSUM, Dialect, kind};
use crate::kv::collection::{Collection, Kind};
use crate::kv::{Content, Record};

/// The length of a stream's first [disputed](is_disputed) string. Other types are written without
/// listpacks.
pub(crate) fn disputed_len(all: &Collection) -> Option<usize> {
    if all.kind != Kind::Stream {
        return None;
    }
    let mut words = all.entries(0..all.len()).flat_map(|(_, fields)| fields);
    words.find(|word| is_disputed(word)).map(<[u8]>::len)
}

pub(crate) struct Writer<W> {
    out: W,
    dialect: Dialect,
    digest: Digest<'static, u64, Table<16>>,
    /// The database of the last key.
    database: Option<u8>,
}

impl<W: Write> Writer<W> {
    /// Writes the header. The caller leaves out what the dialect cannot hold.
    pub fn new(out: W, dialect: Dialect) -> io::Result<Self> {
        let header = if dialect.is_valkey() {
            format!("VALKEY{:03}", dialect.version())
        } else {
            format!("REDIS{:04}", dialect.version())
        };
        let mut writer = Self { out, dialect, digest: CHECKSUM.digest(), database: None };
        writer.write(header.as_bytes())?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.out.write_all(bytes)
    }

    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        let mut encoded = Output::default();
        encoded.bytes(&[LIBRARY]);
        encoded.string(code);
        self.write(&encoded.buffer)
    }

    /// `ttl_ms` replaces the record's expiry. It and the TTLs of fields count from `unix_ms`.
    pub fn key(&mut self, record: &Record, ttl_ms: Option<u64>, unix_ms: i64) -> io::Result<()> {
        let mut encoded = Output::default();
        if self.database.replace(record.database) != Some(record.database) {
            encoded.bytes(&[DATABASE]);
            encoded.count(record.database.into());
        }
        if let Some(ttl_ms) = ttl_ms {
            encoded.bytes(&[EXPIRY_MS]);
            encoded.bytes(&unix_ms.saturating_add_unsigned(ttl_ms).to_le_bytes());
        }

        match &record.content {
            Content::String(value) => {
                encoded.bytes(&[kind::STRING]);
                encoded.string(&record.key);
                encoded.count(value.len());
                self.write(&encoded.buffer)?;
                self.write(value)
            }
            Content::Collection(all) => {
                encoded.bytes(&[encode::type_byte(all, self.dialect)]);
                encoded.string(&record.key);
                let offset_ms = unix_ms.saturating_sub_unsigned(all.view_ms().unwrap_or(0));
                let to_unix = |end: u64| end.saturating_add_signed(offset_ms);
                encode::collection(all, self.dialect, &to_unix, &mut encoded);
                self.write(&encoded.buffer)
            }
        }
    }

    /// Writes the checksum. Servers refuse a file without it, so a failed export never loads.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&[END])?;
        self.out.write_all(&self.digest.finalize().to_le_bytes())
    }
}
