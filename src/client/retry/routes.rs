//! The client's routing table: server addresses, membership, and the last known leader. Pure.
//!
//! The leader is a guess that saves requests. A wrong guess costs an attempt and never correctness,
//! because a server that is not the leader refuses.
//!
//! Responses carry the member list if it is newer than the client's. An address missing from it is
//! *gone*. The client keeps it, because it may be another name of a member, but tries it only if no
//! majority answers.
//!
//! After a restore or a recovery, the addresses may lead to nodes of two clusters. The client
//! *binds* to the lineage of the first server that serves it, and from then on accepts results only
//! from that lineage. A refusal binds nothing, since it may be an abandoned node's. Until the
//! client is bound, member lists only add addresses.
//!
//! Invariants: there are at least one and at most [`MAX_SERVERS`] addresses, and none twice. Calls
//! in flight name servers by index. An index keeps its address until there is no room for another
//! member; then the address that has been gone longest gives its index up. A call that was in
//! flight at that address credits its answer to the other server: a wrong guess, which costs an
//! attempt.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::poison::KnownGood;
use crate::client::error::Error;
use crate::client::transport::Answered;
use crate::kv::Reply;
use crate::raft::{Index, RoleName};
use crate::util::latency::Latency;
use crate::wire::client::Answer;
use crate::wire::members::MemberList;

/// How many servers a client knows at most: those that its user named, and those that it learned
/// from answers. A [`Call`](crate::client::Call) has one bit for each server in a number of 64
/// bits.
pub const MAX_SERVERS: usize = 64;

/// How long a member that has not answered a read is skipped.
pub(super) const READER_PAUSE: Duration = Duration::from_secs(2);

/// The servers that a client knows. Shared by all its calls.
#[derive(Debug)]
pub struct Routes {
    /// The addresses, as host:port, by server index.
    servers: Vec<String>,
    /// How many of them the user has named. They come first until the client is bound.
    named: usize,
    /// Per server, the index of the first member list that lacked it; 0 if it is not gone.
    gone: Vec<Index>,
    /// The index of the newest member list and the lineage of its cluster; 0 until the client is
    /// bound.
    newest: (Index, u64),
    /// The last list of each server until then. A server sends a list only once on a connection.
    offered: BTreeMap<usize, MemberList>,
    /// The servers that have served the client until then, one bit each. Their lists may be with
    /// the answer to another call.
    served: u64,
    /// The servers whose last list had another lineage, one bit each.
    foreign: u64,
    /// The server to ask first: the one that acted as the leader last, or that another server has
    /// named as the leader since. `None` after that server turned out not to lead.
    leader: Option<usize>,
    /// The server that acted as the leader last. Unlike `leader`, it stays when the server stops
    /// leading, so that leader changes can be counted.
    answered_last: Option<usize>,
    /// Where a new call starts while no leader is known: after the last server that failed. With a
    /// fixed start, every call would first wait for the same silent server.
    turn: usize,
    /// The same among the servers that are gone. A call may have time for only one of them.
    gone_turn: usize,
    leader_changes: u64,
    /// The member that got the last read, if reads are spread.
    reader: Option<usize>,
    /// The members that get no such reads, each until a time.
    failed_readers: BTreeMap<usize, Duration>,
    /// The source of the jitter in pauses.
    random: ChaCha8Rng,
    /// The scripts and expensive reads that these servers have survived.
    pub(in crate::client) known_good: KnownGood,
    /// How long the attempts took that brought a reply.
    pub(crate) latency: Latency,
}

impl Routes {
    /// Creates the routes of a client to these servers, host:port each; an address that is listed
    /// twice counts once. `seed` is for the jitter of pauses.
    ///
    /// # Errors
    /// [`Error::Servers`] if the list is empty or longer than [`MAX_SERVERS`], or if an entry has
    /// no port.
    pub fn new<I, S>(servers: I, seed: u64) -> Result<Self, Error>
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        let mut addresses: Vec<String> = Vec::new();
        for server in servers {
            let server: String = server.into();
            check(&server)?;
            if !addresses.contains(&server) {
                addresses.push(server);
            }
            if addresses.len() > MAX_SERVERS {
                return Err(Error::Servers(format!(
                    "the list names more than {MAX_SERVERS} servers: name some of one cluster"
                )));
            }
        }

