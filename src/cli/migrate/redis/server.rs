//! The connection over which an import reads a Redis source. It follows the [retry policy](retry).

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::pages::{Pages, reply_bytes};
use super::replies::{Answer, Info, Tree, text};
use super::role::Peers;
use super::{Url, connect, unexpected};
use crate::cli::interrupt::Interrupt;
use crate::cli::migrate::retry;
use crate::cli::resp::{Client, Reply};
use crate::resp::hash_slot::slot;

pub struct Server<'a> {
    pub url: &'a Url,
    timeout: Duration,
    /// Ends the retries. It is not set with `--follow`, where Ctrl-C asks for the switch.
    pub interrupt: Option<&'a Interrupt>,
    connection: Option<Client>,
    reconnects: u64,
    /// As of the first connection.
    pub first_info: Info,
    /// As of the last connection or [`refresh`](Self::refresh).
    pub info: Info,
    /// The slots that a shard of a Redis Cluster had at the first connection.
    pub slots: Option<Slots>,
    pub peers: Peers,
    /// Cleared once the server turns out not to have TTLs of hash fields.
    pub has_field_ttls: bool,
}

/// The state of a scan of all keys.
#[derive(Default)]
pub struct Cursor {
    /// `None` before the first page.
    next: Option<Bytes>,
    /// The process that has issued `next`. Another one orders its keys differently.
    run_id: String,
    pages: Pages,
}

impl<'a> Server<'a> {
    pub fn open(url: &'a Url, timeout: Duration) -> io::Result<Self> {
        let mut server = Self {
            url,
            timeout,
            interrupt: None,
            connection: None,
            reconnects: 0,
            first_info: Info::default(),
            info: Info::default(),
            slots: None,
            peers: Peers::default(),
            has_field_ttls: true,
        };

        match server.connect() {
            // The server has answered, so the address is right.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => server.refresh()?,
            redis => server.connection = Some(redis?),
        }

        server.first_info = server.info.clone();
        server.slots = server.read_slots()?;
        Ok(server)
    }

    fn connect(&mut self) -> io::Result<Client> {
        let mut redis = connect(self.url, self.timeout)?;
        self.info = Info::read(&mut redis)?;
        self.peers.record(&self.info);

        // The import also works if these commands are refused.
        if self.is_shard() {
            // Otherwise a replica redirects all reads.
            redis.call(&[b"READONLY"])?;
        }
        if self.info.field("maxmemory_policy").contains("-l") {
            // Reads would change which keys an LRU or LFU policy evicts next.
            redis.call(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
        }
        Ok(redis)
    }

    /// Runs an exchange that is safe to repeat. It must pass error replies to [`unexpected`], which
    /// recognises the temporary ones.
    pub fn ask<T>(
        &mut self,
        mut exchange: impl FnMut(&mut Client) -> io::Result<T>,
    ) -> io::Result<T> {
        let interrupt = self.interrupt;
        retry::run(&|| !interrupt.is_some_and(Interrupt::is_set), || {
            let mut redis = match self.connection.take() {
                Some(redis) => redis,
                None => {
                    self.reconnects += 1;
                    self.connect()?
                }
            };
            let result = exchange(&mut redis)?;
            self.connection = Some(redis);
            Ok(result)
        })
    }

    /// The next exchange gets a new connection.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    pub fn call(&mut self, words: &[&[u8]]) -> io::Result<Answer> {
        self.ask(|redis| {
            redis.queue(words);
            Tree::read(redis)
        })
    }

    /// The server holds all replies at once, so the caller must know that they are small.
    pub fn pipeline<const N: usize>(&mut self, commands: &[[&[u8]; N]]) -> io::Result<Vec<Answer>> {
        self.ask(|redis| {
            commands.iter().for_each(|words| redis.queue(words));
            commands.iter().map(|_| Tree::read(redis)).collect()
        })
    }

    pub fn refresh(&mut self) -> io::Result<()> {
        self.info = self.ask(Info::read)?;
        self.peers.record(&self.info);
        Ok(())
    }

