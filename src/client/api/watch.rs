//! Watches, as an iterator over changes.
//!
//! The watcher long-polls from the position at which the last response ended. Servers keep no state
//! between polls, so any server can take over without losing a change.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::client::cause::ConnectionFailure;
use crate::client::clerk::Clerk;
use crate::client::error::{AttemptError, EndpointError, Error, denied};
use crate::client::inner::ClerkInner;
use crate::client::transport::{CallError, Stop};
use crate::kv::{Change, Changes, Position, Query, Reply, Revision, Transaction, Watch};
use crate::raft::{Index, RoleName};
use crate::wire::client::{Answer, Ask, UnknownCause};
use crate::wire::codec;

/// The timeout of a poll. After an empty one the watcher moves on: the server may be partitioned.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum timeout of a poll.
const SHORTEST: Duration = Duration::from_millis(50);

/// A watcher gives servers that seem overloaded this multiple of the deadline. Giving up would not
/// relieve them, because its program would only start over.
const OVERLOAD_PATIENCE: u32 = 6;

/// The timeout of the status request that looks for a leader before the watcher gives up.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long [`Clerk::watch`] waits for a leader that is only slow. It has no stopper yet.
const SLOW_START: Duration = Duration::from_secs(60);

/// The limit to which a watcher doubles the timeout for reading its start revision. The limit
/// allows for a login and a read between continents, and bounds how late `next_within` returns.
const LONGEST_BEGIN: Duration = Duration::from_secs(2);

/// The backoff after all servers have failed.
const PAUSE: Duration = Duration::from_millis(50);

/// All changes of one revision: those of one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changeset {
    /// The revision.
    pub revision: Revision,
    /// The changes, in the order of the transaction. Only the
    /// [present values](Clerk::watch_present) can be empty.
    pub changes: Vec<Change>,
}

/// Yields each change in a key range once, in revision order; see [`Clerk::watch`].
///
/// The iterator blocks until something changes, and ends when it is [stopped](WatchStop).
pub struct Watcher {
    shared: Arc<ClerkInner>,
    watch: Watch,
    /// Whether the start revision still has to be read.
    from_now: bool,
    /// Why [`Clerk::watch`] could not read the start revision.
    not_begun: Option<Error>,
    /// The minimum timeout of the next attempt to read the start revision.
    begin_timeout: Duration,
    /// Complete revisions that have not been returned yet.
    pub(super) ready: VecDeque<Changeset>,
    /// The changes of a revision of which more are to come.
    incomplete: Vec<Change>,
    /// The index of the server to poll.
    server: usize,
    failures: Failures,
    epoch: Arc<AtomicU64>,
    stop: Stop,
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("position", &self.position()).finish_non_exhaustive()
    }
}

/// The failures since the last successful poll. They add up across short calls.
#[derive(Default)]
struct Failures {
    /// The last failure at each server.
    asked: Vec<EndpointError>,
    attempts: usize,
    /// How long the attempts have taken together.
    waited: Duration,
    /// The error of a server that no longer has the watcher's position. Another one may have it.
    forgotten: Option<Error>,
}

impl Failures {
    /// Replaces the earlier failure at the same server.
    fn note(&mut self, failure: EndpointError) {
        self.asked.retain(|earlier| earlier.server != failure.server);
        self.asked.push(failure);
    }
}

/// Whether a longer attempt might succeed. Time can run out while the client connects, logs in or
/// waits for the answer, or while the server waits for a quorum.
fn may_need_more_time(failure: &EndpointError) -> bool {
    match &failure.word {
        AttemptError::NotSent(why) => matches!(
            ConnectionFailure::of(why),
            Some(ConnectionFailure::TimedOut | ConnectionFailure::HandshakeTimedOut)
        ),
        AttemptError::Lost(_) | AttemptError::InDoubt(UnknownCause::Timeout) => true,
        _ => false,
    }
}

