//! Collects the nodes' load, and shows it as tables.

use std::thread;

use comfy_table::{CellAlignment, Table, presets};

use crate::cli::commands::status::Report;
use crate::cli::output::escape;
use crate::cli::output::format::{shortened, size};
use crate::client::cause::unless_of_another_release;
use crate::client::{Clerk, NodeRequestError};
use crate::load::report::{ClusterLoad, REQUEST, Row};
use crate::wire::client::Ask;

const USER_COLUMNS: [&str; 8] =
    ["time", "calls/s", "written/s", "conns", "db", "user", "mostly", "limits"];

/// `None` for a user who is no administrator, for an embedded state, and without a leader, since a
/// node then cannot confirm who is an administrator.
pub fn collect(clerk: &Clerk, report: &Report) -> Option<ClusterLoad> {
    let leader = report.leader?;
    report.statuses().find_map(|status| status.keys())?;

    let ask = |address: &str| clerk.ask_server(address, &Ask::Replay(REQUEST.into()));
    let answers: Vec<_> = thread::scope(|scope| {
        let asked = report.nodes.iter().filter_map(|node| {
            Some((node.id?, node.answer.is_ok().then(|| scope.spawn(|| ask(&node.address)))))
        });
        let asked: Vec<_> = asked.collect();
        asked.into_iter().map(|(id, thread)| (id, thread.and_then(|t| t.join().ok()))).collect()
    });
    if answers.iter().any(|(_, answer)| matches!(answer, Some(Err(NodeRequestError::Denied(_))))) {
        return None;
    }

    let mut load = ClusterLoad::of(answers.into_iter().map(|(id, answer)| {
        let answer = answer.ok_or_else(|| "it is unreachable".to_string());
        let answer = answer.and_then(|answer| answer.map_err(|error| error.to_string()));
        (id, answer.and_then(unless_of_another_release))
    }));
    if let Some((_, why)) = load.missing.iter_mut().find(|(id, _)| *id == leader) {
        *why += ". It leads, so the times of writes and most reads are missing";
    }
    Some(load)
}

/// The live view must fit into 24 lines with the nodes, so it is shorter and omits the clients.
pub fn text(load: &ClusterLoad, is_live: bool) -> String {
    let rows = if is_live { 3 } else { 10 };
    let users = load.first_users(rows);
    let tables = [
        table(&users, users.len(), USER_COLUMNS, |row| {
            let known = load.user_of(&row.source);
            let or_dash =
                |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or("-".into());
            let busy = |text| or_dash((!row.source.command.is_empty()).then_some(text));
            [
                busy(percent(row)),
                busy(calls(row)),
                busy(size(row.figures.bytes as u64)),
                or_dash(known.map(|user| user.connections.to_string())),
                busy(database(row)),
                user(row),
                busy(command(row)),
                or_dash(known.map(|user| user.limits.to_string())),
            ]
        }),
        table(
            &load.commands,
            rows,
            ["time", "calls/s", "db", "user", "command", "client"],
            |row| {
                let client = load.client_of(&row.source).unwrap_or("-".into());
                [percent(row), calls(row), database(row), user(row), command(row), client]
            },
        ),
        table(
            &load.keys,
            rows,
            ["time", "calls/s", "db", "user", "mostly", "hottest key"],
            |row| {
                let key = shortened(&row.of.name);
                let key =
                    if row.of.is_cut { key.replace(" bytes)", " bytes or more)") } else { key };
                [percent(row), calls(row), database(row), user(row), command(row), key]
            },
        ),
        table(
            if is_live { &[] } else { &load.clients },
            rows,
            ["", "calls/s", "db", "user", "command", "client"],
            |row| {
                let (address, protocol) = (row.of.address, escape::message(&row.of.protocol));
                let client = match row.of.connections {
                    0 | 1 => format!("{address} ({protocol})"),
                    count => format!("{address} and {} more ({protocol})", count - 1),
                };
                [String::new(), calls(row), database(row), user(row), command(row), client]
            },
        ),
    ];

    let parts = Vec::from_iter(tables.into_iter().flatten());
    let title = if load.commands.is_empty() && load.missing.is_empty() {
        "few or no requests in the last 10 seconds"
    } else {
        "estimates for the last 10 seconds; time is for execution and replication"
    };
    let missing = load.missing.iter();
    let missing =
        missing.map(|(id, why)| format!("\nnode {id} gives no figures: {}", escape::message(why)));
    format!("{title}{}\n{}", String::from_iter(missing), parts.join("\n\n")).trim_end().into()
}

/// Has no borders, so that all tables fit into a small terminal. `None` without rows.
fn table<T, const N: usize>(
    rows: &[Row<T>],
    count: usize,
    header: [&str; N],
    cells: impl Fn(&Row<T>) -> [String; N],
) -> Option<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header.map(|name| if name.is_empty() { "    " } else { name }));
    table.add_rows(rows.iter().take(count).map(cells));
    for numbers in
        table.column_iter_mut().take(header.iter().take_while(|name| **name != "user").count())
    {
        numbers.set_cell_alignment(CellAlignment::Right);
    }
    (!rows.is_empty()).then(|| table.trim_fmt())
}

fn percent<T>(row: &Row<T>) -> String {
    format!("{:.1}%", 100.0 * row.figures.time)
}

fn calls<T>(row: &Row<T>) -> String {
    let calls = row.figures.calls;
    format!("{calls:.*}", usize::from(calls < 10.0))
}

fn database<T>(row: &Row<T>) -> String {
    row.source.database.to_string()
}

fn user<T>(row: &Row<T>) -> String {
    row.source.user.as_deref().map_or("-".into(), escape::message)
}

fn command<T>(row: &Row<T>) -> String {
    escape::message(&row.source.command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_called_idle_only_if_every_node_gives_figures() {
        assert!(text(&ClusterLoad::of([]), false).contains("no requests"));
        let down = ClusterLoad::of([(2, Err("it is down".into()))]);
        assert!(!text(&down, false).contains("no requests"));
    }
}
