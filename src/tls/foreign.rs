//! TLS towards the Redis and etcd servers that `kvcli import` reads.
//!
//! Unlike nodes, these may speak only TLS 1.2, and may have one CA for themselves and another for
//! their clients. Many have a certificate that cannot pass the usual checks: it is its own CA,
//! names no host, or has X.509 version 1. The operator pins such a certificate by putting it into
//! the CA file. The server must then show exactly that certificate, and prove that it has the key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group::SECP384R1;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
};

use super::common_name::{elements, signed_fields};
use super::credentials::{Settings, certificates, name_of, private_key, provider, roots};
use super::error::{explain, unusable};
use super::revocation;
use super::session::Session;
use super::trust::Trust;

/// Reads the files, and starts a session with the server at `host:port`. `protocols` are offered
/// with ALPN.
pub(crate) fn call(
    settings: &Settings,
    address: &str,
    protocols: &[&str],
) -> Result<Session, String> {
    let mut provider = Arc::unwrap_or_clone(provider());
    // In TLS 1.2, a server can use a P-384 certificate only if the client offers that group.
    provider.kx_groups.push(SECP384R1);
    let provider = Arc::new(provider);

    let own = settings.own.as_ref().map(|(chain, key)| certified_key(chain, key, &provider));
    let own = own.transpose()?;
    let pinned = certificates(&settings.authority)?;
    let roots = roots(&pinned, &settings.authority)?;

    let chain = own.as_ref().map(|key| &key.cert[..]);
    let lists = settings.lists()?;
    let trust = Trust::new(&roots, &lists, &provider, chain);
    let verifier = Verifier {
        trust: trust.map_err(|why| unusable(&settings.authority, &why))?,
        pinned,
        lists,
        algorithms: provider.signature_verification_algorithms,
    };

    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(|error| explain(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => config.with_no_client_auth(),
    };

    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(Session::call(Arc::new(config), name_of(address)?)?.explaining(advise))
}

/// The client's certificate and key. Only the server can judge that certificate.
fn certified_key(
    chain: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    // The path may be the key itself, so this error does not quote it.
    std::fs::metadata(key)
        .map_err(|error| format!("cannot use the private key's file: {error}"))?;
    let signer = provider.key_provider.load_private_key(private_key(key)?);
    let signer = signer.map_err(|error| unusable(key, &error))?;
    let own = CertifiedKey::new(certificates(chain)?, signer);

    let certified = own.cert.first().and_then(|certificate| Contents::of(certificate));
    let matches = match (certified, own.key.public_key()) {
        (Some(certified), Some(actual)) => certified.public_key[..] == actual[..],
        _ => true,
    };
    if !matches {
        let why = "the private key does not belong to the certificate";
        return Err(unusable(chain, &why));
    }
    Ok(own)
}

fn advise(error: &Error) -> String {
    use AlertDescription::{HandshakeFailure, ProtocolVersion};
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext, Revoked};
    match error {
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } | Revoked,
        ) => explain(error),
        Error::InvalidCertificate(_) => format!(
            "{}. To trust exactly this server, give its own certificate file as the CA",
            explain(error)
        ),
        Error::PeerIncompatible(_) | Error::AlertReceived(HandshakeFailure | ProtocolVersion) => {
            "the TLS handshake failed. The server may want a client certificate. It must offer TLS \
             1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20, and its key may not be P-521, as that \
             of etcd --auto-tls is"
                .into()
        }
        _ => explain(error),
    }
}

/// What is checked of a pinned certificate. rustls does not parse those of version 1.
struct Contents {
    not_before: UnixTime,
    not_after: UnixTime,
    /// The `SubjectPublicKeyInfo`.
    public_key: Vec<u8>,
}

impl Contents {
    fn of(certificate: &[u8]) -> Option<Self> {
        let fields = signed_fields(certificate)?;
        let [_serial, _algorithm, _issuer, validity, _subject, key, ..] = &fields[..] else {
            return None;
        };
        let validity = elements(validity)?;
        Some(Self {
            not_before: time(validity.first()?)?,
            not_after: time(validity.get(1)?)?,
            public_key: key.clone(),
        })
    }
}

/// A DER element without its tag and length.
fn value(der: &[u8]) -> Option<Vec<u8>> {
    let element = yasna::parse_der(der, |reader| reader.read_tagged_der()).ok()?;
    Some(element.value().to_vec())
}

/// Parses either of the two forms of a certificate's time.
pub(super) fn time(der: &[u8]) -> Option<UnixTime> {
    let time =
        yasna::parse_der(der, |reader| Ok(*reader.read_utctime()?.datetime())).or_else(|_| {
            yasna::parse_der(der, |reader| Ok(*reader.read_generalized_time()?.datetime()))
        });
    let seconds = u64::try_from(time.ok()?.unix_timestamp()).unwrap_or(0);
    Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}

#[derive(Debug)]
struct Verifier {
    /// Verifies every certificate that is not pinned.
    trust: Trust,
    pinned: Vec<CertificateDer<'static>>,
    /// They apply to a pinned certificate too, which may be in the CA file as part of a chain.
    lists: Vec<revocation::List>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn pin(&self, shown: &[u8]) -> Option<Contents> {
        let pinned = self.pinned.iter().find(|certificate| certificate[..] == *shown)?;
        Contents::of(pinned)
    }

    /// Verifies a TLS 1.2 signature, for which rustls has no function that takes a bare key.
    fn verify(&self, pin: &Contents, message: &[u8], signed: &DigitallySignedStruct) -> Option<()> {
        let parts = elements(&pin.public_key)?;
        let kind = value(parts.first()?)?;
        let bits = value(parts.get(1)?)?;
        // A bit string begins with the number of its unused bits.
        let key = bits.strip_prefix(b"\0")?;

        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) = schemes.find(|(scheme, _)| *scheme == signed.scheme)?;
        let mut candidates = algorithms.iter();
        let algorithm =
            candidates.find(|algorithm| algorithm.public_key_alg_id()[..] == kind[..])?;
        algorithm.verify_signature(key, message, signed.signature()).ok()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.pin(shown) {
            None => self.trust.verify_server_cert(shown, intermediates, name, ocsp, now),
            Some(pin) if now < pin.not_before => Err(CertificateError::NotValidYet.into()),
            Some(pin) if now > pin.not_after => Err(CertificateError::Expired.into()),
            Some(_) if revocation::is_revoked(shown, &self.lists) => {
                Err(CertificateError::Revoked.into())
            }
            Some(_) => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(pin) = self.pin(shown) else {
            return self.trust.verify_tls12_signature(message, shown, signed);
        };
        let verified = self.verify(&pin, message, signed);
        verified.ok_or(CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(pin) = self.pin(shown) else {
            return self.trust.verify_tls13_signature(message, shown, signed);
        };
        let key = SubjectPublicKeyInfoDer::from(pin.public_key);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}
