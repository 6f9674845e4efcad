//! Members and copies of their data directories start at new, swapped and unchanged addresses.
//!
//! Without an operator's confirmation, no acknowledged write is lost, and no copy sends its clients
//! to an original. After the documented step, the cluster serves. No stale copy listens where its
//! original has, and no list names an original by another address: nothing could detect those.

mod site;

use std::collections::{BTreeMap, BTreeSet};

use raftkv::node::{Config, NodeError, steps};
use raftkv::raft::{EntryId, Fault, NodeId, Raft};
use raftkv::storage::SimDisk;
use raftkv::testkit::address;

use site::{Launch, PATIENCE, Process, Site, has};

type List = BTreeMap<NodeId, String>;

/// A cluster with a generated past.
struct Cluster {
    site: Site,
    /// Where each original is recorded.
    recorded: List,
    /// The originals that are down.
    down: BTreeMap<NodeId, Launch>,
    /// The directory and the settings of each member, at an earlier moment.
    copies: BTreeMap<NodeId, Launch>,
    /// Every address at which each original has listened.
    homes: BTreeSet<(NodeId, String)>,
    acknowledged: EntryId,
    fresh_addresses: u64,
}

impl Cluster {
    /// Three or five nodes that have taken snapshots, restarted and moved, and have been copied.
    fn grow(seed: u64) -> Result<Self, String> {
        let mut site = Site::new(seed);
        let size = *site.random.pick(&[3, 5]);
        let recorded = List::from_iter((1..=size).map(|id| (id, address(id))));
        for (id, listens) in recorded.clone() {
            let disk = SimDisk::new(site.random.number());
            let config = Config::new(id, recorded.clone(), "simulated");
            site.start(Launch { config, listens, disk, is_copy: false });
        }
        let homes = recorded.clone().into_iter().collect();
        let (down, copies) = Default::default();
        let acknowledged = EntryId::ZERO;
        let mut cluster =
            Self { site, recorded, down, copies, homes, acknowledged, fresh_addresses: 0 };

        let is_founded = |raft: &Raft| raft.committed_configuration().index > 0;
        cluster.site.reaches(|site| site.processes.values().all(|node| node.with_raft(is_founded)));
        cluster.write("a new cluster")?;
        for round in 0..size {
            cluster.live_on(round + 1)?;
        }
        Ok(cluster)
    }

    /// One event, after which member `id` is copied.
    fn live_on(&mut self, id: NodeId) -> Result<(), String> {
        let other = self.shuffled()[0];
        match self.site.random.below(5) {
            0 | 1 => drop(steps::snapshot(self.original(other).shared())),
            2 => {
                self.stop(other);
                self.resume(other);
            }
            3 => {
                let to = self.restart_elsewhere(other);
                self.confirm(other, &to)?;
            }
            _ => {}
        }
        (0..self.site.random.below(20)).for_each(|_| self.site.tick());

        self.copy(id);
        self.write("a cluster with all its members")
    }

    fn copy(&mut self, id: NodeId) {
        let launch = &self.original(id).launch;
        let copy = Launch { disk: launch.disk.crash(), is_copy: true, ..launch.clone() };
        self.copies.insert(id, copy);
    }

    fn shuffled(&mut self) -> Vec<NodeId> {
        let mut ids = Vec::from_iter(self.recorded.keys().copied());
        self.site.random.shuffle(&mut ids);
        ids
    }

    fn fresh_address(&mut self) -> String {
        self.fresh_addresses += 1;
        format!("elsewhere-{}:1", self.fresh_addresses)
    }

    fn original(&self, id: NodeId) -> &Process {
        let mut originals = self.site.processes.values().filter(|node| !node.launch.is_copy);
        originals.find(|node| node.launch.config.id == id).expect("it runs")
    }

    fn stop(&mut self, id: NodeId) {
        if !self.down.contains_key(&id) {
            let listens = self.original(id).launch.listens.clone();
            self.down.insert(id, self.site.crash(&listens));
        }
    }

    fn resume(&mut self, id: NodeId) {
        if let Some(launch) = self.down.remove(&id) {
            self.site.start(launch);
        }
    }

