//! The Redis commands that write one key.
//!
//! They are built just before they are sent, because a key can wait long for its batch. A key's
//! deadline is sent as a Unix time, so a retry does not move it. `LOADROWS` takes only TTLs, so a
//! field ends later by the time that its batch takes.

use bytes::Bytes;

use super::Key;
use super::deadline::Deadline;
use super::staging::staging_key;
use crate::kv::Life;
use crate::kv::collection::rows::RowType;

/// What a word adds to a batch besides its bytes, so that empty words fill one too.
const WORD_BYTES: usize = 8;

type Command = Vec<Bytes>;

/// A key, and what is still to be sent of its value.
pub(super) struct Write {
    pub key: Key,
    life: Life,
    deadline: Option<Deadline>,
    pieces: Vec<Piece>,
    /// The size of the pieces.
    pub bytes: usize,
}

pub(super) enum Piece {
    /// A whole string, which is the only piece.
    String(Bytes),
    /// A part of a long string.
    Part(Bytes),
    Row(RowType, Vec<Bytes>),
}

impl Piece {
    pub fn size(&self) -> usize {
        match self {
            Self::String(bytes) | Self::Part(bytes) => bytes.len() + WORD_BYTES,
            Self::Row(_, row) => row.iter().map(|word| word.len() + WORD_BYTES).sum(),
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let Self::Row(row_type, row) = self else { return None };
        Deadline::of_field(*row_type, row)
    }
}

impl Write {
    pub fn new(key: Key, life: Life, end_ms: Option<u64>) -> Self {
        Self { key, life, deadline: Deadline::of_key(life, end_ms), pieces: Vec::new(), bytes: 0 }
    }

    pub fn push(&mut self, piece: Piece) {
        self.bytes += piece.size();
        self.pieces.push(piece);
    }

    pub fn clear(&mut self) {
        self.bytes = 0;
        self.pieces.clear();
    }

    /// About the size of its transaction, in which several commands name the key.
    pub fn size(&self) -> usize {
        let commands = if let [Piece::String(_)] = self.pieces[..] { 1 } else { 5 };
        self.bytes + commands * (self.key.name.len() + 4 * WORD_BYTES)
    }

    /// Whether the commands depend on the target's time.
    pub fn needs_time(&self) -> bool {
        self.deadline.is_some() || self.pieces.iter().any(|piece| piece.deadline().is_some())
    }

    /// Whether the key's own deadline has passed.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.deadline.is_some_and(|deadline| deadline.left_ms(now_ms).is_none())
    }

    /// The Unix time until which a piece is left; `None` if all have expired.
    pub fn pieces_end_ms(&self, now_ms: u64) -> Option<u64> {
        let end_ms = |piece: &Piece| match piece.deadline() {
            Some(deadline) => Some(now_ms.saturating_add(deadline.left_ms(now_ms)?)),
            None => Some(u64::MAX),
        };
        self.pieces.iter().filter_map(end_ms).max()
    }

    /// The transaction that writes a key whose pieces are all here; `None` if it has expired.
    pub fn whole(&self, keeps_existing: bool, now_ms: u64) -> Option<Vec<Command>> {
        if self.has_expired(now_ms) || self.pieces_end_ms(now_ms).is_none() {
            return None;
        }

        let name = &self.key.name;
        let expiry = self.expiry(now_ms);
        if let [Piece::String(value)] = &self.pieces[..] {
            let mut words = vec!["set".into(), name.clone(), value.clone()];
            words.extend(keeps_existing.then(|| "nx".into()));
            words.extend(expiry.into_iter().flat_map(|expiry| [expiry.option.into(), expiry.ms]));
            return Some(vec![words]);
        }

        // Only `RENAMENX` can make several commands depend on whether the key exists.
        if keeps_existing {
            let staging = staging_key(name);
            let mut commands = self.append_to(&staging, now_ms);
            commands.extend(self.rename(staging, true, now_ms));
            return Some(commands);
        }
        let mut commands = vec![vec!["del".into(), name.clone()]];
        commands.extend(self.append_to(name, now_ms));
        commands.extend(expiry.map(|expiry| expiry.command_for(name)));
        Some(commands)
    }

