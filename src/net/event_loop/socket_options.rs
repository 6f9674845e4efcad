//! The options of sockets that neither the standard library nor mio can set.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use mio::net::TcpStream;
use rustix::io::Errno;
use rustix::net::sockopt;
use socket2::{Domain, Socket, Type};

/// How long an accepted connection may be silent before the kernel probes whether the other machine
/// is still there.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// The time between two probes, and after how many unanswered probes the kernel closes the
/// connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The idle time and the interval of keep-alive probes between peers.
const PEER_KEEPALIVE: Duration = Duration::from_secs(1);

/// With its headers, such a segment is below the smallest MTU of IPv6 and of common tunnels.
const SMALL_SEGMENT_BYTES: u32 = 1024;

/// Configures an accepted socket. Keep-alive frees the slots of vanished machines.
pub(crate) fn set_accepted(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Configures a socket to a peer. It fails once data stays unacknowledged for `timeout`. Otherwise
/// TCP's backoff could delay recovery from a long partition by up to two minutes.
pub(crate) fn set_dialled(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(socket, millis)?;
    }
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let _ = timeout;
    Ok(())
}

/// Makes the timeout of [`set_dialled`] apply to an idle connection too. Followers send each other
/// nothing, and would otherwise notice a broken link only in an election.
pub(crate) fn probe_while_idle(socket: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, PEER_KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(socket, PEER_KEEPALIVE)?;
    Ok(())
}

/// As [`TcpStream::connect`], for a path that may drop full-size packets. The limit must be set
/// before the handshake, which announces it to the other side.
pub(crate) fn connect_with_small_segments(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_mss(SMALL_SEGMENT_BYTES)?;
    match rustix::net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(TcpStream::from_std(socket.into())),
        Err(error) => Err(error.into()),
    }
}
