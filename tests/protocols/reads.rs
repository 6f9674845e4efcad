//! Every way to read a key or to wait for its change, so that one test covers them all.

use std::thread;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::client::Writer;
use crate::common::grpc::field;
use crate::common::{gateway, grpc, http, resp};

pub const KEY: &str = "shop/mode";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Native,
    NativeAtFollower,
    Redis,
    RedisReadOnly,
    RedisScript,
    Http,
    Grpc,
    GrpcSerializable,
    Gateway,
    GatewaySerializable,
    SerializableInTxn,
}

pub const READS: [Read; 11] = [
    Read::Native,
    Read::NativeAtFollower,
    Read::Redis,
    Read::RedisReadOnly,
    Read::RedisScript,
    Read::Http,
    Read::Grpc,
    Read::GrpcSerializable,
    Read::Gateway,
    Read::GatewaySerializable,
    Read::SerializableInTxn,
];

/// The reads that `--etcd-local-reads` changes.
pub const LOCAL_READS: [Read; 2] = [Read::GrpcSerializable, Read::GatewaySerializable];

pub fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

impl Writer {
    /// A Redis client that has tried to log in.
    pub fn redis(&self) -> resp::Client {
        let mut client = resp::Client::connect(self.node);
        if let Some(login) = &self.credential.login {
            client.ask(&format!("AUTH {} {}", login.user, login.password));
        }
        client
    }

    /// Sends an HTTP request.
    pub fn http(&self, what: &str, body: &str) -> http::Client {
        let login = self.credential.login.as_ref();
        let proof = login.map(|it| base64(&format!("{}:{}", it.user, it.password)));
        let header = proof.map(|it| format!("authorization: Basic {it}"));
        let mut client = http::Client::connect(self.node);
        client.ask(self.node, what, header.as_deref().as_slice(), body);
        client
    }

    pub fn gateway(&self) -> gateway::Client {
        gateway::Client::connect(self.node, &self.credential.token)
    }

    /// Reads [`KEY`]. Returns a text that contains the value if there is one; `None` for an error.
    fn read(&self, read: Read) -> Option<String> {
        match read {
            Read::Native => Some(format!("{:?}", self.clerk().get(KEY).ok()?)),
            Read::NativeAtFollower => {
                let clerk = self.clerk().with_follower_reads();
                Some(format!("{:?}", clerk.get(KEY).ok()?))
            }
            Read::Redis | Read::RedisReadOnly | Read::RedisScript => {
                let mut client = self.redis();
                if read == Read::RedisReadOnly {
                    client.ask("READONLY");
                }
                client.send(&match read {
                    Read::RedisScript => {
                        format!("EVAL_RO return(redis.call('GET',KEYS[1])) 1 {KEY}")
                    }
                    _ => format!("GET {KEY}"),
                });
                client.try_answer().ok().filter(|it| !it.starts_with('-'))
            }
            Read::Http => {
                let answer = self.http(&format!("GET /keys/{KEY}"), "").answer(true);
                [200, 404].contains(&answer.status).then(|| answer.text())
            }
            Read::Grpc | Read::GrpcSerializable => {
                let serializable = vec![7 << 3, u8::from(read != Read::Grpc)];
                let request = [field(1, KEY.as_bytes()), serializable].concat();
                let mut client = grpc::Client::connect(self.node, &self.credential.token);
                let response = client.call("KV/Range", &request).ok()?;
                Some(response.escape_ascii().to_string())
            }
            Read::Gateway | Read::GatewaySerializable | Read::SerializableInTxn => {
                let range = json!({"key": base64(KEY), "serializable": read != Read::Gateway});
                let (status, reply) = if read == Read::SerializableInTxn {
                    let txn = json!({"success": [{"request_range": range}]});
                    self.gateway().call("kv/txn", txn)
                } else {
                    self.gateway().call("kv/range", range)
                };
                (status == 200).then(|| reply.to_string())
            }
        }
    }

    /// Makes the reads at once, and returns those that succeed. Each must find this value.
    #[track_caller]
    pub fn served(&self, reads: &[Read], value: &str) -> Vec<Read> {
        let results = thread::scope(|scope| {
            let begin = |read: Read| scope.spawn(move || (read, self.read(read)));
            let threads = Vec::from_iter(reads.iter().copied().map(begin));
            Vec::from_iter(threads.into_iter().map(|it| it.join().unwrap()))
        });
        let mut served = Vec::new();
        for (read, result) in results {
            if let Some(text) = result {
                let is_right = text.contains(value) || text.contains(&base64(value));
                assert!(is_right, "{read:?} finds old data, not {value:?}: {text}");
                served.push(read);
            }
        }
        served
    }
}

/// A client of each kind that waits at one node.
pub struct Listeners {
    etcd: gateway::Client,
    http: http::Client,
    redis: [resp::Client; 3],
}

impl Listeners {
    pub fn open(client: &Writer) -> Self {
        let mut etcd = client.gateway();
        let request = json!({"create_request": {"key": base64("shop/quiet")}});
        assert_eq!(etcd.stream("watch", &request.to_string()), 200);
        assert_eq!(etcd.chunk().unwrap()["result"]["created"], true);
        let mut http = client.http("GET /watch/shop/quiet", "");
        assert_eq!(http.answer(false).status, 200);
        let mut subscriber = client.redis();
        assert!(subscriber.ask("SUBSCRIBE shop/news").starts_with('*'));
        let mut tracker = client.redis();
        tracker.ask("HELLO 3");
        assert_eq!(tracker.ask("CLIENT TRACKING ON"), "+OK\r\n");
        let mut blocked = client.redis();
        blocked.send("BLPOP shop/jobs 0");
        client.redis().wait_for("INFO clients", "blocked_clients:1");
        let redis = [subscriber, tracker, blocked];
        Self { etcd, http, redis }
    }

    /// Waits until the node has ended them all.
    pub fn await_removal(mut self) {
        let end = self.etcd.chunk().unwrap().to_string();
        assert!(end.contains("was removed"), "{end}");
        let mut lines = std::iter::repeat_with(|| self.http.json());
        let end = lines.find(|line| line.get("next").is_none()).unwrap();
        assert_eq!(end["error"], "unavailable");
        for client in self.redis {
            client.rest();
        }
    }
}
