//! The duplicate table (paper section 8, thesis 6.3): each client's session keeps its replies by
//! sequence number.
//!
//! The state machine calls [`Sessions::execute_once`] for each logged command that has a session
//! and a number. The table has no lock of its own: it is replicated state under the machine lock,
//! and snapshots include it. Such a command runs at most once. Its retry gets the saved reply on
//! any replica, or a refusal once the client has reported that it no longer waits for that reply.
//! Only a lease renewal, which is safe to repeat, also runs if its session is full or gone.
//!
//! The memory for sessions must be bounded, so a session ends in one of these ways:
//! - Its client closes it, or the cluster is restored or recovered.
//! - No command uses it for longer than `session_ttl_ms` of cluster time: it *expires*.
//! - There are `max_sessions` and one more is opened, or all of them together keep more replies
//!   than `max_reply_bytes` or the quota allows. The least recently used session is removed first.
//!   Refusing new sessions instead would let clients that were killed, and left their sessions
//!   behind, lock out everybody else.
//!
//! # An expired session is removed from memory later
//! Whether a session has expired is decided by comparing its last use with the current cluster
//! time. It is removed from memory later, because each command removes at most `CLEARED_AT_ONCE`
//! expired sessions: to remove 65,536 sessions in one command would delay the thread that executes
//! it, which may be the thread that answers heartbeats.
//!
//! Replicas differ in which expired sessions they still have in memory: a replica that started from
//! a snapshot has none. The state must not depend on that, so an expired session counts as gone:
//! - No command finds it.
//! - No snapshot and no digest contains it.
//! - The bounds on all sessions never remove a live session on account of an expired one: every
//!   expired session was last used before every live one, so it is removed first.

pub(crate) mod session;

use std::sync::Arc;

use imbl::OrdMap;

use crate::kv::SessionSeq;
use crate::kv::api::command::{Reply, SessionId};
use crate::kv::data::digest::Digest;
use crate::kv::policy::limits::Limits;
use crate::kv::sessions::session::{Admission, ReplyUsage, SessionState};
use crate::machine::At;
use crate::users::Principal;

/// How many entries of `by_use` one command removes or corrects at most. It is more than one
/// because each command may also open a session: if each command removed only one session, the
/// number of sessions would never fall.
const CLEARED_AT_ONCE: usize = 16;

#[derive(Clone, Default)]
pub(crate) struct Sessions {
    /// All sessions in memory, expired ones included. Each is in an `Arc`: while a snapshot shares
    /// the map, changing a session copies only that session, and not all sessions in the same node
    /// of the map.
    by_id: OrdMap<SessionId, Arc<SessionState>>,
    /// The sessions of `by_id`, in the order in which they expire. The key is the revision of a
    /// command that used the session, [`SessionState::listed`]: the last such command, or an
    /// earlier one.
    ///
    /// A command that uses a session does not move the session's entry in this map, because that
    /// would cost every command two changes of the map. The entry is moved when it has become the
    /// first one (`relist`).
    ///
    /// Each command uses at most one session, so no two sessions have the same key. Cluster time
    /// never goes back along the log, so the order of indexes is the order of times.
    by_use: OrdMap<u64, SessionId>,
    /// How many replies the sessions in `by_id` keep together, and how many bytes; expired sessions
    /// included.
    kept: ReplyUsage,
    /// How many repeated operations were answered with their first reply, since the cluster began.
    duplicates: u64,
}

impl Sessions {
    /// How many sessions are in memory, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether the principal has a session with this id that has not expired.
    fn is_open(&self, now_ms: u64, principal: Principal, id: SessionId, limits: &Limits) -> bool {
        let session = self.by_id.get(&id);
        session.is_some_and(|session| {
            let is_over = is_over(session.last_used, now_ms, limits.session_ttl_ms);
            !is_over && session.owner == principal.owner()
        })
    }

    /// How many replies all sessions in memory keep, and how many bytes; expired sessions included.
    pub fn kept(&self) -> ReplyUsage {
        self.kept
    }

    /// How many repeated operations were answered from a session instead of executed, since the
    /// cluster began.
    pub fn duplicates(&self) -> u64 {
        self.duplicates
    }

    /// Removes a few of the expired sessions from memory. Called before every command is applied.
    pub fn purge_expired(&mut self, now_ms: u64, limits: &Limits) {
        let is_over = |used: At| is_over(used, now_ms, limits.session_ttl_ms);
        for _ in 0..CLEARED_AT_ONCE {
            let Some(id) = self.first_listed() else {
                return;
            };
            let session = &self.by_id[&id];
            // The first entry of `by_use` has the earliest listed use of all sessions, and no
            // session's last use is before its listed use. So if the time since this listed use is
            // within the limit, no session has expired.
            if !is_over(session.listed) {
                return;
            }
            if is_over(session.last_used) { self.remove(id) } else { self.relist(id) }
        }
    }

