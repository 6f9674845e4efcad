//! Starts a node: opens its [`data_dir`], builds its tasks ([`parts`]), connects it to the
//! [`network`] at its [`addresses`], and spawns its threads.

mod addresses;
pub(crate) mod data_dir;
mod logged_users;
mod network;
mod open_files;
pub(crate) mod parts;
pub(crate) mod self_repair;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::apply_loop::marker::Marker;
use super::evaluator;
use super::membership::own_address::AddressSetting;
use super::membership::routes::Routes;
use super::nudge::channels;
use super::replica::apply_batch::ApplyBudgets;
use super::runtime::clock::Clock;
use super::runtime::sync;
use super::shared::Environment;
use super::{Config, Danger, Handle, StartError, Transport};
use crate::machine::StateMachine;
use crate::net::{self, Advertised, NodeContext, ProtocolServer};
use crate::storage::{Disk, RealDisk, StorageError, finish_interrupted};
use addresses::Addresses;
use data_dir::{Opened, check_bootstrap, joiner, listen_address, open, resolve};
use network::KnownPeers;
use parts::assemble;

/// A sole founder with an empty directory may have lost its disk, while the cluster that grew from
/// it still runs. It learns that only when a member dials it, which each does every two seconds at
/// most. Front ends hold a request for longer than this.
const FORMER_PEERS_WAIT: Duration = Duration::from_millis(2500);

/// Starts front ends that share state, which the plain functions of [`Config::hosts`] cannot.
#[derive(Clone, Copy)]
pub(crate) struct FrontEnds<'a> {
    pub start: StartFrontEnds<'a>,
    /// A further address, for only probes and metrics.
    pub metrics_listen: Option<&'a str>,
    /// Whether this is a node for development, which does not wait for former peers.
    pub is_dev: bool,
    /// Whether an empty data directory may found a cluster. It may rejoin one in any case.
    pub may_found: &'a dyn Fn() -> bool,
}

type StartFrontEnds<'a> = &'a dyn Fn(NodeContext) -> io::Result<Vec<Box<dyn ProtocolServer>>>;

/// Starts nodes.
///
/// ```no_run
/// use raftkv::kv::{Kv, Limits};
/// use raftkv::node::{Config, Node};
///
/// let members = (1..=3).map(|id| (id, format!("127.0.0.1:{}", 7000 + id)));
/// let node = Node::start(Config::new(1, members, "data/1"), Kv::new(Limits::default()))?;
/// node.wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Node;

impl Node {
    /// Starts a node that stores its data in `config.data` and serves peers and clients over TCP.
    /// Beyond loopback it needs [`Config::tls`], or else [`Config::allows_danger`].
    ///
    /// A damaged or diverged data directory is set aside, and the node is rebuilt from the others.
    /// The call then waits about ten seconds at most for them to have a quorum.
    ///
    /// # Errors
    /// [`StartError`]: nothing was started. Only crash recovery or that repair changes the disk.
    pub fn start<S: StateMachine>(config: Config, machine: S) -> Result<Handle<S>, StartError> {
        let max_clients = net::Limits::default().max_clients;
        Self::start_embedded(config, machine, max_clients, |dir| Ok(Arc::new(RealDisk::open(dir)?)))
    }

