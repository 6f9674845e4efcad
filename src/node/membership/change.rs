//! Changes of members that operators and nodes ask for.
//!
//! The core judges a change by what is in the log. Two things it cannot know, and they are found
//! out here, before it is asked: which data folder is behind an address, and whether the node there
//! is of this cluster at all. A wrong address must not get into the log: as a voter it would count
//! towards every majority and never answer.
//!
//! To ask an address takes time, and leadership may be lost meanwhile. So the core is asked twice:
//! whether it would make the change at all, and then to make it.

use std::sync::Arc;

use super::parse::check_address;
use crate::machine::StateMachine;
use crate::node::outcome::AnswerCallback;
use crate::node::replica::Replica;
use crate::node::replica::cluster_version::TooOld;
use crate::node::replica::output::End;
use crate::node::runtime::permit::Permit;
use crate::node::shared::Shared;
use crate::raft::{
    Change, ChangeError, Changed, Configuration, FolderId, Member, MemberRole, NodeId, RoleName,
};
use crate::wire::client::{Answer, Doubt};
use crate::wire::handshake::PeerWelcome;
use crate::wire::members::{ChangeRequest, JoinRequest};

/// How many addresses may be probed at a time. Further requests are told to try again later.
const MAX_PROBES: u64 = 8;

/// Stands for a folder that is not known yet; no folder has this number.
const NO_FOLDER: FolderId = 0;

/// A change that gives a node an address: who answers there has to be found out first.
#[derive(Clone)]
struct Target {
    id: NodeId,
    kind: Kind,
    /// `None`: the address that the member has.
    address: Option<String>,
    /// The folder that must answer, if that is known: who asks for itself has named it.
    folder: Option<FolderId>,
    force: bool,
}

#[derive(Clone, Copy)]
enum Kind {
    Add(MemberRole),
    Replace,
    Move,
    /// A node asks for itself: what it needs depends on whether its id is a member's. If it only
    /// wants its place back it is not added.
    Join {
        role: MemberRole,
        only_back: bool,
    },
}

impl Target {
    fn change(&self, folder: FolderId, address: &str) -> Change {
        let (id, address) = (self.id, address.to_string());
        match self.kind {
            Kind::Add(role) | Kind::Join { role, .. } => Change::Add(Member {
                id,
                folder: Some(folder),
                address,
                role,
            }),
            Kind::Replace => Change::Replace {
                id,
                folder,
                address,
            },
            Kind::Move => Change::Move {
                id,
                folder,
                address,
            },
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
    /// A node wants its place back, and its id has none.
    fn removed(target: &Target) -> Self {
        let (id, address) = (target.id, target.address.as_deref().unwrap_or("HOST:PORT"));
        Self::Reason(format!(
            "node {id} was removed: it is no member any more, and does not come back by itself. To \
             let it in again, run `kvcli member add {id}={address}`"
        ))
    }

    /// The node cannot execute what the log may hold.
    fn older(id: NodeId, level: u32, too_old: TooOld) -> Self {
        match too_old {
            TooOld::NotKnownYet => Self::Ended(End::Busy),
            TooOld::Older { needed } => Self::Reason(format!(
                "node {id} runs an older version than this cluster: it can execute commands up to \
                 level {level}, and level {needed} is in force. Start it with the version that the \
                 other nodes run"
            )),
        }
    }

    fn by<W>(replica: &Replica<W>, error: &ChangeError) -> Self {
        match error {
            ChangeError::NotLeader => Self::Ended(replica.not_leader()),
            ChangeError::Busy | ChangeError::HandingOver { .. } => Self::Ended(End::Busy),
            // A plain configuration, such as the one with the founders' folders, is committed a
            // round trip later: the client asks again.
            ChangeError::UnderWay { joint: false, .. } => Self::Ended(End::Busy),
            _ => Self::Reason(error.to_string()),
        }
    }
}

/// What comes before a change that gives a node an address.
enum Precheck {
    /// Nothing: this is what has become of it.
    Ended(Result<Changed, Refused>),
    /// The address is probed. If nobody answers there as expected, and there is a refusal already
    /// that depends on who answers, that one tells more.
    Probe {
        target: Target,
        address: String,
        refusal: Option<String>,
    },
}

/// Implements [`Shared::change`].
pub fn change<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    request: ChangeRequest,
    force: bool,
    respond: AnswerCallback,
) {
    let of = |id, kind, address| Target {
        id,
        kind,
        address,
        folder: None,
        force,
    };
    let target = match request {
        ChangeRequest::Promote(id) => return respond(make(shared, &Change::Promote(id), force)),
        ChangeRequest::Demote(id) => return respond(make(shared, &Change::Demote(id), force)),
        ChangeRequest::Remove(id) => return respond(make(shared, &Change::Remove(id), force)),
        ChangeRequest::Add { id, address, role } => of(id, Kind::Add(role), Some(address)),
        ChangeRequest::Replace { id, address } => of(id, Kind::Replace, address),
        ChangeRequest::Move { id, address } => of(id, Kind::Move, Some(address)),
    };
    begin(shared, target, respond);
}

/// Implements [`Shared::join`].
pub fn join<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    request: JoinRequest,
    respond: AnswerCallback,
) {
    let target = Target {
        id: request.id,
        kind: Kind::Join {
            role: request.role,
            only_back: request.only_back,
        },
        address: Some(request.address),
        folder: Some(request.folder),
        force: false,
    };
    begin(shared, target, respond);
}

