//! The settings of a node.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::StartError;
use crate::machine::StateMachine;
use crate::net::ServerFactory;
use crate::raft::{self, Configuration, MemberRole, NodeId};
use crate::tls::Credentials;
use crate::util::latency::finite;

/// The settings of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id; one of `members`, if there are any.
    pub id: NodeId,
    /// The cluster's name. Nodes and clients of another name are refused.
    pub cluster: String,
    /// The founding members, including this node, with their advertised `host:port`. Empty for a
    /// node that joins an existing cluster. Once the log has a configuration, the list counts only
    /// if it gives every member a new address, which the leader then records.
    pub members: BTreeMap<NodeId, String>,
    /// The listen address. Defaults to this node's address in `members`, `address` or the log.
    pub listen: Option<String>,
    /// A separate listen address for HTTP. By default HTTP shares the main port. An embedded node
    /// refuses it without `hosts`.
    pub admin_listen: Option<String>,
    /// Host names accepted in HTTP requests, besides those in the members' addresses.
    pub http_hosts: Vec<String>,
    /// Overrides the addresses at which this node dials its peers, for a proxy or NAT. The log and
    /// clients keep the advertised addresses. The list may include this node.
    pub reach: BTreeMap<NodeId, String>,
    /// The advertised `host:port`, if it differs from the entry in `members` and from `listen`.
    pub address: Option<String>,
    /// Addresses of an existing cluster to join, used while the log has no configuration.
    pub join: Vec<String>,
    /// The role to join with: [`MemberRole::Joining`], which votes once it has caught up, or
    /// [`MemberRole::Learner`].
    pub joins_as: MemberRole,
    /// Whether a node with a new data directory asks to join, instead of waiting for an operator.
    pub rejoins: bool,
    /// The data directory. No other node may use it.
    pub data: PathBuf,
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// The upper limit on request timeouts.
    pub max_request_time: Duration,
    /// Requests and disk writes that take this long are logged as slow; `None` disables that.
    pub slow_request: Option<Duration>,
    /// A snapshot is taken after this many bytes of log, or the size of the last snapshot if that
    /// is larger. With `None`, snapshots are taken only on request, and the log grows until then.
    pub snapshot_log_bytes: Option<u64>,
    /// The period in which the log and all snapshots are verified; `None` disables scrubbing.
    pub scrub: Option<Duration>,
    /// The limit on pending requests; further ones are refused as busy.
    pub max_waiting: usize,
    /// How many event loops serve the clients, each on a thread: 1 to [`Self::MAX_IO_THREADS`].
    pub io_threads: usize,
    /// Servers for other protocols on the node's port. The first to recognize a client serves it.
    pub hosts: Vec<ServerFactory>,
    /// TLS certificate and trusted authorities. Without them nothing is encrypted.
    pub tls: Option<Arc<Credentials>>,
    /// Whether anonymous clients are refused even while the cluster has no users.
    pub requires_login: bool,
    /// What unauthenticated remote clients could do. If set, the node listens on loopback only.
    /// With `None`, [`Node::start`](super::Node::start) sets it unless `tls` authenticates the
    /// nodes, and `tls` or `requires_login` the clients.
    pub danger: Option<Danger>,
    /// Allows other addresses despite `danger`. The status reports that.
    pub allows_danger: bool,
}

/// What unauthenticated clients could do at a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Danger {
    /// The risk and its remedy, as a clause for messages.
    pub what: String,
    /// Whether the risk ends once the cluster has users.
    pub ends_with_users: bool,
}

/// Heartbeat and election timing. It should be the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The length of a tick, the unit in which the other times are counted.
    pub tick: Duration,
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The shortest election timeout. Each timeout is drawn between this and twice this.
    pub election: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(10),
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(250),
        }
    }
}

impl Timing {
    fn finite(self) -> Self {
        Self {
            tick: finite(self.tick),
            heartbeat: finite(self.heartbeat),
            election: finite(self.election),
        }
    }

