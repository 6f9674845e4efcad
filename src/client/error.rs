//! Client errors and their messages.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::cause::Cause;
use crate::kv::{Revision, SessionId};
use crate::wire::client::{NotLeader, UnknownCause};
use crate::wire::handshake::USER_FULL;

/// Why a call failed. [`Error::kind`] tells whether a write may have been executed anyway.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster refuses the request, and would refuse it again, because the request breaks a
    /// limit or is malformed. Not executed.
    #[error("{server} rejected the request: {reason}")]
    No {
        /// The address of the server that refused; "this client" if the client did not send the
        /// request.
        server: String,
        /// Why the request was refused.
        reason: String,
    },
    /// Authentication failed, or the user lacks a permission. Not executed.
    #[error("{server} denied access: {reason}")]
    Denied {
        /// The address of the server.
        server: String,
        /// What is missing.
        reason: String,
    },
    /// The leader was overloaded until the deadline. Not executed.
    #[error(
        "not executed: the cluster was too busy for {} s{}. Try again later, or with fewer \
         requests at a time",
        seconds(waited),
        Asked(asked)
    )]
    Refused {
        /// The servers that were asked, each with the result of the last attempt.
        asked: Vec<EndpointError>,
        /// How long the call was retried.
        waited: Duration,
    },
    /// There is a leader, but its disk was full until the call's deadline, and no other node could
    /// lead. Not executed.
    #[error(
        "not executed: for {} s the leader had no space on its disk{}",
        seconds(waited),
        Asked(asked)
    )]
    NoSpace {
        /// The servers that were asked, each with the result of the last attempt.
        asked: Vec<EndpointError>,
        /// How long the call was retried.
        waited: Duration,
    },
    /// No leader was reachable until the deadline. Not executed.
    #[error(
        "not executed: no leader answered within {} s{}. {}",
        seconds(waited),
        Asked(asked),
        Advice(asked)
    )]
    Unavailable {
        /// The servers that were asked, each with the result of the last attempt.
        asked: Vec<EndpointError>,
        /// How long the call was retried.
        waited: Duration,
    },
    /// The write was sent, and until the deadline no answer said whether it was executed. It may
    /// have been, or may still be, at most once.
    #[error(
        "outcome unknown: the write may or may not be executed, it was not confirmed within \
         {} s{}. It may still take effect, so repeat it only with a condition. {}",
        seconds(waited),
        Asked(asked),
        Advice(asked)
    )]
    Unknown {
        /// The servers that were asked, each with the result of the last attempt.
        asked: Vec<EndpointError>,
        /// How long the call was retried.
        waited: Duration,
    },
    /// The session ended while the outcome of the write was not known. An earlier copy may have
    /// been executed, and the cluster can no longer tell.
    #[error(
        "outcome unknown: session {session} has expired while the write was repeated, so the \
         cluster no longer knows whether it was executed{}. Read the key before you repeat the \
         write",
        Asked(asked)
    )]
    SessionExpired {
        /// The id of the session that has ended.
        session: SessionId,
        /// The servers that were asked, each with the result of the last attempt.
        asked: Vec<EndpointError>,
    },
    /// A call of several requests failed after an earlier one had changed something.
    #[error("{done}: {}", without_verdict(cause))]
    Incomplete {
        /// What was done before the failure.
        done: String,
        /// Why the next request failed.
        cause: Box<Error>,
    },
    /// The call was cancelled, by a [`Canceller`](super::Canceller).
    #[error("cancelled; {}", if *maybe_executed {
        "the write may or may not be executed: repeat it only with a condition"
    } else {
        "not executed"
    })]
    Cancelled {
        /// Whether a write may have been executed before the call was cancelled, or may still be.
        maybe_executed: bool,
    },
    /// Another cluster of the same name answered than the one that has served this client, as after
    /// a restore or a recovery.
    #[error(
        "{server} belongs to another cluster of the same name than this client's: one of the two \
         was restored or recovered, and may lack writes of the other; {}. Stop the nodes of the \
         cluster that was replaced, and start the client again with addresses of the other",
        if *maybe_executed { "outcome unknown" } else { "not executed" }
    )]
    MadeAnew {
        /// The address of the server.
        server: String,
        /// Whether a write may have been executed, in one of the two clusters.
        maybe_executed: bool,
    },
    /// The history that a [`Watcher`](super::Watcher) needs has been compacted, or a watch from
    /// revision 0 has [started late](super::Clerk::watch).
    #[error("{}", match wanted {
        0 => format!(
            "the watch reached the cluster only at revision {first}, and may have missed earlier \
             changes: read the keys again"
        ),
        _ => format!(
            "the changes from revision {wanted} on were compacted, or the cluster was restored; \
             history remains from {first} on: read the keys, and watch from the revision after the \
             one that you have read"
        ),
    })]
    Forgotten {
        /// The requested start revision; 0 after a late start.
        wanted: Revision,
        /// The oldest revision that is still available, or at which the late watch continues.
        first: Revision,
    },
    /// The answer does not fit the request: the server has another version or is faulty. The
    /// request may have been executed.
    #[error(
        "outcome unknown: the answer makes no sense here: {0}. Do client and server have the same \
         version?"
    )]
    BadAnswer(String),
    /// An embedded state has executed the command, but its reply is too large, or cannot be encoded
    /// unchanged. The [`kind`](Self::kind) is [`Kind::Unknown`], so that nobody repeats the command.
    #[error("the command was executed, but its reply {0}")]
    ReplyLost(String),
    /// The list of servers cannot be used. The text says why.
    #[error("{0}")]
    Servers(String),
    /// An environment variable is invalid, or names an unusable file. The text says which one.
    #[error("{0}")]
    Settings(String),
}

