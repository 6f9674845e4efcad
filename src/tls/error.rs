//! Turns TLS errors into messages for operators.

use crate::util::plural::counted;
use std::fmt;
use std::path::Path;

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::credentials::provider;

// `client::cause` recognises a failure by these parts of its message.
pub(crate) const UNTRUSTED: &str = "untrusted certificate authority";
pub(crate) const WRONG_NAME: &str = "the certificate is for another name";
pub(crate) const EXPIRED: &str = "the certificate has expired";
pub(crate) const NOT_VALID_YET: &str = "the certificate is not valid yet";
pub(crate) const CERTIFICATE_REQUIRED: &str = "it wants a certificate";
pub(crate) const OWN_CERTIFICATE: &str = "this side's certificate";
pub(crate) const NOT_TLS: &str = "it does not speak TLS";

/// The keys that the provider supports.
const KEY_TYPES: &str = "P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits";

pub(super) fn unusable(path: &Path, why: &dyn fmt::Display) -> String {
    format!("cannot use {}: {why}", path.display())
}

/// Explains a TLS error to the operator.
pub(super) fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(why) => certificate(why),
        Error::InvalidCertRevocationList(why) => {
            format!("the revocation list of the certificate's CA is invalid ({why:?}): replace it")
        }
        Error::NoCertificatesPresented => "it shows no certificate, and needs one".into(),
        Error::AlertReceived(alert) => refusal(*alert),
        Error::InvalidMessage(_) => NOT_TLS.into(),
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOfferedOrEnabled,
        ) => format!("{NOT_TLS} 1.3; for TLS 1.2, set --tls-min-version 1.2"),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "it offers no cipher suite that this side supports".into()
        }
        Error::PeerIncompatible(_) => format!("{NOT_TLS} 1.3"),
        error => format!("TLS: {error}"),
    }
}

fn certificate(why: &CertificateError) -> String {
    use CertificateError::*;
    match why {
        Revoked => "the certificate is revoked".into(),
        Expired => EXPIRED.into(),
        ExpiredContext { time, not_after } => {
            let days = time.as_secs().saturating_sub(not_after.as_secs()) / 86_400;
            format!("{EXPIRED}, {} ago", counted(days, "day", "days"))
        }
        NotValidYet | NotValidYetContext { .. } => {
            format!("{NOT_VALID_YET}: do the clocks agree?")
        }
        why if is_of_another_authority(why) => {
            format!("the certificate is signed by an {UNTRUSTED}")
        }
        NotValidForNameContext { expected, presented } => {
            let named: Vec<_> = presented.iter().map(|name| named(name)).collect();
            let named = if named.is_empty() { "no host".to_string() } else { named.join(", ") };
            let expected = expected.to_str();
            format!("{WRONG_NAME}: it names {named}, and not {expected}")
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "the certificate has the wrong key usage: a node needs serverAuth and clientAuth".into()
        }
        UnsupportedSignatureAlgorithmContext { .. } => format!(
            "the certificate's chain has an unsupported signature, such as ECDSA with SHA-512: \
             sign with SHA-256 or SHA-384, and a CA key that is {KEY_TYPES}"
        ),
        UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "the certificate's CA has an unsupported key, such as P-521: use a CA whose key is \
             {KEY_TYPES}"
        ),
        Other(why) => broken_rule(&why.to_string()),
        why => format!("the certificate cannot be used: {why}"),
    }
}

/// Explains an error of webpki. rustls does not export that type, so only its name is known.
fn broken_rule(name: &str) -> String {
    let explanation = match name {
        "UnsupportedCertVersion" => {
            "the certificate is of X.509 version 1: issue it again with a subjectAltName \
             extension (openssl x509 -extfile), which makes it version 3"
        }
        "CaUsedAsEndEntity" => {
            "the certificate is that of a CA (CA:TRUE), as self-signed ones usually are: use one \
             with CA:FALSE that a CA has signed, such as those of kvcli tls init"
        }
        "EndEntityUsedAsCa" => {
            "the certificate's issuer is not a CA: issue the intermediate certificate again with \
             basicConstraints=CA:TRUE"
        }
        "UnsupportedCriticalExtension" => {
            "the certificate's chain has an unsupported critical extension: issue it again without"
        }
        _ => return format!("the certificate's chain breaks a rule of X.509 ({name})"),
    };
    explanation.into()
}

/// Whether no trusted CA signed the certificate.
pub(super) fn is_of_another_authority(why: &CertificateError) -> bool {
    use CertificateError::*;
    match why {
        UnknownIssuer | BadSignature => true,
        // The trusted CA has the issuer's name. If its key is supported, another key has signed.
        UnsupportedSignatureAlgorithmForPublicKeyContext { public_key_algorithm_id, .. } => {
            let mut supported = provider().signature_verification_algorithms.all.iter();
            supported.any(|known| known.public_key_alg_id().as_ref() == public_key_algorithm_id)
        }
        _ => false,
    }
}

/// A name as the library prints it, such as `DnsName("a.example")`, without its kind.
fn named(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

/// What the other side means by an alert.
fn refusal(alert: AlertDescription) -> String {
    use AlertDescription::*;
    match alert {
        CertificateRequired => format!("{CERTIFICATE_REQUIRED} from this side, and got none"),
        UnknownCA => format!("it does not know the authority of {OWN_CERTIFICATE}"),
        CertificateExpired => format!("it says that {OWN_CERTIFICATE} has expired"),
        CertificateRevoked => format!("it says that {OWN_CERTIFICATE} is revoked"),
        BadCertificate | CertificateUnknown | UnsupportedCertificate | DecryptError => {
            format!("it does not accept {OWN_CERTIFICATE}: is it of the same authority?")
        }
        ProtocolVersion => format!("{NOT_TLS} 1.3"),
        alert => format!("it ended the TLS session: {alert:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::{UnixTime, alg_id};

    use super::*;

    #[test]
    fn an_expired_certificate_has_its_age_in_whole_days() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        for (age_s, days) in [(86_399, "0 days"), (86_400, "1 day"), (172_800, "2 days")] {
            let why = CertificateError::ExpiredContext { time: at(5 + age_s), not_after: at(5) };
            assert_eq!(certificate(&why), format!("{EXPIRED}, {days} ago"));
        }
    }

    #[test]
    fn a_signature_that_does_not_fit_the_key_of_the_ca_is_foreign_only_if_that_key_is_supported() {
        for (key, is_foreign) in [
            (alg_id::ECDSA_P256, true),
            (alg_id::ECDSA_P384, true),
            (alg_id::ED25519, true),
            (alg_id::RSA_ENCRYPTION, true),
            (alg_id::ECDSA_P521, false),
        ] {
            let why = CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: Vec::new(),
                public_key_algorithm_id: key.as_ref().to_vec(),
            };
            let text = certificate(&why);
            assert_eq!(text.contains(UNTRUSTED), is_foreign, "{key:?}: {text}");
        }
    }
}
