//! Connects to Redis as a replica: receives its RDB file, and then its stream of commands.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::MAX_OUTAGE;
use super::backlog::Backlog;
use crate::cli::commands::migrate::redis::{Url, connect};
use crate::cli::commands::migrate::spool::Appender;
use crate::cli::interrupt::Interrupt;
use crate::cli::resp::encode;
use crate::cli::socket::Socket;

/// Redis starts the stream only after an acknowledgement that follows the end of its fork.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_LINE: u64 = 4096;

/// The commands that follow the RDB file.
pub struct Stream {
    shared: Arc<Shared>,
    /// Bytes of the backlog, of which the first `used` are read.
    piece: Vec<u8>,
    used: usize,
    /// The source's offset after the last command that was read.
    pub offset: u64,
}

/// The threads end when the stream drops this.
#[derive(Default)]
struct Shared {
    backlog: Backlog,
    applied: AtomicU64,
}

fn send(socket: &Socket, words: &[&[u8]]) -> io::Result<()> {
    let mut bytes = Vec::new();
    encode(words, &mut bytes);
    socket.send(&bytes)
}

/// The next line. Redis sends empty ones while it prepares the file.
fn line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    if input.take(MAX_LINE).read_until(b'\n', &mut line)? == 0 {
        return Err(io::Error::other("the server closed the connection"));
    }
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}

