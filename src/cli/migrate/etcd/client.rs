//! A blocking client of the etcd that is imported. It only reads, so every call can be repeated.
//!
//! It speaks gRPC, as etcd's own clients do: the JSON gateway can be disabled, and refuses users
//! with certificates. The gateway remains for an etcd behind a proxy that passes only HTTP/1.1.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use prost::Message;

use super::gateway::Gateway;
use crate::cli::migrate::PERCENT_HINT;
use crate::cli::migrate::retry::{self, Transient};
use crate::cli::socket::Socket;
use crate::frontend::etcd::pb::{self, Json};
use crate::frontend::grpc::Code;
use crate::frontend::grpc::client::{self, Connection};
use crate::tls::Settings;

/// The largest reply that is read.
pub const MAX_REPLY: usize = 32 << 20;
/// The largest response of a watch, which has up to 1,000 revisions.
pub const MAX_WATCH_RESPONSE: usize = 256 << 20;

/// A method's paths in gRPC and at the gateway.
#[derive(Clone, Copy)]
pub struct Method(&'static str, &'static str);

const RANGE: Method = Method("KV/Range", "kv/range");
pub const TIME_TO_LIVE: Method = Method("Lease/LeaseTimeToLive", "lease/timetolive");
pub const LEASES: Method = Method("Lease/LeaseLeases", "lease/leases");
pub const STATUS: Method = Method("Maintenance/Status", "maintenance/status");
const AUTHENTICATE: Method = Method("Auth/Authenticate", "auth/authenticate");
const WATCH: Method = Method("Watch/Watch", "watch");
/// No server has this method. The refusal shows that it speaks gRPC, and raftkv names itself there.
const PROBE: Method = Method("KV/Probe", "");

/// `etcd://[USER:PASSWORD@]HOST[:PORT]`, or `etcds://` for TLS.
#[derive(Clone)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Url {
    pub address: String,
    /// The user and the password.
    login: Option<(String, String)>,
    /// Whether the login in the URL has a `%`.
    has_percent: bool,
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

        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let has_percent = login.contains('%');
        let login = match (login.split_once(':'), std::env::var("ETCDCTL_PASSWORD")) {
            _ if login.is_empty() => None,
            (Some((user, password)), _) => Some((decoded(user), decoded(password))),
            (None, Ok(password)) => Some((decoded(login), password)),
            (None, Err(_)) => {
                return Err("give USER:PASSWORD in the URL, or set ETCDCTL_PASSWORD".into());
            }
        };

        Ok(Self { address: crate::cli::migrate::address(host, 2379)?, login, has_percent, tls })
    }

    pub fn connect(&self, protocols: &[&str], timeout: Duration) -> io::Result<BufReader<Socket>> {
        Socket::connect_to_source(&self.address, self.tls.as_ref(), protocols, timeout)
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
    /// The server's message, if a later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
    /// The changes since the revision that was read cannot be known.
    #[error("{0}")]
    Lost(&'static str),
    #[error("the reply is not that of etcd. Check the port and the scheme")]
    Malformed,
    #[error(
        "the server is raftkv, whose etcd API omits collections, TTLs and other databases. Use \
         kvcli export there, and import its file"
    )]
    NotEtcd,
}

pub const COMPACTED: &str = "a revision that the import needs has been compacted";
pub const REPLACED: &str = "etcd's history has changed, as after a restore";

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::TimedOut,
            ErrorKind::UnexpectedEof => Self::closed(),
            _ => Self::Io(error),
        }
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        // etcd reports a failed request to its leader as unknown.
        const TRANSIENT: [Code; 6] = [
            Code::Canceled,
            Code::Unknown,
            Code::DeadlineExceeded,
            Code::ResourceExhausted,
            Code::Internal,
            Code::Unavailable,
        ];
        match error {
            client::Error::Io(error) => error.into(),
            client::Error::TooLarge => Self::TooLarge,
            client::Error::Retired => Self::closed(),
            client::Error::NotGrpc => Self::Malformed,
            client::Error::Status { code, message } => {
                Self::of_server(message, TRANSIENT.iter().any(|transient| *transient as u8 == code))
            }
        }
    }
}

impl Transient for Error {
    fn is_transient(&self) -> bool {
        match self {
            Self::Io(error) => error.is_transient(),
            // A proxy answers by itself while etcd is down.
            Self::TimedOut | Self::Unavailable(_) | Self::Malformed => true,
            Self::TooLarge | Self::Refused(_) | Self::Lost(_) | Self::NotEtcd => false,
        }
    }
}

impl Error {
    /// Classifies an error by its message, because the gRPC codes are too coarse.
    pub fn of_server(message: String, is_transient: bool) -> Self {
        if message.starts_with("raftkv ") {
            Self::NotEtcd
        } else if message.contains("message larger than max") {
            Self::TooLarge
        } else if message.contains("has been compacted") {
            Self::Lost(COMPACTED)
        } else if message.contains("is a future revision") {
            Self::Lost(REPLACED)
        } else if is_transient {
            Self::Unavailable(message)
        } else {
            Self::Refused(message)
        }
    }