        if addresses.is_empty() {
            return Err(Error::Servers(
                "no server is named: name at least one, as host:port".into(),
            ));
        }

        Ok(Routes {
            named: addresses.len(),
            gone: vec![0; addresses.len()],
            newest: (0, 0),
            offered: BTreeMap::new(),
            served: 0,
            foreign: 0,
            servers: addresses,
            leader: None,
            answered_last: None,
            turn: 0,
            gone_turn: 0,
            leader_changes: 0,
            reader: None,
            failed_readers: BTreeMap::new(),
            random: ChaCha8Rng::seed_from_u64(seed),
            known_good: KnownGood::default(),
            latency: Latency::default(),
        })
    }

    /// All known addresses; a server's index is its place here.
    pub fn servers(&self) -> &[String] {
        &self.servers
    }

    /// The address of the server with this index.
    pub fn address(&self, server: usize) -> &str {
        &self.servers[server]
    }

    /// The error for a request that this server would refuse again.
    pub(super) fn rejection(&self, server: usize, reason: String) -> Error {
        Error::No { server: self.address(server).to_string(), reason }
    }

    /// The server that is believed to lead.
    pub fn leader(&self) -> Option<usize> {
        self.leader
    }

    /// How often a different server answered as the leader.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    pub(crate) fn index_of(&self, address: &str) -> Option<usize> {
        self.servers.iter().position(|server| server == address)
    }

    /// Returns the index of an address that a server has named. A new address is added; `None` if
    /// there is no room for it, or if it is not of the form host:port.
    pub fn learn(&mut self, address: &str) -> Option<usize> {
        if let Some(known) = self.index_of(address) {
            return Some(known);
        }
        check(address).ok()?;

        if self.servers.len() < MAX_SERVERS {
            self.servers.push(address.to_string());
            self.gone.push(0);
            return Some(self.servers.len() - 1);
        }

        let place = self.gone_longest()?;
        self.servers[place] = address.to_string();
        self.gone[place] = 0;
        self.foreign &= !(1 << place);
        Some(place)
    }

    /// Takes in an answer and its member list. `server` is `None` for an unknown address.
    ///
    /// # Errors
    /// [`ClusterIdMismatch`] if the answer is from another cluster, and must not be used.
    pub(crate) fn heard(
        &mut self,
        server: Option<usize>,
        Answered { answer, members }: &Answered,
    ) -> Result<(), ClusterIdMismatch> {
        if self.newest.0 == 0 {
            let list = members.as_deref();
            return server.map_or(Ok(()), |server| self.heard_unbound(server, answer, list));
        }

        let bit = server.map_or(0, |server| 1 << server);
        let Some(list) = members else {
            // The node may have been emptied to join this cluster, and have no list to send yet.
            let is_usable = self.foreign & bit == 0 || !is_result(answer);
            return if is_usable { Ok(()) } else { Err(ClusterIdMismatch) };
        };

        // Only a diagnosis asks an unknown address, which may be that of a copy's original.
        if server.is_none() && list.lineage == self.newest.1 {
            return Ok(());
        }

        self.foreign &= !bit;
        self.learned(list).or_else(|mismatch| {
            self.foreign |= bit;
            // A node without a leader does not show that the client's cluster was replaced.
            let is_abandoned = matches!(answer, Answer::NotLeader(it) if it.leader.is_none());
            if is_abandoned { Ok(()) } else { Err(mismatch) }
        })
    }

    /// Binds the client once one server has both served it and sent its list.
    fn heard_unbound(
        &mut self,
        server: usize,
        answer: &Answer,
        list: Option<&MemberList>,
    ) -> Result<(), ClusterIdMismatch> {
        self.offered.extend(list.map(|list| (server, list.clone())));
        if !self.may_bind_to(server) {
            return if is_result(answer) { Err(ClusterIdMismatch) } else { Ok(()) };
        }
        for (_, address) in list.iter().flat_map(|list| &list.members) {
            self.learn(address);
        }

        // A node's own forwarder may never get a list, and must not decode each reply twice.
        if self.served & (1 << server) == 0 && shows_service(answer) {
            self.served |= 1 << server;
        }
        if self.served & (1 << server) != 0
            && let Some(own) = self.offered.remove(&server)
        {
            for (server, list) in [(server, own)].into_iter().chain(take(&mut self.offered)) {
                self.foreign |= u64::from(self.learned(&list).is_err()) << server;
            }
        }
        Ok(())
    }

    /// False if the server's lineage differs from those of the servers that the user has named. An
    /// old list may have an address that an unrelated cluster uses now.
    fn may_bind_to(&self, server: usize) -> bool {
        let mut named = self.offered.range(..self.named).map(|(_, list)| list.lineage).peekable();
        let own = self.offered.get(&server).filter(|_| named.peek().is_some());
        own.is_none_or(|own| named.any(|lineage| lineage == own.lineage))
    }

    /// Adopts a member list, unless it is stale: responses can be reordered. The first one binds.
    ///
    /// # Errors
    /// [`ClusterIdMismatch`] if the list belongs to another cluster. Nothing is changed then.
    pub(super) fn learned(&mut self, list: &MemberList) -> Result<(), ClusterIdMismatch> {
        let (index, lineage) = self.newest;
        if index > 0 && list.lineage != lineage {
            return Err(ClusterIdMismatch);
        }
        if list.index <= index {
            return Ok(());
        }

        self.newest = (list.index, list.lineage);
        let is_listed = |server: &String| list.members.iter().any(|(_, at)| at == server);
        for (server, gone) in self.servers.iter().zip(&mut self.gone) {
            *gone = match (is_listed(server), *gone) {
                (true, _) => 0,
                (false, 0) => list.index,
                (false, since) => since,
            };
        }

        // A configuration has fewer members than a client may know servers, and all others are gone
        // now. So there is room for each member.
        for (_, address) in &list.members {
            self.learn(address);
        }
        Ok(())
    }

    /// The index of the client's member list, which each request carries; 0 without one. Also 0
    /// while a server is foreign: after joining this cluster, it must send its list to be accepted.
    pub fn known(&self) -> Index {
        if self.foreign == 0 { self.newest.0 } else { 0 }
    }

    /// Whether the newest member list does not have this server's address.
    pub fn is_gone(&self, server: usize) -> bool {
        self.gone[server] > 0
    }

    /// All servers once, from the index `first` on, wrapping around.
    pub(super) fn in_turn(&self, first: usize) -> impl Iterator<Item = usize> + Clone + use<> {
        let count = self.servers.len();
        (first..first + count).map(move |place| place % count)
    }

    /// The first member at or after this index, wrapping around; that server if all are gone.
    pub(crate) fn member_from(&self, place: usize) -> usize {
        let member = self.in_turn(place).find(|server| !self.is_gone(*server));
        member.unwrap_or(place % self.servers.len())
    }

    /// The server that has been gone longest, without the one that is believed to lead.
    fn gone_longest(&self) -> Option<usize> {
        let gone = self.gone.iter().enumerate();
        gone.filter(|(server, since)| **since > 0 && self.leader != Some(*server))
            .min_by_key(|(_, since)| **since)
            .map(|(server, _)| server)
    }

    /// Records that this server answered as the leader.
    pub(crate) fn record_leader(&mut self, server: usize) {
        if self.answered_last.replace(server).is_some_and(|last| last != server) {
            self.leader_changes += 1;
        }
        self.leader = Some(server);
    }

    /// Sends later calls to the leader that a member has reported. Otherwise each new call would
    /// first wait for the old, silent leader.
    pub(crate) fn set_leader(&mut self, server: usize) {
        self.leader = Some(server);
    }

    /// The next member in turn to answer a read, unless all have failed to do so recently.
    pub(crate) fn next_reader(&mut self, now: Duration) -> Option<usize> {
        self.failed_readers.retain(|_, until| *until > now);
        let count = self.servers.len();
        let first = self.reader.unwrap_or_else(|| self.random_below(count as u64) as usize);
        let mut in_turn = self.in_turn(first + 1);
        self.reader = in_turn
            .find(|server| !self.is_gone(*server) && !self.failed_readers.contains_key(server));
        self.reader
    }

    pub(crate) fn reader_failed(&mut self, now: Duration, server: usize) {
        self.failed_readers.insert(server, now + READER_PAUSE);
    }

    /// Records that this server did not act as the leader. `hint` is the server that it names as
    /// the leader, if any.
    ///
    /// The hint is used only if this server or none was believed to lead. If another server than
    /// this one is believed to lead, another call has found that server, perhaps after this answer
    /// was sent, and an old answer must not replace newer knowledge.
    pub(crate) fn record_non_leader(&mut self, server: usize, hint: Option<usize>) {
        self.turn = server + 1;
        if self.is_gone(server) {
            self.gone_turn = server + 1;
        }
        if self.leader.is_none_or(|leader| leader == server) {
            self.leader = hint.filter(|hint| *hint != server);
        }
    }

    /// Where to start while no leader is known, modulo the number of servers.
    pub(crate) fn turn(&self) -> usize {
        self.turn
    }

    /// The servers that are gone, in the order in which to try them.
    pub(crate) fn gone_in_turn(&self) -> impl Iterator<Item = usize> {
        self.in_turn(self.gone_turn).filter(|server| self.is_gone(*server))
    }

    /// A random number in `0..bound`; zero if `bound` is zero.
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        // The remainder makes low numbers slightly more frequent, which does not matter for jitter.
        self.random.next_u64().checked_rem(bound).unwrap_or(0)
    }
}

