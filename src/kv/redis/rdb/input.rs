//! Reads the format's numbers and strings.

use std::io::{self, ErrorKind, Read};

use super::Error;
use super::packed::Format;
use crate::kv::policy::budget;

/// The first byte of a string whose two highest bits are set.
const INT8: u8 = 0xc0;
const INT16: u8 = 0xc1;
const INT32: u8 = 0xc2;
const LZF: u8 = 0xc3;

/// The markers in a module's data. Each but the first precedes a value of its type.
const MODULE_END: u64 = 0;
const MODULE_SIGNED: u64 = 1;
const MODULE_UNSIGNED: u64 = 2;
const MODULE_FLOAT: u64 = 3;
const MODULE_DOUBLE: u64 = 4;
const MODULE_STRING: u64 = 5;

/// The work of reading a string, besides one unit for each byte.
const STRING_WORK: usize = 20;

/// At most this much is allocated before the bytes have arrived.
const TRUSTED_LEN: usize = 64 << 10;

pub(super) struct Input<R> {
    bytes: R,
    max_string: usize,
    /// How the listpacks in this input are read.
    pub listpack: Format,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(error),
        }
    }
}

/// Ends a decoding that has exceeded the budget of its request, if it has one.
pub(super) fn charge(work: usize, memory: usize) -> Result<(), Error> {
    budget::work(work);
    if !budget::has_memory(memory) {
        budget::allocate(memory);
    }
    budget::check().or(Err(Error::Stopped))
}

impl<R: Read> Input<R> {
    pub fn new(bytes: R, max_string: usize) -> Self {
        Self { bytes, max_string, listpack: Format::Listpack }
    }

    pub fn into_inner(self) -> R {
        self.bytes
    }

    #[cfg(feature = "cli")]
    pub fn inner(&self) -> &R {
        &self.bytes
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.bytes.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub fn byte(&mut self) -> Result<u8, Error> {
        Ok(self.array::<1>()?[0])
    }

    /// A Unix time in milliseconds.
    pub fn time(&mut self) -> Result<i64, Error> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// A number of variable length.
    pub fn number(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.number_from(first)
    }

    fn number_from(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            ..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Error::Malformed("a length is invalid")),
        })
    }

    pub fn string(&mut self) -> Result<Vec<u8>, Error> {
        let integer = match self.byte()? {
            INT8 => i8::from_le_bytes(self.array()?).into(),
            INT16 => i16::from_le_bytes(self.array()?).into(),
            INT32 => i32::from_le_bytes(self.array()?),
            LZF => {
                let compressed_len = self.number()?;
                let len = self.number()?;
                let compressed = self.exactly(compressed_len)?;
                let bytes = decompress(&compressed, self.admit_string(len)?);
                return bytes.ok_or(Error::Malformed("a compressed string is invalid"));
            }
            first => {
                let len = self.number_from(first)?;
                return self.exactly(len);
            }
        };
        Ok(integer.to_string().into_bytes())
    }

    /// Checks a string's length against the limit, and charges the string to the budget.
    fn admit_string(&self, len: u64) -> Result<usize, Error> {
        if len > self.max_string as u64 {
            let max_len = self.max_string;
            let what = format!("a string of {len} bytes, above the limit of {max_len},");
            return Err(Error::Unsupported(what));
        }
        charge(STRING_WORK + len as usize, len as usize)?;
        Ok(len as usize)
    }

    pub fn exactly(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        let len = self.admit_string(len)?;
        let mut bytes = vec![0; len.min(TRUSTED_LEN)];
        self.bytes.read_exact(&mut bytes)?;
        if bytes.len() < len {
            let mut rest = self.bytes.by_ref().take((len - bytes.len()) as u64);
            rest.read_to_end(&mut bytes)?;
        }
        if bytes.len() != len {
            return Err(Error::Truncated);
        }
        Ok(bytes)
    }

    /// Skips what modules have attached to a key of any type.
    pub fn skip_key_metadata(&mut self) -> Result<(), Error> {
        for _ in 0..self.number()? {
            let _class = self.exactly(4)?;
            self.skip_module_data()?;
        }
        Ok(())
    }

    /// Skips what a module has saved, which ends with its own marker.
    pub fn skip_module_data(&mut self) -> Result<(), Error> {
        loop {
            match self.number()? {
                MODULE_END => return Ok(()),
                MODULE_SIGNED | MODULE_UNSIGNED => _ = self.number()?,
                MODULE_FLOAT => _ = self.array::<4>()?,
                MODULE_DOUBLE => _ = self.array::<8>()?,
                MODULE_STRING => _ = self.string()?,
                _ => return Err(Error::Malformed("a module's data is invalid")),
            }
        }
    }
}

/// Decodes LZF: runs of literal bytes, and references to earlier output. `None` unless that gives
/// exactly `len` bytes.
fn decompress(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len.min(TRUSTED_LEN));
    while let Some(control) = input.split_off_first().map(|byte| usize::from(*byte)) {
        if control < 32 {
            out.extend_from_slice(input.split_off(..=control)?);
        } else {
            let mut count = 2 + (control >> 5);
            if control >> 5 == 7 {
                count += usize::from(*input.split_off_first()?);
            }
            let distance = 1 + ((control & 0x1f) << 8 | usize::from(*input.split_off_first()?));
            let start = out.len().checked_sub(distance)?;

            // The reference may overlap its own output, which then repeats.
            while count > 0 {
                let available = count.min(out.len() - start);
                out.extend_from_within(start..start + available);
                count -= available;
            }
        }

        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}
