//! Joins an existing cluster with a new data directory.
//!
//! The `join` thread asks the leader for a membership change, as an operator would, until the node
//! is in a committed configuration. The request is idempotent. The leader then sends the log, and
//! promotes the node once it has caught up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::rejoin_check::others_of;
use super::routes::Routes;
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::config::Config;
use crate::node::peers::handshake_rules::Exclusion;
use crate::node::shared::Shared;
use crate::raft::{DirectoryId, LoggedConfiguration, NodeId, Raft};
use crate::wire::client::{Answer, Ask};
use crate::wire::members::JoinRequest;

/// Longer than the leader's probe takes.
const TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The limit on remembered addresses, and on remembered reasons.
const MAX_REMEMBERED: usize = 32;

pub(crate) struct Joiner {
    request: JoinRequest,
    config: Config,
    /// If false, the node may be a founder, and asks only once a peer says that the cluster exists.
    at_once: bool,
    addresses: Addresses,
    /// The backoff between rounds.
    pause: Duration,
    /// The refusals so far. Each is logged once.
    reasons: BTreeSet<String>,
}

/// The configured addresses, and the leaders that they have named.
struct Addresses {
    all: Vec<String>,
    /// Those still to ask in this round, in reverse order.
    left: Vec<String>,
}

/// What follows from an answer.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// The change is in the leader's log.
    Accepted,
    /// Ask the next node. If no node accepts the request, the round logs this node's reason.
    Other(Option<String>),
    /// No other node will answer otherwise in this round.
    Later(Option<String>),
}

impl Addresses {
    fn of(all: Vec<String>) -> Self {
        Self { all, left: Vec::new() }
    }

    fn begin_round(&mut self) {
        self.left = self.all.iter().rev().cloned().collect();
    }

    /// Asks the leader next, and first in later rounds; but once a round, so that rounds end.
    fn prefer_leader(&mut self, address: String, asked: &BTreeSet<String>) {
        self.all.retain(|known| *known != address);
        self.all.insert(0, address.clone());
        self.all.truncate(MAX_REMEMBERED);
        self.left.retain(|known| *known != address);
        if !asked.contains(&address) {
            self.left.push(address);
        }
    }
}

impl Joiner {
    /// For a directory without a logged configuration; `None` if the node waits for an operator.
    pub fn of(config: &Config, dir: DirectoryId) -> Option<Self> {
        let address = config.advertised_address(None)?;
        // Without `--join`, an empty directory may belong to a founder of a new cluster. The node
        // therefore asks to rejoin only after a peer reports that the cluster already exists.
        let at_once = !config.join.is_empty();
        let others = config.dialled_members().into_iter();
        let addresses: Vec<String> = if at_once {
            config.join.clone()
        } else {
            others.map(|(_, address)| address).collect()
        };

        let request =
            JoinRequest { id: config.id, dir, address, role: config.joins_as, only_back: !at_once };
        Self::new(config, request, at_once, addresses)
    }

    /// For a directory that replaces a damaged one, or has an unfinished join; `None` if the node
    /// waits for an operator. An id that `was_member` asks to be replaced, never to be added.
    pub fn rejoining(
        config: &Config,
        routes: &Routes,
        dir: DirectoryId,
        members: &LoggedConfiguration,
        was_member: bool,
    ) -> Option<Self> {
        let own = members.configuration.contact(config.id);
        let own = own.map(|member| member.address.clone());
        let own = own.filter(|address| !address.is_empty());
        // With `--join` the configured address counts: the logged one may be the old directory's.
        let configured = config.advertised_address(None).filter(|_| !config.join.is_empty());
        let configured = routes.changed().map(String::from).or(configured);

        let addresses = others_of(config, routes, members);
        let request = JoinRequest {
            id: config.id,
            dir,
            address: configured.or_else(|| config.advertised_address(own))?,
            role: config.joins_as,
            only_back: was_member || config.join.is_empty(),
        };
        Self::new(config, request, true, addresses.into_iter().collect())
    }

    /// `None` if the node may not ask, or knows nobody to ask.
    fn new(
        config: &Config,
        request: JoinRequest,
        at_once: bool,
        addresses: Vec<String>,
    ) -> Option<Self> {
        (config.rejoins && !addresses.is_empty()).then(|| Self {
            request,
            config: config.clone(),
            at_once,
            addresses: Addresses::of(addresses),
            pause: FIRST_PAUSE,
            reasons: BTreeSet::new(),
        })
    }

