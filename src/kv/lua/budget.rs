//! The time that the scripts of one request share.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::{Host, Input, Program, Registered, Script, engine};
use crate::resp::Value;
use crate::util::time_slice;

/// The time for compiling all scripts of a request.
const COMPILE_TIME: Duration = Duration::from_secs(1);
/// Once scripts have run this long, the rest are left for another request.
const FULL_TIME: Duration = Duration::from_millis(20);
/// Likewise, once compiling has taken this long.
const FULL_COMPILE_TIME: Duration = Duration::from_millis(100);

/// Waiting for a CPU extends the time limit up to this. Other writes time out soon after.
const MAX_WALL_TIME: Duration = Duration::from_secs(3);

thread_local! {
    /// The time that the current script may run beyond its deadline.
    static EXTENSION: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static WAITING: Cell<Option<Waiting>> = const { Cell::new(None) };
}

/// Measures how long this thread has been without a CPU.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "lua"), allow(dead_code))]
struct Waiting {
    since: Instant,
    cpu_time: Duration,
    /// How much further waiting may extend the deadline. This enforces [`MAX_WALL_TIME`].
    allowed: Duration,
}

impl Waiting {
    fn begin(allowed: Duration) -> Self {
        Self { since: Instant::now(), cpu_time: crate::util::time_slice::cpu_time(), allowed }
    }
}

/// Whether a script that is this far beyond its deadline must stop. Reading the CPU time is a
/// system call, so it happens only when the script has no other time left.
#[cfg(feature = "lua")]
pub(super) fn is_late(overdue: Duration) -> bool {
    if overdue >= EXTENSION.get()
        && let Some(before) = WAITING.get()
    {
        let mut now = Waiting::begin(before.allowed);
        let used = now.cpu_time.saturating_sub(before.cpu_time);
        let waited = (now.since - before.since).saturating_sub(used).min(now.allowed);
        now.allowed -= waited;
        WAITING.set(Some(now));
        extend_time(waited);
    }

    overdue >= EXTENSION.get()
}

/// Gives more time to the script that runs on this thread, or that is about to.
pub fn extend_time(extra: Duration) {
    EXTENSION.set(EXTENSION.get() + extra);
}

/// Compiles and runs scripts, and counts the time of both.
pub struct TimeBudget {
    time_limit: Duration,
    pub(super) compile_limit: Duration,
    running: Duration,
    compiling: Duration,
    /// The thread's CPU time at the start.
    cpu_began: Duration,
}

impl TimeBudget {
    pub fn new(time_limit: Duration) -> Self {
        EXTENSION.take();
        let waiting = Waiting::begin(MAX_WALL_TIME.saturating_sub(time_limit));
        WAITING.set(Some(waiting));
        Self {
            time_limit,
            compile_limit: COMPILE_TIME,
            running: Duration::ZERO,
            compiling: Duration::ZERO,
            cpu_began: waiting.cpu_time,
        }
    }

    /// Whether a further script should wait for another request. Those of a transaction cannot, so
    /// they get what is left of the limits.
    pub fn is_spent(&self) -> bool {
        time_slice::is_over(self.running, FULL_TIME)
            || time_slice::is_over(self.compiling, FULL_COMPILE_TIME)
    }

    /// The time of all scripts so far.
    pub fn used(&self) -> Duration {
        self.running + self.compiling
    }

    /// The time since [`used`](Self::used) was `before`, without long waits for a CPU.
    pub fn busy_since(&self, before: Duration) -> Duration {
        let passed = self.used() - before;
        if passed < FULL_TIME / 4 {
            return passed;
        }
        passed.min(Waiting::begin(Duration::ZERO).cpu_time.saturating_sub(self.cpu_began))
    }

    /// Checks that a script compiles. The error is a reply.
    pub fn compile(&mut self, script: Script<'_>) -> Result<(), Value> {
        self.prepare(script.into()).map(drop)
    }

    /// Runs the code of a library, and returns its functions. The error is a reply.
    pub fn register(&mut self, library: Script<'_>) -> Result<Vec<Registered>, Value> {
        let prepared = self.prepare(Program::Function { library, name: "", user: None })?;
        let began = Instant::now();
        let result = prepared.register(library, self.time_left());
        self.running += began.elapsed();
        result
    }

    fn time_left(&self) -> Duration {
        let used = self.running.saturating_sub(FULL_TIME);
        self.time_limit.saturating_sub(used)
    }

    fn prepare(&mut self, program: Program<'_>) -> Result<engine::Prepared, Value> {
        let began = Instant::now();
        let result = engine::prepare(program, self.compile_limit.saturating_sub(self.compiling));
        let elapsed = began.elapsed();
        self.compiling += elapsed;

        // Waiting for the compiler has its own limit.
        WAITING.set(
            WAITING.get().map(|waiting| Waiting { since: waiting.since + elapsed, ..waiting }),
        );
        result
    }

    /// Runs a script. An error that it raises is a reply. The outer error says which limit it has
    /// exceeded.
    pub fn run<'a>(
        &mut self,
        program: impl Into<Program<'a>>,
        input: Input<'_>,
        host: &mut Host<'_>,
    ) -> Result<Value, String> {
        let program = program.into();
        let prepared = match self.prepare(program) {
            Ok(prepared) => prepared,
            Err(reply) => return Ok(reply),
        };

        let began = Instant::now();
        let left = self.time_left();
        let result = prepared.run(program, input, left, host);
        self.running += began.elapsed();
        self.time_limit = self.time_limit.saturating_add(EXTENSION.take());
        result
    }
}
