//! Handshakes with the servers that `kvcli import` reads.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use super::{Certificates, Line};
use crate::tls::credentials::{certificates, private_key, provider};
use crate::tls::{Pair, Session, Settings, foreign, revocation};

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

/// The serial number of the source's certificate.
pub(super) const SERIAL: u64 = 200;

/// A CA, and the certificate that it has signed for the host `source`.
pub(super) struct Source {
    issuer: Issuer<'static, KeyPair>,
    pub ca: String,
    pub own: Pair,
}

impl Source {
    pub fn of_ca(name: &str) -> Self {
        let key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let (ca_key, key) = (key(), key());
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let ca = params.self_signed(&ca_key).unwrap().pem();
        let issuer = Issuer::new(params, ca_key);

        let mut params = CertificateParams::new(["source".to_string()]).unwrap();
        params.serial_number = Some(SERIAL.into());
        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        Self { issuer, ca, own: Pair { certificate, key: key.serialize_pem() } }
    }

    /// A revocation list that expired long ago, and must still apply.
    pub fn list(&self, serials: &[u64]) -> String {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap().pem().unwrap()
    }

    /// Checks the handshake of a client whose CA file has these parts, in each TLS version.
    #[track_caller]
    fn check(&self, parts: &[&str], refusal: Option<&str>) {
        let files = Certificates::new();
        fs::write(files.path("ca"), parts.concat()).unwrap();
        let (chain, key) = files.write("source", &self.own);
        for version in [&TLS12, &TLS13] {
            let server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(certificates(&chain).unwrap(), private_key(&key).unwrap());
            let server = Session::answer(Arc::new(server.unwrap())).unwrap();
            let result = foreign::call(&files.settings(), "source:1", &[])
                .and_then(|client| Line::new(client, server).settle().map_err(|(_, why)| why));
            match (result, refusal) {
                (Ok(()), None) => {}
                // The advice to pin the certificate would lead past its revocation.
                (Err(said), Some(why)) if said.contains(why) && !said.contains("To trust") => {}
                (result, _) => panic!("{version:?}: expected {refusal:?}, got {result:?}"),
            }
        }
    }
}

#[test]
fn a_source_is_refused_only_if_the_list_of_its_own_ca_names_it() {
    let (source, other) = (Source::of_ca("own"), Source::of_ca("other"));
    let revoked = Some("is revoked");
    for (list, refusal) in [
        (String::new(), None),
        (source.list(&[]), None),
        (source.list(&[SERIAL - 1, SERIAL + 1]), None),
        (other.list(&[SERIAL]), None),
        (source.list(&[SERIAL]), revoked),
        (source.list(&[SERIAL, 1, 2]), revoked),
        (source.list(&[1, 2, SERIAL]), revoked),
        (other.list(&[]) + &source.list(&[SERIAL]), revoked),
    ] {
        source.check(&[&source.ca, &other.ca, &list], refusal);

        // A renewal reads the lists without a handshake, and must agree.
        let files = Certificates::new();
        fs::write(files.path("ca"), [&source.ca[..], &other.ca, &list].concat()).unwrap();
        let own = certificates(&files.write("source", &source.own).0).unwrap();
        let lists = revocation::read(&files.path("ca")).unwrap();
        assert_eq!(revocation::is_revoked(&own[0], &lists), refusal.is_some());
    }
}

#[test]
fn a_source_is_not_called_with_a_list_that_cannot_be_applied() {
    let (source, namesake) = (Source::of_ca("own"), Source::of_ca("own"));
    let (empty, naming) = (source.list(&[]), source.list(&[SERIAL]));
    source.check(&[&source.ca, &empty, &naming], Some("two revocation lists"));
    source.check(&[&source.ca, &namesake.ca, &empty], Some("two CAs"));
    source.check(&[&source.ca, &namesake.list(&[])], Some("not signed by the CA"));
}

#[test]
fn a_pin_does_not_admit_a_revoked_source() {
    let source = Source::of_ca("own");
    for ca in [&source.ca[..], ""] {
        for (serial, refusal) in [(SERIAL + 1, None), (SERIAL, Some("is revoked"))] {
            source.check(&[&source.own.certificate, ca, &source.list(&[serial])], refusal);
        }
    }
}