/// A member list belongs to another cluster of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterIdMismatch;

/// Whether the answer comes from a cluster that has a leader, and gives the caller its state.
fn shows_service(answer: &Answer) -> bool {
    match answer {
        Answer::Reply(bytes) => !matches!(Reply::decode_shared(bytes), Ok(Reply::NotYet)),
        Answer::Transferring | Answer::Changed { .. } => true,
        Answer::Status(status) => status.role == RoleName::Leader,
        Answer::Members(report) => report.leader == Some(report.id),
        _ => false,
    }
}

/// Whether the caller would use the answer, instead of trying again.
fn is_result(answer: &Answer) -> bool {
    !matches!(answer, Answer::NotLeader(_) | Answer::Busy | Answer::Denied(_) | Answer::Unknown(_))
}

/// Refuses an address that is not of the form host:port.
fn check(address: &str) -> Result<(), Error> {
    match address.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) =>
        {
            Ok(())
        }
        _ => Err(Error::Servers(format!(
            "{address:?} is not a server address: write host:port, such as 127.0.0.1:7001"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_server_list_is_refused_with_advice() {
        for list in [&[][..], &["localhost"], &["a:1", ":7001"], &["a:0"], &["a:70000"]] {
            let error = Routes::new(list.iter().copied(), 0).unwrap_err();
            assert!(error.to_string().contains("host:port"), "{list:?}: {error}");
        }
        let many = (0..=MAX_SERVERS).map(|i| format!("host{i}:1"));
        assert!(Routes::new(many, 0).is_err());
    }

    #[test]
    fn a_server_named_twice_is_asked_once() {
        let routes = Routes::new(["a:1", "b:1", "a:1"], 0).unwrap();
        assert_eq!(routes.servers(), ["a:1", "b:1"]);
    }

    #[test]
    fn the_number_of_learned_servers_is_bounded() {
        let mut routes = Routes::new(["a:1"], 0).unwrap();
        for i in 0..200 {
            routes.learn(&format!("host{i}:1"));
        }
        assert_eq!(routes.servers().len(), MAX_SERVERS);
        assert_eq!(routes.learn("a:1"), Some(0));
    }

    fn list(index: Index, members: &[&str]) -> MemberList {
        let members = members.iter().zip(1..).map(|(at, id)| (id, at.to_string()));
        MemberList { index, lineage: 77, members: members.collect() }
    }

    /// The addresses that are not gone.
    fn present(routes: &Routes) -> Vec<&str> {
        let all = (0..routes.servers().len()).filter(|server| !routes.is_gone(*server));
        all.map(|server| routes.address(server)).collect()
    }

    #[test]
    fn a_newer_list_adds_members_and_marks_the_others_as_removed() {
        let mut routes = Routes::new(["a:1", "b:1"], 0).unwrap();
        assert_eq!(routes.known(), 0);
        routes.learned(&list(5, &["b:1", "c:1"])).unwrap();
        assert_eq!(routes.known(), 5);
        assert_eq!(routes.servers(), ["a:1", "b:1", "c:1"]);
        assert_eq!(present(&routes), ["b:1", "c:1"]);
        routes.learned(&list(9, &["a:1"])).unwrap();
        assert_eq!(present(&routes), ["a:1"]);
    }

    #[test]
    fn an_outdated_member_list_is_ignored() {
        let mut routes = Routes::new(["a:1"], 0).unwrap();
        routes.learned(&list(9, &["b:1"])).unwrap();
        for index in [9, 8] {
            routes.learned(&list(index, &["a:1", "c:1"])).unwrap();
            assert_eq!((routes.known(), present(&routes)), (9, vec!["b:1"]));
        }
    }

    #[test]
    fn a_list_of_another_lineage_is_refused_whatever_its_index() {
        let mut routes = Routes::new(["a:1"], 0).unwrap();
        routes.learned(&list(9, &["a:1"])).unwrap();
        for index in [8, 9, 10] {
            let other = MemberList { lineage: 78, ..list(index, &["x:1"]) };
            assert_eq!(routes.learned(&other), Err(ClusterIdMismatch));
        }
        assert_eq!((routes.known(), present(&routes)), (9, vec!["a:1"]));
    }

    #[test]
    fn after_a_hundred_replacements_the_oldest_servers_are_forgotten() {
        let mut routes = Routes::new(["n1:1", "n2:1", "n3:1"], 0).unwrap();
        for new in 4..104_u64 {
            let members = [new - 2, new - 1, new].map(|id| format!("n{id}:1"));
            let members = members.each_ref().map(String::as_str);
            routes.learned(&list(new, &members)).unwrap();
            let mut found = present(&routes);
            found.sort_unstable();
            let mut expected = members.to_vec();
            expected.sort_unstable();
            assert_eq!(found, expected);
        }
        assert_eq!(routes.servers().len(), MAX_SERVERS);
        let all = routes.servers().iter();
        let mut ids: Vec<u64> = all.map(|at| at[1..at.len() - 2].parse().unwrap()).collect();
        ids.sort_unstable();
        assert_eq!(ids, (40..104).collect::<Vec<_>>());
    }

    #[test]
    fn the_presumed_leader_keeps_its_index_after_it_leaves_the_member_list() {
        let mut routes = Routes::new(["proxy:1"], 0).unwrap();
        routes.record_leader(0);
        for i in 1..100 {
            routes.learned(&list(i, &[&format!("n{i}:1")])).unwrap();
        }
        assert_eq!(routes.address(0), "proxy:1");
        assert_eq!(routes.leader(), Some(0));
    }

    #[test]
    fn a_late_refusal_does_not_overwrite_a_newer_leader_hint() {
        let mut routes = Routes::new(["a:1", "b:1", "c:1"], 0).unwrap();
        routes.record_leader(1);
        routes.record_non_leader(0, Some(2));
        assert_eq!(routes.leader(), Some(1));
        routes.record_non_leader(1, Some(2));
        assert_eq!(routes.leader(), Some(2));
        routes.record_non_leader(2, None);
        assert_eq!(routes.leader(), None);
    }
}
