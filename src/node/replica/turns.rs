//! Decides when a user's command must wait, so that it does not delay other users.
//!
//! Every replica applies the log in order, so a request waits for all unapplied entries before it.
//! Three rules bound those:
//!
//! | rule | holds for |
//! | --- | --- |
//! | a few [slow](StateMachine::is_slow) commands at a time | everybody |
//! | a [*window*](window) of unapplied work, or one larger command | all users while several are active, and a user with a share |
//! | a *pause* after a turn | the same, but without a share only after a long turn |
//!
//! Most commands that may be slow are not. So while a user's slow commands wait, their limit grows
//! with each one that is applied quickly. It returns to 1 after one that is not.
//!
//! A user who must wait is released only by [`Turns::note_applied`], [`Turns::tick`] or
//! [`Turns::set_users`]. The held commands follow at once, so no new one overtakes them.

mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::machine::StateMachine;
use crate::raft::Index;
use crate::users::Users;
use crate::util::fair_queue::{User, time_of_bytes};
use window::{MIN_BATCH_BYTES, Window};

/// A batch that takes longer to apply counts as slow.
const SLOW_BATCH: Duration = Duration::from_millis(50);
const MAX_EXTRA_SLOW: usize = 15;
/// What is known of a user's commands is halved this often, so that an idle user starts anew.
const HALF_LIFE: Duration = Duration::from_secs(1);

/// A user is active for this long after a request.
const ACTIVE: Duration = Duration::from_secs(2);
/// What an entry costs besides its command, in bytes.
const ENTRY_OVERHEAD: usize = 256;

/// Bounds a pause that no share demands, so that the user's waiting requests do not time out.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// This much idle time counts against later pauses. Pauses end only at ticks, and a turn that a
/// busy CPU has prolonged should cause none.
const MAX_CREDIT: Duration = Duration::from_millis(20);
/// A user whose pause lasts longer is refused, because its clients would time out.
const LONGEST_WAIT: Duration = Duration::from_secs(3);
/// How many of a user's latest requests are recognized when they are retried.
const KEPT_REQUESTS: usize = 64;

#[derive(Debug, Default)]
struct Account {
    unapplied_slow: usize,
    /// How many slow commands are allowed beyond the first.
    extra_slow: usize,
    /// Whether a slow command has had to wait since none was unapplied.
    has_waited: bool,
    /// The estimated time of the unapplied entries.
    unapplied: Duration,
    /// The bytes of the recent entries, and the time that executing them took.
    recent: (usize, Duration),
    /// When the last turn that caused a pause ended.
    turn_ended: Duration,
    paused_until: Duration,
    is_paused: bool,
    /// The [ids](StateMachine::request_id) of the latest requests that have had their turn.
    served: VecDeque<u128>,
}

impl Account {
    fn note_work(&mut self, bytes: usize, took: Duration) {
        self.recent = (self.recent.0 + bytes, self.recent.1 + took);
    }
}

#[derive(Debug)]
struct Unapplied {
    index: Index,
    user: User,
    is_slow: bool,
    bytes: usize,
    estimate: Duration,
    logged_at: Duration,
    /// Whether its commit measures the [`Window`].
    is_sample: bool,
    apply_time: Duration,
}

#[derive(Debug)]
pub(super) struct Turns {
    pub(super) is_slow: fn(&[u8]) -> bool,
    request_id: fn(&[u8]) -> Option<u128>,
    /// The node's uptime.
    pub now: Duration,
    users: Users,
    /// The user of the latest request, and its time.
    last_active: (User, Duration),
    /// Set while several users are active.
    shared_until: Option<Duration>,
    /// In log order. Only the entries to which a rule applies.
    unapplied: VecDeque<Unapplied>,
    accounts: BTreeMap<User, Account>,
    window: Window,
    /// When the state machine took its current batch.
    batch_began: Duration,
    halved_at: Duration,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            is_slow: |_| false,
            request_id: |_| None,
            now: Duration::ZERO,
            users: Users::default(),
            last_active: (None, Duration::ZERO),
            shared_until: None,
            unapplied: VecDeque::new(),
            accounts: BTreeMap::new(),
            window: Window::default(),
            batch_began: Duration::ZERO,
            halved_at: Duration::ZERO,
        }
    }
}

impl Turns {
    pub fn of<S: StateMachine>(machine: &S) -> Self {
        Self {
            is_slow: S::is_slow,
            request_id: S::request_id,
            users: machine.users(),
            ..Self::default()
        }
    }

