//! Verifies passwords on the `login` thread, because each takes about 20 ms.
//!
//! Verdicts are cached as keyed hashes, so any number of clients with one password cost one hash.
//! Other passwords wait in the [queue](super::login_queue). A wrong one is answered after [`WAIT`],
//! and further ones from that address after twice as long.
//!
//! Each login first waits for a [confirmation](super::confirmation) that the users are current.
//! Without one, a right password gives a provisional login, and a wrong one is told to retry.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, bounded};

use super::confirmation::{BRIEF, Stale, Subject};
use super::login_queue::{LoginQueue, Queued};
use super::{access, confirmer};
use crate::audit::{NATIVE, Record};
use crate::machine::StateMachine;
use crate::net::{ConfirmTimeout, LoginCallback, LoginClient, LoginError};
use crate::node::NodeError;
use crate::node::runtime::sync::{self, Mutex};
use crate::node::shared::Shared;
use crate::users::name::MAX_TEXT_NAME;
use crate::users::{ConnectionIdentity, MAX_PASSWORD, UNMATCHED, User, Users, is_password};
use crate::wire::handshake::Login;

/// The delay for the first wrong password from an address. After a second a client would time out
/// and miss the error.
const WAIT: Duration = Duration::from_millis(250);
/// How many logins may arrive during one hash.
const MAX_ARRIVED: usize = 65_536;
/// The size of each cache of verdicts.
const MAX_CACHED: usize = 8192;
/// How long a login waits for the first administrator of a new cluster, and how often it checks.
const FIRST_USER_WAIT: Duration = Duration::from_secs(3);
const FIRST_USER_POLL: Duration = Duration::from_millis(20);

/// A handle that queues logins for the `login` thread. Dropping the last one ends the thread.
#[derive(Clone)]
pub(crate) struct Logins {
    arrived: Arc<Mutex<Vec<Attempt>>>,
    wake: Sender<()>,
}

struct Attempt {
    login: Login,
    client: LoginClient,
    arrived_at: Instant,
    confirmed: Result<(), Stale>,
    /// `None` once the client is gone.
    respond: Option<LoginCallback>,
}

impl Attempt {
    fn answer(&mut self, result: Result<ConnectionIdentity, LoginError>) {
        if let Some(respond) = self.respond.take() {
            respond(result);
        }
    }

    fn turn_away(&mut self) {
        let why = "too many concurrent logins: try again".to_string();
        self.answer(Err(LoginError::NotNow(why)));
    }
}

impl Queued for Attempt {
    fn login(&self) -> &Login {
        &self.login
    }

    fn address(&self) -> SocketAddr {
        self.client.address()
    }

    fn arrived_at(&self) -> Instant {
        self.arrived_at
    }

    fn check_abandoned(&mut self) -> bool {
        // The callback may hold a whole HTTP request.
        if self.client.is_closed() {
            self.turn_away();
        }
        self.client.has_hung_up()
    }
}

impl Logins {
    pub fn new() -> (Self, Authenticator) {
        let (wake, woken) = bounded(1);
        let arrived = Arc::new(Mutex::new(Vec::new()));
        let authenticator = Authenticator {
            arrived: arrived.clone(),
            woken,
            early: Vec::new(),
            queue: LoginQueue::new(),
            refusals: BTreeMap::new(),
            last_refusal: 0,
            verdicts: Verdicts::default(),
        };
        (Self { arrived, wake }, authenticator)
    }

