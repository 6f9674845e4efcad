//! Calls etcd through its JSON gateway, over HTTP/1.1.

use std::io::{BufRead, BufReader, Read};
use std::time::Duration;

use serde_json::Value;

use super::client::{Error, MAX_REPLY, MAX_WATCH_RESPONSE, Url};
use crate::cli::socket::Socket;
use crate::frontend::etcd::pb::Json;

/// The largest head of a response, or line between its chunks.
const MAX_HEAD: usize = 64 << 10;

pub struct Gateway {
    url: Url,
    timeout: Duration,
    /// Only between complete exchanges.
    connection: Option<BufReader<Socket>>,
}

impl Gateway {
    pub fn new(url: &Url, timeout: Duration) -> Self {
        Self { url: url.clone(), timeout, connection: None }
    }

    /// Calls a method such as `kv/range`, which must be safe to repeat.
    pub fn call<T: Json>(
        &mut self,
        method: &str,
        token: Option<&str>,
        request: &impl Json,
    ) -> Result<T, Error> {
        let request = self.request(method, token, request);
        let is_reused = self.connection.is_some();
        let (status, body) = match self.exchange(&request) {
            // In HTTP/1.1, closing the connection after a reply is no outage.
            Err(Error::Io(_)) if is_reused => self.exchange(&request)?,
            other => other?,
        };

        match status {
            200 => T::from_json(&parse(&body)?).or(Err(Error::Malformed)),
            _ => Err(refusal(status, &body)),
        }
    }

    fn request(&self, method: &str, token: Option<&str>, message: &impl Json) -> String {
        let host = &self.url.address;
        let mut body = String::new();
        message.write_json(&mut body);
        let token = token.map_or(String::new(), |token| format!("Authorization: {token}\r\n"));
        format!(
            "POST /v3/{method} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\n\
             {token}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    /// Passes the responses of a stream to `each`, until that fails or the stream ends.
    pub fn stream<T: Json>(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Json,
        each: &mut dyn FnMut(T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut input = self.url.connect(&[], self.timeout)?;
        input.get_ref().send(self.request(method, token, request).as_bytes())?;
        let head = Head::read(&mut input)?;
        if head.status != 200 || !head.is_chunked {
            return Err(refusal(head.status, &head.read_body(&mut input)?));
        }

        let mut line = Vec::new();
        while let size @ 1.. = read_chunk_size(&mut input)? {
            let start = line.len();
            read_more(&mut input, size, &mut line, MAX_WATCH_RESPONSE)?;
            read_line(&mut input)?;

            // Each response is one line, which may span chunks.
            if let Some(end) = line[start..].iter().rposition(|byte| *byte == b'\n') {
                let rest = line.split_off(start + end + 1);
                for complete in line.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                    let fields = parse(complete)?;
                    let failed = || Error::Unavailable(fields["error"]["message"].to_string());
                    let result = fields.get("result").ok_or_else(failed)?;
                    each(T::from_json(result).or(Err(Error::Malformed))?)?;
                }
                line = rest;
            }
        }
        Ok(())
    }

    fn exchange(&mut self, request: &str) -> Result<(u16, Vec<u8>), Error> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.url.connect(&[], self.timeout)?,
        };
        connection.get_ref().send(request.as_bytes())?;
        let response = read_response(&mut connection)?;
        self.connection = Some(connection);
        Ok(response)
    }
}

fn parse(json: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(json).or(Err(Error::Malformed))
}

fn refusal(status: u16, body: &[u8]) -> Error {
    let fields = parse(body).unwrap_or_default();
    let message = match fields["message"].as_str() {
        Some(message) => message.to_string(),
        None if status == 404 => {
            "it has neither gRPC nor a JSON gateway at /v3. Use etcd's client port".to_string()
        }
        None => {
            let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
            format!("HTTP status {status}: {}", text.trim())
        }
    };
    Error::of_server(message, matches!(status, 408 | 429 | 499 | 500 | 502..=504))
}

/// Returns the status and the body.
fn read_response(input: &mut impl BufRead) -> Result<(u16, Vec<u8>), Error> {
    let head = Head::read(input)?;
    Ok((head.status, head.read_body(input)?))
}

