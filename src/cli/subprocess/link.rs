//! The messages between kvcli and its [guard](super::guard), one per packet of a socket pair.
//!
//! The socket is the guard's standard input, so the program's input travels in the first packet.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::wire::codec;

const PACKET_BYTES: usize = 32;

/// From kvcli to the guard.
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Moves the deadline to this value of [`now`]. It is absolute, so a delay cannot extend it.
    Extend(Duration),
    /// Sends this signal to the program.
    Signal(i32),
    /// Kills all descendants.
    Kill,
    /// Ends the guard and lets the remaining descendants run.
    Detach,
}

/// From the guard to kvcli.
#[derive(Serialize, Deserialize)]
pub enum Report {
    /// The program could not be started, with this `errno`.
    Failed(i32),
    /// The program has ended with this wait status. Its descendants may still run.
    Exited(i32),
    /// The deadline has passed, and the guard kills all descendants.
    Expired,
}

/// The time since boot, including suspends. Both processes read the same clock.
pub fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("the time since boot is positive")
}

/// Returns kvcli's end, which does not block, and the guard's end, where the first deadline and
/// kvcli's standard input are already queued.
pub fn open(deadline: Duration) -> io::Result<(OwnedFd, OwnedFd)> {
    let (ours, theirs) =
        net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;

    let stdin = io::stdin();
    let descriptors = [stdin.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let packet = codec::to_bytes(&deadline);
    net::sendmsg(&ours, &[IoSlice::new(&packet)], &mut control, SendFlags::empty())?;

    rustix::io::ioctl_fionbio(&ours, true)?;
    Ok((ours, theirs))
}

/// Receives what [`open`] has queued.
pub fn receive_start(socket: impl AsFd) -> io::Result<(OwnedFd, Duration)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut packet = [0; PACKET_BYTES];
    let buffers = &mut [IoSliceMut::new(&mut packet)];
    let length = net::recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;

    let input = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let deadline = codec::decode(&packet[..length]).ok();
    Ok(input.zip(deadline).ok_or(Errno::PROTO)?)
}

/// Sends a message. It is lost only if the other process is dead or stopped, which both handle.
pub fn send(socket: impl AsFd, message: &impl Serialize) {
    let _ = net::send(socket, &codec::to_bytes(message), SendFlags::NOSIGNAL);
}

/// The next message; `None` if the socket has closed or, at kvcli's end, is empty.
pub fn receive<T: DeserializeOwned>(socket: impl AsFd) -> Option<T> {
    let mut packet = [0; PACKET_BYTES];
    loop {
        match rustix::io::read(&socket, &mut packet) {
            // A peer that exits with unread packets causes one reset, ahead of its last messages.
            Err(Errno::INTR | Errno::CONNRESET) => {}
            length => return codec::decode(&packet[..length.ok()?]).ok(),
        }
    }
}
