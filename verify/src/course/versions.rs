//! Puts that are conditional on a key's version, as in the 2025 course.
//!
//! Each version of a key is written once, so the replies determine the order of operations, and
//! checking linearizability needs no search.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Calls, Service};
use crate::sim::lab::Call;
use crate::sim::{Action, Record, Time};
use raftkv::kv::{Condition, Life, Op, Outcome, Reply, Step, Transacted, Transaction};

/// A key's version and value. A missing key has version 0 and an empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versioned {
    pub version: u64,
    pub value: String,
}

/// The result of a conditional put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutReply {
    /// The put succeeded; holds the new version.
    Put(u64),
    /// The version did not match; holds the current version and value.
    WrongVersion(Versioned),
}

/// The operation that sets a value if the key has this version.
pub fn put(key: &str, value: &str, version: u64) -> Op {
    let (key, value) = (to_bytes(key), to_bytes(value));
    let life = Life::UntilDeleted;
    Op::Transact(Transaction {
        conditions: vec![Condition::version(key.clone(), version)],
        then: vec![Step::Put { key: key.clone(), value, life }],
        otherwise: vec![Step::Get { key }],
        ..Transaction::default()
    })
}

/// The action that reads a value with its version.
pub fn get(key: &str) -> Action {
    let key = to_bytes(key);
    Action::Read(Transaction { then: vec![Step::Get { key }], ..Transaction::default() })
}

/// Decodes the reply to a get.
pub fn found_in(reply: &Reply) -> Versioned {
    match outcome(reply) {
        Outcome::Found(found) => found.as_ref().map_or_else(Versioned::default, |found| {
            let value = String::from_utf8_lossy(&found.value).into_owned();
            let version = found.version;
            Versioned { version, value }
        }),
        other => panic!("unexpected reply to a get: {other:?}"),
    }
}

/// Decodes the reply to a put.
pub fn put_reply(reply: &Reply) -> PutReply {
    match outcome(reply) {
        Outcome::Put(version) => PutReply::Put(*version),
        _ => PutReply::WrongVersion(found_in(reply)),
    }
}

fn outcome(reply: &Reply) -> &Outcome {
    match reply {
        Reply::Transacted(Transacted { outcomes, .. }) if outcomes.len() == 1 => &outcomes[0],
        other => panic!("unexpected reply to a one-step transaction: {other:?}"),
    }
}

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Versioned gets and puts for any [`Service`].
pub trait VersionedCalls: Service {
    /// Sets a value if the key has this version.
    ///
    /// # Panics
    /// If the call times out or fails.
    fn put_if(&mut self, client: usize, key: &str, value: &str, version: u64) -> PutReply {
        put_reply(&self.execute(client, put(key, value, version)))
    }

    /// Reads a value with its version.
    ///
    /// # Panics
    /// If the call times out or fails.
    fn get_versioned(&mut self, client: usize, key: &str) -> Versioned {
        let call = self.begin(client, get(key));
        found_in(&self.await_reply(call))
    }
}

impl<S: Service> VersionedCalls for S {}

/// What one call observed of its key.
struct Observation<'a> {
    key: &'a [u8],
    called: Time,
    returned: Time,
    /// The key's version and value after the call.
    after: Versioned,
    /// Whether this call wrote them.
    is_put: bool,
}

/// Checks these gets and puts. All must have replies, and no other operation may have changed their
/// keys.
///
/// # Panics
/// If they are not linearizable.
pub fn check(service: &impl Service, calls: &[Call]) {
    let observations = calls.iter().map(|call| observation(service.record(*call)));
    if let Err(message) = are_linearizable(observations.collect()) {
        panic!("{message}");
    }
}

