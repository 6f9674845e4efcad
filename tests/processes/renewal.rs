//! Renewing the certificates of nodes and clients.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raftkv::tls::{Authority, Credentials, Settings};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

use super::revocation::name_of_ca;
use super::tls::{options, start};
use crate::common::processes::{kvcli, text};

const DAY: u64 = 24 * 3600;

/// Replaces the certificate `file` by one for `name` that ends in so many days; yesterday for 0.
pub fn shorten(dir: &Path, file: &str, name: &str, days: u64) {
    let key = |file: &str| {
        let pem = fs::read_to_string(dir.join(format!("{file}-key.pem"))).unwrap();
        KeyPair::from_pem(&pem).unwrap()
    };
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, name_of_ca(dir));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let end = if days == 0 { now - DAY } else { now + days * DAY + DAY / 2 };
    let mut params = CertificateParams::new([name.to_string()]).unwrap();
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
    let signed = params.signed_by(&key(file), &Issuer::new(authority, key("ca")));
    fs::write(dir.join(format!("{file}.pem")), signed.unwrap().pem()).unwrap();
}

#[test]
fn client_certificates_are_reported_before_they_expire_and_renewed_with_the_rest() {
    let (mut cluster, dir) = start(1, &["--tls-client-auth"]);
    let tls = |words: &[&str]| kvcli().current_dir(&dir).arg("tls").args(words).output().unwrap();
    assert!(tls(&["init", ".", "--users", "shop"]).stderr.is_empty());
    shorten(&dir, "admin", "admin", 3);
    shorten(&dir, "user-shop", "shop", 0);

    let added = tls(&["init", ".", "--hosts", "db4"]);
    for warning in ["admin.pem expires in 3 days", "user-shop.pem has expired"] {
        assert!(text(&added.stderr).contains(warning), "{added:?}");
    }
    let mut doctor = cluster.cli();
    doctor.args(options(&dir, "admin")).arg("doctor");
    let before = doctor.output().unwrap();
    assert!(text(&before.stdout).contains("admin.pem, expires in 3 days"), "{before:?}");

    let foreign = Authority::make().unwrap().client("admin").unwrap().certificate;
    fs::write(dir.join("foreign.pem"), &foreign).unwrap();
    let renewed = tls(&["renew", "."]);
    assert_eq!(renewed.status.code(), Some(1), "{renewed:?}");
    assert!(text(&renewed.stderr).contains("another CA"), "{renewed:?}");
    assert_eq!(fs::read_to_string(dir.join("foreign.pem")).unwrap(), foreign);
    fs::remove_file(dir.join("foreign.pem")).unwrap();
    let intact = fs::read(dir.join("db4.pem")).unwrap();
    fs::write(dir.join("db4.pem"), &intact[..100]).unwrap();
    let renewed = tls(&["renew", "."]);
    assert_eq!(renewed.status.code(), Some(1), "{renewed:?}");
    assert!(text(&renewed.stderr).contains("db4.pem was not renewed"));
    fs::write(dir.join("db4.pem"), intact).unwrap();
    assert!(tls(&["renew", "."]).status.success());
    for name in ["admin", "user-shop", "node", "db4"] {
        let file = |end: &str| dir.join(format!("{name}{end}"));
        let settings = Settings {
            authority: dir.join("ca.pem"),
            own: Some((file(".pem"), file("-key.pem"))),
            ..Settings::default()
        };
        let left = Credentials::read(settings).unwrap().left_s();
        assert!(left > Some(729 * DAY), "{name}");
    }
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    cluster.await_that("doctor reaches the node, and finds no expiry", || {
        let output = doctor.output().unwrap();
        let said = text(&output.stdout);
        said.contains("one voter") && !said.contains("expire")
    });
}
