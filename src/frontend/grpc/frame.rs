//! HTTP/2 frames (RFC 9113, sections 4 and 6).

/// What a client sends before its first frame.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of a frame's header.
pub const HEADER: usize = 9;
/// The largest payload in either direction. Every peer accepts it, and streams take turns by it.
pub const MAX_PAYLOAD: usize = 16 << 10;
/// The size of a flow-control window before any setting or update.
pub const DEFAULT_WINDOW: u32 = 65_535;
pub const MAX_WINDOW: i64 = (1 << 31) - 1;
pub const MAX_STREAM: u32 = (1 << 31) - 1;

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

pub mod flag {
    pub const ACK: u8 = 0x01;
    pub const END_STREAM: u8 = 0x01;
    pub const END_HEADERS: u8 = 0x04;
    pub const PADDED: u8 = 0x08;
    pub const PRIORITY: u8 = 0x20;
}

pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// The error codes of `RST_STREAM` and `GOAWAY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    NoError = 0,
    Protocol = 1,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// An error that ends the connection, with a text for the client and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub Reason, pub &'static str);

const WRONG_SIZE: Violation = Violation(Reason::FrameSize, "a frame has the wrong size");

#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame at the start of `input`, if it is complete.
    pub fn parse(input: &'a [u8]) -> Result<Option<Self>, Violation> {
        let Some((&[a, b, c, kind, flags, stream @ ..], rest)) =
            input.split_first_chunk::<HEADER>()
        else {
            return Ok(None);
        };

        let len = u32::from_be_bytes([0, a, b, c]) as usize;
        if len > MAX_PAYLOAD {
            return Err(Violation(Reason::FrameSize, "a frame is too large"));
        }
        Ok(rest.get(..len).map(|payload| Self { kind, flags, stream: u31(stream), payload }))
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of a frame whose size is fixed.
    pub fn fixed<const N: usize>(&self) -> Result<[u8; N], Violation> {
        self.payload.try_into().map_err(|_| WRONG_SIZE)
    }

    /// The payload of `DATA` or `HEADERS`, without padding and priority.
    pub fn content(&self) -> Result<&'a [u8], Violation> {
        let (&padding, mut rest) = if self.has(flag::PADDED) {
            self.payload.split_first().ok_or(WRONG_SIZE)?
        } else {
            (&0, self.payload)
        };
        if self.kind == kind::HEADERS && self.has(flag::PRIORITY) {
            rest = rest.get(5..).ok_or(WRONG_SIZE)?;
        }
        let len = rest.len().checked_sub(padding.into());
        let len = len.ok_or(Violation(Reason::Protocol, "padding exceeds its frame"))?;
        Ok(&rest[..len])
    }

    /// The identifiers and values of `SETTINGS`.
    pub fn settings(&self) -> Result<impl Iterator<Item = (u16, u32)>, Violation> {
        let (settings, []) = self.payload.as_chunks::<6>() else {
            return Err(WRONG_SIZE);
        };
        let split =
            |&[a, b, value @ ..]: &[u8; 6]| (u16::from_be_bytes([a, b]), u32::from_be_bytes(value));
        Ok(settings.iter().map(split))
    }
}

/// A stream identifier or window increment, whose first bit is reserved.
pub fn u31(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & MAX_STREAM
}

/// Appends a frame whose payload `fill` appends.
pub fn put(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let [a, b, c, d] = stream.to_be_bytes();
    out.extend_from_slice(&[0, 0, 0, kind, flags, a, b, c, d]);
    fill(out);
    let len = out.len() - start - HEADER;
    debug_assert!(len <= MAX_PAYLOAD, "a frame of {len} bytes is too large");
    out[start..start + 3].copy_from_slice(&(len as u32).to_be_bytes()[1..]);
}

pub fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    put(out, kind::SETTINGS, 0, 0, |out| {
        for (id, value) in settings {
            out.extend(id.to_be_bytes());
            out.extend(value.to_be_bytes());
        }
    });
}

pub fn put_window_update(out: &mut Vec<u8>, stream: u32, increment: u32) {
    let fill = |out: &mut Vec<u8>| out.extend(increment.to_be_bytes());
    put(out, kind::WINDOW_UPDATE, 0, stream, fill);
}

pub fn put_reset(out: &mut Vec<u8>, stream: u32, reason: Reason) {
    let fill = |out: &mut Vec<u8>| out.extend((reason as u32).to_be_bytes());
    put(out, kind::RST_STREAM, 0, stream, fill);
}

/// Tells the client that streams after `last_stream` were not processed, and can be repeated.
pub fn put_goaway(out: &mut Vec<u8>, last_stream: u32, reason: Reason, why: &str) {
    put(out, kind::GOAWAY, 0, 0, |out| {
        out.extend(last_stream.to_be_bytes());
        out.extend((reason as u32).to_be_bytes());
        out.extend(why.bytes().take(MAX_PAYLOAD - 8));
    });
}
