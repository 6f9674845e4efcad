//! Why a node gave no status, and what to do about each cause.
//!
//! The released error types carry only text, and so do the refusals of nodes. The tests in
//! `tests/processes/diagnosis.rs` provoke the failures on sockets, and notice a changed wording.

use crate::client::cause::ConnectionFailure;

/// The reason for a member that the client has not contacted.
pub(super) const NOT_ASKED: &str = "it was not asked: --cluster does not name it";

/// The reason for a member whose address the nodes do not give.
pub(super) const NO_ADDRESS: &str = "a node that has moved or is joining withholds its address";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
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

/// A part of each reason. The first match counts, so the general ones come last.
const REASONS: &[(&str, Cause)] = &[
    ("denied: ", Cause::LoginDenied),
    (NOT_ASKED, Cause::NotAsked),
    (NO_ADDRESS, Cause::NoAddress),
    ("takes encrypted connections only", Cause::TlsRequired),
    ("it may not use TLS", Cause::TlsUnsupported),
    ("untrusted certificate authority", Cause::UntrustedAuthority),
    ("the certificate is for another name", Cause::WrongName),
    ("the certificate has expired", Cause::OutOfDate),
    ("the certificate is not valid yet", Cause::OutOfDate),
    ("it wants a certificate", Cause::ClientCertificateMissing),
    ("this side's certificate", Cause::ClientCertificateRejected),
    ("this port serves", Cause::OtherPort),
    ("not a compatible raftkv server", Cause::OtherProtocol),
    ("it does not speak TLS", Cause::OtherProtocol),
    ("the cluster's name", Cause::OtherCluster),
    ("the server belongs to cluster", Cause::OtherCluster),
    ("failed to lookup address", Cause::UnknownHost),
    ("the host name has no address", Cause::UnknownHost),
    ("connection refused", Cause::Down),
    ("no answer: timed out", Cause::Silent),
    ("the server is silent", Cause::Silent),
    ("the server refuses", Cause::Rejected),
    ("instead of a status", Cause::Rejected),
    ("certificate", Cause::Rejected),
    ("TLS", Cause::Rejected),
];

impl Cause {
    pub fn of(reason: &str) -> Self {
        // The rest describes an attempt through another node.
        let direct = reason.split_once("; through ").map_or(reason, |it| it.0);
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

    /// `None` for a node that is down: that advice depends on the state of the cluster.
    pub fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::Down => return None,
            Self::UnknownHost => {
                "check the host name and DNS. The name of a container may exist only while it runs"
            }
            Self::NotAsked => "add its address to --cluster",
            Self::NoAddress => {
                "if it belongs with these nodes, start it with their addresses, or restart one of \
                 them with --reach ID=HOST:PORT. If they are copies without it, remove it"
            }
            Self::Silent => {
                "it accepts connections, but is silent: check that the port is a node's, and \
                 whether its process is suspended or its machine overloaded"
            }
            Self::Closed => {
                "it closes connections: check that the port is a node's, the TLS options, any \
                 proxy in between, and the node's log"
            }
            Self::OtherProtocol => "another program listens there: check the host and the port",
            Self::OtherPort => "name the node's main port in --cluster",
            Self::OtherCluster => "check the address and --cluster-name",
            Self::TlsRequired => "pass the CA certificate with --tls-ca",
            Self::TlsUnsupported => {
                "omit --tls-ca if the node has no certificate, or check the port"
            }
            Self::UntrustedAuthority => {
                "pass the CA that signed the node's certificate with --tls-ca. Omit that option if \
                 the nodes use a cluster secret"
            }
            Self::WrongName => {
                "use a host that its certificate names, or issue one for this host (kvcli tls init)"
            }
            Self::OutOfDate => {
                "check the clocks, then renew its certificate (kvcli tls renew DIR) and copy it to \
                 the node, which reloads it"
            }
            Self::ClientCertificateMissing => {
                "pass a client certificate with --tls-cert and --tls-key"
            }
            Self::ClientCertificateRejected => {
                "pass a current certificate from a CA that the node trusts with --tls-cert"
            }
            Self::LoginDenied => {
                "check --user and the password. If other nodes accept them, this one may have \
                 other data: run kvcli doctor with only its address"
            }
            Self::TooManyClients => "log in as an administrator, or close some of its clients",
            Self::Rejected => "correct what the message names; the node's log may say more",
        })
    }
}
