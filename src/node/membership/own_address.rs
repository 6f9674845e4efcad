//! Records this node's new address in the log after its settings have changed.
//!
//! A setting takes effect once, when it changes. Otherwise a settings file from before a `kvcli
//! member move` would undo the move whenever the recorded address is briefly unreachable.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use super::allowlist::{Allowlist, Until};
use crate::machine::StateMachine;
use crate::node::peers::tcp::Tcp;
use crate::node::shared::Shared;
use crate::node::{Config, Transport};
use crate::raft::Raft;
use crate::storage::{Disk, StorageError, address_setting};
use crate::wire::client::{Answer, Ask};
use crate::wire::members::ChangeRequest;

/// Longer than the leader's probe takes.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a refusal, each of which the leader writes to its audit log.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// How the address in the settings compares with the setting that an earlier start has saved.
///
/// The age decides whether the node [has moved](AddressSetting::has_moved), and whether the setting
/// [is pending](AddressSetting::is_pending):
///
/// | age | a setting that differs from the recorded address is a move | the setting is pending |
/// | --- | --- | --- |
/// | `Unchanged` | no | no |
/// | `Changed` | yes | yes |
/// | `Outdated` | no | if the recorded address is evidently wrong |
/// | `Unknown` | yes | if the recorded address is evidently wrong |
///
/// Without a recorded address, both answers are no. A move that an earlier start has begun
/// continues in every case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    /// The saved setting is the same.
    Unchanged,
    /// The saved setting is another address.
    Changed,
    /// No setting is saved, but this one is evidently old. The node has a listen address, and
    /// either listens at the recorded address or has a certificate that lacks the setting's host.
    Outdated,
    /// No setting is saved, and nothing shows whether the setting or the log is newer.
    Unknown,
}

impl Age {
    fn of(config: &Config, address: &str, saved: Option<&str>, recorded: Option<&str>) -> Self {
        match (saved, config.listen.as_deref()) {
            (Some(saved), _) if saved == address => Self::Unchanged,
            (Some(_), _) => Self::Changed,
            (None, Some(listen)) if Some(listen) == recorded => Self::Outdated,
            (None, Some(_)) if !is_accepted(config, address) => Self::Outdated,
            (None, _) => Self::Unknown,
        }
    }
}

/// This node's address in its settings, compared with its data directory.
pub(crate) struct AddressSetting {
    address: String,
    disk: Arc<dyn Disk>,
    /// Whether `address` is only where the node listens. A proxy may be in front of it, so it is
    /// never recorded.
    is_listen_only: bool,
    is_saved: bool,
    /// Whether the setting is newer than the log, and has yet to take effect.
    is_pending: bool,
    /// Whether this node is at a new address, and needs an [`Allowlist`].
    has_moved: bool,
    /// Whether the certificate lacks the recorded host, so that peers would refuse that address.
    is_recorded_refused: bool,
    /// The uptime before which no request is sent.
    paused_until: Duration,
}

impl AddressSetting {
    /// Compares the address in the settings with the saved setting and the `recorded` address.
    /// Returns `None` if the node has not moved, and the settings give no address that peers would
    /// accept.
    pub fn read(config: &Config, recorded: Option<&str>, disk: Arc<dyn Disk>) -> Option<Self> {
        // Only a joining node advertises its listen address.
        let listen = config.listen.as_ref().filter(|_| !config.join.is_empty());
        let listed = config.members.get(&config.id).or(listen);
        let address = config.address.as_ref().or(listed);
        let Some(address) = address.filter(|address| is_specific(address)).cloned() else {
            return Self::of_listener(config, recorded?, disk);
        };

        let saved = address_setting::read(disk.clone(), address_setting::NAME);
        let age = Age::of(config, &address, saved.as_deref(), recorded);
        let is_move = match age {
            Age::Unchanged | Age::Outdated => false,
            Age::Changed | Age::Unknown => recorded.is_some_and(|recorded| recorded != address),
        };
        let has_moved = address_setting::is_moving(disk.clone()) || is_move;
        if !has_moved && !is_accepted(config, &address) {
            return None;
        }

        let is_recorded_refused = recorded.is_some_and(|recorded| !is_accepted(config, recorded));
        let is_pending = recorded.is_some_and(|recorded| match age {
            Age::Unchanged => false,
            Age::Changed => true,
            // The setting may be older than the log, so the log must be evidently wrong.
            Age::Outdated | Age::Unknown => is_recorded_refused || is_reassigned(config, recorded),
        });

        Some(Self {
            address,
            disk,
            is_listen_only: false,
            is_saved: age == Age::Unchanged,
            is_pending,
            has_moved,
            is_recorded_refused,
            paused_until: Duration::ZERO,
        })
    }

