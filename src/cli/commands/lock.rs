//! The commands `lock` and `elect`, which run a program while they hold a lock, and `holder`.
//!
//! The program must never overlap with the next holder. If kvcli cannot renew the lease, it
//! terminates the program before the lease expires. If kvcli itself is killed or stopped, a guard
//! process does so (`subprocess/guard.rs`). A deleted key or a revoked lease frees the lock at
//! once, and kvcli kills the program when it notices, within a third of the TTL.

use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::database::DB_0;
use crate::cli::error::{Failure, Outcome};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::shown;
use crate::cli::parse::request::{Command, LockArgs};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::duration;
use crate::cli::parse::{duration, lexer};
use crate::cli::subprocess::{self, Program};
use crate::client::{Clerk, Lock};
use crate::kv::Revision;
use crate::wire::json::text;

/// The default TTL of a lock.
const TTL: Duration = Duration::from_secs(10);

/// The minimum TTL, which has to outlast a leader election.
const MIN_TTL: Duration = Duration::from_secs(1);

/// SIGTERM is sent when the TTL divided by this remains.
const SIGTERM_DIVISOR: u32 = 4;

/// SIGKILL follows after the TTL divided by this, before expiry; at once if the lock is lost.
const SIGKILL_DIVISOR: u32 = 6;

/// The guard kills when the TTL divided by this remains: later than a running kvcli would.
const GUARD_DIVISOR: u32 = 16;

/// The initial and maximum interval for polling the program.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(50)];

pub const LOCK: Spec = Spec {
    name: "lock",
    usage: "lock NAME -- COMMAND...",
    summary: "run a program while holding a lock",
    details: "Acquires the lock in FIFO order, and exits with COMMAND's exit code, or with 1 if \
              --wait expires. RAFTKV_TOKEN holds the fencing token, which increases with each \
              holder: the protected resource should reject lower ones. The key RAFTKV_LOCK_KEY \
              exists while the lock is held, so txn if exists \"$RAFTKV_LOCK_KEY\" then ... guards \
              a write. If renewal fails, kvcli terminates COMMAND and its descendants before the \
              lock expires (SIGTERM with a quarter of --ttl left, then SIGKILL) and exits with 4. \
              They are also killed if kvcli is killed, or stays stopped until the lock is about to \
              expire. Deleting the key kills them within a third of --ttl. SIGINT, SIGTERM and \
              SIGHUP are forwarded to COMMAND.",
    examples: &["lock backup --wait 5s -- /usr/local/bin/backup"],
    options: OPTIONS,
    operands: &[Operand::Value, Operand::Program],
    required: 1,
    build: |arguments| build(arguments.required("NAME")?, None, arguments),
    ..Spec::BASE
};

pub const ELECT: Spec = Spec {
    name: "elect",
    usage: "elect NAME VALUE -- COMMAND...",
    summary: "run a program as the elected leader",
    details: "Like lock, but publishes VALUE, such as the leader's address, for holder NAME.",
    examples: &["elect scheduler 10.0.0.5:80 -- /usr/local/bin/scheduler"],
    options: OPTIONS,
    operands: &[Operand::Value, Operand::Value, Operand::Program],
    required: 2,
    build: |arguments| {
        let name = arguments.required("NAME")?;
        let value = arguments.required("VALUE")?;
        build(name, Some(value), arguments)
    },
    ..Spec::BASE
};

pub const HOLDER: Spec = Spec {
    name: "holder",
    aliases: &["leader"],
    usage: "holder NAME",
    summary: "show a lock's holder or an election's leader",
    details: "Prints the holder's value and fencing token, or else (free) with exit code 1.",
    examples: &["holder backup"],
    options: &[DB_0],
    operands: &[Operand::Value],
    required: 1,
    build: |arguments| Ok(Command::Holder { name: arguments.required("NAME")? }),
    ..Spec::BASE
};

const OPTIONS: &[Opt] = &[
    Opt::taking("--ttl", "TIME", "TTL of the lock (default 10s)"),
    Opt::taking("--wait", "TIME", "timeout for acquiring the lock"),
    DB_0,
];

fn build(name: Bytes, value: Option<Bytes>, arguments: &mut Arguments) -> Result<Command, String> {
    let mut time = |option| {
        let time = arguments.take(option);
        time.map(|time| duration(&time, option)).transpose()
    };
    let ttl = time("--ttl")?.unwrap_or(TTL);
    let wait = time("--wait")?;
    if ttl < MIN_TTL {
        return Err("--ttl must be at least 1s".into());
    }

    let program = arguments.program();
    if program.is_empty() {
        return Err("COMMAND is missing: put it after --".into());
    }
    Ok(Command::Hold(LockArgs { name, value, ttl, wait: wait.unwrap_or(Duration::MAX), program }))
}

