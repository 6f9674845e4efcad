//! The commands `lock` and `elect`, which run a program while they hold a lock, and `holder`.
//!
//! Nobody else may get the lock while the program runs. So kvcli does not wait until the lock is
//! lost: if it cannot renew the lease, it ends the program while the lease still has time left.
//! If kvcli is killed or stopped, a guard process ends the program (`program/guard.rs`).

use std::fs;
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::catalog::{Operand, Opt, Spec, duration};
use crate::cli::dispatch::{Failure, Outcome, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Forms, shown, text};
use crate::cli::parse::parser::{Arguments, Command};
use crate::cli::parse::{duration, lexer};
use crate::cli::subprocess::{self, Program};
use crate::client::{Clerk, Lock};
use crate::kv::Revision;

/// How long a lock outlives its holder, if the command does not say it.
const TTL: Duration = Duration::from_secs(10);

/// The shortest time to live of a lock. An election of the cluster takes a part of it.
const SHORTEST_TTL: Duration = Duration::from_secs(1);

/// The program is told to end (SIGTERM) when this part of the lock's time is left.
const WARNING: u32 = 4;

/// The program is killed (SIGKILL) when this part of the lock's time has passed since then. That is
/// before the time is over. If the lock is gone, it is killed at once.
const MERCY: u32 = 6;

/// The guard kills the program when this part of the lock's time is left. That is after kvcli
/// would have done so, unless kvcli is stopped.
const LAST_RESORT: u32 = 16;

/// The first and the longest pause between two looks at the program.
const PAUSES: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(50)];

/// A lock, and the program to run while it is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The name of the lock.
    pub name: Bytes,
    /// What others read about the holder; `None`: the name of this machine and the process.
    pub value: Option<Bytes>,
    /// How long the lock outlives a holder that has died.
    pub ttl: Duration,
    /// How long to wait for the lock.
    pub wait: Duration,
    /// The program and its arguments.
    pub program: Vec<Bytes>,
}

/// The row of `lock`.
pub const LOCK: Spec = Spec {
    name: "lock",
    aliases: &[],
    usage: "lock NAME -- COMMAND...",
    summary: "run a program while holding a lock",
    details: "Waits until the lock is free, runs COMMAND, and releases the lock. Those who wait \
              get the lock in the order in which they came. kvcli exits with the exit code of \
              COMMAND. In its environment, RAFTKV_TOKEN is the fencing token: each holder has a \
              higher one than all before. Send it along to what the lock protects, and have \
              that refuse lower ones. The key RAFTKV_LOCK_KEY is there as long as the lock is \
              held, so txn if exists \"$RAFTKV_LOCK_KEY\" then ... changes nothing after that. \
              If kvcli cannot renew the lock, it ends COMMAND with all processes that it has \
              started before anybody else can get the lock: with SIGTERM when a quarter of \
              --ttl is left, and soon after with SIGKILL; then kvcli exits with 4. They are \
              also killed if kvcli is killed, or stays stopped until the lock is about to \
              expire. SIGINT, SIGTERM and SIGHUP for kvcli go to COMMAND. If \
              the lock is not free within --wait, kvcli exits with 1.",
    examples: &[
        "lock backup -- /usr/local/bin/backup --full",
        "lock backup --wait 5s --ttl 30s -- sh -c 'echo $RAFTKV_TOKEN'",
    ],
    options: OPTIONS,
    operands: &[Operand::Value, Operand::Program],
    required: 1,
    repeats: false,
    build: |arguments| {
        let name = arguments.required("NAME")?;
        build(name, None, arguments)
    },
};

/// The row of `elect`.
pub const ELECT: Spec = Spec {
    name: "elect",
    aliases: &[],
    usage: "elect NAME VALUE -- COMMAND...",
    summary: "run a program while being the leader",
    details: "As lock; holder NAME shows VALUE to everybody, such as the address of the leader.",
    examples: &["elect scheduler 10.0.0.5:80 -- /usr/local/bin/scheduler"],
    options: OPTIONS,
    operands: &[Operand::Value, Operand::Value, Operand::Program],
    required: 2,
    repeats: false,
    build: |arguments| {
        let name = arguments.required("NAME")?;
        let value = arguments.required("VALUE")?;
        build(name, Some(value), arguments)
    },
};

/// The row of `holder`.
pub const HOLDER: Spec = Spec {
    name: "holder",
    aliases: &["leader"],
    usage: "holder NAME",
    summary: "show who holds a lock, or leads",
    details: "The answer is what the holder says of itself, and its fencing token. If nobody holds \
              the lock, the answer is (free), and as a single command kvcli exits with 1.",
    examples: &["holder backup", "leader scheduler"],
    options: &[],
    operands: &[Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let name = arguments.required("NAME")?;
        Ok(Command::Holder { name })
    },
};

const OPTIONS: &[Opt] = &[
    Opt::taking(
        "--ttl",
        "TIME",
        "how long a dead holder keeps the lock; 10s without it",
    ),
    Opt::taking("--wait", "TIME", "give up if the lock is not free by then"),
];

