//! Loads a collection row by row, or a long string in parts, and replaces the key only when it is
//! complete.
//!
//! A small collection is one transaction. A large one is built under a staging key, which is
//! renamed at the end. So bad input, a full store or a crash leaves the old value as it was.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use super::{BATCH_BYTES, Key, Loader, is_about_keys, ttl_ms};
use crate::cli::error::Failure;
use crate::client::transaction;
use crate::kv::collection::rows::RowType;
use crate::kv::redis::request::{Mode, Watched};
use crate::kv::{Life, Revision};

/// Removes the staging key of a load that was killed. Each batch renews it.
const STAGING_TTL_MS: &str = "3600000";
/// What a word adds to a batch besides its bytes, so that empty words fill one too.
const WORD_BYTES: usize = 8;

/// A string that one message could not hold is sent in parts of this size.
pub const STRING_PART: usize = 4 << 20;

/// The suffix of a key's name while the key is being built. Eight random digits follow it.
const STAGING: &str = "~load-";

/// The collection that is being loaded.
pub(super) struct Open {
    key: Key,
    life: Life,
    /// The arguments of each `LOADROWS` that is not sent yet, or without a type of an `APPEND`.
    unsent: Vec<(Option<RowType>, Vec<Bytes>)>,
    bytes: usize,
    /// Set once a batch was sent.
    staging: Option<Bytes>,
}

impl Open {
    fn take_commands(&mut self, key: &Bytes) -> Vec<Vec<Bytes>> {
        self.bytes = 0;
        let command = |(row_type, words): (Option<RowType>, Vec<Bytes>)| {
            let head = match row_type {
                Some(row_type) => vec!["loadrows".into(), key.clone(), row_type.name().into()],
                None => vec!["append".into(), key.clone()],
            };
            head.into_iter().chain(words).collect()
        };
        self.unsent.drain(..).map(command).collect()
    }

    /// The commands that give the complete staging key its TTL and its name.
    fn rename_commands(&self, staging: Bytes, keeps_existing: bool) -> Vec<Vec<Bytes>> {
        let rename = if keeps_existing { "renamenx" } else { "rename" };
        let rename = vec![rename.into(), staging.clone(), self.key.name.clone()];
        let mut commands = vec![self.expiry_command(&staging), rename];
        commands.extend(keeps_existing.then(|| vec!["del".into(), staging]));
        commands
    }

    fn expiry_command(&self, key: &Bytes) -> Vec<Bytes> {
        match ttl_ms(self.life) {
            Some(ms) => vec!["pexpire".into(), key.clone(), ms],
            None => vec!["persist".into(), key.clone()],
        }
    }
}

impl Loader<'_> {
    /// Begins a collection, which [`finish`](Self::finish) or [`abandon`](Self::abandon) ends.
    pub fn begin(&mut self, key: Key, life: Life) {
        self.open = Some(Open { key, life, unsent: Vec::new(), bytes: 0, staging: None });
    }

    /// Does nothing after the collection was refused or skipped.
    pub fn row(&mut self, row_type: RowType, row: Vec<Bytes>) -> Result<(), Failure> {
        let bytes: usize = row.iter().map(|word| word.len() + WORD_BYTES).sum();
        let is_full = |open: &Open| open.bytes > 0 && open.bytes + bytes > BATCH_BYTES;
        if self.open.as_ref().is_some_and(is_full) {
            self.stage(false)?;
        }

        let Some(open) = &mut self.open else {
            return Ok(());
        };
        open.bytes += bytes;
        let words = [row.len().to_string().into()].into_iter().chain(row);
        match open.unsent.last_mut() {
            Some((last, unsent)) if *last == Some(row_type) => unsent.extend(words),
            _ => open.unsent.push((Some(row_type), words.collect())),
        }
        Ok(())
    }

    pub(super) fn put_long(&mut self, key: Key, value: &Bytes, life: Life) -> Result<(), Failure> {
        self.begin(key, life);
        for part in value.chunks(STRING_PART) {
            if let Some(open) = &mut self.open {
                open.unsent.push((None, vec![value.slice_ref(part)]));
            }
            self.stage(false)?;
        }
        self.stage(true)
    }

    pub fn finish(&mut self) -> Result<(), Failure> {
        let Some(mut open) = self.open.take_if(|open| open.staging.is_none()) else {
            return self.stage(true);
        };

        let name = open.key.name.clone();
        if self.existing.is_some() {
            let staging = staging_key(&name);
            let mut commands = open.take_commands(&staging);
            commands.extend(open.rename_commands(staging, true));
            return self.queue(open.key, commands);
        }

        let mut commands = vec![vec!["del".into(), name.clone()]];
        commands.extend(open.take_commands(&name));
        commands.extend(ttl_ms(open.life).map(|_| open.expiry_command(&name)));
        self.queue(open.key, commands)
    }

    /// Discards an unfinished collection. If this fails, the staging key expires.
    pub fn abandon(&mut self) {
        if let Some(open) = self.open.take()
            && let Some(staging) = open.staging
        {
            let delete = transaction(open.key.database, [vec!["del".into(), staging]]);
            let _ = self.clerk.redis(vec![delete]);
        }
    }

    /// Sends the unsent rows to the staging key, and renames that after the last ones.
    fn stage(&mut self, is_last: bool) -> Result<(), Failure> {
        self.flush()?;

        let unsent = self.open.as_ref().filter(|open| open.staging.is_none());
        let key = unsent.map(|open| open.key.clone());
        if self.skip_existing(key.iter())? == [true] {
            self.open = None;
        }
        let Some(open) = &mut self.open else {
            return Ok(());
        };

        let key = open.key.clone();
        // If the staging key has vanished, the transaction must not start it again.
        let watched = open.staging.clone().map(|staging| Watched {
            database: key.database,
            key: staging,
            revision: Revision::MAX,
            left_ms: Some(u64::MAX),
        });

        let staging = open.staging.get_or_insert_with(|| staging_key(&key.name)).clone();
        let mut commands = open.take_commands(&staging);
        if is_last {
            commands.extend(open.rename_commands(staging, self.existing.is_some()));
        } else {
            commands.push(vec!["pexpire".into(), staging, STAGING_TTL_MS.into()]);
        }
        let mut job = transaction(key.database, commands);
        job.mode = Mode::Transaction(watched.into_iter().collect());

        let results = self.send(vec![job]);
        match results.and_then(|mut results| results.pop().unwrap_or(Ok(Vec::new()))) {
            Ok(replies) if is_last => {
                self.open = None;
                self.count(&key, &replies);
            }
            Ok(_) => {}
            Err(error) if is_about_keys(&error) => {
                self.abandon();
                (self.on_refusal)(key, error, self.written)?;
            }
            Err(error) => return Err(self.failure(error)),
        }
        Ok(())
    }
}

/// Begins with the key, so that the same permissions apply.
fn staging_key(key: &[u8]) -> Bytes {
    let suffix = format!("{STAGING}{:08x}", RandomState::new().hash_one(0) as u32);
    [key, suffix.as_bytes()].concat().into()
}

pub fn is_staging_key(key: &[u8]) -> bool {
    key[..key.len().saturating_sub(8)].ends_with(STAGING.as_bytes())
}
