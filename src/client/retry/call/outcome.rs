//! Decides what the result of an attempt means for its call, by the table in [the parent](super).

use std::time::Duration;

use super::{AttemptOutcome, Call, Idempotency};
use crate::client::cause::{HANDSHAKE_TIMED_OUT, LEADER_DIED, is_before_raise};
use crate::client::error::{AttemptError, Error};
use crate::client::retry::poison::Verdict;
use crate::client::retry::routes::{ClusterIdMismatch, Routes};
use crate::client::transport::{Answered, CallError};
use crate::kv::Reply;
use crate::wire::client::{Answer, NotLeader};

impl Call {
    /// Handles the result of the attempt at `server`, and any member list that came with it.
    pub fn heard(
        &mut self,
        now: Duration,
        server: usize,
        result: Result<impl Into<Answered>, CallError>,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        self.overloaded = false;
        self.answered += usize::from(result.is_ok() && !routes.is_gone(server));

        let result = result.map(|answered| {
            let answered = answered.into();
            let checked = routes.heard(Some(server), &answered);
            (answered.answer, checked)
        });
        match result {
            Ok((answer, Err(ClusterIdMismatch))) => {
                AttemptOutcome::Failed(self.cluster_mismatch(&answer, server, routes))
            }
            Ok((answer, Ok(()))) => self.check_poison(now, server, Ok(answer), routes),
            Err(error) => self.check_poison(now, server, Err(error), routes),
        }
    }

    /// As [`handle_answer`](Self::handle_answer), but keeps a suspect request from other servers.
    fn check_poison(
        &mut self,
        now: Duration,
        server: usize,
        result: Result<Answer, CallError>,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        let Some(mut poison_check) = self.poison_check.take() else {
            return self.handle_answer(now, server, result, routes);
        };

        let verdict = poison_check.judge(self.asked_at, now, server, &result, &routes.known_good);
        let outcome = self.handle_answer(now, server, result, routes);

        match (&outcome, verdict) {
            (AttemptOutcome::Reply(reply), _) => {
                poison_check.replied(reply, &mut routes.known_good)
            }
            (AttemptOutcome::GoOn, Verdict::Confirm) => {
                self.hint = Some(server);
                self.asked &= !(1 << server);
            }
            (AttemptOutcome::GoOn, Verdict::Withdraw) => {
                self.withdrawn_at = Some(server);
                let why = AttemptError::Lost(LEADER_DIED.into());
                self.failures.insert(server, why);
                let error = match self.withdrawal(routes) {
                    Some(error) if !self.doubt => error,
                    _ => self.give_up(now, routes),
                };
                return AttemptOutcome::Failed(error);
            }
            _ => {}
        }

        self.poison_check = Some(poison_check);
        outcome
    }

