//! Samples the commands that a thread executes.
//!
//! Every heavy command is sampled, and stands for itself. A light one is sampled after a random
//! gap, and stands for all light commands in that gap. The state belongs to the thread, like the
//! store's meter of work, and never affects the result of a command.

use std::cell::{Cell, RefCell};
use std::hash::{Hash, Hasher};

use rustc_hash::FxHasher;

use super::{OWN, Origin};
use crate::users::Principal;

/// A command with this much work is always sampled. A step of work takes about a nanosecond.
pub(super) const HEAVY_WORK: u64 = 500_000;
/// The largest mean gap between two samples, which bounds their cost under load.
pub(super) const MAX_GAP: u32 = 64;
/// Longer keys are cut.
pub(super) const MAX_KEY_BYTES: usize = 256;
/// `kvcli doctor` asks each node whether this key exists.
pub const PROBE_KEY: &[u8] = b"kvcli doctor";

/// What a sampled command does.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    pub database: u8,
    /// A random one of its keys. It does not stand for the others, or one large `MSET` would make
    /// a cold key the hottest.
    pub key: Option<Box<[u8]>>,
    /// False for an attempt that will be repeated, and for the logged writes of a script. Their
    /// time counts, but the client has made only one call.
    pub is_call: bool,
    /// Whether a node or `kvcli` has sent it for its own purposes.
    pub is_own: bool,
    /// What it adds to the log, if it is logged.
    pub bytes: usize,
    /// The [`fingerprint`] of a Redis command, or 0.
    pub fingerprint: u64,
}

/// Tells the commands of a pipeline apart, without reading long ones to their end.
pub fn fingerprint(name: &str, arguments: &[&[u8]]) -> u64 {
    let mut hasher = FxHasher::default();
    // A node may send the read-only form of its client's command.
    name.trim_end_matches("_ro").hash(&mut hasher);
    for word in arguments.iter().take(16) {
        (word.len(), &word[..word.len().min(MAX_KEY_BYTES)]).hash(&mut hasher);
    }
    hasher.finish()
}

impl Command {
    pub fn new(
        name: &'static str,
        database: u8,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Self {
        // Reservoir sampling: the nth key replaces the choice with a probability of 1/n.
        let mut chosen = None;
        for (key, count) in keys.into_iter().zip(1..) {
            if STATE.with(State::random).is_multiple_of(count) {
                chosen = Some(key);
            }
        }
        let cut = |key: &[u8]| key[..key.len().min(MAX_KEY_BYTES)].into();
        Self { database, key: chosen.map(|key| cut(key.as_ref())), ..Self::without_key(name) }
    }

    pub fn without_key(name: &'static str) -> Self {
        Self {
            name,
            database: 0,
            key: None,
            is_call: true,
            is_own: false,
            bytes: 0,
            fingerprint: 0,
        }
    }

    pub fn own(name: &'static str) -> Self {
        Self { is_own: true, ..Self::without_key(name) }
    }

    pub fn origin(&self, principal: Principal) -> Origin {
        Origin::new(principal, self.database, if self.is_own { OWN } else { self.name })
    }

    pub fn counted_if(self, is_call: bool) -> Self {
        Self { is_call, ..self }
    }
}

#[derive(Debug)]
pub struct Sample {
    pub command: Command,
    pub work: u64,
    /// How many commands it stands for.
    pub weight: u32,
}

/// The samples of one request.
#[derive(Debug, Default)]
pub struct Samples {
    pub all: Vec<Sample>,
    /// The work of all its commands, sampled or not.
    pub work: u64,
}

impl Samples {
    /// The heaviest command, if heavy ones have done most of the request's work.
    pub fn dominant(&self) -> Option<&Sample> {
        let heavy = self.all.iter().filter(|sample| sample.work >= HEAVY_WORK);
        let is_dominant = heavy.clone().map(|sample| sample.work).sum::<u64>() > self.work / 2;
        heavy.max_by_key(|sample| sample.work).filter(|_| is_dominant)
    }
}

struct State {
    is_on: Cell<bool>,
    work: Cell<u64>,
    has_samples: Cell<bool>,
    /// The current gap, and how many of its commands are left.
    gap: Cell<u32>,
    left: Cell<u32>,
    mean_gap: Cell<u32>,
    seed: Cell<u32>,
}

thread_local! {
    static STATE: State = const {
        State {
            is_on: Cell::new(false),
            work: Cell::new(0),
            has_samples: Cell::new(false),
            gap: Cell::new(1),
            left: Cell::new(1),
            mean_gap: Cell::new(1),
            seed: Cell::new(1),
        }
    };
    /// This is no field of the state: a thread-local with a destructor is checked at every access.
    static SAMPLES: RefCell<Vec<Sample>> = const { RefCell::new(Vec::new()) };
}

impl State {
    /// Marsaglia's xorshift.
    fn random(&self) -> u32 {
        let mut number = self.seed.get();
        number ^= number << 13;
        number ^= number >> 17;
        number ^= number << 5;
        self.seed.set(number);
        number
    }
}

/// A gap with this mean. A fixed one would miss every other command of a client that alternates.
pub(super) fn draw_gap(mean: u32) -> u32 {
    1 + STATE.with(State::random) % (2 * mean - 1)
}

/// Reports a command that has run. Only a sampled one is described.
#[inline]
pub fn note(work: u64, describe: impl Fn() -> Command) {
    let is_due = STATE.with(|state| {
        state.work.update(|total| total.wrapping_add(work));
        work >= HEAVY_WORK || state.left.replace(state.left.get() - 1) == 1
    });
    if is_due {
        record(work, &describe);
    }
}

#[cold]
fn record(work: u64, describe: &dyn Fn() -> Command) {
    STATE.with(|state| {
        let mut weight = 1;
        if state.left.get() == 0 {
            state.left.set(draw_gap(state.mean_gap.get()));
            weight = state.gap.replace(state.left.get());
        }
        if !state.is_on.get() {
            return;
        }

        let sample = Sample { command: describe(), work, weight };
        let count = SAMPLES.with_borrow_mut(|samples| {
            samples.push(sample);
            samples.len()
        });
        state.has_samples.set(true);
        // One request may have a million commands, and the account sets the gap only afterwards.
        state.mean_gap.update(|mean| mean.max(count as u32 / 4));
    });
}

/// Collects this thread's samples until it is dropped.
pub struct Sampling(());

impl Sampling {
    #[inline]
    pub fn begin() -> Self {
        STATE.with(|state| {
            state.is_on.set(true);
            state.work.set(0);
        });
        Self(())
    }

    /// The samples since the last call. Most requests have none.
    #[inline(always)]
    pub fn take(&self) -> Option<Samples> {
        let (work, has_samples) = STATE.with(|state| (state.work.take(), state.has_samples.get()));
        has_samples.then(|| take_samples(work))
    }
}

#[cold]
fn take_samples(work: u64) -> Samples {
    STATE.with(|state| state.has_samples.set(false));
    Samples { all: SAMPLES.take(), work }
}

impl Drop for Sampling {
    #[inline]
    fn drop(&mut self) {
        STATE.with(|state| state.is_on.set(false));
        self.take();
    }
}

/// Sets the mean of this thread's later gaps.
pub(super) fn set_mean_gap(mean: u32) {
    STATE.with(|state| state.mean_gap.set(mean));
}
