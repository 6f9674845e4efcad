//! Reading the input behind a blocking command.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};

/// The most input behind a blocking command that the node reads.
pub const MAX_READ_AHEAD: usize = 32 << 20;

/// Keeps a connection reading while its command may wait. TCP reports that a client has left only
/// after all of its input, and an element that is popped for such a client is lost.
#[derive(Default)]
pub struct ReadAhead(pub(super) Weak<Input>);

/// The input behind one blocking command.
pub(super) struct Input {
    pub is_full: AtomicBool,
    pub on_full: Box<dyn Fn() + Send + Sync>,
}

impl ReadAhead {
    /// Whether to read more, with this many bytes in the buffer. Beyond the limit the wait ends.
    pub fn wants_more(&self, buffered: usize) -> bool {
        self.0.upgrade().is_some_and(|input| {
            if buffered >= MAX_READ_AHEAD && !input.is_full.swap(true, Ordering::SeqCst) {
                (input.on_full)();
            }
            buffered < MAX_READ_AHEAD
        })
    }
}