    /// Restarts a member at a fresh address, and returns that.
    fn restart_elsewhere(&mut self, id: NodeId) -> String {
        self.stop(id);
        let to = self.fresh_address();
        let launch = self.down.get_mut(&id).expect("it is down");
        *launch = relocated(launch, &List::from([(id, to.clone())]));
        self.resume(id);
        to
    }

    fn confirm(&mut self, id: NodeId, to: &str) -> Result<(), String> {
        self.recorded.insert(id, to.into());
        self.homes.insert((id, to.into()));
        let is_recorded = self.site.confirm_move(to);
        is_recorded.then_some(()).ok_or(format!("the confirmed move of node {id} is not recorded"))
    }

    /// Writes at the originals, which must serve.
    fn write(&mut self, who: &str) -> Result<(), String> {
        let written = self.site.write(false).ok_or(format!("{who} does not serve"))?;
        self.check_writes(|node| !node.launch.is_copy)?;
        self.acknowledged = written;
        Ok(())
    }

    /// Checks that each leader among these processes has the last acknowledged write.
    fn check_writes(&self, counts: impl Fn(&Process) -> bool) -> Result<(), String> {
        let EntryId { index, term } = self.acknowledged;
        let has_write = |raft: &Raft| {
            raft.last().index >= index && raft.term_at(index).is_none_or(|found| found == term)
        };
        let mut leaders = self.site.processes.values().filter(|node| counts(node) && node.leads());
        match leaders.find(|leader| !leader.with_raft(has_write)) {
            Some(leader) => Err(format!(
                "the leader at {} has lost the acknowledged entry {index}",
                leader.launch.listens
            )),
            None => Ok(()),
        }
    }

    fn check_copies(&self) -> Result<(), String> {
        if self.site.has_crossed {
            return Err("a copy and an original vote for or acknowledge each other".into());
        }
        for (at, node) in &self.site.processes {
            match node.shared().failure() {
                None => {}
                // A later copy must stop if its snapshot includes entries of the original that the
                // other copies have replaced with their own, because it cannot undo those entries.
                Some(NodeError::Fault(Fault::CommittedEntryContradicted { .. }))
                    if node.launch.is_copy => {}
                Some(error) => return Err(format!("the node at {at} has stopped: {error}")),
            }
        }
        for copy in self.site.processes.values().filter(|node| node.launch.is_copy) {
            let is_original = |hint: &String| self.homes.iter().any(|(_, home)| home == hint);
            if let Some(hint) = copy.hints().into_iter().find(is_original) {
                let at = &copy.launch.listens;
                return Err(format!(
                    "the copy at {at} sends its clients to the original at {hint}"
                ));
            }
        }
        Ok(())
    }

    /// Lets a minority miss some writes, and then stops all nodes. Returns the laggards first.
    fn fail(&mut self) -> Result<Vec<NodeId>, String> {
        let ids = self.shuffled();
        ids[..ids.len() / 2].iter().for_each(|id| self.stop(*id));
        (0..3).try_for_each(|_| self.write("a majority"))?;
        ids.iter().for_each(|id| self.stop(*id));
        Ok(ids)
    }
}

/// A node whose `--cluster` has these changes, and that listens where that says.
fn relocated(launch: &Launch, changes: &List) -> Launch {
    let mut launch = launch.clone();
    launch.config.members.extend(changes.clone());
    launch.listens.clone_from(&launch.config.members[&launch.config.id]);
    launch
}