/// Why a watcher returned no change.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// The timeout passed without a change. The watcher remains usable.
    #[error("no change arrived within the timeout")]
    Quiet,
    /// The watcher was [stopped](WatchStop).
    #[error("the watcher was stopped")]
    Stopped,
    /// [`Error::Forgotten`] if the history was compacted, [`Error::Denied`] without read
    /// permission. After a [deadline](crate::client::Options::deadline) without an answer or a
    /// leader, or a [cancellation](crate::client::Canceller::cancel), the watcher remains usable.
    /// The deadline is six times as long while most servers time out.
    ///
    /// The watcher then resumes at its [position](Watcher::position), and misses nothing. But a
    /// watch from revision 0 has no position until it has reached the cluster. If that happens
    /// late, it returns [`Error::Forgotten`] once and remains usable; see [`Clerk::watch`].
    #[error(transparent)]
    Failed(Error),
}

/// Ends a [`Watcher`] from another thread.
#[derive(Clone)]
pub struct WatchStop {
    epoch: Arc<AtomicU64>,
}

impl fmt::Debug for WatchStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStop").finish_non_exhaustive()
    }
}

impl WatchStop {
    /// Ends the watcher: within 50 ms while it waits for an answer, within 100 ms during a backoff,
    /// and within 500 ms while it connects.
    pub fn stop(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }
}

impl Clerk {
    /// Watches keys from a revision. Revision 0 starts with the first change after this call.
    ///
    /// For that, the call reads the current revision. If the read fails, the watcher first returns
    /// the error, and its later calls repeat the read. When one succeeds, the watcher returns
    /// [`Error::Forgotten`] once, because it may have missed changes. Read the keys again then, and
    /// keep the watcher.
    ///
    /// [`watch_present`](Self::watch_present) needs no such start, and neither does a watch from
    /// the revision after a read:
    ///
    /// ```
    /// use raftkv::kv::{Changed, Watch};
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// clerk.put("flags/dark", "off")?;
    ///
    /// let read = clerk.txn().get("flags/dark").commit()?;
    /// let mut watcher = clerk.watch(Watch::prefix("flags/", read.revision + 1));
    /// clerk.put("flags/dark", "on")?;
    /// let change = watcher.next().expect("it was not stopped")?.changes.remove(0);
    /// assert_eq!(&change.key[..], b"flags/dark");
    /// assert_eq!(change.now, Changed::Put { value: "on".into(), version: 2 });
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn watch(&self, watch: Watch) -> Watcher {
        let epoch = Arc::new(AtomicU64::new(0));
        let mut state = self.shared.state.lock();
        let count = state.routes.servers().len() as u64;
        // Watchers are spread over the servers.
        let server = state.routes.random_below(count) as usize;
        drop(state);

        let mut watcher = Watcher {
            shared: self.shared.clone(),
            from_now: watch.from.revision == 0,
            not_begun: None,
            begin_timeout: SHORTEST,
            watch,
            ready: VecDeque::new(),
            incomplete: Vec::new(),
            server,
            failures: Failures::default(),
            stop: Stop::after(&epoch),
            epoch,
        };

        if watcher.from_now {
            watcher.not_begun = watcher.begin_now().err();
        }
        watcher
    }

    /// The revision of the last command that the cluster has executed. Linearizable.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn revision(&self) -> Result<Revision, Error> {
        Ok(self.transact(Transaction::default())?.revision)
    }
}

impl Watcher {
    /// A handle that ends this watcher.
    pub fn stopper(&self) -> WatchStop {
        let epoch = self.epoch.clone();
        WatchStop { epoch }
    }

    /// The revision from which another watcher can resume. It is 0 while a watch from revision 0
    /// has not reached the cluster.
    pub fn position(&self) -> Revision {
        let ready = self.ready.front().map(|first| first.revision);
        let incomplete = self.incomplete.first().map(|first| first.revision);
        ready.or(incomplete).unwrap_or(self.watch.from.revision)
    }

