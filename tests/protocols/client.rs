//! One way to write a key on each protocol, so that one test covers them all.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use raftkv::client::{Clerk, Error, Login, Options};
use serde_json::json;

use crate::common::grpc::field;
use crate::common::{PATIENCE, gateway, grpc, http, resp, tls};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Redis,
    Http,
    Grpc,
    Gateway,
}

pub const PROTOCOLS: [Protocol; 5] =
    [Protocol::Native, Protocol::Redis, Protocol::Http, Protocol::Grpc, Protocol::Gateway];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// For the credential or for a permission.
    Denied,
    Full,
    /// Not executed, and safe to repeat.
    Overloaded,
    Failed(String),
}

/// What a client presents. The default is anonymous.
#[derive(Clone, Default)]
pub struct Credential {
    pub login: Option<Login>,
    pub token: String,
}

impl Credential {
    /// The password of a user of `add_users`, and an etcd token that this node has verified.
    pub fn of(user: &str, node: SocketAddr) -> Self {
        let password = format!("{user}'s");
        let user = user.to_string();
        Self::with(Login { user, password }, node)
    }

    /// As [`of`](Self::of), for any user.
    pub fn with(Login { user, password }: Login, node: SocketAddr) -> Self {
        let token = crate::common::wait_for(|| {
            let login = json!({"name": user, "password": password});
            let (_, reply) = gateway::Client::connect(node, "").call("auth/authenticate", login);
            let token = reply["token"].as_str().ok_or(reply.to_string())?;
            match gateway::Client::connect(node, token).call("maintenance/status", json!({})) {
                (200, _) => Ok(token.to_string()),
                (_, reply) => Err(reply.to_string()),
            }
        });
        let login = Some(Login { user, password });
        Self { login, token }
    }
}

/// A write on a connection of its own. Dropping it closes the connection.
pub enum Put {
    /// A Clerk blocks, so it has its result already.
    Native(Result<(), Error>),
    /// With whether the reply to `AUTH` comes first.
    Redis(resp::Client, bool),
    Http(http::Client),
    Grpc(grpc::Client),
    Gateway(gateway::Client),
}

/// Where and as whom to write.
#[derive(Clone)]
pub struct Writer {
    pub node: SocketAddr,
    pub credential: Credential,
    /// The deadline of a Clerk.
    pub deadline: Duration,
}

impl Writer {
    pub fn new(node: SocketAddr, credential: Credential) -> Self {
        Self { node, credential, deadline: PATIENCE }
    }

    pub fn clerk(&self) -> Clerk {
        let options = Options {
            login: self.credential.login.clone(),
            deadline: self.deadline,
            tls: tls::credentials(self.node),
            ..Options::default()
        };
        Clerk::with_options([self.node.to_string()], options).unwrap()
    }

    /// Writes the key `prefix` + the protocol's name.
    pub fn begin(&self, protocol: Protocol, prefix: &str, value: &str) -> Put {
        let (key, Credential { login, token }) =
            (format!("{prefix}{protocol:?}"), &self.credential);
        let base64 = |text: &str| BASE64_STANDARD.encode(text);
        match protocol {
            Protocol::Native => Put::Native(self.clerk().put(&key, value)),
            Protocol::Redis => {
                let mut client = resp::Client::connect(self.node);
                if let Some(Login { user, password }) = login {
                    client.send(&format!("AUTH {user} {password}"));
                }
                client.send(&format!("SET {key} {value}"));
                Put::Redis(client, login.is_some())
            }
            Protocol::Http => Put::Http(self.http(&format!("PUT /keys/{key}"), value)),
            Protocol::Grpc => {
                let mut client = grpc::Client::connect(self.node, token);
                let request = [field(1, key.as_bytes()), field(2, value.as_bytes())];
                client.send("KV/Put", &request.concat());
                Put::Grpc(client)
            }
            Protocol::Gateway => {
                let mut client = gateway::Client::connect(self.node, token);
                let request = json!({"key": base64(&key), "value": base64(value)});
                client.post("kv/put", &request.to_string());
                Put::Gateway(client)
            }
        }
    }

    /// Writes on all protocols at once. The outcomes are in the order of [`PROTOCOLS`].
    pub fn put_all(&self, prefix: &str, value: &str) -> [Outcome; 5] {
        std::thread::scope(|scope| {
            let put = |protocol| scope.spawn(move || self.begin(protocol, prefix, value).finish());
            PROTOCOLS.map(put).map(|thread| thread.join().unwrap())
        })
    }
}

impl Put {
    pub fn finish(self) -> Outcome {
        let error = match self {
            Self::Native(result) => result.err().map(|error| format!("{error:?}")),
            Self::Redis(mut client, has_login) => {
                let replies = (0..=u8::from(has_login)).map(|_| client.answer());
                Some(replies.collect::<String>()).filter(|it| !it.ends_with("+OK\r\n"))
            }
            Self::Http(mut client) => http_error(&client.answer(true)),
            Self::Grpc(mut client) => client.receive().err(),
            Self::Gateway(mut client) => http_error(&client.http.answer(true)),
        };
        let Some(error) = error else {
            return Outcome::Done;
        };
        let says = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        if says(&["Denied", "NOPERM", "NOAUTH", "HTTP 401", "HTTP 403"])
            || says(&["permission denied", "invalid auth token"])
        {
            Outcome::Denied
        } else if says(&["quota", "database space exceeded"]) {
            Outcome::Full
        } else if says(&["word: Busy", "-TRYAGAIN", "too busy", "too many requests"]) {
            Outcome::Overloaded
        } else {
            Outcome::Failed(error)
        }
    }
}

fn http_error(answer: &http::Answer) -> Option<String> {
    (answer.status >= 300).then(|| format!("HTTP {}: {}", answer.status, answer.text()))
}
