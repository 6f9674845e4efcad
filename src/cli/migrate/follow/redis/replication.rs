//! Connects to Redis as a replica: receives its RDB file, and then its stream of commands.
//!
//! The import cannot take over from the source, so it never acknowledges an offset that the source
//! has reached. `FAILOVER` therefore does not choose it, and `WAIT` does not count it. It announces
//! no port, so Sentinel cannot promote it. [`withdrawal`] covers the other uses of replicas.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::backlog::Backlog;
use super::withdrawal::{self, Phase};
use crate::cli::interrupt::Interrupt;
use crate::cli::migrate::redis::replies::{Info, is_temporary, temporary};
use crate::cli::migrate::redis::{Url, connect};
use crate::cli::migrate::retry::{self, MAX_OUTAGE};
use crate::cli::migrate::spool::Appender;
use crate::cli::resp::{Client, closed, encode};
use crate::cli::socket::Socket;

/// Redis starts the stream only after an acknowledgement that follows the end of its fork.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
/// A connection that is silent for this long is replaced. By default, Redis pings every 10 seconds.
const MAX_SILENCE: Duration = Duration::from_secs(25);
const LOST: &str = "the source no longer has the changes since the connection was lost";
const MAX_LINE: u64 = 4096;
/// The most attempts to download one file. Each makes the source fork, which may be why it fails.
const MAX_TRANSFERS: u32 = 5;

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
    /// The replication ids that the stream has had. It gets a new one when a replica takes over.
    histories: Mutex<Vec<String>>,
    reconnects: AtomicU64,
}

/// Whether an error of a [`Stream`] means that the source must be copied again.
pub fn is_position_lost(error: &io::Error) -> bool {
    error.to_string() == LOST
}

/// The offset to acknowledge to a source that is at `offset`. It is neither that nor a later one,
/// since every command has several bytes.
fn acknowledgement(offset: u64) -> u64 {
    u64::from(offset == 0)
}

fn send(socket: &Socket, words: &[&[u8]]) -> io::Result<()> {
    let mut bytes = Vec::new();
    encode(words, &mut bytes);
    socket.send(&bytes)
}

/// The next line. Redis sends empty ones while it prepares the file.
fn line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    input.take(MAX_LINE).read_until(b'\n', &mut line)?;
    if !line.ends_with(b"\n") {
        return Err(closed());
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
    Err(ErrorKind::Interrupted.into())
}

/// A connection on which `PSYNC` was sent.
struct Link {
    socket: BufReader<Socket>,
    is_streaming: Arc<AtomicBool>,
}

impl Link {
    fn open(
        url: &Url,
        mut redis: Client,
        psync: &[&[u8]],
        shared: Weak<Shared>,
    ) -> io::Result<Self> {
        // With `eof`, the source does not write the file to its disk. A refusal is harmless.
        redis.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey sends the TTLs of fields only to a replica of this version.
        redis.call(&[b"REPLCONF", b"version", b"9.0.0"])?;

        let socket = redis.into_socket();
        send(socket.get_ref(), psync)?;

        let is_streaming = Arc::new(AtomicBool::new(false));
        let watched = Arc::downgrade(&is_streaming);
        withdrawal::watch(url.clone(), socket.get_ref().handle()?, move || {
            shared.upgrade()?;
            let is_streaming = watched.upgrade()?.load(Ordering::SeqCst);
            Some(if is_streaming { Phase::Streaming } else { Phase::Copying })
        })?;
        Ok(Self { socket, is_streaming })
    }
}

fn refusal(reply: &str) -> io::Error {
    let why = reply.trim_start_matches('-').escape_debug().to_string();
    if is_temporary(&why) {
        return temporary(why);
    }
    io::Error::other(format!(
        "it refuses a replica: {why}. --follow needs the rights to PSYNC and REPLCONF"
    ))
}

/// Downloads the RDB file, and starts to read the stream.
pub fn start(url: &Url, interrupt: &Interrupt) -> io::Result<(File, Stream)> {
    let is_wanted = &|| !interrupt.is_set();
    let transfers = Cell::new(0);
    let may_retry = &|| is_wanted() && transfers.get() < MAX_TRANSFERS;
    retry::run(may_retry, || start_once(url, is_wanted, &transfers))
}