    pub fn says(&self, text: &str) -> bool {
        matches!(self, Self::Refused(why) | Self::Unavailable(why) if why.contains(text))
    }

    pub fn closed() -> Self {
        let why = "the server closed the connection";
        Self::Io(io::Error::new(ErrorKind::UnexpectedEof, why))
    }
}

/// A socket with buffered reads.
struct Duplex(BufReader<Socket>);

impl Read for Duplex {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Duplex {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_ref().send(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub struct Client {
    pub url: Url,
    timeout: Duration,
    /// Only between successful calls.
    connection: Option<Connection<Duplex>>,
    /// Only if the server does not speak gRPC.
    gateway: Option<Gateway>,
    token: Option<String>,
    /// That of the first reply with keys or a revision; 0 until then.
    cluster_id: u64,
    /// The failed attempts of this client and its forks.
    outages: Arc<AtomicU64>,
}

impl Client {
    /// Makes the first contact, and logs in. `timeout` applies to connecting, and to each read and
    /// write.
    pub fn open(url: &Url, timeout: Duration) -> Result<Self, Error> {
        let mut etcd = Self {
            url: url.clone(),
            timeout,
            connection: None,
            gateway: None,
            token: None,
            cluster_id: 0,
            outages: Arc::default(),
        };

        let request = pb::StatusRequest {};
        let mut reply = etcd.exchange::<pb::StatusResponse>(PROBE, &request);
        if matches!(reply, Err(Error::Io(_) | Error::Malformed)) {
            etcd.gateway = Some(Gateway::new(url, timeout));
            reply = etcd.exchange(STATUS, &request);
        }
        // An error from etcd itself, as for the probe's unknown method, shows that it is there.
        if !matches!(reply, Err(Error::Refused(_) | Error::Unavailable(_))) {
            reply?;
        }

        retry::run(&|| true, || etcd.log_in())?;
        Ok(etcd)
    }

    /// A client with the same login, and a connection of its own.
    pub fn fork(&self) -> Self {
        Self {
            url: self.url.clone(),
            timeout: self.timeout,
            connection: None,
            gateway: self.gateway.is_some().then(|| Gateway::new(&self.url, self.timeout)),
            token: self.token.clone(),
            cluster_id: self.cluster_id,
            outages: self.outages.clone(),
        }
    }

    pub fn outages(&self) -> u64 {
        self.outages.load(Ordering::SeqCst)
    }

    pub fn count_outage(&self) {
        self.outages.fetch_add(1, Ordering::SeqCst);
    }

    /// Makes a call under the import's retry policy.
    pub fn call<T: Message + Json + Default>(
        &mut self,
        method: Method,
        request: &(impl Message + Json),
    ) -> Result<T, Error> {
        // etcd invalidates a token after five minutes by default, at a restart, and when its users
        // change. An import can outlast its token, so these errors cause a new login.
        const STALE: [&str; 3] = ["invalid auth token", "auth store is old", "name is empty"];
        retry::run(&|| true, || {
            let mut result = self.exchange::<T>(method, request);
            let is_stale = |error: &Error| STALE.iter().any(|text| error.says(text));
            if result.as_ref().is_err_and(is_stale) {
                result = self.log_in().and_then(|()| self.exchange(method, request));
            }
            if result.as_ref().is_err_and(Error::is_transient) {
                self.count_outage();
            }
            result
        })
    }

    /// Reads only from the cluster that answered first. A member that has lost its data can come
    /// back as a cluster of its own, while the application continues on the other members.
    pub fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let reply: pb::RangeResponse = self.call(RANGE, request)?;
        let id = reply.header.as_ref().map_or(0, |header| header.cluster_id);

        let first = self.cluster_id;
        if first != 0 && id != first {
            return Err(Error::Refused(format!(
                "it now belongs to cluster {id:x} instead of {first:x}. The keys imported so far \
                 are kept. Find the cluster that the application uses, delete the imported keys, \
                 and import again"
            )));
        }

        self.cluster_id = id;
        Ok(reply)
    }

    fn log_in(&mut self) -> Result<(), Error> {
        let Some((name, password)) = self.url.login.clone() else {
            return Ok(());
        };

        self.token = None;
        let request = pb::AuthenticateRequest { name, password };
        match self.exchange::<pb::AuthenticateResponse>(AUTHENTICATE, &request) {
            Ok(reply) if reply.token.bytes().all(|byte| byte.is_ascii_graphic()) => {
                self.token = Some(reply.token);
                Ok(())
            }
            Ok(_) => Err(Error::Malformed),
            // etcd's own clients continue too.
            Err(error) if error.says("authentication is not enabled") => Ok(()),
            Err(Error::Refused(why)) if self.url.has_percent => {
                Err(Error::Refused(format!("{why} ({PERCENT_HINT})")))
            }
            Err(error) => Err(error),
        }
    }

    fn exchange<T: Message + Json + Default>(
        &mut self,
        method: Method,
        request: &(impl Message + Json),
    ) -> Result<T, Error> {
        if let Some(gateway) = &mut self.gateway {
            return gateway.call(method.1, self.token.as_deref(), request);
        }

        let reply = match self.unary_call(method, request) {
            // A proxy retires connections while etcd runs, so that is no outage.
            Err(client::Error::Retired) => self.unary_call(method, request)?,
            other => other?,
        };
        T::decode(reply).or(Err(Error::Malformed))
    }

    fn unary_call(
        &mut self,
        method: Method,
        request: &impl Message,
    ) -> Result<Bytes, client::Error> {
        let mut connection = self.start(method, request, MAX_REPLY)?;
        let (Some(reply), None) = (connection.response()?, connection.response()?) else {
            return Err(client::Error::NotGrpc);
        };
        self.connection = (!connection.is_retired()).then_some(connection);
        Ok(reply)
    }

    /// Passes the responses of a watch to `each`, until that fails or the stream ends.
    pub fn watch(
        &mut self,
        request: pb::WatchCreateRequest,
        each: &mut dyn FnMut(pb::WatchResponse) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let request_union = Some(pb::WatchUnion::Create(request));
        let request = pb::WatchRequest { request_union };

        if let Some(gateway) = &self.gateway {
            return gateway.stream(WATCH.1, self.token.as_deref(), &request, each);
        }

        let mut connection = self.start(WATCH, &request, MAX_WATCH_RESPONSE)?;
        // etcd's gRPC proxy ends a watch with its requests.
        connection.keep_open();
        while let Some(response) = connection.response()? {
            each(pb::WatchResponse::decode(response).or(Err(Error::Malformed))?)?;
        }
        Ok(())
    }

    fn start(
        &mut self,
        method: Method,
        request: &impl Message,
        max_bytes: usize,
    ) -> io::Result<Connection<Duplex>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::new(Duplex(self.url.connect(&["h2"], self.timeout)?)),
        };

