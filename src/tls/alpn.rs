//! Protocol negotiation (ALPN), on which gRPC clients insist.
//!
//! A server with ALPN refuses clients that offer only other protocols. So it is enabled only for
//! those that offer HTTP/2.

use rustls::ServerConfig;
use rustls::server::Acceptor;

const HTTP2: &[u8] = b"h2";

/// Prefers HTTP/1.1, because browsers offer both and HTTP/2 serves only gRPC.
pub(super) fn enable(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = vec![b"http/1.1".to_vec(), HTTP2.to_vec()];
    config
}

/// Whether these bytes begin with a complete `ClientHello` that offers HTTP/2.
pub(super) fn offers_http2(mut hello: &[u8]) -> bool {
    let mut acceptor = Acceptor::default();
    while acceptor.read_tls(&mut hello).is_ok_and(|len| len > 0) {
        match acceptor.accept() {
            Ok(Some(accepted)) => {
                let offered = accepted.client_hello().alpn();
                return offered.is_some_and(|mut names| names.any(|name| name == HTTP2));
            }
            Ok(None) => {}
            Err(_) => break,
        }
    }
    false
}