    /// Waits for the next change, at most for `timeout`, unless a response is still arriving then.
    /// A distant server adds its round trips. Before the watcher reports an outage, it also looks
    /// for a leader, for up to 3 seconds at each server.
    ///
    /// If [`Clerk::watch`] could not read the start revision, this call repeats that read instead
    /// of looking for a leader. Each read that times out doubles the time for the next read, so the
    /// call can take 2 seconds although `timeout` is shorter.
    ///
    /// Even with [`Duration::ZERO`] the call asks a server, unless it already has a change. A quiet
    /// poll takes about 50 ms. A thread that must never block can receive the changes from another
    /// one, which iterates.
    ///
    /// # Errors
    /// [`Ended`].
    pub fn next_within(&mut self, timeout: Duration) -> Result<Changeset, Ended> {
        self.next_until(Instant::now().checked_add(timeout))
    }

    /// As [`next_within`](Self::next_within), but after a failure it waits long enough for a slow
    /// server.
    #[cfg(feature = "cli")]
    pub(crate) fn next_within_or_slower(&mut self, timeout: Duration) -> Result<Changeset, Ended> {
        let has_failed = self.failures.attempts > 0;
        self.next_within(if has_failed { POLL_TIMEOUT } else { timeout })
    }

    /// Waits for the next change until `end`; without an end, for as long as it takes.
    fn next_until(&mut self, end: Option<Instant>) -> Result<Changeset, Ended> {
        if let Some(error) = self.not_begun.take() {
            return Err(Ended::Failed(error));
        }

        let cancelled = self.shared.cancel_token();
        let stop = self.stop.or(&cancelled);
        let mut has_asked = false;
        loop {
            if let Some(next) = self.ready.pop_front() {
                return Ok(next);
            }

            let left =
                end.map_or(Duration::MAX, |end| end.saturating_duration_since(Instant::now()));
            if self.stop.is_set() {
                return Err(Ended::Stopped);
            }
            if cancelled.is_set() {
                return Err(Ended::Failed(Error::Cancelled { maybe_executed: false }));
            }

            if left.is_zero() && has_asked {
                return Err(Ended::Quiet);
            }
            has_asked = true;
            if self.from_now {
                self.begin_late(left.max(self.begin_timeout), &stop).map_err(Ended::Failed)?;
                continue;
            }

            let begun = Instant::now();
            match self.ask(left.clamp(SHORTEST, POLL_TIMEOUT), &stop) {
                Ok(()) => {
                    self.server += usize::from(self.ready.is_empty());
                    self.failures = Failures::default();
                }
                Err(Refusal::Final(error)) => return Err(Ended::Failed(error)),
                Err(Refusal::Forgotten(error)) => {
                    self.failures.forgotten = Some(error);
                    self.go_on(begun, &stop).map_err(Ended::Failed)?;
                }
                Err(Refusal::Server(failure)) => {
                    self.failures.note(failure);
                    self.go_on(begun, &stop).map_err(Ended::Failed)?;
                }
            }
        }
    }

    /// Moves to the next server after a poll that began at `begun` has failed, or gives up.
    fn go_on(&mut self, begun: Instant, stop: &Stop) -> Result<(), Error> {
        self.server += 1;
        self.failures.attempts += 1;

        // After each round over the servers, report a compaction or a denial, or else back off.
        let count = self.shared.state.lock().routes.servers().len();
        if self.failures.attempts.is_multiple_of(count) {
            let forgotten = self.failures.forgotten.take();
            if let Some(error) = forgotten.or_else(|| denied(&self.failures.asked)) {
                self.failures = Failures::default();
                return Err(error);
            }
            self.shared.pause(PAUSE);
        }

        self.failures.waited += begun.elapsed();
        if self.has_time_left(&self.failures.asked, self.failures.waited) {
            return Ok(());
        }
        if self.failures.forgotten.is_some() || self.is_only_slow(&self.failures.asked, stop) {
            self.failures.waited = Duration::ZERO;
            return Ok(());
        }

        let Failures { asked, waited, .. } = std::mem::take(&mut self.failures);
        Err(Error::Unavailable { asked, waited })
    }