    /// The commands that add the pieces to `key`, without the fields that have expired.
    pub fn append_to(&self, key: &Bytes, now_ms: u64) -> Vec<Command> {
        let mut commands: Vec<Command> = Vec::new();
        let mut last_type = None;
        for piece in &self.pieces {
            let (row_type, row) = match piece {
                Piece::Row(row_type, row) => (*row_type, &row[..]),
                Piece::String(bytes) | Piece::Part(bytes) => {
                    commands.push(vec!["append".into(), key.clone(), bytes.clone()]);
                    continue;
                }
            };
            let row = match piece.deadline() {
                None => row,
                Some(deadline) => {
                    let Some(ttl_ms) = deadline.left_ms(now_ms) else { continue };
                    &[row[0].clone(), row[1].clone(), ttl_ms.to_string().into()]
                }
            };

            // Consecutive rows of one type share a command.
            if last_type.replace(row_type) != Some(row_type) {
                commands.push(vec!["loadrows".into(), key.clone(), row_type.name().into()]);
            }
            if let Some(words) = commands.last_mut() {
                words.push(row.len().to_string().into());
                words.extend_from_slice(row);
            }
        }
        commands
    }

    /// The commands that give the complete staging key its TTL and its name.
    pub fn rename(&self, staging: Bytes, keeps_existing: bool, now_ms: u64) -> Vec<Command> {
        let expiry = match self.expiry(now_ms) {
            Some(expiry) => expiry.command_for(&staging),
            None => vec!["persist".into(), staging.clone()],
        };
        let rename = if keeps_existing { "renamenx" } else { "rename" };
        let mut commands =
            vec![expiry, vec![rename.into(), staging.clone(), self.key.name.clone()]];
        commands.extend(keeps_existing.then(|| vec!["del".into(), staging]));
        commands
    }

    fn expiry(&self, now_ms: u64) -> Option<Expiry> {
        let (option, command, ms) = match (self.deadline, self.life) {
            (Some(deadline), _) => {
                ("pxat", "pexpireat", now_ms.saturating_add(deadline.left_ms(now_ms).unwrap_or(0)))
            }
            (None, Life::For(ms)) => ("px", "pexpire", ms),
            (None, _) => return None,
        };
        // Redis commands take no more than an `i64`.
        Some(Expiry { option, command, ms: ms.min(i64::MAX as u64).to_string().into() })
    }
}

/// A key's TTL or deadline, with the option of `SET` and the command that take it.
struct Expiry {
    option: &'static str,
    command: &'static str,
    ms: Bytes,
}

impl Expiry {
    fn command_for(self, key: &Bytes) -> Command {
        vec![self.command.into(), key.clone(), self.ms]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::loader::tests::key;

    /// A hash that ends at 30, whose fields have these names and deadlines.
    fn hash(fields: &[(&'static str, Option<u64>)]) -> Write {
        let mut write = Write::new(key("k"), Life::For(1000), Some(30));
        for &(name, end_ms) in fields {
            let mut row = vec![Bytes::from(name), "v".into()];
            if let Some(end_ms) = end_ms {
                row.extend([Bytes::from("1000"), end_ms.to_string().into()]);
            }
            write.push(Piece::Row(RowType::Hash, row));
        }
        write
    }

    #[test]
    fn a_hash_is_written_until_its_own_deadline_or_that_of_its_last_field() {
        let expiring = hash(&[("f", Some(10)), ("g", Some(20))]);
        let lasting = hash(&[("f", Some(10)), ("g", None)]);
        for (write, now_ms, expected) in [
            (&expiring, 9, Some([true, true])),
            (&expiring, 10, Some([false, true])),
            (&expiring, 19, Some([false, true])),
            (&expiring, 20, None),
            (&lasting, 29, Some([false, true])),
            (&lasting, 30, None),
        ] {
            for keeps_existing in [false, true] {
                let words = write.whole(keeps_existing, now_ms).map(|commands| commands.concat());
                let fields = words.map(|words| ["f", "g"].map(|name| words.contains(&name.into())));
                assert_eq!(fields, expected, "at {now_ms}");
            }
        }
    }

    #[test]
    fn a_write_needs_the_time_if_its_key_or_any_field_has_a_deadline() {
        assert!(hash(&[("f", None)]).needs_time());
        for (end_ms, expected) in [(None, false), (Some(10), true)] {
            let write = Write { deadline: None, ..hash(&[("f", None), ("g", end_ms)]) };
            assert_eq!(write.needs_time(), expected);
        }
    }
}
