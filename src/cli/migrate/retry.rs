//! The retry policy of an import from a running server, for every call to either side.
//!
//! The first contact is not retried, so a wrong address fails at once. After it, a side may be
//! unavailable for [`MAX_OUTAGE`] at a time. A refusal, such as a missing right, is final.

use std::io::{self, ErrorKind};
use std::thread;
use std::time::{Duration, Instant};

use crate::cli::error::Failure;
use crate::client::{Clerk, Options};

/// How long either side may be unavailable.
pub const MAX_OUTAGE: Duration = Duration::from_secs(60);
const MIN_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_millis(500);

pub trait Transient {
    /// Whether a restart, a failover or a network fault can explain this error.
    fn is_transient(&self) -> bool;
}

impl Transient for io::Error {
    fn is_transient(&self) -> bool {
        match self.kind() {
            // A proxy closes the connection during the TLS handshake while its server is down.
            ErrorKind::Other => self.to_string() == crate::tls::HUNG_UP,
            ErrorKind::InvalidData
            | ErrorKind::InvalidInput
            | ErrorKind::NotFound
            | ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::StorageFull
            | ErrorKind::QuotaExceeded
            | ErrorKind::FileTooLarge
            | ErrorKind::Unsupported => false,
            // This includes a failed name lookup, whose kind cannot be named.
            _ => true,
        }
    }
}

/// A series of failed attempts.
#[derive(Default)]
pub struct Outage {
    since: Option<Instant>,
}

impl Outage {
    /// Waits until the next attempt is due. Returns false if the outage has lasted too long.
    pub fn pause(&mut self) -> bool {
        let lasted = self.since.get_or_insert_with(Instant::now).elapsed();
        if lasted >= MAX_OUTAGE {
            return false;
        }
        thread::sleep(lasted.clamp(MIN_DELAY, MAX_DELAY));
        true
    }
}

/// Makes a call that is safe to repeat, and returns the result of its last attempt.
pub fn run<T, E: Transient>(
    is_wanted: &dyn Fn() -> bool,
    mut call: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut outage = Outage::default();
    loop {
        match call() {
            Err(error) if error.is_transient() && is_wanted() && outage.pause() => {}
            result => return result,
        }
    }
}

/// A Clerk that outlasts an outage, and that Ctrl-C does not cancel. The Clerk retries by itself,
/// because only its session can repeat a write without executing it twice.
pub fn outlasting_outages(clerk: &Clerk) -> Result<Clerk, Failure> {
    let options =
        Options { deadline: clerk.options().deadline.max(MAX_OUTAGE), ..clerk.options().clone() };
    Ok(Clerk::over(clerk.transport(), clerk.servers(), options)?.trusting())
}
