//! The client loops of the transaction workloads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Fact, LATE_US, LATEST, Note, Seen, WATCHED};
use crate::sim::Random;
use crate::soak::clients::{self, History};
use crate::soak::nemesis::PATIENCE;
use raftkv::client::{Clerk, Ended, Error, Kind};
use raftkv::kv::{Change, Changed, Condition, Outcome, Revision, Watch};

const DEALERS: usize = 3;
const WATCHERS: usize = 2;

const ACCOUNTS: [&str; 4] = ["account/1", "account/2", "account/3", "account/4"];
const COUNTER: &str = "additions";
/// How many keys are watched besides [`LATEST`].
const KEYS: u64 = 3;

/// How long a lease lasts that nobody renews.
const TTL: Duration = Duration::from_secs(2);
/// The part of that time which is certain by the clock of another process: clocks differ by less
/// than one part in a hundred.
const CERTAIN: Duration = Duration::from_millis(1980);
/// A holder looks at its key so often at the most before it leaves the lease to its end.
const LOOKS: u64 = 30;

/// Between two operations of a client: the others of the run need the CPU, too.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a watcher waits before it looks whether all is over.
const QUIET: Duration = Duration::from_millis(500);

/// All of these clients.
pub struct Team<'a> {
    servers: [Vec<String>; 2],
    seed: u64,
    history: &'a History,
    notes: &'a Mutex<Vec<Note>>,
    /// The first revision to watch.
    from: Revision,
    /// The revision of the last put; 0 before that.
    last: AtomicU64,
}

impl<'a> Team<'a> {
    /// Waits until the cluster knows transactions. Half of the clients take the one way to the
    /// servers, half the other one. The error is a sentence.
    pub fn gather(
        servers: [Vec<String>; 2],
        seed: u64,
        history: &'a History,
        notes: &'a Mutex<Vec<Note>>,
    ) -> Result<Self, String> {
        let mut options = clients::options(seed);
        options.deadline = PATIENCE;
        let clerk = Clerk::with_options(&servers[0], options).map_err(|error| error.to_string())?;
        let revision = clerk.revision();
        let from = 1 + revision.map_err(|error| format!("the first transaction: {error}"))?;
        Ok(Self {
            servers,
            seed,
            history,
            notes,
            from,
            last: AtomicU64::new(0),
        })
    }

    /// Works until the history ends, and until the watchers have seen everything.
    pub fn work(&self) {
        thread::scope(|scope| {
            for client in 0..WATCHERS {
                scope.spawn(move || self.member(client).watch());
            }
            let dealers = (WATCHERS..WATCHERS + DEALERS).map(|client| {
                let mut dealer = self.member(client);
                scope.spawn(move || {
                    while !self.history.is_over() {
                        dealer.deal();
                        thread::sleep(PAUSE);
                    }
                })
            });
            let dealers: Vec<_> = dealers.collect();
            let mut holder = self.member(WATCHERS + DEALERS);
            while !self.history.is_over() {
                holder.hold();
            }
            for dealer in dealers {
                dealer.join().expect("a client does not panic");
            }
            holder.end();
        });
    }

    fn member(&self, client: usize) -> Member<'_> {
        let seed = self.seed.wrapping_mul(1000).wrapping_add(client as u64);
        let servers = &self.servers[client % self.servers.len()];
        let clerk = Clerk::with_options(servers, clients::options(seed));
        Member {
            team: self,
            client,
            clerk: clerk.expect("the first client has the same addresses"),
            random: Random::new(seed),
            number: 0,
        }
    }
}

/// One client.
struct Member<'a> {
    team: &'a Team<'a>,
    client: usize,
    clerk: Clerk,
    random: Random,
    /// How many values and keys it has made.
    number: u64,
}

