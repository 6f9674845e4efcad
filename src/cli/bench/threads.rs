//! Blocking clients: one thread, [`Clerk`] and connection each, as in most applications.
//!
//! Each answer wakes a thread, which costs more CPU than [`Clients`](super::clients::Clients).

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam::channel::{RecvTimeoutError, bounded};
use parking_lot::Mutex;

use super::driver::{Done, GRACE_PERIOD, Generator, Phase, Pull, TICK, Work};
use super::load::Kind;
use crate::client::{Clerk, Error, Options, Stats};
use crate::kv::Op;

/// All clients of a run. Dropping them closes their sessions.
pub struct Threads {
    clerks: Vec<Clerk>,
    start: Instant,
}

impl Threads {
    /// Creates this many clients. Nothing is connected yet.
    ///
    /// # Errors
    /// If the list of servers cannot be used.
    pub fn new(servers: &[String], options: &Options, clients: usize) -> Result<Self, Error> {
        let clerk = |client: usize| {
            // Clients with the same seed would pause for the same times.
            let seed = options.seed.wrapping_add(client as u64);
            let options = options.clone();
            Clerk::with_options(servers, Options { seed, ..options })
        };
        Ok(Self {
            clerks: (0..clients).map(clerk).collect::<Result<_, _>>()?,
            start: Instant::now(),
        })
    }

    /// Waits until a request is due; `None` if no more is to be sent.
    fn next(
        &self,
        client: usize,
        phase: &Mutex<&mut dyn Phase>,
        turn: &Mutex<()>,
        over: &AtomicBool,
    ) -> Option<(Work, Duration)> {
        let _turn = turn.lock();
        while !over.load(Ordering::Relaxed) {
            let now = self.now();
            let pull = phase.lock().pull(client, now);
            match pull {
                Pull::Begin(work, intended) => return Some((work, intended)),
                Pull::Later(time) => thread::park_timeout(time.saturating_sub(now).min(TICK)),
                Pull::Never => return None,
            }
        }
        None
    }

    /// Runs `work` in a thread for each client, and calls `tick` now and then meanwhile. When
    /// `stop` is set, tells the threads that it is over, and cancels the calls that still last
    /// after a while. Returns true unless `stop` was set.
    fn run(
        &self,
        work: impl Fn(usize, &Clerk, &AtomicBool) + Sync,
        tick: impl Fn(),
        stop: &AtomicBool,
    ) -> io::Result<bool> {
        let over = AtomicBool::new(false);
        let mut stopped: Option<Duration> = None;
        tick();

        thread::scope(|scope| {
            // Nothing is sent: the channel ends when the last thread has ended.
            let (alive, ended) = bounded::<()>(1);
            for (client, clerk) in self.clerks.iter().enumerate() {
                let alive = alive.clone();
                let work = &work;
                let over = &over;
                let body = move || {
                    work(client, clerk, over);
                    drop(alive);
                };
                let named = thread::Builder::new().name("client".into());
                if let Err(error) = named.spawn_scoped(scope, body) {
                    over.store(true, Ordering::Relaxed);
                    return Err(error);
                }
            }
            drop(alive);

            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                tick();
                if stop.load(Ordering::Relaxed) {
                    over.store(true, Ordering::Relaxed);
                    let since = *stopped.get_or_insert_with(|| self.now());
                    if self.now() - since >= GRACE_PERIOD {
                        self.clerks.iter().for_each(|clerk| clerk.canceller().cancel());
                    }
                }
            }
            Ok(stopped.is_none())
        })
    }
}

impl Generator for Threads {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn count(&self) -> usize {
        self.clerks.len()
    }

    fn counts(&self) -> Stats {
        let mut sum = Stats::default();
        for stats in self.clerks.iter().map(Clerk::stats) {
            sum.calls += stats.calls;
            sum.attempts += stats.attempts;
            sum.retries += stats.retries;
            sum.repeats_in_doubt += stats.repeats_in_doubt;
            sum.sessions += stats.sessions;
            // Each client notices each change.
            sum.leader_changes = sum.leader_changes.max(stats.leader_changes);
        }
        sum
    }

    fn servers(&self) -> Vec<String> {
        self.clerks.first().map(Clerk::servers).unwrap_or_default()
    }

    fn drive(&mut self, phase: &mut dyn Phase, stop: &AtomicBool) -> io::Result<bool> {
        let phase = Mutex::new(phase);
        // One client at a time waits for the next request to be due, so that in open loop each
        // request wakes one thread and not all.
        let turn = Mutex::new(());

        let client = |client: usize, clerk: &Clerk, over: &AtomicBool| {
            while let Some((work, intended)) = self.next(client, &phase, &turn, over) {
                let (kind, result) = execute(clerk, work);
                let at = self.now();
                phase.lock().done(Done { slot: client, client, kind, intended, at, result });
            }
        };
        let tick = || phase.lock().tick(self.now(), self.counts());
        self.run(client, tick, stop)
    }
}

impl Drop for Threads {
    /// Closes all sessions at once: each may take a while if the cluster does not answer.
    fn drop(&mut self) {
        thread::scope(|scope| {
            for clerk in self.clerks.drain(..) {
                // If spawning fails, this thread closes the session.
                let _ = thread::Builder::new().spawn_scoped(scope, move || drop(clerk));
            }
        });
    }
}

/// Does the work of a client, and waits until it is done.
fn execute(clerk: &Clerk, work: Work) -> (Option<Kind>, Result<(), Error>) {
    match work {
        // The first command of a Clerk opens its session.
        Work::Open => {
            let key = Bytes::from_static(b"-");
            (None, clerk.execute(Op::Get { key }).map(drop))
        }
        // Dropping the Clerk does that.
        Work::Close => (None, Ok(())),
        Work::Ask(kind, Op::Get { key }) => (Some(kind), clerk.get(key).map(drop)),
        Work::Ask(kind, op) => (Some(kind), clerk.execute(op).map(drop)),
    }
}
