//! Verifies passwords on the `login` thread, because each takes about 20 ms.
//!
//! Verified passwords are cached as keyed hashes, so reconnects after a failover are fast. A wrong
//! password is answered after [`WAIT`], further ones from that address after twice as long, and
//! only [`MAX_GUESSES`] wait at a time. Cached passwords bypass this rate limit.
//!
//! Each login first waits for a [confirmation](super::confirmation) that the users are current.
//! Without one, a right password gives a provisional login, and a wrong one is told to retry.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, bounded};

use super::confirmation::Stale;
use super::{access, confirmer};
use crate::machine::StateMachine;
use crate::net::{ConfirmTimeout, LoginCallback, LoginError};
use crate::node::NodeError;
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::users::{ConnectionIdentity, UNMATCHED, User, is_password};
use crate::wire::handshake::Login;

/// The delay for the first wrong password from an address.
const WAIT: Duration = Duration::from_millis(250);
/// How often the delay doubles. After a second a client would time out and miss the error.
const DOUBLINGS: u32 = 1;
/// How long an address's failures are remembered.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Expired addresses are purged above this count.
const MAX_ADDRESSES: usize = 4096;
/// The limits on queued logins, and on delayed refusals.
const MAX_QUEUED: (usize, usize) = (1024, 1024);
/// With this many delayed refusals, no more passwords from that address are verified.
const MAX_GUESSES: u32 = 8;
/// The size of the cache of verified passwords.
const MAX_PROVED: usize = 4096;

/// The queue to the `login` thread. Dropping it ends the thread.
pub(crate) struct Logins(Sender<Attempt>);

struct Attempt {
    login: Login,
    from: IpAddr,
    came: Instant,
    confirmed: Result<(), Stale>,
    respond: LoginCallback,
}

impl Logins {
    pub fn new() -> (Self, Authenticator) {
        let (sender, attempts) = bounded(MAX_QUEUED.0);
        (Self(sender), Authenticator::new(attempts))
    }

    /// Queues a login once the users are confirmed, or cannot be.
    pub fn put<S: StateMachine>(
        &self,
        shared: &Shared<S>,
        login: Login,
        from: IpAddr,
        respond: LoginCallback,
    ) {
        let (came, attempts) = (sync::now(), self.0.clone());
        confirmer::confirm(shared, ConfirmTimeout::Brief, move |confirmed| {
            let attempt = Attempt {
                login,
                from: network(from),
                came,
                confirmed,
                respond,
            };
            if let Err(error) = attempts.try_send(attempt) {
                let why = "too many concurrent logins: try again".to_string();
                (error.into_inner().respond)(Err(LoginError::NotNow(why)));
            }
        });
    }
}

/// The key for rate limiting. In IPv6, one host may own a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address @ IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).into()
        }
    }
}

pub(crate) struct Authenticator {
    attempts: Receiver<Attempt>,
    /// When each delayed refusal is due, and its key in `wrong`.
    due: BinaryHeap<Reverse<(Instant, u64)>>,
    /// Those logins, each with whether there were users when it was verified.
    wrong: HashMap<u64, (Attempt, bool)>,
    last: u64,
    guesses: HashMap<IpAddr, Guesses>,
    /// Keyed hashes of verified passwords, together with the user's id and stored hash.
    proved: HashSet<(u64, u64)>,
    keys: (RandomState, RandomState),
}

/// The wrong passwords from one address.
struct Guesses {
    count: u32,
    last: Instant,
    /// How many of them wait for their answer.
    waiting: u32,
}

impl Authenticator {
    fn new(attempts: Receiver<Attempt>) -> Self {
        Self {
            attempts,
            due: BinaryHeap::new(),
            wrong: HashMap::new(),
            last: 0,
            guesses: HashMap::new(),
            proved: HashSet::new(),
            keys: Default::default(),
        }
    }

    pub fn run<S: StateMachine>(mut self, shared: &Shared<S>) -> Result<(), NodeError> {
        loop {
            let next = self.due.peek().map(|Reverse((due, _))| *due);
            let patience = next.map_or(Duration::from_secs(3600), |due| {
                due.saturating_duration_since(sync::now())
            });
            match self.attempts.recv_timeout(patience) {
                Ok(attempt) => self.verify(
                    attempt,
                    shared.known_users.are_any(),
                    |attempt, is_right| {
                        access::identify(shared, &attempt.login, attempt.confirmed, is_right)
                    },
                ),
                Err(error) if error.is_disconnected() => return Ok(()),
                Err(_) => {}
            }
            self.answer_wrong(shared);
        }
    }

