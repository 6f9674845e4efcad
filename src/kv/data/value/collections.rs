//! Values that hold a [`Collection`].

use std::sync::Arc;

use super::{COLLECTION, Content, Value, flagged, inline_collection};
use crate::kv::collection::packed::Packed;
use crate::kv::collection::{Collection, Kind};
use crate::kv::data::stamp::Stamp;

impl Value {
    pub fn of_collection(collection: Collection, stamp: Option<Stamp>) -> Self {
        Self::replacing(None, collection, stamp)
    }

    /// As [`of_collection`](Self::of_collection). If it is large and was
    /// [taken](Self::take_collection) from `old`, it moves back there, and the result shares that.
    pub fn replacing(
        old: Option<&mut Self>,
        mut collection: Collection,
        stamp: Option<Stamp>,
    ) -> Self {
        collection.settle();
        let has_only_items = collection.index.is_empty() && collection.ttls.is_none();
        match (collection.items.as_leaf(), old) {
            (Some(leaf), _) if has_only_items && collection.kind != Kind::Stream => {
                flagged(COLLECTION, stamp, [&[collection.kind as u8], leaf])
            }
            (_, Some(Self::Large(old))) => {
                let large = Arc::make_mut(old);
                large.stamp = stamp;
                large.content = Content::Collection(collection);
                Self::Large(old.clone())
            }
            _ => Self::large(stamp, Content::Collection(collection)),
        }
    }

    /// The type of a collection; `None` for a string.
    #[inline]
    pub fn kind(&self) -> Option<Kind> {
        match self {
            Self::Small(bytes) => inline_collection(bytes).map(|(kind, _)| kind),
            Self::Large(large) => large.collection().map(|collection| collection.kind),
        }
    }

    /// The type and the length of a collection, mostly without copying it; `None` for a string.
    #[inline]
    pub fn kind_and_len(&self) -> Option<(Kind, usize)> {
        match self {
            Self::Small(bytes) => match inline_collection(bytes)? {
                // One entry may hold all integers of a set.
                (Kind::Set, _) => Some((Kind::Set, self.collection()?.len())),
                (kind, leaf) => Some((kind, Packed::len_of_leaf(leaf))),
            },
            Self::Large(large) => {
                large.collection().map(|collection| (collection.kind, collection.len()))
            }
        }
    }

    /// A copy of the collection, made in O(1); `None` for a string.
    pub fn collection(&self) -> Option<Collection> {
        match self {
            Self::Small(bytes) => {
                let (kind, leaf) = inline_collection(bytes)?;
                Some(Collection::of(kind, Packed::from_leaf(leaf), Packed::default()))
            }
            Self::Large(large) => large.collection().cloned(),
        }
    }

    /// The hash, if it has fields with a TTL.
    #[inline]
    pub fn expiring_hash(&self) -> Option<&Collection> {
        match self {
            Self::Small(_) => None,
            Self::Large(large) => large.collection().filter(|hash| hash.ttls.is_some()),
        }
    }

    /// The earliest deadline of a hash's fields.
    #[inline]
    pub fn first_field_end(&self) -> Option<u64> {
        self.expiring_hash()?.first_field_end()
    }

    /// As [`collection`](Self::collection), but a large one is moved out and leaves an empty one.
    pub fn take_collection(&mut self) -> Option<Collection> {
        if let Self::Large(large) = self
            && let Content::Collection(collection) = &mut Arc::make_mut(large).content
        {
            return Some(std::mem::replace(collection, Collection::new(collection.kind)));
        }
        self.collection()
    }

    /// Undoes [`take_collection`](Self::take_collection).
    pub fn restore_collection(&mut self, mut collection: Collection) {
        collection.settle();
        if let Self::Large(large) = self {
            Arc::make_mut(large).content = Content::Collection(collection);
        }
    }
}
