//! Tests of sessions without a socket, and certificates for the tests of other modules.

#[cfg(feature = "cli")]
mod files;
pub(crate) mod secrets;
#[cfg(feature = "cli")]
mod sources;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use proptest::prelude::*;
use rcgen::CertificateParams;
use rustls::RootCertStore;
use tempfile::TempDir;

use super::credentials::{certificates, provider, server};
use super::*;

/// An authority, and a directory for the files that it signs.
pub(crate) struct Certificates {
    dir: TempDir,
    authority: Authority,
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let certificates =
            Self { dir: tempfile::tempdir().unwrap(), authority: Authority::make().unwrap() };
        let own = certificates.authority.pair().unwrap();
        fs::write(certificates.path("ca"), own.certificate).unwrap();
        certificates
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a pair, under the name of one that may be there.
    pub(crate) fn write(&self, name: &str, pair: &Pair) -> (PathBuf, PathBuf) {
        let (certificate, key) = (self.path(name), self.path(&format!("{name}-key")));
        fs::write(&certificate, &pair.certificate).unwrap();
        fs::write(&key, &pair.key).unwrap();
        (certificate, key)
    }

    /// The settings of a client that believes this authority and has no certificate.
    pub(crate) fn settings(&self) -> Settings {
        Settings { authority: self.path("ca"), ..Settings::default() }
    }

    /// A node that is reached by this name.
    pub(crate) fn node(&self, host: &str) -> Settings {
        let pair = self.authority.node(&[host.to_string()]).unwrap();
        Settings { own: Some(self.write(host, &pair)), ..self.settings() }
    }

    /// A client that shows a certificate.
    pub(crate) fn client(&self) -> Settings {
        let pair = self.authority.client("somebody").unwrap();
        Settings { own: Some(self.write("somebody", &pair)), ..self.settings() }
    }
}

pub(crate) fn read(settings: Settings) -> Arc<Credentials> {
    Credentials::read(settings).unwrap()
}

/// Two sides, and what is on its way to each of them.
struct Line {
    sides: [Session; 2],
    on_the_way: [Vec<u8>; 2],
    heard: [Vec<u8>; 2],
}

impl Line {
    fn new(client: Session, server: Session) -> Self {
        Self { sides: [client, server], on_the_way: Default::default(), heard: Default::default() }
    }

    /// Lets each side send what it has, and brings it at most `len` bytes. Returns whether anything
    /// was brought.
    fn bring(&mut self, to: usize, len: usize) -> Result<bool, String> {
        self.sides[1 - to].seal(&mut self.on_the_way[to], false);
        let len = len.min(self.on_the_way[to].len());
        let piece: Vec<u8> = self.on_the_way[to].drain(..len).collect();
        self.sides[to].open(&piece, &mut self.heard[to])?;
        Ok(len > 0)
    }

    /// Runs until neither side has anything to send, or one side ends the connection. Then says
    /// which one, and why.
    fn settle(&mut self) -> Result<(), (usize, String)> {
        loop {
            let mut is_over = true;
            for to in [1, 0] {
                is_over &= !self.bring(to, usize::MAX).map_err(|why| (to, why))?;
            }
            if is_over {
                return Ok(());
            }
        }
    }
}

fn call(client: &Arc<Credentials>, address: &str) -> Session {
    client.call(address).unwrap().expect("TLS is not optional")
}

/// The protocol that a node selects for a client that offers these.
fn negotiated(offered: &[&str]) -> Option<String> {
    let files = Certificates::new();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&files.path("ca")).unwrap());
    let config = rustls::ClientConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = offered.iter().map(|it| it.as_bytes().to_vec()).collect();
    let name = "node".try_into().unwrap();
    let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    let (mut hello, mut answer) = (Vec::new(), Vec::new());
    client.write_tls(&mut hello).unwrap();
    let mut server = read(files.node("node")).answer(&hello, false).unwrap();
    server.open(&hello, &mut Vec::new()).unwrap();
    server.seal(&mut answer, false);
    let mut rest = &answer[..];
    while !rest.is_empty() {
        client.read_tls(&mut rest).unwrap();
        client.process_new_packets().unwrap();
    }
    assert!(!client.is_handshaking());
    let selected = client.alpn_protocol();
    selected.map(|name| String::from_utf8_lossy(name).into_owned())
}

