//! The leader's side of membership changes.
//!
//! The core validates a change against the log, but cannot know which node and data directory are
//! behind an address. A wrong address must stay out of the log: as a voter it would count towards
//! every quorum and never answer. So the leader probes the address first. Leadership may be lost
//! meanwhile, so the core checks the change both before and after the probe.

use std::sync::Arc;

use super::copies;
use super::parse::check_address;
use super::routes::Mode;
use crate::machine::StateMachine;
use crate::node::outcome::AnswerCallback;
use crate::node::replica::Replica;
use crate::node::replica::cluster_version::TooOld;
use crate::node::replica::output::End;
use crate::node::shared::Shared;
use crate::raft::{
    Change, ChangeError, Changed, Configuration, DirectoryId, Member, MemberRole, NodeId, RoleName,
};
use crate::wire::client::{Answer, UnknownCause};
use crate::wire::handshake::PeerWelcome;
use crate::wire::members::{ChangeRequest, JoinRequest};

/// A placeholder until the probe answers; no data directory has this id.
const NO_DIR: DirectoryId = 0;

/// A change that names an address, which must be probed first.
#[derive(Clone)]
struct Target {
    id: NodeId,
    kind: Kind,
    /// `None` keeps the member's address.
    address: Option<String>,
    /// The data directory that must answer; a join request names it.
    dir: Option<DirectoryId>,
    force: bool,
}

#[derive(Clone, Copy)]
enum Kind {
    Add(MemberRole),
    Replace,
    Move,
    /// A node's own request: replaces the member with its id, or adds it unless `only_back`.
    Join {
        role: MemberRole,
        only_back: bool,
        needs_administrator: bool,
    },
}

impl Target {
    fn change(&self, dir: DirectoryId, address: &str) -> Change {
        let id = self.id;
        let address = address.to_string();
        match self.kind {
            Kind::Add(role) | Kind::Join { role, .. } => {
                Change::Add(Member { id, dir: Some(dir), address, role })
            }
            Kind::Replace => Change::Replace { id, dir, address },
            Kind::Move => Change::Move { id, dir, address },
        }
    }
}

/// Why no change was made.
#[derive(Debug)]
enum Refused {
    Ended(End),
    Reason(String),
}

impl Refused {
    fn removed(target: &Target) -> Self {
        let id = target.id;
        let address = target.address.as_deref().unwrap_or("HOST:PORT");
        Self::Reason(format!(
            "node {id} was removed and cannot rejoin by itself. To add it again, run `kvcli member \
             add {id}={address}`, with --learner if it should not vote"
        ))
    }

    /// `verb` and `options` complete the administrator's command.
    fn unauthenticated(target: &Target, verb: &str, options: &str) -> Self {
        let id = target.id;
        let address = target.address.as_deref().unwrap_or("HOST:PORT");
        Self::Reason(format!(
            "the cluster requires a login, and no secret or certificate from its nodes, so an \
             administrator must add this one: `kvcli member {verb} {id}={address}{options}`"
        ))
    }

    fn older(id: NodeId, max_version: u32, too_old: TooOld) -> Self {
        match too_old {
            TooOld::NotKnownYet => Self::Ended(End::Busy),
            TooOld::Older { needed } => Self::Reason(format!(
                "node {id} runs an older version than this cluster: it supports cluster version \
                 {max_version}, and {needed} is required. Start it with the version that the \
                 other nodes run"
            )),
        }
    }

    fn by<W>(replica: &Replica<W>, error: &ChangeError) -> Self {
        match error {
            ChangeError::NotLeader => Self::Ended(replica.not_leader()),
            ChangeError::Busy | ChangeError::HandingOver { .. } => Self::Ended(End::Busy),
            // A non-joint configuration commits within a round trip, so the client retries.
            ChangeError::UnderWay { joint: false, .. } => Self::Ended(End::Busy),
            _ => Self::Reason(error.to_string()),
        }
    }
}

