//! Server certificate verification, and the expiry of this program's own certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::error::{explain, unusable};

/// A certificate chain and its private key.
pub(super) type KeyChain = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// How long before expiry a warning is logged.
const WARNING: Duration = Duration::from_secs(30 * 24 * 3600);

/// An expiry more than this many seconds away counts as never.
const FAR: u64 = 20 * 365 * 24 * 3600;

/// Verifies a server certificate's chain, validity period and host name.
///
/// This program's own certificate is exempt from the name check: a node dials itself at its listen
/// address, which the certificate need not name.
#[derive(Debug)]
pub(super) struct Trust {
    verifier: Arc<WebPkiServerVerifier>,
    own: Vec<CertificateDer<'static>>,
}

impl Trust {
    pub fn new(
        roots: &Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        own: Option<&[CertificateDer<'static>]>,
    ) -> Result<Self, String> {
        let builder = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        Ok(Self {
            verifier: builder.build().map_err(|error| error.to_string())?,
            own: own.unwrap_or_default().to_vec(),
        })
    }

    /// Checks that peers with the same CA accept this program's certificate. Warns if it expires
    /// soon.
    pub fn check_own(&self, path: &Path) -> Result<(), String> {
        if self.own.is_empty() {
            return Err(unusable(path, &"there is no certificate in it"));
        }
        let now = UnixTime::now().as_secs();
        if let Some(error) = self.fault(now) {
            return Err(unusable(path, &explain(&error)));
        }
        if self.fault(now + WARNING.as_secs()).is_some() {
            log::warn!(
                "the certificate in {} expires within 30 days",
                path.display()
            );
        }
        Ok(())
    }

    /// Why peers would reject this program's certificate at the Unix time `at`.
    fn fault(&self, at: u64) -> Option<Error> {
        let (own, intermediates) = self.own.split_first()?;
        let name = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at));
        let verified = self
            .verifier
            .verify_server_cert(own, intermediates, &name, &[], at);
        verified.err().filter(|error| {
            // A client certificate has no host name and no server usage.
            use CertificateError::{InvalidPurpose, InvalidPurposeContext};
            let Error::InvalidCertificate(why) = error else {
                return true;
            };
            !is_other_name(why) && !matches!(why, InvalidPurpose | InvalidPurposeContext { .. })
        })
    }

    /// The earliest expiry in this program's chain, in Unix seconds; `None` if absent or beyond
    /// [`FAR`].
    pub fn expiry(&self) -> Option<u64> {
        if self.own.is_empty() {
            return None;
        }
        // rustls only reports validity at a given time, so bisect.
        let now = UnixTime::now().as_secs();
        let (mut valid, mut over) = (now, now + FAR);
        self.fault(over)?;
        while valid + 1 < over {
            let middle = valid + (over - valid) / 2;
            match self.fault(middle) {
                None => valid = middle,
                Some(_) => over = middle,
            }
        }
        Some(over)
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self
            .verifier
            .verify_server_cert(shown, intermediates, name, ocsp, now);
        match &verified {
            // The name is checked last, so all other checks have passed.
            Err(Error::InvalidCertificate(why))
                if is_other_name(why) && self.own.first() == Some(shown) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            _ => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

fn is_other_name(why: &CertificateError) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(why, NotValidForName | NotValidForNameContext { .. })
}
