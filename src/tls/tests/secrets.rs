//! Tests of certificates that follow from a secret, and secrets for the tests of other modules.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use super::*;

pub(crate) const SECRET: &str = "a secret of more than 24 characters";

/// Files with secrets, which only their owner can read.
pub(crate) struct Secrets(TempDir);

impl Secrets {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> ClusterSecret {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        ClusterSecret { path, cluster: "blue".into(), is_optional: false }
    }

    /// What a node has that knows this secret.
    pub(crate) fn node(&self, text: &str) -> Arc<Credentials> {
        Credentials::of_secret(self.write("secret", text)).unwrap()
    }
}

/// Whether two nodes with these credentials let each other in, whichever one calls.
fn know_each_other(first: &Arc<Credentials>, second: &Arc<Credentials>) -> Result<(), String> {
    for (caller, called) in [(first, second), (second, first)] {
        // Certificates that follow from a secret are good for any address.
        let mut line = Line::new(call(caller, "10.0.0.7:1"), called.answer(&[], false).unwrap());
        line.settle().map_err(|(_, why)| why)?;
        called.check_server(&line.sides[1], "db7.example.org:1")?;
    }
    Ok(())
}

#[test]
fn nodes_authenticate_each_other_by_the_same_secret_and_cluster_name() {
    let secrets = Secrets::new();
    let node = secrets.node(SECRET);
    assert_eq!(know_each_other(&node, &secrets.node(SECRET)), Ok(()));
    let of_another_cluster =
        ClusterSecret { cluster: "green".into(), ..secrets.write("secret", SECRET) };
    let certificates = Certificates::new();
    let untrusted = [
        secrets.node(&format!("{SECRET}!")),
        Credentials::of_secret(of_another_cluster).unwrap(),
        read(certificates.node("10.0.0.7")),
    ];
    for credentials in &untrusted {
        let mut line =
            Line::new(call(&node, "10.0.0.7:1"), credentials.answer(&[], false).unwrap());
        let (_, why) = line.settle().unwrap_err();
        assert!(why.contains("not have the same secret"), "{why}");
        let why = line.bring(1, usize::MAX).expect_err("the other side hears of it");
        assert!(why.contains("secret") || why.contains("authority"), "{why}");
        assert!(know_each_other(credentials, &node).is_err());
    }
}

/// Nodes of different versions must make the same authority of a secret.
#[test]
fn the_certificate_authority_derived_from_a_secret_is_stable() {
    let (authorities, _) = Secrets::new().write("secret", SECRET).read().unwrap();
    let key = "864825854917f225b48de90f0d72d26cd43aa4a194cd283e305f23cc99125074";
    let shown = format!("{authorities:?}");
    assert!(shown.contains(key), "{shown}");
    assert_eq!(common_name::of(&authorities[0]).unwrap(), b"raftkv authority");
}

/// As docs/operate/tls.md has it: in each step nodes with the file of before meet nodes with the
/// next one.
#[test]
fn a_secret_is_rotated_while_all_nodes_keep_authenticating_each_other() {
    let secrets = Secrets::new();
    let new = "another secret, not shorter than the first";
    let steps = [
        format!("{SECRET}\n"),
        format!("{SECRET}\n{new}\n"),
        format!("{new}\n{SECRET}\n"),
        format!("{new}\n"),
    ];
    let nodes = steps.each_ref().map(|text| secrets.node(text));
    for two in nodes.windows(2) {
        assert_eq!(know_each_other(&two[0], &two[1]), Ok(()));
    }
    assert!(know_each_other(&nodes[0], &nodes[3]).is_err());
}

#[test]
fn a_weak_secret_is_refused_and_not_echoed() {
    let secrets = Secrets::new();
    let refused = |secret: ClusterSecret, says: &str| {
        let why = Credentials::of_secret(secret).unwrap_err();
        assert!(why.contains(says) && why.contains("/file"), "{why}");
        assert!(!why.contains("hunter2"), "{why}");
    };
    let short = "hunter2 is short";
    refused(secrets.write("file", short), "head -c 32 /dev/urandom | base64");
    refused(secrets.write("file", &format!("{SECRET}\n{short}")), "less than 24");
    refused(secrets.write("file", "\n"), "there is no secret in it");
    refused(secrets.write("file", &"hunter2".repeat(1000)), "too long");
    let open = secrets.write("file", SECRET);
    fs::set_permissions(&open.path, Permissions::from_mode(0o644)).unwrap();
    refused(open, "chmod o= ");
    let node = secrets.node(&format!("hunter2{SECRET}"));
    assert!(!format!("{node:?}").contains("hunter2"));
}

#[test]
fn a_comment_or_a_pem_marker_in_the_file_of_secrets_is_refused() {
    let secrets = Secrets::new();
    for comment in [
        "# The shared secret of the nodes",
        "\u{feff}#The shared secret of the nodes",
        "  # old",
        "; The shared secret of the nodes",
        "// The shared secret of the nodes",
        "-----BEGIN PRIVATE KEY-----",
    ] {
        for (text, line) in
            [(format!("{comment}\n{SECRET}"), 1), (format!("{SECRET}\r\n\r\n{comment}"), 3)]
        {
            let why = secrets.write("file", &text).read().expect_err("a comment is a secret");
            assert!(why.contains(&format!("line {line} is a comment")), "{why}");
        }
    }
    // Base64 can begin with slashes.
    secrets.write("file", "//a secret of 24 characters; with # and -----").read().unwrap();
}