    /// Ends the pause of each user whose share has changed. Returns whether the users have changed.
    pub fn set_users(&mut self, users: Users) -> bool {
        if self.users.is_same(&users) {
            return false;
        }
        for (user, account) in &mut self.accounts {
            if share(&self.users, *user) != share(&users, *user) {
                account.paused_until = Duration::ZERO;
                account.is_paused = false;
            }
        }
        self.users = users;
        true
    }

    /// Notes a user's read or write.
    #[inline]
    pub fn note_active(&mut self, user: User) {
        if user.is_some() {
            let (previous, at) = std::mem::replace(&mut self.last_active, (user, self.now));
            if previous != user && previous.is_some() && self.now < at + ACTIVE {
                self.shared_until = Some(at + ACTIVE);
            }
        }
    }

    /// Whether several users are active.
    pub fn is_shared(&self) -> bool {
        self.shared_until.is_some()
    }

    /// The bytes that make a [batch](Window::batch) for the user who has taken the most time.
    pub fn batch_limit(&self) -> Option<usize> {
        self.shared_until?;
        let all = self.accounts.values().map(|account| account.recent);
        let busiest = all.map(|(bytes, work)| (work + time_of_bytes(bytes), bytes)).max();
        let bytes = busiest
            .map_or(0.0, |(time, bytes)| bytes as f64 * self.window.batch().div_duration_f64(time));
        Some(MIN_BATCH_BYTES.max(bytes as usize))
    }

    pub fn has_window(&self, user: User) -> bool {
        user.is_some() && (self.is_shared() || share(&self.users, user).is_some())
    }

    pub fn is_paused(&self, user: User) -> bool {
        self.accounts.get(&user).is_some_and(|account| account.is_paused)
    }

    /// Whether the user is paused, or has filled its window.
    pub fn must_wait(&self, user: User) -> bool {
        self.accounts.get(&user).is_some_and(|account| {
            account.is_paused || account.unapplied > self.window.size() && self.has_window(user)
        })
    }

    pub fn is_anybody_paused(&self) -> bool {
        self.accounts.values().any(|account| account.is_paused)
    }

    /// The user's share and the rest of its pause, if clients would not wait for so long.
    pub fn exceeded_share(&self, user: User) -> Option<(u8, Duration)> {
        let rest = self.accounts.get(&user)?.paused_until.saturating_sub(self.now);
        Some((share(&self.users, user).filter(|_| rest > LONGEST_WAIT)?, rest))
    }

    /// Notes that a request has had its turn.
    pub fn note_served(&mut self, user: User, command: &[u8]) {
        if self.has_window(user)
            && let Some(id) = (self.request_id)(command)
        {
            let served = &mut self.accounts.entry(user).or_default().served;
            served.truncate(KEPT_REQUESTS - 1);
            served.push_front(id);
        }
    }

    pub fn is_served(&self, user: User, command: &[u8]) -> bool {
        let known = self.accounts.get(&user).filter(|account| !account.served.is_empty());
        known.is_some_and(|account| {
            (self.request_id)(command).is_some_and(|id| account.served.contains(&id))
        })
    }

    /// Whether the command is slow, and its user has enough of those in the log.
    pub fn awaits_slow_commands(&self, user: User, command: &[u8]) -> bool {
        let is_full = |account: &Account| account.unapplied_slow > account.extra_slow;
        self.accounts.get(&user).is_some_and(is_full) && (self.is_slow)(command)
    }

    pub fn note_waiting(&mut self, user: User, command: &[u8]) {
        if self.awaits_slow_commands(user, command) {
            self.accounts.entry(user).or_default().has_waited = true;
        }
    }

    pub fn note_logged(
        &mut self,
        index: Index,
        user: User,
        bytes: usize,
        is_slow: bool,
        applied: Index,
    ) {
        let has_window = self.has_window(user);
        if !is_slow && !has_window {
            return;
        }

        let account = self.accounts.entry(user).or_default();
        let bytes = bytes + ENTRY_OVERHEAD;
        let (recent_bytes, recent_time) = account.recent;
        let apply_time = recent_time.mul_f64(bytes as f64 / (recent_bytes + bytes) as f64);
        let estimate = time_of_bytes(bytes) + apply_time;
        account.unapplied += estimate;
        account.unapplied_slow += usize::from(is_slow);
        let all_bytes = || bytes + self.unapplied.iter().map(|entry| entry.bytes).sum::<usize>();
        let is_sample = has_window && self.window.note_logged(index, applied, self.now, all_bytes);
        self.unapplied.push_back(Unapplied {
            index,
            user,
            is_slow,
            bytes,
            estimate,
            logged_at: self.now,
            is_sample,
            apply_time: Duration::ZERO,
        });
    }