    /// Opens a session, whose id is the command's revision. If there are `max_sessions` already,
    /// the least recently used session is removed first, so opening a session never fails.
    pub fn open(&mut self, at: At, principal: Principal, limits: &Limits) -> Reply {
        while self.len() >= limits.max_sessions {
            self.remove_oldest();
        }
        let session = SessionState::new(at, principal.owner());
        self.by_id.insert(at.index, Arc::new(session));
        self.by_use.insert(at.index, at.index);
        Reply::Opened(at.index)
    }

    /// Marks a session as used, and drops its replies to numbers below `lowest_unanswered`.
    pub fn keep_alive(
        &mut self,
        at: At,
        principal: Principal,
        id: SessionId,
        lowest_unanswered: u64,
        limits: &Limits,
    ) -> Reply {
        self.with_session(at, principal, id, limits, |session| {
            session.forget_below(lowest_unanswered);
            Reply::Done
        })
    }

    /// Ends a session because its client asks for it.
    pub fn close(&mut self, at: At, principal: Principal, id: SessionId, limits: &Limits) -> Reply {
        // An expired session gets the same reply as a missing one: some replicas have already
        // removed it from memory, and all replicas must reply alike.
        if self.is_open(at.time_ms, principal, id, limits) {
            self.remove(id);
            Reply::Done
        } else {
            Reply::NoSession(id)
        }
    }

    /// Answers an operation of a session: with the reply that it got before, with a refusal, or
    /// by calling `execute` and keeping the reply. [`SessionState::admit`] allows that call once
    /// for each number.
    pub fn execute_once(
        &mut self,
        at: At,
        principal: Principal,
        numbers: SessionSeq,
        limits: &Limits,
        execute: impl FnOnce() -> Reply,
    ) -> Reply {
        let SessionSeq { session: id, seq, lowest_unanswered } = numbers;
        let mut duplicate = false;
        let reply = self.with_session(at, principal, id, limits, |session| {
            // Drop the replies that the client no longer waits for before `admit` checks whether
            // the kept replies leave room.
            session.forget_below(lowest_unanswered);
            match session.admit(seq, limits) {
                Admission::Repeated(reply) => {
                    duplicate = true;
                    reply
                }
                Admission::Refused(reply) => reply,
                Admission::Execute => {
                    // The operation takes effect and its reply is kept within one command, so no
                    // other command can see one without the other.
                    let reply = execute();
                    session.keep(seq, reply.clone());
                    reply
                }
            }
        });

        self.duplicates += u64::from(duplicate);
        self.limit_replies(limits.max_reply_bytes);
        reply
    }

    /// Whether [`execute_once`](Self::execute_once) would execute the operation.
    pub fn would_execute(
        &self,
        now_ms: u64,
        principal: Principal,
        numbers: SessionSeq,
        limits: &Limits,
    ) -> bool {
        self.is_open(now_ms, principal, numbers.session, limits)
            && self.by_id[&numbers.session].would_execute(numbers, limits)
    }

    /// Returns whether a session would execute, repeat or refuse an operation, without changing
    /// the session. Early renewals ask first, so that they never execute a duplicate.
    pub fn admission(
        &self,
        now_ms: u64,
        principal: Principal,
        numbers: SessionSeq,
        limits: &Limits,
    ) -> Admission {
        if self.is_open(now_ms, principal, numbers.session, limits) {
            self.by_id[&numbers.session].admit(numbers.seq, limits)
        } else {
            Admission::Refused(Reply::NoSession(numbers.session))
        }
    }

    /// Removes the least recently used sessions until the rest keep at most `bytes` of replies. The
    /// last one stays: a client must not lose its session because of replies that it waits for.
    pub fn limit_replies(&mut self, bytes: u64) {
        while self.kept.bytes > bytes && self.len() > 1 {
            self.remove_oldest();
        }
    }

    /// The sessions that have not expired, in ascending order of their ids.
    pub fn live(
        &self,
        now_ms: u64,
        ttl_ms: u64,
    ) -> impl Iterator<Item = (SessionId, &SessionState)> {
        let all = self.by_id.iter().map(|(id, session)| (*id, &**session));
        all.filter(move |(_, session)| !is_over(session.last_used, now_ms, ttl_ms))
    }

    /// Creates an empty set of sessions with the count of duplicates that a snapshot holds.
    /// [`restore`](Self::restore) adds the sessions.
    pub fn with_duplicates(duplicates: u64) -> Self {
        Self { duplicates, ..Self::default() }
    }