fn start_once(
    url: &Url,
    is_wanted: &dyn Fn() -> bool,
    transfers: &Cell<u32>,
) -> io::Result<(File, Stream)> {
    let mut redis = connect(url, MAX_OUTAGE)?;
    let info = Info::read(&mut redis)?;
    if let Some(why) = withdrawal::reason(&mut redis, &info, Phase::Copying)? {
        return Err(temporary(why));
    }

    let shared = Arc::new(Shared::default());
    let mut link = Link::open(url, redis, &[b"PSYNC", b"?", b"-1"], Arc::downgrade(&shared))?;
    let reply = text_line(&mut link.socket, is_wanted)?;
    let start = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '));
    let Some((id, Ok(offset))) = start.map(|(id, offset)| (id.to_string(), offset.parse())) else {
        return Err(refusal(&reply));
    };

    transfers.set(transfers.get() + 1);
    let file = download(&mut link.socket, is_wanted)?;

    shared.histories.lock().push(id.clone());
    let mut receiver = Receiver { url: url.clone(), id, offset, shared: Arc::downgrade(&shared) };
    thread::Builder::new().name("replica".into()).spawn(move || {
        if let (Err(error), Some(shared)) = (receiver.run(link), receiver.shared.upgrade()) {
            shared.backlog.end(error.to_string());
        }
    })?;

    let stream = Stream { shared, piece: Vec::new(), used: 0, offset };
    Ok((file, stream))
}

