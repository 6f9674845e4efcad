//! Syntax and help of `status`, `transfer` and `snapshot`, and the wait for a transfer.

use std::time::{Duration, Instant};

use super::status::wait::Wait;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::number;
use crate::client::Clerk;
use crate::raft::NodeId;

pub const STATUS: Spec = Spec {
    name: "status",
    usage: "status [-v] [--wait [--release [ID=]RELEASE]]",
    summary: "show the status of every node",
    details: "Works without a leader. Exits with 3 if no quorum responds; nodes that lost their \
              data do not count. --wait exits with 0 once every member follows the leader and has \
              caught up, and with 3 after --timeout. The release of nodes before 0.10.0 is \
              unknown, or null in JSON. -v shows batch latencies over the last 10 to 20 seconds, \
              by stage: queue (waiting for the log writer), write and sync (of the log), round \
              (replication, including the follower's disk), heartbeat (round trip for reads), \
              apply and reply.",
    examples: &["status --wait --release 2=0.12.0"],
    options: &[
        Opt {
            short: Some("-v"),
            ..Opt::flag("--verbose", "also show logs, snapshots, gauges and latencies")
        },
        Opt::flag("--wait", "first wait until every member is ready"),
        Opt::taking("--release", "[ID=]RELEASE", "also wait until node ID, or all, run it"),
    ],
    build: |arguments| {
        let verbose = arguments.flag("--verbose");
        Ok(Command::Status { verbose, wait: Wait::of(arguments)? })
    },
    ..Spec::BASE
};

pub const TRANSFER: Spec = Spec {
    name: "transfer",
    usage: "transfer [ID]",
    summary: "transfer leadership to another node",
    details: "Without an ID, the node whose log is most up to date takes over. Waits until it \
              leads, and exits with 4 after --timeout.",
    examples: &["transfer 2"],
    operands: &[Operand::Value],
    build: |arguments| Ok(Command::Transfer { to: node_id(arguments)? }),
    ..Spec::BASE
};

pub const SNAPSHOT: Spec = Spec {
    name: "snapshot",
    usage: "snapshot [ID]",
    summary: "take a snapshot now",
    details: "Snapshots one node or all, even without a leader, and waits until the snapshots are \
              durable. A current snapshot is kept. Exits with 3 if a node is unreachable or cannot \
              write, and with 4 after --timeout without progress; the nodes then keep writing. To \
              get a file, use backup.",
    examples: &["snapshot 2"],
    operands: &[Operand::Value],
    build: |arguments| Ok(Command::Snapshot { id: node_id(arguments)? }),
    ..Spec::BASE
};

fn node_id(arguments: &mut Arguments) -> Result<Option<u64>, String> {
    let id = arguments.operand();
    match id.map(|id| number(&id, "ID")).transpose()? {
        Some(0) => Err("no node has the id 0".into()),
        id => Ok(id),
    }
}

/// A leader abandons a transfer after an election timeout, which one slow sync can exceed.
const RETRY_MS: u64 = 2000;

/// Transfers the leadership, and waits for the result.
pub(crate) fn transfer(
    clerk: &Clerk,
    to: Option<NodeId>,
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut from = clerk.members().ok().and_then(|report| report.leader);
    clerk.transfer(to)?;

    let mut asked = Instant::now();
    while began.elapsed() < clerk.options().deadline {
        if let Ok(report) = clerk.members()
            && report.leader == Some(report.id)
        {
            let former = *from.get_or_insert(report.id);
            let is_target = |id| to.map_or(id != former, |to| id == to);
            if is_target(report.id) {
                return Ok(());
            }

            // Each attempt pauses writes, so a silent target gets only one.
            let is_live = report
                .members
                .iter()
                .any(|member| is_target(member.id) && member.silent_ms < RETRY_MS / 2);
            if is_live && asked.elapsed().as_millis() > RETRY_MS.into() {
                clerk.transfer(to).map_err(|error| error.after("the transfer has begun"))?;
                asked = Instant::now();
            }
        }

        interrupt.wait(Duration::from_millis(20));
        interrupt.check()?;
    }

    let who = to.map_or("no other node has".into(), |id| format!("node {id} has not"));
    Err(Failure::unknown(format!(
        "{who} become the leader in time: check the nodes with kvcli status"
    )))
}