fn observation(record: &Record) -> Observation<'_> {
    let (returned, reply) = match (&record.end, record.reply()) {
        (Some((returned, _)), Some(reply)) => (*returned, reply),
        _ => panic!("{:?} has no reply", record.action),
    };
    let (key, after, is_put) = match &record.action {
        Action::Execute(Op::Transact(Transaction { then, .. })) => {
            match (&then[..], outcome(reply)) {
                ([Step::Put { key, value, .. }], Outcome::Put(version)) => {
                    let value = String::from_utf8_lossy(value).into_owned();
                    let version = *version;
                    (key, Versioned { version, value }, true)
                }
                ([Step::Put { key, .. }], _) => (key, found_in(reply), false),
                _ => panic!("{then:?} is not a put"),
            }
        }
        Action::Read(Transaction { then, .. }) => match &then[..] {
            [Step::Get { key }] => (key, found_in(reply), false),
            _ => panic!("{then:?} is not a get"),
        },
        other => panic!("{other:?} is not a versioned operation"),
    };
    Observation { key, called: record.called, returned, after, is_put }
}

/// Checks that each version was written once, with the value that readers saw. A call that starts
/// after another has completed must not see an earlier version, or write the same one.
fn are_linearizable(observations: Vec<Observation>) -> Result<(), String> {
    let mut by_key: BTreeMap<&[u8], Vec<&Observation>> = BTreeMap::new();
    for observation in &observations {
        by_key.entry(observation.key).or_default().push(observation);
    }
    for (key, all) in by_key {
        let in_key = |message| format!("{}: {message}", String::from_utf8_lossy(key));
        are_versions_of_one_key(&all).map_err(in_key)?;
    }
    Ok(())
}

fn are_versions_of_one_key(all: &[&Observation]) -> Result<(), String> {
    let mut values = BTreeMap::from([(0, "")]);
    for put in all.iter().filter(|observation| observation.is_put) {
        if values.insert(put.after.version, &put.after.value).is_some() {
            return Err(format!("version {} was put twice", put.after.version));
        }
    }
    if let Some((missing, _)) = (0..).zip(values.keys()).find(|(n, version)| n != *version) {
        return Err(format!("version {missing} was skipped"));
    }
    if let Some(seen) =
        all.iter().find(|seen| values.get(&seen.after.version) != Some(&&*seen.after.value))
    {
        return Err(format!("{:?} was read but never put", seen.after));
    }
    let mut begun = all.to_vec();
    begun.sort_by_key(|observation| observation.called);
    let mut ended = all.to_vec();
    ended.sort_by_key(|observation| observation.returned);
    let mut ended = ended.into_iter().peekable();
    let mut newest = 0;
    for observation in begun {
        while let Some(before) = ended.next_if(|before| before.returned < observation.called) {
            newest = newest.max(before.after.version);
        }
        let version = observation.after.version;
        if version < newest || (observation.is_put && version == newest) {
            return Err(format!("version {version} was returned after version {newest}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(called: Time, version: u64, value: &str, is_put: bool) -> Observation<'static> {
        Observation {
            key: b"k",
            called,
            returned: called + 5,
            after: Versioned { version, value: value.into() },
            is_put,
        }
    }

    #[test]
    fn a_history_with_a_consistent_order_is_linearizable() {
        let all = vec![
            observation(0, 0, "", false),
            observation(10, 1, "a", true),
            // A read may see a concurrent put.
            observation(18, 2, "b", false),
            observation(20, 2, "b", true),
            observation(30, 2, "b", false),
        ];
        assert_eq!(are_linearizable(all), Ok(()));
    }

    #[test]
    fn duplicate_stale_early_or_unwritten_versions_are_detected() {
        let first = || observation(0, 1, "a", true);
        let second = || observation(10, 2, "b", true);
        for (wrong, why) in [
            (observation(20, 2, "c", true), "twice"),
            (observation(20, 1, "a", false), "after"),
            (observation(0, 2, "b", false), "after"),
            (observation(20, 2, "a", false), "never put"),
            (observation(20, 3, "c", false), "never put"),
            (observation(20, 4, "c", true), "skipped"),
        ] {
            let judged = are_linearizable(vec![first(), second(), wrong]);
            assert!(judged.is_err_and(|message| message.contains(why)), "{why}");
        }
    }
}