    /// Accepts a valid login, and delays the refusal of an invalid one.
    fn verify(
        &mut self,
        attempt: Attempt,
        has_users: bool,
        identify: impl FnOnce(
            &Attempt,
            &mut dyn FnMut(Option<&User>) -> bool,
        ) -> Option<ConnectionIdentity>,
    ) {
        let guesses = self.guesses.get(&attempt.from);
        let is_late = guesses.is_some_and(|guesses| guesses.waiting >= MAX_GUESSES);
        let mut is_right = |user: Option<&User>| self.is_right(&attempt.login, user, !is_late);
        if let Some(who) = identify(&attempt, &mut is_right) {
            return (attempt.respond)(Ok(who));
        }
        if is_late || self.wrong.len() >= MAX_QUEUED.1 {
            let why = "too many wrong passwords come from this address: try again".to_string();
            return (attempt.respond)(Err(LoginError::NotNow(why)));
        }
        self.last += 1;
        let due = attempt.came + self.wait(attempt.from, attempt.came);
        self.due.push(Reverse((due, self.last)));
        self.wrong.insert(self.last, (attempt, has_users));
    }

    /// Counts a wrong password and returns its delay.
    fn wait(&mut self, from: IpAddr, now: Instant) -> Duration {
        let is_over = |guesses: &Guesses| {
            guesses.waiting == 0 && now.saturating_duration_since(guesses.last) > REMEMBERED
        };
        if self.guesses.len() >= MAX_ADDRESSES {
            self.guesses.retain(|_, guesses| !is_over(guesses));
        }
        if self.guesses.get(&from).is_some_and(is_over) {
            self.guesses.remove(&from);
        }
        // The map barely exceeds its limit: few passwords can be verified within `REMEMBERED`.
        let guesses = self.guesses.entry(from).or_insert(Guesses {
            count: 0,
            last: now,
            waiting: 0,
        });
        let before = guesses.count;
        (guesses.count, guesses.last) = (before.saturating_add(1), now);
        guesses.waiting += 1;
        WAIT * (1 << before.min(DOUBLINGS))
    }

    /// Whether the password is the user's. Unless `may_hash`, only a cached password counts.
    fn is_right(&mut self, login: &Login, user: Option<&User>, may_hash: bool) -> bool {
        // Timing must not reveal which users exist.
        let kept = user.map_or(UNMATCHED, |user| &user.password);
        let proof = (user.map(|user| user.id), kept, &login.password);
        let proof = (self.keys.0.hash_one(proof), self.keys.1.hash_one(proof));
        let is_right =
            self.proved.contains(&proof) || may_hash && is_password(&login.password, kept);
        if !is_right || user.is_none() {
            return false;
        }
        if self.proved.len() >= MAX_PROVED && !self.proved.contains(&proof) {
            self.proved.clear();
        }
        self.proved.insert(proof);
        true
    }

    /// Sends the refusals that are due.
    fn answer_wrong<S: StateMachine>(&mut self, shared: &Shared<S>) {
        while let Some(Reverse((due, number))) = self.due.peek().copied()
            && due <= sync::now()
        {
            self.due.pop();
            let Some((attempt, had_users)) = self.wrong.remove(&number) else {
                continue;
            };
            if let Some(guesses) = self.guesses.get_mut(&attempt.from) {
                guesses.waiting -= 1;
            }
            (attempt.respond)(Err(denial(shared, attempt.confirmed, had_users)));
        }
    }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::users::{Users, hash};

    #[test]
    fn machines_are_told_apart_by_their_networks() {
        let of = |address: &str| network(address.parse().unwrap());
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
        assert_ne!(of("::ffff:10.0.0.1"), of("::ffff:10.0.0.2"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
    }

    #[test]
    fn password_guessing_is_throttled_and_a_previously_verified_login_is_accepted() {
        let mut users = Users::default();
        users.begin(7, "ann", &hash("right").unwrap()).unwrap();
        let (_logins, mut authenticator) = Logins::new();
        let told = Arc::new(Mutex::new(Vec::new()));
        let mut verify = |password: &str| {
            let told = told.clone();
            let attempt = Attempt {
                login: Login {
                    user: "ann".into(),
                    password: password.into(),
                },
                from: IpAddr::from([10, 0, 0, 1]),
                came: sync::now(),
                confirmed: Ok(()),
                respond: Box::new(move |result| told.lock().push(result)),
            };
            authenticator.verify(attempt, true, |_, is_right| {
                is_right(users.named("ann")).then_some(ConnectionIdentity::User(7))
            });
        };
        verify("right");
        (0..MAX_GUESSES).for_each(|guess| verify(&guess.to_string()));
        assert_eq!(
            *told.lock(),
            [Ok(ConnectionIdentity::User(7))],
            "the wrong ones wait"
        );
        verify("one more");
        verify("right");
        let told = told.lock();
        assert!(matches!(told[1], Err(LoginError::NotNow(_))), "{told:?}");
        assert_eq!(told[2], Ok(ConnectionIdentity::User(7)));
    }
}
