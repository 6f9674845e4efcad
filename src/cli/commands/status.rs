//! `kvcli status`: combines node statuses into a cluster report, including unreachable nodes.

mod advice;
mod aliases;
pub(crate) mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use comfy_table::{Cell, CellAlignment};
use serde_json::{Map, Value, json};

use crate::cli::defaults;
use crate::cli::output::format::{duration, new_table, percent, size};
use crate::cli::output::{escape, stages};
use crate::cli::parse::lexer;
use crate::client::cause::no_status::{self, NoStatus};
use crate::client::{Clerk, Error, NodeRequestError, ServerStatus};
use crate::health::text::names;
use crate::health::{self, Condition, Health, Observer, State};
use crate::kv::keyspace::eviction::Policy;
use crate::raft::{NodeId, RoleName};
use crate::wire::client::Status;
use crate::wire::json;
use crate::wire::replica::gauge;
use crate::wire::replica::release::Release;
use crate::wire::usage::is_database_gauge;

/// A report about the cluster: its nodes, which of them leads, and which of them vote.
#[derive(Clone, Debug)]
pub struct Report {
    pub(crate) nodes: Vec<Node>,
    pub(crate) leader: Option<NodeId>,
    /// The members that vote, according to the answers. Empty if no node has answered.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The members that do not vote, according to the answers.
    learners: BTreeSet<NodeId>,
    pub(crate) health: Health,
    /// Nodes of another cluster that have the id of a member, by address. In `nodes` they have no
    /// status, and they do not count for `health`.
    pub(crate) namesakes: BTreeMap<String, Status>,
}

/// One node, or an address from which no node has answered.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The node's id, if the node itself or another one has reported it.
    pub id: Option<NodeId>,
    pub address: String,
    /// The node's status, or why there is none.
    pub answer: Result<Status, String>,
}

impl Node {
    /// Why there is no status.
    pub fn cause(&self) -> Option<NoStatus> {
        self.answer.as_ref().err().map(|reason| NoStatus::of(reason))
    }
}

/// Whether a gauge has a row in the verbose table. The others are left to `doctor`, `verify`,
/// `quota` and `history`.
fn has_row(name: &str) -> bool {
    let others = [
        gauge::ORIGIN,
        gauge::EARLIER_BACKUPS,
        gauge::BACKUP_NEEDED,
        gauge::ARCHIVE_TRIMMED,
        gauge::ARCHIVE_SHORTENED,
        gauge::LINEAGE,
        gauge::INDEX_OFFSET,
        gauge::FORK_OFFSET,
        gauge::OLD_LEADER,
        gauge::QUOTA_BYTES,
        gauge::AUTOMATIC_QUOTA_BYTES,
        gauge::EVICTION_THRESHOLD_BYTES,
        gauge::HISTORY_LIMIT_BYTES,
        gauge::EVICTABLE_PERCENT,
        gauge::EVICTED_KEYS,
        Policy::GAUGE,
        gauge::MEMORY_LIMIT_BYTES,
        gauge::DISK_RESERVE_BYTES,
        gauge::DISK_LOW,
        gauge::RESIDENT_BYTES,
        gauge::MEMORY_LOW,
        gauge::DEFRAGMENTATIONS,
        gauge::CLIENTS,
        gauge::MAX_CLIENTS,
        gauge::IO_THREADS,
        gauge::SERIAL_US,
        gauge::RELEASE,
        "expired_keys",
        "last_write",
    ];
    !others.contains(&name)
        && !name.starts_with(health::gauges::PREFIX)
        && !is_database_gauge(name)
        && !name.starts_with("verify_")
        && !name.ends_with("mean_ttl_ms")
}

/// Asks every node for its status.
///
/// # Errors
/// [`Error::Denied`] if a node denies access and none returns a status.
pub fn of_all(clerk: &Clerk) -> Result<Vec<ServerStatus>, Error> {
    checked(clerk, clerk.status())
}