    fn validate(&self) -> Result<(), String> {
        let Self { tick, heartbeat, election } = self.finite();
        if tick < Duration::from_millis(1) || heartbeat < tick {
            return Err(format!(
                "a heartbeat every {heartbeat:?} is too often: choose at least {:?}",
                tick.max(Duration::from_millis(1))
            ));
        }
        if election < 2 * heartbeat + tick {
            return Err(format!(
                "an election timeout of {election:?} is too short for a heartbeat every \
                 {heartbeat:?}: one lost heartbeat would depose a leader. Choose at least {:?}, or \
                 a shorter heartbeat",
                2 * heartbeat + tick
            ));
        }
        Ok(())
    }
}

impl Config {
    /// The upper limit on [`io_threads`](Self::io_threads). The event loops share one replica, so
    /// further loops would only wait for each other.
    pub const MAX_IO_THREADS: usize = 16;

    /// The default settings for node `id` with these founding members and data directory.
    pub fn new(
        id: NodeId,
        members: impl IntoIterator<Item = (NodeId, String)>,
        data: impl Into<PathBuf>,
    ) -> Self {
        Self {
            id,
            cluster: "raftkv".to_string(),
            members: members.into_iter().collect(),
            listen: None,
            admin_listen: None,
            http_hosts: Vec::new(),
            reach: BTreeMap::new(),
            address: None,
            join: Vec::new(),
            joins_as: MemberRole::Joining,
            rejoins: true,
            data: data.into(),
            timing: Timing::default(),
            max_request_time: Duration::from_secs(30),
            slow_request: Some(Duration::from_millis(500)),
            snapshot_log_bytes: Some(64 << 20),
            scrub: Some(Duration::from_secs(24 * 60 * 60)),
            max_waiting: 65_536,
            io_threads: 1,
            hosts: Vec::new(),
            tls: None,
            requires_login: false,
            danger: None,
            allows_danger: false,
        }
    }

