//! Tells the leader who reads at a follower. Those users count as active in the
//! [turns](super::turns), because their reads wait for the unapplied entries too.

use std::time::Duration;

use super::Replica;
use crate::fair_queue::User;
use crate::raft::{Envelope, Extension, Message};
use crate::users::UserId;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// At most two, because the leader only needs to know whether a writer is alone.
    unreported: Vec<UserId>,
    next_report: Duration,
}

impl<W> Replica<W> {
    pub(super) fn note_reader(&mut self, user: User) {
        let unreported = &mut self.readers.unreported;
        if let Some(user) = user
            && unreported.len() < 2
            && !unreported.contains(&user)
            && self.resources.reports_readers()
        {
            unreported.push(user);
        }
    }

    /// The reports follow a heartbeat response, from which they take their envelope.
    pub(super) fn add_reader_reports(&mut self, messages: &mut Vec<Envelope>) {
        if self.readers.unreported.is_empty() || self.turns.now < self.readers.next_report {
            return;
        }
        let response = messages.iter().find_map(|envelope| match envelope.message {
            Message::HeartbeatReply { max_version, .. } => Some((envelope.clone(), max_version)),
            _ => None,
        });
        if let Some((response, max_version)) = response {
            self.readers.next_report = self.turns.now + REPORT_INTERVAL;
            messages.extend(self.readers.unreported.drain(..).map(|user| Envelope {
                message: Extension::ReaderReport { user }.into_message(max_version),
                ..response.clone()
            }));
        }
    }

    /// Returns whether the message is a report.
    pub(super) fn take_reader_report(&mut self, envelope: &Envelope) -> bool {
        let Some(Extension::ReaderReport { user }) = Extension::of(&envelope.message) else {
            return false;
        };
        self.turns.note_active(Some(user));
        true
    }
}