/// The result of checking a change before its probe.
enum Precheck {
    /// No probe is needed.
    Ended(Result<Changed, Refused>),
    /// If the probe fails, `refusal` is the more helpful error to report.
    Probe { target: Target, address: String, refusal: Option<String> },
}

/// Implements [`Shared::change`].
pub fn change<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    request: ChangeRequest,
    force: bool,
    respond: AnswerCallback,
) {
    let target_of = |id, kind, address| Target { id, kind, address, dir: None, force };
    let target = match request {
        ChangeRequest::Promote(id) => return respond(make(shared, &Change::Promote(id), force)),
        ChangeRequest::Demote(id) => return respond(make(shared, &Change::Demote(id), force)),
        ChangeRequest::Remove(id) => return respond(make(shared, &Change::Remove(id), force)),
        ChangeRequest::Add { id, address, role } => target_of(id, Kind::Add(role), Some(address)),
        ChangeRequest::Replace { id, address } => target_of(id, Kind::Replace, address),
        ChangeRequest::Move { id, address } => target_of(id, Kind::Move, Some(address)),
    };

    begin(shared, target, respond);
}

/// Implements [`Shared::join`]. If `needs_administrator`, the request admits no new data directory:
/// a member gets all data, so joining would lead past the login.
pub fn join<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    request: JoinRequest,
    needs_administrator: bool,
    respond: AnswerCallback,
) {
    let target = Target {
        id: request.id,
        kind: Kind::Join { role: request.role, only_back: request.only_back, needs_administrator },
        address: Some(request.address),
        dir: Some(request.dir),
        force: false,
    };
    begin(shared, target, respond);
}

fn begin<S: StateMachine>(shared: &Arc<Shared<S>>, target: Target, respond: AnswerCallback) {
    if target.id == 0 {
        return respond(Answer::Invalid("0 is not a node id".to_string()));
    }
    if let Some(Err(reason)) = target.address.as_deref().map(check_address) {
        return respond(Answer::Invalid(reason));
    }

    match shared.update_and_send(|replica| precheck(replica, target)) {
        Precheck::Ended(result) => respond(answer_to_change(shared, result)),
        Precheck::Probe { target, address, refusal } => {
            probe(shared, target, address, refusal, respond)
        }
    }
}

fn probe<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    target: Target,
    address: String,
    refusal: Option<String>,
    respond: AnswerCallback,
) {
    // A new data directory would dial the recorded addresses, which may be those of an original.
    match shared.membership.next_step().filter(|_| !matches!(target.kind, Kind::Move)) {
        Some(_) if shared.membership.mode() == Mode::Listed => return respond(Answer::Busy),
        Some(step) => return respond(Answer::Invalid(format!("the leader says: {step}"))),
        None => {}
    }
    let Some(permit) = shared.membership.probes.claim(1) else {
        return respond(Answer::Busy);
    };

    let id = target.id;
    let probed_address = address.clone();
    // A slow probe must not keep a stopped node's data directory locked.
    let weak = Arc::downgrade(shared);
    let then = move |answered: Result<PeerWelcome, String>| {
        drop(permit);
        let shared = weak.upgrade().filter(|shared| !shared.is_stopping());
        let Some(shared) = shared else {
            return respond(Answer::Unknown(UnknownCause::ShuttingDown));
        };

        let vetted = answered.and_then(|welcome| {
            let dir = identity(&shared).vet(&target, &address, &welcome)?;
            if matches!(target.kind, Kind::Move) {
                copies::check_runs_once(&shared, id, &address)?;
            }
            Ok((dir, welcome.max_version))
        });
        respond(match vetted {
            Ok((dir, max_version)) => admit(&shared, &target, dir, max_version, &address),
            Err(reason) => Answer::Invalid(refusal.unwrap_or(reason)),
        });
    };

    shared.transport().probe(id, &probed_address, Box::new(then));
}

fn identity<S: StateMachine>(shared: &Shared<S>) -> Identity<'_> {
    let lineage = shared.with_raft(|raft| raft.committed_configuration().configuration.lineage());
    Identity { cluster: &shared.config.cluster, machine: &shared.identity, lineage }
}

