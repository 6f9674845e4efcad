//! Replays the committed log on an independent [model](raftkv::testkit::Model). Replies, multi-key
//! reads, watch events and the final state must match it.

use std::collections::BTreeMap;

use super::Checks;
use super::quota::{self, LoggedQuota};
use crate::sim::client::history::{Action, Record};
use crate::sim::client::watch::{Segment, Watcher};
use crate::sim::client::workload::ACCOUNTS;
use crate::sim::{Failure, Time};
use raftkv::kv::{
    Change, Changed, Command, Expiry, Kv, Limits, Op, Outcome, Query, Reply, Revision, SessionId,
    Step, Transacted, Transaction, Values,
};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::Index;
use raftkv::testkit::{Model, RedisRequest, etcd};
use raftkv::wire::codec;

/// An expired key must be removed within this much cluster time. The leader needs only one tick and
/// one entry, but a follower's disk may be slow.
pub const MAX_LATE_MS: u64 = 5000;

/// The model, after some entry of the log.
pub struct ModelChecker<'a> {
    model: Model,
    last: At,
    version: u32,
    quota: LoggedQuota,
    /// The reply of each executed operation; `None` for Redis requests and if the quota refused it.
    executed: BTreeMap<(SessionId, u64), Option<Reply>>,
    /// The clients' multi-key reads, by the revision in their replies.
    reads: BTreeMap<Revision, Vec<Read<'a>>>,
}

/// A renewal takes effect even if its session refuses it.
fn is_renewal(op: &Op) -> bool {
    let renews = |step: &_| matches!(step, Step::Renew { .. });
    matches!(op, Op::Transact(it) if it.conditions.is_empty() && it.then.iter().all(renews))
}

/// An atomic read of several keys.
struct Read<'a> {
    transaction: &'a Transaction,
    told: &'a Transacted,
    /// The commit index when the client sent the read.
    before: Index,
    /// The commit index when the reply arrived.
    until: Index,
}

impl<'a> ModelChecker<'a> {
    /// An empty model, with the reads of `records` still to be checked.
    pub fn new(checks: &Checks, records: &'a [Record], limits: &Limits) -> Self {
        let mut reads: BTreeMap<Revision, Vec<Read>> = BTreeMap::new();
        for record in records {
            if let Action::Read(transaction) = &record.action
                && let Some(Reply::Transacted(told)) = record.reply()
                && let Some((ended, _)) = record.end
            {
                reads.entry(told.revision).or_default().push(Read {
                    transaction,
                    told,
                    before: committed_by(checks, record.called),
                    until: committed_by(checks, ended + 1),
                });
            }
        }
        Self {
            model: Model::default(),
            version: 1,
            last: At { index: 0, time_ms: 0 },
            quota: LoggedQuota::new(limits),
            executed: BTreeMap::new(),
            reads,
        }
    }

