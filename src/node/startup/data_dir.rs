//! Opens the data directory, and derives where to listen, whom to dial and whether to join.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use crate::kv;
use crate::machine::StateMachine;
use crate::memory::Plan;
use crate::node::StartError;
use crate::node::config::Config;
use crate::node::membership::join::{Joiner, explain_waiting};
use crate::node::membership::own_address::AddressSetting;
use crate::node::membership::routes::Routes;
use crate::node::peers::registry::PeerRegistry;
use crate::node::store::replays_from_disk;
use crate::raft::{Index, LoggedConfiguration, Payload};
use crate::storage::{self, Abridger, Disk, Identity, Recovered, Storage, StorageError};

/// An opened data directory.
pub(crate) struct Opened {
    pub storage: Storage,
    pub recovered: Recovered,
    /// Random for each start, so that nodes do not time out together (Raft paper, 5.2).
    pub seed: u64,
    /// Whether the node is known never to have voted or acknowledged with another directory.
    pub admitted: bool,
    /// The newest configuration in the log or the snapshot.
    pub logged: Option<LoggedConfiguration>,
    /// Set while a join or the replacement of a damaged directory is unfinished: the last known
    /// committed members, if any.
    pub rejoin: Option<LoggedConfiguration>,
    /// The index of a committed configuration with this directory; 0 if none is known.
    pub member_index: Index,
    /// Whether the node serves other protocols than the native one.
    pub has_front_ends: bool,
    /// Whether the node waits for a call from former peers before it founds a cluster alone.
    pub awaits_former_peers: bool,
}

impl Opened {
    pub fn admitted_by(&mut self, registry: &PeerRegistry) {
        self.admitted = registry.is_admitted();
        if registry.is_founding() && !self.admitted {
            log::info!(
                "this data directory is new to the cluster: the node votes and acknowledges once \
                 it has met {} of the other nodes",
                registry.needed()
            );
        }
    }

    /// Whether this directory may have the log without being a member: the leader knew only the
    /// node's id, or the entry that added the directory was not committed and may have been lost.
    fn may_be_outside(&self, config: &Config, logged: &LoggedConfiguration) -> bool {
        let is_named = logged.configuration.contact(config.id).is_some();
        is_named && !self.admitted && self.member_index == 0
    }

    pub fn is_empty(&self) -> bool {
        self.recovered.entries.is_empty() && self.recovered.snapshot.is_none()
    }

    /// The checksum of the state that the directory was restored with; 0 if it started empty.
    pub fn origin(&self) -> u32 {
        self.storage.origin().map_or(0, |origin| origin.checksum)
    }

    /// This node's address in its log, or in that of the damaged directory it replaces.
    pub fn own_address(&self, config: &Config) -> Option<String> {
        let logged = self.logged.as_ref().or(self.rejoin.as_ref())?;
        let member = logged.configuration.contact(config.id)?;
        Some(member.address.clone()).filter(|address| !address.is_empty())
    }

    /// The newest logged members, or those of the damaged directory that this one replaces.
    pub fn members(&self) -> Option<&LoggedConfiguration> {
        let known = self.logged.iter().chain(&self.rejoin);
        known.filter(|logged| logged.index > 0).max_by_key(|logged| logged.index)
    }

    /// Whether no committed configuration is known to have this directory.
    pub fn is_joining(&self) -> bool {
        self.logged.is_none() || self.rejoin.is_some()
    }

    /// `None` for a directory outside the file system, where no setting is saved.
    pub fn address_setting(&self, config: &Config) -> Option<AddressSetting> {
        Some(AddressSetting::read(config, self.storage.real_disk()?, self.members().is_some()))
    }
}

/// The newest configuration in the log or the snapshot.
fn logged(recovered: &Recovered) -> Option<LoggedConfiguration> {
    let in_log = recovered.entries.iter().rev().find_map(|entry| {
        let Payload::Configuration(configuration) = &entry.payload else {
            return None;
        };
        Some(LoggedConfiguration {
            index: entry.id.index,
            configuration: (**configuration).clone(),
        })
    });

    let snapshot = recovered.snapshot.as_ref();
    let in_snapshot = snapshot.map(|snapshot| snapshot.meta.configuration.clone());
    in_log.or(in_snapshot.filter(|logged| logged.index > 0))
}

