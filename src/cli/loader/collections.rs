//! Loads a collection row by row, or a long string in parts, and replaces the key only when it is
//! complete.
//!
//! A small collection is one transaction. A large one is built under a staging key, which is
//! renamed at the end. So bad input, a full store or a crash leaves the old value as it was.

use bytes::Bytes;

use super::staging::{STAGING_TTL_MS, leftovers, staging_key};
use super::write::{Piece, Write};
use super::{BATCH_BYTES, Key, Loader, is_about_keys};
use crate::cli::error::Failure;
use crate::client::{Replies, transaction};
use crate::kv::collection::rows::RowType;
use crate::kv::redis::request::{Mode, Watched};
use crate::kv::{Life, Revision};

/// A string that one message could not hold is sent in parts of this size.
pub const STRING_PART: usize = 4 << 20;

/// The collection that is being loaded.
pub(super) struct Open {
    write: Write,
    /// Set once a batch was sent.
    staging: Option<Bytes>,
    /// The Unix time at which the last field of the staging key expires, and the key with it.
    staged_end_ms: u64,
}

impl Loader<'_> {
    /// Begins a collection, which [`finish`](Self::finish) or [`abandon`](Self::abandon) ends.
    /// `end_ms` is as for [`put`](Self::put).
    pub fn begin(&mut self, key: Key, life: Life, end_ms: Option<u64>) {
        let write = Write::new(key, life, end_ms);
        self.open = Some(Open { write, staging: None, staged_end_ms: 0 });
    }

    /// Does nothing after the collection was refused or skipped. A hash field may have a
    /// [deadline](super::deadline::Deadline::of_field).
    pub fn row(&mut self, row_type: RowType, row: Vec<Bytes>) -> Result<(), Failure> {
        self.add(Piece::Row(row_type, row))
    }

    fn add(&mut self, piece: Piece) -> Result<(), Failure> {
        let unsent = self.open.as_ref().map_or(0, |open| open.write.bytes);
        if unsent > 0 && unsent + piece.size() > BATCH_BYTES {
            self.stage(false)?;
        }
        if let Some(open) = &mut self.open {
            open.write.push(piece);
        }
        Ok(())
    }

    /// Adds a long string to the key that was begun.
    pub(super) fn add_parts(&mut self, value: &Bytes) -> Result<(), Failure> {
        value.chunks(STRING_PART).try_for_each(|part| self.add(Piece::Part(value.slice_ref(part))))
    }

    pub fn finish(&mut self) -> Result<(), Failure> {
        match self.open.take_if(|open| open.staging.is_none()) {
            Some(open) => self.queue(open.write),
            None => self.stage(true),
        }
    }

    /// Discards an unfinished collection. If this fails, the staging key expires.
    pub fn abandon(&mut self) {
        if let Some(open) = self.open.take()
            && let Some(staging) = open.staging
        {
            let delete = transaction(open.write.key.database, [vec!["del".into(), staging]]);
            let _ = self.clerk.redis(vec![delete]);
        }
    }

    /// Sends the unsent rows to the staging key, and renames that after the last ones.
    fn stage(&mut self, is_last: bool) -> Result<(), Failure> {
        self.flush()?;
        let Some(open) = &self.open else {
            return Ok(());
        };
        let key = open.write.key.clone();
        let is_first = open.staging.is_none();
        let needs_time = open.write.needs_time();

        if is_first && self.skip_existing([&key].into_iter())? == [true] {
            self.open = None;
            return Ok(());
        }
        if is_first {
            self.delete_leftovers(&key)?;
        }
        let now_ms = if needs_time { self.time()? } else { 0 };
        if self.skip_expired(now_ms) {
            return Ok(());
        }

        let staged_end_ms = self.open.as_ref().map_or(0, |open| open.staged_end_ms);
        let since = self.guarded_since(&key);
        match self.send_to_staging(is_last, now_ms, since) {
            Ok(replies) if is_last => {
                self.open = None;
                self.count(&key, &replies);
            }
            Ok(_) => self.open.iter_mut().for_each(|open| open.write.clear()),
            Err(error) if is_about_keys(&error) => {
                if self.skip_written(&key)? {
                    self.abandon();
                    return Ok(());
                }
                if is_last && self.guarded_since(&key) != since {
                    return self.stage(true);
                }

                // The staging key is also gone if it has expired, with the key or with its fields.
                let now_ms = self.time()?;
                if self.skip_expired(now_ms) {
                    return Ok(());
                }
                if let Some(open) = self.open.as_mut().filter(|_| !is_first)
                    && staged_end_ms <= now_ms
                {
                    open.staging = None;
                    return if is_last { self.finish() } else { self.stage(false) };
                }
                self.abandon();
                (self.on_refusal)(key, error, self.written)?;
            }
            Err(error) => return Err(self.failure(error)),
        }
        Ok(())
    }

    /// Discards the open collection if its deadline has passed.
    fn skip_expired(&mut self, now_ms: u64) -> bool {
        let has_expired = self.open.as_ref().is_some_and(|open| open.write.has_expired(now_ms));
        if has_expired {
            self.abandon();
            self.expired += 1;
        }
        has_expired
    }

    /// Frees the room that a killed load of this key still takes. A load that is still running
    /// notices the loss of its staging key, and reports the key.
    fn delete_leftovers(&mut self, key: &Key) -> Result<(), Failure> {
        let deleted = leftovers(self.clerk, key).and_then(|found| {
            let delete = |(name, _)| transaction(key.database, [vec!["del".into(), name]]);
            self.send(found.into_iter().map(delete).collect())
        });
        deleted.map(drop).map_err(|error| self.failure(error))
    }

    /// `since` is the revision after which nobody may have written the key.
    fn send_to_staging(&mut self, is_last: bool, now_ms: u64, since: Option<Revision>) -> Replies {
        let Some(open) = &mut self.open else {
            return Ok(Vec::new());
        };
        let key = &open.write.key;
        let end_ms = open.write.pieces_end_ms(now_ms);
        if end_ms.is_none() && !is_last {
            return Ok(Vec::new());
        }
        open.staged_end_ms = open.staged_end_ms.max(end_ms.unwrap_or(0));

        // If the staging key has vanished, the transaction must not start it again.
        let watched = open.staging.clone().map(|staging| Watched {
            database: key.database,
            key: staging,
            revision: Revision::MAX,
            left_ms: Some(u64::MAX),
        });

        let staging = open.staging.get_or_insert_with(|| staging_key(&key.name)).clone();
        let mut commands = open.write.append_to(&staging, now_ms);
        if is_last {
            commands.extend(open.write.rename(staging, self.existing.is_some(), now_ms));
        } else {
            commands.push(vec!["pexpire".into(), staging, STAGING_TTL_MS.to_string().into()]);
        }
        let mut job = transaction(key.database, commands);
        let guarded = since.filter(|_| is_last).map(|revision| key.missing_at(revision));
        job.mode = Mode::Transaction(watched.into_iter().chain(guarded).collect());

        self.send(vec![job])?.pop().unwrap_or(Ok(Vec::new()))
    }
}