    fn of_listener(config: &Config, recorded: &str, disk: Arc<dyn Disk>) -> Option<Self> {
        let address = config.listens_at(Some(recorded.to_string()))?;
        let saved = address_setting::read(disk.clone(), address_setting::LISTEN);
        let is_new = saved.as_ref() != Some(&address)
            && is_specific(&address)
            && is_accepted(config, &address)
            && are_distinct(&address, recorded);

        (is_new || address_setting::is_moving(disk.clone())).then_some(Self {
            address,
            disk,
            is_listen_only: true,
            is_saved: !is_new,
            is_pending: false,
            has_moved: true,
            is_recorded_refused: false,
            paused_until: Duration::ZERO,
        })
    }

    pub fn is_listen_only(&self) -> bool {
        self.is_listen_only
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn is_pending(&self) -> bool {
        self.is_pending
    }

    pub fn has_moved(&self) -> bool {
        self.has_moved
    }

    pub fn allowlist(&self, config: &Config) -> Option<Allowlist> {
        self.has_moved.then(|| Allowlist::of(config, &self.address, Until::Relocated))
    }

    /// Makes later starts use an allowlist too, if this one does. The log cannot tell them, because
    /// this node's move may be recorded before those of the others.
    pub fn begin_move(&self) -> Result<(), StorageError> {
        if self.has_moved && !address_setting::is_moving(self.disk.clone()) {
            address_setting::begin_move(self.disk.clone())?;
        }
        Ok(())
    }

    pub fn finish_move(&mut self) {
        self.has_moved = false;
        if let Err(error) = address_setting::finish_move(self.disk.clone()) {
            log::warn!("cannot record that this node's move is complete: {error}");
        }
    }

    /// The address to give in handshakes, if it is not the recorded one.
    pub fn advertised(&self) -> Option<String> {
        (self.has_moved || self.is_pending || self.is_recorded_refused)
            .then(|| self.address.clone())
    }

    /// Saves the setting, unless it has yet to take effect.
    pub fn save(&self) {
        if self.is_saved || self.is_pending {
            return;
        }
        let name =
            if self.is_listen_only { address_setting::LISTEN } else { address_setting::NAME };
        if let Err(error) = address_setting::write(self.disk.clone(), name, &self.address) {
            log::warn!("cannot save this node's address setting: {error}");
        }
    }

    /// Makes one attempt to get a changed setting recorded.
    pub fn record<S: StateMachine>(&mut self, shared: &Shared<S>, tcp: &Tcp) {
        if !self.is_pending || shared.is_stopping() || shared.uptime() < self.paused_until {
            return;
        }

        let me = shared.with_raft(Raft::member);
        let (newest, committed) = shared.with_raft(|raft| {
            let committed = raft.committed_configuration().index;
            (raft.configuration().clone(), committed)
        });
        let own = newest.configuration.contact(me.id);
        let Some(own) = own.filter(|own| newest.configuration.seats(own, me)) else {
            return;
        };

        if own.address == self.address {
            // An uncommitted entry may be lost with its leader.
            self.is_pending = committed < newest.index;
        } else if let Err(why) = self.request_move(shared, tcp) {
            log::warn!("cannot record this node's new address, {}: {why}. Retrying", self.address);
            self.paused_until = shared.uptime() + REFUSAL_PAUSE;
        }
        self.save();
    }

    /// Asks every member that this node reaches. Those that do not lead may
    /// [learn](super::locator) from the request where to dial this node.
    fn request_move<S: StateMachine>(&self, shared: &Shared<S>, tcp: &Tcp) -> Result<(), String> {
        let change = ChangeRequest::Move { id: shared.config.id, address: self.address.clone() };
        // Members that have swapped addresses would otherwise wait for each other.
        let ask = Ask::Change { change, force: true };

        let mut addresses = vec![self.address.clone()];
        for peer in shared.with_raft(Raft::contacts) {
            if shared.membership.fallback_of(peer.id).is_some() || tcp.peers.is_connected(peer.id) {
                addresses.extend(shared.dial_address(peer.id));
            }
        }

        for address in addresses.iter().take_while(|_| !shared.is_stopping()) {
            let mut answer = tcp.ask(address, &ask, TIMEOUT);
            // This node's settings may not name the leader.
            if let Ok(Answer::NotLeader(hint)) = &answer
                && let Some((id, leader)) = hint.leader.clone()
            {
                answer = tcp.ask(&shared.config.dials(id, &leader), &ask, TIMEOUT);
            }
            if let Ok(Answer::Invalid(why)) = answer {
                return Err(why);
            }
        }
        Ok(())
    }
}

/// Whether this node's certificate, if it has one, names the host.
fn is_accepted(config: &Config, address: &str) -> bool {
    config.tls.as_ref().is_none_or(|tls| tls.names(address))
}

/// Whether an address names one host and port.
fn is_specific(address: &str) -> bool {
    let socket = address.parse::<SocketAddr>();
    !socket.is_ok_and(|socket| socket.ip().is_unspecified() || socket.port() == 0)
}

/// Whether both addresses resolve, and to different sockets.
fn are_distinct(one: &str, other: &str) -> bool {
    let resolve = |address: &str| address.to_socket_addrs().ok().map(Vec::from_iter);
    one != other
        && Option::zip(resolve(one), resolve(other))
            .is_some_and(|(one, other)| !one.iter().any(|socket| other.contains(socket)))
}

/// Whether this node listens where `--cluster` says, which gives `recorded` to another node.
fn is_reassigned(config: &Config, recorded: &str) -> bool {
    let mut others = config.members.iter().filter(|(id, _)| **id != config.id);
    config.listen.is_none() && others.any(|(_, address)| address == recorded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::SimDisk;

    #[test]
    fn a_listen_address_is_a_move_once_and_until_that_is_finished() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let start = |listen: &str| {
            let mut config = Config::new(1, [], "in memory");
            config.listen = Some(listen.to_string());
            let setting = AddressSetting::read(&config, Some("127.0.0.1:1"), disk.clone())?;
            setting.begin_move().unwrap();
            setting.save();
            assert!(setting.has_moved && !setting.is_pending);
            Some(setting)
        };
        for same in ["127.0.0.1:1", "localhost:1", "0.0.0.0:1"] {
            assert!(start(same).is_none(), "{same}");
        }
        assert!(start("127.0.0.1:2").is_some());
        assert!(start("0.0.0.0:2").is_some());
        start("127.0.0.1:2").unwrap().finish_move();
        assert!(start("127.0.0.1:2").is_none(), "behind a proxy");
    }

    #[test]
    fn only_a_setting_that_has_changed_can_replace_the_recorded_address() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let is_pending_at_start = |listed: &str, recorded: &str| {
            let members = [(1, listed.to_string()), (2, "second:1".to_string())];
            let config = Config::new(1, members, "in memory");
            let setting = AddressSetting::read(&config, Some(recorded), disk.clone()).unwrap();
            setting.save();
            setting.is_pending
        };
        assert!(is_pending_at_start("a:1", "second:1"), "swapped");
        assert!(!is_pending_at_start("a:1", "moved:1"), "of unknown age");
        assert!(!is_pending_at_start("a:1", "moved:1"), "outdated");
        assert!(is_pending_at_start("b:1", "moved:1"), "changed");
        assert!(is_pending_at_start("b:1", "moved:1"), "not recorded yet");
    }