/// Keeps `bytes` of the log in memory, and beyond them the commands that a start examines.
pub(crate) fn abridger(machine: &impl StateMachine, bytes: usize) -> Abridger {
    let gate = machine.gate();
    Abridger::after(bytes)
        .keeping(move |command| gate(command).is_err() || kv::concerns_users(command))
}

pub(crate) fn open(
    config: &Config,
    disk: &Arc<dyn Disk>,
    machine: &impl StateMachine,
) -> Result<Opened, StorageError> {
    let identity =
        Identity { cluster: config.cluster.clone(), node: config.id, machine: machine.identity() };
    let options = storage::Options::default();

    let plan = Plan::new(machine.resources().and_then(|resources| resources.memory_limit));
    let abridger = if replays_from_disk(machine) {
        abridger(machine, plan.recovered_log())
    } else {
        Abridger::after(usize::MAX)
    };
    let (storage, recovered) = Storage::open_abridged(disk.clone(), &identity, options, abridger)?;
    for note in &recovered.notes {
        log::warn!("{note}");
    }

    let book = storage.address_book()?;
    let rejoin = book.is_join_pending().then(|| book.members().cloned().unwrap_or_default());
    Ok(Opened {
        rejoin,
        member_index: book.member_index(),
        storage,
        logged: logged(&recovered),
        recovered,
        seed: disk.unique_id(),
        admitted: !config.members.is_empty(),
        has_front_ends: !config.hosts.is_empty(),
        awaits_former_peers: false,
    })
}

pub(crate) fn listen_address(
    config: &Config,
    logged: Option<String>,
) -> Result<SocketAddr, StartError> {
    let text = config.listens_at(logged).ok_or_else(|| {
        StartError::Config("no listen address: name it with --listen HOST:PORT".into())
    })?;
    resolve(&text)
}

/// The separate HTTP address, if one is configured.
pub(crate) fn admin_address(
    config: &Config,
    listen: SocketAddr,
) -> Result<Option<SocketAddr>, StartError> {
    let Some(text) = &config.admin_listen else {
        return Ok(None);
    };

    let admin = resolve(text)?;
    let is_everywhere = admin.ip().is_unspecified() || listen.ip().is_unspecified();
    let is_taken = admin.port() == listen.port() && (is_everywhere || admin.ip() == listen.ip());
    if is_taken && admin.port() != 0 {
        Err(StartError::Config(format!(
            "the node itself listens at {listen}, so it cannot serve HTTP separately at {admin}: \
             choose another port for --admin-listen, or omit it to serve HTTP on the main port"
        )))
    } else {
        Ok(Some(admin))
    }
}

pub(crate) fn resolve(text: &str) -> Result<SocketAddr, StartError> {
    let resolved = text.to_socket_addrs().ok().and_then(|mut all| all.next());
    resolved.ok_or_else(|| {
        StartError::Config(format!("cannot listen on \"{text}\": not a HOST:PORT of this machine"))
    })
}

/// The joiner, if this node may have to join. A logged configuration overrides the bootstrap
/// settings, but an unfinished join resumes, because its entry may have been rolled back.
pub(crate) fn joiner(
    config: &Config,
    opened: &Opened,
    routes: &Routes,
) -> Result<Option<Joiner>, StartError> {
    if let Some(members) = &opened.rejoin {
        let dir = opened.storage.own_dir();
        // Only committed members count: a joining node may be in its own uncommitted log.
        let was_member = members.configuration.contact(config.id).is_some();
        let members = opened.members().unwrap_or(members);
        let joiner = Joiner::rejoining(config, routes, dir, members, was_member);

        let changed = routes.changed().map(String::from);
        let address = changed.or_else(|| config.advertised_address(opened.own_address(config)));
        if let (None, Some(address)) = (&joiner, address) {
            explain_waiting(config.id, &address);
        }
        return Ok(joiner);
    }

    if let Some(logged) = &opened.logged {
        let listed = config.members.iter();
        let of_log = logged.configuration.contacts();
        let is_same = listed.eq(of_log.map(|member| (&member.id, &member.address)));
        let may_ask = opened.may_be_outside(config, logged);
        let is_unused =
            !config.join.is_empty() && !may_ask || !config.members.is_empty() && !is_same;
        let is_recorded = routes.unrecorded(logged).is_none();
        if is_unused && is_recorded {
            log::info!(
                "the members are those of entry {} in the log, {}, whatever --cluster and --join \
                 say",
                logged.index,
                logged.configuration
            );
        }
        return Ok(Joiner::of(config, opened.storage.own_dir()).filter(|_| may_ask && is_recorded));
    }

    let recovered = &opened.recovered;
    let is_blank = recovered.entries.is_empty() && recovered.hard_state.term == 0;
    check_bootstrap(config, is_blank)?;
    let is_configured = !config.members.is_empty() || !config.join.is_empty();
    if let (false, Some(address)) = (is_configured, config.advertised_address(None)) {
        explain_waiting(config.id, &address);
    }
    Ok(Joiner::of(config, opened.storage.own_dir()))
}