/// After an outage, a bare majority starts: the lagging members, and mostly a stale copy of
/// another. Some have new or swapped addresses, which nobody confirms at first.
///
/// # Errors
/// The rule that was broken.
pub fn return_elsewhere(seed: u64) -> Result<(), String> {
    let mut cluster = Cluster::grow(seed)?;
    let ids = cluster.fail()?;
    let (lagging, current) = ids.split_at(ids.len() / 2);
    let (copied, has_copy) = (current[0], cluster.site.random.chance(0.8));

    // The first lagging member may move too, or swap its address with the copy.
    let mut moves = List::from([(copied, cluster.fresh_address())]);
    match cluster.site.random.below(3) {
        0 => {}
        1 => drop(moves.insert(lagging[0], cluster.fresh_address())),
        _ => {
            moves.insert(copied, cluster.recorded[&lagging[0]].clone());
            moves.insert(lagging[0], cluster.recorded[&copied].clone());
        }
    }
    for id in lagging.iter().chain([&copied]) {
        let is_copy = has_copy && *id == copied;
        let launch = if is_copy { cluster.copies[id].clone() } else { cluster.down[id].clone() };
        // The settings name all moves, or only the node's own. A copy's may be unchanged.
        let own = List::from_iter(moves.get(id).map(|to| (*id, to.clone())));
        let launch = match cluster.site.random.below(3) {
            0 if is_copy => Launch { listens: moves[id].clone(), ..launch },
            1 => relocated(&launch, &own),
            _ => relocated(&launch, &moves),
        };
        if !is_copy {
            cluster.down.remove(id);
        }
        cluster.site.start(launch);
    }

    for _ in 0..PATIENCE / 2 {
        cluster.site.tick();
        cluster.check_writes(|_| true)?;
        cluster.check_copies()?;
    }

    if has_copy {
        cluster.site.crash(&moves[&copied]);
        let launch = cluster.down.get_mut(&copied).expect("it is down");
        *launch = relocated(launch, &moves);
    }
    confirm_moves(&mut cluster, &moves)
}

/// The documented steps: `member move`, if necessary with `--reach` on each node meanwhile.
fn confirm_moves(cluster: &mut Cluster, moves: &List) -> Result<(), String> {
    let ids = cluster.shuffled();
    let restart_with = |cluster: &mut Cluster, reach: &List| {
        for id in &ids {
            cluster.stop(*id);
            cluster.down.get_mut(id).expect("it is down").config.reach = reach.clone();
            cluster.resume(*id);
        }
    };
    let lacks_quorum = 2 * moves.len() > ids.len();
    restart_with(cluster, &if lacks_quorum { moves.clone() } else { List::new() });
    moves.iter().try_for_each(|(id, to)| cluster.confirm(*id, to))?;

    let recorded = cluster.recorded.clone();
    let has_all = |raft: &Raft| recorded.iter().all(|(id, at)| has(raft, *id, at));
    if !cluster.site.reaches(|site| site.processes.values().all(|node| node.with_raft(has_all))) {
        return Err("a member does not learn of the confirmed moves".into());
    }
    cluster.write("a cluster with confirmed moves")?;
    restart_with(cluster, &List::new());
    cluster.write("a moved cluster without --reach")
}

/// A majority of the members is copied, and started with a `--cluster` of new addresses while the
/// originals run. One further copy may have kept its `--address`. The copies restart at random.
///
/// # Errors
/// The rule that was broken.
pub fn clone_cluster(seed: u64) -> Result<(), String> {
    let mut cluster = Cluster::grow(seed)?;
    let ids = cluster.shuffled();
    let list = List::from_iter(ids.iter().map(|id| (*id, cluster.fresh_address())));
    let quorum = ids.len() / 2 + 1;
    let count = cluster.site.random.between(quorum as u64, ids.len() as u64) as usize;
    let has_unchanged = count > quorum && cluster.site.random.chance(0.7);
    // That is the earliest copy. With a later configuration than the others', it could not tell
    // their leader from one that has missed a move.
    let is_saved = |copy: &Launch| {
        copy.disk.contents("address") == Some(format!("{}\n", copy.listens).into_bytes())
    };
    let unchanged = ids[..count].iter().min();
    let unchanged = unchanged.filter(|id| has_unchanged && is_saved(&cluster.copies[id]));
    for id in &ids[..count] {
        let copy = &cluster.copies[id];
        let mut launch = relocated(copy, &list);
        launch.config.address = (unchanged == Some(id)).then(|| copy.listens.clone());
        cluster.site.start(launch);
    }

    for tick in 0..PATIENCE / 2 {
        cluster.site.tick();
        cluster.check_copies()?;
        let id = *cluster.site.random.pick(&ids[..count]);
        let has_list = |raft: &Raft| raft.configuration().configuration.contact(id).cloned();
        let logged = cluster.site.processes[&list[&id]].with_raft(has_list);
        // Most restarts follow the entry with the list, which may be neither committed nor on disk.
        let is_moving = logged.is_some_and(|own| own.address == list[&id]) && tick < PATIENCE / 4;
        let runs = cluster.site.processes[&list[&id]].runs();
        if cluster.site.random.chance(if is_moving { 0.2 } else { 0.005 }) && runs {
            let launch = cluster.site.crash(&list[&id]);
            cluster.site.start(launch);
        }

        let copies = cluster.site.processes.values().filter(|node| node.launch.is_copy);
        let changed = copies.filter(|copy| copy.launch.config.address.is_none());
        let mut dialled = changed.flat_map(|copy| copy.connections.keys());
        if let Some(at) = dialled.find(|at| !list.values().any(|listed| listed == *at)) {
            return Err(format!("a copy with new addresses dials the original at {at}"));
        }
    }

    cluster.site.write(true).ok_or("the copies form no cluster of their own")?;
    let has_list = |raft: &Raft| list.iter().all(|(id, at)| has(raft, *id, at));
    let is_recorded =
        |node: &Process| !node.launch.is_copy || !node.runs() || node.with_raft(has_list);
    if !cluster.site.reaches(|site| site.processes.values().all(is_recorded)) {
        return Err("a list of new addresses is not recorded".into());
    }
    cluster.write("the original of a clone")?;
    cluster.check_copies()
}

