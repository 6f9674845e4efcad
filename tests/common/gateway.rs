//! A client of etcd's JSON gateway.

use std::net::SocketAddr;

use serde_json::Value;

use super::http;

pub struct Client {
    pub http: http::Client,
    address: SocketAddr,
    authorization: Option<String>,
}

impl Client {
    /// An empty token is not sent.
    pub fn connect(address: SocketAddr, token: &str) -> Self {
        Self {
            http: http::Client::connect(address),
            address,
            authorization: (!token.is_empty()).then(|| format!("authorization: {token}")),
        }
    }

    /// Sends a request without waiting for the response.
    pub fn post(&mut self, path: &str, body: &str) {
        let header = self.authorization.as_deref();
        self.http.ask(self.address, &format!("POST /v3/{path}"), header.as_slice(), body);
    }

    /// Makes a unary call, such as `kv/put`. Returns the HTTP status and the response.
    pub fn call(&mut self, path: &str, body: Value) -> (u16, Value) {
        self.post(path, &body.to_string());
        let answer = self.http.answer(true);
        (answer.status, serde_json::from_str(&answer.text()).unwrap())
    }

    /// Begins a streaming call, and returns the HTTP status.
    pub fn stream(&mut self, path: &str, body: &str) -> u16 {
        self.post(path, body);
        let answer = self.http.answer(false);
        assert_eq!(answer.header("content-length"), None);
        answer.status
    }

    /// The next response of a stream; `None` at its end.
    pub fn chunk(&mut self) -> Option<Value> {
        let bytes = self.http.chunk();
        (!bytes.is_empty()).then(|| serde_json::from_slice(&bytes).unwrap())
    }
}
