//! Findings about certificates that expire soon.

use super::{Finding, Severity, finding};
use crate::cli::commands::tls::near_expiry;
use crate::tls::Credentials;
use crate::wire::client::Status;

const ADVICE: &str = "renew the certificates of all nodes and clients (kvcli tls renew DIR), and \
                      copy each to its holder";

pub(super) fn of_node(status: &Status) -> Option<Finding> {
    let expiry = near_expiry(status.access.certificate_left_s?)?;
    let what = format!("the certificate of node {} {expiry}", status.id);
    let meaning = "peers and clients reject an expired certificate";
    Some(finding(Severity::Danger, what, meaning, ADVICE))
}

pub(super) fn of_client(tls: &Credentials) -> Option<Finding> {
    let expiry = near_expiry(tls.left_s()?)?;
    let (path, _key) = tls.settings()?.own.as_ref()?;
    let what = format!("the certificate of this client, {}, {expiry}", path.display());
    let meaning = "nodes reject an expired certificate, and those of other clients may be as old";
    Some(finding(Severity::Warning, what, meaning, ADVICE))
}
