//! A blocking client of etcd's JSON gateway, over HTTP/1.1.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::socket::Socket;
use crate::dial;
use crate::tls::{Credentials, Settings};

/// The largest body that is read. It holds a value of 24 MiB in base64.
pub const MAX_BODY: usize = 32 << 20;

/// The longest line of a stream. A watch sends up to 1,000 revisions at once.
const MAX_STREAM_LINE: usize = 1 << 30;

/// The largest head of a response, or line between its chunks.
const MAX_HEAD: usize = 64 << 10;

/// `etcd://[USER:PASSWORD@]HOST[:PORT]`, or `etcds://` for TLS.
#[derive(Clone)]
pub struct Url {
    pub address: String,
    /// The user and the password.
    login: Option<(String, String)>,
    tls: Option<Settings>,
}

impl Url {
    /// Errors do not quote the URL, which may hold a password.
    pub fn parse(text: &str, tls: Option<Settings>) -> Result<Self, String> {
        let rest = match (text.split_once("://"), &tls) {
            (Some(("etcd", rest)), None) | (Some(("etcds", rest)), Some(_)) => rest,
            _ => return Err("etcds:// and --etcd-ca FILE must be used together".into()),
        };
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let host = host.strip_suffix('/').unwrap_or(host);
        if host.contains(['/', '?', ',']) {
            return Err("the URL must end in one HOST or HOST:PORT; see also --prefix".into());
        }
        let addresses = [host.to_string(), format!("{host}:2379")];
        let address = addresses.into_iter().find(|it| dial::is_valid(it));
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = match (login.split_once(':'), std::env::var("ETCDCTL_PASSWORD")) {
            _ if login.is_empty() => None,
            (Some((user, password)), _) => Some((decoded(user), decoded(password))),
            (None, Ok(password)) => Some((decoded(login), password)),
            (None, Err(_)) => {
                return Err("give USER:PASSWORD in the URL, or set ETCDCTL_PASSWORD".into());
            }
        };
        Ok(Self {
            address: address.ok_or("the URL has no valid HOST or HOST:PORT")?,
            login,
            tls,
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("timed out")]
    TimedOut,
    #[error(transparent)]
    Io(io::Error),
    #[error("the reply is too large")]
    TooLarge,
    /// The server's message. Its gRPC codes are too coarse to act on.
    #[error("{0}")]
    Refused(String),
    #[error("the reply is not that of etcd's JSON gateway. Check the port and the scheme")]
    Malformed,
    #[error(
        "the server is raftkv, whose etcd API omits collections, TTLs and other databases. Use \
         kvcli export there, and import its file"
    )]
    NotEtcd,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::TimedOut,
            _ => Self::Io(error),
        }
    }
}

impl Error {
    pub fn says(&self, text: &str) -> bool {
        matches!(self, Self::Refused(message) if message.contains(text))
    }

    fn closed() -> Self {
        Self::Io(io::Error::other("the server closed the connection"))
    }
}

pub struct Gateway<'a> {
    url: &'a Url,
    tls: Option<Arc<Credentials>>,
    timeout: Duration,
    /// Only between complete exchanges.
    connection: Option<BufReader<Socket>>,
    token: Option<String>,
}

impl<'a> Gateway<'a> {
    /// `timeout` applies to connecting, and to each read and write.
    pub fn open(url: &'a Url, timeout: Duration) -> Result<Self, Error> {
        let tls = url.tls.clone().map(Credentials::read);
        let mut gateway = Self {
            url,
            tls: tls.transpose().map_err(io::Error::other)?,
            timeout,
            connection: None,
            token: None,
        };
        gateway.log_in()?;
        Ok(gateway)
    }

    /// Calls a method such as `kv/range`, which must be safe to repeat.
    pub fn call<T: DeserializeOwned>(&mut self, method: &str, request: &Value) -> Result<T, Error> {
        let is_stale = |it: &Error| it.says("invalid auth token") || it.says("auth store is old");
        match self.post(method, request) {
            // A token expires after five minutes by default, and when the users change.
            Err(error) if self.token.is_some() && is_stale(&error) => {
                self.log_in()?;
                self.post(method, request)
            }
            other => other,
        }
    }