    /// Asks until the node is a member or stops.
    pub fn run<S: StateMachine>(mut self, shared: &Shared<S>) -> Result<(), NodeError> {
        if !self.at_once {
            // A joining node must not witness founders, even after a crash.
            let must_join = || shared.membership.must_join();
            shared.wait_until(Duration::MAX, |replica| must_join() || is_member(replica.raft()));
            if !must_join() {
                return Ok(());
            }
            log::info!(
                "the cluster exists and has node {} with another data directory: this node asks to \
                 take its place",
                self.request.id
            );
        }

        if !shared.with_raft(is_member) {
            shared.files.record_join_request();
        }

        let request = Ask::Join(self.request.clone());
        let ask = |address: &str| shared.transport().ask(address, &request, TIMEOUT);
        while !shared.is_stopping() && !shared.with_raft(is_member) {
            self.round(ask, || shared.is_stopping());
            if shared.wait_until(self.pause, |replica| is_member(replica.raft())) {
                break;
            }
            self.back_off();
        }
        Ok(())
    }

    fn back_off(&mut self) {
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
    }

    /// Sends the join request to each known node, until one accepts it or gives a final refusal.
    /// The round logs its refusals only at its end, so that a successful join causes no warning.
    fn round(
        &mut self,
        ask: impl Fn(&str) -> Result<Answer, String>,
        is_stopping: impl Fn() -> bool,
    ) {
        let mut asked = BTreeSet::new();
        let mut refusals = Vec::new();
        self.addresses.begin_round();
        while let Some(address) = self.addresses.left.pop() {
            if is_stopping() {
                return;
            }

            let answer = ask(&address);
            asked.insert(address.clone());
            match self.next(&address, answer, &asked) {
                Next::Accepted => return,
                Next::Other(reason) => refusals.push(reason),
                Next::Later(reason) => {
                    refusals.push(reason);
                    break;
                }
            }
        }

        for reason in refusals {
            self.log_refusal(reason);
        }
    }

    fn next(
        &mut self,
        address: &str,
        answer: Result<Answer, String>,
        asked: &BTreeSet<String>,
    ) -> Next {
        match answer {
            Ok(Answer::Changed { .. }) => Next::Accepted,
            Ok(Answer::NotLeader(not_leader)) => {
                let Some((id, leader)) = not_leader.leader else {
                    let reason = format!("the node at {address} knows no leader");
                    return Next::Other(Some(reason));
                };
                let leader = self.config.dials(id, &leader);
                self.addresses.prefer_leader(leader, asked);
                Next::Other(None)
            }
            Ok(Answer::Busy) => Next::Later(None),
            Ok(Answer::Invalid(reason)) => Next::Later(Some(reason)),
            Ok(_) => Next::Other(None),
            Err(reason) => Next::Other(Some(reason)),
        }
    }

    /// Logs each distinct reason once, after the backoff has reached its maximum.
    fn log_refusal(&mut self, reason: Option<String>) {
        let Some(reason) = reason.filter(|_| self.pause == LONGEST_PAUSE) else {
            return;
        };

        // Reasons that differ only in numbers are the same.
        let mut kind = reason.clone();
        kind.retain(|letter| !letter.is_ascii_digit());
        if self.reasons.len() < MAX_REMEMBERED && self.reasons.insert(kind) {
            log::warn!("this node has not joined yet: {reason}. Retrying");
        }
    }
}

/// Whether a committed configuration has this node with this directory.
pub(crate) fn is_member(raft: &Raft) -> bool {
    let committed = raft.committed_configuration();
    let configuration = &committed.configuration;
    let mut members = configuration.members().iter();
    committed.index > 0 && members.any(|member| configuration.seats(member, raft.member()))
}

/// Logs how an operator can add a node that does not ask to join.
pub(crate) fn explain_waiting(id: NodeId, address: &str) {
    log::info!(
        "this node is in no cluster and waits for an operator: `kvcli member add {id}={address}` \
         adds it, and `kvcli member replace {id}={address}` replaces a member that lost its data \
         directory"
    );
}

/// The event loop's callback for an [`Exclusion`].
pub(crate) fn on_excluded<S: StateMachine>(
    shared: &Arc<Shared<S>>,
) -> Box<dyn Fn(&Exclusion) + Send> {
    let shared = Arc::downgrade(shared);
    Box::new(move |exclusion| {
        if let Some(shared) = shared.upgrade() {
            estranged(&shared, exclusion);
        }
    })
}