fn begin<S: StateMachine>(shared: &Arc<Shared<S>>, target: Target, respond: AnswerCallback) {
    if target.id == 0 {
        return respond(Answer::Invalid("0 is no node id".to_string()));
    }
    if let Some(Err(reason)) = target.address.as_deref().map(check_address) {
        return respond(Answer::Invalid(reason));
    }
    match shared.update_and_send(|replica| precheck(replica, target)) {
        Precheck::Ended(result) => respond(answer_to_change(shared, result)),
        Precheck::Probe {
            target,
            address,
            refusal,
        } => probe(shared, target, address, refusal, respond),
    }
}

fn probe<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    target: Target,
    address: String,
    refusal: Option<String>,
    respond: AnswerCallback,
) {
    let Some(permit) = Permit::take(&shared.membership.probes, MAX_PROBES) else {
        return respond(Answer::Busy);
    };
    let (id, at) = (target.id, address.clone());
    // The node may stop meanwhile, and its folder must not stay in use for that long.
    let weak = Arc::downgrade(shared);
    let then = move |answered: Result<PeerWelcome, String>| {
        drop(permit);
        let shared = weak.upgrade().filter(|shared| !shared.is_stopping());
        let Some(shared) = shared else {
            return respond(Answer::Unknown(Doubt::ShuttingDown));
        };
        let vetted = answered.and_then(|welcome| {
            let folder = vet(&shared, &target, &address, &welcome)?;
            Ok((folder, welcome.level))
        });
        respond(match vetted {
            Ok((folder, level)) => admit(&shared, &target, folder, level, &address),
            Err(reason) => Answer::Invalid(refusal.unwrap_or(reason)),
        });
    };
    shared.transport().probe(id, &at, Box::new(then));
}

/// The folder that answers at an address, if it may come into the cluster.
fn vet<S: StateMachine>(
    shared: &Shared<S>,
    target: &Target,
    address: &str,
    welcome: &PeerWelcome,
) -> Result<FolderId, String> {
    let ours = shared.with_raft(|raft| raft.committed_configuration().configuration.lineage());
    let (cluster, machine) = (&shared.config.cluster, &shared.identity);
    let here = Identity {
        cluster,
        machine,
        lineage: ours,
    };
    here.vet(target, address, welcome)
}

/// Makes the change for a node that has answered with this folder, and with the newest level
/// whose commands it can execute.
fn admit<S: StateMachine>(
    shared: &Shared<S>,
    target: &Target,
    folder: FolderId,
    level: u32,
    address: &str,
) -> Answer {
    let change = target.change(folder, address);
    let result = shared.update_and_send(|replica| {
        // Under one lock: the level is raised by this very node, and not in between.
        let check_new_member = replica.check_new_member(level);
        check_new_member.map_err(|too_old| Refused::older(target.id, level, too_old))?;
        let changed = replica.change(&change, target.force);
        changed.map_err(|error| Refused::by(replica, &error))
    });
    answer_to_change(shared, result)
}

