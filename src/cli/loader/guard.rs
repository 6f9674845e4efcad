//! Lets a load write only the keys that nobody else has written since a revision.

use super::{Key, Loader};
use crate::cli::error::Failure;
use crate::client::Error;
use crate::kv::Revision;
use crate::kv::redis::request::Watched;

/// Knows since when each key of a load is unwritten. The loader `WATCH`es it from there.
pub trait Guard {
    /// `None` if the key is known to be written.
    fn revision(&self, key: &Key) -> Option<Revision>;

    /// Examines keys whose `WATCH` may have failed. If it has, their revision changes.
    fn examine(&mut self, keys: &[Key]) -> Result<(), Error>;
}

impl Key {
    /// A `WATCH` of this key, which was missing at the revision.
    pub fn missing_at(&self, revision: Revision) -> Watched<bytes::Bytes> {
        Watched { database: self.database, key: self.name.clone(), revision, left_ms: None }
    }
}

impl Loader<'_> {
    /// `None` without a guard, or if the key is written.
    pub(super) fn guarded_since(&self, key: &Key) -> Option<Revision> {
        self.guard.as_ref()?.revision(key)
    }

    pub(super) fn is_written(&self, key: &Key) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.revision(key).is_none())
    }

    pub(super) fn examine(&mut self, keys: &[Key]) -> Result<(), Failure> {
        let result = self.guard.as_mut().map_or(Ok(()), |guard| guard.examine(keys));
        result.map_err(|error| self.failure(error))
    }

    /// For a write that cannot `WATCH`: returns whether the key is written by now, and lists it.
    pub fn skip_written(&mut self, key: &Key) -> Result<bool, Failure> {
        self.examine(std::slice::from_ref(key))?;
        let is_written = self.is_written(key);
        if is_written {
            self.existing.get_or_insert_default().insert(key.clone());
        }
        Ok(is_written)
    }
}
