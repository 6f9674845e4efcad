//! Forks and checkpoints.

use super::*;

use crate::kv::{
    Comparison, Condition, Failure, Life, Outcome, Step, Test, Transacted, Versioned, Watch,
};
use crate::machine::Events as _;

const NOW_MS: u64 = 1_800_000_000_000;

impl Replica {
    fn at_version_3() -> Self {
        let mut replica = Self::new(Limits::default());
        replica.apply(&Command::Raise { cluster_version: 3 });
        replica
    }

    pub(super) fn apply_encoded(&mut self, command: &Bytes) -> Reply {
        self.at.index += 1;
        assert_eq!(self.kv.gate()(command), Ok(()));
        self.kv.apply(self.at, command)
    }

    pub(super) fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Kv::write_snapshot(&self.kv.snapshot(), &mut bytes).unwrap();
        bytes
    }

    pub(super) fn reloaded(&self) -> Self {
        let kv = self.kv.restore(&mut &self.encoded()[..]).unwrap();
        assert_eq!(kv.digest(), self.kv.digest());
        Self { kv, at: self.at }
    }

    /// A new cluster from a backup of this one.
    pub(super) fn forked(&self, unix_ms: u64) -> Self {
        let mut new = self.reloaded();
        let fork = new.kv.fork(self.at.index, unix_ms).unwrap();
        assert_eq!(new.apply_encoded(&fork), Reply::Done);
        assert_eq!(new.reloaded().kv.fork(self.at.index, unix_ms), None);
        new
    }

    pub(super) fn take_steps(&mut self, then: Vec<Step>) -> Reply {
        let session = self.open();
        let transaction = Transaction { then, ..Transaction::default() };
        self.apply(&numbered(session, 1, 1, Op::Transact(transaction)))
    }

    fn read_only(&self, conditions: Vec<Condition>, then: Vec<Step>) -> Transacted {
        let query = Query::Transact(Transaction { conditions, then, ..Transaction::default() });
        match self.kv.query(self.at.time_ms, &query.to_bytes()) {
            Reply::Transacted(read) => read,
            other => panic!("{other:?}"),
        }
    }

    fn matches(&self, test: Test) -> bool {
        let (key, is) = ("k".into(), Comparison::Equal);
        self.read_only(vec![Condition { key, is, test }], vec![]).held
    }

    fn metadata(&self) -> Versioned {
        match self.read_only(vec![], vec![Step::Get { key: "k".into() }]).outcomes.pop() {
            Some(Outcome::Found(Some(found))) => found,
            other => panic!("{other:?}"),
        }
    }
}

fn put(life: Life) -> Step {
    let (key, value) = ("k".into(), "v".into());
    Step::Put { key, value, life }
}

#[test]
fn revisions_rise_with_each_restore_of_one_backup_and_stay_exact_in_json() {
    let backup = Replica::at_version_3();
    let mut first = backup.forked(NOW_MS);
    first.at.index += 500_000;
    let last = first.open();
    let second = backup.forked(NOW_MS + 1000);
    assert!(second.kv.revision() > last, "a revision is used again");
    assert_eq!(second.kv.last(), second.at);
    // A clock far ahead, then clocks that are behind the revisions.
    let mut cluster = backup.forked(u64::MAX);
    assert!(cluster.forked(NOW_MS).kv.revision() < cluster.forked(NOW_MS + 1).kv.revision());
    for _ in 0..1000 {
        let before = cluster.kv.revision();
        cluster = cluster.forked(NOW_MS);
        assert!(cluster.kv.revision() > before + 1_000_000_000);
    }
    assert!(cluster.kv.revision() < 1 << 53);
}

#[test]
fn no_session_survives_a_fork() {
    let mut old = Replica::at_version_3();
    let kept = old.open();
    let mut new = old.forked(NOW_MS);
    let lost = [old.open(), old.open()];
    new.open();
    for session in [kept, lost[0], lost[1]] {
        let reply = new.apply(&numbered(session, 1, 1, append("x")));
        assert_eq!(reply, Reply::NoSession(session), "an old session is served");
    }
}