    /// Queues a login once the users are confirmed, or cannot be.
    pub fn put<S: StateMachine>(
        &self,
        shared: &Shared<S>,
        mut login: Login,
        client: LoginClient,
        respond: LoginCallback,
    ) {
        // These cannot be right, and would take memory while they wait. No user has the empty name.
        if login.user.len() > MAX_TEXT_NAME || login.password.len() > MAX_PASSWORD {
            login.user = String::new();
            login.password = "too long".into();
        }

        let arrived_at = sync::now();
        let logins = self.clone();
        // A native client's handshake would time out while a near node asks a distant leader.
        let timeout = if client.protocol() == NATIVE {
            ConfirmTimeout::Brief
        } else {
            ConfirmTimeout::WhileLed(BRIEF)
        };

        let subject = Subject::Name(login.user.clone());
        confirmer::confirm_for(shared, Some(subject), timeout, move |confirmed| {
            let mut attempt =
                Attempt { login, client, arrived_at, confirmed, respond: Some(respond) };
            let mut arrived = logins.arrived.lock();
            if arrived.len() >= MAX_ARRIVED {
                drop(arrived);
                return attempt.turn_away();
            }
            arrived.push(attempt);
            // If this fails, a wake-up is pending.
            let _ = logins.wake.try_send(());
        });
    }
}

/// Keyed hashes of verified credentials, together with the user's id and stored hash. Wrong ones
/// have their own set, so that they cannot displace right ones.
#[derive(Default)]
struct Verdicts {
    right: HashSet<(u64, u64)>,
    wrong: HashSet<(u64, u64)>,
    /// Keyed hashes of right passwords alone, to recognize one that is given as a name.
    passwords: HashSet<u64>,
    keys: (RandomState, RandomState),
}

impl Verdicts {
    /// Whether the password is the user's; `None` if that takes a hash, unless `may_hash`.
    fn of(&mut self, login: &Login, user: Option<&User>, may_hash: bool) -> Option<bool> {
        // Timing must not reveal which users exist.
        let stored_hash = user.map_or(UNMATCHED, |user| &user.password);
        let key = (&login.user, user.map(|user| user.id), stored_hash, &login.password);
        let key = (self.keys.0.hash_one(key), self.keys.1.hash_one(key));
        if self.right.contains(&key) || self.wrong.contains(&key) {
            return Some(self.right.contains(&key));
        }

        let is_right =
            may_hash.then(|| is_password(&login.password, stored_hash))? && user.is_some();
        if is_right {
            if self.passwords.len() >= MAX_CACHED {
                self.passwords.clear();
            }
            self.passwords.insert(self.keys.0.hash_one(&login.password));
        }

        let cache = if is_right { &mut self.right } else { &mut self.wrong };
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert(key);
        Some(is_right)
    }

    /// Whether the name in a login is likely to be a password.
    fn is_name_a_password(&self, login: &Login, users: &Users) -> bool {
        let is_swapped = users.named(&login.password).is_some();
        let is_known = self.passwords.contains(&self.keys.0.hash_one(&login.user));
        is_swapped || is_known || login.user == login.password
    }
}

pub(crate) struct Authenticator {
    arrived: Arc<Mutex<Vec<Attempt>>>,
    woken: Receiver<()>,
    /// The logins that wait for the first administrator.
    early: Vec<Attempt>,
    queue: LoginQueue<Attempt>,
    /// The delayed refusals, by when they are due.
    refusals: BTreeMap<(Instant, u64), (Attempt, LoginError)>,
    last_refusal: u64,
    verdicts: Verdicts,
}

impl Authenticator {
    pub fn run<S: StateMachine>(mut self, shared: &Shared<S>) -> Result<(), NodeError> {
        loop {
            let woken = self.woken.recv_timeout(self.sleep_limit());
            if woken.is_err_and(|error| error.is_disconnected()) {
                return Ok(());
            }

            let arrived = std::mem::take(&mut *self.arrived.lock());
            for attempt in std::mem::take(&mut self.early).into_iter().chain(arrived) {
                if awaits_first_user(shared, &attempt) {
                    self.early.push(attempt);
                } else {
                    self.verify(shared, attempt, false);
                }
            }

            self.hash_next(shared);
            while let Some(first) = self.refusals.first_entry()
                && first.key().0 <= sync::now()
            {
                let (mut attempt, error) = first.remove();
                attempt.answer(Err(error));
            }
        }
    }

