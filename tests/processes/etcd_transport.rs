//! Calls of the etcd API on plain sockets: the JSON gateway's relay, and logins over gRPC.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::{Value, json};

use super::cluster::{Cluster, PATIENCE};

/// A connection to the only node.
struct Client {
    socket: BufReader<TcpStream>,
    token: String,
}

impl Client {
    fn new(cluster: &Cluster, token: &str) -> Self {
        let socket = TcpStream::connect(cluster.address(1)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self {
            socket: BufReader::new(socket),
            token: token.into(),
        }
    }

    fn write(&mut self, bytes: &[u8]) {
        self.socket.get_mut().write_all(bytes).unwrap();
    }

    fn read(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.socket.read_exact(&mut bytes).unwrap();
        bytes
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.socket.read_line(&mut line).unwrap(), 0);
        line.trim_end().into()
    }

    /// Returns the status, and the length of the body unless that is a stream.
    fn post(&mut self, path: &str, body: &str) -> (u16, Option<usize>) {
        let mut head = format!("POST /v3/{path} HTTP/1.1\r\nhost: 127.0.0.1\r\n");
        if !self.token.is_empty() {
            head += &format!("authorization: {}\r\n", self.token);
        }
        self.write(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes());
        let status = self.line()[9..12].parse().unwrap();
        let lines = std::iter::repeat_with(|| self.line());
        let lines: Vec<_> = lines.take_while(|it| !it.is_empty()).collect();
        let len = (lines.iter()).find_map(|it| it.strip_prefix("content-length: "));
        (status, len.map(|it| it.parse().unwrap()))
    }

    fn call(&mut self, path: &str, body: Value) -> (u16, Value) {
        let (status, len) = self.post(path, &body.to_string());
        let body = self.read(len.unwrap());
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// The next chunk of a stream; `None` at its end.
    fn chunk(&mut self) -> Option<Value> {
        let len = usize::from_str_radix(&self.line(), 16).unwrap();
        let bytes = self.read(len + 2);
        (len > 0).then(|| serde_json::from_slice(&bytes).unwrap())
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        let [high, low] = (payload.len() as u16).to_be_bytes();
        self.write(&[&[0, high, low, kind, flags, 0, 0, 0, stream][..], payload].concat());
    }
}

fn start() -> Cluster {
    let cluster = Cluster::start(1);
    let is_served = || {
        Client::new(&cluster, "")
            .call("kv/put", json!({"key": "eg=="}))
            .0
            == 200
    };
    cluster.await_that("the etcd API is served", is_served);
    cluster
}

fn add_root(cluster: &Cluster) {
    let mut command = cluster.cli();
    command.env("RAFTKV_NEW_PASSWORD", "root's");
    let output = command.args(["user", "add", "root", "--admin"]).output();
    assert!(output.unwrap().status.success());
}

/// A token that the node has not verified yet.
fn new_token(cluster: &Cluster) -> String {
    let login = json!({"name": "root", "password": "root's"});
    let (_, reply) = Client::new(cluster, "").call("auth/authenticate", login);
    reply["token"].as_str().unwrap().into()
}

#[test]
fn a_connection_serves_on_after_errors_and_finished_streams() {
    let cluster = start();
    let mut client = Client::new(&cluster, "");
    assert_eq!(client.call("kv/put", json!({"key": 1})).0, 400);
    let (status, error) = client.call("lease/revoke", json!({"ID": 7}));
    assert_eq!((status, &error["code"]), (404, &json!(5)));

    assert_eq!(
        client.call("lease/grant", json!({"ID": 7, "TTL": 600})).0,
        200
    );
    assert_eq!(
        client.post("lease/keepalive", r#"{"ID":7}{"ID":7}"#),
        (200, None)
    );
    for _ in 0..2 {
        assert_eq!(client.chunk().unwrap()["result"]["TTL"], "600");
    }
    assert_eq!(client.chunk(), None);

    assert_eq!(client.post("watch", "{"), (400, None));
    assert_eq!(client.chunk().unwrap()["error"]["grpc_code"], 3);
    assert_eq!(client.chunk(), None);
    assert_eq!(
        client.call("kv/range", json!({"key": "eg=="})).1["count"],
        "1"
    );
}

#[test]
fn a_watch_keeps_its_order_across_lanes_and_ends_when_its_client_leaves() {
    let cluster = start();
    let (mut watcher, mut writer) = (Client::new(&cluster, ""), Client::new(&cluster, ""));
    watcher.post("watch", r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(watcher.chunk().unwrap()["result"]["created"], true);
    let sizes = [200_000, 4, 100_000, 8, 12];
    for size in sizes {
        let put = json!({"key": "YQ==", "value": "A".repeat(size)});
        assert_eq!(writer.call("kv/put", put).0, 200);
    }
    let mut seen = Vec::new();
    while seen.len() < sizes.len() {
        let line = watcher.chunk().unwrap();
        let events = line["result"]["events"].as_array().unwrap().iter();
        seen.extend(events.map(|it| it["kv"]["value"].as_str().unwrap().len()));
    }
    assert_eq!(seen, sizes);
    watcher.socket.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(watcher.socket.read(&mut [0]).unwrap(), 0);
}

#[test]
fn only_a_client_with_a_token_may_send_a_large_body() {
    let cluster = start();
    add_root(&cluster);
    let large = json!({"key": "YQ==", "value": "A".repeat(400_000)});
    let call = |token: &str, path| Client::new(&cluster, token).call(path, large.clone());
    assert_eq!(call("wrong", "kv/put").0, 401);
    let (_, error) = call("wrong", "auth/authenticate");
    assert_eq!(error["message"], "etcdserver: request is too large");
    assert_eq!(call(&new_token(&cluster), "kv/put").0, 200);
}

#[test]
fn the_first_grpc_call_with_a_new_token_may_be_large() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;

    let cluster = start();
    add_root(&cluster);
    let (token, mut client) = (new_token(&cluster), Client::new(&cluster, ""));
    client.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    client.frame(SETTINGS, 0, 0, b"");
    let mut block = b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x0f\x10\x10application/grpc".to_vec();
    block.extend(b"\0\x05token");
    block.push(token.len() as u8);
    block.extend(token.bytes());
    client.frame(HEADERS, END_HEADERS, 1, &block);
    // A put of 512 KiB.
    client.frame(DATA, 0, 1, b"\0\0\x08\0\x07\x0a\x01a\x12\x80\x80\x20");
    (0..32).for_each(|_| client.frame(DATA, 0, 1, &[0; 16 << 10]));
    client.frame(DATA, END_STREAM, 1, b"");
    loop {
        let head = client.read(9);
        let payload = client.read(u16::from_be_bytes([head[1], head[2]]).into());
        if head[3] == HEADERS && head[4] & END_STREAM != 0 {
            assert_eq!(payload, b"\0\x0bgrpc-status\x010");
            break;
        }
    }
}