    /// Whether a caller needs a certificate or the secret to count as a node.
    pub(crate) fn authenticates_nodes(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.takes_plain(false))
    }

    /// What anyone who reaches the port could do: `open_to_clients` if clients need no credentials,
    /// or else `open_to_nodes` if nodes need none.
    pub(crate) fn find_danger(&self, open_to_clients: &str, open_to_nodes: &str) -> Option<Danger> {
        let certificates = self.tls.as_ref().and_then(|tls| tls.settings());
        let are_clients_known = certificates.is_some_and(|tls| tls.asks_clients);
        let are_nodes_known = self.authenticates_nodes();

        let what = if !self.requires_login && !are_clients_known {
            open_to_clients
        } else if !are_nodes_known {
            open_to_nodes
        } else {
            return None;
        };
        Some(Danger { what: what.into(), ends_with_users: are_nodes_known })
    }

    /// Checks the settings of an embedding program, and sets `danger` unless the program has.
    pub(super) fn for_embedded<S: StateMachine>(self) -> Result<Self, StartError> {
        if self.admin_listen.is_some() && self.hosts.is_empty() {
            let why = "this node serves no HTTP: leave Config::admin_listen unset";
            return Err(StartError::Config(why.into()));
        }

        let can_have_users = S::revision_query().is_some();
        let open_to_clients = format!(
            "anyone who reaches this port has full access: set Config::tls to certificates with \
             Settings::asks_clients{}",
            if can_have_users { ", or set Config::requires_login" } else { "" }
        );
        let open_to_nodes = "anyone who reaches this port could impersonate a node: set \
                             Config::tls to credentials without is_optional";
        let found = self.find_danger(&open_to_clients, open_to_nodes);
        let config = Self { danger: self.danger.or(found), ..self };
        config.check_danger().map_err(StartError::Config)?;
        Ok(config)
    }

    /// Refuses an unprotected public address before the data directory is touched. An address from
    /// the log is checked later, when the node binds it.
    pub(crate) fn check_danger(&self) -> Result<(), String> {
        let listens = self.listens_at(None).into_iter();
        // An address that does not resolve fails when the node binds it.
        for listen in listens.chain(self.admin_listen.clone()) {
            for address in listen.to_socket_addrs().into_iter().flatten() {
                self.danger_at(address)?;
            }
        }
        Ok(())
    }

    /// The accepted risk of listening at this address, if there is one.
    ///
    /// # Errors
    /// There is a risk, and `allows_danger` is not set.
    pub fn danger_at(&self, listens: SocketAddr) -> Result<Option<&Danger>, String> {
        if listens.ip().is_loopback() {
            return Ok(None);
        }
        match self.danger.as_ref() {
            Some(Danger { what, .. }) if !self.allows_danger => Err(format!(
                "this node would listen at {listens}, and {what}. On a trusted network, --insecure \
                 allows it"
            )),
            danger => Ok(danger),
        }
    }

    /// The Raft core's settings. `seed` determines the election timeouts. The caller sets the data
    /// directory's id.
    ///
    /// # Errors
    /// [`StartError::Config`] if the settings are invalid.
    pub fn raft(&self, seed: u64) -> Result<raft::Config, StartError> {
        self.timing.validate().map_err(StartError::Config)?;
        self.validate_advertised().map_err(StartError::Config)?;
        if !(1..=Self::MAX_IO_THREADS).contains(&self.io_threads) {
            let (given, most) = (self.io_threads, Self::MAX_IO_THREADS);
            return Err(StartError::Config(format!("--io-threads is {given}: choose 1 to {most}")));
        }

        let founding = Configuration::founding(self.members.clone());
        let mut config = raft::Config::new(self.id, founding, seed);
        let tick = self.timing.tick.as_millis().max(1);
        let ticks = |time: Duration| u32::try_from(time.as_millis() / tick).unwrap_or(u32::MAX / 4);
        config.tick_ms = tick as u64;
        config.heartbeat_ticks = ticks(self.timing.heartbeat);
        config.election_ticks = ticks(self.timing.election);

        // A follower that lags by less than this fraction of the log needs no snapshot.
        let trailing = self.snapshot_log_bytes.map_or(u64::MAX, |bytes| bytes / 4);
        let trailing = usize::try_from(trailing).unwrap_or(usize::MAX);
        config.trailing_bytes = config.trailing_bytes.min(trailing);

        config.validate().map_err(StartError::Config)?;
        Ok(config)
    }

    /// The address at which this node dials a peer that advertises `address`.
    pub(super) fn dials(&self, id: NodeId, address: &str) -> String {
        let overridden = self.reach.get(&id).map(String::as_str);
        overridden.unwrap_or(address).to_string()
    }

    /// The other founders, with the addresses to dial.
    pub(super) fn dialled_members(&self) -> Vec<(NodeId, String)> {
        let others = self.members.iter().filter(|(id, _)| **id != self.id);
        let dialled = others.map(|(id, address)| (*id, self.dials(*id, address)));
        dialled.collect()
    }

    /// Peers cannot dial a wildcard address.
    fn validate_advertised(&self) -> Result<(), String> {
        let advertised = self.advertised_address(None).unwrap_or_default();
        let wildcards = ["0.0.0.0:", "[::]:"];
        if wildcards.iter().any(|host| advertised.starts_with(host)) && !self.join.is_empty() {
            Err(format!(
                "other nodes cannot dial {advertised}: set the advertised address with --address \
                 HOST:PORT"
            ))
        } else {
            Ok(())
        }
    }

    /// The `logged` address takes precedence over the founding list, which may be out of date.
    pub(super) fn advertised_address(&self, logged: Option<String>) -> Option<String> {
        let own = self.members.get(&self.id).or(self.listen.as_ref());
        let advertised = self.address.clone().or(logged);
        advertised.or_else(|| own.cloned())
    }

    /// The listen address, given this node's address in the log.
    pub fn listens_at(&self, logged: Option<String>) -> Option<String> {
        let own = self.members.get(&self.id);
        let listens = self.listen.as_ref().or(own).or(self.address.as_ref());
        listens.cloned().or(logged)
    }

    /// The settings with which a node runs: it can add each time to its clock.
    pub(super) fn finite(self) -> Self {
        Self {
            timing: self.timing.finite(),
            max_request_time: finite(self.max_request_time),
            scrub: self.scrub.map(finite),
            ..self
        }
    }

    /// A time as a number of ticks, rounded up.
    pub(super) fn ticks(&self, time: Duration) -> u64 {
        let tick = self.timing.tick.as_nanos().max(1);
        u64::try_from(time.as_nanos().div_ceil(tick)).unwrap_or(u64::MAX / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reach_overrides_take_precedence_over_advertised_addresses() {
        let members = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
        let mut config = Config::new(1, members.map(|(id, at)| (id, at.to_string())), "data");
        config.reach = BTreeMap::from([(3, "proxy:1".to_string()), (4, "proxy:2".to_string())]);
        let dialled = [(2, "b:1".to_string()), (3, "proxy:1".to_string())];
        assert_eq!(config.dialled_members(), dialled);
        assert_eq!(config.dials(4, "d:1"), "proxy:2", "a member of later");
        let core = config.raft(1).unwrap();
        let addresses = core.founding.members().iter().map(|member| &*member.address);
        assert_eq!(addresses.collect::<Vec<_>>(), ["a:1", "b:1", "c:1"]);
    }

    #[test]
    fn a_node_is_safe_only_if_both_its_clients_and_its_peers_need_credentials() {
        use crate::tls::Settings;
        use crate::tls::tests::secrets::{SECRET, Secrets};
        use crate::tls::tests::{Certificates, read};

        let (certificates, secrets) = (Certificates::new(), Secrets::new());
        let with = |asks_clients, is_optional| {
            Some(read(Settings { asks_clients, is_optional, ..certificates.node("localhost") }))
        };
        // Who needs no credentials, without and with a required login.
        for (case, tls, expected) in [
            ("nothing", None, [Some("clients"), Some("nodes")]),
            ("a secret", Some(secrets.node(SECRET)), [Some("clients"), None]),
            ("certificates", with(false, false), [Some("clients"), None]),
            ("optional certificates", with(false, true), [Some("clients"), Some("nodes")]),
            ("client certificates", with(true, false), [None, None]),
            ("optional client certificates", with(true, true), [Some("nodes"); 2]),
        ] {
            let mut config = Config { tls, ..Config::new(1, [], "data") };
            for (requires_login, open) in [false, true].into_iter().zip(expected) {
                config.requires_login = requires_login;
                let danger = config.find_danger("clients", "nodes");
                assert_eq!(danger.as_ref().map(|danger| &*danger.what), open, "{case}");
                // Users end a danger exactly if a required login would.
                assert!(
                    danger.is_none_or(|danger| danger.ends_with_users == expected[1].is_none()),
                    "{case}"
                );
            }
        }
    }

    #[test]
    fn an_open_node_is_refused_if_either_of_its_ports_is_beyond_loopback() {
        let addresses =
            [("127.0.0.1:1", false), ("[::1]:1", false), ("0.0.0.0:1", true), ("[::]:1", true)];
        for (listen, is_public) in addresses {
            for (admin_listen, is_admin_public) in addresses {
                let mut config = Config::new(1, [], "data");
                config.listen = Some(listen.into());
                config.admin_listen = Some(admin_listen.into());
                assert_eq!(config.check_danger(), Ok(()));
                config.danger = config.find_danger("clients", "nodes");
                let is_refused = config.check_danger().is_err();
                assert_eq!(is_refused, is_public || is_admin_public, "{listen}, {admin_listen}");
                config.allows_danger = true;
                assert_eq!(config.check_danger(), Ok(()));
            }
        }
    }
}
