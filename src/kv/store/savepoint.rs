//! Rolls back the changes of one database. See [`Keyspace::save`](crate::kv::keyspace::Keyspace).

use super::{Details, Store, expiry};

/// What [`Store::roll_back`] needs besides the journals.
pub(in crate::kv) struct Savepoint {
    bytes: u64,
    collections: usize,
    short_values: usize,
    notices: Vec<u8>,
    deadlines: Option<expiry::Savepoint>,
}

impl Store {
    /// A rollback cannot undo a raise of the cluster version or a fork.
    pub fn save(&mut self) -> Savepoint {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            map,
            bytes,
            details,
            collections,
            short_values,
            charges_short_values: _,
            database: _,
            notices,
            event: _,
        } = self;
        map.save();
        let deadlines = details.as_mut().map(|details| {
            let Details {
                since: _,
                ordered_since: _,
                deadlines,
                history,
            } = details;
            history.save();
            deadlines.save()
        });
        Savepoint {
            bytes: *bytes,
            collections: *collections,
            short_values: *short_values,
            notices: notices.clone(),
            deadlines,
        }
    }

    pub fn commit(&mut self) {
        self.map.commit();
        if let Some(details) = &mut self.details {
            details.deadlines.commit();
            details.history.commit();
        }
    }

    pub fn roll_back(&mut self, saved: Savepoint) {
        self.map.roll_back();
        (self.bytes, self.collections) = (saved.bytes, saved.collections);
        self.short_values = saved.short_values;
        self.notices = saved.notices;
        if let Some((details, deadlines)) = self.details.as_mut().zip(saved.deadlines) {
            details.deadlines.roll_back(deadlines);
            details.history.roll_back();
        }
    }
}