    #[test]
    fn the_age_of_a_setting_decides_whether_it_is_a_move_and_whether_it_is_pending() {
        let [own, peer, former] = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"];
        let config =
            |address: &str| Config::new(1, [(1, address.into()), (2, peer.into())], "in memory");
        for (saved, listen, recorded, expected) in [
            (Some(own), None, Some(former), (false, false)),
            (Some(own), None, Some(peer), (false, false)),
            (Some(former), None, Some(former), (true, true)),
            (Some(former), None, Some(own), (false, true)),
            (Some(former), None, None, (false, false)),
            (None, Some(former), Some(former), (false, false)),
            // It listens at the recorded address, so that is not evidently wrong.
            (None, Some(peer), Some(peer), (false, false)),
            (None, Some(own), Some(former), (true, false)),
            (None, None, Some(former), (true, false)),
            (None, None, Some(peer), (true, true)),
            (None, None, Some(own), (false, false)),
        ] {
            let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
            if let Some(saved) = saved {
                AddressSetting::read(&config(saved), None, disk.clone()).unwrap().save();
            }
            let config = Config { listen: listen.map(String::from), ..config(own) };
            let setting = AddressSetting::read(&config, recorded, disk).unwrap();
            let case = format!("saved {saved:?}, listens at {listen:?}, recorded {recorded:?}");
            assert_eq!((setting.has_moved, setting.is_pending), expected, "{case}");
        }
    }
}
