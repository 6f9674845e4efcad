//! The retry policy of one call: which server to try next, when, and what its answer means. Pure:
//! time is an argument, and randomness comes from [`Routes`].
//!
//! A round tries each server at most once, without delay: the leader hint of the last refusal, then
//! the last known leader, then the rest of the list. Former members can each cost a timeout, so
//! they are tried only if the member list may be stale: no majority answered in the round, or the
//! call has outlasted an election.
//!
//! Between rounds the call backs off, with jitter, doubling from 5 ms to 100 ms. A redirect
//! therefore costs one request, while a redirect loop or a leaderless cluster is not flooded.
//!
//! At its end, a call must tell whether its request may have been executed. Each attempt sends one
//! *copy* of the request. If after an attempt it is not known whether its copy was executed, the
//! call is *in doubt*, and stays so: a later copy that is certainly not executed says nothing about
//! the earlier one.
//!
//! | end of an attempt | executed? | then |
//! | --- | --- | --- |
//! | not sent | no | the next server |
//! | `NotLeader` | no | the leader that the refusal names, or the next server |
//! | `Busy`, `NoSpace`, `TooManyInFlight` | no | the same server after a pause |
//! | `Invalid` | not this copy | the call ends; if it is in doubt, the next server |
//! | `Denied` by a server | not this copy | the next server; the call ends if all that answer say so |
//! | `Refused`, `Denied` by the store | no copy | the call ends |
//! | no answer, `Unknown`, nonsense | perhaps | the same bytes to the next server |
//! | the server died, perhaps [of this request](super::poison) | perhaps | the call ends |
//! | `NoSession` | not this copy | a new session; if the call is in doubt, it ends |
//! | `AnswerDropped` | perhaps an earlier copy | the call ends |
//! | a reply | yes, once | the call ends |

mod outcome;

use std::collections::BTreeMap;
use std::time::Duration;

use super::poison::PoisonCheck;
use super::routes::Routes;
use crate::client::cause::LEADER_DIED;
use crate::client::error::{AttemptError, EndpointError, Error, denied};
use crate::client::transport::LARGE_REQUEST;
use crate::kv::{Op, Reply};
use crate::raft::Index;
use crate::wire::client::Ask;
use crate::wire::routing::Routing;

/// The backoff after the first round, before jitter. It doubles with each round.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause between two rounds of attempts.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// After this many rounds, a call also tries former members, because its member list may be stale.
/// The rounds take about two seconds, so an ordinary election ends before they do.
const ELECTION_ROUNDS: u32 = 30;

/// The limit for a prolonged call. It exceeds the longest script and the time to apply it.
pub(crate) const LONGEST_CALL: Duration = Duration::from_secs(45);

/// The time allowed for sending, replicating and syncing this many bytes: a second for each MiB.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    match bytes {
        ..=LARGE_REQUEST => Duration::ZERO,
        _ => Duration::from_micros(bytes as u64),
    }
}

/// What executing a request twice would do. Decides whether a call in doubt may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// A second execution does no harm, as for a read. The call is never in doubt.
    Harmless,
    /// A duplicate changes nothing more (a write in a session, a membership change or a setting),
    /// so the call may resend the same bytes.
    Once,
    /// A second execution would act again, as for a leadership transfer. So the call ends as soon
    /// as it is in doubt.
    Single,
}

impl Idempotency {
    /// Classifies an operation in a session. A get changes nothing, so it is never in doubt.
    pub(crate) fn of(op: &Op) -> Self {
        match op {
            Op::Get { .. } => Self::Harmless,
            _ => Self::Once,
        }
    }
}

/// The next step of a call, which [`Call::next`] decides: ask a server, pause, or end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask `server` and wait for its answer, at most for `timeout`. Then report the result to
    /// [`Call::heard`].
    Ask {
        /// The server's index in [`Routes`].
        server: usize,
        /// How long to wait for the answer at most.
        timeout: Duration,
    },
    /// Wait for this time, then call [`Call::next`] again.
    Pause(Duration),
    /// The deadline has passed: the call ends with this error.
    End(Error),
}