impl Member<'_> {
    fn now(&self) -> u64 {
        self.team.history.now_us()
    }

    fn note(&self, called_us: u64, fact: Fact) {
        let note = Note {
            client: self.client,
            called_us,
            returned_us: self.now(),
            fact,
        };
        self.team.notes.lock().push(note);
    }

    /// Notes what an error leaves open. A permanent refusal is wrong: nothing that these clients
    /// ask for passes a limit.
    fn failed(&self, called_us: u64, error: &Error, maybe: Option<Fact>) {
        match error.kind() {
            Kind::No | Kind::Usage => self.note(called_us, Fact::Wrong(error.to_string())),
            _ if matches!(error, Error::BadAnswer(_)) => {
                self.note(called_us, Fact::Wrong(error.to_string()));
            }
            Kind::Unknown => maybe
                .into_iter()
                .for_each(|fact| self.note(called_us, fact)),
            Kind::Refused | Kind::Unavailable => {}
        }
    }

    fn name(&mut self) -> String {
        self.number += 1;
        format!("{}.{}", self.client, self.number)
    }

    fn deal(&mut self) {
        match self.random.below(3) {
            0 => self.move_money(),
            1 => self.count(),
            _ => drop(self.put()),
        }
    }

    /// Reads all accounts at one moment, and writes two of them if both are still as they were. So
    /// a transaction that leaves out a condition or a step makes or destroys money.
    fn move_money(&mut self) {
        let called_us = self.now();
        let txn = self.clerk.txn();
        let read = ACCOUNTS.iter().fold(txn, |txn, key| txn.get(key)).commit();
        let accounts = match read {
            Ok(read) => read
                .outcomes
                .iter()
                .map(balance)
                .collect::<Option<Vec<_>>>(),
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
        for (place, change) in [(from as usize, -amount), (to as usize, amount)] {
            let (key, (balance, version)) = (ACCOUNTS[place], accounts[place]);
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

    /// Puts a value that nobody else puts under two watched keys. Returns the revision, if it is
    /// known.
    fn put(&mut self) -> Option<Revision> {
        let (key, value) = (format!("{WATCHED}{}", self.random.below(KEYS)), self.name());
        let called_us = self.now();
        let txn = self.clerk.txn().put(&key, &value).put(LATEST, &value);
        match txn.commit() {
            Ok(done) => {
                let revision = done.revision;
                let put = Fact::Put {
                    key,
                    value,
                    revision,
                };
                self.note(called_us, put);
                Some(revision)
            }
            Err(error) => {
                self.failed(called_us, &error, Some(Fact::MaybePut { value }));
                None
            }
        }
    }

    /// Sees what is put, until the last put.
    fn watch(&self) {
        let watch = Watch::prefix(WATCHED, self.team.from);
        let mut watcher = self.clerk.watch(watch);
        let (mut seen, mut ending) = (0, None);
        loop {
            let last = self.team.last.load(Ordering::SeqCst);
            let since = (last > 0).then(|| *ending.get_or_insert_with(Instant::now));
            // A put that it still has not seen is missing from the notes.
            if since.is_some_and(|since| seen >= last || since.elapsed() > PATIENCE) {
                return;
            }
            let called_us = self.now();
            match watcher.next_within(QUIET) {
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

    /// Takes a lease, renews it for a while, and then leaves it to its end, as a process does that
    /// has died.
    fn hold(&mut self) {
        let mut asked_us = self.now();
        let lease = match self.clerk.grant(TTL) {
            Ok(lease) => lease,
            Err(error) => return self.failed(asked_us, &error, None),
        };
        let key = format!("leased/{}", self.name());
        let mut until_us = asked_us + CERTAIN.as_micros() as u64;
        if let Err(error) = self.clerk.put_with(&key, "here", lease) {
            return self.lease_failed(asked_us, until_us, &error);
        }
        for _ in 0..self.random.below(LOOKS) {
            asked_us = self.now();
            match self.clerk.renew(lease) {
                Ok(_) => until_us = asked_us + CERTAIN.as_micros() as u64,
                Err(error) if error.kind() == Kind::No => {
                    self.lease_failed(asked_us, until_us, &error);
                    break;
                }
                Err(_) => {}
            }
            self.is_there(&key, until_us);
            thread::sleep(PAUSE);
        }
        loop {
            let called_us = self.now();
            let is_gone = self.is_there(&key, until_us) == Some(false);
            if is_gone || called_us > until_us + LATE_US {
                return;
            }
            thread::sleep(5 * PAUSE);
        }
    }

    /// Whether a key is there that has a lease until this moment at least, if the cluster says it.
    fn is_there(&self, key: &str, until_us: u64) -> Option<bool> {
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

    /// A refusal says that there is no such lease: then its keys are gone, too.
    fn lease_failed(&self, called_us: u64, until_us: u64, error: &Error) {
        let is_there = false;
        match error.kind() {
            Kind::No => self.note(called_us, Fact::Leased { until_us, is_there }),
            _ => self.failed(called_us, error, None),
        }
    }

    /// Puts for the last time, and waits until the last lease has ended, for then the log comes to
    /// rest.
    fn end(&mut self) {
        let begun = Instant::now();
        let mut last = None;
        while last.is_none() && begun.elapsed() < PATIENCE {
            last = self.put();
        }
        if last.is_none() {
            self.note(
                self.now(),
                Fact::Wrong("the last put never succeeded".into()),
            );
        }
        self.team.last.store(last.unwrap_or(1), Ordering::SeqCst);
        while !self.clerk.leases().is_ok_and(|leases| leases.is_empty()) {
            if begun.elapsed() > 2 * PATIENCE {
                let left = "leases that nobody renews do not end".into();
                return self.note(self.now(), Fact::Wrong(left));
            }
            thread::sleep(5 * PAUSE);
        }
    }
}

/// The balance and the version of an account. One that nobody has used is missing, and empty.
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
        Changed::Put { value, version } => Some(Seen {
            key: text(&change.key),
            value: text(value),
            version: *version,
        }),
        Changed::Deleted | Changed::Expired => None,
    };
    match changes.iter().map(seen).collect() {
        Some(changes) => Fact::Saw { revision, changes },
        None => Fact::Wrong(format!("a key is gone that nobody removes: {changes:?}")),
    }
}
