//! TLS towards the Redis and etcd servers that `kvcli import` reads.
//!
//! Unlike nodes, these may speak only TLS 1.2, and may have one CA for themselves and another for
//! their clients. The operator may [pin](super::pins) a certificate that cannot pass the usual
//! checks.

use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::SECP384R1;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};

use super::credentials::{Settings, certificates, name_of, private_key, provider, roots};
use super::error::{explain, unusable};
use super::pins::Pin;
use super::session::Session;
use super::trust::Trust;

/// Reads the files, and starts a session with the server at `host:port`. `protocols` are offered
/// with ALPN.
pub(crate) fn call(
    settings: &Settings,
    address: &str,
    protocols: &[&str],
) -> Result<Session, String> {
    let mut provider = Arc::unwrap_or_clone(provider());
    // In TLS 1.2, a server can use a P-384 certificate only if the client offers that group.
    provider.kx_groups.push(SECP384R1);
    let provider = Arc::new(provider);

    let own = settings.own.as_ref().map(|(chain, key)| certified_key(chain, key, &provider));
    let own = own.transpose()?;
    let pinned = certificates(&settings.authority)?;
    let roots = roots(&pinned, &settings.authority)?;

    let chain = own.as_ref().map(|key| &key.cert[..]);
    let lists = settings.lists()?;
    let trust = Trust::new(&roots, &lists, &provider, chain);
    let trust = trust.map_err(|why| unusable(&settings.authority, &why))?;
    let pins = pinned.iter().filter_map(|certificate| Pin::of(certificate, &lists));
    let verifier = trust.with_pins(pins.collect());

    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(|error| explain(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => config.with_no_client_auth(),
    };

    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(Session::call(Arc::new(config), name_of(address)?)?.explaining(advise))
}

/// The client's certificate and key. Only the server can judge that certificate.
fn certified_key(
    chain: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    // The path may be the key itself, so this error does not quote it.
    std::fs::metadata(key)
        .map_err(|error| format!("cannot use the private key's file: {error}"))?;
    let signer = provider.key_provider.load_private_key(private_key(key)?);
    let signer = signer.map_err(|error| unusable(key, &error))?;
    let own = CertifiedKey::new(certificates(chain)?, signer);

    let certified = own.cert.first().and_then(|certificate| Pin::of(certificate, &[]));
    let matches = match (certified, own.key.public_key()) {
        (Some(certified), Some(actual)) => certified.public_key[..] == actual[..],
        _ => true,
    };
    if !matches {
        let why = "the private key does not belong to the certificate";
        return Err(unusable(chain, &why));
    }
    Ok(own)
}

fn advise(error: &Error) -> String {
    use AlertDescription::{HandshakeFailure, ProtocolVersion};
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext, Revoked};
    match error {
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } | Revoked,
        ) => explain(error),
        Error::InvalidCertificate(_) => format!(
            "{}. To trust exactly this server, give its own certificate file as the CA",
            explain(error)
        ),
        Error::PeerIncompatible(_) | Error::AlertReceived(HandshakeFailure | ProtocolVersion) => {
            "the TLS handshake failed. The server may want a client certificate. It must offer TLS \
             1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20, and its key may not be P-521, as that \
             of etcd --auto-tls is"
                .into()
        }
        _ => explain(error),
    }
}
