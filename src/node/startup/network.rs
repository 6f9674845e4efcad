//! The steps of a start that connect a node to its peers and clients over TCP.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use super::FrontEnds;
use super::addresses::Addresses;
use super::data_dir::Opened;
use crate::machine::StateMachine;
use crate::net::{self, Net, NodeContext};
use crate::node::local::local_node;
use crate::node::membership::join;
use crate::node::membership::own_address::AddressSetting;
use crate::node::metrics::survey;
use crate::node::peers::handshake::HandshakeHandler;
use crate::node::peers::handshake_rules::{HandshakeConfig, founding_digest};
use crate::node::peers::registry::{self, PeerRegistry, RegistryWriter};
use crate::node::peers::tcp::Tcp;
use crate::node::rpc_loop::NodeService;
use crate::node::runtime::scheduling::ThreadPolicy;
use crate::node::runtime::sync::{self, Nudged};
use crate::node::shared::Shared;
use crate::node::{Config, Handle, NodeError, StartError};
use crate::storage::Peers;
use crate::wire::handshake::Founding;

/// The peers that this node has met, in memory and on disk.
pub(super) struct KnownPeers {
    pub registry: Arc<PeerRegistry>,
    file: Peers,
    /// Wakes the thread that writes the file.
    changed: Nudged,
}

impl KnownPeers {
    pub fn load(config: &Config, opened: &Opened) -> Result<Self, StartError> {
        let file = opened.storage.peers()?;
        let founders = config.members.keys().copied();
        let (nudger, changed) = sync::nudges();
        let registry = PeerRegistry::new(&file, founders, Box::new(move || nudger.nudge()));
        Ok(Self { registry, file, changed })
    }

    /// Starts the `peers` thread, which writes the registry's changes to the file.
    pub fn start_writer<S: StateMachine>(
        self,
        handle: &mut Handle<S>,
        net: &Net,
    ) -> Result<(), StartError> {
        let Self { registry, file, changed } = self;
        let writer = RegistryWriter::new(registry, file);
        let wake = net.waker();
        handle.threads.start("peers", move |shared| registry::write(shared, writer, &changed, wake))
    }
}

/// What the node says of itself in a handshake.
pub(super) fn handshake_config(
    config: &Config,
    opened: &Opened,
    machine: String,
    registry: &PeerRegistry,
    setting: Option<&AddressSetting>,
) -> HandshakeConfig {
    // Peers refuse a node at an address that its certificate lacks.
    let is_certified = |address: &String| config.tls.as_ref().is_none_or(|tls| tls.names(address));
    let changed = setting.and_then(|setting| setting.routes.changed()).map(String::from);
    let recorded = opened.own_address(config);
    let all = [changed, config.address.clone(), recorded, config.advertised_address(None)];
    let all = Vec::from_iter(all.into_iter().flatten());
    let address = all.iter().find(|address| is_certified(address)).or(all.first()).cloned();
    let founders = config.members.keys().copied();
    HandshakeConfig {
        cluster: config.cluster.clone(),
        machine,
        founding: founding_digest(founders.filter(|_| registry.is_founding())),
        address: address.unwrap_or_default(),
        member_index: opened.member_index,
        is_join_pending: opened.rejoin.is_some(),
    }
}

/// Binds the ports. Connections wait there until the RPC loop runs.
pub(super) fn bind(
    config: &Config,
    opened: &Opened,
    addresses: &Addresses,
    peers: &KnownPeers,
    handshake: &HandshakeConfig,
    limits: net::Limits,
) -> Result<Net, StartError> {
    Ok(Net::bind(net::Config {
        listen: addresses.listen,
        admin: addresses.admin,
        id: config.id,
        cluster: handshake.cluster.clone(),
        machine: handshake.machine.clone(),
        dir: peers.file.own_dir(),
        address: handshake.address.clone(),
        founding: Founding::pack(opened.origin(), handshake.founding),
        // Logged members are dialled once they are published.
        peers: if opened.members().is_none() { config.dialled_members() } else { Vec::new() },
        reach: config.reach.clone(),
        tls: config.tls.clone(),
        limits,
        loops: config.io_threads,
    })?)
}