/// What the result of an attempt means for the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The call continues with [`Call::next`].
    GoOn,
    /// The request was executed, with this reply. The reply is never
    /// [`NoSession`](Reply::NoSession), [`Refused`](Reply::Refused),
    /// [`AnswerDropped`](Reply::AnswerDropped) or [`TooManyInFlight`](Reply::TooManyInFlight):
    /// those say that this copy was not executed.
    Reply(Reply),
    /// The session is gone, and no copy of the request was executed in it. Open another session,
    /// and continue this call there with a new number.
    Reopen,
    /// The leader has begun to transfer its leadership.
    Transferring,
    /// The membership change is in the leader's log.
    Changed {
        /// The index of the configuration that has the change.
        index: Index,
        /// Whether this copy of the request made it.
        is_new: bool,
    },
    /// The call has failed with this error.
    Failed(Error),
}

/// The retry state of one call. All times count from an origin that the caller chooses.
#[derive(Debug)]
pub struct Call {
    idempotency: Idempotency,
    started: Duration,
    deadline: Duration,
    /// How long the next attempt waits for its answer. Never decreases during the call.
    attempt_timeout: Duration,
    /// [`LONGEST_PAUSE`], or more for a request that is expensive to send.
    longest_pause: Duration,
    /// The time at which the last attempt began.
    asked_at: Duration,
    /// Whether a copy of the request may have been executed without its reply having arrived.
    /// Once true, it stays true.
    doubt: bool,
    /// How many attempts have begun.
    attempts: u64,
    /// How many rounds have ended. Each of them doubles the next pause, up to [`LONGEST_PAUSE`].
    rounds: u32,
    /// The servers that this round has asked: bit `n` for the server with the index `n`. There are
    /// at most [`MAX_SERVERS`](crate::client::MAX_SERVERS), 64.
    asked: u64,
    /// How many members have answered in this round, even with a refusal.
    answered: usize,
    /// The server to try next: the latest leader hint, or a leader that was overloaded.
    hint: Option<usize>,
    /// The round-robin position, modulo the number of servers. `None`: start at [`Routes::turn`].
    rotation: Option<usize>,
    /// The end of the current pause: no attempt begins before this time.
    not_before: Duration,
    /// Whether an overloaded leader refused the last attempt. Selects the error at the deadline.
    overloaded: bool,
    /// The last failure at each server, for the error message.
    failures: BTreeMap<usize, AttemptError>,
    /// Set for a request that could kill a leader.
    poison_check: Option<Box<PoisonCheck>>,
    /// The server whose death has made the call withdraw its request.
    withdrawn_at: Option<usize>,
    /// Whether the first attempt is a read that a follower may answer.
    starts_anywhere: bool,
}

impl Call {
    /// Creates a call that starts at `now` and ends `within` later at the latest. Its first
    /// attempts wait for `attempt_timeout` each.
    pub fn new(
        idempotency: Idempotency,
        now: Duration,
        within: Duration,
        attempt_timeout: Duration,
    ) -> Self {
        Call {
            idempotency,
            started: now,
            deadline: now.saturating_add(within),
            attempt_timeout: attempt_timeout.max(Duration::from_millis(1)),
            longest_pause: LONGEST_PAUSE,
            asked_at: now,
            doubt: false,
            attempts: 0,
            rounds: 0,
            asked: 0,
            answered: 0,
            hint: None,
            rotation: None,
            not_before: Duration::ZERO,
            overloaded: false,
            failures: BTreeMap::new(),
            poison_check: None,
            withdrawn_at: None,
            starts_anywhere: false,
        }
    }

    /// Names the request before its first attempt, so that it is withdrawn if it may have killed a
    /// leader.
    pub(crate) fn arm_poison_check(&mut self, ask: &Ask) {
        if self.attempts == 0 {
            self.poison_check = PoisonCheck::of(ask).map(Box::new);
            // An expensive read goes to the leader. If the read killed the forwarding node, the
            // poison check would die too, and the client would repeat the read on the next node.
            if self.poison_check.is_some() && self.starts_anywhere {
                self.hint = None;
                self.starts_anywhere = false;
            }
        }
    }

    /// Sends the first attempt of a read to this server, which answers even if it is a follower.
    pub fn start_at(&mut self, server: usize) {
        if self.attempts == 0 {
            self.hint = Some(server);
            self.starts_anywhere = true;
        }
    }

