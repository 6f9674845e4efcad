//! Which move of a member is refused, at a node without threads or sockets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::copies::check_runs_once;
use crate::health::gauges;
use crate::kv::{Kv, Limits};
use crate::node::runtime::sync;
use crate::node::startup::data_dir::open;
use crate::node::steps::{Clock, Environment, Shared, assemble};
use crate::node::{ApplyBudgets, Config, ReadyFilter, Transport};
use crate::raft::{
    Configuration, Entry, EntryId, Envelope, HardState, Member, MemberRole, Message, NodeId,
    Payload, Raft, RoleName, Term,
};
use crate::storage::{Disk, SimDisk};
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::replica::gauge;

const LINEAGE: u64 = 8;
const TERM: Term = 5;

/// The process at each address. It has the data directory of the member with its id.
#[derive(Default)]
struct Hosts(Mutex<BTreeMap<String, Status>>);

impl Hosts {
    fn at(&self, address: &str) -> Option<Status> {
        self.0.lock().get(address).cloned()
    }
}

impl Transport for Hosts {
    fn send(&self, _: Vec<Envelope>) {}

    fn ask(&self, address: &str, _: &Ask, _: Duration) -> Result<Answer, String> {
        let status = self.at(address).ok_or("connection refused")?;
        Ok(Answer::Status(status.into()))
    }
}

/// Node 1 of three, which its log has at `old:1` to `old:3`.
struct First {
    shared: Arc<Shared<Kv>>,
    hosts: Arc<Hosts>,
}

impl First {
    /// In [`TERM`], without a leader.
    fn new() -> Self {
        let address = |id: NodeId| format!("old:{id}");
        let config = Config::new(1, [1, 2, 3].map(|id| (id, address(id))), "in memory");

        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let kv = Kv::new(Limits::default());
        let mut opened = open(&config, &disk, &kv).unwrap();
        let members = [1, 2, 3].map(|id| Member {
            id,
            dir: Some(if id == 1 { opened.storage.own_dir() } else { id.into() }),
            address: address(id),
            role: MemberRole::Voter,
        });
        let members = Configuration::of(LINEAGE, members.into(), Vec::new());
        let payload = Payload::Configuration(Box::new(members));
        opened.recovered.hard_state = HardState { term: TERM, vote: None };
        opened.recovered.entries =
            vec![Entry { id: EntryId { term: 1, index: 1 }, time_ms: 0, payload }];

        let hosts = Arc::new(Hosts::default());
        let env = Environment {
            transport: hosts.clone(),
            wake: Box::new(|_| {}),
            on_stop: Box::new(|| {}),
            clock: Clock::default(),
            shares: ApplyBudgets::default(),
        };
        let core = config.raft(0).unwrap();
        let stored = (opened.storage, opened.recovered);
        let shared = assemble(config, core, kv, stored, env, sync::now()).unwrap().shared;
        shared.update(|replica| replica.restore_commit(1));
        Self { shared, hosts }
    }

    fn hears(&self, from: NodeId, term: Term, message: Message) {
        let to_dir = Some(self.shared.with_raft(Raft::member).dir);
        let envelope = Envelope { from, from_dir: from.into(), to: 1, to_dir, term, message };
        self.shared.update(|replica| {
            replica.step(envelope);
            while let Some(write) = replica.output(ReadyFilter::WRITE).write {
                replica.durable(write.id);
            }
        });
    }

    fn tick_until(&self, holds: impl Fn(&Raft) -> bool) {
        let has_held = (0..1000).any(|_| {
            self.shared.update(|replica| replica.tick());
            self.shared.with_raft(&holds)
        });
        assert!(has_held);
    }

    /// Wins the term after [`TERM`].
    fn lead(&self) {
        self.tick_until(|raft| raft.role() != RoleName::Follower);
        self.hears(2, TERM, Message::PreVoteReply { next_term: TERM + 1, granted: true });
        self.hears(2, TERM + 1, Message::VoteReply { granted: true });
        assert_eq!(self.shared.with_raft(Raft::role), RoleName::Leader);
    }

    fn seat(&self, address: &str, status: Status) {
        self.hosts.0.lock().insert(address.into(), status);
    }

    fn status(&self, id: NodeId, role: RoleName, term: Term) -> Status {
        Status { id, role, term, gauges: Vec::new(), ..self.shared.status() }
    }
}

#[test]
fn a_move_is_refused_only_while_another_process_runs_as_that_member_of_that_cluster() {
    // A process is its node's id, its lineage and its number, which an older release lacks.
    let original = Some((2, LINEAGE, Some(10)));
    let moved = Some((2, LINEAGE, Some(11)));
    for (old, new, is_refused) in [
        (original, moved, true),
        (Some((2, LINEAGE, None)), moved, true),
        (original, Some((2, LINEAGE, None)), true),
        (original, original, false),
        (None, moved, false),
        (original, None, false),
        (Some((3, LINEAGE, Some(10))), moved, false),
        (Some((2, LINEAGE + 1, Some(10))), moved, false),
    ] {
        let node = First::new();
        for (address, process) in [("old:2", old), ("new:2", new)] {
            if let Some((id, lineage, number)) = process {
                let mut status = node.status(id, RoleName::Follower, TERM);
                status.gauges.push((gauge::LINEAGE.into(), lineage));
                status.gauges.extend(number.map(|number| (gauges::PROCESS.into(), number)));
                node.seat(address, status);
            }
        }
        let checked = check_runs_once(&node.shared, 2, "new:2");
        assert_eq!(checked.is_err(), is_refused, "{old:?} and {new:?}");
    }
}

#[test]
fn a_leader_moves_itself_only_to_a_process_that_leads_in_its_term() {
    let (follower, leader) = (First::new(), First::new());
    leader.lead();
    for (role, term, is_copy) in [
        (RoleName::Leader, TERM, true),
        (RoleName::Leader, TERM + 1, false),
        (RoleName::Leader, TERM + 2, true),
        (RoleName::Follower, TERM + 1, true),
    ] {
        let refuses = |node: &First| {
            node.seat("new:1", node.status(1, role, term));
            check_runs_once(&node.shared, 1, "new:1").is_err()
        };
        assert_eq!(refuses(&leader), is_copy, "{role:?} in term {term}");
        assert!(!refuses(&follower), "a follower cannot tell, and leaves it to the leader");
    }
}