    /// Adds a session from a snapshot of the state at `last`, the last command applied. The
    /// sessions must come in ascending order of their ids.
    ///
    /// # Errors
    /// If no sequence of commands leads to this session: a damaged or forged snapshot must not
    /// break the invariants that the rest of this file relies on.
    pub fn restore(
        &mut self,
        id: SessionId,
        session: SessionState,
        last: At,
        limits: &Limits,
    ) -> Result<(), String> {
        let used = session.last_used;
        if id == 0 || self.by_id.get_max().is_some_and(|(last, _)| id <= *last) {
            return Err(format!("its id, {id}, does not follow the one before it"));
        }
        if used.index < id || used.index > last.index || used.time_ms > last.time_ms {
            return Err("it was used before it was opened, or after the last command".into());
        }
        if is_over(used, last.time_ms, limits.session_ttl_ms) {
            return Err("it has expired".into());
        }
        if self.len() >= limits.max_sessions {
            return Err(format!("the limit is {} (max_sessions)", limits.max_sessions));
        }

        self.kept += session.kept();
        self.by_id.insert(id, Arc::new(session));
        match self.by_use.insert(used.index, id) {
            None => Ok(()),
            Some(other) => Err(format!("session {other} was last used by the same command")),
        }
    }

    /// Called when all sessions of a snapshot are restored. Checks that in the order of their last
    /// uses cluster time does not go back, and that the sessions together keep no more than
    /// `max_reply_bytes`, unless one session keeps all replies.
    pub fn check_restored(&self, limits: &Limits) -> Result<(), String> {
        let times = self.by_use.values().map(|id| self.by_id[id].last_used.time_ms);
        if !times.is_sorted() {
            return Err("time goes back from one use of a session to the next".into());
        }

        // The last session stays whatever it keeps (`limit_replies`). Others may be opened beside
        // it, and have no replies until the next operation enforces the limit again.
        let with_replies = self.by_id.values().filter(|session| session.kept().replies > 0);
        if self.kept.bytes > limits.max_reply_bytes && with_replies.count() > 1 {
            return Err(format!(
                "the sessions keep {} bytes of replies; the limit is {} (max_reply_bytes)",
                self.kept.bytes, limits.max_reply_bytes
            ));
        }
        Ok(())
    }

    /// Adds the sessions that have not expired to a digest. Expired sessions are left out, because
    /// replicas differ in which of these are still in memory.
    pub fn digest(&self, now_ms: u64, ttl_ms: u64, digest: &mut Digest) {
        digest.number(self.duplicates);
        digest.number(self.live(now_ms, ttl_ms).count() as u64);
        for (id, session) in self.live(now_ms, ttl_ms) {
            digest.number(id);
            session.digest(digest);
        }
    }

    /// Finds a live session, marks it as used, calls `act` with it, and corrects `kept` by what
    /// `act` has changed. If the session is missing or has expired, answers `NoSession` without
    /// calling `act`, so that the command changes nothing.
    ///
    /// The session of another user counts as missing. Otherwise a user could repeat the commands of
    /// others, whose numbers are easily guessed, and get the answers to them.
    fn with_session(
        &mut self,
        at: At,
        principal: Principal,
        id: SessionId,
        limits: &Limits,
        act: impl FnOnce(&mut SessionState) -> Reply,
    ) -> Reply {
        let Some(session) = self.by_id.get_mut(&id) else {
            return Reply::NoSession(id);
        };
        let is_over = is_over(session.last_used, at.time_ms, limits.session_ttl_ms);
        if is_over || session.owner != principal.owner() {
            return Reply::NoSession(id);
        }

        let session = Arc::make_mut(session);
        session.last_used = at;
        self.kept -= session.kept();
        let reply = act(session);
        self.kept += session.kept();
        reply
    }

    /// The first session in the order of expiry, which has the earliest listed use. It may have
    /// been used again since then.
    fn first_listed(&self) -> Option<SessionId> {
        self.by_use.get_min().map(|(_, id)| *id)
    }

    /// Moves a session's entry in `by_use` to its last use.
    fn relist(&mut self, id: SessionId) {
        if let Some(session) = self.by_id.get_mut(&id) {
            let session = Arc::make_mut(session);
            self.by_use.remove(&session.listed.index);
            session.listed = session.last_used;
            self.by_use.insert(session.listed.index, id);
        }
    }

    /// Removes the least recently used session. Each pass of the loop corrects one entry of
    /// `by_use`, and no entry twice, so the loop ends after at most one pass for each session.
    fn remove_oldest(&mut self) {
        while let Some(id) = self.first_listed() {
            let session = &self.by_id[&id];
            if session.listed == session.last_used {
                return self.remove(id);
            }
            self.relist(id);
        }
    }

    fn remove(&mut self, id: SessionId) {
        if let Some(session) = self.by_id.remove(&id) {
            self.by_use.remove(&session.listed.index);
            self.kept -= session.kept();
        }
    }
}

/// Whether a session whose last use was at `used` has expired at `now_ms`, both in cluster time.
/// Once true it stays true: no command can use an expired session, and the limit is fixed.
fn is_over(used: At, now_ms: u64, ttl_ms: u64) -> bool {
    now_ms - used.time_ms > ttl_ms
}

#[cfg(test)]
mod tests;