    fn handle_answer(
        &mut self,
        now: Duration,
        server: usize,
        result: Result<Answer, CallError>,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        if self.is_anywhere() && !matches!(result, Ok(Answer::Reply(_))) {
            routes.reader_failed(now, server);
            if matches!(result, Ok(Answer::Busy)) {
                // Unlike other refusals for overload, this one may be a follower's.
                self.hint = None;
                self.asked &= !(1 << server);
                return self.retry(server, AttemptError::Busy);
            }
        }

        match result {
            // The transport is certain that no server can execute this copy.
            Err(CallError::NotSent(why)) => {
                // A node may be too busy with other handshakes to finish this one in time.
                if why == HANDSHAKE_TIMED_OUT && self.rounds > 0 {
                    self.wait_longer_after_timeout(now);
                }
                self.not_the_leader(server, None, routes);
                // Keep the server's earlier error: this attempt may only have run out of time.
                if now >= self.deadline && self.failures.contains_key(&server) {
                    return AttemptOutcome::GoOn;
                }
                self.retry(server, AttemptError::NotSent(why))
            }
            // The deadline left this read almost no time, so the timeout says nothing about the
            // server. Recording it would hide the server's earlier answer from the final error.
            Err(CallError::Lost(_))
                if !self.can_be_in_doubt()
                    && now >= self.deadline
                    && now.saturating_sub(self.asked_at) < self.attempt_timeout / 2
                    && self.failures.contains_key(&server) =>
            {
                AttemptOutcome::GoOn
            }
            // The request was sent, and the server may have executed it.
            Err(CallError::Lost(why)) => {
                self.unknown_outcome(now, server, AttemptError::Lost(why), routes)
            }
            Ok(Answer::NotLeader(refusal)) => self.follow_hint(server, refusal, routes),
            Ok(Answer::Busy) => self.back_off(now, server, AttemptError::Busy, routes),
            Ok(Answer::NoSpace(why)) => {
                self.back_off(now, server, AttemptError::NoSpace(why), routes)
            }
            Ok(Answer::Invalid(reason)) => self.invalid(server, reason, routes),
            Ok(Answer::Denied(reason)) => {
                self.not_the_leader(server, None, routes);
                self.retry(server, AttemptError::Denied(reason))
            }
            // The server cannot say whether the command was, or will be, committed.
            Ok(Answer::Unknown(cause)) => {
                self.unknown_outcome(now, server, AttemptError::InDoubt(cause), routes)
            }
            Ok(Answer::Reply(bytes)) => match Reply::decode_shared(&bytes) {
                Ok(reply) => self.handle_reply(now, server, reply, routes),
                // A reply means that the command was executed, but this reply cannot be decoded.
                // The session still has the reply, so another attempt may bring it intact.
                Err(error) => {
                    let error = AttemptError::Garbled(error.to_string());
                    self.unknown_outcome(now, server, error, routes)
                }
            },
            Ok(Answer::Transferring) => AttemptOutcome::Transferring,
            // Only a leader sends this answer.
            Ok(Answer::Changed { index, is_new }) => {
                routes.record_leader(server);
                AttemptOutcome::Changed { index, is_new }
            }
            // These answers belong to requests of another kind: the server is faulty, and may have
            // done anything with this request.
            Ok(
                Answer::Status(_)
                | Answer::Snapshot { .. }
                | Answer::Members(_)
                | Answer::Piece { .. },
            ) => {
                let what = "the answer to another kind of request".to_string();
                self.unknown_outcome(now, server, AttemptError::Garbled(what), routes)
            }
        }
    }

    fn retry(&mut self, server: usize, error: AttemptError) -> AttemptOutcome {
        self.failures.insert(server, error);
        AttemptOutcome::GoOn
    }

    /// Records that `server` is not the leader. Without a new hint, the old one is dropped only if
    /// it named this server: the attempt says nothing about the others.
    fn not_the_leader(&mut self, server: usize, hint: Option<usize>, routes: &mut Routes) {
        routes.record_non_leader(server, hint);
        if hint.is_some() || self.hint == Some(server) {
            self.hint = hint;
        }
    }

    /// Follows a leader hint, even to a new address. A server's hint at itself is ignored.
    fn follow_hint(
        &mut self,
        server: usize,
        refusal: NotLeader,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        let hint = refusal
            .leader
            .as_ref()
            .and_then(|(_, address)| routes.learn(address))
            .filter(|hint| *hint != server);
        self.not_the_leader(server, hint, routes);
        self.retry(server, AttemptError::NotLeader(refusal))
    }

    /// Backs off and retries the same server: only a leader refuses for lack of capacity.
    fn back_off(
        &mut self,
        now: Duration,
        server: usize,
        error: AttemptError,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        routes.record_leader(server);
        self.overloaded = true;
        self.hint = Some(server);
        self.pause(now, routes);
        self.retry(server, error)
    }

    /// Handles an attempt with an unknown outcome.
    ///
    /// A server that timed out may only be slow, so later attempts wait twice as long. Otherwise a
    /// slow cluster would receive ever more copies and answer none in time.
    fn unknown_outcome(
        &mut self,
        now: Duration,
        server: usize,
        error: AttemptError,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        self.not_the_leader(server, None, routes);
        self.wait_longer_after_timeout(now);
        self.doubt |= self.can_be_in_doubt();
        self.failures.insert(server, error);

        match self.idempotency {
            Idempotency::Harmless | Idempotency::Once => AttemptOutcome::GoOn,
            Idempotency::Single => AttemptOutcome::Failed(self.give_up(now, routes)),
        }
    }

