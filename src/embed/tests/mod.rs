mod digests;
mod fields;
mod starts;
mod values;
mod versions;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde::Deserialize;

use super::*;
use crate::client::tests::lost_answers::check_lost_answer;
use crate::client::{Clerk, Error, Kind, Options, Ticket};
use crate::kv::{Command, Limits, Reply};
use crate::machine::StateMachine;
use crate::testkit::{Cluster, scaled};

/// Counts each word. The reply is the count, padded to a requested size.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Words(BTreeMap<String, u64>);

impl State for Words {
    const NAME: &str = "words";
    type Command = (String, usize);
    type Reply = (u64, String);
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, _: At, (word, padding): Self::Command) -> Self::Reply {
        let count = self.0.entry(word).or_default();
        *count += 1;
        (*count, " ".repeat(padding))
    }

    fn query(&self, word: String) -> u64 {
        self.0.get(&word).copied().unwrap_or(0)
    }
}

/// Takes any command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Other;

impl State for Other {
    const NAME: &str = "other";
    type Command = serde_json::Value;
    type Reply = ();
    type Query = String;
    type Answer = ();

    fn apply(&mut self, _: At, _: Self::Command) {}

    fn query(&self, _: String) {}
}

fn ticket(session: u64) -> Ticket {
    Ticket { session, seq: 1, lowest_unanswered: 1 }
}

fn count(session: u64) -> Bytes {
    let value = encoding::encode("", &("a", 0)).unwrap();
    encoding::command::<Words>(ticket(session), &value)
}

impl<S: State> Machine<S> {
    fn next(&mut self, command: &Bytes) -> Reply {
        let index = self.last.index + 1;
        self.apply(At { index, ..self.last }, command)
    }

    fn open(&mut self) -> u64 {
        match self.next(&Command::OpenSession.to_bytes()) {
            Reply::Opened(id) => id,
            other => panic!("{other:?}"),
        }
    }

    fn stored(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Self::write_snapshot(self, &mut bytes).unwrap();
        bytes
    }

    fn restarted(&self) -> Self {
        self.restore(&mut &self.stored()[..]).unwrap()
    }
}

#[test]
fn a_retry_after_a_snapshot_gets_the_first_reply() {
    let mut machine = Machine::<Words>::default();
    let session = machine.open();
    let first = machine.next(&count(session));
    let mut restarted = machine.restarted();
    assert_eq!(restarted.digest(), machine.digest());
    assert_eq!(restarted.next(&count(session)), first);
    assert_eq!(restarted.state().0["a"], 1);
}

#[test]
fn a_command_whose_answer_is_lost_is_retried_in_its_session_or_unknown() {
    check_lost_answer("an embedded command", Machine::<Words>::default, |clerk| {
        let (count, _) = Client::<Words>::from(clerk).apply(&("a".into(), 0))?;
        assert_eq!(count, 1, "the command is executed twice");
        Ok(())
    });
}

#[test]
fn an_expired_session_executes_nothing_and_is_in_no_snapshot() {
    let mut machine = Machine::<Words>::default();
    let session = machine.open();
    machine.last.time_ms = Limits::default().session_ttl_ms + 1;
    assert_eq!(machine.restarted().sessions.len(), 0);
    assert_eq!(machine.next(&count(session)), Reply::NoSession(session));
    assert!(machine.state().0.is_empty());
}

#[test]
fn a_restored_cluster_repeats_no_session_of_the_lost_history() {
    let mut machine = Machine::<Words>::default();
    let in_backup = machine.open();
    let backup = machine.restarted();
    let mut lost = [machine.open(), machine.open(), in_backup].to_vec();
    for unix_ms in [1_800_000_000_000, 1_800_000_000_001] {
        let mut restored = backup.restarted();
        let fork = restored.fork(1, unix_ms).unwrap();
        restored.next(&fork);
        let own = restored.open();
        let mut restored = restored.restarted();
        assert_eq!(restored.fork(1, unix_ms), None);
        for &session in &lost {
            let reply = restored.next(&count(session));
            assert_eq!(reply, Reply::NoSession(session), "a lost session is in use");
        }
        assert!(matches!(restored.next(&count(own)), Reply::Value(Some(_))));
        lost.push(own);
    }
}

