//! Reads one collection of a running Redis in pages, as rows.

use std::collections::HashSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::pages::{Extent, Pages, reply_bytes};
use super::replies::{Tree, count};
use super::server::Server;
use super::{Stop, unexpected};
use crate::cli::migrate::unix_ms;
use crate::cli::resp::Reply;
use crate::kv::collection::rows::{self, RowType};

#[derive(Clone, Copy)]
pub struct Collection {
    pub row_type: RowType,
    /// Its memory at the source, if that is known.
    pub bytes: Option<u64>,
}

fn number(word: &[u8]) -> u64 {
    let number = str::from_utf8(word).ok().and_then(|digits| digits.parse().ok());
    number.unwrap_or(0)
}

/// Passes each row of a key to `on_row`, once.
pub struct Reader<'a, 'b> {
    pub server: &'a mut Server<'b>,
    pub key: &'a [u8],
    /// Gives the third word of a hash field with a TTL: `HPTTL` or `HPEXPIRETIME`.
    pub ttl_command: &'static [u8],
    pub on_row: &'a mut dyn FnMut(RowType, Vec<Bytes>) -> Result<(), Stop>,
}

impl Reader<'_, '_> {
    /// Returns whether the rows came in several replies.
    pub fn read(&mut self, collection: Collection) -> Result<bool, Stop> {
        let pages = self.pages(collection)?;
        let row_type = collection.row_type;
        match row_type {
            RowType::List => self.by_rank(row_type, b"LRANGE", &[], pages),
            RowType::SortedSet => self.by_rank(row_type, b"ZRANGE", &[b"WITHSCORES"], pages),
            RowType::Set => self.by_cursor(row_type, b"SSCAN", 1, pages),
            RowType::Hash => self.by_cursor(row_type, b"HSCAN", 2, pages),
            _ => self.stream(pages).map(|()| true),
        }
    }

