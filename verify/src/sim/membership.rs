//! Membership changes: an operator's requests, valid or not, and join requests from nodes that are
//! new or have lost their data directory.
//!
//! The leader probes the address in the request, then passes the change to its core
//! ([`Shared::change`](raftkv::node::steps::Shared::change)). Here a probe is one packet each way.
//! [`Joining`] reproduces the production `join` thread step by step.

use super::Time;
use super::network::Kind;
use super::node::{Packet, address};
use super::world::trace::trace;
use super::world::{Event, World};
use raftkv::node::ProbeCallback;
use raftkv::raft::{
    Change, Configuration, DirectoryId, Member, MemberRole, NodeId, Raft, RoleName,
};
use raftkv::wire::handshake::{PeerWelcome, Standing};
use raftkv::wire::members::{ChangeRequest, JoinRequest, MembersReport};

/// The probability per tick that a node outside the cluster asks to join.
const ASKS: f64 = 0.03;
/// The probability that an operator's request is duplicated.
const AGAIN: f64 = 0.2;
/// The probability that a change is forced, even if the new voters do not answer.
const FORCE: f64 = 0.1;
/// The timeout of an address probe.
const TIMEOUT: Time = 2_000_000;

/// An operator's change, with its force flag, or a node's request to join.
#[derive(Clone, Debug)]
pub(super) enum MemberRequest {
    Change(ChangeRequest, bool),
    Join(JoinRequest),
}

/// A packet about membership.
#[derive(Clone, Debug)]
pub(super) enum MembershipPacket {
    /// A request for a change.
    Request(MemberRequest),
    /// A leader's address probe: the leader, and the probe's id.
    Probe(usize, u64),
    /// The reply to a probe.
    Probed(u64, Box<PeerWelcome>),
    /// A node with a damaged directory asks for a membership report: the node, and its round.
    AskReport(usize, u64),
    /// The report; `None` if the connection was refused.
    Report(u64, Option<Box<MembersReport>>),
}

/// An address probe that a leader is waiting for.
pub(super) struct PendingProbe {
    /// The leader and its incarnation.
    by: (usize, u64),
    until: Time,
    intent: MemberRequest,
    then: ProbeCallback,
}

/// Whether a node asks to join the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Joining {
    Not,
    /// Only after it learns that the cluster exists without it.
    Waits,
    /// It asks to replace its own former data directory.
    Back,
    As(MemberRole),
}

impl MemberRequest {
    /// The change that the leader will propose if the directory `found` answers the probe.
    fn change(&self, found: DirectoryId, now: &Configuration) -> Option<Change> {
        let known = |id| now.contact(id).map(|member| member.address.clone());
        let add = |id, role, address: &String| {
            Change::Add(Member { id, dir: Some(found), address: address.clone(), role })
        };
        let replace = |id, address| Change::Replace { id, dir: found, address };
        Some(match self {
            MemberRequest::Change(ChangeRequest::Add { id, address, role }, _) => {
                add(*id, *role, address)
            }
            MemberRequest::Change(ChangeRequest::Promote(id), _) => Change::Promote(*id),
            MemberRequest::Change(ChangeRequest::Demote(id), _) => Change::Demote(*id),
            MemberRequest::Change(ChangeRequest::Remove(id), _) => Change::Remove(*id),
            MemberRequest::Change(ChangeRequest::Replace { id, address }, _) => {
                replace(*id, address.clone().or_else(|| known(*id))?)
            }
            MemberRequest::Change(ChangeRequest::Move { id, address }, _) => {
                Change::Move { id: *id, dir: found, address: address.clone() }
            }
            MemberRequest::Join(join) => match known(join.id) {
                Some(_) => replace(join.id, join.address.clone()),
                None if join.only_back => return None,
                None => add(join.id, join.role, &join.address),
            },
        })
    }

    /// The node that must answer a probe before the change is made.
    fn place(&self) -> Option<usize> {
        match self {
            MemberRequest::Change(ChangeRequest::Promote(_), _)
            | MemberRequest::Change(ChangeRequest::Demote(_), _)
            | MemberRequest::Change(ChangeRequest::Remove(_), _) => None,
            MemberRequest::Change(ChangeRequest::Add { id, .. }, _)
            | MemberRequest::Change(ChangeRequest::Replace { id, .. }, _)
            | MemberRequest::Change(ChangeRequest::Move { id, .. }, _) => Some(*id as usize - 1),
            MemberRequest::Join(join) => Some(join.id as usize - 1),
        }
    }
}

/// The node at an address.
pub(super) fn place_of(address: &str) -> Option<usize> {
    let (host, _) = address.split_once(':')?;
    let id: usize = host.strip_prefix("node")?.parse().ok()?;
    id.checked_sub(1)
}

