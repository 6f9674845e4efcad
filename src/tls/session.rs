//! The TLS state of one connection, without I/O.

use std::io::{BufRead, Write};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection};

use super::error::explain;

/// How many bytes are encrypted at a time, so that a long queue does not need its memory twice.
const PIECE: usize = 256 << 10;

/// How much memory the empty queue keeps, in bytes.
const KEEP: usize = 64 << 10;

/// The encryption of one connection. It has no socket: its owner passes received bytes to
/// [`open`](Self::open), and sends what [`seal`](Self::seal) gives.
pub(crate) struct Session {
    connection: Connection,
    /// What waits to be encrypted, of which the first `sealed` bytes have been.
    plain: Vec<u8>,
    sealed: usize,
    /// Whether `close_notify` was sent.
    has_ended: bool,
    /// Whether the handshake has failed for the other side's certificate, or its absence.
    pub has_refused_certificate: bool,
    /// Called on drop if the server never answered in TLS, to enable the plaintext fallback.
    pub(super) unanswered: Option<Box<dyn FnOnce() + Send + Sync>>,
    /// Whether the client's certificate names its user by its common name.
    pub(super) uses_common_name: bool,
    /// Formats errors.
    explains: fn(&Error) -> String,
}

impl Session {
    pub(super) fn call(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, String> {
        let connection = ClientConnection::new(config, name);
        let connection = connection.map_err(|error| explain(&error))?;
        Ok(Self::new(connection.into()))
    }

    pub(super) fn answer(config: Arc<ServerConfig>) -> Result<Self, String> {
        let connection = ServerConnection::new(config).map_err(|error| explain(&error))?;
        Ok(Self::new(connection.into()))
    }

    fn new(mut connection: Connection) -> Self {
        // The queue in front of it has a bound.
        connection.set_buffer_limit(None);
        Self {
            connection,
            plain: Vec::new(),
            sealed: 0,
            has_ended: false,
            has_refused_certificate: false,
            unanswered: None,
            uses_common_name: false,
            explains: explain,
        }
    }

    /// Sets the error formatter.
    pub(super) fn explaining(mut self, explains: fn(&Error) -> String) -> Self {
        self.explains = explains;
        self
    }

    /// The queue of what is to be sent: append to it.
    pub fn plain(&mut self) -> &mut Vec<u8> {
        &mut self.plain
    }

    /// How many bytes wait to be encrypted.
    pub fn waiting(&self) -> usize {
        self.plain.len() - self.sealed
    }

    /// Appends the next ciphertext to `out`, if any. Queued plaintext waits for the handshake. With
    /// `is_last`, `close_notify` follows once the queue is empty.
    pub fn seal(&mut self, out: &mut Vec<u8>, is_last: bool) {
        if !self.connection.is_handshaking() {
            let end = self.plain.len().min(self.sealed + PIECE);
            // Without a limit it takes everything.
            let _ = self.connection.writer().write_all(&self.plain[self.sealed..end]);
            self.sealed = end;

            // So each byte is moved at most once, on average.
            if self.sealed >= self.plain.len() / 2 {
                self.plain.drain(..self.sealed);
                self.sealed = 0;
            }
            if self.plain.is_empty() && self.plain.capacity() > KEEP {
                self.plain = Vec::new();
            }

            if is_last && self.plain.is_empty() && !self.has_ended {
                self.has_ended = true;
                self.connection.send_close_notify();
            }
        }

        while self.connection.wants_write() {
            // Writing to memory does not fail.
            let _ = self.connection.write_tls(out);
        }
    }

    /// Decrypts received bytes into `plain`, and returns whether the peer has closed the session.
    /// Call [`seal`](Self::seal) afterwards, even on an error, which queues an alert.
    pub fn open(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        let mut is_end = false;
        while !received.is_empty() && !is_end {
            let taken = self.connection.read_tls(&mut received);
            taken.map_err(|error| error.to_string())?;
            let state = self.connection.process_new_packets();
            self.has_refused_certificate =
                matches!(state, Err(Error::InvalidCertificate(_) | Error::NoCertificatesPresented));
            let state = state.map_err(|error| (self.explains)(&error))?;
            self.unanswered = None;
            is_end = state.peer_has_closed();

            let mut reader = self.connection.reader();
            while let Ok(bytes) = reader.fill_buf()
                && !bytes.is_empty()
            {
                plain.extend_from_slice(bytes);
                let len = bytes.len();
                reader.consume(len);
            }
        }
        Ok(is_end)
    }

    /// Whether the handshake is in progress.
    pub fn is_opening(&self) -> bool {
        self.connection.is_handshaking()
    }

    pub(super) fn is_tls12(&self) -> bool {
        self.connection.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_2)
    }

    /// The peer's certificate chain, leaf first.
    pub(crate) fn shown(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(fall_back) = self.unanswered.take() {
            fall_back();
        }
    }
}
