//! Rolls back the changes of one database. See [`Keyspace::save`](crate::kv::keyspace::Keyspace).

use super::{Details, Store, Totals, expiry};

/// What [`Store::roll_back`] needs besides the journals.
pub(in crate::kv) struct Savepoint {
    totals: Totals,
    notices: Vec<u8>,
    recorded: usize,
    deadlines: Option<expiry::Savepoint>,
}

impl Store {
    /// A rollback cannot undo a raise of the cluster version or a fork.
    pub fn save(&mut self) -> Savepoint {
        // Without `..`, so that a new field cannot be forgotten.
        let Self { map, totals, details, version: _, database: _, notices, event: _, recorded } =
            self;
        map.save();
        let deadlines = details.as_mut().map(|details| {
            let Details { since: _, ordered_since: _, deadlines, history } = details;
            history.save();
            deadlines.save()
        });
        let recorded = recorded.as_ref().map_or(0, Vec::len);
        Savepoint { totals: *totals, notices: notices.clone(), recorded, deadlines }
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
        self.totals = saved.totals;
        self.notices = saved.notices;
        if let Some(recorded) = &mut self.recorded {
            recorded.truncate(saved.recorded);
        }
        if let Some((details, deadlines)) = self.details.as_mut().zip(saved.deadlines) {
            details.deadlines.roll_back(deadlines);
            details.history.roll_back();
        }
    }
}