    /// Whether to go on after these failures, which have taken this long.
    fn has_time_left(&self, asked: &[EndpointError], waited: Duration) -> bool {
        let seems_overloaded = |failure: &EndpointError| match &failure.word {
            AttemptError::Lost(_) => true,
            AttemptError::NotSent(why) => {
                ConnectionFailure::of(why) == Some(ConnectionFailure::HandshakeTimedOut)
            }
            AttemptError::NotLeader(refusal) => refusal.leader.is_some(),
            _ => false,
        };

        // One slow server does not explain why a majority is down.
        let is_overloaded =
            2 * asked.iter().filter(|failure| seems_overloaded(failure)).count() > asked.len();
        let factor = if is_overloaded { OVERLOAD_PATIENCE } else { 1 };
        waited < self.shared.options.deadline.saturating_mul(factor)
    }

    /// Whether requests go unanswered although the cluster has a leader, as during one long entry.
    fn is_only_slow(&self, asked: &[EndpointError], stop: &Stop) -> bool {
        let may_be_slow = |failure: &EndpointError| {
            use AttemptError::{InDoubt, Lost, NotLeader, NotSent};
            matches!(failure.word, InDoubt(_) | Lost(_) | NotLeader(_) | NotSent(_))
        };
        let timeout = STATUS_TIMEOUT.min(self.shared.options.deadline);
        let leads = |server: &String| {
            let transport = &self.shared.transport;
            let answered = transport.call(server, &Ask::Status, Index::MAX, timeout, stop);
            let answer = answered.map(|answered| answered.answer);
            matches!(answer, Ok(Answer::Status(status)) if status.role == RoleName::Leader)
        };

        let state = self.shared.state.lock();
        let servers = 0..state.routes.servers().len();
        let servers: Vec<_> =
            servers.map(|server| state.routes.address(server).to_string()).collect();
        drop(state);

        asked.iter().all(may_be_slow) && servers.iter().any(leads)
    }

    /// Begins for [`Clerk::watch`]. It waits long, because the watcher misses changes otherwise.
    fn begin_now(&mut self) -> Result<(), Error> {
        let stop = self.shared.cancel_token();
        let deadline = self.shared.options.deadline;

        let began = Instant::now();
        let mut result = self.begin_within(deadline, &stop);
        while let Err(Error::Unavailable { asked, .. }) = &result
            && (self.has_time_left(asked, began.elapsed())
                || began.elapsed() < SLOW_START && self.is_only_slow(asked, &stop))
        {
            result = self.begin_within(deadline, &stop);
        }
        result
    }

    /// Tries to begin after `begin_now` has failed. As with polls, an outage is an error only once
    /// the failures add up to the deadline. Success is one too, because changes may be missed.
    fn begin_late(&mut self, timeout: Duration, stop: &Stop) -> Result<(), Error> {
        // A short timeout must still suffice for a distant cluster.
        let deadline = self.shared.options.deadline;
        let within = self.shared.state.lock().routes.latency.adapt(timeout).min(deadline);
        let stop = stop.clone().with_slack(deadline - within);

        let began = Instant::now();
        match self.begin_within(within, &stop) {
            Err(Error::Unavailable { asked, .. } | Error::Refused { asked, .. }) => {
                // With a fixed timeout, a caller that polls would never get the start revision from
                // a cluster whose reads take longer than that timeout.
                if asked.iter().any(may_need_more_time) {
                    self.begin_timeout = LONGEST_BEGIN.min(2 * self.begin_timeout);
                }
                asked.into_iter().for_each(|failure| self.failures.note(failure));
            }
            // The caller tells a stop from a cancellation.
            Err(Error::Cancelled { .. }) => return Ok(()),
            result => {
                self.failures = Failures::default();
                result?;
                return Err(Error::Forgotten { wanted: 0, first: self.watch.from.revision });
            }
        }

        self.failures.waited += began.elapsed();
        if self.has_time_left(&self.failures.asked, self.failures.waited) {
            return Ok(());
        }
        let Failures { asked, waited, .. } = std::mem::take(&mut self.failures);
        Err(Error::Unavailable { asked, waited })
    }

