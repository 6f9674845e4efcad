//! Handshakes with the servers that `kvcli import` reads.

use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use super::{Certificates, Line};
use crate::tls::credentials::{certificates, private_key, provider};
use crate::tls::{Pair, Session, Settings, foreign};

/// As `openssl req -x509` makes it: a CA that names no host.
fn self_signed(files: &Certificates, from: i32, to: i32) -> (PathBuf, PathBuf) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_before = date_time_ymd(from, 1, 1);
    params.not_after = date_time_ymd(to, 1, 1);
    let pair =
        Pair { certificate: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() };
    files.write(&format!("{from}-{to}"), &pair)
}

#[test]
fn a_source_must_prove_a_signed_or_a_pinned_certificate_in_each_tls_version() {
    let files = Certificates::new();
    let ca = files.path("ca");
    let signed = files.node("source").own.unwrap();
    let misnamed = files.node("other").own.unwrap();
    let own = self_signed(&files, 1999, 9999);
    let other = self_signed(&files, 2000, 9999);
    let expired = self_signed(&files, 2000, 2001);
    let early = self_signed(&files, 9000, 9999);
    let without_key = (own.0.clone(), other.1.clone());
    // The client's certificate is of a CA that the client does not know.
    let client_files = Certificates::new();
    for (name, trusted, shown, is_accepted) in [
        ("signed", &ca, &signed, true),
        ("another host", &ca, &misnamed, false),
        ("another host, pinned", &misnamed.0, &misnamed, true),
        ("self-signed", &ca, &own, false),
        ("self-signed, pinned", &own.0, &own, true),
        ("another pin", &own.0, &other, false),
        ("without the key", &own.0, &without_key, false),
        ("expired", &expired.0, &expired, false),
        ("not valid yet", &early.0, &early, false),
    ] {
        for version in [&TLS12, &TLS13] {
            let key = private_key(&shown.1).unwrap();
            let key = provider().key_provider.load_private_key(key).unwrap();
            let key = CertifiedKey::new(certificates(&shown.0).unwrap(), key);
            let server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
            let settings = Settings { authority: trusted.clone(), ..client_files.client() };
            let client = foreign::call(&settings, "source:1", &[]).unwrap();
            let result = Line::new(client, Session::answer(Arc::new(server)).unwrap()).settle();
            assert_eq!(result.is_ok(), is_accepted, "{name}, {version:?}: {result:?}");
        }
    }
}
