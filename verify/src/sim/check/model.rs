//! Replays the committed log on an independent [model](raftkv::testkit::Model). Replies, multi-key
//! reads, watch events and the final state must match it.

use std::collections::BTreeMap;

use super::Checks;
use super::quota::{self, LoggedQuota};
use crate::sim::client::history::{Action, Record};
use crate::sim::client::watch::{Told, Watcher};
use crate::sim::client::workload::ACCOUNTS;
use crate::sim::{Failure, Time};
use raftkv::kv::{
    Change, Changed, Command, Expiry, Kv, Limits, Outcome, Query, Reply, Revision, SessionId, Step,
    Transacted, Transaction, Values,
};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::Index;
use raftkv::testkit::{Model, RedisRequest};
use raftkv::wire::codec;

/// What is over must be gone when so much more cluster time has passed. To remove it takes the
/// leader one tick and one entry; the disk of a follower may be slow.
const MOST_LATE_MS: u64 = 5000;

/// The model, after some entry of the log.
pub struct Twin<'a> {
    model: Model,
    last: At,
    quota: LoggedQuota,
    /// What the operations answered that were executed; `None` if the quota refused them, and for
    /// Redis requests.
    executed: BTreeMap<(SessionId, u64), Option<Reply>>,
    /// What clients have read, by the revision that they were told.
    reads: BTreeMap<Revision, Vec<Read<'a>>>,
}

/// Several keys that were read at one moment.
struct Read<'a> {
    transaction: &'a Transaction,
    told: &'a Transacted,
    /// The last entry that was known to be committed when the client asked.
    before: Index,
    /// The same for when it had the answer.
    until: Index,
}

impl<'a> Twin<'a> {
    /// Nothing is executed yet.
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
            last: At {
                index: 0,
                time_ms: 0,
            },
            quota: LoggedQuota::new(limits),
            executed: BTreeMap::new(),
            reads,
        }
    }

    /// Executes the next command, to which the store has given this reply. Which commands a session
    /// refuses is for the store to say. Other databases take `elsewhere` bytes of the quota.
    pub fn execute(
        &mut self,
        at: At,
        command: &[u8],
        reply: &Reply,
        elsewhere: u64,
    ) -> Result<(), Failure> {
        self.reads_before(at.index)?;
        self.last = at;
        if self.quota.follow(command) {
            return Ok(());
        }
        if let Some(number) = RedisRequest::number_of(command) {
            // It works on another database, but first removes the overdue keys of all.
            if super::replay::was_executed(reply) && self.executed.insert(number, None).is_none() {
                self.model.expire(at);
            }
            return Ok(());
        }
        let quota = self.quota.bytes().map(|it| it.saturating_sub(elsewhere));
        let command: Command = codec::decode(command).expect("the store has executed it");
        match command {
            Command::Raise { .. } => self.model.raise(at),
            Command::Expire => self.model.expire(at),
            Command::Execute {
                session, seq, op, ..
            } if super::replay::was_executed(reply) || quota::is_refusal(reply) => {
                let executed = self.executed.entry((session, seq));
                let right = executed.or_insert_with(|| match quota {
                    Some(quota) => self.model.execute_within(quota, at, &op),
                    None => Some(self.model.execute(at, &op)),
                });
                if right.as_ref() != Some(reply).filter(|reply| !quota::is_refusal(reply)) {
                    let sentence = format!(
                        "entry {} is {op:?}; the store answers {reply:?}, and the model {right:?}",
                        at.index
                    );
                    return Err(Failure::new("the store does what the model does", sentence));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks what was read of the present state. The next command has this index.
    fn reads_before(&mut self, next: Index) -> Result<(), Failure> {
        for read in self.reads.remove(&self.last.index).unwrap_or_default() {
            let right = self.model.read(self.last, read.transaction);
            let is_right = right == Reply::Transacted(read.told.clone())
                || without_times(right.clone())
                    == without_times(Reply::Transacted(read.told.clone()));
            let in_time = read.before < next && self.last.index <= read.until;
            if !is_right || !in_time {
                let sentence = format!(
                    "{:?} was told {:?}; the log says {right:?} from entry {} to {next}, and was \
                     asked after entry {} and answered after entry {}",
                    read.transaction, read.told, self.last.index, read.before, read.until
                );
                return Err(Failure::new("keys are read at one moment", sentence));
            }
        }
        Ok(())
    }

    /// The whole log is executed.
    pub fn finish(mut self) -> Result<Model, Failure> {
        self.reads_before(Index::MAX)?;
        match self.reads.first_key_value() {
            None => Ok(self.model),
            Some((revision, _)) => {
                let sentence = format!("a client read revision {revision}, which is no command's");
                Err(Failure::new("keys are read at one moment", sentence))
            }
        }
    }
}

/// The last entry that was known to be committed before this time.
fn committed_by(checks: &Checks, time: Time) -> Index {
    checks.canonical.partition_point(|entry| entry.at < time) as Index
}

/// How long a key stays depends on the moment of the question, which the log does not know.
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

/// Whoever has read all accounts at one moment has seen no amount that was on its way.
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
            let sentence = format!("client {} read {read:?}: the sum is {sum:?}", record.client);
            return Err(Failure::new("transfers keep the sum", sentence));
        }
    }
    Ok(())
}

