//! A hash of a value that does not depend on its encoding, to compare a key with its copy on
//! another server.

use xxhash_rust::xxh3::Xxh3Default;

use crate::kv::collection::rows::RowType;
use crate::resp::number::float;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    sum: u64,
    rows: u64,
}

impl Fingerprint {
    #[cfg(feature = "cli")]
    pub fn of(content: &crate::kv::Content) -> Self {
        match content {
            crate::kv::Content::String(value) => Self::of_string([&value[..]].into_iter()),
            crate::kv::Content::Collection(collection) => {
                let mut fingerprint = Self::default();
                for (row_type, row) in collection.rows() {
                    fingerprint.add_row(row_type, &row);
                }
                fingerprint
            }
        }
    }

    pub fn of_string<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut hasher = Xxh3Default::new();
        pieces.for_each(|piece| hasher.update(piece));
        Self { sum: hasher.digest(), rows: 0 }
    }

    /// Leaves out TTLs, and what Redis does not pass on to its replicas either: when consumers were
    /// seen, and how often they have read.
    pub fn add_row(&mut self, row_type: RowType, row: &[impl AsRef<[u8]>]) {
        let compared = match row_type {
            RowType::Consumer | RowType::IdleConsumer => return,
            RowType::SortedSet | RowType::Counters => 1,
            RowType::Hash | RowType::Group => 2,
            RowType::Pending => 3,
            RowType::List | RowType::Set | RowType::Stream => row.len(),
        };
        let number = match (row_type, row) {
            (RowType::List, _) => self.rows,
            // Adding zero makes the two zeros equal.
            (RowType::SortedSet, [_, score]) => {
                float(score.as_ref()).map_or(0, |score| (score + 0.0).to_bits())
            }
            _ => 0,
        };

        let mut hasher = Xxh3Default::new();
        hasher.update(&[row_type as u8]);
        hasher.update(&number.to_le_bytes());
        for word in row.iter().take(compared).map(AsRef::as_ref) {
            hasher.update(&(word.len() as u64).to_le_bytes());
            hasher.update(word);
        }

        // A sum, because the servers keep fields and members in different orders.
        self.sum = self.sum.wrapping_add(hasher.digest());
        self.rows += 1;
    }

    pub fn to_integer(self) -> i64 {
        self.sum.cast_signed()
    }
}
