//! Clients of a recovered cluster, among whose addresses are nodes of the cluster that it replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proptest::prelude::*;

use super::cluster::Store;
use super::members::status;
use crate::client::retry::routes::Routes;
use crate::client::{Answered, CallError, Clerk, Error, Options, Stop, Transport};
use crate::kv::Reply;
use crate::raft::{Index, RoleName};
use crate::wire::client::{Answer, Ask, NotLeader, Status};
use crate::wire::codec;
use crate::wire::members::MemberList;
use crate::wire::routing::Routing;

const OLD: u64 = 6;
const NEW: u64 = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Node {
    Down,
    /// It has no list and no leader.
    Empty,
    Abandoned,
    /// An old node whose cluster has a leader again.
    OldLeader,
    Follower,
    Leader,
}

struct Network {
    nodes: BTreeMap<u64, Node>,
    old: MemberList,
    new: MemberList,
    /// The nodes that have sent their list on the current connection.
    told: BTreeSet<u64>,
    /// How many more requests the new cluster refuses for lack of a leader.
    election: usize,
    store: Store,
}

fn address(id: u64) -> String {
    format!("n{id}:1")
}

fn list(index: Index, lineage: u64, ids: impl IntoIterator<Item = u64>) -> MemberList {
    MemberList { index, lineage, members: ids.into_iter().map(|id| (id, address(id))).collect() }
}

impl Network {
    fn restart(&mut self, id: u64, node: Node) {
        self.nodes.insert(id, node);
        self.told.remove(&id);
    }

    fn answer(&mut self, id: u64, ask: &Ask) -> Answer {
        let leader = self.nodes.iter().find(|(_, node)| **node == Node::Leader);
        let leader = leader.map(|(id, _)| (*id, address(*id)));
        let refusal =
            |leader| Answer::NotLeader(NotLeader { id, role: RoleName::Follower, term: 3, leader });
        match (self.nodes[&id], ask) {
            (_, Ask::Status) => Answer::Status(Box::new(status(id, Vec::new()))),
            (Node::Leader | Node::Follower, _) if self.election > 0 => {
                self.election -= 1;
                refusal(None)
            }
            (Node::Leader | Node::OldLeader, Ask::Submit(command)) => {
                Answer::Reply(codec::to_bytes(&self.store.submit(command)))
            }
            (Node::Follower, _) => refusal(leader),
            _ => refusal(None),
        }
    }
}

impl Transport for Mutex<Network> {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let mut network = self.lock();
        let id = *network.nodes.keys().find(|id| address(**id) == server).unwrap();
        let list = match network.nodes[&id] {
            Node::Down => return Err(CallError::NotSent("connection refused".into())),
            Node::Empty => None,
            Node::Abandoned | Node::OldLeader => Some(network.old.clone()),
            Node::Follower | Node::Leader => Some(network.new.clone()),
        };
        let list = list.filter(|it| it.index > Routing::decode(known).1 && network.told.insert(id));
        Ok(Answered { answer: network.answer(id, ask), members: list.map(Box::new) })
    }
}

/// Nodes 1 to 5 were the old cluster. Node 1 is abandoned, and node 5 or 6 leads the new one.
fn networks() -> impl Strategy<Value = Network> {
    let other = prop::sample::select(&[Node::Down, Node::Empty, Node::Abandoned, Node::Follower]);
    (prop::array::uniform3(other), 5..=6_u64, 1..4_u64, 1..4_u64).prop_map(
        |(others, leader, old_index, new_index)| {
            let mut nodes = BTreeMap::from_iter((2..).zip(others));
            nodes.extend([(1, Node::Abandoned), (5, Node::Down), (leader, Node::Leader)]);
            let is_new = |id: &u64| matches!(nodes[id], Node::Follower | Node::Leader);
            Network {
                old: list(old_index, OLD, 1..=5),
                new: list(new_index, NEW, nodes.keys().copied().filter(is_new)),
                nodes,
                told: BTreeSet::new(),
                election: 0,
                store: Store::default(),
            }
        },
    )
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}, lists {} and {}", self.nodes, self.old.index, self.new.index)
    }
}

/// A Clerk that is given all nodes in this order.
fn clerk(network: &Arc<Mutex<Network>>, order: &[u64]) -> Clerk {
    let nodes = network.lock().nodes.clone();
    let servers = order.iter().filter(|id| nodes.contains_key(id)).map(|id| address(*id));
    Clerk::over(network.clone() as Arc<dyn Transport>, servers, Options::default()).unwrap()
}

fn orders() -> impl Strategy<Value = Vec<u64>> {
    Just(Vec::from_iter(1..=6)).prop_shuffle()
}