    pub fn note_batch(&mut self) {
        self.batch_began = self.now;
    }

    pub fn note_apply_time(&mut self, index: Index, took: Duration) {
        if let Ok(place) = self.unapplied.binary_search_by_key(&index, |entry| entry.index) {
            self.unapplied[place].apply_time = took;
        }
    }

    /// Returns whether a waiting command may have room now.
    pub fn note_applied(&mut self, applied: Index) -> bool {
        let before = self.unapplied.len();
        while let Some(entry) = self.unapplied.pop_front_if(|entry| entry.index <= applied) {
            let account = self.accounts.entry(entry.user).or_default();
            account.unapplied -= entry.estimate;
            account.note_work(entry.bytes, entry.apply_time);
            if entry.is_slow {
                account.unapplied_slow -= 1;
                account.extra_slow = if self.now > self.batch_began + SLOW_BATCH {
                    0
                } else {
                    MAX_EXTRA_SLOW.min(account.extra_slow + usize::from(account.has_waited))
                };
                account.has_waited &= account.unapplied_slow > 0;
            }

            let took = time_of_bytes(entry.bytes) + entry.apply_time;
            // The estimate for a long turn is too coarse to be subtracted.
            if entry.is_sample && !self.window.is_long(took) {
                self.window.note_sample(self.now.saturating_sub(entry.logged_at + took), self.now);
            }
            self.charge(entry.user, entry.logged_at, entry.apply_time, entry.bytes);
        }
        self.unapplied.len() < before
    }

    /// Ends the evaluation of a request with this many bytes, which enter the log only afterwards.
    pub fn note_evaluated(&mut self, user: User, bytes: usize, took: Duration) {
        if self.has_window(user) {
            self.accounts.entry(user).or_default().note_work(bytes, took);
            self.charge(user, self.now.saturating_sub(took), took, 0);
        }
    }

    /// Ends a turn. The user has not been idle since it `began`, so only the time after it counts
    /// as the pause.
    fn charge(&mut self, user: User, began: Duration, work: Duration, bytes: usize) {
        let took = work + time_of_bytes(bytes);
        let is_long = user.is_some() && self.is_shared() && self.window.is_long(took);
        // The bytes count once more, because those of the next request arrive during the pause.
        let for_others = (2 * took + time_of_bytes(bytes)).min(MAX_PAUSE) * u32::from(is_long);
        let for_share = share(&self.users, user)
            .map_or(Duration::ZERO, |share| took * u32::from(100 - share) / u32::from(share));
        let pause = for_others.max(for_share);
        if pause.is_zero() {
            return;
        }

        let account = self.accounts.entry(user).or_default();
        let began = began.max(std::mem::replace(&mut account.turn_ended, self.now));
        let owed_until = account.paused_until.max(began.saturating_sub(MAX_CREDIT));
        account.paused_until = owed_until + self.now.saturating_sub(began) + pause;
        if for_share < pause {
            account.paused_until = account.paused_until.min(self.now + MAX_PAUSE);
        }
        account.is_paused = account.paused_until > self.now;
    }

    pub fn tick(&mut self) {
        let now = self.now;
        self.shared_until.take_if(|until| *until <= now);
        self.accounts.values_mut().for_each(|account| {
            account.is_paused = account.paused_until > now;
        });

        if now >= self.halved_at + HALF_LIFE {
            self.halved_at = now;
            self.accounts.retain(|_, account| {
                account.extra_slow /= 2;
                account.recent = (account.recent.0 / 2, account.recent.1 / 2);
                account.recent.0 > 0 || !account.unapplied.is_zero() || account.is_paused
            });
        }
    }

    /// Forgets all unapplied commands. Call when leadership ends: the entries may never be applied.
    pub fn clear(&mut self) {
        self.unapplied.clear();
        self.accounts.clear();
        self.window = Window::default();
    }
}

/// A suspended user has none, so that its remaining commands are denied without a wait.
fn share(users: &Users, user: User) -> Option<u8> {
    users.limits(user?).share.filter(|share| *share > 0)
}

#[cfg(test)]
mod tests;