/// Returns the hook that ends the `rpc`, `peers` and `health` threads when the node stops, and the
/// signal by which it wakes the last of them.
pub(super) fn stop_hook(
    net: &Net,
    registry: &Arc<PeerRegistry>,
) -> (Box<dyn Fn() + Send + Sync>, Nudged) {
    let stopper = net.stopper();
    let registry = registry.clone();
    let (stop_survey, stopped) = sync::nudges();
    let hook = Box::new(move || {
        stopper.stop();
        registry.stop();
        stop_survey.nudge();
    });
    (hook, stopped)
}

pub(super) fn transport(
    config: &Config,
    handshake: &HandshakeConfig,
    registry: &Arc<PeerRegistry>,
    net: &Net,
) -> Tcp {
    Tcp {
        process: RandomState::new().hash_one(config.id),
        address: handshake.address.clone(),
        tls: config.tls.clone(),
        peers: net.peers(),
        announced: net.announced(),
        lists: sync::AtomicU64::new(0),
        registry: registry.clone(),
        cluster: config.cluster.clone(),
        reach: config.reach.clone(),
    }
}

/// Registers the servers for other protocols, such as Redis and HTTP.
pub(super) fn add_protocols<S: StateMachine>(
    handshake: &HandshakeConfig,
    shared: &Arc<Shared<S>>,
    front_ends: Option<FrontEnds<'_>>,
    net: &mut Net,
) -> Result<(), StartError> {
    let listens = net.local_addr();
    let context = NodeContext {
        cluster: handshake.cluster.clone(),
        address: if handshake.address.is_empty() {
            listens.to_string()
        } else {
            handshake.address.clone()
        },
        listens,
        admin: net.admin_addr(),
        names: shared.config.http_hosts.clone(),
        tls: shared.config.tls.clone(),
        requires_login: shared.config.requires_login,
        api: local_node(shared, net).api,
    };

    let hosts = shared.config.hosts.iter().map(|host| host(context.clone()));
    let mut servers: Vec<_> = hosts.collect::<Result<_, _>>().map_err(StartError::Thread)?;
    if let Some(FrontEnds { start, .. }) = front_ends {
        servers.extend(start(context).map_err(StartError::Thread)?);
    }

    // A front end knows a member by its advertised address, but `reach` lists node ids.
    for server in servers {
        let node = shared.clone();
        server.set_dial_address(Arc::new(move |address| {
            let is_there =
                |id| node.membership.address_of(id).is_some_and(|known| known == address);
            let mut overrides = node.config.reach.iter();
            overrides.find_map(|(id, other)| is_there(*id).then(|| other.clone()))
        }));
        net.receive_guests(server);
    }
    Ok(())
}

/// Makes the service that the RPC loop runs, and starts its `login` and `confirm` threads.
pub(super) fn start_service<S: StateMachine>(
    handle: &mut Handle<S>,
    handshake: HandshakeConfig,
    registry: Arc<PeerRegistry>,
    transport: &Arc<Tcp>,
    net: &Net,
) -> Result<NodeService<S>, StartError> {
    let on_excluded = join::on_excluded(&handle.shared);
    let handler = HandshakeHandler::new(handshake, registry, net.announced(), on_excluded);
    NodeService::start(&handle.shared, &mut handle.threads, handler, transport.clone(), net)
}

/// Starts the `io` threads, and last the `rpc` thread, which accepts the connections.
pub(super) fn start_loops<S: StateMachine>(
    handle: &mut Handle<S>,
    net: Net,
    service: NodeService<S>,
) -> Result<(), StartError> {
    for (number, event_loop) in net.into_loops(service)?.into_iter().enumerate().rev() {
        handle.threads.start(if number == 0 { "rpc" } else { "io" }, move |shared| {
            let mut policy = ThreadPolicy::new();
            event_loop.run(|| policy.adjust(&shared.scheduling)).map_err(NodeError::Net)
        })?;
    }
    Ok(())
}

/// Starts the `health` thread, which also saves a changed address setting.
pub(super) fn start_survey<S: StateMachine>(
    handle: &mut Handle<S>,
    setting: Option<AddressSetting>,
    stopped: Nudged,
) -> Result<(), StartError> {
    let survey = move |shared: &Arc<Shared<S>>| survey::run(shared, setting, &stopped);
    handle.threads.start("health", survey)
}
