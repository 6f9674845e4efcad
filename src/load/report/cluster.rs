//! Merges the reports of a cluster's nodes, for `kvcli` and the web UI.

use std::collections::BTreeMap;
use std::hash::Hash;

use serde_json::{Value, json};

use super::{Client, Key, Report, Row, Source, User, top};
use crate::load::tally::SECONDS;
use crate::load::{BY_CALLS, BY_TIME, Figures, MIN_SAMPLES, Rank};
use crate::raft::NodeId;
use crate::wire::client::Answer;
use crate::wire::codec;
use crate::wire::json::text;

/// The rows of each table in JSON, except that of the users.
const JSON_ROWS: usize = 20;

/// Each table is ranked, highest first, and has only the rows with enough samples.
#[derive(Debug, Default)]
pub struct ClusterLoad {
    /// By user and database. The source names their most expensive command. The last rows have
    /// no command: their users only have connections or limits.
    pub users: Vec<Row<()>>,
    pub commands: Vec<Row<()>>,
    pub keys: Vec<Row<Key>>,
    pub clients: Vec<Row<Client>>,
    /// The nodes that gave no figures, and why.
    pub missing: Vec<(NodeId, String)>,
    /// The users of all rows, with the sums over all nodes.
    pub by_name: BTreeMap<String, User>,
    /// For each node, the user with the most connections there, and their number.
    pub most_connected: BTreeMap<NodeId, (String, u32)>,
    /// All sampled clients.
    senders: Vec<Row<Client>>,
}

fn merged<T: Clone, G: Hash + Eq>(
    rows: &[Row<T>],
    group_of: impl Fn(&Row<T>) -> G,
    rank: Rank,
) -> Vec<Row<T>> {
    let groups = top(rows.iter().map(|row| (row, row.figures)), |row| group_of(row), rank);
    groups.map(|(row, figures, _)| Row { figures, ..row.clone() }).collect()
}

fn reliable<T>(mut rows: Vec<Row<T>>) -> Vec<Row<T>> {
    rows.retain(|row| row.figures.samples >= MIN_SAMPLES);
    rows
}

impl User {
    /// The mean time from the arrival of a request at the node that executes it until its reply.
    pub fn latency_ms(&self) -> Option<f64> {
        let Figures { time, calls, samples, .. } = self.latency;
        (samples >= MIN_SAMPLES).then(|| 1000.0 * time / calls)
    }
}

fn report_in(answer: Answer) -> Result<Report, String> {
    match answer {
        Answer::Reply(bytes) => codec::decode(&bytes).map_err(|error| error.to_string()),
        Answer::Invalid(why) | Answer::Denied(why) => Err(why),
        _ => Err("it is busy".into()),
    }
}

impl ClusterLoad {
    /// From each node's answer to [`REQUEST`](super::REQUEST), or why there is none.
    pub fn of(answers: impl IntoIterator<Item = (NodeId, Result<Answer, String>)>) -> Self {
        let mut all = Report::default();
        let mut load = Self::default();
        for (node, answer) in answers {
            match answer.and_then(report_in) {
                Ok(report) => {
                    all.commands.extend(report.commands);
                    all.keys.extend(report.keys);
                    all.clients.extend(report.clients);
                    load.add_users(node, report.users);
                }
                Err(why) => load.missing.push((node, why)),
            }
        }

        let commands = merged(&all.commands, |row| row.source.clone(), BY_TIME);
        let same_client =
            |row: &Row<Client>| (row.of.address.ip(), row.of.protocol.clone(), row.source.clone());
        let mut clients = merged(&all.clients, same_client, BY_CALLS);
        for client in &mut clients {
            let parts = all.clients.iter().filter(|row| row.source == client.source);
            let parts = parts.filter(|row| same_client(row) == same_client(client));
            client.of.connections = parts.map(|row| row.of.connections).sum();
        }
        let users =
            merged(&commands, |row| (row.source.user.clone(), row.source.database), BY_TIME);
        let keys = merged(&all.keys, |row| (row.source.database, row.of.name.clone()), BY_CALLS);
        load.users = reliable(users);
        load.commands = reliable(commands);
        load.keys = reliable(keys);
        load.clients = reliable(clients.clone());
        load.senders = clients;

        let mut idle = Vec::from_iter(load.by_name.values().filter(|user| {
            (user.connections > 0 || user.limits != Default::default())
                && !load.users.iter().any(|row| row.source.user.as_ref() == Some(&user.name))
        }));
        idle.sort_by_key(|user| std::cmp::Reverse(user.connections));
        load.users.extend(idle.into_iter().map(|user| {
            let source = Source { user: Some(user.name.clone()), database: 0, command: "".into() };
            Row { source, of: (), figures: Figures::default() }
        }));
        load
    }