fn text_line(input: &mut impl BufRead, is_wanted: &dyn Fn() -> bool) -> io::Result<String> {
    while is_wanted() {
        match line(input)? {
            line if line.is_empty() => {}
            line => return Ok(line),
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

/// Asks for the stream of the history `id` from `offset` on, and returns the reply.
fn ask(
    url: &Url,
    (id, offset): (&str, &str),
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<(BufReader<Socket>, String)> {
    let mut redis = connect(url, MAX_OUTAGE)?;
    // With `eof`, the source sends its file without writing it to its disk. A refusal is harmless.
    redis.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    // Valkey sends the TTLs of fields only to a replica of this version.
    redis.call(&[b"REPLCONF", b"version", b"9.0.0"])?;
    let mut socket = redis.into_socket();
    send(
        socket.get_ref(),
        &[b"PSYNC", id.as_bytes(), offset.as_bytes()],
    )?;
    let reply = text_line(&mut socket, is_wanted)?;
    Ok((socket, reply))
}

/// Downloads the RDB file, and starts to read the stream.
pub fn start(url: &Url, interrupt: &Interrupt) -> io::Result<(File, Stream)> {
    let is_wanted = || !interrupt.is_set();
    let (mut socket, reply) = ask(url, ("?", "-1"), &is_wanted)?;
    let start = reply
        .strip_prefix("+FULLRESYNC ")
        .and_then(|it| it.split_once(' '));
    let Some((id, Ok(offset))) = start.map(|(id, offset)| (id.to_string(), offset.parse())) else {
        return Err(io::Error::other(format!(
            "it refuses a replica: {}. --follow needs the rights to PSYNC and REPLCONF",
            reply.trim_start_matches('-').escape_debug()
        )));
    };
    let file = download(&mut socket, &is_wanted)?;
    let shared = Arc::new(Shared::default());
    shared.applied.store(offset, Ordering::SeqCst);
    let mut receiver = Receiver {
        url: url.clone(),
        id,
        offset,
        shared: Arc::downgrade(&shared),
    };
    thread::Builder::new()
        .name("replica".into())
        .spawn(move || {
            if let (Err(error), Some(shared)) = (receiver.run(socket), receiver.shared.upgrade()) {
                shared.backlog.end(error.to_string());
            }
        })?;
    let (piece, used) = (Vec::new(), 0);
    let stream = Stream {
        shared,
        piece,
        used,
        offset,
    };
    Ok((file, stream))
}

/// The file has a length, or ends with a random mark that its header announces.
fn download(socket: &mut impl BufRead, is_wanted: &dyn Fn() -> bool) -> io::Result<File> {
    let header = text_line(socket, is_wanted)?;
    let (mark, len) = match header.strip_prefix("$EOF:") {
        Some(mark) => (Some(mark.as_bytes()), Some(u64::MAX)),
        None => (
            None,
            header.strip_prefix('$').and_then(|it| it.parse().ok()),
        ),
    };
    let len = len.ok_or_else(|| io::Error::other(header.escape_debug().to_string()))?;
    let (mut saved, mut tail) = (Appender::new()?, Vec::new());
    while saved.len < len && mark != Some(&tail) {
        let bytes = socket.fill_buf()?;
        let bytes = &bytes[..(len - saved.len).min(bytes.len() as u64) as usize];
        if bytes.is_empty() || !is_wanted() {
            return Err(io::Error::other("the transfer of its RDB file ended early"));
        }
        saved.write_all(bytes)?;
        let kept = mark.map_or(0, <[u8]>::len);
        tail.extend_from_slice(&bytes[bytes.len().saturating_sub(kept)..]);
        tail.drain(..tail.len().saturating_sub(kept));
        let used = bytes.len();
        socket.consume(used);
    }
    Ok(saved.file)
}

/// Moves the stream to the backlog, and continues it after a lost connection.
struct Receiver {
    url: Url,
    id: String,
    /// The source's offset after the last byte that was received.
    offset: u64,
    shared: std::sync::Weak<Shared>,
}

impl Receiver {
    fn run(&mut self, mut socket: BufReader<Socket>) -> io::Result<()> {
        loop {
            self.receive(socket)?;
            socket = self.reconnect()?;
        }
    }

    /// Returns without an error when the connection is lost.
    fn receive(&mut self, socket: BufReader<Socket>) -> io::Result<()> {
        self.keep(socket.buffer())?;
        let socket = Arc::new(socket.into_inner());
        let (sender, shared) = (Arc::downgrade(&socket), self.shared.clone());
        thread::Builder::new()
            .name("acknowledge".into())
            .spawn(move || {
                while let Some((socket, shared)) = sender.upgrade().zip(shared.upgrade()) {
                    let applied = shared.applied.load(Ordering::SeqCst).to_string();
                    // The receiver notices a lost connection.
                    let _ = send(&socket, &[b"REPLCONF", b"ACK", applied.as_bytes()]);
                    thread::sleep(ACK_INTERVAL);
                }
            })?;
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = (&*socket).read(&mut buffer) {
            self.keep(&buffer[..len])?;
        }
        Ok(())
    }

    fn keep(&mut self, bytes: &[u8]) -> io::Result<()> {
        let shared = self.shared.upgrade().ok_or(io::ErrorKind::Interrupted)?;
        self.offset += bytes.len() as u64;
        shared.backlog.push(bytes)
    }

    fn reconnect(&mut self) -> io::Result<BufReader<Socket>> {
        let (next, lost) = ((self.offset + 1).to_string(), Instant::now());
        let is_wanted = || self.shared.strong_count() > 0;
        loop {
            let error = match ask(&self.url, (&self.id, &next), &is_wanted) {
                Ok((socket, reply)) if reply.starts_with("+CONTINUE") => {
                    // The history gets a new id when a replica takes over.
                    if let Some((_, id)) = reply.split_once(' ') {
                        self.id = id.into();
                    }
                    return Ok(socket);
                }
                Ok((_, reply)) if reply.starts_with("+FULLRESYNC") => {
                    return Err(io::Error::other(
                        "the connection was lost, and the server no longer has the changes since. \
                         Raise its repl-backlog-size, empty the target database, and import again",
                    ));
                }
                Ok((_, reply)) => io::Error::other(reply.escape_debug().to_string()),
                Err(error) => error,
            };
            if lost.elapsed() > MAX_OUTAGE || !is_wanted() {
                return Err(error);
            }
            thread::sleep(RETRY_DELAY);
        }
    }
}

impl Stream {
    /// Whether a command has begun to arrive within this time.
    pub fn has_command(&mut self, timeout: Duration) -> io::Result<bool> {
        if self.used == self.piece.len() {
            (self.piece, self.used) = (self.shared.backlog.take(timeout)?, 0);
        }
        Ok(self.used < self.piece.len())
    }

    /// Reads a command, which has at least one word.
    pub fn command(&mut self) -> io::Result<Vec<Bytes>> {
        let words = (0..self.length('*')?.max(1)).map(|_| {
            let (len, mut word) = (self.length('$')?, Vec::new());
            self.by_ref().take(len).read_to_end(&mut word)?;
            self.read_exact(&mut [0; 2]).map(|()| word.into())
        });
        words.collect()
    }

    fn length(&mut self, kind: char) -> io::Result<u64> {
        let length = line(self)?
            .strip_prefix(kind)
            .and_then(|it| it.parse().ok());
        length.ok_or_else(|| io::Error::other("its replication stream is malformed"))
    }

    /// Lets the source know that all commands so far are applied.
    pub fn acknowledge(&self) {
        self.shared.applied.store(self.offset, Ordering::SeqCst);
    }
}

impl BufRead for Stream {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // The receiver ends the backlog if the source stays unreachable.
        while !self.has_command(MAX_OUTAGE)? {}
        Ok(&self.piece[self.used..])
    }

    fn consume(&mut self, len: usize) {
        self.used += len;
        self.offset += len as u64;
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buffer)?;
        self.consume(len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_ends_at_its_length_or_its_whole_mark_however_it_arrives() {
        for (input, len, rest) in [
            ("\n$3\r\nabc*1", Some(3), "*1"),
            ("$3\r\nab", None, ""),
            ("$EOF:mark\r\nmar-ark-mark", Some(12), ""),
            ("$EOF:mark\r\nabcmar", None, ""),
        ] {
            for piece in 1..=input.len() {
                let mut socket = BufReader::with_capacity(piece, input.as_bytes());
                let file = download(&mut socket, &|| true).ok();
                assert_eq!(file.map(|it| it.metadata().unwrap().len()), len, "{input}");
                assert_eq!(io::read_to_string(socket).unwrap(), rest);
            }
        }
    }

    #[test]
    fn only_commands_that_were_read_are_acknowledged() {
        let mut stream = Stream {
            shared: Arc::default(),
            piece: Vec::new(),
            used: 0,
            offset: 100,
        };
        stream
            .shared
            .backlog
            .push(b"*1\r\n$2\r\n\r\n\r\n*1\r\n$2\r\na")
            .unwrap();
        stream.shared.backlog.end("closed".into());
        assert_eq!(stream.command().unwrap(), ["\r\n"]);
        assert_eq!(stream.shared.applied.load(Ordering::SeqCst), 0);
        stream.acknowledge();
        assert_eq!(stream.shared.applied.load(Ordering::SeqCst), 112);
        assert!(stream.command().is_err());
    }
}