fn build(name: Bytes, value: Option<Bytes>, arguments: &mut Arguments) -> Result<Command, String> {
    let mut time = |option| {
        let time = arguments.take(option);
        time.map(|time| duration(&time, option)).transpose()
    };
    let (ttl, wait) = (time("--ttl")?.unwrap_or(TTL), time("--wait")?);
    if ttl < SHORTEST_TTL {
        return Err("--ttl is at least 1s".into());
    }
    let program = arguments.program();
    if program.is_empty() {
        return Err("COMMAND is missing: write it behind --".into());
    }
    Ok(Command::Hold(Holding {
        name,
        value,
        ttl,
        wait: wait.unwrap_or(Duration::MAX),
        program,
    }))
}

/// Waits for the lock, runs the program, and releases the lock.
///
/// # Errors
/// [`Failure`]: the lock was not free in time, was lost, or the program cannot be started.
pub fn hold(clerk: &Clerk, wish: &Holding, interrupt: &Interrupt) -> Result<Outcome, Failure> {
    let value = wish.value.clone().unwrap_or_else(this_process);
    let Some(lock) = clerk.lock(&wish.name, value, wish.ttl, wish.wait)? else {
        return Err(taken(clerk, wish));
    };
    let mut command = subprocess::command(&wish.program, clerk);
    subprocess::set(&mut command, "RAFTKV_LOCK", &wish.name);
    subprocess::set(&mut command, "RAFTKV_LOCK_KEY", lock.key());
    command.env("RAFTKV_TOKEN", lock.token().to_string());
    let program = Program::start_guarded(command, guard_deadline(&lock, wish.ttl))?;
    let (status, is_lost) = attend(program, interrupt, &lock, wish.ttl);
    let status = status.map_err(|error| {
        let name = String::from_utf8_lossy(&wish.program[0]);
        Failure::Input(format!("cannot start {name}: {error}"))
    })?;
    if is_lost {
        let (name, program) = (lexer::word(&wish.name), lexer::word(&wish.program[0]));
        return Err(Failure::Unfinished {
            sentence: format!("the lock {name} could not be kept, so {program} was ended"),
            code: exit::UNKNOWN,
        });
    }
    let note = lock.release().err().map(|error| {
        let ttl = duration::shown(wish.ttl);
        format!("the lock is free only after {ttl}: {error}")
    });
    Ok(Outcome {
        code: subprocess::code(status),
        note,
        leave: false,
    })
}

/// Waits for the end of the program, and ends it before the lock is lost. Returns how the program
/// ended, and whether it was told to.
fn attend(
    program: Program,
    interrupt: &Interrupt,
    lock: &Lock,
    ttl: Duration,
) -> (std::io::Result<ExitStatus>, bool) {
    let [mut pause, longest] = PAUSES;
    let mut kill_at = None;
    *interrupt.program().lock() = Some(program);
    loop {
        let mut slot = interrupt.program().lock();
        let running = slot
            .as_mut()
            .expect("only this function takes the program out");
        if running.has_ended() {
            if kill_at.is_some() {
                // Processes that it has started may not have obeyed.
                running.send(Signal::KILL);
            }
            let status = running.end();
            let is_lost = kill_at.is_some() || running.has_expired();
            *slot = None;
            return (status, is_lost);
        }
        running.tend(guard_deadline(lock, ttl));
        match kill_at {
            None if lock.left() <= ttl / WARNING => {
                running.send(Signal::TERM);
                // A program that is stopped does not see the signal.
                running.send(Signal::CONT);
                kill_at = Some(Instant::now() + ttl / MERCY);
            }
            // Once the lock is gone, somebody else may have it.
            Some(time) if Instant::now() >= time || !lock.is_held() => {
                running.send(Signal::KILL);
            }
            _ => {}
        }
        drop(slot);
        thread::sleep(pause);
        pause = (2 * pause).min(longest);
    }
}

fn guard_deadline(lock: &Lock, ttl: Duration) -> Duration {
    // The clock is read first, so a stop between the two reads cannot postpone the deadline.
    let now = subprocess::now();
    now.saturating_add(lock.left().saturating_sub(ttl / LAST_RESORT))
}

/// Says who has the lock that was not free in time.
fn taken(clerk: &Clerk, wish: &Holding) -> Failure {
    let holder = match clerk.lock_holder(&wish.name) {
        Ok(Some((value, _))) => format!(": {} has it", lexer::word(&value)),
        _ => String::new(),
    };
    let (name, wait) = (lexer::word(&wish.name), duration::shown(wish.wait));
    Failure::Unfinished {
        sentence: format!("the lock {name} was not free within {wait}{holder}"),
        code: exit::NO,
    }
}

/// The name of this machine and the id of this process.
fn this_process() -> Bytes {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}:{}", host.trim(), std::process::id()).into()
}

/// The answer to `holder`: what the holder says of itself, and its token.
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
