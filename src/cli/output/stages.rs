//! The table of per-stage latencies in `status -v`.

use comfy_table::{Cell, CellAlignment};

use super::format::new_table;
use crate::raft::NodeId;
use crate::wire::client::{Stage, Status};

/// One row per node and stage with samples from the last 10 to 20 seconds; `None` if empty.
pub fn table<'a>(nodes: impl Iterator<Item = &'a Status>) -> Option<String> {
    let mut table = new_table();
    table.set_header(["id", "stage", "count", "p50 us", "p99 us", "max us"]);
    for status in nodes {
        let passed = status.stages.iter().filter(|stage| stage.count > 0);
        for (place, stage) in passed.enumerate() {
            table.add_row(row((place == 0).then_some(status.id), stage));
        }
    }
    let caption = "batch latency by stage, over the last 10 to 20 seconds:";
    (!table.is_empty()).then(|| format!("{caption}\n{table}\n"))
}

/// Makes the row of one stage. Only the first row of each node shows the node's `id`.
fn row(id: Option<NodeId>, stage: &Stage) -> Vec<Cell> {
    let id = id.map_or(String::new(), |id| id.to_string());
    let right = |text: String| Cell::new(text).set_alignment(CellAlignment::Right);
    let mut row = vec![right(id), Cell::new(&stage.name)];
    row.push(right(stage.count.to_string()));
    let times = [stage.p50_ns, stage.p99_ns, stage.max_ns];
    row.extend(times.map(|ns| right(format!("{:.1}", ns as f64 / 1000.0))));
    row
}
