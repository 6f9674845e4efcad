//! The header blocks of responses.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::frame::{self, flag, kind};
use super::hpack::put_field;
use super::message::GZIP;
use super::status::{Code, Status};

/// `:status: 200` and `content-type: application/grpc`, by their indexes in the static table.
const GRPC_HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// Sets the size of the client's dynamic table to 0.
const NO_TABLE: u8 = 0x20;
/// Longer texts are cut, so that they stay below the 8 KiB of headers that clients accept.
const MAX_TEXT: usize = 2048;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Writes `HEADERS` frames.
#[derive(Default)]
pub struct Encoder {
    /// Whether the client has set its table's size, which the next block must confirm.
    pub owes_table_size: bool,
}

impl Encoder {
    /// The headers that precede a call's first message.
    pub fn put_headers(&mut self, out: &mut Vec<u8>, stream: u32) {
        self.put(out, stream, 0, |out| out.extend_from_slice(GRPC_HEADERS));
    }

    /// Ends a call. If it has sent no headers, they share the block.
    pub fn put_trailers(&mut self, out: &mut Vec<u8>, stream: u32, status: &Status, alone: bool) {
        self.put(out, stream, flag::END_STREAM, |out| {
            if alone {
                out.extend_from_slice(GRPC_HEADERS);
            }

            let code = status.code as u8;
            let digits = [b'0' + code / 10, b'0' + code % 10];
            put_field(out, "grpc-status", &digits[usize::from(code < 10)..]);
            if status.code == Code::Unimplemented {
                put_field(out, "grpc-accept-encoding", GZIP.as_bytes());
            }
            if !status.message.is_empty() {
                put_field(out, "grpc-message", escape(&status.message).as_bytes());
            }
        });
    }

    /// Answers a request that is not a call. There is no body, which would need flow control.
    pub fn put_http_error(&mut self, out: &mut Vec<u8>, stream: u32, status: &str, why: &str) {
        self.put(out, stream, flag::END_STREAM, |out| {
            put_field(out, ":status", status.as_bytes());
            put_field(out, "grpc-message", why.as_bytes());
        });
    }

    /// The headers of a plain HTTP response, beginning with `:status`.
    pub fn put_fields(&mut self, out: &mut Vec<u8>, stream: u32, fields: &[(&str, String)]) {
        self.put(out, stream, 0, |out| {
            fields.iter().for_each(|(name, value)| put_field(out, name, value.as_bytes()));
        });
    }

    fn put(&mut self, out: &mut Vec<u8>, stream: u32, flags: u8, fill: impl FnOnce(&mut Vec<u8>)) {
        let flags = flags | flag::END_HEADERS;
        frame::put(out, kind::HEADERS, flags, stream, |out| {
            if std::mem::take(&mut self.owes_table_size) {
                out.push(NO_TABLE);
            }
            fill(out);
        });
    }
}

fn escape(text: &str) -> String {
    // HTTP/2 forbids spaces around a value.
    let text = text[..text.floor_char_boundary(MAX_TEXT)].trim_matches(' ');
    utf8_percent_encode(text, ESCAPED).to_string()
}