    /// The [`known`](crate::wire::client::Request::known) field for the latest attempt.
    pub fn known(&self, routes: &Routes) -> Index {
        if self.is_anywhere() { Routing::AnyNode.encode(routes.known()) } else { routes.known() }
    }

    fn is_anywhere(&self) -> bool {
        self.starts_anywhere && self.attempts == 1
    }

    /// Makes a newly named leader the next server, without a pause. Returns false, and does
    /// nothing, if the call backs off from an overloaded one, or its request may have killed one.
    pub(crate) fn redirect(&mut self, leader: usize) -> bool {
        let is_suspect = self.poison_check.as_deref().is_some_and(PoisonCheck::is_confirming);
        let may_redirect = !self.overloaded && !is_suspect;
        if may_redirect {
            self.hint = Some(leader);
            self.not_before = Duration::ZERO;
            self.asked &= !(1 << leader);
        }
        may_redirect
    }

    /// Whether the call may leave an attempt for a new leader, and after how long it looks for one.
    pub(crate) fn probe_after(&self) -> Option<Duration> {
        (self.idempotency != Idempotency::Single).then(|| self.attempt_timeout / 20)
    }

    pub(crate) fn can_be_in_doubt(&self) -> bool {
        self.idempotency != Idempotency::Harmless
    }

    pub(crate) fn is_backing_off(&self) -> bool {
        self.overloaded
    }

    pub(crate) fn attempt_timeout(&self) -> Duration {
        self.attempt_timeout
    }

    pub(crate) fn started(&self) -> Duration {
        self.started
    }

    /// If the request was withdrawn, the error that says that it was not executed. That holds for a
    /// write only once its session has confirmed it. The call may go on with a harmless request.
    pub(crate) fn withdrawal(&self, routes: &Routes) -> Option<Error> {
        let server = self.withdrawn_at?;
        Some(routes.rejection(server, format!("{LEADER_DIED}, and was not executed")))
    }

    /// The error of a write whose session has confirmed that no copy was executed.
    pub(crate) fn not_executed(&self, now: Duration, routes: &Routes) -> Error {
        self.withdrawal(routes).unwrap_or_else(|| Error::Unavailable {
            asked: self.last_words(routes),
            waited: now.saturating_sub(self.started),
        })
    }

    /// Lets the call take this long in all, even beyond [`LONGEST_CALL`].
    pub(crate) fn last_for(&mut self, total: Duration) {
        self.deadline = self.deadline.max(self.started + total);
    }

    /// Gives attempts time for a request of `bytes`, which waits behind `queued` bytes of others.
    /// Sending it again would only slow down the copy in progress. Its own size takes at most half
    /// of the call's time, which leaves the rest for finding a new leader.
    pub(crate) fn allow_for(&mut self, bytes: usize, queued: usize) {
        let half = (self.deadline - self.started) / 2;
        let longer = self.attempt_timeout.saturating_add(transfer_time(bytes));
        let own = self.attempt_timeout.max(longer.min(half));
        self.attempt_timeout = own.saturating_add(transfer_time(queued));
        self.longest_pause = LONGEST_PAUSE.max(transfer_time(bytes / 4));
    }

    /// Gives each attempt at least the [allowance](crate::util::latency), and the call time for two.
    pub(crate) fn adapt(&mut self, allowance: Duration) {
        self.attempt_timeout = self.attempt_timeout.max(allowance);
        self.prolong(self.started + 2 * allowance);
    }

    /// Moves the deadline to `until`, within [`LONGEST_CALL`]. Never shortens the call.
    pub(crate) fn prolong(&mut self, until: Duration) {
        // A call retries an invalid request only to learn the outcome of an earlier attempt. Do not
        // extend such a call: the client would wait longer while servers repeat the rejection.
        if !self.failures.values().any(|failure| matches!(failure, AttemptError::Invalid(_))) {
            self.deadline = self.deadline.max(until.min(self.started + LONGEST_CALL));
        }
    }

    /// The time at which the call ends at the latest.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Whether a copy of the request may have been executed without its reply having arrived.
    pub fn in_doubt(&self) -> bool {
        self.doubt
    }