    fn wait_longer_after_timeout(&mut self, now: Duration) {
        // 80 % of the timeout, because a slow server answers `Unknown` when 90 % of it has passed.
        if now.saturating_sub(self.asked_at) >= self.attempt_timeout.mul_f64(0.8) {
            self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
        }
    }

    /// The server calls the request invalid, so this copy was not executed. If the call is in
    /// doubt, it goes on: an earlier copy may have been executed, and only a reply from the session
    /// can tell.
    fn invalid(&mut self, server: usize, reason: String, routes: &Routes) -> AttemptOutcome {
        if !self.doubt {
            return AttemptOutcome::Failed(routes.rejection(server, reason));
        }
        self.retry(server, AttemptError::Invalid(reason))
    }

    /// Handles a reply of the state machine. Only a leader sends one, unless the call
    /// [allowed](Self::start_at) a follower to.
    fn handle_reply(
        &mut self,
        now: Duration,
        server: usize,
        reply: Reply,
        routes: &mut Routes,
    ) -> AttemptOutcome {
        routes.latency.record(now.saturating_sub(self.asked_at));
        if !self.is_anywhere() {
            routes.record_leader(server);
        }

        match reply {
            Reply::NoSession(session) => {
                self.failures.insert(server, AttemptError::NoSession);
                // The session was the only record of an earlier copy. Now nobody can tell whether
                // that copy was executed, and a copy in a new session could be a second execution.
                if self.doubt {
                    let asked = self.last_words(routes);
                    return AttemptOutcome::Failed(Error::SessionExpired { session, asked });
                }
                // No copy was executed, so the command may get a number in a new session. Pause
                // first: if sessions end as soon as they are opened, because a limit is too low,
                // the call must not open one after the other without delay.
                self.pause(now, routes);
                AttemptOutcome::Reopen
            }
            // The session's bound has passed this number, so the session no longer has the reply.
            // An earlier copy may have been executed.
            Reply::AnswerDropped => {
                self.failures.insert(server, AttemptError::AnswerDropped);
                AttemptOutcome::Failed(Error::Unknown {
                    asked: self.last_words(routes),
                    waited: now.saturating_sub(self.started),
                })
            }
            Reply::TooManyInFlight => {
                self.back_off(now, server, AttemptError::TooManyInFlight, routes)
            }
            // A new cluster raises its cluster version as soon as all nodes are connected.
            Reply::NotYet => self.back_off(now, server, AttemptError::NotYet, routes),
            Reply::Refused(reason) if is_before_raise(&reason) => {
                self.back_off(now, server, AttemptError::NotYet, routes)
            }
            // The session keeps a refusal like any other reply. So the first copy that arrived was
            // refused, and every other copy got that reply again: none was executed.
            Reply::Failed { step, failure } => {
                let reason = format!("step {step}: {failure}; nothing was changed");
                AttemptOutcome::Failed(routes.rejection(server, reason))
            }
            Reply::Refused(reason) => AttemptOutcome::Failed(routes.rejection(server, reason)),
            Reply::Denied(reason) => AttemptOutcome::Failed(Error::Denied {
                server: routes.address(server).to_string(),
                reason,
            }),
            reply => AttemptOutcome::Reply(reply),
        }
    }

    /// The error for an answer from another cluster of the same name. That server has executed this
    /// copy unless it refused it.
    fn cluster_mismatch(&self, answer: &Answer, server: usize, routes: &Routes) -> Error {
        let refused = matches!(
            answer,
            Answer::NotLeader(_) | Answer::Busy | Answer::Invalid(_) | Answer::Denied(_)
        );
        Error::MadeAnew {
            server: routes.address(server).to_string(),
            maybe_executed: self.doubt || !refused && self.can_be_in_doubt(),
        }
    }
}
