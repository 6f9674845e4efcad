//! Server certificate verification, and the expiry of this program's own certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::error::{explain, unusable};
use super::revocation::List;

/// A certificate chain and its private key.
pub(super) type KeyChain = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// How long before expiry a warning is logged.
const WARNING: Duration = Duration::from_secs(30 * 24 * 3600);

/// An expiry more than this many seconds away counts as never.
const FAR: u64 = 20 * 365 * 24 * 3600;

/// A name that no certificate has.
static NO_HOST: std::sync::LazyLock<ServerName<'static>> =
    std::sync::LazyLock::new(|| ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into()));

/// Verifies a server certificate's chain, validity period, revocation and host name.
///
/// This program's own certificate is exempt from the name check: a node dials itself at its listen
/// address, which the certificate need not name.
#[derive(Debug)]
pub(super) struct Trust {
    /// Ignores revocations, so that the checks of `own` do not refuse a list that names it.
    verifier: Arc<WebPkiServerVerifier>,
    /// Verifies the servers that this program dials, and its peers.
    revoking: Arc<WebPkiServerVerifier>,
    own: Vec<CertificateDer<'static>>,
    /// The CA certificates that `own` leads to. rustls ignores their dates; most clients do not.
    issuers: Vec<CertificateDer<'static>>,
    #[cfg(feature = "cli")]
    clients: Arc<dyn rustls::server::danger::ClientCertVerifier>,
}

impl Trust {
    pub fn new(
        roots: &Arc<RootCertStore>,
        lists: &[List],
        provider: &Arc<CryptoProvider>,
        own: Option<&[CertificateDer<'static>]>,
    ) -> Result<Self, String> {
        let builder = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let revoking = builder.clone().with_crls(lists.to_vec()).allow_unknown_revocation_status();
        Ok(Self {
            revoking: revoking.build().map_err(|error| error.to_string())?,
            verifier: builder.build().map_err(|error| error.to_string())?,
            own: own.unwrap_or_default().to_vec(),
            issuers: Vec::new(),
            #[cfg(feature = "cli")]
            clients: rustls::server::WebPkiClientVerifier::builder_with_provider(
                roots.clone(),
                provider.clone(),
            )
            .build()
            .map_err(|error| error.to_string())?,
        })
    }

    /// Makes the dates of the issuers among `authorities` count for [`expiry`](Self::expiry).
    pub fn with_issuers(
        mut self,
        mut authorities: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Self {
        let now = UnixTime::now().as_secs();
        authorities.retain(|authority| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates([authority.clone()]);
            let alone = Self::new(&Arc::new(roots), &[], provider, Some(&self.own));
            !self.own.is_empty() && alone.is_ok_and(|alone| alone.fault(now).is_none())
        });
        self.issuers = authorities;
        self
    }

    /// Verifies this program's certificate as peers do: as a server's, for `name` if one is given,
    /// and as a client's.
    #[cfg(feature = "cli")]
    pub fn check_node(&self, name: Option<ServerName<'_>>) -> Result<(), Error> {
        let (own, intermediates) = self.own.split_first().ok_or(Error::NoCertificatesPresented)?;
        let now = UnixTime::now();
        let wanted = name.as_ref().unwrap_or(&*NO_HOST);
        match self.verifier.verify_server_cert(own, intermediates, wanted, &[], now) {
            Err(Error::InvalidCertificate(why)) if name.is_none() && is_other_name(&why) => {}
            Err(other) => return Err(other),
            Ok(_) => {}
        }

        self.clients.verify_client_cert(own, intermediates, now).map(drop)
    }

    /// Whether this program's certificate is for `name`.
    pub fn names(&self, name: &ServerName<'_>) -> bool {
        let own = self.own.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
        own.is_some_and(|own| verify_server_name(&own, name).is_ok())
    }

    /// Whether the own chain, or every CA that signs the chain, has expired at the Unix time `at`.
    fn has_expired(&self, at: u64) -> bool {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(at));
        // rustls has no call that reads a certificate's dates. Verifying a CA certificate as a
        // server's always fails, but reports expiry before any other error.
        let is_expired = |issuer| {
            use CertificateError::{Expired, ExpiredContext};
            let verified = self.verifier.verify_server_cert(issuer, &[], &NO_HOST, &[], time);
            matches!(verified, Err(Error::InvalidCertificate(Expired | ExpiredContext { .. })))
        };
        self.fault(at).is_some() || !self.issuers.is_empty() && self.issuers.iter().all(is_expired)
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
        // The list of an intermediate CA can be verified only with a chain that has that CA.
        let (own, intermediates) = (&self.own[0], &self.own[1..]);
        if let Err(error @ Error::InvalidCertRevocationList(_)) =
            self.revoking.verify_server_cert(own, intermediates, &NO_HOST, &[], UnixTime::now())
        {
            return Err(unusable(path, &explain(&error)));
        }
        if self.has_expired(now + WARNING.as_secs()) {
            log::warn!(
                "the certificate in {} expires within 30 days, or its CA's does",
                path.display()
            );
        }
        Ok(())
    }

    /// Why peers would reject this program's certificate at the Unix time `at`.
    fn fault(&self, at: u64) -> Option<Error> {
        let (own, intermediates) = self.own.split_first()?;
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at));
        let verified = self.verifier.verify_server_cert(own, intermediates, &NO_HOST, &[], at);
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
        let (mut valid, mut expired) = (now, now + FAR);
        if !self.has_expired(expired) {
            return None;
        }

        while valid + 1 < expired {
            let middle = valid + (expired - valid) / 2;
            if self.has_expired(middle) {
                expired = middle;
            } else {
                valid = middle;
            }
        }
        Some(expired)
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
        let verified = self.revoking.verify_server_cert(shown, intermediates, name, ocsp, now);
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
