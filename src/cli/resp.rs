//! A blocking Redis client (RESP2), for `import` and `doctor`.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;
use std::time::Duration;

use super::socket::Socket;
use crate::kv::MAX_STRING;
use crate::tls::{Credentials, Settings};

/// The longest line of a reply, other than a bulk string.
const MAX_LINE: u64 = 64 << 10;

/// One element of a reply. An array's elements follow it, so that nothing is buffered.
#[derive(Debug)]
pub enum Reply {
    Text(Vec<u8>),
    Error(String),
    Integer(i64),
    Array(u64),
    Null,
    /// A string of this length, which no node would take. It was discarded.
    TooLong(u64),
}

pub fn encode(words: &[&[u8]], out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", words.len()).bytes());
    for word in words {
        out.extend(format!("${}\r\n", word.len()).bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

pub fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")
}

pub struct Client {
    input: BufReader<Socket>,
    /// Commands that are sent with the next read.
    queued: Vec<u8>,
}

impl Client {
    /// `timeout` applies to connecting, and to each read and write.
    pub fn connect(
        address: &str,
        tls: Option<&Arc<Credentials>>,
        timeout: Duration,
    ) -> io::Result<Self> {
        Ok(Self { input: Socket::connect(address, tls, timeout)?, queued: Vec::new() })
    }

    /// As [`connect`](Self::connect), with the TLS rules for the source of an import.
    pub fn connect_to_source(
        address: &str,
        tls: Option<&Settings>,
        timeout: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            input: Socket::connect_to_source(address, tls, &[], timeout)?,
            queued: Vec::new(),
        })
    }

    pub fn queue(&mut self, words: &[&[u8]]) {
        encode(words, &mut self.queued);
    }

    /// The connection, for a command whose reply is not in the usual form.
    pub fn into_socket(self) -> BufReader<Socket> {
        self.input
    }

    pub fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        self.queue(words);
        self.read()
    }

    pub fn read(&mut self) -> io::Result<Reply> {
        if !self.queued.is_empty() {
            self.input.get_ref().send(&self.queued)?;
            self.queued.clear();
        }

        let mut line = Vec::new();
        if (&mut self.input).take(MAX_LINE).read_until(b'\n', &mut line)? == 0 {
            return Err(closed());
        }

        let not_redis = || io::Error::other("the server does not speak the Redis protocol");
        let [kind, rest @ .., b'\r', b'\n'] = &line[..] else {
            let is_cut = b"+-:$*".contains(&line[0]) && !line.ends_with(b"\n");
            return Err(if is_cut { closed() } else { not_redis() });
        };

        let number = str::from_utf8(rest).ok().and_then(|text| text.parse().ok());
        Ok(match (kind, number) {
            (b'+', _) => Reply::Text(rest.to_vec()),
            (b'-', _) => Reply::Error(rest.escape_ascii().to_string().replace("\\'", "'")),
            (b':', Some(number)) => Reply::Integer(number),
            (b'$' | b'*', Some(..0)) => Reply::Null,
            (b'*', Some(len)) => Reply::Array(len as u64),
            (b'$', Some(len)) => self.string(len as u64)?,
            _ => return Err(not_redis()),
        })
    }

    fn string(&mut self, len: u64) -> io::Result<Reply> {
        let reply = if len > MAX_STRING as u64 {
            io::copy(&mut (&mut self.input).take(len), &mut io::sink())?;
            Reply::TooLong(len)
        } else {
            let mut bytes = vec![0; len as usize];
            self.input.read_exact(&mut bytes)?;
            Reply::Text(bytes)
        };
        self.input.read_exact(&mut [0; 2])?;
        Ok(reply)
    }
}
