//! The rows of the commands for nodes.

use super::catalog::{Operand, Opt, Spec, number};
use crate::cli::parse::parser::{Arguments, Command};

pub const STATUS: Spec = Spec {
    name: "status",
    aliases: &[],
    usage: "status [-v]",
    summary: "show the state of every node",
    details: "Works without a leader and without a quorum. A node that does not answer is listed \
              with the reason. kvcli exits with 3 if fewer voters answer than a quorum needs. With \
              -v, status also shows how long each stage of a batch of commands took in the last 10 \
              to 20 seconds: queue (until the write of the log begins), write and sync (of the \
              log), round (from the leader to a follower's disk and back), heartbeat (to a \
              follower and back, for reads), apply, reply.",
    examples: &["status", "status -v", "status -o json"],
    options: &[Opt {
        short: Some("-v"),
        ..Opt::flag(
            "--verbose",
            "also show each node's counters and where its time goes",
        )
    }],
    operands: &[],
    required: 0,
    repeats: false,
    build: |arguments| {
        let verbose = arguments.flag("--verbose");
        Ok(Command::Status { verbose })
    },
};

pub const TRANSFER: Spec = Spec {
    name: "transfer",
    aliases: &[],
    usage: "transfer [ID]",
    summary: "transfer leadership to another node",
    details: "Leadership goes to the node with this id, or without an id to the node whose log is \
              most up to date.",
    examples: &["transfer", "transfer 2"],
    options: &[],
    operands: &[Operand::Value],
    required: 0,
    repeats: false,
    build: |arguments| {
        let to = node_id(arguments)?;
        Ok(Command::Transfer { to })
    },
};

pub const SNAPSHOT: Spec = Spec {
    name: "snapshot",
    aliases: &[],
    usage: "snapshot [ID]",
    summary: "have nodes write a snapshot of their state now",
    details: "Asks the node with this id, or without an id every node; works without a leader. \
              kvcli waits until the snapshots are durable. A node whose newest snapshot contains \
              everything already takes no other one, and the answer says so. If no snapshot grows \
              for --timeout, kvcli stops waiting and exits with 4; the nodes go on. kvcli exits \
              with 3 if a node does not answer or cannot write. kvcli backup makes a file of \
              the whole state.",
    examples: &["snapshot", "snapshot 2"],
    options: &[],
    operands: &[Operand::Value],
    required: 0,
    repeats: false,
    build: |arguments| {
        let id = node_id(arguments)?;
        Ok(Command::Snapshot { id })
    },
};

fn node_id(arguments: &mut Arguments) -> Result<Option<u64>, String> {
    let id = arguments.operand();
    match id.map(|id| number(&id, "ID")).transpose()? {
        Some(0) => Err("no node has the id 0".into()),
        id => Ok(id),
    }
}
