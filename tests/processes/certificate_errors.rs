//! What `kvnode --check-config` says about certificates from OpenSSL that it refuses.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::processes::{kvnode, text};

fn openssl(dir: &Path, line: &str) {
    let output = Command::new("openssl").args(line.split(' ')).current_dir(dir).output();
    let output = output.expect("openssl");
    assert!(output.status.success(), "openssl {line}: {output:?}");
}

/// Writes `NAME.key`, and `NAME.pem`, which is self-signed.
fn self_signed(dir: &Path, name: &str, curve: &str) {
    let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key");
    openssl(dir, &format!("req -x509 {key} -subj /CN=ca -days 90 -out {name}.pem"));
}

/// Has `ca` sign a certificate for the key `holder`, and writes it to `node.pem`.
fn issue(dir: &Path, ca: &str, holder: &str, digest: &str) {
    fs::write(dir.join("extensions"), "subjectAltName=IP:127.0.0.1\n").unwrap();
    openssl(dir, &format!("req -new -key {holder}.key -subj /CN=node -out node.csr"));
    let signer = format!("-CA {ca}.pem -CAkey {ca}.key -set_serial 1 -{digest}");
    openssl(dir, &format!("x509 -req -in node.csr {signer} -extfile extensions -out node.pem"));
}

/// The error of a node with these files; empty if it accepts them.
fn error(dir: &Path, ca: &str, certificate: &str, holder: &str) -> String {
    let mut command = kvnode();
    command.args(["--check-config", "--id=1", "--data=data", "--cluster=1=127.0.0.1:7001"]);
    command.arg(format!("--tls-ca={ca}.pem")).arg(format!("--tls-cert={certificate}.pem"));
    let output = command.arg(format!("--tls-key={holder}.key")).current_dir(dir).output();
    let output = output.unwrap();
    if output.status.success() { String::new() } else { text(&output.stderr).into() }
}

#[test]
#[ignore = "needs openssl"]
fn a_refused_certificate_is_explained_with_its_cure() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for curve in ["P-256", "P-384", "P-521"] {
        self_signed(dir, curve, curve);
    }
    openssl(dir, "genpkey -algorithm ed25519 -out ed25519.key");
    openssl(dir, "req -x509 -key ed25519.key -subj /CN=ca -days 90 -out ed25519.pem");

    issue(dir, "P-384", "P-256", "sha384");
    assert_eq!(error(dir, "P-384", "node", "P-256"), "");

    let said = error(dir, "P-256", "P-256", "P-256");
    assert!(said.contains("self-signed") && said.contains("kvcli tls init"), "{said}");

    for [signer, digest, trusted, holder, expected] in [
        ["P-384", "sha512", "P-384", "P-256", "ECDSA with SHA-512: sign with SHA-256"],
        ["P-521", "sha256", "P-521", "P-256", "such as P-521: use a CA whose key is P-256"],
        ["P-384", "sha256", "P-384", "P-521", "not supported: use ECDSA P-256"],
        ["P-384", "sha256", "ed25519", "P-256", "untrusted certificate authority"],
    ] {
        issue(dir, signer, holder, digest);
        let said = error(dir, trusted, "node", holder);
        assert!(said.contains(expected), "{expected}: {said}");
    }

    // OpenSSL 3.2 and later write version 3 even without extensions, so the field is changed.
    openssl(dir, "x509 -in node.pem -outform der -out node.der");
    let mut der = fs::read(dir.join("node.der")).unwrap();
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    der[version + 4] = 0;
    fs::write(dir.join("node.der"), der).unwrap();
    openssl(dir, "x509 -inform der -in node.der -out node.pem");
    let said = error(dir, "P-384", "node", "P-256");
    assert!(said.contains("version 1: issue it again with a subjectAltName"), "{said}");
}
