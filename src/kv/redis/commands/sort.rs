//! `SORT`.

use std::cmp::Ordering;

use bytes::Bytes;

use super::prelude::*;
use crate::kv::collection::packed::Builder;
use crate::kv::redis::context::Caller;
use crate::resp::WRONG_TYPE;
use crate::resp::number::lenient_float;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("sort key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] \
        [STORE destination]", DERIVE, ONE, sort, "Sorts a list, a set or a sorted set"),
    row("sort_ro key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]",
        READ | SLOW, ONE, sort, "As SORT, without STORE"),
];

/// The work of parsing or copying one element.
const ELEMENT_WORK: usize = 60;

type Elements<'a> = Box<dyn Iterator<Item = &'a [u8]> + 'a>;

#[derive(Default)]
struct Sort<'a> {
    by: Option<Lookup<'a>>,
    is_unsorted: bool,
    limit: Option<(i64, i64)>,
    gets: Vec<Lookup<'a>>,
    is_descending: bool,
    is_alphabetic: bool,
    destination: Option<&'a [u8]>,
}

impl<'a> Sort<'a> {
    fn parse(words: Words<'a>) -> Outcome<Self> {
        let mut options = Options(&words[2..]);
        let mut sort = Self::default();
        while options.remain() {
            if options.flag("asc") {
                sort.is_descending = false;
            } else if options.flag("desc") {
                sort.is_descending = true;
            } else if options.flag("alpha") {
                sort.is_alphabetic = true;
            } else if let Some([offset, count]) = options.take("limit") {
                sort.limit = Some(two_integers(offset, count)?);
            } else if let Some(pattern) = options.value("by") {
                sort.by = Some(Lookup::parse(pattern));
                sort.is_unsorted |= !pattern.contains(&b'*');
            } else if let Some(pattern) = options.value("get") {
                sort.gets.push(Lookup::parse(pattern));
            } else {
                let key = options.value("store").filter(|_| is(words[0], "sort"));
                sort.destination = Some(key.ok_or(SYNTAX)?);
            }
        }
        Ok(sort)
    }

    fn directed(&self, order: Ordering) -> Ordering {
        if self.is_descending { order.reverse() } else { order }
    }

    /// At least the first `wanted` of `len` elements, in order.
    fn order<'b>(
        &self,
        cx: &Context,
        elements: Elements<'b>,
        len: usize,
        wanted: usize,
    ) -> Outcome<Elements<'b>> {
        if let Some(by) = self.by.filter(|_| self.is_alphabetic) {
            // Elements of equal weight keep their order.
            let weighted = elements.enumerate();
            let weighted =
                weighted.map(|(rank, element)| Ok((by.find(cx, element)?, rank, element)));
            let key_len =
                |candidate: &(Option<Bytes>, _, _)| candidate.0.as_ref().map_or(0, Bytes::len);
            let first = smallest::<_, 56>(weighted, len, wanted, key_len, |a, b| {
                self.directed(a.0.cmp(&b.0)).then(a.1.cmp(&b.1))
            })?;
            return Ok(Box::new(first.into_iter().map(|(_, _, element)| element)));
        }

        let scored = elements.map(|element| Ok((self.score(cx, element)?, element)));
        let key_len = |candidate: &(f64, &[u8])| candidate.1.len();
        let first = smallest::<_, 24>(scored, len, wanted, key_len, |a, b| {
            self.directed(a.0.total_cmp(&b.0).then_with(|| a.1.cmp(b.1)))
        })?;
        Ok(Box::new(first.into_iter().map(|(_, element)| element)))
    }

    fn score(&self, cx: &Context, element: &[u8]) -> Outcome<f64> {
        if self.is_alphabetic {
            return Ok(0.0);
        }
        let weight = self.by.map(|by| by.find(cx, element)).transpose()?;
        let weight = weight.map(Option::unwrap_or_default);
        let number = weight.as_deref().unwrap_or(element);
        budget::work(ELEMENT_WORK + 2 * number.len());
        let score = lenient_float(number);
        Ok(score.ok_or("ERR One or more scores can't be converted into double")? + 0.0)
    }

    /// Calls `visit` with the values that `GET` selects for each element of the page.
    fn visit(
        &self,
        cx: &Context,
        page: Elements,
        mut visit: impl FnMut(Option<&[u8]>),
    ) -> Outcome<()> {
        for element in page {
            for pattern in &self.gets {
                budget::work(ELEMENT_WORK);
                budget::check()?;
                match pattern {
                    Lookup::Element => visit(Some(element)),
                    _ => visit(pattern.find(cx, element)?.as_deref()),
                }
            }
        }
        Ok(())
    }
}

/// At least the `wanted` smallest of `len` items, sorted. Takes memory for about twice as many.
pub(super) fn smallest<T, const SIZE: usize>(
    items: impl Iterator<Item = Outcome<T>>,
    len: usize,
    wanted: usize,
    key_len: impl Fn(&T) -> usize,
    compare: impl Fn(&T, &T) -> Ordering,
) -> Outcome<Vec<T>> {
    let capacity = wanted.saturating_add(wanted.max(1024)).min(len);
    let mut kept = budget::vector::<T, SIZE>(capacity)?;
    for item in items {
        let item = item?;
        if kept.len() == capacity {
            // The number of comparisons depends on the standard library, so it must not count.
            budget::work(50 * capacity + kept.iter().map(&key_len).sum::<usize>() / 2);
            budget::check()?;
            kept.select_nth_unstable_by(wanted, &compare);
            kept.truncate(wanted);
        }
        kept.push(item);
    }

    budget::sort(kept.len(), kept.iter().map(key_len).sum())?;
    kept.sort_unstable_by(compare);
    Ok(kept)
}

