//! The nodes of a run, with fault controls and status queries.
//!
//! All peer traffic and some client traffic passes through proxies, except in an upgrade test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::Programs;
use super::accounts::Accounts;
use raftkv::client::Clerk;
use raftkv::raft::{NodeId, RoleName};
use raftkv::testkit::{Cable, ProcessCluster, Proxy, Quality};
use raftkv::wire::client::Status;

pub struct Testbed {
    pub nodes: ProcessCluster,
    pub accounts: Accounts,
    frozen: BTreeSet<NodeId>,
    /// The peer links, keyed by (from, to).
    pub cables: BTreeMap<(NodeId, NodeId), Cable>,
    /// The links from proxied clients to each node.
    pub client_cables: BTreeMap<NodeId, Cable>,
    client_links: Vec<Proxy>,
    /// Queries node status directly, bypassing the proxies.
    monitor: Clerk,
}

impl Testbed {
    /// Sets up nodes of an older release. They connect directly and have no users, because that
    /// release may lack settings of today's manual.
    pub fn with_older_release(
        older: &Programs,
        dir: &Path,
        size: u64,
        snapshot_log_bytes: u64,
    ) -> io::Result<Self> {
        let mut nodes = ProcessCluster::new(&older.kvnode, dir.to_path_buf(), size)?;
        let bytes = snapshot_log_bytes.to_string();
        for id in nodes.ids() {
            nodes.give(id, &["--snapshot-log-bytes", &bytes]);
        }
        Self::with(nodes, Accounts::default())
    }

    /// Sets up nodes and proxies, without starting the nodes.
    pub fn new(
        programs: &Programs,
        dir: &Path,
        size: u64,
        snapshot_log_bytes: u64,
    ) -> io::Result<Self> {
        let mut nodes = ProcessCluster::new(&programs.kvnode, dir.to_path_buf(), size)?;
        let accounts = Accounts::prepare(&programs.kvcli, &mut nodes)?;
        let cables = nodes.link_all()?;
        let mut client_cables = BTreeMap::new();
        let mut client_links = Vec::new();
        for id in nodes.ids() {
            nodes.give(id, &["--snapshot-log-bytes", &snapshot_log_bytes.to_string()]);
            // Otherwise an empty directory would rejoin and invalidate the original one.
            nodes.give(id, &["--no-rejoin"]);
            let cable = Cable::default();
            let link = nodes.proxy(id, &cable)?;
            // Redirects must also lead to a proxy.
            nodes.announce(id, link.address());
            client_links.push(link);
            client_cables.insert(id, cable);
        }
        Ok(Self { cables, client_cables, client_links, ..Self::with(nodes, accounts)? })
    }

    /// Creates a testbed without proxies.
    fn with(nodes: ProcessCluster, accounts: Accounts) -> io::Result<Self> {
        let monitor = Clerk::with_options(nodes.addresses(), accounts.admin.options(0));
        Ok(Self {
            monitor: monitor.map_err(io::Error::other)?,
            nodes,
            accounts,
            frozen: BTreeSet::new(),
            cables: BTreeMap::new(),
            client_cables: BTreeMap::new(),
            client_links: Vec::new(),
        })
    }

    /// The addresses of the client proxies.
    pub fn proxied(&self) -> Vec<String> {
        let links = self.client_links.iter();
        links.map(|proxy| proxy.address().to_string()).collect()
    }

    /// The nodes' direct and proxied addresses. Without proxies, the direct ones twice.
    pub fn routes(&self) -> [Vec<String>; 2] {
        let proxied = Some(self.proxied()).filter(|all| !all.is_empty());
        let direct = self.nodes.addresses();
        [direct.clone(), proxied.unwrap_or(direct)]
    }

    /// The nodes' direct addresses. The proxies corrupt bytes, which RESP cannot detect.
    pub fn sockets(&self) -> Vec<SocketAddr> {
        let ids = self.nodes.ids().into_iter();
        ids.map(|id| self.nodes.address(id)).collect()
    }

    /// A node's standard error output so far, across restarts.
    pub fn log(&self, id: NodeId) -> String {
        let bytes = fs::read(self.nodes.log(id)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Starts all nodes that are down.
    pub fn launch_all(&mut self) -> io::Result<()> {
        let ids = self.nodes.ids().into_iter();
        let down: Vec<_> = ids.filter(|id| !self.nodes.is_up(*id)).collect();
        self.nodes.launch(down)
    }

    /// Describes the first unexpected exit of a node other than `may_exit`.
    pub fn unexpected_exit(&mut self, may_exit: Option<NodeId>) -> io::Result<Option<String>> {
        let ids = self.nodes.ids().into_iter();
        for id in ids.filter(|id| Some(*id) != may_exit) {
            if let Some(end) = self.nodes.ended(id)? {
                let last = end.lines.last().map_or("", String::as_str);
                let status = end.status;
                return Ok(Some(format!("node {id} exited, {status}: {last}")));
            }
        }
        Ok(None)
    }

    /// Suspends a node with SIGSTOP until [`heal`](Self::heal).
    pub fn freeze(&mut self, id: NodeId) -> io::Result<()> {
        self.frozen.insert(id);
        self.nodes.node(id).signal("STOP")
    }

    /// Removes the network faults and resumes frozen nodes. The caller must restart killed nodes.
    pub fn heal(&mut self) -> io::Result<()> {
        for cable in self.cables.values().chain(self.client_cables.values()) {
            cable.set(Quality::default());
        }
        let frozen = std::mem::take(&mut self.frozen).into_iter();
        let mut up = frozen.filter(|id| self.nodes.is_up(*id));
        up.try_for_each(|id| self.nodes.node(id).signal("CONT"))
    }

    /// A node's status, if it answers.
    pub fn status(&self, id: NodeId) -> Option<Status> {
        let address = self.nodes.address(id).to_string();
        match self.frozen.contains(&id) {
            true => None,
            false => self.monitor.status_of(&address).ok(),
        }
    }

    /// The node that reports itself as leader in the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let ids = self.nodes.ids().into_iter();
        let statuses = ids.filter_map(|id| self.status(id));
        let leaders = statuses.filter(|status| status.role == RoleName::Leader);
        let leader = leaders.max_by_key(|status| status.term);
        leader.map(|status| status.id)
    }

    /// Transfers leadership to the most up-to-date follower.
    pub fn transfer(&self) -> Result<(), String> {
        let result = self.monitor.transfer(None);
        result.map_err(|error| error.to_string())
    }

    /// Asks a node to take a snapshot.
    pub fn take_snapshot(&self, id: NodeId) {
        let address = self.nodes.address(id).to_string();
        // A failure is harmless: nodes also take snapshots automatically.
        let _ = self.monitor.take_snapshot(&address);
    }

    /// Moves a node's data directory away, or back.
    pub fn move_data(&self, id: NodeId, away: bool) -> io::Result<()> {
        let data = self.nodes.data(id);
        let aside = data.with_extension("aside");
        if away {
            fs::rename(&data, aside)?;
            fs::create_dir(data)
        } else {
            fs::remove_dir_all(&data)?;
            fs::rename(aside, data)
        }
    }

    /// Creates a file with which to fill a node's disk.
    pub fn filler(&self, id: NodeId) -> io::Result<File> {
        File::create(self.filler_path(id))
    }

    /// Removes that file.
    pub fn remove_filler(&self, id: NodeId) -> io::Result<()> {
        fs::remove_file(self.filler_path(id))
    }

    fn filler_path(&self, id: NodeId) -> PathBuf {
        self.nodes.data(id).with_extension("filler")
    }
}
