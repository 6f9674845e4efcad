//! The changes of a history sorted by key, for answering many watches from it.

use super::{Event, History};
use crate::kv::api::watch::{Position, Watch};

/// Valid only for the history from which it was built.
#[derive(Debug)]
pub(in crate::kv) struct KeyIndex(Vec<Place>);

/// Where a change is. The order is that of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    position: Position,
    block: usize,
    offset: usize,
}

impl KeyIndex {
    pub fn new(history: &History) -> Self {
        let mut keys = Vec::with_capacity(history.len);
        let mut position = Position::before(0);
        for (block, changes) in history.blocks.iter().enumerate() {
            let start = if block == 0 { history.start } else { 0 };
            for (offset, event) in (start..).zip(changes.events(start)) {
                position = position.max(Position::before(event.revision));
                let place = Place { position, block, offset };
                keys.push((event.key, place));
                position.skip += 1;
            }
        }

        keys.sort_unstable();
        Self(keys.into_iter().map(|(_, place)| place).collect())
    }

    /// The changes in a watch's range from `from` on, in order. `None` if the range has more than
    /// `most` changes.
    pub fn find<'a>(
        &self,
        history: &'a History,
        watch: &Watch,
        from: Position,
        max_changes: usize,
    ) -> Option<impl Iterator<Item = (Position, Event<'a>)> + use<'a>> {
        let event = move |place: &Place| history.blocks[place.block].at(place.offset);
        let below = |bound: &[u8]| self.0.partition_point(|place| event(place).key < bound);
        let start = below(&watch.start);
        let end = watch.end.as_deref().map_or(self.0.len(), below).max(start);
        if end - start > max_changes {
            return None;
        }

        let places = self.0[start..end].iter().copied();
        let mut places: Vec<Place> = places.filter(|place| place.position >= from).collect();
        places.sort_unstable();
        Some(places.into_iter().map(move |place| (place.position, event(&place))))
    }
}
