//! Certificate revocation lists (CRLs), which the CA file holds beside its certificates.
//!
//! rustls checks a certificate against the first list with its issuer's name, and refuses the
//! certificate if another key has signed that list. So a second list would be ignored, and a
//! misplaced one would lock out all nodes. Loading refuses both.
//!
//! A CA needs no list. An expired list still applies, because an outage would revoke nothing more.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::WebPkiClientVerifier;

use super::common_name::{elements, is_signed_with, signed_fields};
use super::credentials::{certificates, provider};
use super::error::unusable;
use super::pem;

pub(super) type List = CertificateRevocationListDer<'static>;

// Positions among a certificate's signed fields (RFC 5280, 4.1).
const SERIAL: usize = 0;
const ISSUER: usize = 2;
const SUBJECT: usize = 4;
const PUBLIC_KEY: usize = 5;

// The same for a list of version 2 (RFC 5280, 5.1).
const LIST_ISSUER: usize = 2;
const LIST_ENTRIES: usize = 5;

const UNSUPPORTED: &str = "a revocation list in it is damaged or unsupported. It must be a \
    complete list of version 2, which openssl ca writes if its configuration has a crlnumber";

/// The lists in a CA file. Fails unless each can be applied.
pub(super) fn read(path: &Path) -> Result<Vec<List>, String> {
    let text = pem::text(path)?;
    let lists: Result<Vec<_>, _> = List::pem_slice_iter(text.as_bytes()).collect();
    let lists = lists.map_err(|error| unusable(path, &error))?;
    if text.matches("\nCertificate Revocation List (CRL):").count() > lists.len() {
        return Err(unusable(path, &"a revocation list in it is only text: omit openssl's -noout"));
    }
    if !lists.is_empty() {
        check(&lists, &certificates(path)?).map_err(|why| unusable(path, &why))?;
    }
    Ok(lists)
}

fn check(lists: &[List], authorities: &[CertificateDer<'static>]) -> Result<(), &'static str> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    verifier.with_crls(lists.to_vec()).build().map_err(|_| UNSUPPORTED)?;

    let authorities = Vec::from_iter(authorities.iter().filter_map(|der| signed_fields(der)));
    let mut issuers = BTreeSet::new();
    for list in lists {
        let issuer = field(list, LIST_ISSUER).ok_or(UNSUPPORTED)?;
        // A renewed CA has two certificates with one key. An intermediate CA may have none here.
        let named = authorities.iter().filter(|fields| fields.get(SUBJECT) == Some(&issuer));
        let keys = BTreeSet::from_iter(named.filter_map(|fields| fields.get(PUBLIC_KEY)));
        if keys.len() > 1 {
            return Err("two CAs in it have the name of a revocation list's issuer: give the new \
                        CA its own name, as kvcli tls init does in a new directory");
        }
        if keys.iter().any(|key| has_signed(key, list) != Some(true)) {
            return Err("a revocation list in it is not signed by the CA that it names, or with \
                        an unsupported algorithm: replace the list, or remove it");
        }
        if !issuers.insert(issuer) {
            return Err("it has two revocation lists of one CA: keep only the newer one");
        }
    }
    Ok(())
}

/// Whether one of the lists names this certificate.
pub(super) fn is_revoked(certificate: &[u8], lists: &[List]) -> bool {
    let fields = signed_fields(certificate).unwrap_or_default();
    let of_issuer = |list: &&List| field(list, LIST_ISSUER).as_ref() == fields.get(ISSUER);
    let entries = lists.iter().filter(of_issuer).flat_map(entries);
    entries.filter_map(|entry| elements(&entry)).any(|entry| entry.first() == fields.get(SERIAL))
}

/// How many certificates the lists name.
pub(super) fn count(lists: &[List]) -> u64 {
    lists.iter().flat_map(entries).count() as u64
}

/// An empty list has its extensions in place of the entries, and they are no sequence.
fn entries(list: &List) -> Vec<Vec<u8>> {
    field(list, LIST_ENTRIES).and_then(|entries| elements(&entries)).unwrap_or_default()
}

fn field(list: &[u8], position: usize) -> Option<Vec<u8>> {
    elements(elements(list)?.first()?)?.into_iter().nth(position)
}

fn has_signed(key_info: &[u8], list: &[u8]) -> Option<bool> {
    let bits = yasna::parse_der(elements(key_info)?.get(1)?, |reader| reader.read_bitvec_bytes());
    is_signed_with(&bits.ok()?.0, list)
}
