//! A single-key client of the etcd API. It shares its keys and its history with the native clients.
//!
//! It uses the JSON gateway, which calls the same service as gRPC, on the nodes' direct addresses.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::accounts::{Account, Stream};
use super::clients::Caller;
use super::history::{Line, Outcome, Request};
use crate::sim::Random;

/// The number of etcd clients in a run.
pub const CLIENTS: usize = 2;

/// Shorter than a node's own timeout, so that a stopped node does not prolong the run.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How often an append reads the key again after another client has changed it.
const APPEND_ATTEMPTS: usize = 5;

/// The errors which promise that the request was not executed.
const REFUSALS: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
];
/// The gRPC codes of the other errors that faults can cause.
const UNKNOWN: u64 = 2;
const UNAVAILABLE: u64 = 14;

type Connection = BufReader<Box<dyn Stream>>;

pub struct EtcdCaller {
    servers: Vec<SocketAddr>,
    account: Account,
    /// Requested once, because every node must accept it after any fault.
    token: Option<String>,
    random: Random,
    connection: Option<Connection>,
    /// The highest revision in any reply so far.
    revision: u64,
}

impl Caller for EtcdCaller {
    fn call(&mut self, request: &Request) -> Outcome {
        match self.try_call(request) {
            Err(Outcome::Unknown(why) | Outcome::NotExecuted(why)) if request.is_read() => {
                Outcome::Unread(why)
            }
            Ok(outcome) | Err(outcome) => outcome,
        }
    }
}

impl EtcdCaller {
    pub fn new(servers: Vec<SocketAddr>, account: Account, seed: u64) -> Self {
        Self {
            servers,
            account,
            token: None,
            random: Random::new(seed),
            connection: None,
            revision: 0,
        }
    }

    fn try_call(&mut self, request: &Request) -> Result<Outcome, Outcome> {
        let key = encoded(request.key());
        let get = json!({"request_range": {"key": key}});
        Ok(match request {
            Request::Get { .. } => {
                Outcome::Value(value_in(&self.post("range", &json!({"key": key}))?)?)
            }
            Request::LoggedGet { .. } => {
                // A write in the branch that does not run sends the transaction through the log.
                let reply =
                    self.post("txn", &json!({"success": [get], "failure": [put(&key, "")]}))?;
                Outcome::Value(value_in(&reply["responses"][0]["response_range"])?)
            }
            Request::Put { value, .. } => {
                self.post("put", &put(&key, value)["request_put"])?;
                Outcome::Done
            }
            Request::Delete { .. } => {
                let reply = self.post("deleterange", &json!({"key": key}))?;
                Outcome::Deleted(number(&reply["deleted"]) == 1)
            }
            Request::Append { value, .. } => self.append(&key, value)?,
            Request::Cas { expected, value, .. } => {
                let compare = match expected {
                    Some(value) => json!({"key": key, "target": "VALUE", "value": encoded(value)}),
                    None => json!({"key": key, "target": "CREATE", "create_revision": 0}),
                };
                let txn =
                    json!({"compare": [compare], "success": [put(&key, value)], "failure": [get]});
                let reply = self.post("txn", &txn)?;
                if reply["succeeded"] == true {
                    Outcome::Swapped
                } else {
                    Outcome::Differs(value_in(&reply["responses"][0]["response_range"])?)
                }
            }
        })
    }

    /// Reads the key, and writes it unless its revision has changed, as Kubernetes updates objects.
    fn append(&mut self, key: &str, suffix: &str) -> Result<Outcome, Outcome> {
        for _ in 0..APPEND_ATTEMPTS {
            let found = match self.post("range", &json!({"key": key})) {
                Err(Outcome::Unknown(why)) => return Err(Outcome::NotExecuted(why)),
                result => result?,
            };
            let value = value_in(&found)?.unwrap_or_default() + suffix;
            let revision = number(&found["kvs"][0]["mod_revision"]);
            let compare = json!({"key": key, "target": "MOD", "mod_revision": revision});
            let txn = json!({"compare": [compare], "success": [put(key, &value)]});
            if self.post("txn", &txn)?["succeeded"] == true {
                return Ok(Outcome::Appended(value.len() as u64));
            }
        }
        Err(Outcome::NotExecuted("other clients kept changing the key".into()))
    }

    /// Calls a method of the KV service. After an error, the next call goes to a random node.
    fn post(&mut self, method: &str, body: &Value) -> Result<Value, Outcome> {
        let connection = self.connection.take().map_or_else(|| self.connect(), Ok);
        let mut connection = connection.map_err(|error| Outcome::NotExecuted(error.to_string()))?;
        let path = format!("kv/{method}");
        let reply = exchange(&mut connection, &path, self.token.as_deref(), body);
        let reply = reply.map_err(|error| Outcome::Unknown(error.to_string()))?;
        let reply = self.judge(&reply, method != "range")?;
        // Reconnect occasionally to spread the clients over the nodes.
        self.connection = self.random.chance(0.98).then_some(connection);
        Ok(reply)
    }

