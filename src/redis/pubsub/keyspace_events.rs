//! Decides which keyspace events a change causes, by the setting `notify-keyspace-events`.
//!
//! Events have the names and classes of Redis. Until that is set, they are those of `AKE`: libraries
//! could otherwise turn them on only as administrators.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crossbeam::atomic::AtomicCell;

use crate::kv::collection::Kind;
use crate::kv::history::feed::{Effect, FLUSH, Notice};

/// The letters of the setting, in the order in which Redis prints them. `A` stands for the first
/// [`IN_ALL`] of them.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
const IN_ALL: usize = 10;

/// A value of Redis's setting `notify-keyspace-events`, such as `KEA`, which is parsed from text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventClasses(u16);

impl EventClasses {
    const ALL: u16 = (1 << IN_ALL) - 1;
    /// `AKE`
    const DEFAULT: Self = Self(Self::ALL | 0b110 << IN_ALL);

    fn bit(letter: u8) -> Option<u16> {
        let place = LETTERS.iter().position(|known| *known == letter);
        place.map(|place| 1 << place)
    }

    fn has(self, letter: u8) -> bool {
        Self::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }
}

impl FromStr for EventClasses {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bits = 0;
        for letter in text.bytes() {
            let bit = Self::bit(letter).or((letter == b'A').then_some(Self::ALL));
            bits |= bit.ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
        }
        Ok(Self(bits))
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut letters = LETTERS;
        if self.0 & Self::ALL == Self::ALL {
            f.write_str("A")?;
            letters = &LETTERS[IN_ALL..];
        }
        for letter in letters.iter().filter(|letter| self.has(**letter)) {
            write!(f, "{}", char::from(*letter))?;
        }
        Ok(())
    }
}

/// The setting of a node. Clones share it.
#[derive(Clone, Default)]
pub struct KeyspaceEvents(Arc<AtomicCell<Option<EventClasses>>>);

/// Which of the two channels of an event a message goes to.
#[derive(Clone, Copy)]
pub enum Channel {
    Keyspace,
    Keyevent,
}

impl KeyspaceEvents {
    pub fn set(&self, classes: EventClasses) {
        self.0.store(Some(classes));
    }

    pub fn is_set(&self) -> bool {
        self.0.load().is_some()
    }

    fn classes(&self) -> EventClasses {
        self.0.load().unwrap_or(EventClasses::DEFAULT)
    }

    /// The value for `CONFIG GET`.
    pub fn text(&self) -> String {
        self.classes().to_string()
    }

    /// Calls `publish` with each event of a change, once for each channel that is turned on.
    pub fn each(&self, notice: &Notice, mut publish: impl FnMut(Channel, &[u8])) {
        let classes = self.classes();
        let is_on = |letter| classes.has(letter);
        let mut emit = |event: &[u8]| {
            for (letter, channel) in [(b'K', Channel::Keyspace), (b'E', Channel::Keyevent)] {
                if is_on(letter) {
                    publish(channel, event);
                }
            }
        };

        let cause = notice.cause;
        if cause.is_new && is_on(b'n') {
            emit(b"new");
        }
        let event = match cause.event {
            [] => effect_name(notice.effect),
            event => Some(event),
        };
        if let Some(event) = event
            && class(notice.effect, event).is_some_and(is_on)
        {
            emit(event);
        }
        if cause.sets_ttl && is_on(b'g') {
            emit(b"expire");
        }
    }
}

/// The event of a change whose command names none.
fn effect_name(effect: Effect<'_>) -> Option<&[u8]> {
    match effect {
        Effect::Set => Some(b"set"),
        Effect::Deleted => Some(b"del"),
        Effect::Expired => Some(b"expired"),
        Effect::Evicted => Some(b"evicted"),
        Effect::Changed(_, _, event) => Some(event),
        Effect::Ttl | Effect::StreamEvent | Effect::Swapped | Effect::Message(_) => None,
    }
}

/// The letter of an event's class; `None` if Redis has no such event.
fn class(effect: Effect, event: &[u8]) -> Option<u8> {
    Some(match (effect, event) {
        _ if event == FLUSH.as_bytes() => return None,
        (_, b"rename_to" | b"move_to" | b"copy_to" | b"restore") => b'g',
        (Effect::Set, _) => b'$',
        (Effect::Expired, _) => b'x',
        (Effect::Evicted, _) => b'e',
        (Effect::Changed(Kind::List, ..), _) => b'l',
        (Effect::Changed(Kind::Set, ..), _) => b's',
        (Effect::Changed(Kind::Hash, ..), _) => b'h',
        (Effect::Changed(Kind::SortedSet, ..), _) => b'z',
        (Effect::Changed(Kind::Stream, ..) | Effect::StreamEvent, _) => b't',
        _ => b'g',
    })
}
