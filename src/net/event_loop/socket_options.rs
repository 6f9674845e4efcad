//! The options of sockets that neither the standard library nor mio can set.

use std::io;
use std::time::Duration;

use mio::net::TcpStream;
use rustix::net::sockopt;

/// How long an accepted connection may be silent before the kernel probes whether the other machine
/// is still there.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// The time between two probes, and after how many unanswered probes the kernel closes the
/// connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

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
