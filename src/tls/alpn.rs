//! Protocol negotiation (ALPN), on which gRPC clients insist.
//!
//! A server with ALPN refuses clients that offer only other protocols. So it is enabled only for
//! those that offer HTTP/2.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::Acceptor;

const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";

/// A configuration that prefers HTTP/1.1, and one that prefers HTTP/2. Proxies offer both, and pass
/// gRPC on in whichever is chosen.
pub(super) fn enable(config: ServerConfig) -> [Arc<ServerConfig>; 2] {
    [[HTTP1, HTTP2], [HTTP2, HTTP1]].map(|names| {
        let mut config = config.clone();
        config.alpn_protocols = names.map(<[u8]>::to_vec).into();
        Arc::new(config)
    })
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