/// Makes the change for a probed node that supports cluster versions up to `max_version`.
fn admit<S: StateMachine>(
    shared: &Shared<S>,
    target: &Target,
    dir: DirectoryId,
    max_version: u32,
    address: &str,
) -> Answer {
    let change = target.change(dir, address);
    let result = shared.update_and_send(|replica| {
        // Under one lock, so that this leader cannot raise the version in between.
        let checked = replica.check_new_member(max_version);
        checked.map_err(|too_old| Refused::older(target.id, max_version, too_old))?;
        let changed = replica.change(&change, target.force);
        changed.map_err(|error| Refused::by(replica, &error))
    });
    answer_to_change(shared, result)
}

fn make<S: StateMachine>(shared: &Shared<S>, change: &Change, force: bool) -> Answer {
    let result = shared.update_and_send(|replica| {
        let changed = replica.change(change, force);
        changed.map_err(|error| Refused::by(replica, &error))
    });
    answer_to_change(shared, result)
}

fn answer_to_change<S: StateMachine>(
    shared: &Shared<S>,
    result: Result<Changed, Refused>,
) -> Answer {
    match result {
        Ok(Changed { index, is_new }) => Answer::Changed { index, is_new },
        Err(Refused::Ended(end)) => shared.answer_to_end(end),
        Err(Refused::Reason(reason)) => Answer::Invalid(reason),
    }
}

/// Whether a change would be made if the right node answered at its address.
fn precheck<W>(replica: &mut Replica<W>, mut target: Target) -> Precheck {
    let refused = |replica: &Replica<W>, error| Precheck::Ended(Err(Refused::by(replica, &error)));
    if replica.raft().role() != RoleName::Leader {
        return refused(replica, ChangeError::NotLeader);
    }

    let current: Configuration = replica.raft().configuration().configuration.left();
    let member = current.contact(target.id);
    let known_dir = member.and_then(|member| member.dir);

    if let Kind::Join { role, only_back, needs_administrator } = target.kind {
        if known_dir.is_some() && known_dir == target.dir {
            // Already a member. Only a move changes its address.
            let index = replica.raft().configuration().index;
            return Precheck::Ended(Ok(Changed { index, is_new: false }));
        }
        // The leader already sends the log to the address of a founder that it has never met.
        let is_late_founder = known_dir.is_none()
            && member.is_some_and(|member| Some(&member.address) == target.address.as_ref());
        target.kind = match member {
            Some(_) if needs_administrator && !is_late_founder => {
                return Precheck::Ended(Err(Refused::unauthenticated(&target, "replace", "")));
            }
            Some(_) => Kind::Replace,
            None if only_back => return Precheck::Ended(Err(Refused::removed(&target))),
            None if needs_administrator => {
                let options = if role == MemberRole::Learner { " --learner" } else { "" };
                return Precheck::Ended(Err(Refused::unauthenticated(&target, "add", options)));
            }
            None => Kind::Add(role),
        };
    }

    let Some(address) = target.address.clone().or(member.map(|member| member.address.clone()))
    else {
        return refused(replica, ChangeError::NotMember(target.id));
    };

    // Until the probe answers, assume the member's own directory, or an unused id for a new or
    // replacing node.
    let stand_in = match target.kind {
        Kind::Replace => None,
        _ => known_dir,
    };
    let stand_in = target.dir.or(stand_in).unwrap_or(NO_DIR);
    let change = target.change(stand_in, &address);
    let is_done = change.applied_to(&current).as_ref() == Ok(&current);

    // In a founding cluster, any change first makes the leader log the founders' directories; the
    // change itself is not made yet.
    let checked = if is_done || current.is_founding() {
        match replica.change(&change, target.force) {
            Ok(changed) => return Precheck::Ended(Ok(changed)),
            Err(error) => Err(error),
        }
    } else {
        replica.raft().may_change(&change, target.force)
    };

    let refusal = match checked {
        Ok(()) => None,
        // If the member's own directory answers, the request is a harmless retry.
        Err(error @ (ChangeError::StillAlive { .. } | ChangeError::UnderWay { .. }))
            if stand_in == NO_DIR && known_dir.is_some() =>
        {
            Some(error.to_string())
        }
        Err(error) => return refused(replica, error),
    };
    Precheck::Probe { target, address, refusal }
}