#[test]
fn no_revision_condition_from_before_a_fork_matches() {
    let mut old = Replica::at_version_3();
    old.take_steps(vec![put(Life::For(5000))]);
    let (before, new) = (old.metadata(), old.forked(NOW_MS));
    for test in [Test::Modified(before.modified), Test::Created(before.created)] {
        assert!(old.matches(test.clone()));
        assert!(!new.matches(test), "an old revision matches");
    }
    let after = new.metadata();
    assert!(
        new.matches(Test::Modified(after.modified)) && new.matches(Test::Created(after.created))
    );
    assert_eq!((after.value, after.version, after.expiry), (before.value, 1, before.expiry));
}

#[test]
fn a_lock_from_before_a_fork_excludes_others_for_one_ttl_and_grants_nothing() {
    let mut old = Replica::at_version_3();
    old.take_steps(vec![Step::Grant { ttl_ms: 1000 }, put(Life::Granted)]);
    let lease = old.kv.revision();
    old.at.time_ms = 900;
    let mut new = old.forked(NOW_MS);
    assert_eq!(new.metadata().created, lease, "the queue loses its order");
    assert!(!new.matches(Test::Created(lease)), "an old lock guards a write");
    for step in [Step::Renew { lease }, put(Life::Lease(lease))] {
        let refused = Reply::Failed { step: 1, failure: Failure::NoLease(lease) };
        assert_eq!(new.take_steps(vec![step]), refused, "an old lease is usable");
    }
    for life in [Life::AsBefore, Life::UntilDeleted] {
        let (mut running, mut restarted) = (old.forked(NOW_MS), old.forked(NOW_MS).reloaded());
        running.take_steps(vec![put(life)]);
        restarted.take_steps(vec![put(life)]);
        assert_eq!(running.encoded(), restarted.reloaded().encoded());
    }
    for (time_ms, is_held) in [(1900, true), (1901, false)] {
        new.at.time_ms = time_ms;
        new.apply(&Command::Expire);
        assert_eq!(new.read("k").is_some(), is_held, "the lock does not last one TTL");
    }
}

#[test]
fn a_watch_from_before_a_fork_ends_and_a_later_one_sees_changes() {
    let mut new = Replica::at_version_3().forked(NOW_MS);
    let (fork, looked) = (new.kv.revision(), new.at.index);
    new.take_steps(vec![put(Life::UntilDeleted)]);
    let events = new.kv.events();
    let answer =
        |from, looked| events.answer(&(Principal::Anonymous, Watch::key("k", from)), looked);
    for (from, looked) in [(2, None), (50, None), (2, Some(1))] {
        let forgotten = Some(Reply::Forgotten(fork + 1));
        assert_eq!(answer(from, looked), forgotten, "an old watch goes on");
    }
    assert!(matches!(answer(fork + 1, Some(looked)), Some(Reply::Changes(_))));
    assert_eq!(answer(fork + 1, Some(new.at.index)), None);
    let mut names = Vec::new();
    assert!(events.since(looked, &mut |name| names.push(name.to_vec())));
    assert_eq!(names, [b"k"]);
}

#[test]
fn clients_can_neither_fork_nor_raise_the_cluster_version_early() {
    let fork = Maintenance::Fork { unix_ms: NOW_MS }.to_bytes();
    for by in [Principal::Anonymous, Principal::User(1), Principal::NodeFor(1)] {
        let reply = Replica::at_version_3().apply_encoded(&by.with_header(&fork));
        assert!(matches!(reply, Reply::Denied(_)), "{reply:?}");
        for command in [&fork, &Command::Raise { cluster_version: 3 }.to_bytes()] {
            assert_eq!(Kv::level_of(&by.with_header(command)), 3);
        }
    }
}

#[test]
fn a_checkpoint_is_due_once_per_interval_and_captures_the_state_at_its_index() {
    let mut replica = Replica::at_version_3();
    let (due_ms, command) = replica.kv.due().unwrap();
    replica.at.time_ms = due_ms;
    replica.apply_encoded(&command);
    let expected = replica.encoded();
    replica.take_steps(vec![put(Life::UntilDeleted)]);
    let (index, state) = replica.kv.take_checkpoint().unwrap();
    let mut found = Vec::new();
    Kv::write_snapshot(&state, &mut found).unwrap();
    assert_eq!((index, found), (2, expected));
    assert!(replica.kv.take_checkpoint().is_none());
    assert_eq!(replica.reloaded().kv.due(), Some((1_200_000, command)));
    assert_eq!(replica.kv.with_verify_interval(None).due(), None);
}
