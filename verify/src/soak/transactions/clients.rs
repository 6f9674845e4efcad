//! The client loops of the transaction workloads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Fact, LATEST, MAX_EXPIRY_DELAY_US, Note, Seen, WATCHED};
use crate::sim::Random;
use crate::soak::accounts::Account;
use crate::soak::clients::History;
use crate::soak::nemesis::PROGRESS_TIMEOUT;
use raftkv::client::{Clerk, Ended, Error, Kind};
use raftkv::kv::{Change, Changed, Condition, Outcome, Revision, Watch};

const WRITERS: usize = 3;
const WATCHERS: usize = 2;

const ACCOUNTS: [&str; 4] = ["account/1", "account/2", "account/3", "account/4"];
const COUNTER: &str = "additions";
/// The number of watched keys besides [`LATEST`].
const KEYS: u64 = 3;

/// The TTL of a lease.
const TTL: Duration = Duration::from_secs(2);
/// The part of the TTL that a client can rely on, given a clock drift below 1 %.
const GUARANTEED_TTL: Duration = Duration::from_millis(1980);
/// A holder renews its lease fewer than this many times before it lets the lease expire.
const MAX_RENEWALS: u64 = 30;

/// The pause between a client's operations, which leaves CPU time for the other workloads.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a watcher waits for a change before it checks whether the run is over.
const WATCH_POLL: Duration = Duration::from_millis(500);

/// The transaction clients of a run.
pub struct Clients<'a> {
    servers: [Vec<String>; 2],
    account: Account,
    seed: u64,
    history: &'a History,
    notes: &'a Mutex<Vec<Note>>,
    /// The first revision to watch.
    from: Revision,
    /// The revision of the final put; 0 until then.
    last: AtomicU64,
}

impl<'a> Clients<'a> {
    /// Waits until the cluster supports transactions. The clients alternate between the two address
    /// lists in `servers`.
    pub fn connect(
        servers: [Vec<String>; 2],
        account: Account,
        seed: u64,
        history: &'a History,
        notes: &'a Mutex<Vec<Note>>,
    ) -> Result<Self, String> {
        let mut options = account.options(seed);
        options.deadline = PROGRESS_TIMEOUT;
        let clerk = Clerk::with_options(&servers[0], options).map_err(|error| error.to_string())?;
        let revision = clerk.revision();
        let from =
            1 + revision.map_err(|error| format!("the first transaction failed: {error}"))?;
        Ok(Self { servers, account, seed, history, notes, from, last: AtomicU64::new(0) })
    }

    /// Runs the clients until the history is stopped and the watchers have caught up.
    pub fn work(&self) {
        thread::scope(|scope| {
            for client in 0..WATCHERS {
                scope.spawn(move || self.new_client(client).watch());
            }
            let writers = (WATCHERS..WATCHERS + WRITERS).map(|client| {
                let mut writer = self.new_client(client);
                scope.spawn(move || {
                    while !self.history.is_over() {
                        writer.random_write();
                        thread::sleep(PAUSE);
                    }
                })
            });
            let writers: Vec<_> = writers.collect();
            let mut holder = self.new_client(WATCHERS + WRITERS);
            while !self.history.is_over() {
                holder.hold_lease();
            }
            for writer in writers {
                writer.join().expect("a client thread panicked");
            }
            holder.end();
        });
    }

    fn new_client(&self, client: usize) -> Client<'_> {
        let seed = self.seed.wrapping_mul(1000).wrapping_add(client as u64);
        let servers = &self.servers[client % self.servers.len()];
        let clerk = Clerk::with_options(servers, self.account.options(seed));
        Client {
            shared: self,
            client,
            clerk: clerk.expect("the addresses were validated before"),
            random: Random::new(seed),
            number: 0,
        }
    }
}

/// One client.
struct Client<'a> {
    shared: &'a Clients<'a>,
    client: usize,
    clerk: Clerk,
    random: Random,
    /// A counter for unique keys and values.
    number: u64,
}