fn checked(clerk: &Clerk, mut all: Vec<ServerStatus>) -> Result<Vec<ServerStatus>, Error> {
    let mut statuses = all.iter().flat_map(|server| &server.result);
    if statuses.any(|status| defaults::is_dev_node(clerk, status)) {
        // The other default addresses are not missing members.
        all.retain(|server| server.result.is_ok());
    }

    aliases::remove(&mut all);

    let denied = all.iter().find_map(|server| match &server.result {
        Err(NodeRequestError::Denied(reason)) => {
            Some(Error::Denied { server: server.address.clone(), reason: reason.clone() })
        }
        _ => None,
    });
    match denied {
        Some(error) if all.iter().all(|server| server.result.is_err()) => Err(error),
        _ => Ok(all),
    }
}

/// Replaces the statuses of [namesakes](Report::namesakes) by an error, and returns them.
fn take_namesakes(answers: &mut [(String, Result<Status, String>)]) -> BTreeMap<String, Status> {
    let statuses: Vec<&Status> = answers.iter().flat_map(|(_, answer)| answer).collect();
    let mut namesakes = BTreeMap::new();
    let Some(reference) = health::reference(&statuses).cloned() else {
        return namesakes;
    };

    for (address, answer) in answers {
        if let Ok(status) = answer
            && health::is_namesake(status, &reference)
        {
            namesakes.insert(address.clone(), status.clone());
            *answer = Err("it belongs to another cluster of the same name".into());
        }
    }
    namesakes
}

impl Report {
    /// Builds a report from [`of_all`].
    pub fn ask(clerk: &Clerk) -> Result<Self, Error> {
        Ok(Self::of_servers(of_all(clerk)?))
    }

    /// Like [`ask`](Self::ask), but includes servers of another cluster of the same name: after a
    /// loss of data, they may hold the only copy.
    pub(crate) fn survey(clerk: &Clerk) -> Result<Self, Error> {
        let survey = clerk.survey();
        let mut all = survey.members;

        let statuses = all.iter().flat_map(|server| &server.result);
        let members = statuses.clone().flat_map(|status| &status.members);
        let mut missing: BTreeSet<NodeId> = members.map(|(id, _)| *id).collect();
        missing.retain(|id| statuses.clone().all(|status| status.id != *id));
        let ids: BTreeSet<NodeId> = statuses.clone().map(|status| status.id).collect();
        let lineages: BTreeSet<u64> = statuses.map(health::lineage).chain([0]).collect();

        // Nodes that were merely removed are left out, but not members at a new address, or
        // empty nodes that wait to be added.
        let matters = |server: &ServerStatus| match &server.result {
            Ok(status) => {
                missing.contains(&status.id)
                    || status.last_index == 0 && !ids.contains(&status.id)
                    || !lineages.contains(&health::lineage(status))
                    || Health::seen_by(status).state.is_data_loss()
            }
            // It has other users than the members.
            Err(error) => matches!(error, NodeRequestError::Denied(_)),
        };
        all.extend(survey.outsiders.into_iter().filter(matters));

        Ok(Self::of_servers(checked(clerk, all)?))
    }

    fn of_servers(servers: Vec<ServerStatus>) -> Self {
        let answers = servers.into_iter().map(|server| {
            let answer = server.result.map_err(|error| error.to_string());
            (server.address, answer)
        });
        Self::new(answers.collect())
    }