    fn connect(&mut self) -> io::Result<Connection> {
        let server = *self.random.pick(&self.servers);
        if let Some(login) = self.account.login()
            && self.token.is_none()
        {
            // The login gets its own connection, because a node closes a connection after any
            // request without a token.
            let mut connection = BufReader::new(self.account.connect(&server, TIMEOUT)?);
            let body = json!({"name": login.user, "password": login.password});
            let text = exchange(&mut connection, "auth/authenticate", None, &body)?;
            let reply: Value = serde_json::from_str(&text)?;
            let token = reply["token"].as_str().ok_or(io::Error::other(text))?;
            self.token = Some(token.to_string());
        }
        Ok(BufReader::new(self.account.connect(&server, TIMEOUT)?))
    }

    /// Classifies an error. Otherwise checks that revisions never fall, and rise with each write.
    fn judge(&mut self, text: &str, is_write: bool) -> Result<Value, Outcome> {
        let reply: Value = text.parse().map_err(|_| Outcome::Wrong(text.into()))?;
        if let Some(code) = reply["code"].as_u64() {
            return Err(match code {
                _ if REFUSALS.iter().any(|it| reply["message"] == *it) => {
                    Outcome::NotExecuted(text.into())
                }
                UNKNOWN | UNAVAILABLE => Outcome::Unknown(text.into()),
                _ => Outcome::Wrong(text.into()),
            });
        }
        let revision = number(&reply["header"]["revision"]);
        if revision < (self.revision + u64::from(is_write)).max(1) {
            return Err(Outcome::Wrong(format!("after revision {}: {text}", self.revision)));
        }
        self.revision = revision;
        Ok(reply)
    }
}

/// For each kind of request, how many were sent and how many were answered.
pub type Answers = BTreeMap<&'static str, Count>;

#[derive(Default)]
pub struct Count {
    pub sent: usize,
    pub answered: usize,
}

pub fn answers(lines: &[Line], clients: &Range<usize>) -> Answers {
    let mut answers = Answers::new();
    for line in lines.iter().filter(|line| clients.contains(&line.client)) {
        let count = answers.entry(line.request.kind()).or_default();
        count.sent += 1;
        count.answered += usize::from(line.outcome.is_answer());
    }
    answers
}

/// A kind of request that always fails would leave the history linearizable.
pub fn each_kind_was_answered(answers: &Answers) -> Result<(), String> {
    /// Fewer requests may all have met a fault.
    const MANY: usize = 20;
    match answers.iter().find(|(_, it)| it.sent >= MANY && it.answered == 0) {
        Some((kind, _)) => Err(format!("no {kind} of an etcd client succeeded in the whole run")),
        None => Ok(()),
    }
}

/// Returns the body of the response.
fn exchange(
    connection: &mut Connection,
    method: &str,
    token: Option<&str>,
    body: &Value,
) -> io::Result<String> {
    let host = connection.get_ref().socket().peer_addr()?;
    let login = token.map_or(String::new(), |it| format!("authorization: {it}\r\n"));
    let body = body.to_string();
    let request = format!(
        "POST /v3/{method} HTTP/1.1\r\nhost: {host}\r\n{login}content-length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.get_mut().write_all(request.as_bytes())?;
    let mut len = 0;
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        if connection.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            len = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = vec![0; len];
    connection.read_exact(&mut body)?;
    Ok(String::from_utf8_lossy(&body).into())
}

fn encoded(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn put(encoded_key: &str, value: &str) -> Value {
    json!({"request_put": {"key": encoded_key, "value": encoded(value)}})
}

/// The gateway writes integers as strings, and omits zeros.
fn number(field: &Value) -> u64 {
    field.as_str().and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// The value in the response to a read of one key.
fn value_in(range: &Value) -> Result<Option<String>, Outcome> {
    let value = range["kvs"][0]["value"].as_str();
    match value.map(|value| BASE64_STANDARD.decode(value)) {
        Some(Ok(bytes)) => Ok(Some(String::from_utf8_lossy(&bytes).into())),
        None if range.is_object() && range["kvs"].is_null() => Ok(None),
        _ => Err(Outcome::Wrong(format!("unexpected reply {range}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_replies_are_judged_by_their_error_and_revision() {
        let mut caller = EtcdCaller::new(Vec::new(), Account::default(), 0);
        let at = |revision: &str| json!({"header": {"revision": revision}});
        let error = |code: u64, message: &str| json!({"code": code, "message": message});
        for (reply, is_write, expected) in [
            (json!({}), false, "wrong"),
            (at("7"), true, "answered"),
            (at("7"), false, "answered"),
            (at("7"), true, "wrong"),
            (at("6"), false, "wrong"),
            (error(14, "etcdserver: no leader"), true, "not executed"),
            (error(14, "etcdserver: request timed out"), true, "unknown"),
            (error(3, "etcdserver: key not found"), true, "wrong"),
        ] {
            let result = caller.judge(&reply.to_string(), is_write);
            assert_eq!(result.map_or_else(|it| it.kind(), |_| "answered"), expected, "{reply}");
        }
    }
}
