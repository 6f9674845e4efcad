//! Which new address of a member is believed, at a node without threads or sockets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::allowlist::{Allowlist, Until};
use super::copies::check_runs_once;
use super::locator::{Locate, locate_peers};
use crate::health::gauges;
use crate::kv::{Kv, Limits};
use crate::node::runtime::sync;
use crate::node::startup::data_dir::open;
use crate::node::steps::{Clock, Environment, Shared, assemble};
use crate::node::{ApplyBudgets, Config, ReadyFilter, Transport};
use crate::raft::{
    Configuration, DirectoryId, Entry, EntryId, Envelope, HardState, Member, MemberRole, Message,
    NodeId, Payload, Raft, RoleName, Term,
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

impl Locate for Hosts {
    fn address(&self) -> &str {
        "own:1"
    }

    fn is_connected(&self, _: NodeId) -> bool {
        false
    }

    fn directory_at(&self, id: NodeId, address: &str) -> Option<DirectoryId> {
        self.at(address).filter(|status| status.id == id).map(|_| id.into())
    }

    fn term_led_at(&self, address: &str) -> Option<Term> {
        self.at(address).filter(|status| status.role == RoleName::Leader).map(|status| status.term)
    }

    fn last_entry_at(&self, _: &str) -> Option<EntryId> {
        None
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
        Self::with_settings(|_| {})
    }

    fn with_settings(change: impl FnOnce(&mut Config)) -> Self {
        let address = |id: NodeId| format!("old:{id}");
        let mut config = Config::new(1, [1, 2, 3].map(|id| (id, address(id))), "in memory");
        change(&mut config);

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

    fn follow(&self, leader: NodeId) {
        let prev = self.shared.with_raft(Raft::last);
        self.hears(leader, TERM, Message::Append { prev, commit: 1, entries: Vec::new() });
        assert_eq!(self.shared.with_raft(Raft::leader), Some(leader));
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

    /// Whether this node dials node 2 at `new:2`, after a process there has asked for that.
    fn follows_request(&self, role: RoleName, term: Term) -> bool {
        self.seat("new:2", self.status(2, role, term));
        self.shared.membership.note_requested_address(2, "new:2");
        locate_peers(&self.shared, &*self.hosts);
        self.shared.membership.fallback_of(2).is_some_and(|address| address == "new:2")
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

#[test]
fn an_unmoved_node_follows_a_request_only_of_its_leader_and_only_if_that_process_leads_its_term() {
    for (leader, role, term, is_followed) in [
        (Some(2), RoleName::Leader, TERM, true),
        (Some(2), RoleName::Leader, TERM - 1, false),
        (Some(2), RoleName::Leader, TERM + 1, false),
        (Some(2), RoleName::Follower, TERM, false),
        (Some(3), RoleName::Leader, TERM, false),
        (None, RoleName::Leader, TERM, false),
        (None, RoleName::Follower, TERM, false),
    ] {
        let node = First::new();
        if let Some(leader) = leader {
            node.follow(leader);
        }
        let case = format!("{role:?} in term {term}, while {leader:?} leads");
        assert_eq!(node.follows_request(role, term), is_followed, "{case}");
    }
}

#[test]
fn the_request_of_a_leader_counts_only_while_that_leader_is_heard() {
    let node = First::new();
    node.follow(2);
    node.tick_until(|raft| !raft.hears_leader());
    assert!(!node.follows_request(RoleName::Leader, TERM));
    node.follow(2);
    assert!(node.follows_request(RoleName::Leader, TERM));
}

#[test]
fn without_a_leader_a_new_address_is_dialled_only_by_a_moved_node_or_by_the_settings() {
    for (until, is_followed) in [(Until::Relocated, true), (Until::Joined, false)] {
        let node = First::new();
        let allowlist = Allowlist::of(&node.shared.config, "own:1", until);
        node.shared.membership.set_allowlist(Some(allowlist));
        assert_eq!(node.follows_request(RoleName::Follower, TERM), is_followed);
    }

    for (listed, is_followed) in [("new:2", true), ("other:2", false)] {
        let node = First::with_settings(|config| _ = config.members.insert(2, listed.into()));
        assert_eq!(node.follows_request(RoleName::Follower, TERM), is_followed, "{listed}");
    }
}
