//! Revocation lists in the CA file.

use std::fs;
use std::path::Path;

use raftkv::tls::{Authority, Credentials, Settings};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, DnType, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::tls::{certificates, options, start};
use crate::common::processes::{Cluster, kvcli, text};
use crate::common::wait_for;

/// The name of the CA from `kvcli tls init`.
pub fn name_of_ca(dir: &Path) -> String {
    let der = CertificateDer::from_pem_file(dir.join("ca.pem")).unwrap();
    let start = der.windows(16).position(|bytes| bytes == b"raftkv authority").unwrap();
    // A DER string follows its length.
    text(&der[start..][..der[start - 1].into()]).into()
}

fn read(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap()
}

fn issuer(name: &str, key: &str) -> Issuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    Issuer::new(params, KeyPair::from_pem(key).unwrap())
}

/// Writes a certificate for `host` with this serial number, and its key.
fn issue(dir: &Path, file: &str, host: &str, serial: u64) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new([host.to_string()]).unwrap();
    params.serial_number = Some(serial.into());
    let signed =
        params.signed_by(&key, &issuer(&name_of_ca(dir), &read(dir, "ca-key.pem"))).unwrap();
    fs::write(dir.join(format!("{file}.pem")), signed.pem()).unwrap();
    fs::write(dir.join(format!("{file}-key.pem")), key.serialize_pem()).unwrap();
}

/// A list that expired long ago, and must still apply.
fn list(name: &str, key: &str, serials: &[u64]) -> String {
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
    params.signed_by(&issuer(name, key)).unwrap().pem().unwrap()
}

/// Replaces `ca.pem` by a rename. Nodes reload that file on a timer, and must not see half of it.
fn trust(dir: &Path, parts: &[&str]) {
    fs::write(dir.join("ca.new"), parts.concat()).unwrap();
    fs::rename(dir.join("ca.new"), dir.join("ca.pem")).unwrap();
}

/// Writes through node 1 with the certificate `name`, and returns the error if that fails.
fn write(cluster: &Cluster, dir: &Path, ca_file: &str, name: &str) -> Result<(), String> {
    let mut command = cluster.cli_by(&[1]);
    command.arg("--tls-ca").arg(dir.join(ca_file)).args(&options(dir, name)[2..]);
    let output = command.args(["--timeout", "2s", "put", "k", "v"]).output().unwrap();
    output.status.success().then_some(()).ok_or(text(&output.stderr).to_string())
}

fn await_refusal(cluster: &Cluster, dir: &Path, ca_file: &str, name: &str, why: &str) {
    wait_for(|| match write(cluster, dir, ca_file, name) {
        Err(said) if said.contains(why) => Ok(()),
        other => Err(format!("a revoked certificate is not refused: {other:?}")),
    });
}

#[test]
fn a_revoked_certificate_is_refused_and_the_others_work() {
    let (mut cluster, dir) = start(1, &["--tls-client-auth"]);
    let (ca, key) = (read(&dir, "ca.pem"), read(&dir, "ca-key.pem"));
    fs::write(dir.join("bare.pem"), &ca).unwrap();
    let host = cluster.address(1).ip().to_string();
    cluster.stop(1).unwrap();
    for (serial, file) in (1..).zip(["node", "first", "second"]) {
        issue(&dir, file, &host, serial);
    }

    // The only list is another CA's, so its serial numbers mean other certificates.
    trust(&dir, &[&ca, &list("another", &key, &[1, 2, 3])]);
    cluster.restart([1]).unwrap();
    wait_for(|| write(&cluster, &dir, "ca.pem", "first"));

    trust(&dir, &[&ca, &list(&name_of_ca(&dir), &key, &[2])]);
    await_refusal(&cluster, &dir, "bare.pem", "first", "this side's certificate is revoked");
    wait_for(|| write(&cluster, &dir, "ca.pem", "second"));
    cluster.node(1).line("ca.pem revokes 1 certificate");

    // The node applies a list that names its own certificate, and so do its callers.
    trust(&dir, &[&ca, &list(&name_of_ca(&dir), &key, &[1, 2, 3])]);
    await_refusal(&cluster, &dir, "bare.pem", "second", "this side's certificate is revoked");
    await_refusal(&cluster, &dir, "ca.pem", "admin", "the certificate is revoked");
    cluster.node(1).line("node.pem is revoked");
}

