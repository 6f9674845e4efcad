//! Rolling upgrades and rollbacks.

use super::nemesis::{Nemesis, Verdict, error_text};
use super::plan::{Fault, Kind};
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::raft::NodeId;

/// The messages with which an older release refuses a data directory. The log is checked before the
/// snapshot, so a newer command may be refused first.
const REFUSALS: [&str; 3] = [
    "holds a command that this node cannot execute",
    "this program supports up to",
    "this program reads versions",
];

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
                    self.older_version.get_or_insert(status.max_version);
                }
                self.replace(id, &current.kvnode, fault)
            }
            Kind::Downgrade => self.replace(id, &older.kvnode, fault),
            _ => {
                self.until("the cluster version was not raised", &|this: &Self| {
                    let mut ids = this.testbed.nodes.ids().into_iter();
                    ids.all(|id| {
                        this.testbed
                            .status(id)
                            .is_some_and(|it| it.cluster_version == it.max_version)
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