proptest! {
    #[test]
    fn abandoned_nodes_fail_no_call_in_any_order(
        network in networks(),
        order in orders(),
        elections in prop::array::uniform2(0..3_usize),
        asks_status: bool,
    ) {
        let network = Arc::new(Mutex::new(network));
        let clerk = clerk(&network, &order);
        if asks_status {
            clerk.status();
        }
        for election in elections {
            let mut changed = network.lock();
            changed.election = election;
            changed.told.clear();
            drop(changed);
            prop_assert_eq!(clerk.put("key", "value").err(), None, "an abandoned node blocks");
        }
    }

    #[test]
    fn a_client_is_served_by_no_cluster_of_which_it_was_given_no_node(mut network in networks()) {
        network.nodes.insert(5, Node::Leader);
        let clerk = clerk(&Arc::new(Mutex::new(network)), &[1]);
        for _ in 0..2 {
            let is_refused = matches!(clerk.put("key", "value"), Err(Error::MadeAnew { .. }));
            prop_assert!(is_refused, "an old member list has led to another cluster");
        }
    }

    #[test]
    fn a_node_that_was_abandoned_serves_only_after_it_has_joined(
        network in networks(),
        order in orders(),
        has_joined: bool,
    ) {
        let network = Arc::new(Mutex::new(network));
        let clerk = clerk(&network, &order);
        clerk.status();
        clerk.put("key", "value").unwrap();

        let mut changed = network.lock();
        changed.nodes.values_mut().for_each(|node| *node = Node::Down);
        if has_joined {
            changed.restart(1, Node::Leader);
        } else {
            changed.nodes.insert(1, Node::OldLeader);
        }
        drop(changed);
        for _ in 0..2 {
            match clerk.put("key", "later") {
                Ok(_) => prop_assert!(has_joined, "the old cluster has served the client"),
                Err(Error::MadeAnew { .. }) => prop_assert!(!has_joined, "a member is refused"),
                Err(error) => prop_assert!(false, "{error}"),
            }
        }
    }
}

#[test]
fn a_reply_that_overtakes_its_servers_list_binds_to_that_list() {
    let mut routes = Routes::new([1, 2].map(address), 0).unwrap();
    let mut heard = |server, answer, list: Option<MemberList>| {
        routes.heard(Some(server), &Answered { answer, members: list.map(Box::new) }).is_ok()
    };
    assert!(heard(0, Answer::Busy, Some(list(9, OLD, [1, 2]))));
    assert!(heard(1, done(), None));
    assert!(heard(1, Answer::Busy, Some(list(3, NEW, [2]))));
    assert!(heard(1, done(), None));
    assert!(!heard(0, done(), None));
}

fn done() -> Answer {
    Answer::Reply(codec::to_bytes(&Reply::Done))
}

fn not_leader(leader: Option<u64>) -> Answer {
    let leader = leader.map(|id| (id, address(id)));
    Answer::NotLeader(NotLeader { id: 1, role: RoleName::Follower, term: 3, leader })
}

/// Whether the client may use an answer that comes with a list of this lineage, or with none.
fn accepts(routes: &mut Routes, server: usize, answer: Answer, lineage: Option<u64>) -> bool {
    let members = lineage.map(|lineage| Box::new(list(3, lineage, [1, 2, 3])));
    routes.heard(Some(server), &Answered { answer, members }).is_ok()
}

#[test]
fn only_an_answer_that_shows_a_serving_cluster_binds_the_client() {
    let status_as = |role| Answer::Status(Box::new(Status { role, ..status(1, Vec::new()) }));
    for (answer, binds) in [
        (done(), true),
        (Answer::Reply(codec::to_bytes(&Reply::NotYet)), false),
        (Answer::Transferring, true),
        (Answer::Changed { index: 3, is_new: false }, true),
        (status_as(RoleName::Leader), true),
        (status_as(RoleName::Follower), false),
        (not_leader(Some(2)), false),
        (Answer::Busy, false),
        (Answer::Denied("log in".into()), false),
        (Answer::Invalid("too long".into()), false),
    ] {
        let case = format!("{answer:?}");
        let mut routes = Routes::new([1, 2].map(address), 0).unwrap();
        assert!(accepts(&mut routes, 0, answer, Some(OLD)), "{case}");
        assert_eq!(accepts(&mut routes, 1, done(), Some(NEW)), !binds, "{case}");
    }
}

#[test]
fn a_learned_server_binds_unless_every_list_of_a_named_server_has_another_lineage() {
    for (named, expected) in [
        ([None, None], true),
        ([Some(NEW), None], true),
        ([Some(OLD), None], false),
        ([None, Some(OLD)], false),
        ([Some(OLD), Some(OLD)], false),
        ([Some(OLD), Some(NEW)], true),
    ] {
        let mut routes = Routes::new([1, 2].map(address), 0).unwrap();
        for (server, lineage) in named.into_iter().enumerate() {
            assert!(accepts(&mut routes, server, Answer::Busy, lineage));
        }
        let learned = routes.learn(&address(3)).unwrap();
        assert!(accepts(&mut routes, learned, Answer::Busy, Some(NEW)), "{named:?}");
        assert_eq!(accepts(&mut routes, learned, done(), None), expected, "{named:?}");
    }
}

#[test]
fn a_foreign_server_may_refuse_but_serves_only_after_it_has_sent_a_list_of_the_bound_lineage() {
    let mut routes = Routes::new([1, 2].map(address), 0).unwrap();
    assert!(accepts(&mut routes, 0, done(), Some(NEW)));
    for (step, (answer, lineage, expected, known)) in [
        (done(), None, true, 3),
        (not_leader(None), Some(OLD), true, 0),
        (not_leader(Some(3)), Some(OLD), false, 0),
        (done(), Some(OLD), false, 0),
        (Answer::Busy, None, true, 0),
        (not_leader(Some(1)), None, true, 0),
        (done(), None, false, 0),
        (Answer::Busy, Some(NEW), true, 3),
        (done(), None, true, 3),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(accepts(&mut routes, 1, answer, lineage), expected, "step {step}");
        assert_eq!(routes.known(), known, "step {step}");
        assert!(accepts(&mut routes, 0, done(), None), "step {step}");
    }
}