    /// Starts after the current revision, which covers every acknowledged write.
    fn begin_within(&mut self, within: Duration, stop: &Stop) -> Result<(), Error> {
        let query = Query::Transact(Transaction::default());
        match self.shared.query_within(query.to_bytes(), within, stop)? {
            Reply::Transacted(read) => {
                self.watch.from = Position::before(read.revision + 1);
                self.from_now = false;
                Ok(())
            }
            other => Err(Error::bad_answer(&other, "a query")),
        }
    }

    /// Polls one server.
    fn ask(&mut self, timeout: Duration, stop: &Stop) -> Result<(), Refusal> {
        let (address, known) = {
            let state = self.shared.state.lock();
            self.server = state.routes.member_from(self.server);
            let address = state.routes.address(self.server).to_string();
            (address, state.routes.known())
        };

        let ask = Ask::Watch(self.watch.to_bytes());
        let failed = |word| {
            let server = address.clone();
            Refusal::Server(EndpointError { server, word })
        };

        let transport = &self.shared.transport;
        let stop = stop.clone().with_slack(self.shared.options.deadline);
        let result = transport.call(&address, &ask, known, timeout, &stop);
        let answered = result.map_err(|error| {
            failed(match error {
                CallError::NotSent(why) => AttemptError::NotSent(why),
                CallError::Lost(why) => AttemptError::Lost(why),
            })
        })?;

        if self.shared.state.lock().routes.heard(Some(self.server), &answered).is_err() {
            return Err(Refusal::Final(Error::MadeAnew { server: address, maybe_executed: false }));
        }

        match answered.answer {
            Answer::Reply(bytes) => match codec::decode(&bytes) {
                Ok(Reply::Changes(changes)) => {
                    self.take(changes);
                    Ok(())
                }
                Ok(Reply::Forgotten(first)) => Err(Refusal::Forgotten(Error::Forgotten {
                    wanted: self.watch.from.revision,
                    first,
                })),
                Ok(Reply::NotYet) => Err(failed(AttemptError::NotYet)),
                Ok(Reply::Denied(reason)) => {
                    Err(Refusal::Final(Error::Denied { server: address.clone(), reason }))
                }
                Ok(other) => Err(Refusal::Final(Error::bad_answer(&other, "a watch"))),
                Err(error) => Err(failed(AttemptError::Garbled(error.to_string()))),
            },
            Answer::NotLeader(refusal) => Err(failed(AttemptError::NotLeader(refusal))),
            Answer::Busy => Err(failed(AttemptError::Busy)),
            Answer::Denied(reason) => Err(failed(AttemptError::Denied(reason))),
            Answer::Unknown(cause) => Err(failed(AttemptError::InDoubt(cause))),
            Answer::Invalid(reason) => {
                Err(Refusal::Final(Error::No { server: address.clone(), reason }))
            }
            other => Err(Refusal::Final(Error::bad_answer(&other, "a watch"))),
        }
    }

    /// Sorts changes into whole revisions.
    fn take(&mut self, changes: Changes) {
        for change in changes.changes {
            let begins = |last: &Change| last.revision != change.revision;
            if self.incomplete.last().is_some_and(begins) {
                self.complete();
            }
            self.incomplete.push(change);
        }

        let next = changes.next;
        let is_whole = |last: &Change| next.skip == 0 || last.revision != next.revision;
        if self.incomplete.last().is_some_and(is_whole) {
            self.complete();
        }
        self.watch.from = next;
    }

    fn complete(&mut self) {
        let changes = std::mem::take(&mut self.incomplete);
        if let Some(first) = changes.first() {
            self.ready.push_back(Changeset { revision: first.revision, changes });
        }
    }
}

/// Why a poll failed.
enum Refusal {
    /// No server would answer it.
    Final(Error),
    /// This server has compacted a change that the watcher may need.
    Forgotten(Error),
    /// Another server may answer it.
    Server(EndpointError),
}

impl Iterator for Watcher {
    type Item = Result<Changeset, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.next_until(None) {
            Ok(changes) => Some(Ok(changes)),
            Err(Ended::Failed(error)) => Some(Err(error)),
            Err(Ended::Stopped | Ended::Quiet) => None,
        }
    }
}
