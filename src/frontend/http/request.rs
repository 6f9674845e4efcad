//! Parses and validates HTTP/1.x requests.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use httparse::{EMPTY_HEADER, Error, Header, Status as Parsed};

use super::gateway::call_name;
use super::response::{Response, Status};
use crate::users::Users;
use crate::wire::handshake::Login;

/// Byte limit on the request line and headers. Browsers send a few hundred.
pub const MAX_HEAD: usize = 8 << 10;

/// Byte limit on a body. It must arrive within the handshake timeout, and each connection may
/// buffer one.
pub const MAX_BODY: usize = 1 << 20;

/// The largest body for etcd's gateway. It holds the largest gRPC request in base64.
pub const MAX_GATEWAY_BODY: usize = 12 << 20;

const MAX_HEADERS: usize = 64;

/// The web page's `X-Requested-With` with a login.
const PAGE_WITH_LOGIN: &str = "fetch";
/// The same without a login. The request's credentials are then ignored: a browser adds those that
/// it remembers from its own dialog, which would undo a logout. The page cannot prevent that
/// without also losing a proxy's cookies and the client certificate.
const PAGE_WITHOUT_LOGIN: &str = "anonymous";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Head,
    Put,
    /// Changes only the expiry of a key.
    Patch,
    /// Only for the etcd gateway.
    Post,
    Delete,
    Options,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// Without the query string.
    pub path: String,
    pub query: String,
    /// Whether the connection closes after the response.
    pub is_last: bool,
    /// True only for HTTP/1.1.
    pub accepts_chunks: bool,
    pub host: String,
    /// Browsers send `Origin` on cross-origin requests, and on every `PUT`, `POST` and `DELETE`.
    pub origin: Option<String>,
    /// Whether the web page sent this to its own node (`X-Requested-With`).
    pub is_from_page: bool,
    /// Whether a page sent this to its own origin, whatever a proxy has made of `Host`. Another
    /// origin needs a preflight to set `X-Requested-With`, and no preflight allows that header.
    pub is_same_origin: bool,
    pub login: Option<Login>,
    /// The token of an etcd client.
    pub token: Option<String>,
    /// Whether an etcd client wants an error from a node without a leader.
    pub requires_leader: bool,
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    /// Empty until it is fully received.
    pub body: Bytes,
}

/// Omits the token, and the body, which may hold a password.
impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request")
            .field("method", &self.method)
            .field("path", &self.path)
            .field("query", &self.query)
            .field("login", &self.login)
            .finish_non_exhaustive()
    }
}

/// A request whose headers are complete.
#[derive(Debug, PartialEq, Eq)]
pub struct Head {
    /// The request, still without its body.
    pub request: Request,
    /// The length of the request line and headers.
    pub len: usize,
    /// The length of the body; `None` if it is chunked.
    pub body: Option<usize>,
    /// Whether the client sent `Expect: 100-continue`.
    pub expects_continue: bool,
}

impl Request {
    /// Whether the query has this `name=value`.
    pub fn has_parameter(&self, parameter: &str) -> bool {
        self.query.split('&').any(|pair| pair == parameter)
    }
}

pub fn max_body(method: Method) -> usize {
    match method {
        Method::Post => MAX_GATEWAY_BODY,
        _ => MAX_BODY,
    }
}

pub fn too_large(limit: usize) -> Response {
    let why = format!("HTTP values are limited to {limit} bytes: use kvcli for larger ones\n");
    Response::text(Status::ContentTooLarge, why)
}

