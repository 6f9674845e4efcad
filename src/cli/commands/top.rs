//! `kvcli top`: prints each node's statistics, and the users, commands and keys that take the most
//! of the cluster's execution time. The report repeats every second, unless `--once` is given.

pub(super) mod load;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use comfy_table::{Cell, CellAlignment};
use serde_json::{Value, json};

use super::status::Report;
use crate::cli::error::{Failure, Outcome};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::format::{new_table, size};
use crate::cli::output::{Answer, Forms, Printer};
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Opt, Spec};
use crate::client::Clerk;
use crate::load::report::ClusterLoad;
use crate::raft::{Index, NodeId};
use crate::wire::client::Status;
use crate::wire::replica::gauge;

pub const SPEC: Spec = Spec {
    name: "top",
    usage: "top [--once]",
    summary: "show live node statistics, and who causes the load",
    details: "Shows each node's applied entries per second, lag, fsync latency, log size, free \
              disk space, keys and sessions, until Ctrl-C. An administrator also sees the users \
              and commands that take the most time, the users' connections and limits, and the \
              hottest keys. \
              -o json and -o raw print one line per second.",
    examples: &["top", "top --once"],
    options: &[Opt::flag("--once", "print one longer report, with the busiest clients, and exit")],
    build: |arguments| Ok(Command::Top { is_once: arguments.flag("--once") }),
    ..Spec::BASE
};

const SECOND: Duration = Duration::from_secs(1);

/// One refresh of the display.
#[derive(Debug)]
pub struct Frame {
    summary: String,
    nodes: Vec<Sample>,
    load: Option<ClusterLoad>,
    is_live: bool,
}

/// One node that answers.
#[derive(Debug)]
struct Sample {
    status: Status,
    is_leader: bool,
    /// Entries applied per second since the previous sample, if there is one.
    rate: Option<u64>,
    /// Apply lag behind the most advanced node, in entries.
    behind: u64,
}

/// Refreshes until Ctrl-C, which returns [`Failure::Interrupted`], or until an error.
pub fn run(
    clerk: &Clerk,
    interrupt: &Interrupt,
    printer: &mut Printer,
) -> Result<Outcome, Failure> {
    let mut last = BTreeMap::new();
    loop {
        let begun = Instant::now();
        let frame = Frame::take(clerk, &mut last)?;
        printer.clear()?;
        printer.answer(&Answer::Of(std::rc::Rc::new(frame)))?;
        if interrupt.wait(SECOND.saturating_sub(begun.elapsed())) {
            return Err(Failure::Interrupted);
        }
    }
}

/// Takes a single report. The report lacks the entries per second, which need two samples.
pub fn once(clerk: &Clerk) -> Result<Frame, Failure> {
    Ok(Frame { is_live: false, ..Frame::take(clerk, &mut BTreeMap::new())? })
}

impl Frame {
    fn take(clerk: &Clerk, last: &mut BTreeMap<NodeId, (Instant, Index)>) -> Result<Self, Failure> {
        let now = Instant::now();
        let report = Report::survey(clerk)?;
        Ok(Self { load: load::collect(clerk, &report), ..Self::new(&report, now, last) })
    }

    /// `last` holds the time and applied index of each node's previous sample.
    fn new(report: &Report, now: Instant, last: &mut BTreeMap<NodeId, (Instant, Index)>) -> Self {
        let max_applied = report.statuses().map(|status| status.applied).max();
        let sample = |status: &Status| {
            let before = last.insert(status.id, (now, status.applied));
            Sample {
                status: status.clone(),
                is_leader: report.leader == Some(status.id),
                rate: before.map(|(then, applied)| {
                    let passed = now.duration_since(then).as_secs_f64().max(0.001);
                    (status.applied.saturating_sub(applied) as f64 / passed).round() as u64
                }),
                behind: max_applied.unwrap_or(0) - status.applied,
            }
        };

        Self {
            nodes: report.statuses().map(sample).collect(),
            summary: match report.advice() {
                Some(advice) => format!("{}\ndo: {advice}", report.summary()),
                None => report.summary(),
            },
            load: None,
            is_live: true,
        }
    }
}

