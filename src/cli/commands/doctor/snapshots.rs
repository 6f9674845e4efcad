//! Findings about the snapshots of an embedded state.

use super::{Finding, Severity, finding};
use crate::health::gauges::{SNAPSHOT_UNCHECKED, SNAPSHOT_UNREADABLE};
use crate::wire::client::Status;

pub(super) fn of_node(status: &Status) -> Option<Finding> {
    let id = status.id;
    if status.gauge(SNAPSHOT_UNREADABLE).is_some() {
        return Some(finding(
            Severity::Danger,
            format!("node {id} cannot decode the snapshots that it writes"),
            "it discards them, so its log grows in memory and on disk, and backups fail",
            "correct the type of the state that the node's log names, and deploy that program",
        ));
    }

    status.gauge(SNAPSHOT_UNCHECKED).map(|_| {
        finding(
            Severity::Warning,
            format!("node {id} has too little memory to check its snapshots"),
            "if the program cannot decode the last one, the node will not start again",
            "give it memory for a second copy of its state, and run kvcli snapshot",
        )
    })
}
