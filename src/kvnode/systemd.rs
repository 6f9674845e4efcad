//! systemd notifications (`Type=notify`): readiness, watchdog and shutdown.
//!
//! A node is ready once it knows a leader and has replayed the log that it started with.
//!
//! The watchdog is fed while the ticker advances, which also shows that its locks are not stuck. A
//! node without a leader counts as alive, because a restart would not help.

use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use sd_notify::NotifyState;

use crate::kv::Kv;
use crate::node::Handle;
use crate::raft::{Index, Raft};
use crate::util::plural::counted;

/// Polling interval until the node is ready.
const POLL: Duration = Duration::from_millis(50);

/// Refresh interval of the `systemctl status` line if there is no watchdog.
const STATUS: Duration = Duration::from_secs(10);

/// Reports until the sender of `ended` is dropped. Does nothing outside systemd.
pub(super) fn report(node: &Handle<Kv>, ended: &Receiver<()>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }

    let logged = node.with_raft(|raft| raft.last().index);
    let mut serves = false;
    let mut ticks = 0;
    let interval = sd_notify::watchdog_enabled().map_or(STATUS, |time| time / 2);

    loop {
        let (is_served, line) = node.with_raft(|raft| readiness(raft, logged));
        let mut states = vec![NotifyState::Status(&line)];
        if is_served && !serves {
            serves = true;
            states.push(NotifyState::Ready);
        }
        let current_ticks = node.ticks();
        if current_ticks > ticks {
            ticks = current_ticks;
            states.push(NotifyState::Watchdog);
        }
        notify(&states);

        let pause = if serves { interval } else { POLL };
        if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

pub(super) fn stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = notify_abstract(states).unwrap_or_else(|| sd_notify::notify(states)) {
        log::warn!("cannot notify systemd: {error}");
    }
}

/// Notifies systemd through an abstract socket, whose name the library would take for a path.
/// Returns `None` if `NOTIFY_SOCKET` names no abstract socket.
#[cfg(target_os = "linux")]
fn notify_abstract(states: &[NotifyState<'_>]) -> Option<std::io::Result<()>> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let socket = std::env::var_os("NOTIFY_SOCKET")?;
    let address = SocketAddr::from_abstract_name(socket.as_encoded_bytes().strip_prefix(b"@")?);
    let text: String = states.iter().map(|state| format!("{state}\n")).collect();
    let send = |address| UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &address);
    Some(address.and_then(send).map(drop))
}

#[cfg(not(target_os = "linux"))]
fn notify_abstract(_: &[NotifyState<'_>]) -> Option<std::io::Result<()>> {
    None
}

/// Whether a node that started with a log up to `logged` is ready, and its status line.
fn readiness(raft: &Raft, logged: Index) -> (bool, String) {
    // A leader may have replaced the end of that log by fewer entries.
    let left = logged.min(raft.last().index).saturating_sub(raft.applied_index());
    match raft.leader() {
        Some(_) if left > 0 => {
            (false, format!("replays its log: {} left", counted(left, "entry", "entries")))
        }
        leader => (leader.is_some(), described(raft)),
    }
}

fn described(raft: &Raft) -> String {
    let term = raft.term();
    match raft.leader().filter(|_| raft.hears_leader()) {
        _ if raft.is_removed() => "was removed from the cluster".into(),
        Some(leader) if leader == raft.id() => format!("leads in term {term}"),
        Some(leader) => format!("follows node {leader} in term {term}"),
        None => format!("knows no leader in term {term}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{
        Config, Configuration, Entry, EntryId, Envelope, HardState, Message, Payload,
    };

    #[test]
    fn a_follower_is_not_ready_while_entries_from_before_its_start_are_unapplied() {
        let config = Config::new(1, Configuration::of_voters(1..=3), 1);
        let entry =
            Entry { id: EntryId { term: 1, index: 1 }, time_ms: 0, payload: Payload::Empty };
        let mut raft = Raft::new(config, HardState { term: 1, vote: None }, vec![entry]);
        assert!(!readiness(&raft, 0).0);
        raft.step(Envelope {
            from: 2,
            from_dir: 2,
            to: 1,
            to_dir: Some(1),
            term: 1,
            message: Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 },
        });
        assert_eq!(readiness(&raft, 5), (false, "replays its log: 1 entry left".into()));
        assert!(readiness(&raft, 0).0);
    }
}
