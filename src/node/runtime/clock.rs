//! The clock of a node.

use std::time::Duration;

use super::sync;

/// How a node reads the time and sleeps. Only the simulator replaces the default.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The time since an arbitrary origin. It is monotonic, and runs on while the machine is
    /// suspended, so that a suspension is an outage like any other pause.
    pub now: fn() -> Duration,
    /// Sleeps.
    pub rest: fn(Duration),
}

impl Default for Clock {
    fn default() -> Self {
        Self { now: sync::since_boot, rest: sync::thread::sleep }
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::process::Command;
    use std::{env, thread};

    use super::*;

    /// Runs itself again in a time namespace, as on a machine that has slept for ten years.
    #[test]
    #[ignore = "needs mount unshare"]
    fn the_clock_runs_on_while_the_machine_is_suspended() {
        const SLEPT: Duration = Duration::from_hours(10 * 365 * 24);
        const INSIDE: &str = "RAFTKV_HAS_SLEPT";
        if env::var_os(INSIDE).is_some() {
            assert!((Clock::default().now)() >= SLEPT, "the clock omits a suspension");
            return;
        }

        let mut command = Command::new("unshare");
        command.args(["--time", "--boottime", &SLEPT.as_secs().to_string()]).env(INSIDE, "1");
        command.arg(env::current_exe().unwrap()).arg(thread::current().name().unwrap());
        let output = command.args(["--exact", "--ignored"]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    }
}
