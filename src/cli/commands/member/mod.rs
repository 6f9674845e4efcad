//! `kvcli member`: lists members and changes the membership.
//!
//! The leader replies once a change is in its log; catch-up and joint consensus follow in the
//! background. This file polls the membership report until the change is complete. `args` parses
//! the command, `progress` interprets a report, and `list` formats one.

pub mod args;
pub mod list;
pub mod progress;

use std::thread;
use std::time::{Duration, Instant};

use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::escape;
use crate::cli::output::format::progress_bar;
use crate::client::{Clerk, Error, MembersChanged};
use crate::wire::members::{ChangeRequest, NO_ANSWER};
use progress::{ChangeState, Goal};

/// The maximum polling interval, reached by doubling. It is at most a fiftieth of the timeout.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node that was started just before the command may take to listen.
const START_TIME: Duration = Duration::from_secs(3);

/// A completed membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    pub message: String,
    /// The log index of the current configuration.
    pub index: u64,
    /// False if the change was already complete or in progress.
    pub is_new: bool,
}

/// Requests a change and waits for it, with a spinner at a terminal. Catch-up can take arbitrarily
/// long, so the timeout restarts whenever there is progress.
///
/// # Errors
/// If the change is refused, or on timeout or Ctrl-C. In the last two cases it continues.
pub fn change(
    clerk: &Clerk,
    change: &ChangeRequest,
    force: bool,
    interrupt: &Interrupt,
) -> Result<Done, Failure> {
    let timeout = clerk.options().deadline;
    let goal = Goal::of(change);
    let starts_by = Instant::now() + START_TIME.min(timeout);
    let mut changed = loop {
        match submit(clerk, change, force) {
            Err(Failure::Client(Error::No { reason, .. }))
                if reason.starts_with(NO_ANSWER) && Instant::now() < starts_by =>
            {
                thread::sleep(MAX_POLL_INTERVAL);
            }
            submitted => break submitted?,
        }
    };

    let bar = progress_bar("{spinner} {msg}, {elapsed}");
    let mut deadline = Instant::now() + timeout;
    let mut last_measure = None;
    let longest = MAX_POLL_INTERVAL.min(timeout / 50);
    let mut pause = longest / 20;

    loop {
        let state = clerk.members().map(|report| progress::now(&report, &goal, changed.index));
        let text = match state {
            Ok(ChangeState::Done { message, index }) => {
                return Ok(Done { message, index, is_new: changed.is_new });
            }
            Ok(ChangeState::Undone(message)) => return Err(Failure::no(message)),
            Ok(ChangeState::TooSlow(message)) => return Err(Failure::unknown(message)),
            Ok(ChangeState::Lost) => {
                changed = submit(clerk, change, force)?;
                "resubmitting the change".into()
            }
            Ok(ChangeState::Step { text, measure }) => {
                if last_measure.replace(measure) != Some(measure) {
                    deadline = Instant::now() + timeout;
                }
                text
            }
            Err(error) => error.to_string(),
        };

        if interrupt.is_set() {
            let message = "stopped waiting; the change continues, and `kvcli member list` shows it";
            return Err(Failure::Unfinished { message: message.into(), code: exit::INTERRUPTED });
        }
        if Instant::now() >= deadline {
            return Err(Failure::unknown(no_progress(timeout, &text)));
        }

        bar.set_message(escape::message(&text));
        bar.tick();
        thread::sleep(pause);
        pause = (2 * pause).min(longest);
    }
}

fn no_progress(timeout: Duration, text: &str) -> String {
    let waited = timeout.as_secs_f64();
    format!(
        "no progress for {waited:.1} s: {text}. The change continues in the background; `kvcli \
         member list` shows it, and repeating the command resumes waiting"
    )
}

/// Submits the change, rewording client errors that speak of writes.
fn submit(clerk: &Clerk, change: &ChangeRequest, force: bool) -> Result<MembersChanged, Failure> {
    let maybe = "The change may have begun: `kvcli member list` shows it, and the command is safe \
                 to repeat";
    let unfinished =
        |code, what: String| Failure::Unfinished { message: format!("{what}. {maybe}"), code };

    clerk.change_members(change.clone(), force).map_err(|error| match error {
        Error::Cancelled { maybe_executed: true } => {
            unfinished(exit::INTERRUPTED, "cancelled".into())
        }
        Error::Unknown { asked, waited } => {
            let asked: Vec<_> = asked.iter().map(ToString::to_string).collect();
            let waited = waited.as_secs_f64();
            let asked = asked.join("; ");
            let what = format!("outcome unknown: no confirmation within {waited:.1} s ({asked})");
            unfinished(exit::UNKNOWN, what)
        }
        error => Failure::Client(error),
    })
}