#[test]
fn only_clients_without_http1_get_http2_and_none_is_refused() {
    assert_eq!(negotiated(&["grpc-exp", "h2"]).unwrap(), "h2");
    assert_eq!(negotiated(&["h2", "http/1.1"]).unwrap(), "http/1.1");
    for offered in [&[][..], &["http/1.1"], &["http/1.0"], &["redis"]] {
        assert_eq!(negotiated(offered), None);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Cut anywhere and merged in any way, the records mean what was sent, in its order.
    #[test]
    fn data_arrives_however_the_network_splits_it(
        steps in prop::collection::vec((0..2usize, 0..40_000usize, 1..5_000usize), 1..40)
    ) {
        let certificates = Certificates::new();
        let node = read(certificates.node("node"));
        let mut line = Line::new(call(&node, "node:1"), node.answer(&[], false).unwrap());
        let mut sent: [Vec<u8>; 2] = Default::default();
        for (number, (to, said, brought)) in steps.into_iter().enumerate() {
            let said = vec![number as u8; said];
            line.sides[1 - to].plain().extend_from_slice(&said);
            sent[to].extend_from_slice(&said);
            line.bring(to, brought).unwrap();
            line.bring(1 - to, brought / 2).unwrap();
        }
        line.settle().unwrap();
        prop_assert!(line.heard == sent);
        prop_assert_eq!(line.sides.each_ref().map(|side| side.waiting()), [0, 0]);
    }

    /// Nothing that was changed on the way is taken for what was sent. A change of the version in
    /// the header of a record changes nothing: the standard says to ignore it.
    #[test]
    fn tampering_ends_the_session(at in 0..3000usize, bit in 0..8u32) {
        let certificates = Certificates::new();
        let node = read(certificates.node("node"));
        let mut line = Line::new(call(&node, "node:1"), node.answer(&[], false).unwrap());
        line.settle().unwrap();
        line.sides[0].plain().extend_from_slice(&[7; 2000]);
        line.sides[0].seal(&mut line.on_the_way[1], false);
        let at = at % line.on_the_way[1].len();
        line.on_the_way[1][at] ^= 1 << bit;
        // A length that has grown makes the other side wait for more.
        let _ = line.bring(1, usize::MAX);
        let heard = &line.heard[1];
        prop_assert!(heard.is_empty() || *heard == [7; 2000]);
    }

    /// An unauthenticated caller may send any bytes. The node must not panic on them, and must not
    /// take them for a request.
    #[test]
    fn a_malformed_tls_hello_does_no_harm(
        mut bytes in prop::collection::vec(any::<u8>(), 0..300)
    ) {
        let certificates = Certificates::new();
        let mut session = read(certificates.node("node")).answer(&[], false).unwrap();
        bytes.insert(0, FIRST_BYTE);
        let mut plain = Vec::new();
        let _ = session.open(&bytes, &mut plain);
        session.seal(&mut Vec::new(), true);
        prop_assert!(plain.is_empty() && session.is_opening());
    }
}

/// What the client says of a server with this certificate for `node`.
fn refusal(certificates: &Certificates, params: &CertificateParams) -> String {
    let pair = certificates.authority.issue(params).unwrap();
    let (path, key) = certificates.write("shown", &pair);
    let chain = certificates_in(&path);
    let key = rustls::pki_types::pem::PemObject::from_pem_file(key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificates_in(&certificates.path("ca"))[0].clone()).unwrap();
    let config =
        server(&provider(), &Arc::new(roots), Vec::new(), (chain, key), false, Default::default())
            .unwrap();
    let server = Session::answer(Arc::new(config)).unwrap();
    let client = read(certificates.settings());
    let mut line = Line::new(call(&client, "node:1"), server);
    match line.settle() {
        Err((0, why)) => why,
        other => panic!("{other:?}"),
    }
}

fn certificates_in(path: &std::path::Path) -> Vec<rustls::pki_types::CertificateDer<'static>> {
    certificates(path).unwrap()
}

#[test]
fn each_certificate_error_has_its_own_message() {
    let certificates = Certificates::new();
    let of_node = || CertificateParams::new(["node".to_string()]).unwrap();
    let mut expired = of_node();
    expired.not_before = rcgen::date_time_ymd(2019, 1, 1);
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let why = refusal(&certificates, &expired);
    assert!(why.starts_with("the certificate has expired, "), "{why}");
    let mut early = of_node();
    early.not_before = rcgen::date_time_ymd(4000, 1, 1);
    let why = refusal(&certificates, &early);
    assert!(why.contains("not valid yet"), "{why}");
    let other = CertificateParams::new(["a.example".to_string(), "10.0.0.1".into()]).unwrap();
    let why = refusal(&certificates, &other);
    let names = "for another name: it names a.example, 10.0.0.1, and not node";
    assert!(why.contains(names), "{why}");
    let others = Certificates::new();
    let server = read(others.node("node")).answer(&[], false).unwrap();
    let client = read(certificates.client());
    let mut line = Line::new(call(&client, "node:1"), server);
    let (who, why) = line.settle().unwrap_err();
    assert_eq!(who, 0);
    assert!(why.contains("signed by an untrusted"), "{why}");
}

