//! Decodes a request body with `Transfer-Encoding: chunked` (RFC 9112, 7.1).

use httparse::{EMPTY_HEADER, Status as Parsed};

use super::request::{MAX_HEAD, too_large};
use super::response::{Response, Status};

/// The progress in one body, so that each arrival is decoded once.
#[derive(Default)]
pub struct Chunks {
    pub body: Vec<u8>,
    /// The encoded length of the chunks in `body`.
    used: usize,
}

impl Chunks {
    /// Continues with all bytes that follow the request's headers. Returns the encoded length once
    /// the body is complete.
    pub fn decode(&mut self, encoded: &[u8], limit: usize) -> Result<Option<usize>, Response> {
        let malformed = || Response::text(Status::BadRequest, "malformed chunked body\n");
        let incomplete = |pending: &[u8]| match pending.len() {
            ..=MAX_HEAD => Ok(None),
            _ => Err(malformed()),
        };

        loop {
            let rest = &encoded[self.used..];
            // The parser would take an empty line for the last chunk.
            if rest.first().is_some_and(|byte| !byte.is_ascii_hexdigit()) {
                return Err(malformed());
            }
            let parsed = httparse::parse_chunk_size(rest).map_err(|_| malformed())?;
            let Parsed::Complete((start, size)) = parsed else {
                return incomplete(rest);
            };

            // The framing stays buffered until the body is complete.
            if size > (limit - self.body.len()) as u64 || self.used + start > 2 * limit {
                return Err(too_large(limit));
            }

            if size == 0 {
                let mut trailers = [EMPTY_HEADER; 16];
                return match httparse::parse_headers(&rest[start..], &mut trailers) {
                    Ok(Parsed::Complete((len, _))) => Ok(Some(self.used + start + len)),
                    Ok(Parsed::Partial) => incomplete(rest),
                    Err(_) => Err(malformed()),
                };
            }

            let end = start + size as usize;
            match rest.get(end..end + 2) {
                None => return Ok(None),
                Some(b"\r\n") => self.body.extend_from_slice(&rest[start..end]),
                Some(_) => return Err(malformed()),
            }
            self.used += end + 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::http::request::MAX_BODY;

    #[test]
    fn a_chunked_body_is_decoded_however_it_is_split() {
        let text = b"3;x=y\r\nabc\r\nA\r\n0123456789\r\n0\r\nsum: 1\r\n\r\nGET /";
        let (mut chunks, len) = (Chunks::default(), text.len() - 5);
        for arrived in 0..len {
            assert_eq!(chunks.decode(&text[..arrived], MAX_BODY), Ok(None), "{arrived}");
        }
        assert_eq!(chunks.decode(text, MAX_BODY), Ok(Some(len)));
        assert_eq!(chunks.body, b"abc0123456789");
    }

    #[test]
    fn invalid_and_unbounded_chunk_framing_is_refused() {
        let status =
            |text: &str| Chunks::default().decode(text.as_bytes(), MAX_BODY).unwrap_err().status;
        let long_line = format!("1;{}", "x".repeat(MAX_HEAD));
        for text in ["\r\n\r\n", "x\r\n", "1\r\nab\r\n", "-1\r\n", &long_line] {
            assert_eq!(status(text), Status::BadRequest, "{text}");
        }
        let padded = format!("1;{}\r\na\r\n", "x".repeat(4000)).repeat(600);
        for text in ["100001\r\n", "ffffffffffffffff\r\n", &padded] {
            assert_eq!(status(text), Status::ContentTooLarge);
        }
    }
}
