//! Syntax and help of `status`, `transfer` and `snapshot`.

use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::number;

pub const STATUS: Spec = Spec {
    name: "status",
    usage: "status [-v]",
    summary: "show the status of every node",
    details: "Works without a leader or quorum. Unreachable nodes are listed with the error. Exits \
              with 3 if no quorum responds; nodes that lost their data do not count. -v adds batch \
              latencies over the last 10 to 20 seconds, by stage: queue (waiting for the log \
              writer), write and sync (of the log), round (replication round trip, including the \
              follower's disk), heartbeat (round trip for reads), apply and reply.",
    examples: &["status", "status -v", "status -o json"],
    options: &[Opt {
        short: Some("-v"),
        ..Opt::flag(
            "--verbose",
            "also show logs, snapshots, gauges and latencies",
        )
    }],
    build: |arguments| {
        let verbose = arguments.flag("--verbose");
        Ok(Command::Status { verbose })
    },
    ..Spec::BASE
};

pub const TRANSFER: Spec = Spec {
    name: "transfer",
    usage: "transfer [ID]",
    summary: "transfer leadership to another node",
    details: "Leadership goes to the node with this id, or without an id to the node whose log is \
              most up to date.",
    examples: &["transfer", "transfer 2"],
    operands: &[Operand::Value],
    build: |arguments| {
        let to = node_id(arguments)?;
        Ok(Command::Transfer { to })
    },
    ..Spec::BASE
};

pub const SNAPSHOT: Spec = Spec {
    name: "snapshot",
    usage: "snapshot [ID]",
    summary: "take a snapshot now",
    details: "Snapshots one node or all, and waits until the snapshots are durable. Works without \
              a leader. A node whose snapshot is current takes no new one. Exits with 3 if a node \
              is unreachable or cannot write, and with 4 after --timeout without progress; the \
              nodes then keep writing. To get a file, use kvcli backup.",
    examples: &["snapshot", "snapshot 2"],
    operands: &[Operand::Value],
    build: |arguments| {
        let id = node_id(arguments)?;
        Ok(Command::Snapshot { id })
    },
    ..Spec::BASE
};

fn node_id(arguments: &mut Arguments) -> Result<Option<u64>, String> {
    let id = arguments.operand();
    match id.map(|id| number(&id, "ID")).transpose()? {
        Some(0) => Err("no node has the id 0".into()),
        id => Ok(id),
    }
}