impl Sample {
    /// The median and the 99th percentile of the time that a sync takes, in nanoseconds.
    fn sync(&self) -> Option<(u64, u64)> {
        let mut stages = self.status.stages.iter();
        let sync = stages.find(|stage| stage.name == "sync" && stage.count > 0);
        sync.map(|stage| (stage.p50_ns, stage.p99_ns))
    }

    fn json(&self) -> Value {
        let status = &self.status;
        json!({
            "id": status.id,
            "role": status.role.to_string(),
            "term": status.term,
            "entries_per_second": self.rate,
            "behind": self.behind,
            "sync_p50_ns": self.sync().map(|(p50, _)| p50),
            "sync_p99_ns": self.sync().map(|(_, p99)| p99),
            "log_bytes": status.log_bytes,
            "free_bytes": status.disk.free_bytes,
            "keys": status.keys(),
            "sessions": status.gauge(gauge::SESSIONS),
        })
    }

    fn row(&self) -> Vec<Cell> {
        let status = &self.status;
        let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
        let ms = |ns: Option<u64>| ns.map_or("-".into(), |ns| format!("{:.2}", ns as f64 / 1e6));
        let mark = if self.is_leader { " *" } else { "" };

        let row = [
            format!("{}{mark}", status.id),
            number(self.rate),
            self.behind.to_string(),
            ms(self.sync().map(|(p50, _)| p50)),
            ms(self.sync().map(|(_, p99)| p99)),
            size(status.log_bytes),
            status.disk.free_bytes.map_or("-".into(), size),
            number(status.keys()),
            number(status.gauge(gauge::SESSIONS)),
        ];
        let cell = |text| Cell::new(text).set_alignment(CellAlignment::Right);
        row.into_iter().map(cell).collect()
    }
}

impl Forms for Frame {
    fn raw(&self) -> Vec<String> {
        vec![self.json().to_string()]
    }

    fn json(&self) -> Value {
        let nodes = Value::from_iter(self.nodes.iter().map(Sample::json));
        json!({"nodes": nodes, "load": self.load.as_ref().map(ClusterLoad::json)})
    }

    fn table(&self) -> String {
        let mut table = new_table();
        table.set_header([
            "id",
            "entries/s",
            "behind",
            "sync p50 ms",
            "p99 ms",
            "log",
            "free",
            "keys",
            "sessions",
        ]);
        table.add_rows(self.nodes.iter().map(Sample::row));
        let load = self.load.as_ref().map(|load| format!("\n{}", load::text(load, self.is_live)));
        format!("{table}\n{}{}", self.summary, load.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::status::tests::status;
    use crate::raft::RoleName;

    #[test]
    fn top_shows_the_rate_since_the_last_refresh_and_the_lag_of_the_slowest_node() {
        let refresh = |now, applied: [Index; 2], last: &mut _| {
            let answer = |(id, applied)| {
                let mut status = status(id, RoleName::Follower, 5);
                status.applied = applied;
                (format!("127.0.0.1:700{id}"), Ok(status))
            };
            let answers = (1..).zip(applied).map(answer);
            Frame::new(&Report::new(answers.collect()), now, last)
        };
        let (start, mut last) = (Instant::now(), BTreeMap::new());
        let first = refresh(start, [100, 100], &mut last);
        assert!(first.nodes.iter().all(|node| node.rate.is_none()));
        let second = refresh(start + 2 * SECOND, [1100, 600], &mut last);
        let sample = second.nodes.iter().map(|node| (node.rate, node.behind));
        assert!(sample.eq([(Some(500), 0), (Some(250), 500)]));
    }
}