    /// Like [`start`](Self::start), with a custom disk, for fault injection. `open_disk` can be
    /// called only once, so a start that sets a damaged directory aside fails and must be repeated.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with<S: StateMachine>(
        config: Config,
        machine: S,
        open_disk: impl FnOnce(&Path) -> Result<Arc<dyn Disk>, StorageError>,
    ) -> Result<Handle<S>, StartError> {
        let max_clients = net::Limits::default().max_clients;
        Self::start_for_clients(config, machine, max_clients, open_disk)
    }

    /// Like [`start_with`](Self::start_with), for `max_clients` client connections instead of
    /// 4,096. If the process may not open that many files, the node warns and serves fewer.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_for_clients<S: StateMachine>(
        config: Config,
        machine: S,
        max_clients: usize,
        open_disk: impl FnOnce(&Path) -> Result<Arc<dyn Disk>, StorageError>,
    ) -> Result<Handle<S>, StartError> {
        let open_disk = self_repair::opening_once(open_disk);
        Self::start_embedded(config, machine, max_clients, open_disk)
    }

    /// Starts an embedded node, and explains the `kvnode` options that its errors name.
    fn start_embedded<S: StateMachine>(
        config: Config,
        machine: S,
        max_clients: usize,
        open_disk: impl FnMut(&Path) -> Result<Arc<dyn Disk>, StorageError>,
    ) -> Result<Handle<S>, StartError> {
        log::info!(
            "messages may name options of kvnode, such as --join for Config::join: see \
             docs/operate/embedded.md"
        );
        let mut started = config
            .for_embedded::<S>()
            .and_then(|config| Self::start_serving(config, machine, max_clients, None, open_disk));
        if let Err(StartError::Config(message)) = &mut started {
            crate::health::settings::explain(message);
        }
        started
    }

    /// Like [`start_for_clients`](Self::start_for_clients), with further front ends.
    pub(crate) fn start_serving<S: StateMachine>(
        config: Config,
        machine: S,
        max_clients: usize,
        front_ends: Option<FrontEnds<'_>>,
        open_disk: impl FnMut(&Path) -> Result<Arc<dyn Disk>, StorageError>,
    ) -> Result<Handle<S>, StartError> {
        // Validate the settings before touching any file.
        config.raft(0)?;
        let admin = config.admin_listen.as_deref();
        admin.map(resolve).transpose()?;

        finish_interrupted(&config.data)?;
        if config.data.exists() {
            let listens = config.listens_at(None);
            listens.as_deref().map(resolve).transpose()?;
        } else {
            // There is no log to supply members or an address.
            check_bootstrap(&config, true)?;
            listen_address(&config, None)?;
        }

        let has_metrics_port =
            front_ends.is_some_and(|front_ends| front_ends.metrics_listen.is_some());
        let limits = open_files::connection_limits(&config, max_clients, has_metrics_port)?;
        let opened = self_repair::open(&config, &machine, open_disk)?;
        Self::serve_within(config, machine, opened, limits, front_ends)
    }

    /// The checks of a start that need neither the data directory nor a listener. A host name need
    /// not resolve yet.
    #[cfg(feature = "cli")]
    pub(crate) fn check(config: &Config) -> Result<(), StartError> {
        config.raft(0)?;
        let is_new = !config.data.exists();
        if is_new {
            check_bootstrap(config, true)?;
        }

        let listens = config.listens_at(None);
        match listen_address(config, None) {
            Ok(listen)
                if config.admin_listen.as_deref().is_none_or(|admin| resolve(admin).is_ok()) =>
            {
                data_dir::admin_address(config, listen).map(drop)
            }
            Err(error)
                if listens.map_or(is_new, |address| super::check_address(&address).is_err()) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    #[cfg(test)]
    pub(super) fn serve<S: StateMachine>(
        config: Config,
        machine: S,
        disk: &Arc<dyn Disk>,
    ) -> Result<Handle<S>, StartError> {
        let opened = open(&config, disk, &machine)?;
        Self::serve_within(config, machine, opened, net::Limits::default(), None)
    }

    /// Starts a node that talks over TCP, on a data directory that the caller has opened.
    fn serve_within<S: StateMachine>(
        config: Config,
        machine: S,
        mut opened: Opened,
        limits: net::Limits,
        front_ends: Option<FrontEnds<'_>>,
    ) -> Result<Handle<S>, StartError> {
        let addresses = Addresses::resolve(&config, &opened)?;
        let config = addresses.check_exposure(config)?;

        // The data directory decides how the node starts, and what it tells its peers.
        let peers = KnownPeers::load(&config, &opened)?;
        let registry = peers.registry.clone();
        let would_found = opened.is_empty() && registry.is_founding();
        if would_found && front_ends.is_some_and(|front_ends| !(front_ends.may_found)()) {
            registry.refuse_founding();
        }
        opened.admitted_by(&registry);
        opened.has_front_ends |= front_ends.is_some();
        opened.awaits_former_peers =
            registry.is_founding() && awaits_former_peers(&config, &opened, front_ends);
        let mut setting = opened.address_setting(&config);
        let identity = machine.identity();
        let handshake =
            network::handshake_config(&config, &opened, identity, &registry, setting.as_ref());

        let mut net = network::bind(&config, &opened, &addresses, &peers, &handshake, limits)?;
        if let Some(address) = front_ends.and_then(|front_ends| front_ends.metrics_listen) {
            net.listen_for_metrics(resolve(address)?)?;
        }

        // From here on, an error drops the handle, which stops the threads that already run.
        let (on_stop, stopped) = network::stop_hook(&net, &registry);
        let transport = Arc::new(network::transport(&config, &handshake, &registry, &net));
        let addressing = setting.as_mut().map(|setting| (setting, net.announced()));
        let mut handle = launch(config, machine, opened, transport.clone(), addressing, on_stop)?;
        log_start(&handle.shared.config, net.local_addr());

        net.join(&handle.shared.memory);
        network::add_protocols(&handshake, &handle.shared, front_ends, &mut net)?;
        handle.address = Some(net.local_addr());
        handle.admin_address = net.admin_addr();
        handle.event_loop = Some(net.stopper());
        if !registry.is_founding() {
            handle.shared.stop_founding();
        }

        // The RPC loop starts last, so that no request arrives before the thread that serves it.
        peers.start_writer(&mut handle, &net)?;
        let service = network::start_service(&mut handle, handshake, registry, &transport, &net)?;
        handle.threads.start("evaluate", |shared| evaluator::run(shared))?;
        network::start_survey(&mut handle, setting, stopped)?;
        network::start_loops(&mut handle, net, service)?;

        log_exposure(&handle.shared.config, &addresses);
        Ok(handle)
    }

    /// Starts a node on a custom disk and transport, for in-process clusters. Pass incoming
    /// messages to [`Handle::deliver`]. A node that lost its disk may reuse its id only with empty
    /// [`Config::members`], so that it cannot vote before it has rejoined.
    ///
    /// # Errors
    /// [`StartError`]: nothing was started.
    pub fn start_on<S: StateMachine>(
        config: Config,
        machine: S,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Result<Handle<S>, StartError> {
        let opened = open(&config, &disk, &machine)?;
        launch(config, machine, opened, transport, None, Box::new(|| {}))
    }
}

/// See [`FORMER_PEERS_WAIT`].
fn awaits_former_peers(
    config: &Config,
    opened: &Opened,
    front_ends: Option<FrontEnds<'_>>,
) -> bool {
    let is_dev = front_ends.is_some_and(|front_ends| front_ends.is_dev);
    config.members.len() == 1 && opened.is_empty() && !is_dev
}

/// Follows the checks of the directory and the ports, so that a refused start prints only its
/// error.
fn log_start(config: &Config, listen: SocketAddr) {
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    let release = env!("CARGO_PKG_VERSION");
    let data = data.display();
    log::info!("raftkv {release} listens on {listen}, with the data directory {data}");
}

/// Tells the operator if the node is insecure, or out of reach of other machines.
fn log_exposure(config: &Config, addresses: &Addresses) {
    let listen = addresses.listen;
    if let Some(setting) = &addresses.listen_setting {
        warn_of_loopback_name(setting, listen);
    }

    if let Some(Danger { what, .. }) = &config.danger {
        log::warn!("INSECURE: this node listens at {listen}, and {what}");
    } else if listen.ip().is_loopback() {
        log::info!("only programs on this machine reach this node");
    }
}

/// Debian resolves a machine's own name to 127.0.1.1, while other machines get its real address.
fn warn_of_loopback_name(setting: &str, listen: SocketAddr) {
    let host = setting.rsplit_once(':').map_or(setting, |(host, _)| host);
    let is_intended =
        setting.parse::<SocketAddr>().is_ok() || host.eq_ignore_ascii_case("localhost");
    if listen.ip().is_loopback() && !is_intended {
        log::warn!(
            "{host} resolves to the loopback address {} here, so other machines cannot reach this \
             node. If they should, set --listen to an address that they reach, or correct \
             /etc/hosts",
            listen.ip()
        );
    }
}

/// Assembles a node and starts the threads that need no sockets.
pub(super) fn launch<S: StateMachine>(
    config: Config,
    machine: S,
    opened: Opened,
    transport: Arc<dyn Transport>,
    addressing: Option<(&mut AddressSetting, Arc<Advertised>)>,
    on_stop: Box<dyn Fn() + Send + Sync>,
) -> Result<Handle<S>, StartError> {
    let mut core = config.raft(opened.seed)?;
    core.admitted = opened.admitted;
    let routes = addressing.as_ref().map(|(setting, _)| setting.routes.clone());
    let joiner = joiner(&config, &opened, &routes.unwrap_or_else(|| Routes::new(&config)))?;
    let is_joining = opened.is_joining();

    let (wake, receivers) = channels();
    let env = Environment {
        transport,
        wake,
        on_stop,
        clock: Clock::default(),
        shares: ApplyBudgets::default(),
    };
    let real_disk = opened.storage.real_disk();
    let origin = opened.storage.origin().map_or(0, |origin| origin.index);
    let stored = (opened.storage, opened.recovered);
    let parts = assemble(config, core, machine, stored, env, sync::now())?;

    parts.shared.has_front_ends.store(opened.has_front_ends, Ordering::Relaxed);
    if let Some((setting, announced)) = addressing {
        setting.apply(&parts.shared, announced, is_joining);
    }
    if opened.awaits_former_peers {
        log::info!(
            "the data directory is empty: this node founds a cluster in {FORMER_PEERS_WAIT:?}, \
             unless a member of an earlier one dials it"
        );
        let ticks = parts.shared.config.ticks(FORMER_PEERS_WAIT) as u32;
        parts.shared.update(|replica| replica.campaign_if_alone(ticks));
    }

    parts.shared.resume_after_stop()?;
    // The log that a recovery has copied is committed. Old founders are refused only once the
    // configuration in it is.
    if parts.shared.with_raft(|raft| raft.commit() < origin && origin <= raft.last().index) {
        parts.shared.update(|replica| replica.restore_commit(origin));
    }

    let marker = real_disk.map(|disk| Marker::start(&parts.shared, disk));
    let mut handle = Handle::start_threads(parts, receivers)?;
    if let Some(marker) = marker {
        handle.threads.start("marker", |shared| marker.run(shared))?;
    }
    if let Some(joiner) = joiner {
        handle.threads.start("join", |shared| joiner.run(shared))?;
    }
    Ok(handle)
}