/// The classes of [`Error`]s: whether the request was executed, and whether to try again. Programs
/// make their exit codes from these classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Not executed: the cluster refused the request and would refuse it again.
    No,
    /// Not executed; the same request may succeed later.
    Refused,
    /// The outcome is unknown: the write may or may not have been executed, or only in part.
    Unknown,
    /// No leader answered; not executed.
    Unavailable,
    /// Not executed: the Clerk's list of servers cannot be used, or leads to another cluster.
    Usage,
}

impl Error {
    pub(crate) fn bad_answer(answer: &dyn fmt::Debug, to: &str) -> Self {
        Error::BadAnswer(format!("{} to {to}", shortened(answer)))
    }

    /// The error of a call that had `done` something before this failure.
    pub(crate) fn after(self, done: impl Into<String>) -> Self {
        Error::Incomplete { done: done.into(), cause: Box::new(self) }
    }

    /// Whether a write was refused because the store has reached its memory quota or filled its
    /// disk. Deletes still work, and make room.
    pub fn is_store_full(&self) -> bool {
        self.refusal() == Some(Cause::StoreFull)
    }

    /// The class of this error: whether the request was executed, and whether to try again.
    pub fn kind(&self) -> Kind {
        match self {
            Error::No { .. } | Error::Denied { .. } | Error::Forgotten { .. } => Kind::No,
            Error::Refused { .. } | Error::NoSpace { .. } => Kind::Refused,
            Error::Cancelled { maybe_executed: false } => Kind::Refused,
            Error::Unavailable { .. } => Kind::Unavailable,
            Error::Unknown { .. }
            | Error::SessionExpired { .. }
            | Error::Incomplete { .. }
            | Error::BadAnswer(_)
            | Error::ReplyLost(_)
            | Error::Cancelled { maybe_executed: true } => Kind::Unknown,
            Error::MadeAnew { maybe_executed: true, .. } => Kind::Unknown,
            Error::MadeAnew { maybe_executed: false, .. } => Kind::Usage,
            Error::Servers(_) | Error::Settings(_) => Kind::Usage,
        }
    }
}

/// The result of a call's last attempt at one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointError {
    /// The server's address.
    pub server: String,
    /// The result of the last attempt at this server.
    pub word: AttemptError,
}