    fn add_users(&mut self, node: NodeId, users: Vec<User>) {
        let most = users.iter().max_by_key(|user| user.connections);
        self.most_connected.extend(most.map(|user| (node, (user.name.clone(), user.connections))));
        for mut user in users {
            if let Some(earlier) = self.by_name.get(&user.name) {
                user.connections += earlier.connections;
                user.latency.add(earlier.latency, 1.0);
            }
            self.by_name.insert(user.name.clone(), user);
        }
    }

    /// `None` for anonymous clients and removed users.
    pub fn user_of(&self, source: &Source) -> Option<&User> {
        self.by_name.get(source.user.as_ref()?)
    }

    /// The first `count` users, and the one with the most connections if it is not among them.
    pub fn first_users(&self, count: usize) -> Vec<Row<()>> {
        let connections = |row: &&Row<()>| self.user_of(&row.source).map(|user| user.connections);
        let (first, rest) = self.users.split_at(count.min(self.users.len()));
        let most = rest.iter().rev().max_by_key(connections);
        let most =
            most.filter(|most| first.iter().all(|row| connections(&row) < connections(most)));
        first.iter().chain(most).cloned().collect()
    }

    /// The address of the only connection that sends these commands, or else of the only host.
    /// Among several, the busiest need not be the one whose commands are slow.
    pub fn client_of(&self, source: &Source) -> Option<String> {
        let mut hosts = self.senders.iter().filter(|client| client.source == *source);
        let client = &hosts.next().filter(|_| hosts.next().is_none())?.of;
        let address = client.address;
        Some(if client.connections == 1 { address.to_string() } else { address.ip().to_string() })
    }

    pub fn json(&self) -> Value {
        let time = |figures: &Figures| {
            json!({
                "time_percent": rounded(100.0 * figures.time),
                "blocking_percent": rounded(100.0 * figures.blocking),
                "bytes_per_second": figures.bytes.round() as u64,
            })
        };
        let user = |row: &Row<()>| {
            let mut fields = time(&row.figures);
            let user = self.user_of(&row.source);
            let limits = user.map(|user| user.limits).unwrap_or_default();
            fields["connections"] = json!(user.map(|user| user.connections));
            fields["latency_ms"] = json!(user.and_then(User::latency_ms).map(rounded));
            fields["limits"] =
                json!({"share_percent": limits.share, "connections": limits.connections});
            fields
        };
        let command = |row: &Row<()>| {
            let mut fields = time(&row.figures);
            fields["client"] = json!(self.client_of(&row.source));
            fields
        };
        let key = |row: &Row<Key>| {
            let mut fields = time(&row.figures);
            fields["key"] = text(&row.of.name);
            fields["is_cut"] = json!(row.of.is_cut);
            fields
        };
        let missing = self.missing.iter().map(|(id, why)| json!({"id": id, "reason": why}));

        json!({
            "seconds": SECONDS,
            "users": table(&self.users, usize::MAX, user),
            "commands": table(&self.commands, JSON_ROWS, command),
            "keys": table(&self.keys, JSON_ROWS, key),
            "clients": table(&self.clients, JSON_ROWS, |row| json!(row.of)),
            "missing": Value::from_iter(missing),
        })
    }
}

/// `fields` gives what a row has besides its source and its calls.
fn table<T>(rows: &[Row<T>], count: usize, fields: impl Fn(&Row<T>) -> Value) -> Value {
    let rows = rows.iter().take(count).map(|row| {
        let mut fields = fields(row);
        fields["user"] = json!(row.source.user);
        let source = Some(&row.source).filter(|source| !source.command.is_empty());
        fields["database"] = json!(source.map(|source| source.database));
        fields["command"] = json!(source.map(|source| &source.command));
        fields["calls_per_second"] = json!(rounded(row.figures.calls));
        fields
    });
    rows.collect()
}

fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}