/// What a node must have in common with this one.
struct Identity<'a> {
    cluster: &'a str,
    machine: &'a str,
    lineage: u64,
}

impl Identity<'_> {
    /// The probed node's data directory, if the node may join.
    fn vet(
        &self,
        target: &Target,
        address: &str,
        welcome: &PeerWelcome,
    ) -> Result<DirectoryId, String> {
        let id = target.id;
        if welcome.cluster != self.cluster || welcome.id != id {
            return Err(format!(
                "at {address} is node {} of cluster \"{}\", not node {id} of \"{}\"",
                welcome.id, welcome.cluster, self.cluster
            ));
        }

        if welcome.machine != self.machine {
            return Err(format!(
                "node {id} at {address} runs \"{}\" and this cluster \"{}\": give all nodes the \
                 same limits",
                welcome.machine, self.machine
            ));
        }

        if welcome.lineage != 0 && welcome.lineage != self.lineage {
            return Err(format!(
                "the data directory of node {id} at {address} belongs to another cluster with the \
                 same name: check the address. To add this node, keep its old data, give the node \
                 an empty directory, and start it with --join in place of --cluster"
            ));
        }
        // A directory with data but no lineage may belong to any cluster. A move is exempt, because
        // the core refuses it if the log has another directory for that member.
        let is_ours = welcome.is_blank || welcome.lineage == self.lineage;
        if !is_ours && !matches!(target.kind, Kind::Move) {
            return Err(format!(
                "the data directory of node {id} at {address} is not empty, and not known to \
                 belong to this cluster: give the node an empty directory, and start it with \
                 --join"
            ));
        }

        if target.dir.is_none_or(|dir| dir == welcome.dir) {
            Ok(welcome.dir)
        } else {
            Err(format!(
                "at {address} node {id} answers with another data directory than the one that \
                 asked to join: check the node's --address, and that it runs only once"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::handshake::Standing;

    const HERE: Identity<'static> = Identity { cluster: "blue", machine: "a machine", lineage: 7 };

    fn target(kind: Kind, dir: Option<DirectoryId>) -> Target {
        Target { id: 4, kind, address: None, dir, force: false }
    }

    fn blank() -> PeerWelcome {
        PeerWelcome {
            cluster: "blue".into(),
            id: 4,
            machine: "a machine".into(),
            max_version: 1,
            dir: 44,
            lineage: 0,
            is_blank: true,
            standing: Standing::Member,
        }
    }

    #[test]
    fn the_node_at_an_address_is_accepted_only_if_it_is_the_intended_one() {
        let add = target(Kind::Add(MemberRole::Joining), None);
        let used = |lineage| PeerWelcome { lineage, is_blank: false, ..blank() };
        let right = [(&add, blank()), (&add, used(7))];
        for (target, welcome) in right {
            assert_eq!(HERE.vet(target, "h:1", &welcome), Ok(44), "{welcome:?}");
        }
        let cluster = "green".to_string();
        let machine = "another one".to_string();
        let wrong = [
            (PeerWelcome { cluster, ..blank() }, "cluster \"green\""),
            (PeerWelcome { id: 5, ..blank() }, "is node 5 of"),
            (PeerWelcome { machine, ..blank() }, "runs \"another one\""),
            (used(8), "belongs to another cluster"),
            (used(0), "is not empty"),
        ];
        for (welcome, says) in wrong {
            let refused = HERE.vet(&add, "h:1", &welcome).expect_err(says);
            assert!(refused.contains(says), "{refused}");
            assert!(refused.contains("h:1"), "{refused}");
        }
        let join = target(Kind::Replace, Some(45));
        let refused = HERE.vet(&join, "h:1", &blank()).expect_err("another one");
        assert!(refused.contains("another data directory"), "{refused}");
    }
}
