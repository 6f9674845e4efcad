//! Unions, intersections and differences of sorted sets. A plain set counts as one whose scores
//! are 1.

use std::collections::BTreeMap;

use super::prelude::*;
use super::sorted_sets::{SORTED, listing};
use crate::resp::WRONG_TYPE;
use crate::resp::number::float;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("zdiff numkeys key [key ...] [WITHSCORES]", READ | SLOW, Keys::Counted(1),
        |cx, words| show(cx, words, Operation::Difference), "Returns a difference"),
    row("zdiffstore destination numkeys key [key ...]", DERIVE, Keys::StoreCounted,
        |cx, words| store(cx, words, Operation::Difference, "zdiffstore"), "Stores a difference"),
    row("zinter numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        READ | SLOW, Keys::Counted(1), |cx, words| show(cx, words, Operation::Intersection),
        "Returns an intersection"),
    row("zintercard numkeys key [key ...] [LIMIT limit]", READ | SLOW, Keys::Counted(1),
        |cx, words| show(cx, words, Operation::Count), "Counts the members of an intersection"),
    row("zinterstore destination numkeys key [key ...] [WEIGHTS weight ...] \
        [AGGREGATE SUM|MIN|MAX]", DERIVE, Keys::StoreCounted,
        |cx, words| store(cx, words, Operation::Intersection, "zinterstore"),
        "Stores an intersection"),
    row("zunion numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
        READ | SLOW, Keys::Counted(1), |cx, words| show(cx, words, Operation::Union),
        "Returns a union"),
    row("zunionstore destination numkeys key [key ...] [WEIGHTS weight ...] \
        [AGGREGATE SUM|MIN|MAX]", DERIVE, Keys::StoreCounted,
        |cx, words| store(cx, words, Operation::Union, "zunionstore"), "Stores a union"),
];

/// The memory of a member in the map that builds a union.
const MAP_ENTRY: usize = 48;

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Union,
    Intersection,
    /// The size of the intersection.
    Count,
    Difference,
}

struct Source {
    set: Collection,
    weight: f64,
}

/// NaN arises from infinite scores, and its bits differ between machines.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Source {
    fn members(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let is_plain = self.set.kind == Kind::Set;
        let plain = is_plain.then(|| self.set.fields().map(|(member, _)| (member, 1.0)));
        let scored = self.set.scored(0..if is_plain { 0 } else { self.set.len() });
        let all = plain.into_iter().flatten().chain(scored);
        all.map(|(member, score)| (member, or_zero(score * self.weight)))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        let score = match self.set.kind {
            Kind::Set => self.set.field(member).map(|_| 1.0),
            _ => self.set.score(member),
        };
        score.map(|score| score * self.weight)
    }
}

struct Combination {
    operation: Operation,
    sources: Vec<Source>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    limit: usize,
}

impl Combination {
    /// `words[start]` is the number of keys.
    fn parse(cx: &Context, words: Words, start: usize, operation: Operation) -> Outcome<Self> {
        let count = integer_arg(words[start])?;
        if count < 1 {
            let command = text(words[0]).to_ascii_lowercase();
            return Err(
                format!("ERR at least 1 input key is needed for '{command}' command").into()
            );
        }

        let (keys, rest) = words[start + 1..].split_at_checked(count as usize).ok_or(SYNTAX)?;
        let source = |key: &&[u8]| {
            let set = Some(cx.collection(key)?.unwrap_or(Collection::new(SORTED)))
                .filter(|set| matches!(set.kind, Kind::Set | SORTED))
                .ok_or(WRONG_TYPE)?;
            Ok(Source { set, weight: 1.0 })
        };
        let sources = keys.iter().map(source).collect::<Outcome<_>>()?;
        let mut this = Self {
            operation,
            sources,
            aggregate: |a, b| or_zero(a + b),
            with_scores: false,
            limit: 0,
        };

        let mut options = Options(rest);
        let is_weighted = matches!(operation, Operation::Union | Operation::Intersection);
        while options.remain() {
            if is_weighted && options.0.len() > keys.len() && options.flag("weights") {
                for (source, weight) in this.sources.iter_mut().zip(options.0) {
                    source.weight = float(weight).ok_or("ERR weight value is not a float")?;
                }
                options.0 = &options.0[keys.len()..];
            } else if is_weighted && let Some(name) = options.value("aggregate") {
                this.aggregate = match name {
                    _ if is(name, "sum") => |a, b| or_zero(a + b),
                    _ if is(name, "min") => |a, b| if b < a { b } else { a },
                    _ if is(name, "max") => |a, b| if b > a { b } else { a },
                    _ => return Err(SYNTAX.into()),
                };
            } else if operation == Operation::Count {
                let limit = options.value("limit").ok_or(SYNTAX)?;
                this.limit = at_least(limit, 0, "ERR LIMIT can't be negative")?;
            } else if start == 1 && options.flag("withscores") {
                this.with_scores = true;
            } else {
                return Err(SYNTAX.into());
            }
        }

        // An intersection scans only the first source, so the smallest comes first.
        if operation != Operation::Difference {
            this.sources.sort_by_key(|source| source.set.len());
        }
        Ok(this)
    }

    fn members(&self, cx: &Context) -> Outcome<Vec<(&[u8], f64)>> {
        if self.operation == Operation::Union {
            let mut all = BTreeMap::new();
            for (member, score) in self.sources.iter().flat_map(Source::members) {
                cx.charge_v5(4 + member.len() / 32)?;
                budget::search(all.len(), member.len());
                let sum = all.entry(member).and_modify(|sum| *sum = (self.aggregate)(*sum, score));
                sum.or_insert_with(|| {
                    budget::allocate(MAP_ENTRY);
                    score
                });
            }

            let members = budget::collect::<_, 24>(all.into_iter())?;
            budget::free(MAP_ENTRY * members.len());
            return Ok(members);
        }

        let mut found = Vec::new();
        for (member, score) in self.sources[0].members() {
            cx.charge_v5((self.sources.len() + 3) * (1 + member.len() / 64))?;
            let others = self.sources[1..].iter().take_while(|_| budget::check().is_ok());
            let mut others = others.map(|source| source.score(member));
            let score = match self.operation {
                Operation::Difference => others.all(|other| other.is_none()).then_some(score),
                _ => others.try_fold(score, |sum, other| Some((self.aggregate)(sum, other?))),
            };

            if let Some(score) = score {
                budget::push::<_, 24>(&mut found, (member, score));
            }
            if self.limit > 0 && found.len() == self.limit {
                break;
            }
        }
        Ok(found)
    }
}

fn show(cx: &mut Context, words: Words, operation: Operation) -> Outcome {
    let combination = Combination::parse(cx, words, 1, operation)?;
    let mut members = combination.members(cx)?;
    if operation == Operation::Count {
        return Ok(Value::count(members.len()));
    }
    Collection::sort_scored(&mut members)?;
    listing(cx.room, members.into_iter(), combination.with_scores)
}

fn store(cx: &mut Context, words: Words, operation: Operation, event: &'static str) -> Outcome {
    let combination = Combination::parse(cx, words, 2, operation)?;
    let result = Collection::of_scored(combination.members(cx)?)?;
    cx.save(words[1], result, event)
}
