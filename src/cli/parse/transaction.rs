//! The sentence by which a transaction is written:
//!
//! ```text
//! if version k = 3 and missing x then put k v and incr n 2 else get k
//! ```
//!
//! Every word has its place: behind `put` come a key and a value, whatever they look like. So a key
//! may be called `and`, a value may end with a comma, and a script may put any variable into the
//! sentence. The reader notes which words could come next. Errors, completion and hints name these,
//! so the sentence is described in one place.

use bytes::Bytes;

use super::lexer;
use crate::cli::commands::catalog;
use crate::kv::{Comparison, Condition, Life, Scan, Step, Test, Transaction};

const CONDITIONS: &[&str] = &[
    "missing", "exists", "value", "version", "modified", "created",
];
const COMPARISONS: &[&str] = &["=", "!=", "<", ">"];
const STEPS: &[&str] = &[
    "get", "put", "append", "incr", "decr", "delete", "expire", "persist", "scan", "clear",
];

/// What can come at a place of the sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// This word.
    Word(&'static str),
    /// A key, or the beginning of keys.
    Key(&'static str),
    /// What only the user knows, by its name in help.
    Other(&'static str),
}

impl Next {
    /// The word, if it is one that the sentence knows.
    pub fn word(&self) -> Option<&'static str> {
        match self {
            Next::Word(word) => Some(word),
            Next::Key(_) | Next::Other(_) => None,
        }
    }

    /// The word, or the name of what is to be written here.
    pub fn name(self) -> &'static str {
        match self {
            Next::Word(name) | Next::Key(name) | Next::Other(name) => name,
        }
    }
}

/// Reads a whole sentence.
///
/// # Errors
/// A sentence that says which word is wrong, and what can stand there.
pub fn read(words: &[Bytes]) -> Result<Transaction, String> {
    Reader::new(words).transaction()
}

/// What can come behind these words. Nothing, if they are no beginning of a sentence.
pub fn next(words: &[Bytes]) -> Vec<Next> {
    let mut reader = Reader::new(words);
    // An error says that something is missing, or that a word is wrong. The place tells which.
    let _ = reader.transaction();
    match reader.at == words.len() {
        true => reader.next,
        false => Vec::new(),
    }
}

/// Whether the sentence goes on in the next line: it ends with a word that joins it to what comes
/// behind, such as `and`, or it has not begun.
pub fn goes_on(words: &[Bytes]) -> bool {
    let mut reader = Reader::new(words);
    reader.transaction().is_err() && reader.at == words.len() && reader.is_joined
}

struct Reader<'a> {
    words: &'a [Bytes],
    /// How many words have been read.
    at: usize,
    /// What could stand at this place.
    next: Vec<Next>,
    /// Whether the last word that was read joins the sentence to a condition or a step behind it.
    is_joined: bool,
}

impl<'a> Reader<'a> {
    fn new(words: &'a [Bytes]) -> Self {
        Self {
            words,
            at: 0,
            next: Vec::new(),
            is_joined: true,
        }
    }

    fn transaction(&mut self) -> Result<Transaction, String> {
        let mut transaction = Transaction::default();
        if self.joins("if") {
            transaction.conditions = self.joined_by_and(Self::condition)?;
            if !self.joins("then") {
                return Err(self.problem());
            }
        }
        transaction.then = self.joined_by_and(Self::step)?;
        if !transaction.conditions.is_empty() && self.joins("else") {
            transaction.otherwise = self.joined_by_and(Self::step)?;
        }
        match self.at == self.words.len() {
            true => Ok(transaction),
            false => Err(self.problem()),
        }
    }

    fn joined_by_and<T>(
        &mut self,
        read: fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut all = vec![read(self)?];
        while self.joins("and") {
            all.push(read(self)?);
        }
        Ok(all)
    }

    fn condition(&mut self) -> Result<Condition, String> {
        let what = self.one_of(CONDITIONS)?;
        let key = self.key("KEY")?;
        let of_version = |is, version| Condition {
            key: key.clone(),
            is,
            test: Test::Version(version),
        };
        match what {
            "missing" => return Ok(of_version(Comparison::Equal, 0)),
            "exists" => return Ok(of_version(Comparison::Greater, 0)),
            _ => {}
        }
        let is = match self.one_of(COMPARISONS)? {
            "=" => Comparison::Equal,
            "!=" => Comparison::NotEqual,
            "<" => Comparison::Less,
            _ => Comparison::Greater,
        };
        let test = match what {
            "value" => Test::Value(self.word("VALUE")?),
            "version" => Test::Version(self.number("VERSION")?),
            "modified" => Test::Modified(self.number("REVISION")?),
            _ => Test::Created(self.number("REVISION")?),
        };
        Ok(Condition { key, is, test })
    }

