//! Reads an RDB file: a header, keys and other records, and a checksum.

use std::io::{self, Read};

use crc::{Digest, Table};

use super::input::Input;
use super::{CHECKSUM, Error, KEY_METADATA, VALKEY_VERSION, Visitor, kind, values};
use crate::kv::collection::rows::RowType;
use crate::kv::policy::limits::MAX_STRING;

/// The first bytes of the records that are no key.
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_SIZES: u8 = 244;
pub(super) const LIBRARY: u8 = 245;
const MODULE_STATE: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
pub(super) const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// The first version with a checksum, that of Redis 2.6.
const OLDEST_VERSION: u16 = 5;

/// Whether a file that begins like this is one.
pub(crate) fn is_rdb(head: &[u8]) -> bool {
    head.starts_with(b"REDIS0") || head.starts_with(b"VALKEY0")
}

pub(crate) enum Record {
    /// Its value follows, which the caller must read with [`File::value`].
    Key {
        database: u64,
        name: Vec<u8>,
        /// The Unix time in milliseconds at which the key expires.
        end_ms: Option<i64>,
    },
    /// The code of a function library.
    Library(Vec<u8>),
    /// A name and its value, such as the server's version.
    Property(Vec<u8>, Vec<u8>),
}

/// Counts and hashes what is read.
struct Summed<R> {
    bytes: R,
    position: u64,
    digest: Digest<'static, u64, Table<16>>,
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.bytes.read(buffer)?;
        self.digest.update(&buffer[..len]);
        self.position += len as u64;
        Ok(len)
    }
}

pub(super) struct Ignore;

impl Visitor for Ignore {
    fn string(&mut self, _: Vec<u8>) -> Result<(), Error> {
        Ok(())
    }

    fn row(&mut self, _: RowType, _: &[&[u8]]) -> Result<(), Error> {
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, _: String) {}
}

pub(crate) struct File<R> {
    input: Input<Summed<R>>,
    version: u16,
    database: u64,
    /// The type of the last key.
    kind: u8,
}

impl<R: Read> File<R> {
    /// Reads the header. `bytes` should be buffered.
    pub fn open(bytes: R) -> Result<Self, Error> {
        let summed = Summed { bytes, position: 0, digest: CHECKSUM.digest() };
        let mut input = Input::new(summed, MAX_STRING);

        let header = input.array::<9>()?;
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        let version = version.ok_or(Error::Malformed("its header is invalid"))?;
        if version < OLDEST_VERSION {
            return Err(Error::Unsupported(format!("RDB version {version}")));
        }

        Ok(Self { input, version, database: 0, kind: 0 })
    }

    /// The file's version, if that is newer than this reader.
    #[cfg(feature = "cli")]
    pub fn unknown_version(&self) -> Option<u16> {
        Some(self.version).filter(|version| !super::is_known(*version))
    }

    /// How many bytes were read.
    pub fn position(&self) -> u64 {
        self.input.inner().position
    }

    /// Reads the next record; `None` at the end, once the checksum is verified.
    pub fn next_record(&mut self) -> Result<Option<Record>, Error> {
        let input = &mut self.input;
        let mut end_ms = None;
        loop {
            match input.byte()? {
                END => return self.verify().map(|()| None),
                DATABASE => self.database = input.number()?,
                EXPIRY_SECONDS => {
                    end_ms = Some(i64::from(u32::from_le_bytes(input.array()?)) * 1000)
                }
                EXPIRY_MS => end_ms = Some(input.time()?),
                DATABASE_SIZES => _ = (input.number()?, input.number()?),
                PROPERTY => return Ok(Some(Record::Property(input.string()?, input.string()?))),
                FREQUENCY => _ = input.byte()?,
                IDLE_TIME => _ = input.number()?,
                MODULE_STATE => {
                    let _id = input.number()?;
                    input.skip_module_data()?;
                }
                LIBRARY => return Ok(Some(Record::Library(input.string()?))),
                SLOT_SIZES => _ = (input.number()?, input.number()?, input.number()?),
                // The file would hold incomplete copies of another shard's keys.
                VALKEY_SLOT_IMPORT if self.version >= VALKEY_VERSION => {
                    let what = "a file that was saved during a migration of slots";
                    return Err(Error::Unsupported(what.into()));
                }
                KEY_METADATA => input.skip_key_metadata()?,
                // No name may follow, so reading one could report the file as corrupt.
                other if other > kind::ARRAY => {
                    return Err(Error::Unsupported(format!("the encoding or record {other}")));
                }
                kind => {
                    self.kind = kind;
                    return Ok(Some(Record::Key {
                        database: self.database,
                        name: input.string()?,
                        end_ms,
                    }));
                }
            }
        }
    }

    /// Decodes the value of the last key.
    pub fn value(&mut self, visitor: &mut dyn Visitor) -> Result<(), Error> {
        values::decode(&mut self.input, self.kind, self.version, visitor)
    }

    /// Checks the value of the last key, and discards it.
    pub fn skip_value(&mut self) -> Result<(), Error> {
        self.value(&mut Ignore)
    }

    /// The type of the last key, and the file's version.
    #[cfg(any(test, feature = "unstable"))]
    pub fn encoding(&self) -> (u8, u16) {
        (self.kind, self.version)
    }

    fn verify(&mut self) -> Result<(), Error> {
        let computed = self.input.inner().digest.clone().finalize();
        match u64::from_le_bytes(self.input.array()?) {
            // With `rdbchecksum no`, Redis writes 0.
            stored if stored == computed || stored == 0 => Ok(()),
            _ => Err(Error::Malformed("its checksum is wrong")),
        }
    }
}
