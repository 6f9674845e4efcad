//! What to do about each reason for which a node gave no status.

use crate::client::cause::no_status::NoStatus;

impl NoStatus {
    /// What the operator can do about the node. `None` for a node that is down: that advice
    /// depends on the state of the cluster.
    pub fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::Down => return None,
            Self::UnknownHost => {
                "check the host name and DNS. The name of a container may exist only while it runs"
            }
            Self::NotAsked => "add its address to --cluster",
            Self::NoAddress => "add its address to --cluster, unless it has been removed",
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
