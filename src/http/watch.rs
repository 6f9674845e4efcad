//! Streams changes to HTTP clients as JSON Lines. Each stream long-polls this node's store.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::exchange::Exchange;
use super::request::Method;
use super::response::{Response, Status};
use crate::client::{Completion, Multiplexer};
use crate::kv::{Change, Changed, Changes, Reply, Revision, Watch};
use crate::users::Principal;
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// The multiplexer's server index for the polls.
pub const SERVER: usize = 1;

/// Each poll ends with a progress line. Only a failed write shows that a client has disconnected.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long polls may fail before a stream ends. Longer than an election.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// The delay after a failed poll, and while a client has [`PAGE`] bytes unread.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The bytes of changes in one poll.
const PAGE: u32 = 64 << 10;

/// The streams on an admin port: half of its connections, so that probes find room.
const MAX_ON_ADMIN_PORT: usize = 32;

#[derive(Default)]
pub struct Streams {
    is_on_admin_port: bool,
    open: BTreeMap<usize, Stream>,
    /// The streams without a poll in flight, and when they get one.
    idle: Vec<(Duration, usize)>,
    last_id: usize,
}

struct Stream {
    exchange: Exchange,
    principal: Principal,
    watch: Watch,
    failing_since: Option<Duration>,
}

impl Streams {
    pub fn new(is_on_admin_port: bool) -> Self {
        Self {
            is_on_admin_port,
            ..Self::default()
        }
    }

    /// Sends the response's head. The body lasts until the connection closes. `now` is the current
    /// revision.
    pub fn open(
        &mut self,
        exchange: Exchange,
        principal: Principal,
        mut watch: Watch,
        now: Revision,
    ) {
        if watch.from.revision == 0 {
            watch.from.revision = now + 1;
        } else if watch.from.revision > now + 1 {
            let why = format!("from lies in the future: the current revision is {now}");
            return exchange.refuse(Status::BadRequest, &why);
        }
        if self.is_on_admin_port && self.open.len() >= MAX_ON_ADMIN_PORT {
            let why = format!("the admin port serves at most {MAX_ON_ADMIN_PORT} watches");
            return exchange.refuse(Status::Unavailable, &why);
        }
        let head = Response::new(Status::Ok, "application/x-ndjson", "").endless();
        if exchange.request.method == Method::Head {
            return exchange.respond(head);
        }
        exchange.send(head);
        let stream = Stream {
            exchange,
            principal,
            watch: Watch {
                limit_bytes: PAGE,
                ..watch
            },
            failing_since: None,
        };
        stream.say([json!({"next": stream.watch.from.revision})]);
        self.last_id += 1;
        self.open.insert(self.last_id, stream);
        self.idle.push((Duration::ZERO, self.last_id));
    }

    /// Sends the polls that are due to `address`, which is this node's.
    pub fn poll(&mut self, address: &str, multiplexer: &mut Multiplexer) {
        let now = multiplexer.now();
        let due: Vec<_> = self.idle.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, id) in due {
            let stream = &self.open[&id];
            if stream.exchange.conn.is_closed() {
                self.open.remove(&id);
            } else if stream.exchange.conn.queued() > PAGE as usize {
                self.idle.push((now + RETRY_DELAY, id));
            } else {
                let ask = Ask::Watch(stream.principal.with_header(&stream.watch.to_bytes()));
                // `u64::MAX` suppresses member lists in replies.
                multiplexer.ask(0, (SERVER, address), id, (ask, u64::MAX), POLL_TIMEOUT);
            }
        }
    }

    pub fn due(&self) -> Duration {
        let times = self.idle.iter().map(|(at, _)| *at);
        times.min().unwrap_or(Duration::MAX)
    }

    pub fn on_completion(&mut self, completion: Completion) {
        let Completion { tag, at, .. } = completion;
        let Some(stream) = self.open.get_mut(&tag) else {
            return;
        };
        let reply = match completion.result.map(|answered| answered.answer) {
            Ok(Answer::Reply(bytes)) => codec::decode(&bytes).ok(),
            Ok(Answer::Denied(why)) => Some(Reply::Denied(why)),
            _ => None,
        };
        let end = match reply {
            Some(Reply::Changes(changes)) => {
                stream.deliver(changes);
                return self.idle.push((at, tag));
            }
            Some(Reply::Forgotten(first)) => json!({
                "error": "compacted", "first": first,
                "message": "the history no longer has this revision: read the keys again",
            }),
            Some(Reply::Denied(why)) => json!({"error": "denied", "message": why}),
            _ if at < *stream.failing_since.get_or_insert(at) + MAX_SILENCE => {
                return self.idle.push((at + RETRY_DELAY, tag));
            }
            _ => json!({
                "error": "unavailable",
                "message": "this node does not follow a leader: resume at another node",
            }),
        };
        stream.say([end]);
        self.open.remove(&tag);
    }
}

impl Stream {
    fn deliver(&mut self, Changes { changes, next }: Changes) {
        (self.watch.from, self.failing_since) = (next, None);
        // A client cannot resume within a revision.
        let progress = (next.skip == 0).then(|| json!({"next": next.revision}));
        self.say(changes.iter().map(event).chain(progress));
    }

    fn say(&self, lines: impl IntoIterator<Item = Value>) {
        let text: String = lines.into_iter().map(|it| format!("{it}\n")).collect();
        let conn = &self.exchange.conn;
        conn.say(|out| out.extend_from_slice(text.as_bytes()));
    }
}

/// As `kvcli -o json watch` prints it.
fn event(change: &Change) -> Value {
    let mut event = json!({"revision": change.revision, "key": text(&change.key)});
    event["change"] = json!(match &change.now {
        Changed::Put { value, version } => {
            (event["value"], event["version"]) = (text(value), json!(version));
            "put"
        }
        Changed::Deleted => "delete",
        Changed::Expired => "expire",
    });
    event
}

fn text(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    }
}