/// Makes a change, or says why not.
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
    let now: Configuration = replica.raft().configuration().configuration.left();
    let member = now.contact(target.id);
    let known = member.and_then(|member| member.folder);
    if let Kind::Join { role, only_back } = target.kind {
        if known.is_some() && known == target.folder {
            // It has its place. Where it is reached is a matter of `member move`.
            let index = replica.raft().configuration().index;
            let is_new = false;
            return Precheck::Ended(Ok(Changed { index, is_new }));
        }
        target.kind = match member {
            Some(_) => Kind::Replace,
            None if only_back => return Precheck::Ended(Err(Refused::removed(&target))),
            None => Kind::Add(role),
        };
    }
    let Some(address) = target.address.clone().or(member.map(|m| m.address.clone())) else {
        return refused(replica, ChangeError::NotMember(target.id));
    };
    // As long as nobody has answered, the member's own folder stands for the one behind the
    // address. For a new node, and for one that takes another one's place, one that nobody has.
    let stand_in = match target.kind {
        Kind::Replace => None,
        _ => known,
    };
    let stand_in = target.folder.or(stand_in).unwrap_or(NO_FOLDER);
    let change = target.change(stand_in, &address);
    let is_done = change.applied_to(&now).as_ref() == Ok(&now);
    // A change tells the leader of a cluster that is being founded that it is time to enter the
    // folders into the log. It is never made before that, whatever it says.
    let judged = if is_done || now.is_founding() {
        match replica.change(&change, target.force) {
            Ok(changed) => return Precheck::Ended(Ok(changed)),
            Err(error) => Err(error),
        }
    } else {
        replica.raft().may_change(&change, target.force)
    };
    let refusal = match judged {
        Ok(()) => None,
        // If the very folder answers that has the place already, there is nothing to refuse: the
        // request is a repetition.
        Err(error @ (ChangeError::StillAlive { .. } | ChangeError::UnderWay { .. }))
            if stand_in == NO_FOLDER && known.is_some() =>
        {
            Some(error.to_string())
        }
        Err(error) => return refused(replica, error),
    };
    Precheck::Probe {
        target,
        address,
        refusal,
    }
}

/// What a node must have in common with this one.
struct Identity<'a> {
    cluster: &'a str,
    machine: &'a str,
    lineage: u64,
}

impl Identity<'_> {
    /// The folder that answers at an address, if it may come into the cluster.
    fn vet(
        &self,
        target: &Target,
        address: &str,
        welcome: &PeerWelcome,
    ) -> Result<FolderId, String> {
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
                "the data folder of node {id} at {address} belongs to another cluster with the \
                 same name: give the node an empty folder"
            ));
        }
        let is_ours = welcome.is_blank || welcome.lineage == self.lineage;
        if !is_ours && !matches!(target.kind, Kind::Move) {
            return Err(format!(
                "the data folder of node {id} at {address} is not empty, and not known to be of \
                 this cluster: give the node an empty folder, and start it with --join"
            ));
        }
        if target.folder.is_none_or(|folder| folder == welcome.folder) {
            Ok(welcome.folder)
        } else {
            Err(format!(
                "at {address} node {id} answers with another data folder than the one that asks \
                 to be let in: check the node's --address, and that it runs only once"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::handshake::Standing;

    const HERE: Identity<'static> = Identity {
        cluster: "blue",
        machine: "a machine",
        lineage: 7,
    };

    fn target(kind: Kind, folder: Option<FolderId>) -> Target {
        Target {
            id: 4,
            kind,
            address: None,
            folder,
            force: false,
        }
    }

    fn blank() -> PeerWelcome {
        PeerWelcome {
            cluster: "blue".into(),
            id: 4,
            machine: "a machine".into(),
            level: 1,
            folder: 44,
            lineage: 0,
            is_blank: true,
            standing: Standing::Member,
        }
    }

    #[test]
    fn who_answers_at_an_address_is_let_in_or_told_from_who_was_meant() {
        let add = target(Kind::Add(MemberRole::Joining), None);
        let used = |lineage| PeerWelcome {
            lineage,
            is_blank: false,
            ..blank()
        };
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
        assert!(refused.contains("another data folder"), "{refused}");
    }

    #[test]
    fn no_more_addresses_are_probed_at_a_time_than_there_are_places() {
        let probes = Arc::default();
        let places: Vec<Permit> =
            std::iter::from_fn(|| Permit::take(&probes, MAX_PROBES)).collect();
        assert_eq!(places.len() as u64, MAX_PROBES);
        drop(places);
        assert!(Permit::take(&probes, MAX_PROBES).is_some());
    }
}
