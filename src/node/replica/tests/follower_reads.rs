//! When a follower answers a read, and when it sends the client to the leader.

use super::*;
use crate::machine::Resources;
use crate::users::Principal;

struct Follower(Replica<&'static str>);

const FIRST: EntryId = EntryId { term: 1, index: 1 };

impl Follower {
    /// It has applied the first entry of node 2.
    fn new(allows_follower_reads: bool) -> Self {
        let config = Config::new(1, Configuration::of_voters([1, 2, 3]), 1);
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let mut follower = Self(Replica::new(raft, 2, None));
        follower
            .0
            .note_resources(Some(Resources { allows_follower_reads, ..Resources::default() }));
        follower.0.step(append(EntryId::ZERO));
        follower.answered();
        follower
    }

    /// Begins a read, and returns the round of its request for a read index.
    fn read(&mut self) -> u64 {
        let _earlier = self.0.output(ReadyFilter::MESSAGES);
        self.0.query_anywhere(Bytes::new(), 1000, "read");
        match &self.0.output(ReadyFilter::MESSAGES).messages[..] {
            [Envelope { message: Message::HeartbeatReply { round, .. }, .. }] => *round,
            other => panic!("{other:?}"),
        }
    }

    fn refuses_a_read(&mut self) -> bool {
        self.0.query_anywhere(Bytes::new(), 1000, "new");
        self.ended() == [("new", self.0.not_leader())]
    }

    fn hear(&mut self, term: Term, round: u64, read_index: Index) {
        let message =
            Message::Heartbeat { commit: 1, matched_by_all: read_index, round, time_ms: 9000 };
        self.0.step(Envelope { term, message, ..append(FIRST) });
    }

    /// Applies what is committed, and returns the number of reads that are answered then.
    fn answered(&mut self) -> usize {
        write(&mut self.0);
        let ready = self.0.output(ReadyFilter::work(ApplyBudget::EVERYTHING));
        ready.work.reads.into_waiters().count()
    }

    fn ended(&mut self) -> Vec<(&'static str, End)> {
        self.0.output(ReadyFilter::NOTHING).ended
    }
}

#[test]
fn a_follower_answers_once_it_has_applied_the_read_index_and_with_the_leaders_time() {
    let mut follower = Follower::new(true);
    let round = follower.read();
    assert_eq!(follower.answered(), 0);
    follower.hear(1, round, 2);
    assert_eq!(follower.answered(), 0, "a stale read");
    follower.0.step(append(FIRST));
    assert_eq!((follower.answered(), follower.0.raft.read_time_ms()), (1, 9000));
}

#[test]
fn a_read_index_commits_only_an_entry_of_the_leaders_term() {
    for (term, commit) in [(1, 2), (2, 1)] {
        let (mut follower, mut uncommitted) = (Follower::new(true), append(FIRST));
        if let Message::Append { commit, .. } = &mut uncommitted.message {
            *commit = 1;
        }
        follower.0.step(uncommitted);
        follower.hear(term, 1, 0);
        follower.answered();
        let round = follower.read();
        follower.hear(term, round, 2);
        assert_eq!(follower.0.raft.commit(), commit, "a former leader's entry is committed");
    }
}

#[test]
fn a_read_without_its_index_fails_when_the_term_ends() {
    let mut follower = Follower::new(true);
    follower.read();
    follower.hear(2, 1, 0);
    let ended = follower.0.output(ReadyFilter::MESSAGES).ended;
    assert_eq!(ended, [("read", End::Unknown(UnknownCause::LeadershipLost))]);
}

#[test]
fn a_follower_that_lags_for_over_50_ms_refuses_reads_until_it_has_caught_up() {
    let mut follower = Follower::new(true);
    let round = follower.read();
    follower.hear(1, round, 2);
    for _ in 0..=50 / follower.0.raft.tick_ms() {
        assert_eq!(follower.ended(), []);
        follower.0.tick();
    }
    assert_eq!(follower.ended(), [("read", follower.0.not_leader())]);
    assert!(follower.refuses_a_read());
    follower.0.step(append(FIRST));
    follower.answered();
    assert!(!follower.refuses_a_read());
}

#[test]
fn a_follower_takes_no_read_if_it_is_not_allowed_to_is_full_or_has_stopped() {
    assert!(Follower::new(false).refuses_a_read());
    let mut full = Follower::new(true);
    assert_eq!([(); 3].map(|()| full.refuses_a_read()), [false, false, true]);
    let mut stopped = Follower::new(true);
    stopped.0.abandon();
    stopped.0.query_anywhere(Bytes::new(), 1000, "read");
    assert_eq!(stopped.ended(), [("read", End::Unknown(UnknownCause::ShuttingDown))]);
}

#[test]
fn the_leader_counts_a_followers_readers_as_active_once_the_cluster_version_allows_it() {
    let of = |user| Principal::NodeFor(user).with_header(&Bytes::new());
    for (has_version_11_messages, readers, is_shared) in
        [(true, &[7][..], false), (true, &[8], true), (true, &[7, 8], true), (false, &[8], false)]
    {
        let Follower(mut follower) = Follower::new(true);
        let allows_follower_reads = true;
        let resources =
            Resources { allows_follower_reads, has_version_11_messages, ..Resources::default() };
        follower.note_resources(Some(resources));
        readers.iter().for_each(|user| follower.query_anywhere(of(*user), 1000, "read"));

        let mut leader = leader();
        leader.submit_or_hold(of(7), 1000, "write");
        let mut messages = follower.output(ReadyFilter::MESSAGES).messages;
        messages.retain(|message| !leader.take_turn_report(message));
        assert_eq!(leader.turns.is_shared(), is_shared, "{readers:?}");
        assert_eq!(messages.len(), 1, "the request for a read index stays");
    }
}

#[test]
fn a_follower_limits_batches_for_as_long_as_the_leader_repeats_its_limit() {
    let mut leader = leader();
    leader
        .note_resources(Some(Resources { has_version_11_messages: true, ..Resources::default() }));
    let Follower(mut follower) = Follower::new(true);
    for (user, is_limited) in [(7, false), (8, true)] {
        leader.turns.note_active(Some(user));
        let message = Message::Heartbeat { commit: 1, matched_by_all: 0, round: 0, time_ms: 0 };
        let mut messages = vec![Envelope { message, ..append(FIRST) }];
        leader.add_turn_reports(&mut messages);
        messages.into_iter().for_each(|message| follower.step(message));
        assert_eq!(follower.batch_limit(), leader.batch_limit());
        assert_eq!(follower.batch_limit().is_some(), is_limited);
    }
    follower.clock_shows(Duration::from_secs(1));
    assert_eq!(follower.batch_limit(), None);
}

#[test]
fn a_listener_asks_for_commits_once_in_a_while_and_only_from_cluster_version_11() {
    for has_version_11_messages in [false, true] {
        let Follower(mut follower) = Follower::new(true);
        follower
            .note_resources(Some(Resources { has_version_11_messages, ..Resources::default() }));
        let _earlier = follower.output(ReadyFilter::MESSAGES);
        let requests = [(); 2].map(|()| {
            follower.listen_for_commits();
            follower.output(ReadyFilter::MESSAGES).messages.len()
        });
        assert_eq!(requests, [usize::from(has_version_11_messages), 0]);
    }
}
