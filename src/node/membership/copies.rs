//! Keeps a copy of a data directory out of a cluster in which its original still runs.
//!
//! If a copy's settings name a member of the original cluster, the [allowlist](super::allowlist)
//! lets the copy dial that member. The copy could then ask the leader for its original's place. So
//! the node first probes the old address of each member that the settings have moved, and waits
//! while such a member still answers there.

use std::thread;

use super::own_address::AddressSetting;
use crate::machine::StateMachine;
use crate::node::peers::tcp::Tcp;
use crate::node::shared::Shared;
use crate::raft::Member;

/// Where a member answers whose address in the settings is not the recorded one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    #[default]
    Left,
    /// Only at the recorded address. It may yet move.
    Recorded,
    /// At both: it runs twice, or has two addresses.
    Both,
}

/// The result of the latest probes.
#[derive(Default)]
pub(crate) struct CopyCheck(Presence);

impl CopyCheck {
    /// Whether this node may run on a copy. Blocks while it probes.
    pub fn may_be_copy<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        tcp: &Tcp,
        setting: &AddressSetting,
    ) -> bool {
        let address = setting.address();
        let id = shared.config.id;
        let recorded = shared.with_raft(|raft| raft.configuration().configuration.clone());
        if setting.is_listen_only() || recorded.contact(id).is_none_or(|it| it.address == address) {
            self.0 = Presence::Left;
            return false;
        }
        // The originals may be down for a restart.
        if self.0 == Presence::Both {
            return true;
        }
        let mut listed = shared.config.members.clone();
        listed.insert(id, address.to_string());
        // Each probe of a network that is gone lasts until its timeout, so all run at once.
        let found = thread::scope(|scope| {
            let probes = Vec::from_iter(listed.iter().filter_map(|(node, at)| {
                let member = recorded.contact(*node).filter(|it| it.address != *at)?;
                let is_own = *node == id;
                let probe = move || (presence(tcp, member, at, is_own), member);
                let builder = thread::Builder::new().name("probe".to_string());
                Some(builder.spawn_scoped(scope, probe))
            }));
            let results = probes.into_iter().map(|it| it.ok()?.join().ok());
            results.collect::<Option<Vec<_>>>()
        });
        let Some((now, member)) = found.into_iter().flatten().max_by_key(|it| it.0) else {
            return true;
        };
        if now > self.0 && setting.is_pending() {
            let also = if now == Presence::Both { "and" } else { "not" };
            log::warn!(
                "node {} answers at its recorded address, {}, {also} at the one in the settings, \
                 so this node keeps the recorded addresses. If it runs on a copy of a data \
                 directory, stop it. If it has moved: kvcli member move {id}={address}",
                member.id,
                member.address
            );
        }
        self.0 = now;
        now != Presence::Left
    }
}

fn presence(tcp: &Tcp, member: &Member, listed: &str, is_own: bool) -> Presence {
    let answers_at =
        |at: &str| member.folder.is_some() && tcp.directory_at(member.id, at) == member.folder;
    if !answers_at(&member.address) {
        Presence::Left
    } else if is_own || answers_at(listed) {
        Presence::Both
    } else {
        Presence::Recorded
    }
}
