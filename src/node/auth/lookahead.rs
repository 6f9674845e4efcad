//! Confirms logins and tokens while a slow command delays this node or the leader.
//!
//! An ordinary [confirmation](super::confirmation) waits for both state machines, and the client's
//! leases could expire meanwhile. A login concerns only one user, though. So the ticker gets a read
//! index, and looks through the unapplied entries up to that index. If none of them
//! [affects the user](PendingChanges::keeps_login), the applied users decide the login correctly.

use std::time::Duration;

use super::confirmation::Subject;
use crate::machine::StateMachine;
use crate::node::replica::login_index::LoginIndex;
use crate::node::shared::Shared;
use crate::raft::{Entry, Index, Payload};
use crate::users::ConnectionIdentity;
use crate::users::pending::{Decoder, PendingChanges, UserCommand};

/// How long a login waits for the ordinary confirmation alone, which decodes no entries.
const DELAY: Duration = Duration::from_millis(30);

/// The most entries that one tick looks at.
const ENTRIES_PER_TICK: u64 = 4096;

#[derive(Default)]
pub(crate) struct Lookahead {
    /// Covers the entries after `applied`, up to and including `scanned`.
    changes: PendingChanges,
    applied: Index,
    scanned: Index,
    /// The read index that the scan has yet to reach.
    target: Option<LoginIndex>,
}

impl Lookahead {
    pub fn tick<S: StateMachine>(&mut self, shared: &Shared<S>) {
        let overdue = shared.uptime().saturating_sub(DELAY);
        let Some(ticket) = shared.confirmations.ticket_for_logins_before(overdue) else {
            return;
        };
        let Some(decoder) = shared.replica().user_commands() else {
            return;
        };

        if self.target.is_none() {
            self.target = shared.update_and_send(|replica| replica.poll_login_index(ticket));
        }
        if let Some(target) = self.target
            && self.scan(shared, decoder, target.index)
        {
            self.target = None;
            let is_unaffected = |subject: &Subject| self.is_unaffected(shared, subject);
            shared.confirmations.release_logins(target.ticket, is_unaffected);
        }
    }

    /// Looks at further committed entries. Returns whether all up to `target` have been seen.
    fn scan<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        decoder: Decoder,
        target: Index,
    ) -> bool {
        let Some((applied, users)) = shared.known_users.applied_at() else {
            return false;
        };

        // `changes` is relative to the applied users, so the scan starts again when more entries
        // have been applied.
        if applied != self.applied {
            self.changes = PendingChanges::after(users);
            self.applied = applied;
            self.scanned = applied;
        }

        let entries: Vec<Entry> = {
            let replica = shared.replica();
            if replica.is_abandoned() {
                return false;
            }
            let raft = replica.raft();
            let last = target.min(raft.commit()).min(self.scanned + ENTRIES_PER_TICK);
            let unseen = self.scanned + 1..=last;
            unseen.map_while(|index| raft.entry(index).cloned()).collect()
        };

        for entry in entries {
            self.scanned = entry.id.index;
            if let Payload::Command(command) = &entry.payload
                && let Some((sender, command)) = (decoder.0)(command)
            {
                self.changes.note(sender, &command);
                if let UserCommand::AddTokenKey(key) = command {
                    shared.known_users.add_committed_key(entry.id.index, key);
                }
            }
        }
        self.scanned >= target
    }

    fn is_unaffected<S: StateMachine>(&self, shared: &Shared<S>, subject: &Subject) -> bool {
        let users = self.changes.users();
        let who = match subject {
            Subject::Name(name) => return self.changes.keeps_login(name),
            Subject::Identity(who) if who.is_provisional() => {
                shared.known_users.resolve(*who, users)
            }
            Subject::Identity(who) => Some(*who),
        };

        let Some(ConnectionIdentity::User(id)) = who else {
            return false;
        };
        users.get(id).is_some_and(|user| self.changes.keeps_login(&user.name))
    }
}
