//! A blocking connection, with or without TLS, for the clients of other protocols.

use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::dial;
use crate::tls::{Credentials, Stream};

pub struct Socket(Stream);

impl Socket {
    /// `timeout` applies to connecting, and to each read and write.
    pub fn connect(
        address: &str,
        tls: Option<&Arc<Credentials>>,
        timeout: Duration,
    ) -> io::Result<BufReader<Self>> {
        let session = tls.map(|tls| tls.call(address)).transpose();
        let session = session.map_err(io::Error::other)?.flatten();
        let socket = dial::connect(address, Instant::now() + timeout, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let socket = Self(Stream::new(socket, session));
        Ok(BufReader::with_capacity(64 << 10, socket))
    }

    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.say(bytes)
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }
}

impl Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }
}
