//! Resolves `HOST:PORT` and chooses the address to dial: for peers, clients and forwarding alike.
//!
//! A name's addresses are tried in turn, one per connection. Then the name is resolved again, since
//! it may have moved.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt;

pub(crate) const NO_ADDRESS: &str = "the host name has no address";

/// How many of a name's addresses are tried.
const MAX_ADDRESSES: usize = 8;

/// How long [`Target::next_blocking`] reuses a lookup, so that retries do not flood DNS.
const LOOKUP_TTL: Duration = Duration::from_millis(500);

/// Whether the text has the form `HOST:PORT`.
pub(crate) fn is_valid(text: &str) -> bool {
    let is_name = |(host, port): (&str, &str)| {
        let is_host = !host.is_empty() && !host.contains([':', ' ', '/']);
        is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
    };
    text.parse::<SocketAddr>().is_ok() || text.rsplit_once(':').is_some_and(is_name)
}

/// Returns at least one address. Blocks for as long as DNS takes.
pub(crate) fn resolve(text: &str) -> io::Result<Vec<SocketAddr>> {
    let found: Vec<_> = text.to_socket_addrs()?.take(MAX_ADDRESSES).collect();
    if found.is_empty() { Err(io::Error::other(NO_ADDRESS)) } else { Ok(found) }
}

/// Connects to the first address that accepts, giving each at most `timeout`.
pub(crate) fn connect(text: &str, until: Instant, timeout: Duration) -> io::Result<TcpStream> {
    let mut result = Err(io::Error::other("no time was left to connect"));
    for address in resolve(text)? {
        let remaining = until.saturating_duration_since(Instant::now());
        if remaining.is_zero() || result.is_ok() {
            break;
        }
        result = TcpStream::connect_timeout(&address, remaining.min(timeout));
    }
    result
}

/// Makes the kernel discard unsent bytes when the socket closes, also if the process is killed.
///
/// After a normal close, it would retransmit them for minutes. A write that was given up during a
/// partition could then arrive long after the partition, and replace a newer value.
pub(crate) fn reset_on_close(socket: impl AsFd) -> io::Result<()> {
    Ok(sockopt::set_socket_linger(socket, Some(Duration::ZERO))?)
}

/// A server that an event loop dials again and again.
pub(crate) struct Target {
    text: String,
    /// The resolved addresses that are still to be dialled, in reverse order.
    untried: Vec<SocketAddr>,
    /// The last blocking lookup, and when it ended.
    cached: Option<(Instant, Result<Vec<SocketAddr>, String>)>,
}

impl Target {
    pub(crate) fn new(text: &str) -> Self {
        Self { text: text.to_string(), untried: Vec::new(), cached: None }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// The address for the next connection; `None` if the name must be [resolved](resolve) first.
    pub(crate) fn next(&mut self) -> Option<SocketAddr> {
        self.untried.pop().or_else(|| self.text.parse().ok())
    }

    /// Stores the result of a lookup.
    pub(crate) fn resolved(&mut self, found: &[SocketAddr]) {
        self.untried = found.iter().rev().copied().collect();
    }

    /// As [`next`](Self::next), but resolves the name on this thread.
    pub(crate) fn next_blocking(&mut self) -> Result<SocketAddr, String> {
        loop {
            if let Some(address) = self.next() {
                return Ok(address);
            }

            self.cached.take_if(|(at, _)| at.elapsed() >= LOOKUP_TTL);
            let (_, found) = self.cached.get_or_insert_with(|| {
                let found = resolve(&self.text).map_err(|error| error.to_string());
                (Instant::now(), found)
            });
            let found = found.clone()?;
            self.resolved(&found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "[::1]:7001", "node-1.example.org:80"] {
            assert!(is_valid(good), "{good}");
        }
        for bad in ["", ":7001", "h", "h:", "h:70000", "h:0", "::1:x", "a b:1"] {
            assert!(!is_valid(bad), "{bad}");
        }
    }

    #[test]
    fn each_address_is_tried_once_before_the_name_is_resolved_again() {
        let found = ["[::1]:1", "127.0.0.1:1"].map(|it| it.parse().unwrap());
        let mut name = Target::new("kv.test:1");
        name.resolved(&found);
        let tried = [(); 3].map(|()| name.next());
        assert_eq!(tried, [Some(found[0]), Some(found[1]), None]);
        let mut fixed = Target::new("[::1]:1");
        assert_eq!([fixed.next(), fixed.next()], [Some(found[0]); 2]);
    }
}
