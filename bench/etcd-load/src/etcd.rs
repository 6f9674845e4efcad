//! The client of etcd that the benchmark uses: it calls etcd's servers over gRPC. Each connection
//! leads to one server, so that the benchmark decides which server gets which load.

use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message as _;
use tokio::sync::Mutex;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::plan::{Kind, PATIENCE, Plan, STEPS};

/// How long to wait between two rounds over all addresses.
const PAUSE: Duration = Duration::from_millis(10);

/// The messages of etcd's `rpc.proto`, as far as they are used here: the fields have the same
/// numbers in all of them, a field that is empty is not sent, and a message within another one is
/// encoded like bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    /// Of a `PutRequest` and a `RangeRequest`; the `WatchCreateRequest` of a `WatchRequest`.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value of a `PutRequest`; the `PutRequest` of a `RequestOp`; each `RequestOp` of a
    /// `TxnRequest`. In a `RangeRequest` this number is the end of the range.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub parts: Vec<Bytes>,
    /// The lease of a `PutRequest`.
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

/// The messages about a lease, which begin with numbers.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lease {
    /// The id in a `LeaseKeepAliveRequest`; the seconds that it lasts in a `LeaseGrantRequest`.
    #[prost(int64, tag = "1")]
    pub first: i64,
    /// The id in a `LeaseGrantRequest`.
    #[prost(int64, tag = "2")]
    pub second: i64,
}

/// Any answer: its fields are skipped.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Answer {}

/// One request, ready to be sent.
pub struct Request {
    /// The method.
    pub path: &'static str,
    message: Message,
}

impl Request {
    /// The request of this kind of load about a key.
    pub fn new(plan: &Plan, key: u64) -> Self {
        let message = |key: u64, parts| Message {
            key: format!("b{key:015}").into(),
            parts,
            // Their ids begin at 1.
            lease: key.checked_rem(plan.leases).map_or(0, |lease| lease as i64 + 1),
        };
        let put = |key| message(key, vec![plan.value.clone()]);
        let (path, message) = match plan.kind {
            Kind::Get => ("/etcdserverpb.KV/Range", message(key, Vec::new())),
            Kind::List => {
                let mut all = message(0, vec![format!("b{:015}", plan.keys).into()]);
                // In a `RangeRequest` this field is the limit.
                all.lease = 0;
                ("/etcdserverpb.KV/Range", all)
            }
            Kind::Put | Kind::Fill | Kind::Renew | Kind::Watch | Kind::Event => {
                ("/etcdserverpb.KV/Put", put(key))
            }
            Kind::Txn => {
                // Keys that are far from each other, and never the same one twice.
                let keys = (0..STEPS).map(|step| (key + step * (plan.keys / STEPS)) % plan.keys);
                let steps = keys.map(|key| wrapped(vec![put(key).encode_to_vec().into()]));
                let parts = steps.map(|step| step.encode_to_vec().into()).collect();
                ("/etcdserverpb.KV/Txn", wrapped(parts))
            }
        };
        Request { path, message }
    }

    /// The message with gRPC's length prefix.
    pub fn framed(&self) -> Vec<u8> {
        let len = self.message.encoded_len();
        let mut bytes = Vec::with_capacity(5 + len);
        bytes.push(0);
        bytes.extend((len as u32).to_be_bytes());
        self.message.encode(&mut bytes).expect("a vector grows");
        bytes
    }
}

/// A message that has nothing but others in it.
fn wrapped(parts: Vec<Bytes>) -> Message {
    Message { parts, ..Message::default() }
}

/// Why a request did not succeed.
#[derive(Debug)]
pub enum Failed {
    /// The server answered with an error: its connection is as good as before.
    Answer,
    /// The connection broke, or the answer is late.
    Connection,
}

/// No address takes a connection.
#[derive(Debug)]
pub struct Unreachable;

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = PATIENCE.as_secs();
        write!(f, "no address has taken a connection for {seconds} s; is etcd running?")
    }
}

impl std::error::Error for Unreachable {}

/// A connection that several clients share, and that is opened again when it breaks.
pub struct Line {
    plan: Rc<Plan>,
    open: Mutex<Open>,
}

struct Open {
    channel: Channel,
    /// Which address it leads to.
    place: usize,
    /// How many connections there were before this one.
    attempt: u64,
}

impl Line {
    /// Opens a connection to the first address that takes one, from this place of the list on.
    pub async fn open(plan: Rc<Plan>, first: usize) -> Result<Self, Unreachable> {
        let (channel, place) = connect(&plan, first).await?;
        let open = Mutex::new(Open { channel, place, attempt: 0 });
        Ok(Line { plan, open })
    }

    /// The connection, and its number for [`Line::reopen`]. Waits while it is being opened again.
    pub async fn channel(&self) -> (Channel, u64) {
        let open = self.open.lock().await;
        (open.channel.clone(), open.attempt)
    }

    /// Sends a request and waits for its answer.
    pub async fn call(&self, channel: Channel, request: Request) -> Result<(), Failed> {
        let call = async {
            let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
            grpc.ready().await.map_err(|_| Failed::Connection)?;
            let message = tonic::Request::new(request.message);
            let path = PathAndQuery::from_static(request.path);
            let codec = ProstCodec::<Message, Answer>::default();
            let answer = grpc.unary(message, path, codec).await;
            match answer {
                Ok(_) => Ok(()),
                // A status that the client's own side made has an error as its source.
                Err(status) if std::error::Error::source(&status).is_some() => {
                    Err(Failed::Connection)
                }
                Err(_) => Err(Failed::Answer),
            }
        };
        let answer = tokio::time::timeout(self.plan.timeout, call).await;
        answer.unwrap_or(Err(Failed::Connection))
    }

    /// Opens the connection again, at the next address. Does nothing if the connection with this
    /// number has been replaced already: all its clients see it break.
    pub async fn reopen(&self, attempt: u64) -> Result<(), Unreachable> {
        let mut open = self.open.lock().await;
        if open.attempt == attempt {
            let (channel, place) = connect(&self.plan, open.place + 1).await?;
            *open = Open { channel, place, attempt: attempt + 1 };
        }
        Ok(())
    }
}

/// Connects to the first address that takes a connection, from this place of the list on.
async fn connect(plan: &Plan, first: usize) -> Result<(Channel, usize), Unreachable> {
    let begun = Instant::now();
    let count = plan.addresses.len();
    while begun.elapsed() < PATIENCE {
        for step in 0..count {
            let place = (first + step) % count;
            let endpoint = Endpoint::from_shared(format!("http://{}", plan.addresses[place]));
            let endpoint = endpoint
                .expect("an address and a port are a URI")
                .connect_timeout(plan.timeout)
                .tcp_nodelay(true)
                .initial_stream_window_size(16 << 20)
                .initial_connection_window_size(16 << 20);
            if let Ok(channel) = endpoint.connect().await {
                return Ok((channel, place));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Unreachable)
}