/// Why one attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptError {
    /// The request did not reach the server. The text says why.
    NotSent(String),
    /// The request was sent, and no answer came. The text says why.
    Lost(String),
    /// The server is not the leader, so it has not appended the command. It may name the leader.
    NotLeader(NotLeader),
    /// The server refused the request, because too many requests were in flight there.
    Busy,
    /// The server leads, and its disk is full. The text says what to do.
    NoSpace(String),
    /// The request needs a higher cluster version: some node may run an older release.
    NotYet,
    /// The session refused the operation, because too many of its operations were unanswered, or
    /// their replies were too large.
    TooManyInFlight,
    /// The server could not tell whether the command was, or will be, committed.
    InDoubt(UnknownCause),
    /// The session does not exist, or no longer exists.
    NoSession,
    /// The session has already dropped the reply to this operation.
    AnswerDropped,
    /// The server calls the request invalid. The text says why.
    Invalid(String),
    /// The server denies the request to this user. The text says why.
    Denied(String),
    /// The server's answer does not fit the request. The text says how.
    Garbled(String),
}

/// The error if all servers that answered denied the request. One denial is not enough: that server
/// may not have applied a new user yet.
pub(super) fn denied(failures: &[EndpointError]) -> Option<Error> {
    let mut denials =
        failures.iter().filter(|last| last.word.is_answer()).map(|last| match &last.word {
            AttemptError::Denied(reason) => {
                Some(Error::Denied { server: last.server.clone(), reason: reason.clone() })
            }
            _ => None,
        });
    let first = denials.next()??;
    denials.all(|denial| denial.is_some()).then_some(first)
}

impl AttemptError {
    /// Whether the server gave any answer to the attempt, even a refusal.
    pub(super) fn is_answer(&self) -> bool {
        !matches!(self, AttemptError::NotSent(_) | AttemptError::Lost(_))
    }
}

impl fmt::Display for EndpointError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.word)
    }
}

impl fmt::Display for AttemptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttemptError::NotSent(why) => write!(f, "not reached ({why})"),
            AttemptError::Lost(why) => write!(f, "no answer ({why})"),
            AttemptError::NotLeader(NotLeader { id, role, term, leader }) => {
                write!(f, "node {id}, {role} in term {term}, ")?;
                match leader {
                    Some((leader, address)) => write!(f, "follows node {leader} at {address}"),
                    None => write!(f, "knows no leader"),
                }
            }
            AttemptError::Busy => write!(f, "busy"),
            AttemptError::NoSpace(why) => write!(f, "{why}"),
            AttemptError::NotYet => {
                write!(f, "needs all nodes to run a newer version")
            }
            AttemptError::TooManyInFlight => {
                write!(f, "too many requests of this client are in flight")
            }
            AttemptError::InDoubt(UnknownCause::LeadershipLost) => {
                write!(f, "lost its leadership meanwhile")
            }
            AttemptError::InDoubt(UnknownCause::Timeout) => {
                write!(f, "leads, but no quorum answered it in time")
            }
            AttemptError::InDoubt(UnknownCause::ShuttingDown) => write!(f, "was shutting down"),
            AttemptError::NoSession => write!(f, "does not know the session"),
            AttemptError::AnswerDropped => write!(f, "no longer has the answer"),
            AttemptError::Invalid(why) => write!(f, "calls the request invalid: {why}"),
            AttemptError::Denied(why) => write!(f, "{why}"),
            AttemptError::Garbled(why) => write!(f, "sent an invalid answer ({why})"),
        }
    }
}

/// Returns the first 200 characters of a value's debug form. An answer may contain megabytes, which
/// must not end up in an error message.
pub(super) fn shortened(value: &dyn fmt::Debug) -> String {
    let mut shown = format!("{value:?}");
    if let Some((end, _)) = shown.char_indices().nth(200) {
        shown.truncate(end);
        shown.push('…');
    }
    shown
}

/// The message of one request's error, without the claim that would be false for the whole call.
fn without_verdict(error: &Error) -> String {
    error.to_string().replace("not executed: ", "").replace("; not executed", "")
}

/// Writes a duration as seconds with one decimal.
fn seconds(waited: &Duration) -> String {
    format!("{:.1}", waited.as_secs_f64())
}

/// Shows the last result at each server as a list in brackets.
struct Asked<'a>(&'a [EndpointError]);

impl fmt::Display for Asked<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, failure) in self.0.iter().enumerate() {
            write!(f, "{}{failure}", if i == 0 { " (" } else { "; " })?;
        }
        if self.0.is_empty() { Ok(()) } else { write!(f, ")") }
    }
}

