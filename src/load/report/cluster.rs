//! Merges the reports of a cluster's nodes, for `kvcli` and the web UI.

use std::hash::Hash;

use serde_json::{Value, json};

use super::{Client, Key, Report, Row, Source, top};
use crate::load::tally::SECONDS;
use crate::load::{BY_CALLS, BY_TIME, Figures, Rank};
use crate::raft::NodeId;
use crate::wire::client::Answer;
use crate::wire::codec;
use crate::wire::json::text;

/// The rows of each table in JSON.
const JSON_ROWS: usize = 20;

/// Each table is ranked, highest first.
#[derive(Debug)]
pub struct ClusterLoad {
    /// By user and database. The source names their most expensive command.
    pub users: Vec<Row<()>>,
    pub commands: Vec<Row<()>>,
    pub keys: Vec<Row<Key>>,
    pub clients: Vec<Row<Client>>,
    /// The nodes that gave no figures, and why.
    pub missing: Vec<(NodeId, String)>,
}

fn merged<T: Clone, G: Hash + Eq>(
    rows: &[Row<T>],
    group_of: impl Fn(&Row<T>) -> G,
    rank: Rank,
) -> Vec<Row<T>> {
    let groups = top(rows.iter().map(|row| (row, row.figures)), |row| group_of(row), rank);
    groups.map(|(row, figures, _)| Row { figures, ..row.clone() }).collect()
}

fn report_in(answer: Answer) -> Result<Report, String> {
    match answer {
        Answer::Reply(bytes) => codec::decode(&bytes).map_err(|error| error.to_string()),
        Answer::Invalid(why) if why.starts_with("this node cannot read") => {
            Err("it needs release 0.11.0".into())
        }
        Answer::Invalid(why) | Answer::Denied(why) => Err(why),
        _ => Err("it is busy".into()),
    }
}

impl ClusterLoad {
    /// From each node's answer to [`REQUEST`](super::REQUEST), or why there is none.
    pub fn of(answers: impl IntoIterator<Item = (NodeId, Result<Answer, String>)>) -> Self {
        let mut all = Report::default();
        let mut missing = Vec::new();
        for (node, answer) in answers {
            match answer.and_then(report_in) {
                Ok(report) => {
                    all.commands.extend(report.commands);
                    all.keys.extend(report.keys);
                    all.clients.extend(report.clients);
                }
                Err(why) => missing.push((node, why)),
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
        Self {
            users: merged(&commands, |row| (row.source.user.clone(), row.source.database), BY_TIME),
            keys: merged(&all.keys, |row| (row.source.database, row.of.name.clone()), BY_CALLS),
            commands,
            clients,
            missing,
        }
    }

    /// The address of the only connection that sends these commands, or else of the only host.
    /// Among several, the busiest need not be the one whose commands are slow.
    pub fn client_of(&self, source: &Source) -> Option<String> {
        let mut hosts = self.clients.iter().filter(|client| client.source == *source);
        let client = &hosts.next().filter(|_| hosts.next().is_none())?.of;
        let address = client.address;
        Some(if client.connections == 1 { address.to_string() } else { address.ip().to_string() })
    }

    pub fn json(&self) -> Value {
        let time = |figures: &Figures| {
            json!({
                "time_percent": rounded(100.0 * figures.time),
                "blocking_percent": rounded(100.0 * figures.blocking),
            })
        };
        let command = |row: &Row<()>| {
            let mut fields = time(&row.figures);
            fields["client"] = json!(self.client_of(&row.source));
            fields
        };
        let key = |row: &Row<Key>| {
            let name = text(&row.of.name);
            let time_percent = rounded(100.0 * row.figures.time);
            json!({"key": name, "is_cut": row.of.is_cut, "time_percent": time_percent})
        };
        let missing = self.missing.iter().map(|(id, why)| json!({"id": id, "reason": why}));

        json!({
            "seconds": SECONDS,
            "users": table(&self.users, |row| time(&row.figures)),
            "commands": table(&self.commands, command),
            "keys": table(&self.keys, key),
            "clients": table(&self.clients, |row| json!(row.of)),
            "missing": Value::from_iter(missing),
        })
    }
}

/// `fields` gives what a row has besides its source and its calls.
fn table<T>(rows: &[Row<T>], fields: impl Fn(&Row<T>) -> Value) -> Value {
    let rows = rows.iter().take(JSON_ROWS).map(|row| {
        let mut fields = fields(row);
        fields["user"] = json!(row.source.user);
        fields["database"] = json!(row.source.database);
        fields["command"] = json!(row.source.command);
        fields["calls_per_second"] = json!(rounded(row.figures.calls));
        fields
    });
    rows.collect()
}

fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}
