//! Rolling upgrades and rollbacks.

use super::Programs;
use super::nemesis::{Nemesis, Verdict, error_text};
use super::plan::{Fault, Kind};
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::raft::NodeId;

/// The messages with which an older release refuses a data directory: 0.1.0 because of its format,
/// 0.2.0 because of the command that raised the cluster version or a later snapshot. Later releases
/// word this differently. The log is checked before the snapshot, so a newer command may be refused
/// first.
const REFUSALS: [&str; 5] = [
    "holds a command that this node cannot execute",
    "Run the version of kvnode that wrote it",
    "this version knows levels up to",
    "this program supports up to",
    "this program reads versions",
];

/// Whether a release supports transactions. `--version` cannot tell: 0.2.0 reports 0.1.0.
pub fn has_transactions(programs: &Programs) -> Verdict<bool> {
    let help = raftkv::testkit::program(&programs.kvcli).args(["help", "txn"]).output();
    let help = help.map_err(|error| format!("{}: {error}", programs.kvcli.display()))?;
    Ok(help.status.success())
}

/// Whether a release serves the etcd API, which came with 0.4.0.
pub fn has_etcd(programs: &Programs) -> Verdict<bool> {
    let output = raftkv::testkit::program(&programs.kvnode).arg("--version").output();
    let output = output.map_err(|error| format!("{}: {error}", programs.kvnode.display()))?;
    let version = String::from_utf8_lossy(&output.stdout);
    Ok(![" 0.1.", " 0.2.", " 0.3."].iter().any(|it| version.contains(it)))
}

impl Nemesis<'_> {
    /// Stops a node and restarts it with another release, on the same directory.
    pub fn change_version(&mut self, fault: &Fault) -> Verdict<String> {
        let (current, Some(older)) = self.programs else {
            return Err("there is no older version".into());
        };
        let id = fault.choice;
        match fault.kind {
            Kind::Upgrade => {
                if let Some(status) = self.testbed.status(id) {
                    self.older_version.get_or_insert(status.newest_level);
                }
                self.replace(id, &current.kvnode, fault)
            }
            Kind::Downgrade => self.replace(id, &older.kvnode, fault),
            _ => {
                self.until("the cluster version was not raised", &|this: &Self| {
                    let mut ids = this.testbed.nodes.ids().into_iter();
                    ids.all(|id| {
                        this.testbed.status(id).is_some_and(|it| it.level == it.newest_level)
                    })
                })?;
                if self.older_version == Some(Kv::new(Limits::default()).newest_level()) {
                    // Without a new cluster version, a rollback stays possible.
                    self.replace(id, &older.kvnode, fault)?;
                    self.until("the older release did not rejoin", &|this: &Self| {
                        this.testbed.status(id).is_some_and(|it| it.leader.is_some())
                    })?;
                    self.replace(id, &current.kvnode, fault)?;
                    return Ok(format!("node {id}: accepted, at the same cluster version"));
                }
                self.may_exit = Some(id);
                self.replace(id, &older.kvnode, fault)?;
                let end = self.testbed.nodes.end(id).map_err(error_text)?;
                self.may_exit = None;
                self.testbed.nodes.run(id, &current.kvnode);
                let output = end.lines.join("\n");
                if !REFUSALS.iter().any(|refusal| output.contains(refusal)) {
                    return Err(format!("node {id} exited, {}: {output}", end.status));
                }
                Ok(format!("node {id}: refused"))
            }
        }
    }

    fn replace(&mut self, id: NodeId, program: &std::path::Path, fault: &Fault) -> Verdict<String> {
        self.shut_down(id)?;
        self.testbed.nodes.run(id, program);
        self.testbed.nodes.launch([id]).map_err(error_text)?;
        self.hold(fault)?;
        Ok(format!("node {id}"))
    }
}