/// Parses the first request's headers; `None` if incomplete. An error must close the connection.
pub fn parse(bytes: &[u8]) -> Result<Option<Head>, Response> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Request::new(&mut headers);
    let len = match head.parse(bytes) {
        Ok(Parsed::Complete(len)) if len <= MAX_HEAD => len,
        Ok(Parsed::Partial) if bytes.len() <= MAX_HEAD => return Ok(None),
        Ok(_) | Err(Error::TooManyHeaders) => {
            let limits = format!("{MAX_HEAD} bytes and {MAX_HEADERS} headers");
            return Err(Response::text(
                Status::HeadersTooLarge,
                format!("request headers are limited to {limits}\n"),
            ));
        }
        Err(Error::Version) => {
            let why = "only HTTP/1.1 and HTTP/1.0 are supported\n";
            return Err(Response::text(Status::VersionNotSupported, why.to_string()));
        }
        Err(error) => {
            return Err(Response::text(
                Status::BadRequest,
                format!("malformed request: {error}\n"),
            ));
        }
    };

    let (authority, target) = split_authority(head.path.unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let method = method(head.method.unwrap_or_default(), path)?;
    let body = body(head.headers, method, path)?;
    check_whole_value(head.headers, method, body)?;
    check_encoding(head.headers, method)?;

    let text = |name| text(head.headers, name);
    let connection = text("connection").unwrap_or_default().to_ascii_lowercase();
    let requested_with = text("x-requested-with");
    let is_anonymous = requested_with.as_deref() == Some(PAGE_WITHOUT_LOGIN);
    // The value matters, because Android's WebView adds this header to every request.
    let has_page_header = is_anonymous || requested_with.as_deref() == Some(PAGE_WITH_LOGIN);
    let request = Request {
        method,
        path: path.to_string(),
        query: query.to_string(),
        is_last: match head.version {
            Some(1) => connection.contains("close"),
            _ => !connection.contains("keep-alive"),
        },
        accepts_chunks: head.version == Some(1),
        host: authority.map(str::to_string).or_else(|| text("host")).unwrap_or_default(),
        origin: text("origin"),
        is_from_page: requested_with.is_some(),
        // Browsers send `Sec-Fetch-Site` only over HTTPS and to localhost.
        is_same_origin: has_page_header
            && text("sec-fetch-site").is_none_or(|site| site == "same-origin"),
        login: text("authorization").filter(|_| !is_anonymous).and_then(|text| login(&text)),
        token: text("authorization")
            .or_else(|| text("grpc-metadata-token"))
            .and_then(|text| token(&text)),
        requires_leader: text("grpc-metadata-hasleader").is_some_and(|text| text == "true"),
        if_match: text("if-match"),
        if_none_match: text("if-none-match"),
        body: Bytes::new(),
    };

    Ok(Some(Head {
        request,
        len,
        body,
        expects_continue: text("expect")
            .is_some_and(|text| text.eq_ignore_ascii_case("100-continue")),
    }))
}

/// The absolute form, as sent to proxies, has a host that overrides `Host` (RFC 9112, 3.2.2).
fn split_authority(target: &str) -> (Option<&str>, &str) {
    let mut schemes = ["http://", "https://"].iter();
    let absolute = schemes.find_map(|scheme| target.strip_prefix(scheme));
    match absolute.map(|rest| (rest, rest.find('/'))) {
        None => (None, target),
        Some((rest, None)) => (Some(rest), "/"),
        Some((rest, Some(slash))) => (Some(&rest[..slash]), &rest[slash..]),
    }
}

/// Parses the method, and checks that `path` allows it.
fn method(name: &str, path: &str) -> Result<Method, Response> {
    let is_for_keys = path == "/keys" || path.starts_with("/keys/");
    match name {
        "GET" => Ok(Method::Get),
        "HEAD" => Ok(Method::Head),
        "OPTIONS" => Ok(Method::Options),
        "PUT" if is_for_keys => Ok(Method::Put),
        "PATCH" if is_for_keys => Ok(Method::Patch),
        "DELETE" if is_for_keys => Ok(Method::Delete),
        "POST" if call_name(path).is_some() => Ok(Method::Post),
        _ if call_name(path).is_some() => {
            let why = format!("method {name} not allowed: use POST. There is no WebSocket\n");
            Err(Response::text(Status::MethodNotAllowed, why).with("allow", "POST"))
        }
        _ => {
            let why = format!(
                "method {name} not allowed: use GET, or PUT, PATCH and DELETE for /keys/KEY\n"
            );
            let allowed = if is_for_keys { "GET, HEAD, PUT, PATCH, DELETE" } else { "GET, HEAD" };
            Err(Response::text(Status::MethodNotAllowed, why).with("allow", allowed))
        }
    }
}