    fn pages(&mut self, collection: Collection) -> Result<Pages, Stop> {
        let extent = match collection.bytes {
            Some(bytes) if bytes <= reply_bytes(&self.server.info) => return Ok(Pages::of_small()),
            Some(bytes) => {
                let name = match collection.row_type {
                    RowType::List => "LLEN",
                    RowType::SortedSet => "ZCARD",
                    RowType::Set => "SCARD",
                    RowType::Hash => "HLEN",
                    _ => "XLEN",
                };
                let elements = count(self.server.call(&[name.as_bytes(), self.key])?);
                elements.map(|elements| Extent { bytes, elements })
            }
            None => None,
        };
        Ok(Pages::of_large(extent, &self.server.info))
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<Tree, Stop> {
        self.server.call(words)?.map_err(Stop::Key)
    }

    fn row(&mut self, row_type: RowType, row: Vec<Bytes>) -> Result<(), Stop> {
        let words: Vec<&[u8]> = row.iter().map(|word| &word[..]).collect();
        row_type.parse(&words).map_err(Stop::Key)?;
        (self.on_row)(row_type, row)
    }

    /// Reads a list or a sorted set with `LRANGE` or `ZRANGE`. Returns whether that took several
    /// replies, between which a writer may have changed the collection.
    fn by_rank(
        &mut self,
        row_type: RowType,
        name: &[u8],
        options: &[&[u8]],
        mut pages: Pages,
    ) -> Result<bool, Stop> {
        let width = 1 + options.len();
        let mut start = 0;
        loop {
            let count = pages.count(reply_bytes(&self.server.info));
            let [first, last] = [start, start + count - 1].map(|rank: usize| rank.to_string());
            let command = [name, self.key, first.as_bytes(), last.as_bytes()];
            let words = self.call(&[&command, options].concat())?.words();
            pages.record(words.chunks(width));

            for row in words.chunks(width) {
                self.row(row_type, row.to_vec())?;
            }
            if words.len() < count * width {
                return Ok(start > 0);
            }
            start += count;
        }
    }

    /// Reads a set or a hash with `SSCAN` or `HSCAN`. Returns whether that took several replies,
    /// between which a writer may have changed the collection.
    fn by_cursor(
        &mut self,
        row_type: RowType,
        name: &[u8],
        width: usize,
        mut pages: Pages,
    ) -> Result<bool, Stop> {
        let mut cursor = Bytes::from("0");
        // A scan repeats elements if the table shrinks, or if it starts over.
        let mut seen = HashSet::new();
        loop {
            let count = pages.count(reply_bytes(&self.server.info)).to_string();
            let run_id = self.server.run_id();
            let page = self.call(&[name, self.key, &cursor, b"COUNT", count.as_bytes()])?;
            let [Tree::Word(next), found] = page.items() else {
                return Err(unexpected(Reply::Null).into());
            };

            let words = found.words();
            pages.record(words.chunks(width));
            let new = words.chunks(width).filter(|row| seen.insert(xxh3_128(&row[0])));
            let mut rows: Vec<_> = new.map(<[_]>::to_vec).collect();
            if row_type == RowType::Hash && self.server.has_field_ttls && !rows.is_empty() {
                rows = self.with_ttls(rows)?;
            }
            for row in rows {
                self.row(row_type, row)?;
            }

            if self.server.run_id() != run_id {
                // A cursor is valid only in the process that has issued it.
                cursor = "0".into();
            } else if next == "0" {
                return Ok(cursor != "0");
            } else {
                cursor = next.clone();
            }
        }
    }

    /// Adds to the rows of a hash the TTLs of their fields, and drops fields that are gone by now.
    fn with_ttls(&mut self, rows: Vec<Vec<Bytes>>) -> Result<Vec<Vec<Bytes>>, Stop> {
        let count = rows.len().to_string();
        let mut command = vec![self.ttl_command, self.key, b"FIELDS", count.as_bytes()];
        command.extend(rows.iter().map(|row| &row[0][..]));
        let ttls = match self.call(&command) {
            // Redis before 7.4.
            Err(Stop::Key(why)) if why.starts_with("ERR unknown command") => {
                self.server.has_field_ttls = false;
                return Ok(rows);
            }
            reply => reply?.words(),
        };

        if ttls.len() != rows.len() {
            let why = "it was deleted while it was being read: import it again";
            return Err(Stop::Key(why.into()));
        }

        let rows = rows.into_iter().zip(ttls).filter_map(|(mut row, ttl)| {
            match &ttl[..] {
                b"-2" | b"0" => return None,
                b"-1" => {}
                _ => row.push(ttl),
            }
            Some(row)
        });
        Ok(rows.collect())
    }

    /// Calls `each` with the words of every item of `command START + [COUNT] N`.
    fn by_id(
        &mut self,
        command: &[&[u8]],
        count_option: &[&[u8]],
        mut pages: Pages,
        mut each: impl FnMut(&mut Self, Vec<Bytes>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut start = Some("0-0".to_string());
        while let Some(from) = start.take() {
            let count = pages.count(reply_bytes(&self.server.info));
            let limit = count.to_string();
            let range = [from.as_bytes(), b"+"];
            let page = self.call(&[command, &range, count_option, &[limit.as_bytes()]].concat())?;
            let items = Vec::from_iter(page.items().iter().map(Tree::words));
            pages.record(items.iter().map(Vec::as_slice));

            for words in items {
                let id = rows::id(words.first().map_or(&[], |id| id)).map_err(Stop::Key)?;
                let next = id.next().filter(|_| page.items().len() == count);
                start = next.map(|id| id.to_string());
                each(self, words)?;
            }
        }
        Ok(())
    }

    fn stream(&mut self, pages: Pages) -> Result<(), Stop> {
        let key = self.key;
        self.by_id(&[b"XRANGE", key], &[b"COUNT"], pages, |this, entry| {
            this.row(RowType::Stream, entry)
        })?;

        let info = self.call(&[b"XINFO", b"STREAM", key])?;
        let counters = vec![
            info.field("last-generated-id", "0-0"),
            info.field("max-deleted-entry-id", "0-0"),
            info.field("entries-added", "0"),
        ];
        self.row(RowType::Counters, counters)?;

        let groups = self.call(&[b"XINFO", b"GROUPS", key])?;
        groups.items().iter().try_for_each(|group| self.group(group))
    }

    fn group(&mut self, info: &Tree) -> Result<(), Stop> {
        let key = self.key;
        let group = info.field("name", "");
        let last = info.field("last-delivered-id", "0-0");
        let row = vec![group.clone(), last, info.field("entries-read", "")];
        self.row(RowType::Group, row)?;

        // Redis reports idle times, and rows hold Unix times.
        let clock = self.server.call(&[b"TIME"])?.unwrap_or(Tree::Null).words();
        let now_ms = match &clock[..] {
            [seconds, micros] => number(seconds).saturating_mul(1000) + number(micros) / 1000,
            // `TIME` is not among the read commands. The local clock also keeps the idle times.
            _ => unix_ms().unsigned_abs(),
        };
        let time = |idle: &[u8]| Bytes::from(now_ms.saturating_sub(number(idle)).to_string());

        for consumer in self.call(&[b"XINFO", b"CONSUMERS", key, &group])?.items() {
            let seen_at = time(&consumer.field("idle", "0"));
            let row = vec![group.clone(), consumer.field("name", ""), seen_at];
            self.row(RowType::Consumer, row)?;
        }

        self.by_id(&[b"XPENDING", key, &group], &[], Pages::default(), |this, mut row| {
            if let [_id, _consumer, idle, _deliveries] = &mut row[..] {
                *idle = time(idle);
            }
            row.insert(0, group.clone());
            this.row(RowType::Pending, row)
        })
    }
}
