//! Reads PEM files.
//!
//! The parser of rustls silently skips what it does not recognize, which may be a CA or a
//! revocation list. So a file is refused if it has encoded data that the parser would skip. Other
//! text, such as that of `openssl x509 -text`, and lines that begin with `#` are allowed.

use std::path::Path;

use super::error::unusable;
use crate::util::input::{self, BOM};

/// The length of a line of base64 in PEM (RFC 7468).
const LINE: usize = 64;

const BINARY: &str = "is binary, such as DER or UTF-16: convert DER with openssl x509, crl or \
    pkey -inform DER, and save text as UTF-8";
const JOINED: &str = "lacks a line break before or after a BEGIN or END marker: add it";
const UNENDED: &str = "begins a section that has no END line: restore it, without indentation";
const OUTSIDE: &str = "would be ignored, because it is in no PEM section: begin each section with \
    its -----BEGIN line, without indentation, or delete it";
const UNSUPPORTED: &str = "begins an unsupported kind of section: convert PKCS #7 with openssl \
    pkcs7 -print_certs, and a TRUSTED CERTIFICATE with openssl x509";

/// A file's text without byte-order marks, of which concatenated files have several. Text between
/// the sections may be in any 8-bit encoding.
pub(crate) fn text(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| unusable(path, &error))?;
    input::refuse_utf16(&bytes).map_err(|error| unusable(path, &error))?;
    let text = String::from_utf8_lossy(&bytes).replace(BOM, "").replace("\r\n", "\n");
    // The line itself is not quoted, because it may be part of a key.
    check(&text).map_err(|(line, why)| unusable(path, &format_args!("line {line} {why}")))?;
    Ok(text)
}

fn check(text: &str) -> Result<(), (usize, &'static str)> {
    let mut begun = None;
    for (number, line) in (1..).zip(text.split(['\n', '\r'])) {
        let [has_begin, has_end] = ["-----BEGIN", "-----END"].map(|marker| line.contains(marker));
        // All DER has such bytes in its tags.
        if line.bytes().any(|byte| byte < b'\t') {
            return Err((number, BINARY));
        } else if line.trim_start().starts_with('#') {
            continue;
        } else if has_end && (has_begin || has_base64(line)) {
            return Err((number, JOINED));
        }

        match (begun, line.strip_prefix("-----BEGIN ")) {
            (None, Some(label)) if is_supported(label) => begun = Some(number),
            (None, Some(_)) => return Err((number, UNSUPPORTED)),
            (None, None) if has_begin || has_end || has_base64(line) => {
                return Err((number, OUTSIDE));
            }
            (Some(start), _) if has_begin => return Err((start, UNENDED)),
            (Some(_), _) if line.starts_with("-----END ") => begun = None,
            _ => {}
        }
    }
    begun.map_or(Ok(()), |start| Err((start, UNENDED)))
}

/// Keys, parameters and signing requests may share a file with certificates.
fn is_supported(label: &str) -> bool {
    let label = label.trim_end().trim_end_matches('-');
    matches!(label, "CERTIFICATE" | "X509 CRL")
        || ["KEY", "PARAMETERS", "REQUEST"].iter().any(|end| label.ends_with(end))
}

/// Hexadecimal fingerprints are as long, but have letters of only one case.
fn has_base64(line: &str) -> bool {
    line.split(|c: char| !c.is_ascii_alphanumeric() && c != '+' && c != '/').any(|word| {
        word.len() >= LINE && word.contains(char::is_uppercase) && word.contains(char::is_lowercase)
    })
}
