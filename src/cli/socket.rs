//! A blocking connection, with or without TLS, for the clients of other protocols.

use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::tls::{Credentials, Session, Settings, Stream, foreign};
use crate::util::dial;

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
        Self::open(address, session, timeout)
    }

    /// Connects to the source of an import. With TLS, it offers these application `protocols`.
    pub fn connect_to_source(
        address: &str,
        tls: Option<&Settings>,
        protocols: &[&str],
        timeout: Duration,
    ) -> io::Result<BufReader<Self>> {
        let session = tls.map(|settings| foreign::call(settings, address, protocols));
        let unusable = |why: String| io::Error::new(io::ErrorKind::InvalidInput, why);
        Self::open(address, session.transpose().map_err(unusable)?, timeout)
    }

    fn open(
        address: &str,
        session: Option<Session>,
        timeout: Duration,
    ) -> io::Result<BufReader<Self>> {
        let socket = dial::connect(address, Instant::now() + timeout, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let socket = Self(Stream::new(socket, session));
        Ok(BufReader::with_capacity(64 << 10, socket))
    }

    /// A handle by which another thread can close the connection.
    pub fn handle(&self) -> io::Result<std::net::TcpStream> {
        self.0.socket().try_clone()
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
