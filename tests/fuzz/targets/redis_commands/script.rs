//! What one client sends, taken apart.

use std::fmt;

use raftkv::redis::Parser;

/// Commands, and what follows them: nothing, a part of a command, or nonsense.
pub struct Script<'a> {
    pub acts: Vec<Act<'a>>,
    pub rest: &'a [u8],
}

pub enum Act<'a> {
    Say(Said<'a>),
    /// So many milliseconds pass.
    Pass(u64),
}

/// A command as it was sent.
pub struct Said<'a> {
    pub bytes: &'a [u8],
    /// In small letters.
    words: Vec<String>,
}

/// Commands that tell or use what is another one each time: the time of day, how long something
/// took, a random key, or where in its log a node is. And the key of the neighbour.
const FICKLE: [&str; 16] = [
    "the-neighbours",
    "time",
    "expireat",
    "pexpireat",
    "expiretime",
    "pexpiretime",
    "exat",
    "pxat",
    "randomkey",
    "info",
    "monitor",
    "role",
    "slowlog",
    "raft",
    "once",
    "cluster",
];

impl<'a> Script<'a> {
    pub fn read(data: &'a [u8]) -> Self {
        let (mut parser, mut start, mut end) = (Parser::default(), 0, 0);
        let mut acts = Vec::new();
        while let Ok(Some(found)) = parser.next(&data[end..]) {
            end += found.len;
            let text = |word: &[u8]| word.escape_ascii().to_string().to_lowercase();
            let words: Vec<String> = found.words().map(text).collect();
            acts.push(match &words[..] {
                // It has no answer, and is sent with the next one.
                [] => continue,
                [later, ms] if later == "later" => Act::Pass(ms.parse().unwrap_or(1).min(1 << 40)),
                _ => Act::Say(Said { bytes: &data[start..end], words }),
            });
            start = end;
        }
        let rest = &data[start..];
        Self { acts, rest }
    }

    /// What is sent between two moments at which time passes, and for how long it passes then.
    pub fn parts(&self) -> Vec<(Vec<u8>, u64)> {
        let (mut parts, mut bytes) = (Vec::new(), Vec::new());
        for act in &self.acts {
            match act {
                Act::Say(said) => bytes.extend(said.bytes),
                Act::Pass(ms) => parts.push((std::mem::take(&mut bytes), *ms)),
            }
        }
        bytes.extend(self.rest);
        parts.push((bytes, 0));
        parts
    }

    /// Whether the same commands have the same answers each time.
    pub fn is_repeatable(&self) -> bool {
        self.said().all(|said| {
            let is_fickle = said.words.iter().any(|word| FICKLE.contains(&&**word));
            // These show the times of connections, or end them.
            let shows = said.name() == "client"
                && ["list", "info", "kill"].iter().any(|it| said.has(1, it));
            !is_fickle && !shows
        })
    }

    fn said(&self) -> impl Iterator<Item = &Said<'a>> {
        self.acts.iter().filter_map(|act| match act {
            Act::Say(said) => Some(said),
            Act::Pass(_) => None,
        })
    }
}

impl Said<'_> {
    pub fn name(&self) -> &str {
        &self.words[0]
    }

    /// Whether this word stands at this place.
    pub fn has(&self, place: usize, word: &str) -> bool {
        self.words.get(place).is_some_and(|it| it == word)
    }

    /// Whether the command may have another answer in a transaction: it changes what becomes of the
    /// answers of all, or goes on with a scan that the same transaction has begun.
    pub fn differs_in_transactions(&self) -> bool {
        matches!(self.name(), "hello" | "client") || self.name() == "scan" && !self.has(1, "0")
    }
}

impl fmt::Debug for Said<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "\"{}\"", self.bytes.escape_ascii())
    }
}