impl Client<'_> {
    fn now(&self) -> u64 {
        self.shared.history.now_us()
    }

    fn note(&self, called_us: u64, fact: Fact) {
        let note = Note { client: self.client, called_us, returned_us: self.now(), fact };
        self.shared.notes.lock().push(note);
    }

    /// Records `maybe` if the outcome is unknown. A permanent refusal fails the run, because these
    /// clients exceed no limit.
    fn failed(&self, called_us: u64, error: &Error, maybe: Option<Fact>) {
        match error.kind() {
            Kind::No | Kind::Usage => self.note(called_us, Fact::Wrong(error.to_string())),
            _ if matches!(error, Error::BadAnswer(_)) => {
                self.note(called_us, Fact::Wrong(error.to_string()));
            }
            Kind::Unknown => maybe.into_iter().for_each(|fact| self.note(called_us, fact)),
            Kind::Refused | Kind::Unavailable => {}
        }
    }

    fn unique_name(&mut self) -> String {
        self.number += 1;
        format!("{}.{}", self.client, self.number)
    }

    fn random_write(&mut self) {
        match self.random.below(3) {
            0 => self.transfer(),
            1 => self.count(),
            _ => drop(self.put()),
        }
    }

    /// Reads all accounts atomically, then updates two of them if their versions are unchanged. A
    /// transaction that skips a condition or a step would change the total.
    fn transfer(&mut self) {
        let called_us = self.now();
        let txn = self.clerk.txn();
        let read = ACCOUNTS.iter().fold(txn, |txn, key| txn.get(key)).commit();
        let accounts = match read {
            Ok(read) => read.outcomes.iter().map(balance).collect::<Option<Vec<_>>>(),
            Err(error) => return self.failed(called_us, &error, None),
        };
        let Some(accounts) = accounts.filter(|all| all.len() == ACCOUNTS.len()) else {
            return self.note(called_us, Fact::Wrong("an account has no balance".into()));
        };
        let balances = accounts.iter().map(|(balance, _)| *balance).collect();
        self.note(called_us, Fact::Balances(balances));

        let (amount, count) = (self.random.between(1, 100) as i64, ACCOUNTS.len() as u64);
        let from = self.random.below(count);
        let to = (from + self.random.between(1, count - 1)) % count;
        let mut txn = self.clerk.txn();
        for (index, change) in [(from as usize, -amount), (to as usize, amount)] {
            let (key, (balance, version)) = (ACCOUNTS[index], accounts[index]);
            txn = txn.when(Condition::version(key, version));
            txn = txn.put(key, (balance + change).to_string());
        }
        let called_us = self.now();
        match txn.commit() {
            Ok(done) if done.held => self.note(called_us, Fact::Moved),
            Ok(_) => {}
            Err(error) => self.failed(called_us, &error, None),
        }
    }

    fn count(&self) {
        let called_us = self.now();
        match self.clerk.add(COUNTER, 1) {
            Ok(sum) => self.note(called_us, Fact::Counted(sum)),
            Err(error) => self.failed(called_us, &error, Some(Fact::MaybeCounted)),
        }
    }

    /// Writes a unique value to two watched keys. Returns the revision if the put was acknowledged.
    fn put(&mut self) -> Option<Revision> {
        let (key, value) = (format!("{WATCHED}{}", self.random.below(KEYS)), self.unique_name());
        let called_us = self.now();
        let txn = self.clerk.txn().put(&key, &value).put(LATEST, &value);
        match txn.commit() {
            Ok(done) => {
                let revision = done.revision;
                let put = Fact::Put { key, value, revision };
                self.note(called_us, put);
                Some(revision)
            }
            Err(error) => {
                self.failed(called_us, &error, Some(Fact::MaybePut { value }));
                None
            }
        }
    }

    /// Records watch events until the final put.
    fn watch(&self) {
        let watch = Watch::prefix(WATCHED, self.shared.from);
        let mut watcher = self.clerk.watch(watch);
        let (mut seen, mut ending) = (0, None);
        loop {
            let last = self.shared.last.load(Ordering::SeqCst);
            let since = (last > 0).then(|| *ending.get_or_insert_with(Instant::now));
            // After a timeout, the checker reports the puts that this watcher missed.
            if since.is_some_and(|since| seen >= last || since.elapsed() > PROGRESS_TIMEOUT) {
                return;
            }
            let called_us = self.now();
            match watcher.next_within(WATCH_POLL) {
                Ok(set) => {
                    seen = set.revision;
                    self.note(called_us, saw(set.revision, &set.changes));
                }
                Err(Ended::Quiet | Ended::Stopped) => {}
                Err(Ended::Failed(error)) => {
                    self.failed(called_us, &error, None);
                    if error.kind() == Kind::No {
                        return;
                    }
                }
            }
        }
    }

    /// Grants a lease, renews it for a while, and then lets it expire, like a crashed client.
    fn hold_lease(&mut self) {
        let mut sent_us = self.now();
        let lease = match self.clerk.grant(TTL) {
            Ok(lease) => lease,
            Err(error) => return self.failed(sent_us, &error, None),
        };
        let key = format!("leased/{}", self.unique_name());
        let mut until_us = sent_us + GUARANTEED_TTL.as_micros() as u64;
        if let Err(error) = self.clerk.put_with(&key, "here", lease) {
            return self.lease_failed(sent_us, until_us, &error);
        }
        for _ in 0..self.random.below(MAX_RENEWALS) {
            sent_us = self.now();
            match self.clerk.renew(lease) {
                Ok(_) => until_us = sent_us + GUARANTEED_TTL.as_micros() as u64,
                Err(error) if error.kind() == Kind::No => {
                    self.lease_failed(sent_us, until_us, &error);
                    break;
                }
                Err(_) => {}
            }
            self.read_leased_key(&key, until_us);
            thread::sleep(PAUSE);
        }
        loop {
            let called_us = self.now();
            let is_gone = self.read_leased_key(&key, until_us) == Some(false);
            if is_gone || called_us > until_us + MAX_EXPIRY_DELAY_US {
                return;
            }
            thread::sleep(5 * PAUSE);
        }
    }

    /// Reads a key whose lease lasts at least until `until_us`, and records whether it exists.
    /// Returns `None` if the read fails.
    fn read_leased_key(&self, key: &str, until_us: u64) -> Option<bool> {
        let called_us = self.now();
        match self.clerk.get(key) {
            Ok(value) => {
                let is_there = value.is_some();
                self.note(called_us, Fact::Leased { until_us, is_there });
                Some(is_there)
            }
            Err(error) => {
                self.failed(called_us, &error, None);
                None
            }
        }
    }

    /// A refusal means that the lease no longer exists, so its keys are gone too.
    fn lease_failed(&self, called_us: u64, until_us: u64, error: &Error) {
        let is_there = false;
        match error.kind() {
            Kind::No => self.note(called_us, Fact::Leased { until_us, is_there }),
            _ => self.failed(called_us, error, None),
        }
    }

    /// Makes the final put, and waits for the last lease to expire so that the log stops growing.
    fn end(&mut self) {
        let begun = Instant::now();
        let mut last = None;
        while last.is_none() && begun.elapsed() < PROGRESS_TIMEOUT {
            last = self.put();
        }
        if last.is_none() {
            self.note(self.now(), Fact::Wrong("the final put never succeeded".into()));
        }
        self.shared.last.store(last.unwrap_or(1), Ordering::SeqCst);
        while !self.clerk.leases().is_ok_and(|leases| leases.is_empty()) {
            if begun.elapsed() > 2 * PROGRESS_TIMEOUT {
                let left = "abandoned leases did not expire".into();
                return self.note(self.now(), Fact::Wrong(left));
            }
            thread::sleep(5 * PAUSE);
        }
    }
}

/// The balance and version of an account. A missing account has a balance of 0.
fn balance(found: &Outcome) -> Option<(i64, u64)> {
    match found {
        Outcome::Found(None) => Some((0, 0)),
        Outcome::Found(Some(found)) => {
            let text = std::str::from_utf8(&found.value).ok()?;
            Some((text.parse().ok()?, found.version))
        }
        _ => None,
    }
}

fn saw(revision: Revision, changes: &[Change]) -> Fact {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let seen = |change: &Change| match &change.now {
        Changed::Put { value, version } => {
            Some(Seen { key: text(&change.key), value: text(value), version: *version })
        }
        Changed::Deleted | Changed::Expired => None,
    };
    match changes.iter().map(seen).collect() {
        Some(changes) => Fact::Saw { revision, changes },
        None => Fact::Wrong(format!("a key was deleted unexpectedly: {changes:?}")),
    }
}