#[test]
fn a_node_with_a_revoked_certificate_joins_only_with_a_new_one() {
    let (mut cluster, dir) = start(1, &[]);
    let host = cluster.address(1).ip().to_string();
    let list = list(&name_of_ca(&dir), &read(&dir, "ca-key.pem"), &[7]);
    trust(&dir, &[&read(&dir, "ca.pem"), &list]);
    cluster.node(1).line("were reloaded");

    issue(&dir, "joiner", &host, 7);
    cluster.lay_out_joiner(2, &[1]).unwrap();
    cluster.give(2, &Vec::from_iter(options(&dir, "joiner").iter().map(String::as_str)));
    cluster.restart([2]).unwrap();
    cluster.node(2).line("this side's certificate is revoked");

    issue(&dir, "joiner", &host, 8);
    let clerk = super::tls::clerk(&cluster, &dir);
    cluster.await_that("node 2 votes", || {
        clerk.members().is_ok_and(|now| now.configuration.configuration.voters().count() == 2)
    });
}

#[test]
fn a_list_that_would_be_ignored_or_lock_everyone_out_is_refused() {
    let cluster = Cluster::not_started(1);
    let dir = certificates(&cluster, "certs");
    let (ca, key) = (read(&dir, "ca.pem"), read(&dir, "ca-key.pem"));
    let renewed = Authority::of(&format!("{key}{ca}")).unwrap().pair().unwrap().certificate;
    let other = Authority::make().unwrap().pair().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name_of_ca(&dir));
    let namesake = params.self_signed(&KeyPair::from_pem(&other.key).unwrap()).unwrap().pem();
    let (empty, own) = (list(&name_of_ca(&dir), &key, &[]), list(&name_of_ca(&dir), &key, &[1]));
    let damaged = "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n";
    let cases: [(&[&str], _); 9] = [
        (&[&ca, &empty], None),
        (&[&own, &ca], None),
        (&[&ca, &renewed, &own], None),
        (&[&ca, &namesake], None),
        (&[&ca, &own, &list("intermediate", &other.key, &[1])], None),
        (&[&ca, &empty, &own], Some("two revocation lists")),
        (&[&ca, &namesake, &own], Some("two CAs")),
        (&[&namesake, &own], Some("not signed by the CA")),
        (&[&ca, damaged], Some("damaged or unsupported")),
    ];
    for (parts, refusal) in cases {
        trust(&dir, parts);
        let settings = Settings { authority: dir.join("ca.pem"), ..Settings::default() };
        match (Credentials::read(settings), refusal) {
            (Ok(_), None) => {}
            (Err(said), Some(why)) if said.contains(why) && said.contains("ca.pem") => {}
            (read, _) => panic!("expected {refusal:?}, got {read:?}"),
        }
    }
}

#[test]
fn a_list_stays_in_the_file_while_a_new_ca_replaces_its_issuer() {
    let cluster = Cluster::not_started(1);
    let [old, new] = ["old", "new"].map(|name| certificates(&cluster, name));
    let list = list(&name_of_ca(&old), &read(&old, "ca-key.pem"), &[1]);
    trust(&old, &[&read(&old, "ca.pem"), &read(&new, "ca.pem"), &list]);
    for dir in [&old, &new] {
        let own = Some((dir.join("node.pem"), dir.join("node-key.pem")));
        let settings = Settings { authority: old.join("ca.pem"), own, ..Settings::default() };
        Credentials::read(settings).expect("the list is refused beside a new CA");
    }
}

#[test]
fn a_renewal_undoes_no_revocation() {
    let cluster = Cluster::not_started(1);
    let dir = certificates(&cluster, "certs");
    issue(&dir, "leaked", "leaked", 200);
    issue(&dir, "kept", "kept", 201);
    let list = list(&name_of_ca(&dir), &read(&dir, "ca-key.pem"), &[5, 200]);
    // An expired CA is renewed too.
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name_of_ca(&dir));
    params.not_after = date_time_ymd(2020, 1, 1);
    let key = KeyPair::from_pem(&read(&dir, "ca-key.pem")).unwrap();
    trust(&dir, &[&params.self_signed(&key).unwrap().pem(), &list]);

    let files = || ["ca.pem", "kept.pem", "leaked.pem"].map(|file| read(&dir, file));
    let before = files();
    let output = kvcli().args(["tls", "renew"]).arg(&dir).output().unwrap();
    assert!(text(&output.stderr).contains("leaked.pem was not renewed: it is revoked"));
    assert_eq!(output.status.code(), Some(1));
    let after = files();
    assert!(before[0] != after[0] && before[1] != after[1] && before[2] == after[2]);
    assert!(after[0].ends_with(&list), "the renewed CA file has lost its list");
}
