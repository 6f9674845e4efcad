//! Recognises why a node gave no status.
//!
//! The tests in `tests/processes/diagnosis.rs` provoke the failures on sockets, and notice if a
//! text without a constant changes.

use super::{ConnectionFailure, INCOMPATIBLE, SILENT};
use crate::tls;
use crate::util::dial;

/// The reason for a member that the client has not contacted.
pub(crate) const NOT_ASKED: &str = "it was not asked: --cluster does not name it";

/// The reason for a member whose address the nodes do not give.
pub(crate) const NO_ADDRESS: &str = "the nodes that answer have no address for it";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoStatus {
    /// Nothing accepts connections at the address.
    Down,
    UnknownHost,
    NotAsked,
    NoAddress,
    /// The connection is accepted, and nothing arrives.
    Silent,
    /// The connection is accepted, and closed without a reason.
    Closed,
    OtherProtocol,
    /// The port is a node's, for HTTP or metrics.
    OtherPort,
    OtherCluster,
    TlsRequired,
    TlsUnsupported,
    UntrustedAuthority,
    WrongName,
    /// The node's certificate has expired, or is not valid yet.
    OutOfDate,
    ClientCertificateMissing,
    ClientCertificateRejected,
    LoginDenied,
    TooManyClients,
    /// Another refusal or TLS error, which only a running server causes.
    Rejected,
}

/// A part of each reason. The first match counts, so the general ones come last. Texts that
/// nodes send are literals, because released nodes keep sending them if this release changes them.
const REASONS: &[(&str, NoStatus)] = &[
    ("denied: ", NoStatus::LoginDenied),
    (NOT_ASKED, NoStatus::NotAsked),
    (NO_ADDRESS, NoStatus::NoAddress),
    ("takes encrypted connections only", NoStatus::TlsRequired),
    (tls::HUNG_UP, NoStatus::TlsUnsupported),
    (tls::error::UNTRUSTED, NoStatus::UntrustedAuthority),
    (tls::error::WRONG_NAME, NoStatus::WrongName),
    (tls::error::EXPIRED, NoStatus::OutOfDate),
    (tls::error::NOT_VALID_YET, NoStatus::OutOfDate),
    (tls::error::CERTIFICATE_REQUIRED, NoStatus::ClientCertificateMissing),
    (tls::error::OWN_CERTIFICATE, NoStatus::ClientCertificateRejected),
    ("this port serves", NoStatus::OtherPort),
    (INCOMPATIBLE, NoStatus::OtherProtocol),
    (tls::error::NOT_TLS, NoStatus::OtherProtocol),
    ("the cluster's name", NoStatus::OtherCluster),
    ("the server belongs to cluster", NoStatus::OtherCluster),
    ("failed to lookup address", NoStatus::UnknownHost),
    (dial::NO_ADDRESS, NoStatus::UnknownHost),
    ("connection refused", NoStatus::Down),
    ("no answer: timed out", NoStatus::Silent),
    (SILENT, NoStatus::Silent),
    ("the server refuses", NoStatus::Rejected),
    ("instead of a status", NoStatus::Rejected),
    ("certificate", NoStatus::Rejected),
    ("TLS", NoStatus::Rejected),
];

impl NoStatus {
    pub fn of(reason: &str) -> Self {
        // The rest describes an attempt through another node.
        let direct = reason.split_once("; through ").map_or(reason, |parts| parts.0);
        let named = REASONS.iter().find(|(part, _)| direct.contains(part));
        match (ConnectionFailure::of(direct), named) {
            (Some(ConnectionFailure::TooManyClients), _) => Self::TooManyClients,
            (_, Some((_, cause))) => *cause,
            (Some(ConnectionFailure::HandshakeTimedOut), None) => Self::Silent,
            (Some(ConnectionFailure::Disconnected), None) => Self::Closed,
            (Some(ConnectionFailure::TimedOut) | None, None) => Self::Down,
        }
    }

    /// Whether a server has responded. The failure then says nothing about the cluster's health.
    pub fn has_responded(self) -> bool {
        !matches!(
            self,
            Self::Down
                | Self::UnknownHost
                | Self::NotAsked
                | Self::NoAddress
                | Self::Silent
                | Self::Closed
        )
    }
}