    fn step(&mut self) -> Result<Step, String> {
        let what = self.one_of(STEPS)?;
        let key = match what {
            "scan" | "clear" => self.key("PREFIX")?,
            _ => self.key("KEY")?,
        };
        Ok(match what {
            "get" => Step::Get { key },
            "put" => Step::Put {
                key,
                value: self.word("VALUE")?,
                life: self.life()?,
            },
            "append" => Step::Append {
                key,
                value: self.word("VALUE")?,
            },
            "incr" => Step::Add {
                key,
                amount: self.amount()?,
            },
            "decr" => Step::Add {
                key,
                amount: catalog::negative(self.amount()?)?,
            },
            "delete" => Step::Delete { key },
            "expire" => Step::Expire {
                key,
                life: catalog::duration(&self.word("TIME")?, "TIME")?.into(),
            },
            "persist" => Step::Expire {
                key,
                life: Life::UntilDeleted,
            },
            "scan" => {
                let Scan { start, end, .. } = Scan::prefix(key);
                let (limit, keys_only) = (0, false);
                Step::Range {
                    start,
                    end,
                    limit,
                    keys_only,
                }
            }
            _ => {
                let Scan { start, end, .. } = Scan::prefix(key);
                Step::DeleteRange { start, end }
            }
        })
    }

    /// How long a key stays that is put, if the sentence says it.
    fn life(&mut self) -> Result<Life, String> {
        if self.reads("ttl") {
            return Ok(catalog::duration(&self.word("TIME")?, "TIME")?.into());
        }
        if self.reads("lease") {
            return Ok(Life::Lease(catalog::lease_id(&self.word("ID")?)?));
        }
        Ok(Life::UntilDeleted)
    }

    /// By how much a number grows, if the sentence says it.
    fn amount(&mut self) -> Result<i64, String> {
        let ends = |word: &Bytes| ["and", "else"].iter().any(|end| is(word, end));
        match self.words.get(self.at) {
            Some(word) if !ends(word) => self.number("BY"),
            _ => {
                self.next.push(Next::Other("BY"));
                Ok(1)
            }
        }
    }

    fn key(&mut self, name: &'static str) -> Result<Bytes, String> {
        self.any(Next::Key(name))
    }

    fn word(&mut self, name: &'static str) -> Result<Bytes, String> {
        self.any(Next::Other(name))
    }

    fn number<N: std::str::FromStr>(&mut self, name: &'static str) -> Result<N, String> {
        catalog::number(&self.word(name)?, name)
    }

    /// Reads whatever word comes.
    fn any(&mut self, next: Next) -> Result<Bytes, String> {
        match self.words.get(self.at) {
            Some(word) => {
                self.pass();
                Ok(word.clone())
            }
            None => {
                self.next.push(next);
                Err(self.problem())
            }
        }
    }

    fn one_of(&mut self, words: &'static [&'static str]) -> Result<&'static str, String> {
        match words.iter().find(|word| self.reads(word)) {
            Some(word) => Ok(word),
            None => Err(self.problem()),
        }
    }

    /// Reads a word that joins the sentence to what comes behind, if it comes.
    fn joins(&mut self, word: &'static str) -> bool {
        let reads = self.reads(word);
        self.is_joined |= reads;
        reads
    }

    /// Reads this word if it comes.
    fn reads(&mut self, word: &'static str) -> bool {
        let comes = self.words.get(self.at).is_some_and(|next| is(next, word));
        match comes {
            true => self.pass(),
            false => self.next.push(Next::Word(word)),
        }
        comes
    }

    fn pass(&mut self) {
        self.at += 1;
        self.next.clear();
        self.is_joined = false;
    }

    /// Says what should stand at this place.
    fn problem(&self) -> String {
        let names: Vec<_> = self.next.iter().map(|next| next.name()).collect();
        let names = match names.split_last() {
            Some((last, [])) => (*last).to_string(),
            Some((last, others)) => format!("{} or {last}", others.join(", ")),
            None => "nothing more".into(),
        };
        let before = self.at.checked_sub(1).map(|before| &self.words[before]);
        let place = before.map_or("txn".into(), |before| lexer::word(before));
        let Some(word) = self.words.get(self.at) else {
            return format!("behind {place} comes {names}");
        };
        let advice = match before {
            _ if word.contains(&b' ') => "; write each word by itself, without quotes around all",
            Some(before) if before.ends_with(b",") => {
                "; a comma belongs to its word: write and between two steps"
            }
            _ => "",
        };
        let word = lexer::word(word);
        format!("behind {place} comes {names}, not {word}{advice}")
    }
}

fn is(word: &Bytes, name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}
