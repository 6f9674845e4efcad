//! What the program tells systemd, if that has started it (`Type=notify`): that the node serves,
//! that it is alive, and that it stops.
//!
//! Alive means that time passes for the node: its ticker and whoever holds the locks that the
//! ticker needs are at work. A node without a leader is alive. To start it anew would not help.

use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use sd_notify::NotifyState;

use crate::kv::Kv;
use crate::node::Handle;
use crate::raft::Raft;

/// How often the node is looked at until it serves.
const LOOK: Duration = Duration::from_millis(50);

/// How often the line is renewed that `systemctl status` shows, if there is no watchdog.
const STATUS: Duration = Duration::from_secs(10);

/// Reports until the other end of `ended` is dropped. Returns at once if nobody has asked for
/// reports.
pub(super) fn report(node: &Handle<Kv>, ended: &Receiver<()>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut serves = false;
    let mut ticks = 0;
    // Half of the time after which systemd gives the node up.
    let interval = sd_notify::watchdog_enabled().map_or(STATUS, |time| time / 2);
    loop {
        let (is_served, line) = node.with_raft(|raft| (raft.leader().is_some(), described(raft)));
        let mut news = vec![NotifyState::Status(&line)];
        if is_served && !serves {
            serves = true;
            news.push(NotifyState::Ready);
        }
        let now = node.ticks();
        if now > ticks {
            ticks = now;
            news.push(NotifyState::Watchdog);
        }
        tell(&news);
        let pause = if serves { interval } else { LOOK };
        if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// The node begins to stop.
pub(super) fn stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn tell(news: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(news) {
        log::warn!("cannot tell systemd how the node is: {error}");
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