    /// Makes a report from the status that each address has answered, or the reason why it has not.
    pub fn new(mut answers: Vec<(String, Result<Status, String>)>) -> Self {
        let namesakes = take_namesakes(&mut answers);
        let statuses: Vec<&Status> = answers.iter().flat_map(|(_, answer)| answer).collect();
        let health = health::assess(&statuses, Observer::Client);
        let best = health::reference(&statuses);
        let leader = best.filter(|status| status.role == RoleName::Leader).map(|status| status.id);

        let members: BTreeMap<NodeId, String> =
            best.map_or_else(BTreeMap::new, |status| status.members.iter().cloned().collect());
        let learners = best.map_or(&[][..], |status| &status.learners);
        let learners: BTreeSet<NodeId> = learners.iter().copied().collect();

        let mut nodes: Vec<Node> = Vec::new();
        for (address, answer) in answers {
            let id = match &answer {
                Ok(status) => Some(status.id),
                Err(_) => members.iter().find(|(_, known)| **known == address).map(|(id, _)| *id),
            };
            // A node may be listed under two addresses, such as a host name and an IP address. Keep
            // one entry for it, preferably one that has answered.
            if id.is_none() || !nodes.iter().any(|node| node.id == id && node.answer.is_ok()) {
                nodes.retain(|node| id.is_none() || node.id != id);
                nodes.push(Node { id, address, answer });
            }
        }

        for (id, address) in &members {
            if !nodes.iter().any(|node| node.id == Some(*id)) {
                let (address, reason) = match address.as_str() {
                    "" => ("?", no_status::NO_ADDRESS),
                    known => (known, no_status::NOT_ASKED),
                };
                nodes.push(Node {
                    id: Some(*id),
                    address: address.into(),
                    answer: Err(reason.into()),
                });
            }
        }

        nodes.sort_by_key(|node| (node.id.is_none(), node.id, node.address.clone()));
        Self {
            nodes,
            leader,
            voters: health.voters(|_| true).into_iter().collect(),
            learners,
            health,
            namesakes,
        }
    }

    /// How many voters answer. Learners and nodes that are not members do not count.
    pub(crate) fn answering(&self) -> usize {
        let ids = self.nodes.iter().filter(|node| node.answer.is_ok());
        ids.filter_map(|node| node.id).filter(|id| self.voters.contains(id)).count()
    }

    /// The number of voters or, if no node responded, of addresses tried.
    pub(crate) fn voters(&self) -> usize {
        match self.voters.len() {
            0 => self.nodes.len(),
            known => known,
        }
    }

    /// Whether a majority of the voters answers and can vote, which the cluster needs to work.
    pub fn has_quorum(&self) -> bool {
        self.health.has_quorum()
    }

    /// The servers that the verdict counts as down, although they have responded. Its advice would
    /// be to start them, or to recover without them.
    fn rejecting(&self) -> impl Iterator<Item = &Node> {
        let counts = move |node: &&Node| match self.health.state {
            State::Unknown => true,
            State::NoQuorum | State::Bootstrapping | State::LostMajority => {
                node.id.is_some_and(|id| self.voters.contains(&id) && !self.is_lost(id))
            }
            _ => false,
        };
        let nodes = self.nodes.iter().filter(counts);
        nodes.filter(|node| node.cause().is_some_and(NoStatus::has_responded))
    }