struct Head {
    status: u16,
    is_chunked: bool,
    length: Option<u64>,
}

impl Head {
    fn read(input: &mut impl BufRead) -> Result<Self, Error> {
        let head = read_section(input)?;
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        response.parse(&head).or(Err(Error::Malformed))?;

        let header = |name: &str| {
            let mut headers = response.headers.iter();
            let found = headers.find(|header| header.name.eq_ignore_ascii_case(name));
            found.map(|header| String::from_utf8_lossy(header.value))
        };
        if header("server").is_some_and(|name| name == "raftkv") {
            return Err(Error::NotEtcd);
        }

        let length = header("content-length").map(|text| text.parse().or(Err(Error::Malformed)));
        Ok(Self {
            status: response.code.ok_or(Error::Malformed)?,
            is_chunked: header("transfer-encoding").is_some(),
            length: length.transpose()?,
        })
    }

    fn read_body(&self, input: &mut impl BufRead) -> Result<Vec<u8>, Error> {
        let mut body = Vec::new();
        if self.is_chunked {
            while let size @ 1.. = read_chunk_size(input)? {
                read_more(input, size, &mut body, MAX_REPLY)?;
                read_line(input)?;
            }
            // The trailers.
            read_section(input)?;
        } else if let Some(length) = self.length {
            read_more(input, length, &mut body, MAX_REPLY)?;
        } else if input.take(MAX_REPLY as u64 + 1).read_to_end(&mut body)? > MAX_REPLY {
            return Err(Error::TooLarge);
        }
        Ok(body)
    }
}

fn read_chunk_size(input: &mut impl BufRead) -> Result<u64, Error> {
    match httparse::parse_chunk_size(&read_line(input)?) {
        Ok(httparse::Status::Complete((_, size))) => Ok(size),
        _ => Err(Error::Malformed),
    }
}

fn read_more(
    input: &mut impl BufRead,
    bytes: u64,
    body: &mut Vec<u8>,
    limit: usize,
) -> Result<(), Error> {
    if bytes > (limit - body.len()) as u64 {
        return Err(Error::TooLarge);
    }
    if input.take(bytes).read_to_end(body)? as u64 != bytes {
        return Err(Error::closed());
    }
    Ok(())
}

/// Reads up to and including an empty line.
fn read_section(input: &mut impl BufRead) -> Result<Vec<u8>, Error> {
    let mut section = Vec::new();
    while section.len() < MAX_HEAD {
        let line = read_line(input)?;
        section.extend_from_slice(&line);
        if line == b"\r\n" {
            return Ok(section);
        }
    }
    Err(Error::Malformed)
}

fn read_line(input: &mut impl BufRead) -> Result<Vec<u8>, Error> {
    let mut line = Vec::new();
    input.take(MAX_HEAD as u64).read_until(b'\n', &mut line)?;
    match line[..] {
        [.., b'\r', b'\n'] => Ok(line),
        [] => Err(Error::closed()),
        _ => Err(Error::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_read_to_their_end_in_each_framing() {
        let mut input: &[u8] = b"HTTP/1.1 400 Bad\r\nTransfer-Encoding: chunked\r\n\r\n\
            1\r\na\r\n2\r\nbc\r\n0\r\nTrailing: field\r\n\r\n\
            HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nde\
            HTTP/1.0 200 OK\r\n\r\nf";
        for (status, body) in [(400, "abc"), (200, "de"), (200, "f")] {
            let expected = (status, body.as_bytes().to_vec());
            assert_eq!(read_response(&mut input).unwrap(), expected);
        }
    }

    #[test]
    fn a_response_that_is_large_cut_or_foreign_is_an_error() {
        let error = |text: &str| read_response(&mut text.as_bytes()).unwrap_err();
        let large = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2000000\r\n";
        assert!(matches!(error(large), Error::TooLarge));
        let cut = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na";
        assert!(matches!(error(cut), Error::Io(_)));
        assert!(matches!(error("-ERR what\r\n\r\n"), Error::Malformed));
    }
}