/// One member is copied some elections after the others, and starts once their copies serve.
///
/// # Errors
/// The rule that was broken.
pub fn add_later_copy(seed: u64) -> Result<(), String> {
    let mut cluster = Cluster::grow(seed)?;
    let ids = cluster.shuffled();
    let list = List::from_iter(ids.iter().map(|id| (*id, cluster.fresh_address())));
    for _ in 0..cluster.site.random.between(1, 4) {
        ids.iter().for_each(|id| cluster.stop(*id));
        ids.iter().for_each(|id| cluster.resume(*id));
        (0..5).try_for_each(|_| cluster.write("a restarted cluster"))?;
    }
    if cluster.site.random.chance(0.5) {
        drop(steps::snapshot(cluster.original(ids[0]).shared()));
    }
    (0..20).for_each(|_| cluster.site.tick());
    cluster.copy(ids[0]);

    ids[1..].iter().for_each(|id| cluster.site.start(relocated(&cluster.copies[id], &list)));
    cluster.acknowledged = cluster.site.write(true).ok_or("the earlier copies form no cluster")?;
    cluster.site.start(relocated(&cluster.copies[&ids[0]], &list));
    for _ in 0..PATIENCE / 2 {
        cluster.site.tick();
        cluster.check_writes(|node| node.launch.is_copy)?;
        cluster.check_copies()?;
    }
    let has_write = |raft: &Raft| raft.last().term >= cluster.acknowledged.term;
    let later = &cluster.site.processes[&list[&ids[0]]];
    if later.runs() && !later.with_raft(has_write) {
        return Err("a later copy runs without the others' write".into());
    }
    cluster.site.write(true).map(drop).ok_or("a later copy stops the earlier ones".into())
}

/// A minority misses a confirmed move, and then needs the moved member for a quorum.
///
/// # Errors
/// The rule that was broken.
pub fn miss_move(seed: u64) -> Result<(), String> {
    let mut cluster = Cluster::grow(seed)?;
    let mut ids = cluster.shuffled();
    let moved = ids[0];
    let to = cluster.restart_elsewhere(moved);
    cluster.write("a majority beside a moved member")?;
    ids.sort_by_key(|id| (cluster.original(*id).leads(), *id == moved));
    let (lagging, others) = ids.split_at(ids.len() / 2);
    lagging.iter().for_each(|id| cluster.stop(*id));
    cluster.confirm(moved, &to)?;
    cluster.write("a majority with a moved member")?;
    (0..PATIENCE / 10).for_each(|_| cluster.site.tick());

    let is_restarted = cluster.site.random.chance(0.5);
    others.iter().filter(|id| is_restarted || **id != moved).for_each(|id| cluster.stop(*id));
    lagging.iter().chain([&moved]).for_each(|id| cluster.resume(*id));
    cluster.write("a majority that has partly missed a move")
}
