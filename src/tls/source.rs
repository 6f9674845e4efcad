//! Where certificates come from: PEM files, or the cluster secret of a node.

use std::fmt::Debug;
use std::path::Path;

use rustls::Error;
use rustls::pki_types::{CertificateDer, ServerName};

use super::credentials::{Settings, certificates, name_of, private_key};
use super::error::explain;
use super::trust::KeyChain;

pub(super) trait Source: Debug + Send + Sync {
    /// The trusted CA certificates, and this program's chain and key.
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Option<KeyChain>), String>;

    /// The files that errors name: for the CAs, and for this program's certificate.
    fn paths(&self) -> (&Path, Option<&Path>);

    /// `None` if the certificates are not read from files.
    fn settings(&self) -> Option<&Settings>;

    /// Whether plaintext fallback is allowed.
    fn is_optional(&self) -> bool;

    /// What the certificate of the server at this address has to name.
    fn server_name(&self, address: &str) -> Result<ServerName<'static>, String>;

    /// The function that turns a failed handshake into advice for the operator.
    fn explainer(&self) -> fn(&Error) -> String;
}

impl Source for Settings {
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Option<KeyChain>), String> {
        let own = self.own.as_ref().map(|(certificate, key)| {
            let key = private_key(key)?;
            Ok::<_, String>((certificates(certificate)?, key))
        });
        Ok((certificates(&self.authority)?, own.transpose()?))
    }

    fn paths(&self) -> (&Path, Option<&Path>) {
        (&self.authority, self.own.as_ref().map(|(certificate, _)| &**certificate))
    }

    fn settings(&self) -> Option<&Settings> {
        Some(self)
    }

    fn is_optional(&self) -> bool {
        self.is_optional
    }

    fn server_name(&self, address: &str) -> Result<ServerName<'static>, String> {
        name_of(address)
    }

    fn explainer(&self) -> fn(&Error) -> String {
        explain
    }
}
