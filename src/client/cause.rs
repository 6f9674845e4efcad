//! Recognises the failures that callers handle specially.
//!
//! A node sends a refusal as text, and a client must understand the nodes of other releases. So the
//! text is the contract, and only this module reads it.

#[cfg(feature = "cli")]
pub(crate) mod no_status;

use std::io::ErrorKind;

use super::error::Error;
use crate::kv::refusals::{
    NOT_UPGRADED, OVER_QUOTA, OVER_SHARE, RESPONSE_LOST, UPLOAD_LOST, UPLOADS_FULL, WRONG_TYPE,
};
use crate::users::LOG_IN;
#[cfg(feature = "cli")]
use crate::wire::client::Answer;
use crate::wire::client::DISK_FULL;
use crate::wire::handshake::FULL;

/// The reason for the end of a connection that the server has closed.
pub(crate) const CLOSED: &str = "the server closed the connection";
/// The reason for closing a connection on which nothing arrives.
pub(crate) const SILENT: &str = "the server is silent";
/// The reason for a handshake that cannot be decoded begins with this.
pub(crate) const INCOMPATIBLE: &str = "not a compatible raftkv server";
/// The reason for an attempt that got no answer in time.
pub(crate) const TIMED_OUT: &str = "timed out";
/// The same for a server that has accepted the connection.
pub(crate) const HANDSHAKE_TIMED_OUT: &str = "connected, but the handshake timed out";
/// The reason for an attempt that was stopped.
pub(crate) const CANCELLED: &str = "cancelled";
/// The reason for an attempt that was given up for another leader.
pub(crate) const SUPERSEDED: &str = "gave up, because another node leads";
/// The reason for the other attempts on a connection that may still hold a write that was given up.
pub(crate) const WRITE_DISCARDED: &str = "gave up, because an earlier write got no answer";
/// The reason for refusing a request that is not sent to another leader.
pub(crate) const LEADER_DIED: &str = "the leader died while it had this request. The request may \
    be the cause, so it was not sent to the next leader";

/// Why the cluster refused or denied a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The memory quota is reached, or the disk is full.
    StoreFull,
    /// The user is far beyond its share of the cluster's time.
    OverShare,
    /// The key holds another Redis type.
    WrongType,
    /// The request may have killed a leader, so no part of it may be sent again.
    LeaderDied,
    /// The request was executed, but its replies do not fit into a message.
    ResponseLost,
    /// Other large requests use all the room for uploads.
    UploadsFull,
    /// Earlier parts of a large request are missing.
    UploadLost,
    /// The leader cannot decode the request, which a later release may have added.
    UnknownRequest,
    /// The cluster has users, and the client has not logged in.
    LoginRequired,
}

/// How the reason of each refusal begins.
const REFUSALS: &[(&str, Cause)] = &[
    (OVER_QUOTA, Cause::StoreFull),
    (DISK_FULL, Cause::StoreFull),
    (OVER_SHARE, Cause::OverShare),
    (WRONG_TYPE, Cause::WrongType),
    (LEADER_DIED, Cause::LeaderDied),
    (RESPONSE_LOST, Cause::ResponseLost),
    (UPLOADS_FULL, Cause::UploadsFull),
    (UPLOAD_LOST, Cause::UploadLost),
    // Released nodes send these three, so they stay even if this release changes its words.
    ("this is not a command of the store", Cause::UnknownRequest),
    ("this is not a query of the store", Cause::UnknownRequest),
    ("this is not a Redis request of the store", Cause::UnknownRequest),
];

/// Whether the reason for an unsent request is that nothing listens at the server's address.
pub(crate) fn is_refused(reason: &str) -> bool {
    reason.to_ascii_lowercase().contains("connection refused")
}

/// Whether the store has refused a Redis read only because its cluster version is too low. A leader
/// with a full disk cannot log a higher version, and so refuses instead of holding the read. The
/// client retries, because a node with space may take over.
pub(super) fn is_before_raise(reason: &str) -> bool {
    reason == NOT_UPGRADED
}