    /// Returns how long the login thread may sleep. No wake-up announces that a delayed refusal, a
    /// queued login or the poll for the first user is due, so the thread must wake up by itself.
    fn sleep_limit(&self) -> Duration {
        let now = sync::now();
        let refusal = self.refusals.keys().next().map(|(due, _)| *due);
        let poll = (!self.early.is_empty()).then(|| now + FIRST_USER_POLL);
        let next = [refusal, poll, self.queue.due()].into_iter().flatten().min();
        next.map_or(Duration::from_secs(3600), |due| due.saturating_duration_since(now))
    }

    /// Hashes at most one password, so that cached ones never wait for more.
    fn hash_next<S: StateMachine>(&mut self, shared: &Shared<S>) {
        let now = sync::now();
        if self.queue.due().is_none_or(|due| due > now) {
            return;
        }
        for mut abandoned in self.queue.prune(now) {
            abandoned.turn_away();
        }
        if let Some((chosen, same)) = self.queue.next(now) {
            self.verify(shared, chosen, true);
            for attempt in same {
                self.verify(shared, attempt, false);
            }
        }
    }

    /// Accepts a valid login, delays the refusal of an invalid one, and queues one that needs a
    /// hash, unless `may_hash`.
    fn verify<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        mut attempt: Attempt,
        may_hash: bool,
    ) {
        let now = sync::now();
        let has_users = shared.known_users.are_any();
        let mut verdict = Some(false);
        let who = access::identify(shared, &attempt.login, attempt.confirmed, |user| {
            verdict = self.verdicts.of(&attempt.login, user, may_hash);
            verdict == Some(true)
        });

        if let Some(who) = who {
            return attempt.answer(Ok(who));
        }
        if verdict.is_none() {
            return self.queue.push(attempt, now);
        }

        let has_failed = self.queue.has_failed(attempt.address(), now);
        let due = attempt.arrived_at + if has_failed { 2 * WAIT } else { WAIT };
        // The queue limits the rate of hashes. A cached verdict costs no hash, so it does not
        // count.
        if may_hash {
            self.queue.record_failure(&attempt, now);
        }

        self.last_refusal += 1;
        let error = denial(shared, attempt.confirmed, has_users);
        self.audit_record(&attempt, &shared.known_users.newest()).write();
        self.refusals.insert((due, self.last_refusal), (attempt, error));
    }

    fn audit_record(&self, attempt: &Attempt, users: &Users) -> Record {
        let login = &attempt.login;
        let client = &attempt.client;
        let record = if users.named(&login.user).is_some() {
            Record::failed_login(&login.user, "wrong password")
        } else {
            let is_secret = self.verdicts.is_name_a_password(login, users);
            Record::failed_login_as(&login.user, is_secret, "no such user")
        };

        let method = if login.password.is_empty() { "certificate" } else { "password" };
        let record = record.client(client.address(), client.protocol());
        match attempt.confirmed {
            Ok(()) => record.with("method", method),
            Err(_) => record.with("method", method).with("confirmed", false),
        }
    }
}

/// Whether the cluster has a leader that is about to create the configured administrator.
fn awaits_first_user<S: StateMachine>(shared: &Shared<S>, attempt: &Attempt) -> bool {
    attempt.confirmed.is_ok()
        && shared.known_users.expects_first_user()
        && sync::now() < attempt.arrived_at + FIRST_USER_WAIT
}

/// Why a login is refused.
fn denial<S: StateMachine>(
    shared: &Shared<S>,
    confirmed: Result<(), Stale>,
    had_users: bool,
) -> LoginError {
    if let Err(stale) = confirmed {
        return LoginError::NotNow(format!(
            "the user or password is unknown here, but may be new, because {stale}: check them, or \
             try another node"
        ));
    }
    if !had_users && shared.config.requires_login {
        return LoginError::NotNow("this cluster has no users yet".into());
    }
    LoginError::Wrong(if had_users {
        "there is no such user, or the password is wrong".into()
    } else {
        "this cluster has no users: leave the user's name out".into()
    })
}