impl World {
    /// Sends a random membership change as the operator, usually to the leader.
    pub(super) fn operate(&mut self) {
        let request = self.draw_request();
        let intent = MemberRequest::Change(request, self.random.chance(FORCE));
        let anybody = self.random.below(self.nodes.len() as u64) as usize;
        let server = self.find_leader().filter(|_| self.random.chance(0.9));
        let server = server.unwrap_or(anybody);
        trace!(self, "node {} is asked for {intent:?}", server + 1);
        self.stats.change_requests += 1;
        let operator = self.nodes.len();
        self.send_membership(operator, server, MembershipPacket::Request(intent.clone()));
        if self.random.chance(AGAIN) {
            let at = self.now + self.random.exponential(300_000);
            let again = Packet::Members(MembershipPacket::Request(intent));
            self.queue.add(at, Event::Packet(server, again));
        }
    }

    pub(super) fn send_membership(&mut self, from: usize, to: usize, packet: MembershipPacket) {
        let way = (from, to, Kind::Request);
        for at in self.network.arrivals(way, self.now, &mut self.random) {
            let packet = Packet::Members(packet.clone());
            self.queue.add(at, Event::Packet(to, packet));
        }
    }

    /// Draws a change for a random node, often the leader. It usually suits the node's current
    /// role.
    fn draw_request(&mut self) -> ChangeRequest {
        let leader = self.find_leader();
        let n = match leader {
            Some(leader) if self.random.chance(0.2) => leader,
            _ => self.random.below(self.nodes.len() as u64) as usize,
        };
        let id = n as NodeId + 1;
        let role = leader.and_then(|leader| {
            let role = |raft: &Raft| raft.configuration().configuration.contact(id).map(|m| m.role);
            self.nodes[leader].running.as_ref()?.shared.with_raft(role)
        });
        let kind = match role {
            _ if self.random.chance(0.2) => self.random.below(7),
            None => *self.random.pick(&[0, 0, 0, 1]),
            Some(MemberRole::Learner) => *self.random.pick(&[2, 2, 4]),
            Some(MemberRole::Joining) => *self.random.pick(&[3, 4, 5]),
            Some(MemberRole::Voter) => *self.random.pick(&[3, 4, 4, 5, 6]),
        };
        let port = 7000 + self.random.below(2);
        let address = format!("node{id}:{port}");
        let add = |role, address| ChangeRequest::Add { id, address, role };
        match kind {
            0 => add(MemberRole::Joining, address),
            1 => add(MemberRole::Learner, address),
            2 => ChangeRequest::Promote(id),
            3 => ChangeRequest::Demote(id),
            4 => ChangeRequest::Remove(id),
            5 => {
                let address = self.random.chance(0.5).then_some(address);
                ChangeRequest::Replace { id, address }
            }
            _ => ChangeRequest::Move { id, address },
        }
    }

    /// Decides whether a node will ask to join, at its start or when the operator enables
    /// rejoining.
    pub(super) fn begin_to_join(&mut self, n: usize) {
        let joins = self.nodes[n].joins.map(Joining::As);
        let is_founder = n < self.plan.nodes;
        let rejoins = self.plan.rejoins;
        let running = self.running(n);
        let Some(handshakes) = &running.handshakes else {
            return;
        };
        if handshakes.is_rejoining && rejoins {
            running.joining = Joining::Back;
            return;
        }
        let logged = &running.configuration;
        let is_named = logged.configuration.contact(n as NodeId + 1).is_some();
        let may_be_outside = is_named && !handshakes.is_admitted() && !handshakes.was_member;
        if logged.index > 0 && !may_be_outside {
            return;
        }
        running.joining = if !is_founder {
            joins.unwrap_or(running.joining)
        } else if rejoins {
            Joining::Waits
        } else {
            Joining::Not
        };
    }

    /// Occasionally sends a join request, while the node's directory is in no committed
    /// configuration.
    pub(super) fn ask_to_join(&mut self, n: usize) {
        let running = self.running(n);
        let can_only_join = running.handshakes.as_ref().is_some_and(|g| g.can_only_join());
        let (is_member, dir) = running.shared.with_raft(|raft| {
            let (committed, me) = (raft.committed_configuration(), raft.member());
            let configuration = &committed.configuration;
            let its = |member: &Member| configuration.seats(member, me);
            let is_member = committed.index > 0 && configuration.members().iter().any(its);
            (is_member, me.dir)
        });
        match running.joining {
            Joining::Not => return,
            Joining::Waits if can_only_join => running.joining = Joining::Back,
            Joining::Waits if is_member => running.joining = Joining::Not,
            Joining::Waits => return,
            Joining::Back | Joining::As(_) if is_member => running.joining = Joining::Not,
            Joining::Back | Joining::As(_) => {}
        }
        let (role, only_back) = match running.joining {
            Joining::As(role) => (role, false),
            Joining::Back => (MemberRole::Joining, true),
            Joining::Not | Joining::Waits => return,
        };
        let any = self.random.below(self.nodes.len() as u64) as usize;
        // A real node follows redirects, so after the fault phase it always finds the leader.
        let to = self.find_leader().filter(|_| !self.in_fault_phase).unwrap_or(any);
        if self.random.chance(ASKS) && to != n {
            let request =
                JoinRequest { id: n as NodeId + 1, dir, address: address(n), role, only_back };
            self.send_membership(n, to, MembershipPacket::Request(MemberRequest::Join(request)));
        }
    }

