//! `SORT`.

use bytes::Bytes;

use super::prelude::*;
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
        let (mut options, mut sort) = (Options(&words[2..]), Self::default());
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

    fn order(&self, cx: &Context, elements: Vec<Bytes>) -> Outcome<Vec<Bytes>> {
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let by = self
                .by
                .map_or(Ok(Some(element.clone())), |by| by.find(cx, &element))?;
            weighted.push(match by {
                by if self.is_alphabetic => (0.0, by, element),
                by => {
                    let score = lenient_float(&by.unwrap_or_default());
                    let score =
                        score.ok_or("ERR One or more scores can't be converted into double")?;
                    (score + 0.0, Some(element.clone()), element)
                }
            });
        }
        weighted.sort_by(|a, b| {
            let order = a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1));
            if self.is_descending {
                order.reverse()
            } else {
                order
            }
        });
        Ok(weighted
            .into_iter()
            .map(|(_, _, element)| element)
            .collect())
    }
}

/// A pattern of `BY` or `GET`.
#[derive(Clone, Copy)]
enum Lookup<'a> {
    /// `#`
    Element,
    /// Any other pattern without `*`.
    Nothing,
    /// `before*after`, or `before*after->field` for a hash.
    Key {
        before: &'a [u8],
        after: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Lookup<'a> {
    fn parse(pattern: &'a [u8]) -> Self {
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
            return if pattern == b"#" {
                Self::Element
            } else {
                Self::Nothing
            };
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

    fn find(self, cx: &Context, element: &Bytes) -> Outcome<Option<Bytes>> {
        let (before, after, field) = match self {
            Self::Element => return Ok(Some(element.clone())),
            Self::Nothing => return Ok(None),
            Self::Key {
                before,
                after,
                field,
            } => (before, after, field),
        };
        let key = [before, element, after].concat();
        cx.charge(2 + (key.len() + field.map_or(0, <[u8]>::len)) / 64)?;
        let found = cx.value(&key)?.and_then(|value| match field {
            Some(field) => {
                let hash = value.collection().filter(|it| it.kind == Kind::Hash)?;
                hash.field(field).map(Bytes::copy_from_slice)
            }
            None => value.kind().is_none().then(|| value.to_bytes()),
        });
        cx.charge(found.as_ref().map_or(0, Bytes::len) / 16)?;
        Ok(found)
    }
}

fn elements(cx: &Context, source: &Collection) -> Outcome<Vec<Bytes>> {
    // Sorting costs several passes.
    (0..4).try_for_each(|_| cx.charge_for(source))?;
    let (all, copy) = (0..source.len(), Bytes::copy_from_slice);
    Ok(match source.kind {
        Kind::List => source.elements(all).map(copy).collect(),
        Kind::SortedSet => source.scored(all).map(|(member, _)| copy(member)).collect(),
        Kind::Set => super::sets::members(source).map(copy).collect(),
        Kind::Hash | Kind::Stream => return Err(WRONG_TYPE.into()),
    })
}

fn sort(cx: &mut Context, words: Words) -> Outcome {
    let mut sort = Sort::parse(words)?;
    let source = cx
        .value(words[1])?
        .map(|value| value.collection().ok_or(WRONG_TYPE));
    let source = source.transpose()?.unwrap_or(Collection::new(Kind::List));
    let mut elements = elements(cx, &source)?;
    // As in Redis, a set is sorted anyway for `STORE` and for scripts: its order is unspecified.
    let is_kept = sort.destination.is_some() || cx.caller == Caller::Script;
    if sort.is_unsorted && source.kind == Kind::Set && is_kept {
        (sort.is_unsorted, sort.is_alphabetic, sort.by) = (false, true, None);
    }
    if !sort.is_unsorted {
        elements = sort.order(cx, elements)?;
    } else if sort.is_descending && source.kind != Kind::Set {
        elements.reverse();
    }
    let (offset, count) = sort.limit.unwrap_or((0, -1));
    let page = elements
        .iter()
        .skip(offset.max(0) as usize)
        .take(count as usize);
    let patterns = if sort.gets.is_empty() {
        vec![Lookup::Element]
    } else {
        sort.gets
    };
    cx.charge(page.len().saturating_mul(4 * patterns.len()))?;
    let mut found = Vec::new();
    for element in page {
        for pattern in &patterns {
            found.push(pattern.find(cx, element)?);
        }
    }
    let Some(destination) = sort.destination else {
        let values = found
            .into_iter()
            .map(|it| it.map_or(Value::Null, Value::Bulk));
        return cx.room.collect(values).map(Value::Array);
    };
    let bytes = found.iter().flatten().map(Bytes::len).sum::<usize>();
    cx.charge(bytes / 64)?;
    // Storing copies the elements, so the quota is checked before that memory is allocated.
    let replaced = cx
        .value(destination)
        .ok()
        .flatten()
        .map_or(0, |value| value.size());
    cx.check_growth(bytes.saturating_sub(replaced))?;
    let items = found
        .iter()
        .map(|it| (it.as_deref().unwrap_or_default(), &b""[..]));
    cx.save(
        destination,
        Collection::of(Kind::List, items.collect(), Default::default()),
        "sortstore",
    )
}