    /// Applies the next command, and compares the result with the store's `reply`. The model has no
    /// sessions, so it trusts the store's session errors. Other databases use `elsewhere` bytes of
    /// the quota.
    pub fn execute(
        &mut self,
        at: At,
        command: &[u8],
        reply: &Reply,
        elsewhere: u64,
    ) -> Result<(), Failure> {
        self.reads_before(at.index)?;
        self.last = at;
        // A renewal may have been answered before it was logged, so it does not move the time.
        let decoded = codec::decode::<Command>(command);
        let only_renews = match &decoded {
            Ok(Command::OpenSession | Command::KeepAlive { .. }) => true,
            Ok(Command::Execute { op, .. }) => is_renewal(op),
            _ => false,
        };
        if !only_renews {
            let evaluated_ms = RedisRequest::evaluated_ms(command);
            self.model.settle(evaluated_ms.map_or(at.time_ms, |ms| ms.min(at.time_ms)));
        }
        // etcd requests have a model of their own.
        if self.quota.follow(command) || etcd::number_of(command).is_some() {
            return Ok(());
        }
        if let Some(number) = RedisRequest::number_of(command) {
            // A Redis request uses another database, but first expires keys in all databases.
            if super::replay::was_executed(reply) && self.executed.insert(number, None).is_none() {
                let time_ms = RedisRequest::evaluated_ms(command).unwrap_or(at.time_ms);
                match self.version {
                    ..7 => self.model.expire(at),
                    _ => raftkv::testkit::expire_keys(&mut self.model, At { time_ms, ..at }),
                }
            }
            return Ok(());
        }
        let quota = self.quota.bytes();
        self.model.set_usage_elsewhere(elsewhere);
        match decoded.expect("the store has executed it") {
            Command::Raise { cluster_version } => {
                self.version = self.version.max(cluster_version);
                self.model.raise(at);
                self.model.set_cluster_version(self.version);
            }
            Command::Expire => self.model.expire(at),
            Command::Execute { session, seq, op, .. }
                if super::replay::was_executed(reply) || quota::is_refusal(reply) =>
            {
                let executed = self.executed.entry((session, seq));
                let right = executed.or_insert_with(|| match quota {
                    Some(quota) => self.model.execute_within(quota, at, &op),
                    None => Some(self.model.execute(at, &op)),
                });
                if right.as_ref() != Some(reply).filter(|reply| !quota::is_refusal(reply)) {
                    let detail = format!(
                        "entry {} is {op:?}; the store replied {reply:?}, the model {right:?}",
                        at.index
                    );
                    return Err(Failure::new("the store matches the model", detail));
                }
            }
            Command::Execute { op, .. }
                if self.version >= 7
                    && matches!(reply, Reply::NoSession(_) | Reply::TooManyInFlight)
                    && is_renewal(&op) =>
            {
                self.model.execute(at, &op);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the reads of the current revision. `next` is the index of the next command.
    fn reads_before(&mut self, next: Index) -> Result<(), Failure> {
        for read in self.reads.remove(&self.last.index).unwrap_or_default() {
            let right = self.model.read(self.last, read.transaction);
            let is_right = right == Reply::Transacted(read.told.clone())
                || without_times(right.clone())
                    == without_times(Reply::Transacted(read.told.clone()));
            let in_time = read.before < next && self.last.index <= read.until;
            if !is_right || !in_time {
                let detail = format!(
                    "{:?} returned {:?}; the log has {right:?} from entry {} to {next}; the \
                     read began after entry {} and ended after entry {}",
                    read.transaction, read.told, self.last.index, read.before, read.until
                );
                return Err(Failure::new("a multi-key read is atomic", detail));
            }
        }
        Ok(())
    }

    /// Checks the remaining reads after the last command, and returns the model.
    pub fn finish(mut self) -> Result<Model, Failure> {
        self.reads_before(Index::MAX)?;
        match self.reads.first_key_value() {
            None => Ok(self.model),
            Some((revision, _)) => {
                let detail =
                    format!("a client read revision {revision}, which no command produced");
                Err(Failure::new("a multi-key read is atomic", detail))
            }
        }
    }
}

/// The last entry that was known to be committed before this time.
fn committed_by(checks: &Checks, time: Time) -> Index {
    checks.canonical.partition_point(|entry| entry.at < time) as Index
}

/// Zeroes the remaining TTLs. They depend on the time of the read, which is not in the log.
fn without_times(mut reply: Reply) -> Reply {
    if let Reply::Transacted(transacted) = &mut reply {
        for outcome in &mut transacted.outcomes {
            if let Outcome::Found(Some(found)) = outcome
                && let Expiry::In(left_ms) = &mut found.expiry
            {
                *left_ms = 0;
            }
        }
    }
    reply
}

/// Checks that every atomic read of all accounts sums to zero, so it saw no partial transfer.
pub fn sums(records: &[Record]) -> Result<(), Failure> {
    for record in records {
        let read = match (&record.action, record.reply()) {
            (Action::Read(asked), Some(Reply::Transacted(read))) if is_of_accounts(asked) => read,
            _ => continue,
        };
        let amount = |outcome: &Outcome| match outcome {
            Outcome::Found(Some(found)) => {
                let text = std::str::from_utf8(&found.value).ok();
                text.and_then(|text| text.parse().ok())
            }
            Outcome::Found(None) => Some(0),
            _ => None,
        };
        let accounts = read.outcomes.iter().take(ACCOUNTS.len());
        let sum: Option<i64> = accounts.map(amount).sum();
        if sum != Some(0) {
            let detail = format!("client {} read {read:?}: the sum is {sum:?}", record.client);
            return Err(Failure::new("transfers keep the sum", detail));
        }
    }
    Ok(())
}

/// Whether a read begins with all accounts. Scripted tests read other keys.
fn is_of_accounts(asked: &Transaction) -> bool {
    let mut wanted = ACCOUNTS.iter().zip(&asked.then);
    asked.then.len() >= ACCOUNTS.len()
        && wanted.all(|(account, step)| matches!(step, Step::Get { key } if key == account))
}

/// Checks that the final store has the model's keys, values and metadata, and no key that expired
/// long ago.
pub fn state(model: &Model, machine: &Kv, now_ms: u64) -> Result<(), Failure> {
    let wrong = |detail| Err(Failure::new("the store matches the model", detail));
    let at = At { index: 0, time_ms: 0 };
    for key in model.keys() {
        let get =
            Transaction { then: vec![Step::Get { key: key.clone() }], ..Transaction::default() };
        let (query, right) = match model.raised() {
            0 => {
                let get = raftkv::kv::Op::Get { key: key.clone() };
                let query = Query::Get { key: key.clone() };
                (query, model.clone().execute(at, &get))
            }
            _ => (Query::Transact(get.clone()), model.read(at, &get)),
        };
        let found = match machine.query(0, &query.to_bytes()) {
            Reply::Transacted(found) => Reply::Transacted(Transacted { revision: 0, ..found }),
            found => found,
        };
        if found != right {
            return wrong(format!("the final value of {key:?} is {found:?}, expected {right:?}"));
        }
    }
    let keys = machine.gauges().iter().find(|(name, _)| *name == "keys").map(|(_, keys)| *keys);
    if keys != Some(model.keys().count() as u64) {
        return wrong(format!("the final store has {keys:?} keys, unlike the model"));
    }
    match model.first_end_ms() {
        Some(end_ms) if end_ms + MAX_LATE_MS < now_ms => Err(Failure::new(
            "expired keys are removed",
            format!(
                "a TTL that ended at {end_ms} ms of cluster time is still there at {now_ms} ms"
            ),
        )),
        _ => Ok(()),
    }
}

/// Checks that watchers received each change once, in log order and in whole transactions,
/// whichever nodes they asked.
pub fn watches(model: &Model, watchers: &[Watcher], keeps_all: bool) -> Result<(), Failure> {
    for (w, watcher) in watchers.iter().enumerate() {
        for told in &watcher.told {
            let first = told.watch.from.revision;
            if keeps_all && first > model.raised() + 1 {
                let detail = format!("watcher {w} had to skip to revision {first}");
                return Err(Failure::new("a watch delivers each change once", detail));
            }
            compare(model, told).map_err(|difference| {
                let detail = format!("watcher {w}, from revision {first} on: {difference}");
                Failure::new("a watch delivers each change once", detail)
            })?;
        }
    }
    Ok(())
}

/// Checks that a watcher beyond the revision `since` skipped only where it had lost a change.
pub fn skips(model: &Model, watchers: &[Watcher], since: Revision) -> Result<(), Failure> {
    for (w, watcher) in watchers.iter().enumerate() {
        for (old, new) in watcher.told.iter().zip(watcher.told.iter().skip(1)) {
            let skipped = old.next.revision..new.watch.from.revision;
            let is_lost = |it: &Change| skipped.contains(&it.revision) && old.is_about(&it.key);
            if skipped.start > since && !model.changes().iter().any(is_lost) {
                let detail = format!("watcher {w} had to skip {skipped:?}, without a change");
                return Err(Failure::new(super::CANCELED_FOR_OWN_EVENT, detail));
            }
        }
    }
    Ok(())
}

/// The change as a watch with this `values` option reports it.
fn with_values(change: &Change, values: Values) -> Change {
    let mut change = change.clone();
    if values != Values::NewAndPrevious {
        change.previous = None;
    }
    if let (Values::None, Changed::Put { value, .. }) = (values, &mut change.now) {
        value.clear();
    }
    change
}

fn compare(model: &Model, told: &Segment) -> Result<(), String> {
    // Ignore a partly delivered revision: its remaining changes were still to come.
    let revisions = told.watch.from.revision..told.next.revision;
    let seen = Model::in_order(told.changes.clone());
    let mut seen = seen.iter().filter(|it| revisions.contains(&it.revision));
    let changes = model.changes().iter();
    let right = changes.filter(|it| revisions.contains(&it.revision) && told.is_about(&it.key));
    for right in &Model::in_order(right.cloned().collect()) {
        let right = with_values(right, told.watch.values);
        match seen.next() {
            Some(seen) if *seen == right => {}
            seen => return Err(format!("received {seen:?} where the log has {right:?}")),
        }
    }
    match seen.next() {
        None => Ok(()),
        Some(more) => Err(format!("received {more:?}, which is not in the log")),
    }
}
