//! Renews a certificate by signing it again with new dates and a new serial number.
//!
//! Its key, names and usages stay. So the private key is not needed, and a node that reloads its
//! files never sees a certificate beside the wrong key.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::SigningKey;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;

use super::common_name::{elements, is_signed_with, signed_fields};
use super::credentials::certificates;
use super::foreign::time;
use super::{Authority, revocation};

// Positions among the signed fields (RFC 5280, 4.1).
const SERIAL: usize = 0;
const ALGORITHM: usize = 1;
const VALIDITY: usize = 3;
const PUBLIC_KEY: usize = 5;

/// When the first certificate in a file expires, in Unix seconds; `None` if there is none.
pub(crate) fn expiry(path: &Path) -> Option<u64> {
    let fields = signed_fields(certificates(path).ok()?.first()?)?;
    let validity = elements(fields.get(VALIDITY)?)?;
    Some(time(validity.get(1)?)?.as_secs())
}

/// Whether the first certificate in a file is valid for a host; `None` if there is none.
pub(crate) fn names_host(path: &Path, host: &str) -> Option<bool> {
    let all = certificates(path).ok()?;
    let certificate = ParsedCertificate::try_from(all.first()?).ok()?;
    Some(verify_server_name(&certificate, &ServerName::try_from(host).ok()?).is_ok())
}

/// The renewed contents of a certificate file, which may be `ca_file` itself.
pub(crate) fn renew(authority: &Authority, path: &Path, ca_file: &Path) -> Result<String, String> {
    let all = certificates(path)?;
    let [certificate] = &all[..] else {
        return Err("it holds several certificates".into());
    };
    if PrivateKeyDer::from_pem_file(path).is_ok() {
        return Err("it also holds a private key".into());
    }
    // Otherwise any certificate that was copied into the directory would become trusted.
    if is_signed_with(authority.key().public_key_raw(), certificate) != Some(true) {
        return Err("another CA has signed it".into());
    }
    // A new serial number would undo a revocation.
    if ca_file.exists() && revocation::is_revoked(certificate, &revocation::read(ca_file)?) {
        return Err("it is revoked: delete it and its key".into());
    }

    let der = signed_again(authority, certificate).ok_or("it cannot be signed again")?;
    let lists = revocation::read(path)?;
    let lists = String::from_iter(lists.iter().map(|list| pem("X509 CRL", list)));
    Ok(pem("CERTIFICATE", &der) + &lists)
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines = Vec::from_iter(der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)));
    let body = lines.join("\n");
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

fn signed_again(authority: &Authority, certificate: &[u8]) -> Option<Vec<u8>> {
    let fields_of =
        |pem: &str| signed_fields(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?);
    // Newly issued certificates supply the dates and a random serial number.
    let issued = fields_of(&authority.client("template").ok()?.certificate)?;
    let own = fields_of(&authority.pair().ok()?.certificate)?;

    let mut fields = signed_fields(certificate)?;
    let is_authority = *fields.get(PUBLIC_KEY)? == own[PUBLIC_KEY];
    let dated = if is_authority { &own } else { &issued };
    fields[SERIAL].clone_from(&issued[SERIAL]);
    fields[ALGORITHM].clone_from(&issued[ALGORITHM]);
    fields[VALIDITY].clone_from(&dated[VALIDITY]);

    // The optional version precedes these fields.
    let mut all = elements(elements(certificate)?.first()?)?;
    all.truncate(all.len() - fields.len());
    all.extend(fields);

    let signed = sequence(&all);
    let signature = authority.key().sign(&signed).ok()?;
    let bits =
        yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, 8 * signature.len()));
    Some(sequence(&[signed, issued[ALGORITHM].clone(), bits]))
}

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|items| parts.iter().for_each(|part| items.next().write_der(part)));
    })
}