/// Implements [`Shared::estranged`].
pub fn estranged<S: StateMachine>(shared: &Shared<S>, exclusion: &Exclusion) {
    if exclusion.was_member {
        shared.lifecycle.note_removal(exclusion.configuration);
    }
    let Some((dir, address)) = &exclusion.known else {
        return;
    };

    if !exclusion.was_member {
        let is_new = shared.membership.note_outside();
        let own_address = shared.config.advertised_address(None);
        if let (true, false, Some(own)) = (is_new, shared.config.rejoins, own_address) {
            explain_waiting(shared.config.id, &own);
        }
        shared.notify_changed();
    } else if dir.is_some() {
        shared.stop(Some(NodeError::Replaced {
            id: shared.config.id,
            address: address.clone(),
            index: exclusion.configuration,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Timing;
    use crate::raft::{MemberRole, RoleName};
    use crate::wire::client::NotLeader;

    fn joiner(join: &[&str]) -> Joiner {
        let mut config = Config::new(4, [], "in memory");
        config.address = Some("d:1".to_string());
        config.join = join.iter().map(ToString::to_string).collect();
        Joiner::of(&config, 44).expect("it asks")
    }

    fn not_leader(leader: Option<&str>) -> Result<Answer, String> {
        Ok(Answer::NotLeader(NotLeader {
            id: 1,
            role: RoleName::Follower,
            term: 3,
            leader: leader.map(|address| (2, address.to_string())),
        }))
    }

    #[test]
    fn a_leader_hint_is_tried_next_and_first_in_the_following_round() {
        let mut joiner = joiner(&["a:1", "b:1"]);
        joiner.addresses.begin_round();
        assert_eq!(joiner.addresses.left.pop().as_deref(), Some("a:1"));
        let asked = BTreeSet::from(["a:1".to_string()]);
        let next = joiner.next("a:1", not_leader(Some("c:1")), &asked);
        assert_eq!(next, Next::Other(None));
        assert_eq!(joiner.addresses.left, ["b:1", "c:1"]);
        // Two nodes that name each other as leader do not cause a loop.
        joiner.addresses.left.pop();
        let asked = BTreeSet::from(["a:1".to_string(), "c:1".to_string()]);
        joiner.next("c:1", not_leader(Some("a:1")), &asked);
        assert_eq!(joiner.addresses.left, ["b:1"]);
        joiner.addresses.begin_round();
        assert_eq!(joiner.addresses.left, ["b:1", "c:1", "a:1"]);
    }

    #[test]
    fn a_leader_hint_uses_the_reach_override() {
        let mut joiner = joiner(&["a:1"]);
        joiner.config.reach.insert(2, "way:1".to_string());
        let asked = BTreeSet::from(["a:1".to_string()]);
        joiner.next("a:1", not_leader(Some("c:1")), &asked);
        assert_eq!(joiner.addresses.left, ["way:1"]);
    }

    /// The join must wait up to four election timeouts, barring a split vote: two for the election,
    /// and two in which the new leader assumes that the old leader still runs.
    #[test]
    fn a_wiped_leader_rejoins_without_a_warning() {
        let accepted_from = 4 * Timing::default().election;
        let mut joiner = joiner(&["follower:1", "leader:1"]);
        let mut now = Duration::ZERO;
        while now < accepted_from {
            joiner.round(|_| Ok(Answer::Invalid("still alive".into())), || false);
            now += joiner.pause;
            joiner.back_off();
        }
        assert_eq!(joiner.pause, LONGEST_PAUSE, "a refusal in this round would be logged");

        let ask = |address: &str| match address {
            "leader:1" => Ok(Answer::Changed { index: 7, is_new: true }),
            _ => not_leader(None),
        };
        joiner.round(ask, || false);
        assert_eq!(joiner.reasons, BTreeSet::new());
    }

    #[test]
    fn a_failed_round_gives_each_reason_up_to_a_final_refusal() {
        let mut joiner = joiner(&["down:1", "leader:1", "unasked:1"]);
        joiner.pause = LONGEST_PAUSE;
        let ask = |address: &str| match address {
            "down:1" => Err("not reached".into()),
            "leader:1" => Ok(Answer::Invalid("refused".into())),
            _ => panic!("{address} is asked after a final refusal"),
        };
        joiner.round(ask, || false);
        assert_eq!(Vec::from_iter(joiner.reasons), ["not reached", "refused"]);
    }

    #[test]
    fn a_persistent_join_failure_is_recorded_once() {
        let mut joiner = joiner(&["a:1"]);
        let note = |joiner: &mut Joiner, heard: usize| {
            joiner.log_refusal(Some(format!("node 2 was heard {heard} ms ago")));
            joiner.reasons.len()
        };
        assert_eq!(note(&mut joiner, 40), 0);
        joiner.pause = LONGEST_PAUSE;
        assert_eq!([note(&mut joiner, 40), note(&mut joiner, 90)], [1, 1]);
        for number in 0..3 * MAX_REMEMBERED {
            joiner.log_refusal(Some("x".repeat(number)));
        }
        assert_eq!(joiner.reasons.len(), MAX_REMEMBERED);
    }

    #[test]
    fn a_founder_asks_the_other_founders_and_only_once_it_knows_that_the_cluster_exists() {
        let members = [(1, "a:1".to_string()), (2, "b:1".to_string())];
        let mut config = Config::new(1, members, "in memory");
        let joiner = Joiner::of(&config, 11).expect("it may have to ask");
        assert!(!joiner.at_once);
        assert_eq!(joiner.addresses.all, ["b:1"]);
        assert_eq!(joiner.request.address, "a:1");
        config.rejoins = false;
        assert!(Joiner::of(&config, 11).is_none());
        config.rejoins = true;
        config.joins_as = MemberRole::Learner;
        let joiner = Joiner::of(&config, 11).expect("it may have to ask");
        assert_eq!(joiner.request.role, MemberRole::Learner);
    }
}