/// Requires bootstrap settings when the log names no members. `is_blank`: the directory is new.
pub(crate) fn check_bootstrap(config: &Config, is_blank: bool) -> Result<(), StartError> {
    let is_configured = !config.members.is_empty() || !config.join.is_empty() || !config.rejoins;
    if is_configured {
        return Ok(());
    }
    if is_blank {
        Err(StartError::Config(
            "this data directory is new: found a new cluster with --cluster, or name nodes of an \
             existing one with --join"
                .into(),
        ))
    } else {
        Err(StartError::Config(
            "the log in this data directory does not name the members yet: start the node with the \
             --cluster list that its cluster was founded with"
                .into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, Member, MemberRole};
    use crate::storage::SimDisk;

    /// An operator added the node, and the entry may have been lost with its leader.
    #[test]
    fn a_node_whose_addition_is_not_known_to_be_committed_asks_to_join() {
        let mut config = Config::new(4, [], "in memory");
        (config.address, config.join) = (Some("d:1".into()), vec!["a:1".into()]);
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let mut opened = open(&config, &disk, &kv::Kv::new(kv::Limits::default())).unwrap();
        let member = |id, dir| Member {
            id,
            dir: Some(dir),
            address: format!("host:{id}"),
            role: MemberRole::Voter,
        };
        let members = [member(1, 11), member(4, opened.storage.own_dir())];
        let mut asks = |count: usize, member_index| {
            opened.member_index = member_index;
            opened.logged = Some(LoggedConfiguration {
                index: 90,
                configuration: Configuration::of(7, members[..count].to_vec(), Vec::new()),
            });
            joiner(&config, &opened, &Routes::new(&config)).unwrap().is_some()
        };
        assert!(asks(2, 0), "it trusts an uncommitted entry");
        assert!(!asks(2, 90), "it is a member");
        assert!(!asks(1, 0), "it was removed");
    }

    #[test]
    fn only_an_empty_directory_is_called_new_if_nothing_names_the_members() {
        let mut config = Config::new(1, [], "in memory");
        let reason = |config: &Config, is_blank| {
            let refused = check_bootstrap(config, is_blank).expect_err("nothing is told");
            refused.to_string()
        };
        assert!(reason(&config, true).contains("this data directory is new"));
        let begun = reason(&config, false);
        assert!(begun.contains("--cluster") && !begun.contains("new"), "{begun}");
        config.rejoins = false;
        assert!(check_bootstrap(&config, false).is_ok());
    }

    #[test]
    fn the_advertised_address_prefers_the_log_and_the_listen_address_is_local() {
        let own = |address: &str| Some(address.to_string());
        let mut config = Config::new(1, [], "in memory");
        let places = |config: &Config, logged: Option<&str>| {
            let logged = logged.map(str::to_string);
            (config.advertised_address(logged.clone()), config.listens_at(logged))
        };
        assert_eq!(places(&config, None), (None, None));
        assert_eq!(places(&config, Some("log:1")), (own("log:1"), own("log:1")));
        config.listen = own("listen:1");
        assert_eq!(places(&config, None), (own("listen:1"), own("listen:1")));
        assert_eq!(places(&config, Some("log:1")), (own("log:1"), own("listen:1")));
        config.listen = None;
        config.members.insert(1, "list:1".to_string());
        assert_eq!(places(&config, None), (own("list:1"), own("list:1")));
        assert_eq!(places(&config, Some("log:1")), (own("log:1"), own("list:1")));
        config.address = own("told:1");
        assert_eq!(places(&config, Some("log:1")), (own("told:1"), own("list:1")));
    }
}