/// Whether a read begins with all accounts. The scenarios of tests read other keys.
fn is_of_accounts(asked: &Transaction) -> bool {
    let mut wanted = ACCOUNTS.iter().zip(&asked.then);
    asked.then.len() >= ACCOUNTS.len()
        && wanted.all(|(account, step)| matches!(step, Step::Get { key } if key == account))
}

/// The store has the keys of the model in the end, with all that is known of them, and nothing that
/// was over long ago.
pub fn state(model: &Model, machine: &Kv, now_ms: u64) -> Result<(), Failure> {
    let wrong = |sentence| Err(Failure::new("the store does what the model does", sentence));
    let at = At {
        index: 0,
        time_ms: 0,
    };
    for key in model.keys() {
        let get = Transaction {
            then: vec![Step::Get { key: key.clone() }],
            ..Transaction::default()
        };
        let (query, right) = match model.raised() {
            0 => {
                let get = raftkv::kv::Op::Get { key: key.clone() };
                let query = Query::Get { key: key.clone() };
                (query, model.clone().execute(at, &get))
            }
            _ => (Query::Transact(get.clone()), model.read(at, &get)),
        };
        let found = match machine.query(0, &query.to_bytes()) {
            Reply::Transacted(found) => Reply::Transacted(Transacted {
                revision: 0,
                ..found
            }),
            found => found,
        };
        if found != right {
            return wrong(format!("in the end {key:?} is {found:?}, not {right:?}"));
        }
    }
    let keys = machine
        .gauges()
        .iter()
        .find(|(name, _)| *name == "keys")
        .map(|(_, keys)| *keys);
    if keys != Some(model.keys().count() as u64) {
        return wrong(format!(
            "in the end there are {keys:?} keys, not those of the model"
        ));
    }
    match model.first_end_ms() {
        Some(end_ms) if end_ms + MOST_LATE_MS < now_ms => Err(Failure::new(
            "what is over goes",
            format!("what ended at {end_ms} ms of cluster time is still there at {now_ms} ms"),
        )),
        _ => Ok(()),
    }
}

/// Those who watch were told each change of the log once, in its order, and whole transactions,
/// whichever nodes they asked.
pub fn watches(model: &Model, watchers: &[Watcher], keeps_all: bool) -> Result<(), Failure> {
    for (w, watcher) in watchers.iter().enumerate() {
        for told in &watcher.told {
            let first = told.watch.from.revision;
            if keeps_all && first > model.raised() + 1 {
                let sentence = format!("watcher {w} was sent on to revision {first}");
                return Err(Failure::new("a watch is told each change once", sentence));
            }
            compare(model, told).map_err(|difference| {
                let sentence = format!("watcher {w}, from revision {first} on: {difference}");
                Failure::new("a watch is told each change once", sentence)
            })?;
        }
    }
    Ok(())
}

/// The change as it is told to those who asked for these values.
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

fn compare(model: &Model, told: &Told) -> Result<(), String> {
    // Of a revision that was told in part, more would have come.
    let revisions = told.watch.from.revision..told.next.revision;
    let seen = Model::in_order(told.changes.clone());
    let mut seen = seen.iter().filter(|it| revisions.contains(&it.revision));
    let changes = model.changes().iter();
    let right = changes.filter(|it| revisions.contains(&it.revision) && told.is_about(&it.key));
    for right in right {
        let right = with_values(right, told.watch.values);
        match seen.next() {
            Some(seen) if *seen == right => {}
            seen => return Err(format!("it was told {seen:?} where the log has {right:?}")),
        }
    }
    match seen.next() {
        None => Ok(()),
        Some(more) => Err(format!("it was told {more:?}, which the log has not")),
    }
}