/// A pattern of `BY` or `GET`.
#[derive(Clone, Copy)]
enum Lookup<'a> {
    /// `#`
    Element,
    /// Any other pattern without `*`.
    Nothing,
    /// `before*after`, or `before*after->field` for a hash.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Lookup<'a> {
    fn parse(pattern: &'a [u8]) -> Self {
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
            return if pattern == b"#" { Self::Element } else { Self::Nothing };
        };
        let rest = &pattern[star + 1..];
        let arrow = rest.windows(2).position(|pair| pair == b"->");
        let arrow = arrow.filter(|at| at + 2 < rest.len());
        Self::Key {
            before: &pattern[..star],
            after: &rest[..arrow.unwrap_or(rest.len())],
            field: arrow.map(|at| &rest[at + 2..]),
        }
    }

    fn find(self, cx: &Context, element: &[u8]) -> Outcome<Option<Bytes>> {
        let (before, after, field) = match self {
            Self::Element => return Ok(Some(Bytes::copy_from_slice(element))),
            Self::Nothing => return Ok(None),
            Self::Key { before, after, field } => (before, after, field),
        };

        let key = [before, element, after].concat();
        cx.charge_v5(2 + (key.len() + field.map_or(0, <[u8]>::len)) / 64)?;
        budget::work(500);

        let found = match (cx.value(&key)?, field) {
            (Some(value), None) if value.kind().is_none() => Some(value.to_bytes()),
            (Some(value), Some(field))
                if let Some(hash) =
                    value.collection().filter(|collection| collection.kind == Kind::Hash) =>
            {
                let hash = cx.visible(hash, Some(&[field]))?;
                let found = hash.field(field).inspect(|bytes| budget::allocate(bytes.len()));
                found.map(Bytes::copy_from_slice)
            }
            _ => None,
        };
        cx.charge_v5(found.as_ref().map_or(0, Bytes::len) / 16)?;
        Ok(found)
    }
}

fn elements<'a>(cx: &Context, source: &'a Collection, is_reversed: bool) -> Outcome<Elements<'a>> {
    // Sorting costs several passes.
    (0..4).try_for_each(|_| cx.charge_pass_v5(source))?;
    let all = 0..source.len();
    Ok(match source.kind {
        Kind::List => Box::new(directed(source.elements(all), is_reversed)),
        Kind::SortedSet => {
            Box::new(directed(source.scored(all), is_reversed).map(|(member, _)| member))
        }
        Kind::Set => Box::new(super::sets::members(source)),
        Kind::Hash | Kind::Stream => return Err(WRONG_TYPE.into()),
    })
}

/// Whether a `SORT` with these words has no effect but its reply.
pub(super) fn only_reads(words: Words) -> bool {
    Sort::parse(words).is_ok_and(|sort| sort.destination.is_none())
}

fn sort(cx: &mut Context, words: Words) -> Outcome {
    budget::allocate(72 * words.len());
    let mut sort = Sort::parse(words)?;
    let source = cx.collection(words[1])?;
    let source = source.unwrap_or(Collection::new(Kind::List));

    // As in Redis, a set is sorted anyway for `STORE` and for scripts: its order is unspecified.
    let is_kept = sort.destination.is_some() || cx.caller == Caller::Script;
    if sort.is_unsorted && source.kind == Kind::Set && is_kept {
        sort.is_unsorted = false;
        sort.is_alphabetic = true;
        sort.by = None;
    }

    let (offset, count) = sort.limit.unwrap_or((0, -1));
    let offset = (offset.max(0) as usize).min(source.len());
    let count = (count as usize).min(source.len() - offset);

    let mut elements = elements(cx, &source, sort.is_unsorted && sort.is_descending)?;
    if !sort.is_unsorted {
        elements = sort.order(cx, elements, source.len(), offset + count)?;
    }

    if sort.gets.is_empty() {
        sort.gets.push(Lookup::Element);
    }
    cx.charge_v5(count.saturating_mul(4 * sort.gets.len()))?;

    let page = Box::new(elements.skip(offset).take(count));
    match sort.destination {
        Some(destination) => store(cx, &sort, page, destination),
        None => reply(cx, &sort, page),
    }
}

/// Here and in [`store`], the lookups go on once the result is too large, because their errors take
/// precedence at cluster version 5.
fn reply(cx: &Context, sort: &Sort, page: Elements) -> Outcome {
    let mut room = cx.room;
    let mut reply = Ok(Packer::default());
    sort.visit(cx, page, |found| {
        if let Ok(values) = &mut reply
            && let Err(stop) = room.push(values, found)
        {
            reply = Err(stop);
        }
    })?;
    Ok(reply?.finish(Shape::Array))
}

fn store(cx: &mut Context, sort: &Sort, page: Elements, destination: &[u8]) -> Outcome {
    let replaced = cx.value(destination).ok().flatten();
    let replaced = replaced.map_or(0, |value| value.size());

    let mut items = Builder::default();
    let mut bytes = 0;
    let mut longest = 0;
    let growth_left = cx.growth_left();
    sort.visit(cx, page, |found| {
        let element = found.unwrap_or_default();
        bytes += element.len();
        longest = longest.max(element.len());
        let is_affordable = bytes as u64 / 64 <= cx.elements_left.get();
        if is_affordable && bytes.saturating_sub(replaced) <= growth_left {
            items.push((element, b""));
        }
    })?;

    cx.charge_v5(bytes / 64)?;
    cx.check_growth(bytes.saturating_sub(replaced))?;
    // `GET` can find a long string.
    cx.limits.check_value("an element", longest).map_err(|why| format!("ERR {why}"))?;

    let list = Collection::of(Kind::List, items.finish(), Default::default());
    cx.save(destination, list, "sortstore")
}
