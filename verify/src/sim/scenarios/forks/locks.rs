//! Clients that contend for one lock with the transactions of `Clerk::lock`, and the checks of
//! fencing tokens and of mutual exclusion.
//!
//! A new cluster cannot know a lease that only the discarded history granted, nor a renewal by an
//! old cluster that still runs. Such a holder may overlap with a new one, but its guarded writes
//! fail in the new history, and its token is lower.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv::client::RequestKind;
use raftkv::kv::{
    Comparison, Condition, Life, Op, Outcome, Query, Reply, Revision, Step, Test, Transaction,
    Versioned,
};

use super::clients::{Acknowledged, EXECUTED, value_of};
use super::{MS, Site};
use crate::sim::{Failure, Time};

const ONE_HOLDER: &str = "a lock has one holder";
const TTL_MS: u64 = 1500;
/// How long a client relies on its lease. Cluster time may gain a little with each new leader; see
/// `check/expiry.rs`.
const RELIABLE: Time = (TTL_MS - 50) * MS;

/// A client's entry in the lock's queue.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    key: Bytes,
    /// The fencing token, which is also the id of the lease.
    token: Revision,
    /// The history that granted it.
    history: usize,
    /// When the client sent the last grant or renewal that succeeded.
    renewed: Time,
    is_first: bool,
}

/// The tokens and guarded writes that clients have observed.
#[derive(Default)]
pub(super) struct Observed {
    /// Each token, with its history and the time at which it arrived.
    tokens: Vec<(Revision, usize, Time)>,
    /// For each history, the tokens of the guarded writes by their revisions.
    writes: BTreeMap<usize, BTreeMap<Revision, Revision>>,
}

impl Observed {
    pub fn highest_token(&self) -> Revision {
        self.tokens.iter().map(|(token, ..)| *token).max().unwrap_or(0)
    }
}

fn transaction(then: Vec<Step>) -> Transaction {
    Transaction { then, ..Transaction::default() }
}

fn put(key: Bytes, life: Life) -> Step {
    Step::Put { key, value: "x".into(), life }
}

impl Site {
    pub(super) fn draw_lock_step(&mut self, c: usize) -> RequestKind {
        let write = |steps| RequestKind::Write(Op::Transact(transaction(steps)));
        let Some(claim) = self.clients[c].claim.clone() else {
            let key = format!("lock/{}", self.last_id).into();
            return write(vec![Step::Grant { ttl_ms: TTL_MS }, put(key, Life::Granted)]);
        };
        let lease = claim.token;
        match self.random.below(10) {
            0..3 => write(vec![Step::Renew { lease }]),
            _ if !claim.is_first => {
                RequestKind::Read(Query::Transact(transaction(vec![Step::Range {
                    start: "lock/".into(),
                    end: Some("lock0".into()),
                    limit: 1000,
                    keys_only: true,
                }])))
            }
            3..5 => {
                self.clients[c].claim = None;
                write(vec![Step::Revoke { lease }])
            }
            _ => RequestKind::Write(Op::Transact(Transaction {
                conditions: vec![Condition {
                    key: claim.key,
                    is: Comparison::Equal,
                    test: Test::Created(claim.token),
                }],
                ..transaction(vec![put("guarded".into(), Life::UntilDeleted)])
            })),
        }
    }