/// Names the cause if a node cannot decode an `Ask::Replay`: a node of 0.11.0 knows only an earlier
/// version of the load report.
#[cfg(feature = "cli")]
pub(crate) fn unless_of_another_release(answer: Answer) -> Result<Answer, String> {
    match answer {
        Answer::Invalid(why) if why.starts_with("this node cannot read") => {
            Err("it runs another release".into())
        }
        answer => Ok(answer),
    }
}

impl Error {
    /// The cause of a refusal or denial, if it is one that callers distinguish.
    pub(crate) fn refusal(&self) -> Option<Cause> {
        match self {
            Error::No { reason, .. } => REFUSALS
                .iter()
                .find(|(start, _)| reason.starts_with(start))
                .map(|(_, cause)| *cause),
            Error::Denied { reason, .. } if reason == LOG_IN => Some(Cause::LoginRequired),
            _ => None,
        }
    }

    /// Removes the step number from the refusal of a transaction with one step.
    pub(crate) fn without_step_number(mut self) -> Self {
        if let Error::No { reason, .. } = &mut self
            && let Some(rest) = reason.strip_prefix("step 1: ")
        {
            *reason = rest.into();
        }
        self
    }
}

/// Why an attempt to reach one server failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFailure {
    /// The server's process has closed the connection, or no longer listens.
    Disconnected,
    /// The server has as many clients as it admits.
    TooManyClients,
    /// The server has accepted the connection, but not answered the handshake in time.
    HandshakeTimedOut,
    /// Connecting or the request took too long.
    TimedOut,
}

impl ConnectionFailure {
    /// Classifies a reason that a transport gave, with or without context around it.
    pub(crate) fn of(why: &str) -> Option<Self> {
        let disconnects = [
            ErrorKind::BrokenPipe,
            ErrorKind::ConnectionAborted,
            ErrorKind::ConnectionRefused,
            ErrorKind::ConnectionReset,
        ];
        if why.contains(CLOSED) || disconnects.iter().any(|kind| why.contains(&kind.to_string())) {
            Some(Self::Disconnected)
        } else if why.contains(FULL) {
            Some(Self::TooManyClients)
        } else if why.contains(HANDSHAKE_TIMED_OUT) {
            Some(Self::HandshakeTimedOut)
        } else if why.contains(TIMED_OUT) {
            Some(Self::TimedOut)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::client::transport::frames::describe_error;
    use crate::kv::{Kv, Limits};
    use crate::machine::StateMachine;

    fn refused(reason: &str) -> Error {
        let (server, reason) = ("leader".into(), reason.into());
        Error::No { server, reason }
    }

    #[test]
    fn no_refusal_is_taken_for_another() {
        for (start, cause) in REFUSALS {
            assert_eq!(refused(&format!("{start}: more")).refusal(), Some(*cause));
        }
    }

    #[test]
    fn a_key_that_quotes_a_refusal_is_not_classified() {
        for (start, _) in REFUSALS {
            assert_eq!(refused(&format!("key \"{start}\"")).refusal(), None);
        }
        assert_eq!(refused(LOG_IN).refusal(), None);
    }

    #[test]
    fn the_gate_refuses_an_unknown_command_in_the_released_words() {
        let reason = (Kv::new(Limits::default()).gate())(&[0x7e]).unwrap_err();
        assert_eq!(refused(&reason).refusal(), Some(Cause::UnknownRequest));
    }

    #[test]
    fn connection_failures_are_classified_as_the_transports_word_them() {
        let of = |errno: rustix::io::Errno| {
            ConnectionFailure::of(&describe_error(&io::Error::from(errno)))
        };
        use rustix::io::Errno;
        for errno in [Errno::PIPE, Errno::CONNREFUSED, Errno::CONNRESET] {
            assert_eq!(of(errno), Some(ConnectionFailure::Disconnected), "{errno}");
        }
        assert_eq!(of(Errno::TIMEDOUT), Some(ConnectionFailure::TimedOut));
        assert_eq!(of(Errno::HOSTUNREACH), None);
        let handshake = ConnectionFailure::of(HANDSHAKE_TIMED_OUT);
        assert_eq!(handshake, Some(ConnectionFailure::HandshakeTimedOut));
    }
}
