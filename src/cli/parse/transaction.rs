//! The parser for transaction expressions:
//!
//! ```text
//! if version k = 3 and missing x then put k v and incr n 2 else get k
//! ```
//!
//! The grammar is positional and has no reserved words: a key may be called `and`, and scripts can
//! insert any value safely. The parser records which tokens it expected, and errors, completion and
//! hints all use that list.

use bytes::Bytes;

use super::values;
use crate::kv::{Comparison, Condition, Life, Scan, Step, Test, Transaction};

const CONDITIONS: &[&str] = &["missing", "exists", "value", "version", "modified", "created"];
const COMPARISONS: &[&str] = &["=", "!=", "<", ">"];
pub(crate) const STEPS: &[&str] =
    &["get", "put", "append", "incr", "decr", "delete", "expire", "persist", "scan", "clear"];

/// An expected token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// A keyword.
    Word(&'static str),
    /// A key or key prefix.
    Key(&'static str),
    /// A free-form value, by its name in help.
    Other(&'static str),
}

impl Next {
    /// The keyword, if this is one.
    pub fn word(&self) -> Option<&'static str> {
        match self {
            Next::Word(word) => Some(word),
            Next::Key(_) | Next::Other(_) => None,
        }
    }

    /// The keyword or placeholder name.
    pub fn name(self) -> &'static str {
        match self {
            Next::Word(name) | Next::Key(name) | Next::Other(name) => name,
        }
    }
}

/// Parses a complete transaction. An error names its position and the expected tokens.
pub fn read(words: &[Bytes]) -> Result<Transaction, String> {
    Parser::new(words).transaction()
}

/// The tokens that may follow `words`; none after a syntax error.
pub fn next(words: &[Bytes]) -> Vec<Next> {
    let mut parser = Parser::new(words);
    // The position distinguishes incomplete input from a syntax error.
    let _ = parser.transaction();
    if parser.at == words.len() { parser.next } else { Vec::new() }
}

/// Whether the expression continues on the next line: it is empty or ends with a connective.
pub fn goes_on(words: &[Bytes]) -> bool {
    let mut parser = Parser::new(words);
    parser.transaction().is_err() && parser.at == words.len() && parser.is_joined
}

struct Parser<'a> {
    words: &'a [Bytes],
    /// How many words have been read.
    at: usize,
    /// The keyword or placeholder of the last word, which errors name instead of the word itself.
    last: &'static str,
    /// The tokens expected at this position.
    next: Vec<Next>,
    /// Whether the last word was a connective: `if`, `then`, `and` or `else`.
    is_joined: bool,
}

impl<'a> Parser<'a> {
    fn new(words: &'a [Bytes]) -> Self {
        Self { words, at: 0, last: "txn", next: Vec::new(), is_joined: true }
    }

    fn transaction(&mut self) -> Result<Transaction, String> {
        let mut transaction = Transaction::default();
        if self.accept_connective("if") {
            transaction.conditions = self.joined_by_and(Self::condition)?;
            if !self.accept_connective("then") {
                return Err(self.syntax_error());
            }
        }

        transaction.then = self.joined_by_and(Self::step)?;
        if !transaction.conditions.is_empty() && self.accept_connective("else") {
            transaction.otherwise = self.joined_by_and(Self::step)?;
        }
        if self.at == self.words.len() { Ok(transaction) } else { Err(self.syntax_error()) }
    }

    fn joined_by_and<T>(
        &mut self,
        read: fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut all = vec![read(self)?];
        while self.accept_connective("and") {
            all.push(read(self)?);
        }
        Ok(all)
    }

    fn condition(&mut self) -> Result<Condition, String> {
        let what = self.one_of(CONDITIONS)?;
        let key = self.key("KEY")?;
        let of_version =
            |is, version| Condition { key: key.clone(), is, test: Test::Version(version) };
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
            "put" => Step::Put { key, value: self.word("VALUE")?, life: self.life()? },
            "append" => Step::Append { key, value: self.word("VALUE")? },
            "incr" => Step::Add { key, amount: self.amount()? },
            "decr" => Step::Add { key, amount: values::negative(self.amount()?)? },
            "delete" => Step::Delete { key },
            "expire" => {
                Step::Expire { key, life: values::duration(&self.word("TIME")?, "TIME")?.into() }
            }
            "persist" => Step::Expire { key, life: Life::UntilDeleted },
            "scan" => {
                let Scan { start, end, .. } = Scan::prefix(key);
                Step::Range { start, end, limit: 0, keys_only: false }
            }
            _ => {
                let Scan { start, end, .. } = Scan::prefix(key);
                let (start, end) = values::deleted_range(start, end)?;
                Step::DeleteRange { start, end }
            }
        })
    }

    /// The optional TTL or lease of a put.
    fn life(&mut self) -> Result<Life, String> {
        if self.accept("ttl") {
            return Ok(values::duration(&self.word("TIME")?, "TIME")?.into());
        }
        if self.accept("lease") {
            return Ok(Life::Lease(values::lease_id(&self.word("ID")?)?));
        }
        Ok(Life::UntilDeleted)
    }

    /// The optional amount of `incr` or `decr`.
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
        values::number(&self.word(name)?, name)
    }

    /// Consumes any word.
    fn any(&mut self, next: Next) -> Result<Bytes, String> {
        match self.words.get(self.at) {
            Some(word) => {
                self.advance(next.name());
                Ok(word.clone())
            }
            None => {
                self.next.push(next);
                Err(self.syntax_error())
            }
        }
    }

    fn one_of(&mut self, words: &'static [&'static str]) -> Result<&'static str, String> {
        match words.iter().find(|word| self.accept(word)) {
            Some(word) => Ok(word),
            None => Err(self.syntax_error()),
        }
    }

    /// Consumes this connective if it is next. Returns whether it was.
    fn accept_connective(&mut self, word: &'static str) -> bool {
        let is_next = self.accept(word);
        self.is_joined |= is_next;
        is_next
    }

    /// Consumes this keyword if it is next. Returns whether it was.
    fn accept(&mut self, word: &'static str) -> bool {
        let is_next = self.words.get(self.at).is_some_and(|next| is(next, word));
        if is_next {
            self.advance(word)
        } else {
            self.next.push(Next::Word(word))
        }
        is_next
    }

    fn advance(&mut self, name: &'static str) {
        self.last = name;
        self.at += 1;
        self.next.clear();
        self.is_joined = false;
    }

    /// The syntax error at this position.
    fn syntax_error(&self) -> String {
        let names: Vec<_> = self.next.iter().map(|next| next.name()).collect();
        let names = match names.split_last() {
            Some((last, [])) => (*last).to_string(),
            Some((last, others)) => format!("{} or {last}", others.join(", ")),
            None => "nothing more".into(),
        };

        let before = self.at.checked_sub(1).map(|before| &self.words[before]);
        let place = self.last;
        let Some(word) = self.words.get(self.at) else {
            return format!("after {place}: expected {names}");
        };

        let advice = match before {
            _ if word.contains(&b' ') => "; do not quote the whole transaction",
            Some(before) if before.ends_with(b",") => "; separate steps with and, not with a comma",
            _ => "",
        };
        format!("word {} of the transaction, after {place}: expected {names}{advice}", self.at + 1)
    }
}

fn is(word: &Bytes, name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}