    /// Whether the cluster may work, although too few nodes give this client a status.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.rejecting().next().is_some() && !self.health.state.is_data_loss()
    }

    /// What to do first about the state of the cluster.
    pub(crate) fn remedy(&self) -> Option<String> {
        let first = self.rejecting().find_map(|node| node.cause()?.advice());
        first.map(String::from).or_else(|| self.health.advice())
    }

    /// The state of the cluster in one sentence.
    pub fn summary(&self) -> String {
        if self.is_inconclusive() {
            return format!(
                "{} of {} servers answer with a status, and {} with an error",
                self.statuses().count(),
                self.nodes.len(),
                self.rejecting().count()
            );
        }
        if self.statuses().next().is_some() {
            return self.health.summary();
        }
        let servers = self.nodes.len();
        format!("0 of {servers} servers answer: check the addresses and that the nodes are running")
    }

    /// Whether a node runs without the data directory that the cluster knows.
    pub(crate) fn is_lost(&self, id: NodeId) -> bool {
        self.health.condition(id).is_some_and(Condition::is_lost)
    }

    /// The advice, in the states for which the summary does not say what to do.
    pub(crate) fn advice(&self) -> Option<String> {
        match self.health.state {
            State::NoLeader | State::Unknown if !self.is_inconclusive() => None,
            _ => self.remedy(),
        }
    }

    /// The node table, followed by problems and the summary. `verbose` adds gauges and latencies.
    pub fn table(&self, verbose: bool) -> String {
        let mut table = new_table();
        table.set_header(["id", "address", "role", "term", "applied", "uptime"]);
        table.add_rows(self.nodes.iter().map(|node| self.row(node)));
        let mut text = format!("{table}\n");
        if verbose {
            text.extend(self.details());
            text.extend(stages::table(self.statuses()));
        }

        for node in &self.nodes {
            let name = node.id.map_or("the node".into(), |id| format!("node {id}"));
            match &node.answer {
                Err(reason) => {
                    let line = format!("{name} at {} does not answer: {reason}", node.address);
                    writeln!(text, "{}", escape::message(&line))
                }
                Ok(status) => status.sending.iter().try_for_each(|(to, received, bytes)| {
                    let percent = percent(*received, *bytes);
                    let bytes = size(*bytes);
                    writeln!(text, "{name} is sending its snapshot to {to}: {percent} % of {bytes}")
                }),
            }
            .expect("writing into a string does not fail");
        }

        text.extend(self.statuses().filter_map(snapshot_line));
        text.extend(self.nodes.iter().flat_map(disk_lines));
        text.extend(self.quota_line());
        text.extend(self.insecure_line());
        text.extend(self.release_lines());
        text.extend(self.version_line(verbose));

        text += &self.summary();
        text.extend(self.advice().map(|advice| format!("\ndo: {advice}")));
        text
    }

    /// The usage and the quota in bytes, if the store has reached 80% of it and is no cache.
    pub fn near_quota(&self) -> Option<(u64, u64)> {
        health::near_quota(self.most_applied()?)
    }

    /// The status of the node with the highest applied index.
    pub(crate) fn most_applied(&self) -> Option<&Status> {
        self.statuses().max_by_key(|status| status.applied)
    }

    fn quota_line(&self) -> Option<String> {
        let (used, quota) = self.near_quota()?;
        let (used, quota) = (size(used), size(quota));
        Some(format!(
            "MEMORY: the store takes {used} of its quota of {quota}; see kvcli help quota\n"
        ))
    }

    /// Warns about nodes that run with `--insecure`.
    fn insecure_line(&self) -> Option<String> {
        let open = self.statuses().filter(|status| status.access.is_open);
        let open: Vec<String> = open.map(|status| status.id.to_string()).collect();
        let line = || {
            format!("INSECURE: unauthenticated access is allowed on nodes: {}\n", open.join(", "))
        };
        (!open.is_empty()).then(line)
    }

    /// One line for each release that nodes run. A column would not fit a terminal of 80.
    fn release_lines(&self) -> impl Iterator<Item = String> {
        let mut by_release: BTreeMap<Release, Vec<NodeId>> = BTreeMap::new();
        for status in self.statuses() {
            if let Some(release) = Release::of(status) {
                by_release.entry(release).or_default().push(status.id);
            }
        }
        by_release.into_iter().map(|(release, ids)| {
            let verb = if ids.len() == 1 { "runs" } else { "run" };
            format!("{} {verb} release {release}\n", names(&ids))
        })
    }

    /// The cluster version and each node's maximum. Omitted if all are equal, unless `verbose`.
    fn version_line(&self, verbose: bool) -> Option<String> {
        let active = self.statuses().map(|status| status.cluster_version).max()?;
        let is_same = |status: &Status| status.max_version == active;
        if !verbose && self.statuses().all(is_same) {
            return None;
        }

        let newest = self.statuses();
        let newest = newest.map(|status| format!("node {}: {}", status.id, status.max_version));
        let newest: Vec<String> = newest.collect();
        Some(format!("cluster version {active}; highest supported: {}\n", newest.join(", ")))
    }

    /// The statuses of the nodes that answer.
    pub(crate) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.nodes.iter().filter_map(|node| node.answer.as_ref().ok())
    }

    pub(crate) fn status_of(&self, id: NodeId) -> Option<&Status> {
        self.statuses().find(|status| status.id == id)
    }

    pub(crate) fn leader_status(&self) -> Option<&Status> {
        self.status_of(self.leader?)
    }

    fn gauges(&self) -> impl Iterator<Item = &str> {
        self.statuses().flat_map(|status| status.gauges.iter().map(|(name, _)| name.as_str()))
    }

    fn row(&self, node: &Node) -> Vec<Cell> {
        let id = node.id.map_or("?".into(), |id| id.to_string());
        let mut row = vec![id, escape::message(&node.address)];
        let condition = node.id.and_then(|id| self.health.condition(id));
        let is_empty = condition == Some(Condition::Empty);

        match &node.answer {
            Err(_) => {
                row.push(if is_empty { "no data" } else { "no answer" }.into());
                row.extend(["-"; 3].map(String::from));
            }
            Ok(status) => {
                // A leader that was cut off may still report that it leads, so only the leader of
                // the highest term is marked.
                let mark = if self.leader == node.id { " *" } else { "" };
                let role = match self.learners.contains(&status.id) {
                    _ if is_empty => "no data".into(),
                    true if status.role == RoleName::Follower => "learner".into(),
                    _ => status.role.to_string(),
                };
                row.push(format!("{role}{mark}"));
                row.extend([status.term, status.applied].map(|count| count.to_string()));
                row.push(duration(status.uptime_ms));
            }
        }

        let align = |(column, text)| match column {
            // The address and the role are text. The other columns are aligned as numbers.
            1 | 2 => Cell::new(text),
            _ => Cell::new(text).set_alignment(CellAlignment::Right),
        };
        row.into_iter().enumerate().map(align).collect()
    }

    /// A row for each figure, and a column for each node that answers.
    fn details(&self) -> Option<String> {
        self.statuses().next()?;
        let mut table = new_table();
        let mut add = |name: &str, cell: &dyn Fn(&Status) -> String| {
            let right = |status| Cell::new(cell(status)).set_alignment(CellAlignment::Right);
            let name = Cell::new(escape::message(name));
            table.add_row(std::iter::once(name).chain(self.statuses().map(right)));
        };
        let of_snapshot = |status: &Status, text| match status.snapshot_index {
            0 => "-".into(),
            _ => text,
        };

        add("commit", &|status| status.commit.to_string());
        add("last index", &|status| status.last_index.to_string());
        add("log", &|status| size(status.log_bytes));
        add("snapshot", &|status| of_snapshot(status, status.snapshot_index.to_string()));
        add("snapshot size", &|status| of_snapshot(status, size(status.snapshot_bytes)));
        add("snapshot age", &|status| of_snapshot(status, duration(status.snapshot_age_ms)));
        for name in BTreeSet::from_iter(self.gauges().filter(|name| has_row(name))) {
            add(name, &|status| status.gauge(name).map_or("-".into(), |value| value.to_string()));
        }

        let ids = self.statuses().map(|status| status.id.to_string());
        table.set_header(std::iter::once("node".to_string()).chain(ids));
        Some(format!("{table}\n"))
    }

    /// The state of each node in one line of `name=value` words, for scripts.
    pub fn lines(&self) -> Vec<String> {
        let line = |node: &Node| {
            let id = node.id.map_or("?".into(), |id| id.to_string());
            let mut words = vec![
                format!("id={id}"),
                format!("address={}", lexer::word(node.address.as_bytes())),
            ];
            match &node.answer {
                Err(reason) => words.push(format!("error={}", lexer::word(reason.as_bytes()))),
                Ok(status) => {
                    words.push(format!("role={}", status.role));
                    let numbers = json::numbers(status);
                    words.extend(numbers.map(|(name, number)| format!("{name}={number}")));
                    let sending = status.sending.iter();
                    words.extend(sending.map(|(to, received, bytes)| {
                        format!("sending_to={to} sending_received={received} sending_bytes={bytes}")
                    }));
                    let gauges = status.gauges.iter().filter(|(name, _)| {
                        !name.starts_with(health::gauges::PREFIX) && name != gauge::RELEASE
                    });
                    words.extend(gauges.map(|(name, number)| format!("{name}={number}")));
                    let release = Release::of(status).map(|release| release.to_string());
                    words.push(format!("release={}", release.as_deref().unwrap_or("unknown")));
                    let trouble = json::trouble(status).into_iter();
                    words.extend(trouble.map(|(name, message)| {
                        format!("{name}={}", lexer::word(message.as_bytes()))
                    }));
                }
            }

            words.extend(node.id.into_iter().flat_map(|id| self.health_words(id)));
            words.join(" ")
        };
        self.nodes.iter().map(line).collect()
    }

    /// The condition of a node that has lost its data. After the loss of a majority, the verdict
    /// follows on the survivor's line, or on every line if there is no survivor.
    fn health_words(&self, id: NodeId) -> Vec<String> {
        let health = &self.health;
        let lost = health.condition(id).filter(|condition| condition.is_lost());
        let mut words =
            Vec::from_iter(lost.map(|condition| format!("condition={}", condition.name())));

        if health.state.is_data_loss() && health.survivor.is_none_or(|survivor| survivor == id) {
            let advice = health.advice().unwrap_or_default();
            words.extend([
                format!("health={}", health.state.name()),
                format!("summary={}", lexer::word(health.summary().as_bytes())),
                format!("advice={}", lexer::word(advice.as_bytes())),
            ]);
        }
        words
    }

    /// The whole state of the cluster as JSON, for programs.
    pub fn json(&self) -> Value {
        let node = |node: &Node| {
            let mut fields = Map::new();
            fields.insert("id".into(), json!(node.id));
            fields.insert("address".into(), json!(node.address));
            match &node.answer {
                Err(reason) => {
                    fields.insert("error".into(), json!(reason));
                }
                Ok(status) => {
                    fields.extend(json::fields(status));
                }
            }
            Value::Object(fields)
        };

        json!({
            "leader": self.leader,
            "voters": self.voters(),
            "learners": self.learners,
            "answering": self.answering(),
            "quorum": self.has_quorum(),
            "health": self.health.json(),
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
        })
    }
}

/// A write in flight for this long is reported: a healthy disk is much faster.
const SLOW_WRITE_MS: u64 = 250;

/// One line for each thing that is wrong with a node's disk.
fn disk_lines(node: &Node) -> Vec<String> {
    let Ok(status) = &node.answer else {
        return Vec::new();
    };
    let id = status.id;
    let mut lines = Vec::new();
    if status.disk.write_ms >= SLOW_WRITE_MS && status.disk.no_space.is_none() {
        let seconds = status.disk.write_ms as f64 / 1000.0;
        lines.push(format!(
            "node {id} has a slow disk: a write of its log has not returned for {seconds:.1} s\n"
        ));
    }

    let trouble = json::trouble(status).into_iter();
    lines.extend(trouble.map(|(_, text)| format!("node {id}: {}\n", escape::message(text))));
    lines
}

/// Says that a node is writing a snapshot.
fn snapshot_line(status: &Status) -> Option<String> {
    let id = status.id;
    let written = size(status.snapshot_written);
    let line = || format!("node {id} is writing a snapshot: {written} so far\n");
    status.snapshot_pending.then(line)
}

#[cfg(test)]
pub(crate) mod tests;