fn text(headers: &[Header<'_>], name: &str) -> Option<String> {
    let found = headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    found.map(|header| String::from_utf8_lossy(header.value).trim().to_string())
}

/// Refuses a `PUT` with a `Content-Encoding`. The store keeps no headers, so readers would get the
/// compressed bytes without knowing that they must decompress them.
fn check_encoding(headers: &[Header<'_>], method: Method) -> Result<(), Response> {
    let mut encodings = headers.chunks(1).filter_map(|header| text(header, "Content-Encoding"));
    let is_plain =
        |encoding: String| encoding.is_empty() || encoding.eq_ignore_ascii_case("identity");
    if method != Method::Put || encodings.all(is_plain) {
        return Ok(());
    }
    let why = "Content-Encoding is not supported: send the value as it is to be stored, without \
               that header. Nothing was changed\n";
    Err(Response::text(Status::UnsupportedMediaType, why).with("accept-encoding", "identity"))
}

/// Refuses a write of a part, which would be taken for the whole value (RFC 9110, 14.5).
fn check_whole_value(
    headers: &[Header<'_>],
    method: Method,
    body_len: Option<usize>,
) -> Result<(), Response> {
    if !matches!(method, Method::Put | Method::Delete) {
        return Ok(());
    }

    for name in ["Content-Range", "Range"] {
        let mut ranges = headers.chunks(1).filter_map(|header| text(header, name));
        if ranges.any(|range| !is_whole(&range.to_ascii_lowercase(), body_len)) {
            let why = format!(
                "a partial {name} is not supported: PUT and DELETE apply to the whole value. \
                 Nothing was changed\n"
            );
            return Err(Response::text(Status::BadRequest, why));
        }
    }
    Ok(())
}

/// Whether a range is the whole value, as in `bytes=0-` or, for a body of 10 bytes, `bytes 0-9/10`.
fn is_whole(range: &str, body_len: Option<usize>) -> bool {
    let total = range.rsplit_once('/').and_then(|(_, total)| total.parse().ok());
    match body_len.or(total) {
        Some(len @ 1..) if range == format!("bytes 0-{}/{len}", len - 1) => true,
        _ => range == "bytes=0-",
    }
}

/// Whether this is a request of the etcd gateway that may have a body. Patroni sends one with
/// `GET /version`.
pub fn is_etcd_with_body(method: Method, path: &str) -> bool {
    method == Method::Post || path == "/version"
}

/// The validated body length; `None` for a chunked body.
fn body(headers: &[Header<'_>], method: Method, path: &str) -> Result<Option<usize>, Response> {
    const LENGTH: &str = "content-length";
    const ENCODING: &str = "transfer-encoding";
    let refuse = |status, why: &str| Err(Response::text(status, format!("{why}\n")));
    let is_framing =
        |name: &str| [LENGTH, ENCODING].iter().any(|header| name.eq_ignore_ascii_case(header));

    // A proxy might use the other of two length headers, which allows request smuggling.
    if headers.iter().filter(|header| is_framing(header.name)).count() > 1 {
        return refuse(Status::BadRequest, "duplicate Content-Length or Transfer-Encoding");
    }

    let has_body = method == Method::Put || is_etcd_with_body(method, path);
    match text(headers, ENCODING) {
        None => {}
        Some(_) if !has_body => {
            return refuse(Status::BadRequest, "only a PUT has a body here");
        }
        Some(encoding) if encoding.eq_ignore_ascii_case("chunked") => return Ok(None),
        Some(_) => return refuse(Status::NotImplemented, "Transfer-Encoding must be chunked"),
    }

    let length = match text(headers, LENGTH) {
        Some(text) if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) => {
            return refuse(Status::BadRequest, "invalid Content-Length");
        }
        // A length that overflows is too large anyway.
        Some(text) => text.parse().unwrap_or(usize::MAX),
        None if method == Method::Put => {
            return refuse(Status::LengthRequired, "PUT requires Content-Length");
        }
        None => 0,
    };

    match length {
        1.. if !has_body => refuse(Status::BadRequest, "only a PUT has a body here"),
        _ if length > max_body(method) => Err(too_large(max_body(method))),
        _ => Ok(Some(length)),
    }
}

/// Parses an etcd token, which stands alone or after `Bearer`.
fn token(text: &str) -> Option<String> {
    let (scheme, token) = text.split_once(' ').unwrap_or(("bearer", text));
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then(|| token.trim().to_string())
}

/// Parses `Authorization: Basic`. Other schemes count as no credentials.
fn login(text: &str) -> Option<Login> {
    let (scheme, credentials) = text.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(credentials.trim());
    let decoded = decoded.ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(decoded).ok()?;
    let (user, password) = text.split_once(':')?;
    // An empty password would be taken for a verified client certificate.
    (!password.is_empty()).then(|| Login { user: user.to_string(), password: password.to_string() })
}

/// Basic authentication ends the name at the first colon, but a name may have colons too. Splits
/// the credentials after the longest name of a user instead.
pub(super) fn split_at_user(login: &mut Login, users: &Users) {
    if !login.password.contains(':') {
        return;
    }

    let text = format!("{}:{}", login.user, login.password);
    let splits = users.iter().filter_map(|user| {
        let password = text.strip_prefix(user.name.as_str())?.strip_prefix(':')?;
        // An empty password would be taken for a verified client certificate.
        (!password.is_empty()).then_some((&user.name, password))
    });
    if let Some((name, password)) = splits.max_by_key(|(name, _)| name.len()) {
        login.user.clone_from(name);
        login.password = password.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> Status {
        parse(text.as_bytes()).expect_err(text).status
    }

    #[test]
    fn a_request_is_parsed_only_when_its_head_is_complete() {
        let text = b"HEAD /readyz?verbose HTTP/1.1\r\nHost: kv:7001\r\n\r\nGET /";
        for len in 0..text.len() - 5 {
            assert_eq!(parse(&text[..len]), Ok(None), "{len}");
        }
        let Head { request, len, .. } = parse(text).unwrap().unwrap();
        assert_eq!(len, text.len() - 5);
        assert_eq!((&*request.path, &*request.query), ("/readyz", "verbose"));
        assert_eq!((request.method, request.is_last), (Method::Head, false));
        assert_eq!((&*request.host, request.origin), ("kv:7001", None));
    }

    #[test]
    fn keep_alive_follows_the_http_version_and_the_connection_header() {
        let cases = [
            ("HTTP/1.1", "x: y", false),
            ("HTTP/1.1", "Connection: Close", true),
            ("HTTP/1.0", "x: y", true),
            ("HTTP/1.0", "connection: keep-alive", false),
        ];
        for (version, header, is_last) in cases {
            let text = format!("GET / {version}\r\n{header}\r\n\r\n");
            let head = parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(head.request.is_last, is_last, "{text}");
        }
    }

    #[test]
    fn unsupported_requests_are_refused_with_their_own_status() {
        assert_eq!(refused("POST / HTTP/1.1\r\n\r\n"), Status::MethodNotAllowed);
        assert_eq!(refused("GET / HTTP/2.0\r\n\r\n"), Status::VersionNotSupported);
        assert_eq!(refused("GET / HTTP/1.1\r\nno colon\r\n\r\n"), Status::BadRequest);
        let with_body = "GET / HTTP/1.1\r\ncontent-length: 3\r\n\r\n";
        assert_eq!(refused(with_body), Status::BadRequest);
        let long = format!("GET /{} HTTP/1.1\r\n", "a".repeat(MAX_HEAD));
        assert_eq!(refused(&long), Status::HeadersTooLarge);
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(MAX_HEADERS + 1));
        assert_eq!(refused(&many), Status::HeadersTooLarge);
    }

    #[test]
    fn only_a_value_put_has_a_body_and_its_framing_is_validated() {
        let put = |headers: &str| format!("PUT /keys/k HTTP/1.1\r\n{headers}\r\n");
        let head = parse(put("Content-Length: 3\r\nExpect: 100-continue\r\n").as_bytes());
        let head = head.unwrap().unwrap();
        assert_eq!((head.body, head.expects_continue), (Some(3), true));
        let cases = [
            ("", Status::LengthRequired),
            ("transfer-encoding: gzip, chunked\r\n", Status::NotImplemented),
            ("transfer-encoding: chunked\r\ncontent-length: 3\r\n", Status::BadRequest),
            ("content-length: +3\r\n", Status::BadRequest),
            ("content-length: 3\r\nContent-Length: 4\r\n", Status::BadRequest),
            ("content-length: 1048577\r\n", Status::ContentTooLarge),
            ("content-length: 99999999999999999999999\r\n", Status::ContentTooLarge),
        ];
        for (headers, status) in cases {
            assert_eq!(refused(&put(headers)), status, "{headers}");
        }
        assert_eq!(refused("PUT /status HTTP/1.1\r\n\r\n"), Status::MethodNotAllowed);
        let with_body = "DELETE /keys/k HTTP/1.1\r\ncontent-length: 3\r\n\r\n";
        assert_eq!(refused(with_body), Status::BadRequest);
    }

    #[test]
    fn only_the_etcd_gateway_takes_a_post_and_its_body_is_optional() {
        let post = |headers: &str| format!("POST /v3beta/kv/put HTTP/1.1\r\n{headers}\r\n");
        let head = |headers| parse(post(headers).as_bytes()).unwrap().unwrap();
        assert_eq!(head("").body, Some(0));
        assert_eq!(head("content-length: 3\r\n").body, Some(3));
        assert_eq!(head("transfer-encoding: chunked\r\n").body, None);
        assert!(head("Grpc-Metadata-Hasleader: true\r\n").request.requires_leader);
        let large = post("content-length: 12582913\r\n");
        assert_eq!(refused(&large), Status::ContentTooLarge);
        for text in ["POST /v3x/kv HTTP/1.1\r\n\r\n", "PUT /v3/kv/put HTTP/1.1\r\n\r\n"] {
            assert_eq!(refused(text), Status::MethodNotAllowed);
        }
    }

    #[test]
    fn a_request_for_the_version_may_have_a_body() {
        let head = parse(b"GET /version HTTP/1.1\r\ncontent-length: 2\r\n\r\n");
        assert_eq!(head.unwrap().unwrap().body, Some(2));
    }

    #[test]
    fn an_etcd_token_stands_alone_or_after_bearer() {
        assert_eq!(token("a.1").as_deref(), Some("a.1"));
        assert_eq!(token("Bearer a.1").as_deref(), Some("a.1"));
        assert_eq!((token("Basic YW5uOmE="), token("")), (None, None));
    }

    #[test]
    fn basic_auth_is_parsed_into_user_and_password() {
        let login = |text: &str| login(text).map(|login| (login.user, login.password));
        let encoded = |text: &str| format!("bAsIc {}", BASE64_STANDARD.encode(text));
        let found = Some(("ann".to_string(), "a:b ö".to_string()));
        assert_eq!(login(&encoded("ann:a:b ö")), found);
        // The name alone would stand for a certificate that the client has shown.
        for text in ["ann:", "ann", ""] {
            assert_eq!(login(&encoded(text)), None, "{text}");
        }
        assert_eq!(login("Bearer YW5uOmE="), None);
        assert_eq!(login("Basic !"), None);
    }

    #[test]
    fn debug_omits_the_token() {
        let text = b"GET /status HTTP/1.1\r\nHost: kv:7001\r\nAuthorization: sesame\r\n\r\n";
        let head = parse(text).unwrap().unwrap();

        assert_eq!(head.request.token.as_deref(), Some("sesame"));
        assert!(!format!("{head:?}").contains("sesame"));
    }

    #[test]
    fn a_put_is_refused_if_any_of_its_encodings_changes_the_value() {
        for (method, encodings, is_refused) in [
            ("PUT", &[][..], false),
            ("PUT", &[""], false),
            ("PUT", &["Identity"], false),
            ("PUT", &["gzip"], true),
            ("PUT", &["identity, gzip"], true),
            ("PUT", &["identity", "gzip"], true),
            ("PUT", &["gzip", "identity"], true),
            ("GET", &["gzip"], false),
            ("DELETE", &["gzip"], false),
        ] {
            let headers = encodings.iter().map(|name| format!("Content-Encoding: {name}\r\n"));
            let headers = String::from_iter(headers);
            let text = format!(
                "{method} /keys/k HTTP/1.1\r\nHost: kv\r\nContent-Length: 0\r\n{headers}\r\n"
            );
            let status = parse(text.as_bytes()).err().map(|response| response.status);
            assert_eq!(status, is_refused.then_some(Status::UnsupportedMediaType), "{text}");
        }
    }
}