    /// The offset of the latest change.
    pub fn head(&mut self) -> io::Result<u64> {
        self.refresh()?;
        self.info.offset().ok_or_else(|| {
            io::Error::other("it does not tell its offset. --follow needs the right to INFO")
        })
    }

    pub fn reconnects(&self) -> u64 {
        self.reconnects
    }

    /// Changes whenever the server may have restarted.
    pub fn run_id(&self) -> String {
        match self.info.field("run_id") {
            "" => self.reconnects().to_string(),
            id => id.into(),
        }
    }

    /// The next keys that match a pattern; `None` after the last. Starts over after a restart.
    pub fn scan(&mut self, cursor: &mut Cursor, pattern: &[u8]) -> io::Result<Option<Vec<Bytes>>> {
        let start = match &cursor.next {
            Some(next) if next == "0" => return Ok(None),
            Some(next) => &next[..],
            None => &b"0"[..],
        };

        let count = cursor.pages.count(reply_bytes(&self.info)).to_string();
        let page = self.call(&[b"SCAN", start, b"MATCH", pattern, b"COUNT", count.as_bytes()])?;
        if cursor.next.is_some() && cursor.run_id != self.run_id() {
            *cursor = Cursor::default();
            return Ok(Some(Vec::new()));
        }

        let page = page.map_err(io::Error::other)?;
        let [Tree::Word(next), keys] = page.items() else {
            return Err(unexpected(Reply::Null));
        };
        let keys = keys.words();
        cursor.pages.record(keys.chunks(1));
        cursor.next = Some(next.clone());
        cursor.run_id = self.run_id();
        Ok(Some(keys))
    }

    pub fn is_shard(&self) -> bool {
        self.info.field("cluster_enabled") == "1"
    }

    /// False for a key of another shard.
    pub fn owns(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| {
            let slot = slot(key);
            slots.ranges.iter().any(|range| range.contains(&slot))
        })
    }

    /// Reads the hash slots from `CLUSTER NODES`. `None` if the server is no shard, or the user may
    /// not ask.
    pub fn read_slots(&mut self) -> io::Result<Option<Slots>> {
        if !self.is_shard() {
            return Ok(None);
        }
        Ok(Slots::parse(&text(self.call(&[b"CLUSTER", b"NODES"])?)))
    }
}

/// The hash slots of one shard.
#[derive(Debug, PartialEq, Eq)]
pub struct Slots {
    ranges: Vec<RangeInclusive<u16>>,
    pub is_migrating: bool,
}

impl Slots {
    /// A line of `CLUSTER NODES` has the id, address, flags, primary, four other words and slots.
    fn parse(nodes: &str) -> Option<Self> {
        let lines = nodes.lines().map(|line| Vec::from_iter(line.split(' ')));
        let nodes: Vec<_> = lines.filter(|words| words.len() >= 8).collect();
        let own = nodes.iter().find(|words| words[2].contains("myself"))?;
        let primary = nodes.iter().find(|words| words[0] == own[3]).unwrap_or(own);

        let ranges = primary[8..].iter().filter_map(|&word| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        });
        Some(Self {
            ranges: ranges.collect(),
            is_migrating: primary[8..].iter().any(|word| word.starts_with('[')),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_has_the_slots_of_its_primary() {
        let nodes = "a :1 A,master - 0 0 1 connected 0-9 12\n\
                     b :2 B,master - 0 0 2 connected 10-11 [11->-a]\n\
                     c :3 C,slave a 0 0 1 connected\n";
        for (own, ranges, is_migrating) in [
            ("A", vec![0..=9, 12..=12], false),
            ("B", vec![10..=11], true),
            ("C", vec![0..=9, 12..=12], false),
        ] {
            let slots = Slots::parse(&nodes.replace(own, "myself"));
            assert_eq!(slots, Some(Slots { ranges, is_migrating }));
        }
    }
}
