//! What the nodes tell each other for the users' [turns](super::turns), which only the leader keeps.
//!
//! A follower reports who reads there. Those users count as active, because their reads wait for
//! the unapplied entries too. While several users are active, the leader announces a limit on the
//! front ends' batches, because a window cannot divide an entry.

use std::time::Duration;

use super::Replica;
use crate::raft::{Envelope, Extension, Message, RoleName};
use crate::users::UserId;
use crate::util::fair_queue::User;

const INTERVAL: Duration = Duration::from_millis(100);
/// A limit ends if the leader does not repeat it for this long.
const LIMIT_LIFETIME: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct TurnReports {
    /// At most two, because the leader only needs to know whether a writer is alone.
    unreported_readers: Vec<UserId>,
    next_report: Duration,
    /// The leader's latest limit, and when it ends.
    batch_limit: Option<(usize, Duration)>,
}

impl<W> Replica<W> {
    pub(super) fn note_reader(&mut self, user: User) {
        let unreported = &mut self.turn_reports.unreported_readers;
        if let Some(user) = user
            && unreported.len() < 2
            && !unreported.contains(&user)
        {
            unreported.push(user);
        }
    }

    /// The most bytes that a front end should gather into one write.
    pub(crate) fn batch_limit(&self) -> Option<usize> {
        if self.raft.role() == RoleName::Leader {
            return self.turns.batch_limit();
        }
        let (bytes, until) = self.turn_reports.batch_limit?;
        (self.turns.now < until).then_some(bytes)
    }

    /// The reports follow heartbeats or their responses, from which they take their envelopes.
    pub(super) fn add_turn_reports(&mut self, messages: &mut Vec<Envelope>) {
        let own = &mut self.turn_reports;
        if own.unreported_readers.is_empty() && !self.turns.is_shared()
            || self.turns.now < own.next_report
            || !self.resources.has_version_11_messages()
        {
            return;
        }

        let mut reports = Vec::new();
        for envelope in &*messages {
            let mut add = |report: Extension, max_version| {
                let message = report.into_message(max_version);
                reports.push(Envelope { message, ..envelope.clone() });
            };
            match envelope.message {
                Message::HeartbeatReply { max_version, .. } => {
                    for user in own.unreported_readers.drain(..) {
                        add(Extension::ReaderReport { user }, max_version);
                    }
                }
                // A read index goes to only one follower, so the others would miss the limit.
                Message::Heartbeat { .. }
                    if Extension::of(&envelope.message).is_none()
                        && let Some(bytes) = self.turns.batch_limit() =>
                {
                    add(Extension::BatchLimit { bytes: bytes as u64 }, 0);
                }
                _ => {}
            }
        }
        if !reports.is_empty() {
            own.next_report = self.turns.now + INTERVAL;
            messages.append(&mut reports);
        }
    }

    /// Returns whether the message is a report.
    pub(super) fn take_turn_report(&mut self, envelope: &Envelope) -> bool {
        match Extension::of(&envelope.message) {
            Some(Extension::ReaderReport { user }) => self.turns.note_active(Some(user)),
            Some(Extension::BatchLimit { bytes }) => {
                let until = self.turns.now + LIMIT_LIFETIME;
                self.turn_reports.batch_limit = Some((bytes as usize, until));
            }
            _ => return false,
        }
        true
    }
}