/// Advice for when no leader was found.
struct Advice<'a>(&'a [EndpointError]);

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.iter().any(|last| last.word.to_string().contains(USER_FULL)) {
            return write!(f, "Close some of this user's connections, or ask for a higher limit");
        }

        // A node may have been asked under two addresses.
        let mut ids = BTreeSet::new();
        let nodes = self.0.iter().filter(|last| match &last.word {
            AttemptError::NotLeader(node) => ids.insert(node.id),
            _ => true,
        });

        let answers: Vec<bool> = nodes.map(|last| last.word.is_answer()).collect();
        let asked = answers.len();
        let answered = answers.iter().filter(|is_answer| **is_answer).count();
        // Pre-votes do not raise the term, so it stays 0 until all initial members have met.
        let is_new = self.0.iter().all(|last| match &last.word {
            AttemptError::NotLeader(node) => node.term == 0,
            other => !other.is_answer(),
        });
        const OTHER_CAUSES: &str = "election may be in progress, or the nodes may not reach each \
                                    other or have lost their data";
        match (asked, answered) {
            (0, _) => write!(f, "Other calls of this client were still waiting for the cluster"),
            (_, 0) => write!(
                f,
                "None of {asked} servers answers: check the addresses, the TLS options and whether \
                 the nodes run"
            ),
            _ if answered * 2 <= asked => write!(
                f,
                "{answered} of {asked} servers answer, which is not a majority: start the others"
            ),
            _ if is_new => write!(
                f,
                "{answered} of {asked} servers answer, and none has had a leader yet. A new \
                 cluster needs all its initial members: kvcli status shows which are missing"
            ),
            // Restored nodes begin in a later term, so they answer as in an election.
            _ if answered < asked => write!(
                f,
                "{answered} of {asked} servers answer: start the others, and run kvcli doctor. A \
                 restored cluster needs all its initial members. Otherwise an {OTHER_CAUSES}"
            ),
            _ => write!(
                f,
                "{answered} of {asked} servers answer: run kvcli doctor. An {OTHER_CAUSES}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::RoleName;

    #[test]
    fn the_advice_without_a_leader_depends_on_how_many_nodes_answer_and_on_their_terms() {
        let node = |id, term| {
            AttemptError::NotLeader(NotLeader { id, role: RoleName::Follower, term, leader: None })
        };
        let down = || AttemptError::NotSent("connection refused".into());
        for (words, expected) in [
            (vec![], "Other calls"),
            (vec![down(), down()], "None of 2 servers"),
            (vec![node(1, 1), AttemptError::NotSent(USER_FULL.into())], "Close some"),
            (vec![node(1, 0), down(), down()], "1 of 3 servers answer, which is not a majority"),
            (vec![node(1, 0), down()], "1 of 2 servers answer, which is not a majority"),
            (vec![node(1, 0), node(1, 0), down()], "1 of 2 servers answer, which is not"),
            (vec![node(1, 0), node(2, 0), down()], "2 of 3 servers answer, and none has had"),
            (vec![node(1, 0), node(2, 0)], "2 of 2 servers answer, and none has had"),
            (vec![node(1, 0), node(2, 1), down()], "2 of 3 servers answer: start the others"),
            (vec![node(1, 0), node(2, 1)], "2 of 2 servers answer: run kvcli doctor"),
            (vec![node(1, 0), AttemptError::Busy], "2 of 2 servers answer: run kvcli doctor"),
        ] {
            let asked = words.into_iter().map(|word| EndpointError { server: "a:1".into(), word });
            let advice = Advice(&Vec::from_iter(asked)).to_string();
            assert!(advice.starts_with(expected), "{expected}: {advice}");
        }
    }

    #[test]
    fn an_error_after_a_change_never_says_that_the_call_was_not_executed() {
        for error in [
            Error::Unavailable { asked: Vec::new(), waited: Duration::ZERO },
            Error::Cancelled { maybe_executed: false },
            Error::No { server: "a:1".into(), reason: "too large".into() },
        ] {
            assert_ne!(error.kind(), Kind::Unknown, "{error}");
            let error = error.after("1 key was deleted");
            let text = error.to_string();
            assert_eq!(error.kind(), Kind::Unknown, "{text}");
            assert!(text.starts_with("1 key was deleted: "), "{text}");
            assert!(!text.contains("not executed"), "{text}");
        }
    }
}