        let path = format!("/etcdserverpb.{}", method.0);
        let mut headers = vec![
            (":scheme", self.url.tls.as_ref().map_or("http", |_| "https")),
            (":authority", self.url.address.as_str()),
            (":path", path.as_str()),
            // A member without a leader then ends a watch, and answers nothing from its own state.
            ("hasleader", "true"),
        ];
        headers.extend(self.token.as_deref().map(|token| ("token", token)));

        connection.start(&headers, request.encode_to_vec().into(), max_bytes);
        Ok(connection)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// The headers, an empty message, and the trailers with this status.
    fn reply(stream: u8, status: &[u8; 1]) -> Vec<u8> {
        let headers = frame(1, 4, stream, b"\0\x0ccontent-type\x10application/grpc");
        let trailers = frame(1, 5, stream, &[b"\0\x0bgrpc-status\x01", &status[..]].concat());
        [headers, frame(0, 0, stream, &[0; 5]), trailers].concat()
    }

    fn goaway(last_stream: u8, reason: u8) -> Vec<u8> {
        frame(7, 0, 0, &[0, 0, 0, last_stream, 0, 0, 0, reason])
    }

    /// A client of a server that sends these frames on its successive connections.
    fn client_of(connections: Vec<Vec<Vec<u8>>>) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = Url::parse(&format!("etcd://{}", listener.local_addr().unwrap()), None).unwrap();
        let refused_probe = vec![reply(1, b"3")];
        thread::spawn(move || {
            for frames in [refused_probe].into_iter().chain(connections) {
                let (mut socket, _) = listener.accept().unwrap();
                socket.write_all(&frames.concat()).unwrap();
                let _ = socket.read_to_end(&mut Vec::new());
            }
        });
        Client::open(&url, Duration::from_secs(60)).unwrap()
    }

    #[test]
    fn a_goaway_is_an_outage_only_if_it_has_an_error() {
        let mut etcd = client_of(vec![
            vec![goaway(1, 0), reply(1, b"0")],
            // The next call has begun when this one arrives.
            vec![reply(1, b"0"), goaway(1, 0)],
            vec![reply(1, b"0"), goaway(3, 2)],
            vec![reply(1, b"0")],
        ]);
        for outages in [0, 0, 0, 1] {
            etcd.call::<pb::StatusResponse>(STATUS, &pb::StatusRequest {}).unwrap();
            assert_eq!(etcd.outages(), outages);
        }
    }

    #[test]
    fn a_goaway_breaks_a_watch_even_without_an_error() {
        let mut etcd = client_of(vec![vec![goaway(1, 0), reply(1, b"0")]]);
        let ended = etcd.watch(pb::WatchCreateRequest::default(), &mut |_| Ok(()));
        assert!(matches!(&ended, Err(error @ Error::Io(_)) if error.is_transient()), "{ended:?}");
    }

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
            let error = Url::parse(url, None).expect_err(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
