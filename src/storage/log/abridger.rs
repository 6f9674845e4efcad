//! Bounds the memory for a log that is read from disk, which may be as large as the state.
//!
//! An *abridged* log has all entries up to a number of bytes. Of the later ones it has the first
//! entry of each term, the configurations, the last entry and the commands that the caller selects.
//! That is enough to start the Raft core, which asks for the others when it applies them.

use crate::raft::{Entry, Payload};

type Selector = Box<dyn Fn(&[u8]) -> bool>;

pub(crate) struct Abridger {
    /// The bytes that may still be added before entries are left out.
    room: usize,
    selects: Selector,
}

impl Abridger {
    pub fn after(bytes: usize) -> Self {
        Self { room: bytes, selects: Box::new(|_| false) }
    }

    pub fn keeping(self, selects: impl Fn(&[u8]) -> bool + 'static) -> Self {
        Self { selects: Box::new(selects), ..self }
    }

    /// Appends the next entry of the log. Truncating `entries` between calls is safe, because an
    /// entry is kept or dropped regardless of those after it.
    pub fn push(&mut self, entries: &mut Vec<Entry>, entry: Entry) {
        self.room = self.room.saturating_sub(entry.weight());
        if self.room == 0
            && let [.., before, last] = &entries[..]
            && before.id.term == last.id.term
            && matches!(&last.payload, Payload::Command(command) if !(self.selects)(command))
        {
            entries.pop();
        }
        entries.push(entry);
    }
}