#[test]
fn a_truncated_or_extended_snapshot_is_invalid() {
    let mut machine = Machine::<Words>::default();
    let session = machine.open();
    machine.next(&count(session));
    let bytes = machine.stored();
    let extended = [&bytes[..], &[0]].concat();
    let truncated = (0..bytes.len()).map(|len| &bytes[..len]);
    for mut input in truncated.chain([&extended[..]]) {
        let error = machine.restore(&mut input).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
}

#[test]
fn malformed_and_deeply_nested_commands_stay_out_of_the_log() {
    let (gate, command) = (Machine::<Words>::default().gate(), count(1));
    assert_eq!(gate(&command), Ok(()));
    for len in 0..command.len() {
        assert!(gate(&command[..len]).is_err(), "{len}");
    }
    let nested = |levels| {
        let arrays = [vec![0x91; levels], vec![0]].concat();
        Machine::<Other>::default().gate()(&encoding::command::<Other>(ticket(1), &arrays))
    };
    assert_eq!(nested(128), Ok(()));
    assert!(nested(1_000_000).unwrap_err().contains("depth"));

    #[derive(Debug, Deserialize)]
    enum Filter {
        Not(#[expect(dead_code)] Box<Filter>),
    }
    let error = encoding::decode::<Filter>("", &b"\x81\xa3Not".repeat(1_000_000));
    assert!(error.unwrap_err().contains("depth"));
}

#[test]
fn requests_for_another_state_and_oversized_ones_get_clear_errors() {
    let cluster = Cluster::start(1, Machine::<Words>::default);
    let client = cluster.client();
    let servers = client.clerk().servers();
    let clerk = Clerk::over(cluster.transport(), servers, Options::default());
    let other = Client::<Other>::from(clerk.unwrap());
    for error in [
        other.apply(&"a".into()).unwrap_err(),
        other.query(&"a".into()).unwrap_err(),
        client.clerk().put("a", "b").unwrap_err(),
    ] {
        assert_eq!(error.kind(), Kind::No);
        assert!(error.to_string().contains("replicates \"words\""), "{error}");
    }
    let error = client.apply(&("a".repeat(8 << 20), 0)).unwrap_err();
    assert!(matches!(error, Error::No { .. }), "{error}");
    let error = client.apply(&("a".into(), 8 << 20)).unwrap_err();
    assert_eq!(error.kind(), Kind::Unknown);
    assert!(error.to_string().contains("was executed"), "{error}");
    assert_eq!(client.query(&"a".into()), Ok(1));
}

#[test]
fn commands_take_effect_once_while_leaders_crash_and_snapshots_are_taken() {
    let cluster = Cluster::start(3, Machine::<Words>::default);
    let client = cluster.client();
    let write = || client.apply(&("a".into(), 0)).unwrap().0;
    let mut counts = vec![write()];
    cluster.wait_for_members(&[1, 2, 3], &[]);
    cluster.while_taking_snapshots(20, || {
        for _ in 0..3 {
            thread::scope(|scope| {
                let writers = [(); 4].map(|()| scope.spawn(|| [(); 25].map(|()| write())));
                counts.push(write());
                let leader = cluster.wait_for_leader();
                cluster.crash(leader);
                cluster.restart(leader);
                counts.extend(writers.into_iter().flat_map(|it| it.join().unwrap()));
            });
        }
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=304));
    assert_eq!(client.query(&"a".into()), Ok(304));
    cluster.wait_for_agreement();
}

/// Counts down in each step that handles it, and panics at 0.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
struct Countdown(u8);

impl From<u8> for Countdown {
    fn from(left: u8) -> Self {
        Self(left.checked_sub(1).expect("no step is left"))
    }
}

impl From<Countdown> for u8 {
    fn from(value: Countdown) -> Self {
        Countdown::from(value.0).0
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Fragile;

impl State for Fragile {
    const NAME: &str = "fragile";
    type Command = Countdown;
    type Reply = Countdown;
    type Query = Countdown;
    type Answer = Countdown;

    fn apply(&mut self, _: At, command: Countdown) -> Countdown {
        command
    }

    fn query(&self, query: Countdown) -> Countdown {
        query.0.into()
    }
}

#[test]
fn a_panic_in_any_step_but_apply_fails_only_its_call() {
    let cluster = Cluster::start(1, Machine::<Fragile>::default);
    let client = cluster.client();
    for steps in 0..5 {
        let error = client.query(&Countdown(steps)).unwrap_err();
        assert!(error.to_string().contains("no step is left"), "{error}");
    }
    let kinds = [0, 1, 2, 3].map(|steps| client.apply(&Countdown(steps)).unwrap_err().kind());
    assert_eq!(kinds, [Kind::No, Kind::No, Kind::Unknown, Kind::Unknown]);
    assert_eq!(client.query(&Countdown(5)).unwrap().0, 0);
    assert_eq!(client.apply(&Countdown(4)).unwrap().0, 0);
}