    fn log_in(&mut self) -> Result<(), Error> {
        #[derive(Deserialize)]
        struct Login {
            token: String,
        }

        let Some((name, password)) = &self.url.login else {
            return Ok(());
        };
        self.token = None;
        let request = json!({"name": name, "password": password});
        match self.post("auth/authenticate", &request) {
            Ok(Login { token }) if token.bytes().all(|byte| byte.is_ascii_graphic()) => {
                self.token = Some(token);
                Ok(())
            }
            Ok(_) => Err(Error::Malformed),
            // etcd's own clients continue too.
            Err(error) if error.says("authentication is not enabled") => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn post<T: DeserializeOwned>(&mut self, method: &str, request: &Value) -> Result<T, Error> {
        let request = self.request(method, request);
        let is_reused = self.connection.is_some();
        let (status, body) = match self.exchange(&request) {
            // The server may have closed the connection since its last reply.
            Err(Error::Io(_)) if is_reused => self.exchange(&request)?,
            other => other?,
        };
        match status {
            200 => serde_json::from_slice(&body).or(Err(Error::Malformed)),
            _ => Err(refusal(status, &body)),
        }
    }

    fn request(&self, method: &str, body: &Value) -> String {
        let (host, body) = (&self.url.address, body.to_string());
        let token = self.token.as_ref();
        let token = token.map_or(String::new(), |it| format!("Authorization: {it}\r\n"));
        format!(
            "POST /v3/{method} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\n\
             {token}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    /// Calls a method whose response is a stream, and passes each line to `each`. Returns when the
    /// server ends the stream, or `each` returns false.
    pub fn stream(
        &self,
        method: &str,
        request: &Value,
        mut each: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut input = Socket::connect(&self.url.address, self.tls.as_ref(), self.timeout)?;
        input
            .get_ref()
            .send(self.request(method, request).as_bytes())?;
        let head = Head::read(&mut input)?;
        if head.status != 200 || !head.is_chunked {
            return Err(refusal(head.status, &head.read_body(&mut input)?));
        }
        let mut line = Vec::new();
        while let size @ 1.. = read_chunk_size(&mut input)? {
            let start = line.len();
            read_more(&mut input, size, (&mut line, MAX_STREAM_LINE))?;
            read_line(&mut input)?;
            if let Some(end) = line[start..].iter().rposition(|byte| *byte == b'\n') {
                let rest = line.split_off(start + end + 1);
                for complete in line
                    .split(|byte| *byte == b'\n')
                    .filter(|it| !it.is_empty())
                {
                    if !each(complete)? {
                        return Ok(());
                    }
                }
                line = rest;
            }
        }
        Ok(())
    }

    fn exchange(&mut self, request: &str) -> Result<(u16, Vec<u8>), Error> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Socket::connect(&self.url.address, self.tls.as_ref(), self.timeout)?,
        };
        connection.get_ref().send(request.as_bytes())?;
        let response = read_response(&mut connection)?;
        self.connection = Some(connection);
        Ok(response)
    }
}

fn refusal(status: u16, body: &[u8]) -> Error {
    let fields: Value = serde_json::from_slice(body).unwrap_or_default();
    match fields["message"].as_str() {
        // The gateway is a gRPC client itself, and may have a lower limit.
        Some(message) if message.contains("message larger than max") => Error::TooLarge,
        Some(message) => Error::Refused(message.into()),
        None if status == 404 => Error::Refused(
            "it has no JSON gateway at /v3. Use the client port of etcd 3.4 or later, with \
             --enable-grpc-gateway"
                .into(),
        ),
        None => {
            let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
            Error::Refused(format!("HTTP status {status}: {}", text.trim()))
        }
    }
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
            let found = headers.find(|it| it.name.eq_ignore_ascii_case(name));
            found.map(|it| String::from_utf8_lossy(it.value))
        };
        if header("server").is_some_and(|name| name == "raftkv") {
            return Err(Error::NotEtcd);
        }
        let length = header("content-length").map(|it| it.parse().or(Err(Error::Malformed)));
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
                read_more(input, size, (&mut body, MAX_BODY))?;
                read_line(input)?;
            }
            // The trailers.
            read_section(input)?;
        } else if let Some(length) = self.length {
            read_more(input, length, (&mut body, MAX_BODY))?;
        } else if input.take(MAX_BODY as u64 + 1).read_to_end(&mut body)? > MAX_BODY {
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
    (body, limit): (&mut Vec<u8>, usize),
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
    fn a_url_has_a_default_port_and_an_encoded_login() {
        let url = Url::parse("etcd://ann:p%2Fw@d@host/", None).unwrap();
        assert_eq!(url.address, "host:2379");
        assert_eq!(url.login, Some(("ann".into(), "p/w@d".into())));
        let url = Url::parse("etcd://[::1]:5", None).unwrap();
        assert_eq!((url.address.as_str(), url.login), ("[::1]:5", None));
    }

    #[test]
    fn the_error_for_a_bad_url_does_not_quote_it() {
        for url in [
            "etcd://ann:secret",
            "etcd://ann:secret@",
            "etcd://ann:secret@host/prefix",
            "etcd://ann:secret@one,two",
            "etcds://ann:secret@host",
        ] {
            let error = Url::parse(url, None).err().expect(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }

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