    /// Handles a membership packet at a running node.
    pub(super) fn handle_membership_packet(&mut self, n: usize, packet: MembershipPacket) {
        match packet {
            MembershipPacket::Request(intent) => self.handle_member_request(n, intent),
            MembershipPacket::Probe(from, number) => {
                let shared = self.running(n).shared.clone();
                let standing = Standing::Member;
                let welcome = Box::new(shared.introduction(standing));
                let counts = self.nodes[n].admitted || welcome.lineage != 0;
                if !counts && !welcome.is_blank {
                    // The leader refuses a founder that has log entries but was never admitted, and
                    // advises an empty directory. The operator follows that advice.
                    let incarnation = self.nodes[n].incarnation;
                    self.queue.add(self.now + 1, Event::ReplaceDirectory(n, incarnation));
                }
                self.send_membership(n, from, MembershipPacket::Probed(number, welcome));
            }
            MembershipPacket::AskReport(from, round) => {
                let report = Box::new(self.running(n).shared.members_report());
                self.send_membership(n, from, MembershipPacket::Report(round, Some(report)));
            }
            // The node has started since it asked.
            MembershipPacket::Report(..) => {}
            MembershipPacket::Probed(number, welcome) => {
                let incarnation = self.nodes[n].incarnation;
                let Some(probe) = self.pending_probes.remove(&number) else {
                    return;
                };
                let found = welcome.dir;
                if probe.by == (n, incarnation) && self.may_change(n, &probe.intent, found) {
                    (probe.then)(Ok(*welcome));
                }
            }
        }
    }

    /// Handles a request for a membership change.
    fn handle_member_request(&mut self, n: usize, intent: MemberRequest) {
        // The operator stops when the faults end.
        let is_operator = matches!(intent, MemberRequest::Change(..));
        if is_operator && self.healed_at <= self.now
            || self.leads(n) && !self.may_change(n, &intent, 0)
        {
            return;
        }
        let running = self.running(n);
        let (shared, outbox) = (running.shared.clone(), running.outbox.clone());
        let tell = Box::new(move |answer| outbox.push_admin_answer(answer));
        let place = intent.place();
        match intent.clone() {
            MemberRequest::Change(request, force) => shared.change(request, force, tell),
            MemberRequest::Join(request) => shared.join(request, tell),
        }
        let now = self.now;
        let by = (n, self.nodes[n].incarnation);
        self.pending_probes.retain(|_, probe| probe.until > now);
        for then in self.running(n).outbox.take_probes() {
            self.last_id += 1;
            let number = self.last_id;
            let probe = PendingProbe { by, until: now + TIMEOUT, intent: intent.clone(), then };
            self.pending_probes.insert(number, probe);
            match place {
                Some(to) if to != n => {
                    self.send_membership(n, to, MembershipPacket::Probe(n, number))
                }
                _ => self.handle_membership_packet(n, MembershipPacket::Probe(n, number)),
            }
        }
    }

    /// Whether to let a leader make a change if the directory `found` answers the probe (0 before
    /// the probe). Not if too many of the new voters have lost their data: the leader may not know
    /// yet, and the change could never complete.
    fn may_change(&mut self, n: usize, intent: &MemberRequest, found: DirectoryId) -> bool {
        let (now, index) = self.running(n).shared.with_raft(|raft| {
            let newest = raft.configuration();
            (newest.configuration.left(), newest.index)
        });
        if index == 0 {
            if !self.may_log_founders(n) {
                return false;
            }
            self.first_change_leader = Some((n, self.nodes[n].incarnation));
        }
        let change = intent.change(found, &now);
        let next = change.and_then(|change| change.applied_to(&now).ok());
        // A change of learners needs no other quorum, so holding it back would only starve it.
        let voters = |of: &Configuration| {
            let members = of.members().iter().cloned();
            Vec::from_iter(members.filter(|it| it.role != MemberRole::Learner))
        };
        let next = next.filter(|next| voters(next) != voters(&now) || index == 0);
        let waits = next.is_some_and(|next| !self.survives(&next, None));
        if waits && found != 0 {
            trace!(self, "{intent:?} is held back: too many data directories are lost");
        }
        !waits || found == 0 && intent.place().is_some()
    }

    pub(super) fn leads(&self, n: usize) -> bool {
        let running = self.nodes[n].running.as_ref();
        running.is_some_and(|running| running.shared.with_raft(Raft::role) == RoleName::Leader)
    }
}
