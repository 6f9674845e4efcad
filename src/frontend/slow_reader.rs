//! Paces a reply that is sent in pieces from a copy of the state.
//!
//! The copy keeps overwritten data in memory, so a client that reads too slowly loses it.

use std::thread;
use std::time::{Duration, Instant};

use super::forwarder::Forwarder;
use crate::memory::pressure::Pressure;
use crate::memory::process::resident_bytes;

/// A reply pauses while its client has more unread bytes than this.
const MAX_UNREAD: usize = 4 << 20;
/// How long a client may read nothing, and how long it may take in all.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
const LONGEST_STREAM: Duration = Duration::from_secs(300);
/// After this long, a client that is behind counts as slow.
const SLOW_READER: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(2);

/// Why a reply must end early.
pub enum GiveUp {
    Closed,
    /// The client is too slow, for this reason.
    Slow(&'static str),
}

pub struct Pace {
    began: Instant,
    /// The process's resident bytes when the reply began.
    resident: u64,
    memory_limit: Option<u64>,
}

impl Pace {
    pub fn begin(forwarder: &Forwarder) -> Self {
        Self {
            began: Instant::now(),
            resident: resident_bytes().unwrap_or(0),
            memory_limit: forwarder.memory_plan().memory(),
        }
    }

    /// Waits until the client has room for a piece. `unread` is `None` once the reply has no use.
    /// `on_slow` is called at most once.
    pub fn await_room(
        &self,
        unread: impl Fn() -> Option<usize>,
        on_slow: impl FnOnce(),
    ) -> Result<(), GiveUp> {
        let mut on_slow = Some(on_slow);
        let mut progress = (usize::MAX, Instant::now());
        loop {
            let unread = unread().ok_or(GiveUp::Closed)?;
            if unread != progress.0 {
                progress = (unread, Instant::now());
            }
            if Instant::now() > (self.began + LONGEST_STREAM).min(progress.1 + LONGEST_PAUSE) {
                return Err(GiveUp::Slow("it reads a large reply too slowly"));
            }
            if unread <= MAX_UNREAD {
                return Ok(());
            }

            if self.began.elapsed() > SLOW_READER {
                on_slow.take().into_iter().for_each(|on_slow| on_slow());
                let now = resident_bytes().unwrap_or(0);
                let pressure = |limit| Pressure::of_optional_copy(limit, self.resident, now);
                if self.memory_limit.map(pressure) >= Some(Pressure::High) {
                    let why = "it reads a large reply slowly while the node is short of memory";
                    return Err(GiveUp::Slow(why));
                }
            }
            thread::sleep(POLL);
        }
    }
}
