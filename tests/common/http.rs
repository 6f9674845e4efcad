//! A client that speaks HTTP by hand, and may speak it wrongly.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

pub struct Client(BufReader<TcpStream>);

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

/// Asks once, on a connection of its own.
pub fn get(address: SocketAddr, path: &str) -> Answer {
    ask(address, &format!("GET {path}"), &[], "")
}

/// As [`get`], with a method in front of the path, headers and a body.
pub fn ask(address: SocketAddr, what: &str, headers: &[&str], body: &str) -> Answer {
    let mut client = Client::connect(address);
    client.ask(address, what, headers, body);
    client.answer(!what.starts_with("HEAD"))
}

/// The header by which a user logs in whose password is the name and `'s`.
pub fn login(user: &str) -> String {
    let proof = BASE64_STANDARD.encode(format!("{user}:{user}'s"));
    format!("authorization: Basic {proof}")
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }
}

impl Client {
    pub fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(super::connect(address)))
    }

    /// Says that nothing more will be sent.
    pub fn finish(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    /// Sends a request.
    pub fn ask(&mut self, host: SocketAddr, what: &str, headers: &[&str], body: &str) {
        let mut text = format!("{what} HTTP/1.1\r\nhost: {host}\r\n");
        headers.iter().for_each(|it| text += &format!("{it}\r\n"));
        if what.starts_with("PUT") || what.starts_with("POST /v3/") {
            text += &format!("content-length: {}\r\n", body.len());
        }
        self.write(format!("{text}\r\n{body}").as_bytes());
    }

    /// The next line, without its end.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.strip_suffix("\r\n").expect("a whole line").to_string()
    }

    /// The next line of a stream.
    pub fn json(&mut self) -> serde_json::Value {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    /// The next chunk of a chunked body. The last one is empty.
    pub fn chunk(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; usize::from_str_radix(&self.line(), 16).unwrap()];
        self.0.read_exact(&mut bytes).unwrap();
        assert_eq!(self.line(), "");
        bytes
    }

    /// The next answer.
    pub fn answer(&mut self, has_body: bool) -> Answer {
        let first = self.line();
        let status = first.split(' ').nth(1).and_then(|word| word.parse().ok());
        let mut answer = Answer {
            status: status.unwrap_or_else(|| panic!("no answer: {first}")),
            headers: Vec::new(),
            body: Vec::new(),
        };
        loop {
            let line = self.line();
            let Some((name, value)) = line.split_once(": ") else {
                break;
            };
            answer.headers.push((name.to_string(), value.to_string()));
        }
        if has_body && answer.header("Transfer-Encoding") == Some("chunked") {
            let chunks = std::iter::repeat_with(|| self.chunk());
            answer.body = chunks.take_while(|it| !it.is_empty()).flatten().collect();
        } else if has_body && ![204, 304].contains(&answer.status) {
            let length = answer.header("content-length").unwrap().parse().unwrap();
            answer.body.resize(length, 0);
            self.0.read_exact(&mut answer.body).unwrap();
        }
        answer
    }

    /// Waits until the node ends the connection. Returns false if it says something before that.
    pub fn has_ended(&mut self) -> bool {
        self.0.read(&mut [0]).unwrap() == 0
    }
}
