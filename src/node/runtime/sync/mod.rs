//! Locks, channels, threads and the clock. The `shuttle` feature replaces them for schedule tests.

#[cfg(feature = "shuttle")]
pub mod explored;
#[cfg(feature = "shuttle")]
pub(crate) use explored::*;

#[cfg(not(feature = "shuttle"))]
pub(crate) use real::*;

#[cfg(not(feature = "shuttle"))]
mod real {
    pub use std::sync::atomic::{AtomicBool, AtomicU64};
    pub use std::thread;

    use std::time::Duration;

    pub use crossbeam::channel::{Receiver, bounded};
    use crossbeam::sync::{Parker, Unparker};
    pub use parking_lot::{Condvar, Mutex, MutexGuard};
    use rustix::time::{ClockId, clock_gettime};

    /// Sends a wake-up that neither blocks nor gets lost. It uses a parker, because a channel spins
    /// before it sleeps and would take the CPU from the thread that it waits for.
    pub struct Nudger(Unparker);

    /// The receiving end of a [`Nudger`].
    pub struct Nudged(Parker);

    /// A channel with room for one token: the two ends of a signal.
    pub fn nudges() -> (Nudger, Nudged) {
        let parker = Parker::new();
        (Nudger(parker.unparker().clone()), Nudged(parker))
    }

    impl Nudger {
        pub fn nudge(&self) {
            self.0.unpark();
        }
    }

    impl Nudged {
        /// Waits for the token and takes it.
        pub fn wait(&self) {
            self.0.park();
        }

        /// As [`wait`](Self::wait), but no longer than `timeout`.
        pub fn wait_for(&self, timeout: Duration) {
            self.0.park_timeout(timeout);
        }
    }

    /// Lowers the calling thread's priority, where the OS allows it.
    pub fn lower_priority() {
        #[cfg(target_os = "linux")]
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
    }

    pub fn now() -> std::time::Instant {
        std::time::Instant::now()
    }

    /// Unlike [`now`], this includes the time for which the machine was suspended.
    pub fn since_boot() -> Duration {
        let time = clock_gettime(ClockId::Boottime);
        Duration::try_from(time).expect("the time since boot is positive")
    }
}
