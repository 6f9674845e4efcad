//! Builds and encodes HTTP responses.

use bytes::Bytes;
use percent_encoding::{CONTROLS, utf8_percent_encode};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok = 200,
    NoContent = 204,
    NotModified = 304,
    BadRequest = 400,
    Unauthorized = 401,
    Forbidden = 403,
    NotFound = 404,
    MethodNotAllowed = 405,
    Conflict = 409,
    LengthRequired = 411,
    PreconditionFailed = 412,
    ContentTooLarge = 413,
    UnsupportedMediaType = 415,
    Misdirected = 421,
    TooManyRequests = 429,
    HeadersTooLarge = 431,
    /// Not standard; gRPC gateways use it for a canceled call.
    ClientClosedRequest = 499,
    InternalError = 500,
    NotImplemented = 501,
    Unavailable = 503,
    /// The outcome of the request is unknown.
    GatewayTimeout = 504,
    VersionNotSupported = 505,
    InsufficientStorage = 507,
}

impl Status {
    fn reason(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::NoContent => "No Content",
            Self::NotModified => "Not Modified",
            Self::NotImplemented => "Not Implemented",
            Self::BadRequest => "Bad Request",
            Self::Unauthorized => "Unauthorized",
            Self::Forbidden => "Forbidden",
            Self::NotFound => "Not Found",
            Self::MethodNotAllowed => "Method Not Allowed",
            Self::Conflict => "Conflict",
            Self::TooManyRequests => "Too Many Requests",
            Self::ClientClosedRequest => "Client Closed Request",
            Self::InternalError => "Internal Server Error",
            Self::LengthRequired => "Length Required",
            Self::PreconditionFailed => "Precondition Failed",
            Self::ContentTooLarge => "Content Too Large",
            Self::UnsupportedMediaType => "Unsupported Media Type",
            Self::Misdirected => "Misdirected Request",
            Self::HeadersTooLarge => "Request Header Fields Too Large",
            Self::InsufficientStorage => "Insufficient Storage",
            Self::Unavailable => "Service Unavailable",
            Self::GatewayTimeout => "Gateway Timeout",
            Self::VersionNotSupported => "HTTP Version Not Supported",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: Status,
    kind: &'static str,
    body: Bytes,
    /// Extra headers.
    headers: Vec<(&'static str, String)>,
    /// Whether the body has no length: it is chunked, or ends with the connection.
    is_endless: bool,
}

/// The content security policy: inline resources, and requests to nodes.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      connect-src http: https:; img-src data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

impl Response {
    /// `kind` is the media type.
    pub fn new(status: Status, kind: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status, kind, body: body.into(), headers: Vec::new(), is_endless: false }
    }

    pub fn text(status: Status, body: impl Into<Bytes>) -> Self {
        Self::new(status, "text/plain; charset=utf-8", body)
    }

    pub fn json(status: Status, body: impl Into<Bytes>) -> Self {
        Self::new(status, "application/json", body)
    }

    /// The body, or `None` if it is empty.
    pub fn body(&self) -> Option<&Bytes> {
        Some(&self.body).filter(|body| !body.is_empty())
    }

    /// Makes this the head of a stream, whose lines a proxy must not hold back. The first header
    /// turns off nginx's buffer, and the second Caddy's compression, which ignores `no-transform`.
    pub fn endless(self) -> Self {
        let head = Self { is_endless: true, ..self };
        head.with("x-accel-buffering", "no").with("content-encoding", "identity")
    }

    /// Adds a header. Control characters and bytes beyond ASCII are percent-encoded.
    pub fn with(mut self, name: &'static str, value: impl std::fmt::Display) -> Self {
        let value = value.to_string();
        self.headers.push((name, utf8_percent_encode(&value, CONTROLS).to_string()));
        self
    }

    /// Adds the CORS headers for an allowed origin.
    pub fn with_cors(self, allowed_origin: Option<&str>) -> Self {
        match allowed_origin {
            Some(allowed_origin) => self
                .with("access-control-allow-origin", allowed_origin)
                .with("access-control-expose-headers", "etag, kv-version, kv-ttl-ms, kv-lease"),
            None => self,
        }
    }

    /// Adds the challenge to a 401. The web page has its own login form, so it gets a scheme other
    /// than `Basic`, which would open the browser's dialog.
    pub fn with_challenge(self, is_from_page: bool) -> Self {
        let scheme = if is_from_page { "Form" } else { "Basic" };
        match self.status {
            Status::Unauthorized => self.with(
                "www-authenticate",
                format_args!("{scheme} realm=\"raftkv\", charset=\"UTF-8\""),
            ),
            _ => self,
        }
    }

    /// The headers that do not depend on the version of HTTP.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = vec![("date", super::date::now()), ("server", "raftkv".into())];
        if self.is_endless || !matches!(self.status, Status::NoContent | Status::NotModified) {
            fields.push(("content-type", self.kind.into()));
            fields.extend(
                (!self.is_endless).then(|| ("content-length", self.body.len().to_string())),
            );
        }

        let fixed = [
            ("cache-control", "no-store"),
            ("x-content-type-options", "nosniff"),
            ("content-security-policy", POLICY),
            ("vary", "origin"),
        ];
        fields.extend(fixed.map(|(name, value)| (name, value.into())));
        fields.extend(self.headers.iter().cloned());
        fields
    }

    /// Encodes the response in HTTP/1.1, without the body for `HEAD`.
    pub fn bytes(&self, is_head: bool, is_last: bool) -> Vec<u8> {
        let mut text = format!("HTTP/1.1 {} {}\r\n", self.status as u16, self.status.reason());
        for (name, value) in self.fields() {
            text.extend([name, ": ", &value, "\r\n"]);
        }
        if is_last {
            text += "connection: close\r\n";
        }
        text += "\r\n";

        let mut bytes = text.into_bytes();
        if !is_head {
            bytes.extend_from_slice(&self.body);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_response_has_the_content_length_of_the_omitted_body() {
        let response = Response::text(Status::MethodNotAllowed, "nö\n").with("allow", "GET");
        let whole = String::from_utf8(response.bytes(false, true)).unwrap();
        assert!(whole.starts_with("HTTP/1.1 405 Method Not Allowed\r\n"), "{whole}");
        assert!(whole.contains("\r\ncontent-length: 4\r\n") && whole.ends_with("\r\n\r\nnö\n"));
        assert!(whole.contains("\r\nallow: GET") && whole.contains("\r\nconnection: close"));
        let head = String::from_utf8(response.bytes(true, false)).unwrap();
        assert!(head.contains("\r\ncontent-length: 4\r\n") && head.ends_with("\r\n\r\n"));
    }
}