/// The file has a length, or ends with a random mark that its header announces.
fn download(socket: &mut impl BufRead, is_wanted: &dyn Fn() -> bool) -> io::Result<File> {
    let header = text_line(socket, is_wanted)?;
    let (mark, len) = match header.strip_prefix("$EOF:") {
        Some(mark) => (Some(mark.as_bytes()), Some(u64::MAX)),
        None => (None, header.strip_prefix('$').and_then(|digits| digits.parse().ok())),
    };
    let len = len.ok_or_else(|| io::Error::other(header.escape_debug().to_string()))?;

    let mut saved = Appender::new()?;
    let mut tail = Vec::new();
    while saved.len < len && mark != Some(&tail) {
        let bytes = match socket.fill_buf() {
            // Only a part of a TLS record has arrived.
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            bytes => bytes?,
        };
        let bytes = &bytes[..(len - saved.len).min(bytes.len() as u64) as usize];
        if bytes.is_empty() || !is_wanted() {
            return Err(temporary("the transfer of its RDB file ended early"));
        }

        saved.write_all(bytes)?;
        // The mark may span two reads, so keep as many of the last bytes as it has.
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
    shared: Weak<Shared>,
}

impl Receiver {
    fn run(&mut self, mut link: Link) -> io::Result<()> {
        let shared = self.shared.clone();
        loop {
            self.receive(link)?;
            link = loop {
                self.shared()?.reconnects.fetch_add(1, Ordering::SeqCst);
                match retry::run(&|| shared.strong_count() > 0, || self.reconnect())? {
                    Some(link) => break link,
                    None => thread::sleep(ACK_INTERVAL),
                }
            };
        }
    }

    /// Fails once the stream is dropped.
    fn shared(&self) -> io::Result<Arc<Shared>> {
        self.shared.upgrade().ok_or_else(closed)
    }

    /// Returns without an error when the connection is lost.
    fn receive(&mut self, link: Link) -> io::Result<()> {
        link.is_streaming.store(true, Ordering::SeqCst);
        self.keep(link.socket.buffer())?;
        let socket = Arc::new(link.socket.into_inner());
        socket.handle()?.set_read_timeout(Some(MAX_SILENCE))?;

        let sender = Arc::downgrade(&socket);
        let offset = acknowledgement(self.offset).to_string();
        thread::Builder::new().name("acknowledge".into()).spawn(move || {
            while let Some(socket) = sender.upgrade() {
                // The receiver notices a lost connection.
                let _ = send(&socket, &[b"REPLCONF", b"ACK", offset.as_bytes()]);
                thread::sleep(ACK_INTERVAL);
            }
        })?;

        let mut buffer = vec![0; 64 << 10];
        loop {
            match (&*socket).read(&mut buffer) {
                Ok(len @ 1..) => self.keep(&buffer[..len])?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return Ok(()),
            }
        }
    }

    fn keep(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.offset += bytes.len() as u64;
        self.shared()?.backlog.push(bytes)
    }

    /// Reconnects, and continues the replication after the current offset. Returns `None` if the
    /// import must stay disconnected, and misses nothing by that.
    fn reconnect(&mut self) -> io::Result<Option<Link>> {
        let mut redis = connect(&self.url, MAX_SILENCE)?;
        let info = Info::read(&mut redis)?;
        if info.is_link_down() {
            return Err(temporary("it is a replica without a link to its primary"));
        }
        // A `PSYNC` that cannot continue would make the source fork for a file that nobody reads.
        if !may_continue(&info, &self.id, self.offset + 1) {
            return Err(io::Error::other(LOST));
        }
        if let Some(why) = withdrawal::reason(&mut redis, &info, Phase::Reconnecting)? {
            let has_all = info.history() == self.id && info.offset() == Some(self.offset);
            return if has_all { Ok(None) } else { Err(temporary(why)) };
        }

        let next = (self.offset + 1).to_string();
        let psync = [&b"PSYNC"[..], self.id.as_bytes(), next.as_bytes()];
        let mut link = Link::open(&self.url, redis, &psync, self.shared.clone())?;
        let reply = text_line(&mut link.socket, &|| self.shared.strong_count() > 0)?;
        if reply.starts_with("+FULLRESYNC") {
            return Err(io::Error::other(LOST));
        }

        let id = reply.strip_prefix("+CONTINUE").ok_or_else(|| refusal(&reply))?.trim();
        if !id.is_empty() && id != self.id {
            self.id = id.into();
            self.shared()?.histories.lock().push(id.into());
        }
        Ok(Some(link))
    }
}

/// False if the server is known to lack the history `id` from the offset `next` on.
fn may_continue(info: &Info, id: &str, next: u64) -> bool {
    let Some(first) = info.number("repl_backlog_first_byte_offset") else {
        return true;
    };
    let is_inherited =
        info.field("master_replid2") == id && info.number("second_repl_offset") >= Some(next);
    (info.history() == id || is_inherited)
        && info.field("repl_backlog_active") == "1"
        && first <= next
}

impl Stream {
    /// Whether a command has begun to arrive within this time.
    pub fn has_command(&mut self, timeout: Duration) -> io::Result<bool> {
        if self.used == self.piece.len() {
            self.piece = self.shared.backlog.take(timeout)?;
            self.used = 0;
        }
        Ok(self.used < self.piece.len())
    }

    /// Reads a command, which has at least one word.
    pub fn command(&mut self) -> io::Result<Vec<Bytes>> {
        let words = (0..self.length('*')?.max(1)).map(|_| {
            let len = self.length('$')?;
            let mut word = Vec::new();
            self.by_ref().take(len).read_to_end(&mut word)?;
            self.read_exact(&mut [0; 2]).map(|()| word.into())
        });
        words.collect()
    }

    fn length(&mut self, kind: char) -> io::Result<u64> {
        let length = line(self)?.strip_prefix(kind).and_then(|digits| digits.parse().ok());
        length.ok_or_else(|| io::Error::other("its replication stream is malformed"))
    }

    /// Whether offsets of this history are offsets of the stream. If not, the stream will either
    /// adopt the history or lose its position.
    pub fn is_current(&self, history: &str) -> bool {
        history.is_empty() || self.shared.histories.lock().iter().any(|id| id == history)
    }

    pub fn reconnects(&self) -> u64 {
        self.shared.reconnects.load(Ordering::SeqCst)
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
    fn no_offset_that_the_source_can_have_is_acknowledged() {
        for offset in [0, 1, 14, u64::MAX] {
            let acknowledged = acknowledgement(offset);
            assert!(acknowledged != offset && acknowledged <= 1, "the import could be promoted");
        }
    }

    #[test]
    fn a_stream_continues_only_within_the_backlog_of_its_history() {
        let fields = "master_replid:new master_replid2:old second_repl_offset:20 \
                      repl_backlog_active:1 repl_backlog_first_byte_offset:10";
        let info = Info(fields.replace(' ', "\n"));
        for (id, next, expected) in [
            ("new", 9, false),
            ("new", 10, true),
            ("old", 20, true),
            ("old", 21, false),
            ("other", 15, false),
        ] {
            assert_eq!(may_continue(&info, id, next), expected, "{id} {next}");
        }
    }

    #[test]
    fn the_offset_follows_the_commands_that_were_read() {
        let mut stream = Stream { shared: Arc::default(), piece: Vec::new(), used: 0, offset: 100 };
        stream.shared.backlog.push(b"*1\r\n$2\r\n\r\n\r\n*1\r\n$2\r\na").unwrap();
        stream.shared.backlog.end("closed".into());
        assert_eq!(stream.command().unwrap(), ["\r\n"]);
        assert_eq!(stream.offset, 112);
        assert!(stream.command().is_err());
    }
}
