//! Reads the common name of a certificate's subject, by which etcd names a user.

use yasna::{ASN1Result, BERReader, Tag};

use super::credentials::provider;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// The common name of the certificate's subject; `None` unless there is exactly one, because
/// programs disagree on which of several counts.
pub(super) fn of(certificate: &[u8]) -> Option<Vec<u8>> {
    // The subject follows the serial number, the algorithm, the issuer and the validity.
    let names = yasna::parse_der(signed_fields(certificate)?.get(4)?, common_names).ok()?;
    <[_; 1]>::try_from(names).ok().map(|[name]| name)
}

/// The elements of a DER sequence.
pub(super) fn elements(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der())).ok()
}

/// The fields that the issuer has signed, from the serial number on.
pub(super) fn signed_fields(certificate: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut signed = elements(elements(certificate)?.first()?)?;
    let tag = yasna::parse_der(signed.first()?, |reader| reader.read_tagged_der()).ok()?.tag();
    let has_version = tag == Tag::context(0);
    Some(signed.split_off(usize::from(has_version)))
}

/// Whether the holder of this public key has signed a certificate or a revocation list.
pub(super) fn is_signed_with(key: &[u8], der: &[u8]) -> Option<bool> {
    let parts = elements(der)?;
    let (signature, _) =
        yasna::parse_der(parts.get(2)?, |reader| reader.read_bitvec_bytes()).ok()?;
    let mut algorithms = provider().signature_verification_algorithms.all.iter();
    Some(algorithms.any(|algorithm| algorithm.verify_signature(key, &parts[0], &signature).is_ok()))
}

fn common_names(subject: BERReader) -> ASN1Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    subject.read_sequence_of(|attributes| {
        attributes.read_set_of(|attribute| {
            attribute.read_sequence(|fields| {
                let (kind, value) = (fields.next().read_oid()?, fields.next().read_tagged_der()?);
                if *kind.components() == COMMON_NAME {
                    names.push(value.value().to_vec());
                }
                Ok(())
            })
        })
    })?;
    Ok(names)
}
