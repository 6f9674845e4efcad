//! Peer addresses and DNS resolution.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;

use super::directory::DialerId;
use crate::net::event_loop::signals::LoopSignals;

/// A peer's IP address or host name.
///
/// DNS lookups block and cannot be cancelled, so each runs on a detached `resolve` thread, at most
/// one per dialer, which owns only a reference to [`LoopSignals`]. Once all resolved addresses have
/// been tried, the name is resolved again, since it may have moved.
pub(crate) enum Address {
    Fixed(SocketAddr),
    Name {
        text: String,
        /// Resolved addresses still to try, the next one last.
        untried: Vec<SocketAddr>,
    },
}

/// The event loop's next step to dial a peer.
pub(crate) enum Lookup {
    /// The event loop dials this address.
    Dial(SocketAddr),
    /// A lookup is running; [`LoopSignals::push_resolved`] delivers the result.
    Resolving,
    /// The thread that would look the name up could not be started.
    Failed(io::Error),
}

impl Address {
    /// Parses an address; `None` if the text is not of the form `HOST:PORT`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return Some(Address::Fixed(address));
        }
        let (host, port) = text.rsplit_once(':')?;
        let sound = !host.is_empty() && !host.contains([':', ' ', '/']);
        (sound && port.parse::<u16>().is_ok_and(|port| port > 0)).then(|| Address::Name {
            text: text.to_string(),
            untried: Vec::new(),
        })
    }

    /// The next address to dial. Starts a lookup if none is left.
    pub(crate) fn next(&mut self, dialer: DialerId, signals: &Arc<LoopSignals>) -> Lookup {
        let (text, untried) = match self {
            Address::Fixed(address) => return Lookup::Dial(*address),
            Address::Name { text, untried } => (text.clone(), untried),
        };
        if let Some(address) = untried.pop() {
            return Lookup::Dial(address);
        }
        let signals = signals.clone();
        let lookup = move || {
            let found = text.to_socket_addrs().map(Iterator::collect);
            signals.push_resolved((dialer, found));
        };
        match thread::Builder::new().name("resolve".into()).spawn(lookup) {
            Ok(_) => Lookup::Resolving,
            Err(error) => Lookup::Failed(error),
        }
    }

    /// Stores a lookup's result and returns the first address to dial.
    pub(crate) fn resolved(&mut self, mut found: Vec<SocketAddr>) -> Option<SocketAddr> {
        found.reverse();
        let first = found.pop();
        if let Address::Name { untried, .. } = self {
            *untried = found;
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        for good in [
            "127.0.0.1:1",
            "[::1]:7001",
            "localhost:7001",
            "node-1.example.org:80",
        ] {
            assert!(Address::parse(good).is_some(), "{good}");
        }
        for bad in [
            "",
            ":7001",
            "localhost",
            "localhost:",
            "localhost:70000",
            "localhost:0",
            "::1:x",
            "a b:1",
        ] {
            assert!(Address::parse(bad).is_none(), "{bad}");
        }
    }
}
