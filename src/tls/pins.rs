//! Pinned certificates, which only the sources of an import may have.
//!
//! Many such servers have a certificate that cannot pass the usual checks: it is its own CA, names
//! no host, or has X.509 version 1. The operator pins such a certificate by putting it into the CA
//! file. The server must then show exactly that certificate, and prove that it has the key.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error};

use super::common_name::elements;
use super::credentials::provider;
#[cfg(feature = "cli")]
use super::{common_name::signed_fields, revocation};

/// What is checked of a pinned certificate. rustls does not parse those of version 1.
#[derive(Debug)]
pub(super) struct Pin {
    pub certificate: CertificateDer<'static>,
    is_revoked: bool,
    not_before: UnixTime,
    not_after: UnixTime,
    /// The `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
}

impl Pin {
    /// The `lists` apply to a pinned certificate too, which may be in the CA file as part of a
    /// chain.
    #[cfg(feature = "cli")]
    pub fn of(certificate: &CertificateDer<'static>, lists: &[revocation::List]) -> Option<Self> {
        let fields = signed_fields(certificate)?;
        let [_serial, _algorithm, _issuer, validity, _subject, key, ..] = &fields[..] else {
            return None;
        };
        let validity = elements(validity)?;
        Some(Self {
            certificate: certificate.clone(),
            is_revoked: revocation::is_revoked(certificate, lists),
            not_before: time(validity.first()?)?,
            not_after: time(validity.get(1)?)?,
            public_key: key.clone(),
        })
    }

    pub fn verify(&self, now: UnixTime) -> Result<ServerCertVerified, Error> {
        if now < self.not_before {
            Err(CertificateError::NotValidYet.into())
        } else if now > self.not_after {
            Err(CertificateError::Expired.into())
        } else if self.is_revoked {
            Err(CertificateError::Revoked.into())
        } else {
            Ok(ServerCertVerified::assertion())
        }
    }

    /// Verifies a TLS 1.2 signature, for which rustls has no function that takes a bare key.
    pub fn verify_tls12(&self, message: &[u8], signed: &DigitallySignedStruct) -> Option<()> {
        let parts = elements(&self.public_key)?;
        let kind = value(parts.first()?)?;
        let bits = value(parts.get(1)?)?;
        // A bit string begins with the number of its unused bits.
        let key = bits.strip_prefix(b"\0")?;

        let mut schemes = provider().signature_verification_algorithms.mapping.iter();
        let (_, algorithms) = schemes.find(|(scheme, _)| *scheme == signed.scheme)?;
        let algorithm =
            algorithms.iter().find(|known| known.public_key_alg_id()[..] == kind[..])?;
        algorithm.verify_signature(key, message, signed.signature()).ok()
    }

    pub fn verify_tls13(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(&self.public_key[..]);
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms)
    }
}

/// A DER element without its tag and length.
fn value(der: &[u8]) -> Option<Vec<u8>> {
    let element = yasna::parse_der(der, |reader| reader.read_tagged_der()).ok()?;
    Some(element.value().to_vec())
}

/// Parses either of the two forms of a certificate's time.
#[cfg(feature = "cli")]
pub(super) fn time(der: &[u8]) -> Option<UnixTime> {
    let time =
        yasna::parse_der(der, |reader| Ok(*reader.read_utctime()?.datetime())).or_else(|_| {
            yasna::parse_der(der, |reader| Ok(*reader.read_generalized_time()?.datetime()))
        });
    let seconds = u64::try_from(time.ok()?.unix_timestamp()).unwrap_or(0);
    Some(UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)))
}