/// Waits for the lock, runs the program, and releases the lock.
///
/// # Errors
/// [`Failure`]: the lock was not free in time, was lost, or the program cannot be started.
pub fn hold(
    clerk: &Clerk,
    password_file: Option<&Path>,
    args: &LockArgs,
    interrupt: &Interrupt,
) -> Result<Outcome, Failure> {
    let value = args.value.clone().unwrap_or_else(this_process);
    let Some(lock) = clerk.lock(&args.name, value, args.ttl, args.wait)? else {
        return Err(wait_timed_out(clerk, args));
    };

    let mut command = subprocess::command(&args.program, clerk, password_file);
    subprocess::set(&mut command, "RAFTKV_LOCK", &args.name).map_err(Failure::Input)?;
    subprocess::set(&mut command, "RAFTKV_LOCK_KEY", lock.key()).map_err(Failure::Input)?;
    command.env("RAFTKV_TOKEN", lock.token().to_string());
    let program = Program::start_guarded(command, guard_deadline(&lock, args.ttl))?;

    let (status, is_lost) = supervise(program, interrupt, &lock, args.ttl);
    let status = status.map_err(|error| {
        let name = String::from_utf8_lossy(&args.program[0]);
        Failure::Input(format!("cannot start {name}: {error}"))
    })?;
    if is_lost {
        let name = lexer::excerpt(&args.name);
        let program = lexer::word(&args.program[0]);
        return Err(Failure::unknown(format!(
            "the lock {name} was deleted or could not be renewed, so {program} was terminated"
        )));
    }

    let note = lock.release().err().map(|error| {
        let ttl = duration::shown(args.ttl);
        format!("cannot release the lock; it expires within {ttl}: {error}")
    });
    Ok(Outcome { code: subprocess::code(status), note, leave: false })
}

/// Waits for the program, terminating it before the lock expires. Returns its exit status and
/// whether it had to be terminated.
fn supervise(
    program: Program,
    interrupt: &Interrupt,
    lock: &Lock,
    ttl: Duration,
) -> (std::io::Result<ExitStatus>, bool) {
    let [mut pause, longest] = POLL_INTERVALS;
    let mut terminated_at: Option<Instant> = None;
    *interrupt.program().lock() = Some(program);

    loop {
        let mut slot = interrupt.program().lock();
        let running = slot.as_mut().expect("only this function takes the program out");
        if running.has_ended() {
            if terminated_at.is_some() {
                // Its descendants may have ignored SIGTERM.
                running.send(Signal::KILL);
            }
            let status = running.end();
            let is_lost = terminated_at.is_some() || running.has_expired();
            *slot = None;
            return (status, is_lost);
        }

        running.tend(guard_deadline(lock, ttl));
        match due_signal(ttl, lock.left(), terminated_at.map(|at| at.elapsed())) {
            Some(Signal::TERM) => {
                running.send(Signal::TERM);
                // A program that is stopped does not see the signal.
                running.send(Signal::CONT);
                terminated_at = Some(Instant::now());
            }
            Some(signal) => running.send(signal),
            None => {}
        }

        drop(slot);
        thread::sleep(pause);
        pause = (2 * pause).min(longest);
    }
}

/// The signal for a program whose lock has `left` of its `ttl`.
fn due_signal(ttl: Duration, left: Duration, since_sigterm: Option<Duration>) -> Option<Signal> {
    match since_sigterm {
        None if left <= ttl / SIGTERM_DIVISOR => Some(Signal::TERM),
        // Another client may already hold a lost lock.
        Some(time) if time >= ttl / SIGKILL_DIVISOR || left.is_zero() => Some(Signal::KILL),
        _ => None,
    }
}

fn guard_deadline(lock: &Lock, ttl: Duration) -> Duration {
    // The clock is read first, so a stop between the two reads cannot postpone the deadline.
    let now = subprocess::now();
    now.saturating_add(lock.left().saturating_sub(ttl / GUARD_DIVISOR))
}

/// The error for an expired `--wait`, naming the current holder.
fn wait_timed_out(clerk: &Clerk, args: &LockArgs) -> Failure {
    let holder = match clerk.lock_holder(&args.name) {
        Ok(Some((value, _))) => format!(": {} holds it", lexer::word(&value)),
        _ => String::new(),
    };
    let name = lexer::excerpt(&args.name);
    let wait = duration::shown(args.wait);
    Failure::no(format!("the lock {name} was not acquired within {wait}{holder}"))
}

/// The name of this machine and the id of this process.
fn this_process() -> Bytes {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}:{}", host.trim(), std::process::id()).into()
}

/// The result of `holder`: the holder's value and fencing token.
#[derive(Debug)]
pub struct Holder(pub Option<(Bytes, Revision)>);

impl Forms for Holder {
    fn is_no(&self) -> bool {
        self.0.is_none()
    }

    fn raw(&self) -> Vec<String> {
        vec![match &self.0 {
            Some((value, token)) => format!("{} token={token}", lexer::word(value)),
            None => "(free)".into(),
        }]
    }

    fn json(&self) -> Value {
        match &self.0 {
            Some((value, token)) => json!({"holder": text(value), "token": token}),
            None => json!({"holder": null}),
        }
    }

    fn table(&self) -> String {
        match &self.0 {
            Some((value, token)) => format!("{}, with token {token}", shown(Some(value))),
            None => "(free)".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(left_ms: u64, since_sigterm_ms: Option<u64>) -> Option<Signal> {
        let ms = Duration::from_millis;
        due_signal(ms(24_000), ms(left_ms), since_sigterm_ms.map(ms))
    }

    #[test]
    fn a_program_is_terminated_and_then_killed_before_its_lock_expires() {
        assert_eq!(due(6001, None), None);
        assert_eq!(due(6000, None), Some(Signal::TERM));
        assert_eq!(due(2001, Some(3999)), None);
        assert_eq!(due(2000, Some(4000)), Some(Signal::KILL));
    }

    #[test]
    fn a_program_whose_lock_is_gone_gets_no_grace_period() {
        assert_eq!(due(1, Some(0)), None);
        assert_eq!(due(0, Some(0)), Some(Signal::KILL));
    }
}
