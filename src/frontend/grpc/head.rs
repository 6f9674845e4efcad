//! The headers of a request.

use std::time::Duration;

/// What a client says when it opens a call.
#[derive(Clone, Default)]
pub(crate) struct Head {
    /// `/package.Service/Method`.
    pub path: String,
    /// From `grpc-timeout`. The call ends by itself after this time.
    pub timeout: Option<Duration>,
    /// Lines of `name:value`, in one allocation.
    metadata: Vec<u8>,
    /// The method of a request that is plain HTTP, and no gRPC call.
    pub http_method: Option<String>,
    /// Whether the request ends with its headers, and so has no body, not even an empty one.
    pub ends_stream: bool,
}

impl Head {
    /// The headers, each as `name:value`, with the authority as `host`.
    pub fn fields(&self) -> impl Iterator<Item = &[u8]> {
        let lines = self.metadata.split(|byte| *byte == b'\n');
        lines.filter(|line| !line.is_empty())
    }

    /// The first value of the header with this lower-case name.
    pub fn metadata(&self, name: &str) -> Option<&[u8]> {
        let mut lines = self.metadata.split(|byte| *byte == b'\n');
        lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))
    }
}

/// Why a request is not a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It breaks the rules of HTTP/2.
    Malformed,
    /// An HTTP status and its explanation.
    Http(&'static str, &'static str),
}

/// Collects and checks the fields of a request.
#[derive(Default)]
pub struct HeadBuilder {
    head: Head,
    /// One bit for each pseudo-header that was seen.
    pseudo: u8,
    has_regular: bool,
    is_malformed: bool,
    /// Only if it is not `POST`, which spares gRPC calls an allocation.
    method: Option<String>,
    is_grpc: bool,
    has_bad_timeout: bool,
}

const METHOD: u8 = 1;
const SCHEME: u8 = 2;
const PATH: u8 = 4;
const AUTHORITY: u8 = 8;

impl HeadBuilder {
    pub fn add(&mut self, name: &[u8], value: &[u8]) {
        self.has_regular |= !name.starts_with(b":");
        match name {
            b":method" => {
                self.add_pseudo(METHOD);
                self.is_malformed |= !value.iter().all(u8::is_ascii_graphic);
                self.method = (value != b"POST").then(|| String::from_utf8_lossy(value).into());
            }
            b":path" => {
                self.add_pseudo(PATH);
                self.is_malformed |= value.is_empty() || !value.iter().all(u8::is_ascii_graphic);
                self.head.path = String::from_utf8_lossy(value).into_owned();
            }
            b":scheme" => self.add_pseudo(SCHEME),
            b":authority" => {
                self.add_pseudo(AUTHORITY);
                self.add_metadata(b"host", value);
            }
            b"content-type" => {
                let rest = value.strip_prefix(b"application/grpc");
                self.is_grpc = matches!(rest, Some([] | [b'+' | b';', ..]));
            }
            b"grpc-timeout" => {
                self.head.timeout = parse_timeout(value);
                self.has_bad_timeout |= self.head.timeout.is_none();
            }
            b"te" => self.is_malformed |= value != b"trailers",
            b"" | b"connection" | b"transfer-encoding" | b"upgrade" => self.is_malformed = true,
            _ => self.add_metadata(name, value),
        }
    }

    fn add_pseudo(&mut self, bit: u8) {
        self.is_malformed |= self.has_regular || self.pseudo & bit != 0;
        self.pseudo |= bit;
    }

    fn add_metadata(&mut self, name: &[u8], value: &[u8]) {
        let fits_name =
            |byte: &u8| byte.is_ascii_graphic() && !byte.is_ascii_uppercase() && *byte != b':';
        let breaks_value = |byte: &u8| matches!(byte, 0 | b'\r' | b'\n');
        self.is_malformed |= !name.iter().all(fits_name) || value.iter().any(breaks_value);

        let metadata = &mut self.head.metadata;
        // Enough for the usual headers, so that the buffer does not grow.
        metadata.reserve(if metadata.is_empty() { 256 } else { 0 });
        for part in [name, b":", value, b"\n"] {
            metadata.extend_from_slice(part);
        }
    }

    pub fn finish(mut self, serves_http: bool) -> Result<Head, Rejection> {
        if self.is_malformed || self.pseudo & !AUTHORITY != METHOD | SCHEME | PATH {
            Err(Rejection::Malformed)
        } else if !self.is_grpc && serves_http {
            self.head.http_method = Some(self.method.unwrap_or("POST".into()));
            Ok(self.head)
        } else if !self.is_grpc {
            let why = "this port serves only gRPC over HTTP/2";
            Err(Rejection::Http("415", why))
        } else if self.method.is_some() {
            Err(Rejection::Http("405", "gRPC calls use POST"))
        } else if self.has_bad_timeout {
            Err(Rejection::Http("400", "grpc-timeout is invalid"))
        } else {
            Ok(self.head)
        }
    }
}

/// Digits and a unit. The specification allows eight digits, but some clients send nine.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if !(1..=9).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let count = digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}