    pub(super) fn check_lock_step(&mut self, done: &Acknowledged) -> Result<(), Failure> {
        let mismatch = || Err(Failure::new(EXECUTED, format!("unexpected reply: {done:?}")));
        let (
            RequestKind::Write(Op::Transact(asked)) | RequestKind::Read(Query::Transact(asked)),
            Reply::Transacted(told),
        ) = (&done.intent, &done.reply)
        else {
            return mismatch();
        };
        let claim = self.clients[done.client].claim.take();
        self.clients[done.client].claim = match (&asked.then[..], &told.outcomes[..], claim) {
            ([_, Step::Put { key, .. }], [Outcome::Granted(_), _], None) => {
                self.check_token(done, told.revision)?;
                Some(Claim {
                    key: key.clone(),
                    token: told.revision,
                    history: done.at.history,
                    renewed: done.called,
                    is_first: false,
                })
            }
            ([Step::Renew { .. }], [Outcome::Renewed(_)], Some(claim)) => {
                check_history(done, &claim)?;
                Some(Claim { renewed: done.called, ..claim })
            }
            (_, [Outcome::Records { records, .. }], Some(claim)) => {
                self.check_turn(done, claim, records)?
            }
            ([Step::Put { .. }], [Outcome::Put(_)], Some(claim)) => {
                self.check_guarded_write(done, &claim, told.revision)?;
                Some(claim)
            }
            ([Step::Put { .. }], [], Some(claim)) => {
                if claim.history != done.at.history {
                    self.count("holder from another history fenced");
                }
                // Keep the claim: the client may retry, and reach the other cluster.
                Some(claim)
            }
            ([Step::Revoke { .. }], [Outcome::Revoked(_)], None) => None,
            _ => return mismatch(),
        };
        Ok(())
    }

    /// A token exceeds all earlier ones of its history, and all from before that history began.
    fn check_token(&mut self, done: &Acknowledged, token: Revision) -> Result<(), Failure> {
        let inherited = self.ledger.lock().histories[done.at.history].cut.token;
        let earlier = self
            .locks
            .tokens
            .iter()
            .filter(|(_, history, time)| *history == done.at.history && *time < done.called);
        let floor = earlier.map(|(token, ..)| *token).fold(inherited, Revision::max);
        if token <= floor || token >= 1 << 53 {
            return Err(Failure::new(
                "fencing tokens increase",
                format!("token {token} follows {floor} at {:?}", done.at),
            ));
        }
        self.locks.tokens.push((token, done.at.history, self.now));
        if inherited > 0 {
            self.count("token after a fork");
        }
        Ok(())
    }

    /// Checks a waiter's read of the queue. If it takes the lock, no holder known to this history
    /// may still rely on its lease. Returns the claim, unless it has expired.
    fn check_turn(
        &mut self,
        done: &Acknowledged,
        mut claim: Claim,
        queue: &[(Bytes, Versioned)],
    ) -> Result<Option<Claim>, Failure> {
        if !queue.iter().any(|(key, _)| *key == claim.key) {
            return Ok(None);
        }
        let now = self.now;
        let is_live = |claim: &Claim| now < claim.renewed + RELIABLE;
        claim.is_first = is_live(&claim) && queue.iter().all(|(_, it)| it.created >= claim.token);
        if !claim.is_first {
            return Ok(Some(claim));
        }
        self.count("lock taken");
        let ledger = self.ledger.lock();
        let history = &ledger.histories[done.at.history];
        let is_known = |claim: &Claim| {
            claim.history == done.at.history
                || claim.renewed < history.cut.time
                    && value_of(&history.initial, &claim.key).is_some()
        };
        let mut others = self.clients.iter().filter_map(|client| client.claim.as_ref());
        match others.find(|other| other.is_first && is_live(other) && is_known(other)) {
            Some(other) if is_known(&claim) => Err(Failure::new(
                ONE_HOLDER,
                format!("{claim:?} and {other:?} both hold it at {:?}", done.at),
            )),
            _ => Ok(Some(claim)),
        }
    }

    /// No holder writes after its successor has.
    fn check_guarded_write(
        &mut self,
        done: &Acknowledged,
        claim: &Claim,
        revision: Revision,
    ) -> Result<(), Failure> {
        check_history(done, claim)?;
        let writes = self.locks.writes.entry(done.at.history).or_default();
        writes.insert(revision, claim.token);
        if !writes.values().is_sorted() {
            return Err(Failure::new(
                ONE_HOLDER,
                format!("{claim:?} writes out of turn at revision {revision}"),
            ));
        }
        self.count("guarded write");
        Ok(())
    }
}

/// Only the history that granted a lock may honour it, because that history may have granted it to
/// another client since the fork.
fn check_history(done: &Acknowledged, claim: &Claim) -> Result<(), Failure> {
    if claim.history == done.at.history {
        return Ok(());
    }
    Err(Failure::new(ONE_HOLDER, format!("another history honours {claim:?}: {done:?}")))
}
