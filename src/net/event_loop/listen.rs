//! Opens a listening socket. `[::]` means every address of the machine: those of IPv6 and IPv4, or
//! only the latter if the kernel lacks IPv6. So one container image runs on any network.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use mio::net::TcpListener;
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use crate::net::error::NetError;

pub(in crate::net) fn bind(address: SocketAddr) -> Result<TcpListener, NetError> {
    with_fallback(address, open).map_err(|source| match source.kind() {
        ErrorKind::AddrInUse => NetError::AddressInUse { address },
        _ => NetError::Bind { address, source },
    })
}

fn with_fallback<T>(
    address: SocketAddr,
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let lacks_ipv6 = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    match open(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6(&error) => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        opened => opened,
    }
}

fn open(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // The default depends on the sysctl net.ipv6.bindv6only.
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    // All clients connect at once after a failover. The kernel caps this at its `somaxconn`.
    socket.listen(i32::MAX)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Undoes the mapping of an IPv4 address into IPv6 by a listener at `[::]`.
pub(crate) fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wildcard_falls_back_to_ipv4_and_only_if_the_kernel_lacks_ipv6() {
        let bound = |address: &str, error: Errno| {
            let open = |at: SocketAddr| if at.is_ipv6() { Err(error.into()) } else { Ok(at) };
            with_fallback(address.parse().unwrap(), open).ok().map(|at| at.to_string())
        };
        assert_eq!(bound("[::]:7000", Errno::AFNOSUPPORT).unwrap(), "0.0.0.0:7000");
        assert_eq!(bound("[::]:7000", Errno::ADDRINUSE), None);
        assert_eq!(bound("[::1]:7000", Errno::AFNOSUPPORT), None);
    }

    #[test]
    fn only_an_ipv4_address_that_was_mapped_into_ipv6_is_unmapped() {
        let shown = |address: &str| unmapped(address.parse().unwrap()).to_string();
        assert_eq!(shown("[::ffff:127.0.0.1]:7000"), "127.0.0.1:7000");
        for address in ["127.0.0.1:7000", "[::1]:7000", "[::7f00:1]:7000", "[fe80::1%2]:7000"] {
            assert_eq!(shown(address), address);
        }
    }
}
