//! A blocking socket, with TLS or without.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use parking_lot::Mutex;

use super::HUNG_UP;
use super::session::Session;

/// How many bytes one read takes from the socket, at most.
const READ: usize = 16 << 10;

/// A blocking socket on which there may be a [`Session`]. One thread may read while another one
/// writes.
pub(crate) struct Stream {
    socket: TcpStream,
    tls: Option<Mutex<TlsState>>,
}

struct TlsState {
    session: Session,
    /// Decrypted bytes not yet read.
    read: Vec<u8>,
}

impl Stream {
    /// A socket with this session on it. Its handshake continues with each [`write`](Write) and
    /// [`read`](Read).
    pub fn new(socket: TcpStream, session: Option<Session>) -> Self {
        let tls = session.map(|session| Mutex::new(TlsState { session, read: Vec::new() }));
        Self { socket, tls }
    }

    /// The socket, for its options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether there is a TLS session, and the server has answered its handshake.
    pub fn is_secured(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.lock().session.is_opening())
    }

    /// What has to be written to the socket so that these bytes arrive. The results must be written
    /// in the order of the calls, and completely.
    pub fn seal<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(tls) = &self.tls else {
            return Cow::Borrowed(bytes);
        };
        let session = &mut tls.lock().session;
        session.plain().extend_from_slice(bytes);
        let mut out = Vec::with_capacity(bytes.len() + 64);
        loop {
            let len = out.len();
            session.seal(&mut out, false);
            if out.len() == len {
                return Cow::Owned(out);
            }
        }
    }

    /// Writes bytes. During the handshake they wait until the server has answered.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn say(&self, bytes: &[u8]) -> io::Result<()> {
        (&self.socket).write_all(&self.seal(bytes))
    }
}

impl Read for &Stream {
    /// Reads the socket at most once. [`ErrorKind::Interrupted`] means that no plaintext came of
    /// it.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            return (&self.socket).read(buffer);
        };

        let copied = tls.lock().read_into(buffer);
        if copied > 0 {
            return Ok(copied);
        }

        let mut received = [0; READ];
        let count = (&self.socket).read(&mut received)?;
        let mut locked = tls.lock();
        let TlsState { session, read } = &mut *locked;
        if count == 0 && session.is_opening() {
            return Err(io::Error::other(HUNG_UP));
        }

        let was_opening = session.is_opening();
        let opened = session.open(&received[..count], read);
        if was_opening {
            // No other thread writes during the handshake.
            drop(locked);
            let _ = self.say(&[]);
            locked = tls.lock();
        }

        let is_end = opened.map_err(io::Error::other)?;
        match locked.read_into(buffer) {
            0 if count == 0 || is_end => Ok(0),
            0 => Err(ErrorKind::Interrupted.into()),
            copied => Ok(copied),
        }
    }
}

impl TlsState {
    /// Moves decrypted bytes into the buffer, as many as fit.
    fn read_into(&mut self, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.read.len());
        buffer[..len].copy_from_slice(&self.read[..len]);
        self.read.drain(..len);
        len
    }
}