#[test]
fn a_client_is_told_what_is_wrong_with_its_certificate() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let strict = Settings { asks_clients: true, ..certificates.node("node") };
    let strict = read(strict);
    let foreign = Settings { authority: certificates.path("ca"), ..others.client() };
    let refused = [
        (foreign, "does not accept this side's certificate"),
        (certificates.settings(), "wants a certificate from this side"),
    ];
    for (settings, says) in refused {
        let client = call(&read(settings), "node:1");
        let mut line = Line::new(client, strict.answer(&[], false).unwrap());
        let (who, _) = line.settle().unwrap_err();
        assert_eq!(who, 1, "the server ends it");
        let why = line.bring(0, usize::MAX).unwrap_err();
        assert!(why.contains(says), "{why}");
    }
    let client = read(certificates.client());
    let mut line = Line::new(call(&client, "node:1"), strict.answer(&[], false).unwrap());
    line.settle().unwrap();
}

/// They once had the curve P-384: a handshake kept the event loop busy for 1.7 ms.
#[test]
fn generated_keys_use_a_fast_signature_algorithm() {
    let authority = Authority::make().unwrap();
    let pairs =
        [authority.pair(), authority.node(&["node".to_string()]), authority.client("somebody")];
    for pair in pairs {
        let key = rcgen::KeyPair::from_pem(&pair.unwrap().key).unwrap();
        assert!(key.is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256));
    }
}

/// The caller chooses the group for the exchange of keys. With P-384, one greeting kept the event
/// loop of a node for more than a millisecond.
#[test]
fn key_exchange_uses_fast_groups() {
    use rustls::NamedGroup::{X25519, secp256r1};
    let provider = provider();
    let groups = provider.kx_groups.iter().map(|group| group.name());
    assert_eq!(groups.collect::<Vec<_>>(), [X25519, secp256r1]);
}

#[test]
fn only_a_certificate_for_the_node_address_authenticates_a_node() {
    let certificates = Certificates::new();
    let node = read(certificates.node("node"));
    let shown = |settings: Settings, address: &str| {
        let mut line = Line::new(call(&read(settings), "node:1"), node.answer(&[], false).unwrap());
        line.settle().unwrap();
        node.check_server(&line.sides[1], address)
    };
    assert_eq!(shown(certificates.node("other"), "other:7001"), Ok(()));
    let refused = [
        (certificates.node("other"), "third:7001", "for another name"),
        (certificates.client(), "somebody:7001", "wrong key usage"),
        (certificates.settings(), "other:7001", "shows no certificate"),
    ];
    for (settings, address, says) in refused {
        let why = shown(settings, address).expect_err(says);
        assert!(why.contains(says), "{why}");
    }
}

#[test]
fn unusable_certificate_files_are_named_and_change_nothing() {
    let certificates = Certificates::new();
    let settings = certificates.node("node");
    let node = read(settings.clone());
    let (certificate, key) = settings.own.clone().unwrap();
    let good = fs::read(&certificate).unwrap();
    let (other, _) = certificates.node("other").own.unwrap();
    let cases = [
        (fs::read(other).unwrap(), "does not belong to the certificate"),
        (b"nonsense".to_vec(), "there is no certificate in it"),
    ];
    for (bytes, says) in cases {
        fs::write(&certificate, bytes).unwrap();
        let why = node.reload().expect_err(says);
        let path = certificate.display().to_string();
        assert!(why.contains(says) && why.contains(&path), "{why}");
        let mut line = Line::new(call(&node, "node:1"), node.answer(&[], false).unwrap());
        line.settle().unwrap();
    }
    fs::write(&certificate, good).unwrap();
    assert_eq!(node.reload(), Ok(()));
    fs::remove_file(&key).unwrap();
    assert!(node.reload().unwrap_err().contains("node-key"));
}

#[test]
fn a_plaintext_server_is_dialled_without_tls_for_a_while_if_allowed() {
    let certificates = Certificates::new();
    let changing = Settings { is_optional: true, ..certificates.node("node") };
    let (changing, strict) = (read(changing), read(certificates.node("node")));
    drop(call(&strict, "node:1"));
    assert!(strict.call("node:1").unwrap().is_some());
    drop(call(&changing, "node:1"));
    assert!(changing.call("node:1").unwrap().is_none());
    let mut line = Line::new(call(&changing, "node:2"), strict.answer(&[], false).unwrap());
    line.settle().unwrap();
    drop(line);
    assert!(changing.call("node:2").unwrap().is_some(), "it speaks TLS");
}

#[test]
fn the_expiry_time_of_a_certificate_is_known() {
    let certificates = Certificates::new();
    assert_eq!(read(certificates.settings()).left_s(), None);
    let left = read(certificates.node("127.0.0.1")).left_s().unwrap();
    // To the second; the certificate was made a moment ago.
    let made = 730 * 24 * 3600;
    assert!((made - 60..=made + 1).contains(&left), "{left}");
}
