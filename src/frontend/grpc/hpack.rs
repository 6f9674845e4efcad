//! HPACK header compression (RFC 7541): a decoder, and an encoder that needs no state.

use std::collections::VecDeque;

use super::frame::{Reason, Violation};
use super::huffman;

/// The protocol's default size of the dynamic table, which this server never raises.
const MAX_TABLE: usize = 4096;
/// What a field counts beside its name and value, in the table and in a header list.
const FIELD_OVERHEAD: usize = 32;

const INVALID: Violation = Violation(Reason::Compression, "a header block is invalid");
pub const TOO_LARGE: Violation = Violation(Reason::EnhanceYourCalm, "headers are far too large");

/// Decodes the header blocks of one connection, in order.
pub struct Decoder {
    /// The dynamic table, newest first: the name and value together, and the name's length.
    table: VecDeque<(Box<[u8]>, usize)>,
    size: usize,
    capacity: usize,
    /// The name and value of the current literal.
    literal: Vec<u8>,
}

impl Decoder {
    pub fn new() -> Self {
        Self { table: VecDeque::new(), size: 0, capacity: MAX_TABLE, literal: Vec::new() }
    }

    /// Passes each name and value to `field`, and returns the size of the list. Gives up beyond
    /// `max_size`, because one byte of input can stand for kilobytes.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        max_size: usize,
        mut field: impl FnMut(&[u8], &[u8]),
    ) -> Result<usize, Violation> {
        let mut size = 0;
        while let Some(&first) = block.first() {
            if first & 0xe0 == 0x20 {
                // A change of the table's size must precede all fields.
                let capacity =
                    integer(&mut block, 5).filter(|capacity| *capacity <= MAX_TABLE && size == 0);
                self.capacity = capacity.ok_or(INVALID)?;
                self.evict();
                continue;
            }

            let (name, value) = self.next_field(first, &mut block).ok_or(INVALID)?;
            size += name.len() + value.len() + FIELD_OVERHEAD;
            if size > max_size {
                return Err(TOO_LARGE);
            }
            field(name, value);
        }

        if self.literal.capacity() > MAX_TABLE {
            self.literal = Vec::new();
        }
        Ok(size)
    }

    fn next_field(&mut self, first: u8, block: &mut &[u8]) -> Option<(&[u8], &[u8])> {
        if first & 0x80 != 0 {
            return look_up(&self.table, integer(block, 7)?);
        }

        let is_added = first & 0x40 != 0;
        self.literal.clear();
        match integer(block, if is_added { 6 } else { 4 })? {
            // Index 0 means that the name follows as a string.
            0 => string(block, &mut self.literal)?,
            index => self.literal.extend(look_up(&self.table, index)?.0),
        }
        let name_len = self.literal.len();
        string(block, &mut self.literal)?;

        if is_added {
            self.table.push_front((self.literal[..].into(), name_len));
            self.size += self.literal.len() + FIELD_OVERHEAD;
            self.evict();
        }
        Some(self.literal.split_at(name_len))
    }

    fn evict(&mut self) {
        while self.size > self.capacity
            && let Some((field, _)) = self.table.pop_back()
        {
            self.size -= field.len() + FIELD_OVERHEAD;
        }
    }
}

fn look_up(table: &VecDeque<(Box<[u8]>, usize)>, index: usize) -> Option<(&[u8], &[u8])> {
    let index = index.checked_sub(1)?;
    if let Some((name, value)) = STATIC_TABLE.get(index) {
        return Some((name.as_bytes(), value.as_bytes()));
    }
    let (field, name_len) = table.get(index - STATIC_TABLE.len())?;
    Some(field.split_at(*name_len))
}

/// Reads an integer that starts in the low `bits` of the first byte.
fn integer(input: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut value = usize::from(*input.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }

    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn string(input: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_huffman = input.first()? & 0x80 != 0;
    let len = integer(input, 7)?;
    let bytes = input.split_off(..len)?;
    if is_huffman {
        return huffman::decode(bytes, out);
    }
    out.extend_from_slice(bytes);
    Some(())
}

/// Appends a field that neither uses nor changes a table.
pub fn put_field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(0);
    put_string(out, name.as_bytes());
    put_string(out, value);
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(bytes.len().min(0x7f) as u8);
    if let Some(mut rest) = bytes.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(bytes);
}

/// The fields with the indexes 1 to 61.
const STATIC_TABLE: &[(&str, &str)] = &[
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];
