//! Encodes and finds an extension: the fields that a new state version writes in front of a state
//! of the older format.
//!
//! A snapshot's file keeps an extension apart from the rest of the state, so that older tools can
//! read the rest. The frame is [`MAGIC`] and the length of the body (4 bytes, little-endian).

use std::io::{self, Read};

pub(crate) const MAGIC: [u8; 8] = *b"rkvextra";

const HEADER: usize = MAGIC.len() + 4;

/// An extension must fit into the footer of a snapshot's file.
pub(crate) const MAX_BODY: usize = 4000;

/// # Panics
/// If the body is longer than [`MAX_BODY`].
pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    assert!(body.len() <= MAX_BODY, "an extension has a bounded size");
    [&MAGIC[..], &(body.len() as u32).to_le_bytes(), body].concat()
}

/// Returns the extension at the start of `bytes`, including its frame. Returns an empty slice if
/// the extension is missing or incomplete.
pub(crate) fn at_start(bytes: &[u8]) -> &[u8] {
    let body = bytes.strip_prefix(&MAGIC).and_then(|mut rest| read_body(&mut rest).ok());
    &bytes[..body.map_or(0, |body| HEADER + body.len())]
}

/// Reads what follows [`MAGIC`].
pub(crate) fn read_body(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    input.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > MAX_BODY {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut body = vec![0; len];
    input.read_exact(&mut body)?;
    Ok(body)
}
