//! Certificate files as people and tools save them.

use std::fs;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustls::pki_types::pem::{PemObject, SectionKind};

use super::Certificates;
use super::sources::{SERIAL, Source};
use crate::tls::credentials::certificates;
use crate::tls::{Credentials, Settings, foreign, revocation};

type Form = fn(&str) -> Vec<u8>;

const PREAMBLE: &[u8] =
    b"Bag Attributes\n    localKeyID: 01 00 \nsubject=CN=FRONT-END CERTIFICATE \
    Z\xfcrich\n\tSHA256=9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08\n-----\n";

const ACCEPTED: [Form; 7] = [
    |pem| pem.into(),
    |pem| pem.replace('\n', "\r\n").into(),
    |pem| pem.replace('\n', "\r").into(),
    |pem| pem.replace('\n', "  \n").into(),
    |pem| format!("\u{feff}{pem}\n\n").into(),
    |pem| [PREAMBLE, pem.as_bytes()].concat(),
    |pem| format!("{}{pem}", prefixed("# ", pem)).into(),
];

/// Each with words of its error.
const REFUSED: [(Form, &str); 12] = [
    (|pem| <(SectionKind, Vec<u8>)>::from_pem_slice(pem.as_bytes()).unwrap().1, "DER"),
    (|pem| pem.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
    (|pem| prefixed("  ", pem).into(), "indentation"),
    (|pem| prefixed("> ", pem).into(), "in no PEM section"),
    (|pem| format!("# no line break{pem}").into(), "in no PEM section"),
    (|pem| pem.replace("-----", "\u{2014}\u{2013}").into(), "in no PEM section"),
    (|pem| String::from_iter(pem.lines().filter(|line| !line.contains('-'))).into(), "in no PEM"),
    (|pem| pem.replace('\n', " ").into(), "line break"),
    (|pem| pem.replace('\n', "\\n").into(), "line break"),
    (|pem| pem[..pem.find("-----END").unwrap()].into(), "no END line"),
    (|pem| relabelled("TRUSTED CERTIFICATE", pem), "openssl x509"),
    (|pem| relabelled("PKCS7", pem), "openssl pkcs7"),
];

fn prefixed(prefix: &str, pem: &str) -> String {
    pem.lines().map(|line| format!("{prefix}{line}\n")).collect()
}

fn relabelled(label: &str, pem: &str) -> Vec<u8> {
    pem.replace("CERTIFICATE", label).replace("X509 CRL", label).into()
}

/// The verdicts of a node or a client, and of an import.
fn verdicts(settings: &Settings) -> [Result<(), String>; 2] {
    [Credentials::read(settings.clone()).map(drop), foreign::call(settings, "a:1", &[]).map(drop)]
}

#[test]
fn a_ca_or_a_list_in_a_form_that_is_not_parsed_is_refused_with_its_line_and_the_cause() {
    let (source, other) = (Source::of_ca("own"), Source::of_ca("other"));
    let files = Certificates::new();
    let line = format!("line {}", source.ca.lines().count());
    for part in [source.list(&[SERIAL]), other.ca] {
        let joined = (format!("{}{part}", source.ca.trim_end()).into(), &line[..]);
        let appended =
            REFUSED.map(|(form, why)| ([source.ca.as_bytes(), &form(&part)].concat(), why));
        for (bytes, why) in appended.into_iter().chain([joined]) {
            fs::write(files.path("ca"), bytes).unwrap();
            for verdict in verdicts(&files.settings()) {
                let said = verdict.expect_err("a part of the CA file is ignored");
                assert!(said.contains(why) && said.contains("/ca: line "), "{why}: {said}");
            }
        }
    }
}

#[test]
fn the_description_of_a_list_is_refused_without_the_list() {
    let (source, files) = (Source::of_ca("own"), Certificates::new());
    let described = format!("{}Certificate Revocation List (CRL):\n    Version 2\n", source.ca);
    fs::write(files.path("ca"), &described).unwrap();
    assert!(Credentials::read(files.settings()).unwrap_err().contains("-noout"));
    fs::write(files.path("ca"), described + &source.list(&[SERIAL])).unwrap();
    Credentials::read(files.settings()).unwrap();
}

#[test]
fn a_damaged_ca_beside_a_sound_one_is_refused() {
    let (source, files) = (Source::of_ca("own"), Certificates::new());
    let damaged = relabelled("CERTIFICATE", &source.list(&[SERIAL]));
    fs::write(files.path("ca"), [source.ca.as_bytes(), &damaged].concat()).unwrap();
    assert!(verdicts(&files.settings()).iter().all(Result::is_err));
}

#[test]
fn one_file_may_hold_a_key_and_its_chain_but_no_list_that_the_ca_file_lacks() {
    let (source, files) = (Source::of_ca("own"), Certificates::new());
    let parameters =
        "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    let list = source.list(&[1]);
    let all = [parameters, &source.own.key, &source.own.certificate, &source.ca, &list].concat();
    let own = files.path("own");
    fs::write(&own, all).unwrap();
    let settings = Settings { own: Some((own.clone(), own)), ..files.settings() };

    fs::write(files.path("ca"), &source.ca).unwrap();
    for verdict in verdicts(&settings) {
        assert!(verdict.unwrap_err().contains("move it to the CA file"));
    }
    fs::write(files.path("ca"), source.ca + &list).unwrap();
    assert_eq!(verdicts(&settings), [Ok(()), Ok(())]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(200)
    })]

    #[test]
    fn every_part_of_a_concatenated_ca_file_applies_or_the_file_is_refused(
        order in Just(vec![0, 1, 2]).prop_shuffle(),
        forms in prop::array::uniform3(prop_oneof![
            4 => 0..ACCEPTED.len(),
            1 => ACCEPTED.len()..ACCEPTED.len() + REFUSED.len(),
        ]),
        are_trimmed in prop::array::uniform3(prop::bool::weighted(0.2)),
    ) {
        let (source, files) = (Source::of_ca("own"), Certificates::new());
        let parts = [source.list(&[SERIAL, 1]), Source::of_ca("other").ca, source.ca];
        let all = Vec::from_iter(ACCEPTED.into_iter().chain(REFUSED.map(|(form, _)| form)));
        let mut bytes = Vec::new();
        for (place, part) in order.into_iter().enumerate() {
            let saved = all[forms[place]](&parts[part]);
            bytes.extend(if are_trimmed[place] { saved.trim_ascii_end() } else { &saved });
        }
        let path = files.path("ca");
        fs::write(&path, bytes).unwrap();

        if Credentials::read(files.settings()).is_ok() {
            prop_assert_eq!(certificates(&path).unwrap().len(), 2);
            prop_assert_eq!(revocation::count(&revocation::read(&path).unwrap()), 2);
        } else {
            // Only the last part needs no final line break.
            let is_joined = are_trimmed[..2].contains(&true);
            prop_assert!(is_joined || forms.iter().any(|form| *form >= ACCEPTED.len()));
        }
    }
}