    /// How many attempts there have been.
    pub fn attempts(&self) -> u64 {
        self.attempts
    }

    /// Decides the call's next step at the time `now`. To be called at the start, when a pause is
    /// over, and after [`heard`](Self::heard) returned [`AttemptOutcome::GoOn`] or
    /// [`AttemptOutcome::Reopen`].
    pub fn next(&mut self, now: Duration, routes: &mut Routes) -> Next {
        if now >= self.deadline {
            return Next::End(self.give_up(now, routes));
        }

        if now >= self.not_before {
            if let Some(server) = self.choose(routes) {
                self.attempts += 1;
                self.asked_at = now;
                self.asked |= 1 << server;
                self.rotation = Some(server + 1);
                let timeout = self.attempt_timeout.min(self.deadline - now);
                return Next::Ask { server, timeout };
            }

            if let Some(error) = self.denied(routes) {
                return Next::End(error);
            }
            // The round has asked every server. Pause, then begin the next round.
            self.pause(now, routes);
        }

        Next::Pause(self.not_before.min(self.deadline) - now)
    }

    /// Chooses a server that this round has not tried, in the order given in the module comment.
    fn choose(&self, routes: &Routes) -> Option<usize> {
        let first = self.rotation.unwrap_or_else(|| routes.turn());
        let members = routes.in_turn(first).filter(|server| !routes.is_gone(*server));

        let has_majority = self.answered > members.clone().count() / 2;
        let is_untried = |server: &usize| self.asked & (1 << server) == 0;
        let next = self.hint.into_iter().chain(routes.leader()).chain(members).find(is_untried);
        if next.is_some() || has_majority && self.rounds < ELECTION_ROUNDS {
            return next;
        }
        routes.gone_in_turn().find(is_untried)
    }

    /// Ends the round. The jitter keeps clients that were refused together from returning together.
    fn pause(&mut self, now: Duration, routes: &mut Routes) {
        let full = FIRST_PAUSE.saturating_mul(1 << self.rounds.min(16)).min(self.longest_pause);
        let half = (full / 2).as_micros() as u64;
        self.not_before = now + full - Duration::from_micros(routes.random_below(half + 1));

        self.rounds = self.rounds.saturating_add(1);
        self.asked = 0;
        self.answered = 0;
    }

    /// The error if all servers [deny](denied) the request. A call in doubt keeps retrying.
    fn denied(&self, routes: &Routes) -> Option<Error> {
        let failures = (!self.doubt).then(|| self.last_words(routes))?;
        denied(&failures)
    }

    /// The error of a call that ends without an outcome, at its deadline or earlier. If any copy is
    /// in doubt, the error is `Unknown`, even if the last attempt was certainly not executed.
    pub fn give_up(&self, now: Duration, routes: &Routes) -> Error {
        let asked = self.last_words(routes);
        let waited = now.saturating_sub(self.started);
        if self.doubt {
            Error::Unknown { asked, waited }
        } else if self.overloaded && matches!(self.last_refusal(), Some(AttemptError::NoSpace(_))) {
            // The call has retried until now, because a node with space usually takes over within
            // milliseconds.
            Error::NoSpace { asked, waited }
        } else if self.overloaded {
            Error::Refused { asked, waited }
        } else {
            Error::Unavailable { asked, waited }
        }
    }

    /// The last failure at the server to try next, which after a backoff is the overloaded leader.
    fn last_refusal(&self) -> Option<&AttemptError> {
        self.failures.get(&self.hint?)
    }

    /// Whether the last refusal was for a full session.
    pub(crate) fn found_session_full(&self) -> bool {
        matches!(self.last_refusal(), Some(AttemptError::TooManyInFlight))
    }

    /// Returns the last error at each server that was tried, by server index.
    pub fn last_words(&self, routes: &Routes) -> Vec<EndpointError> {
        let endpoint_error = |(server, error): (&usize, &AttemptError)| EndpointError {
            server: routes.address(*server).to_string(),
            word: error.clone(),
        };
        self.failures.iter().map(endpoint_error).collect()
    }
}

#[cfg(test)]
mod tests;
