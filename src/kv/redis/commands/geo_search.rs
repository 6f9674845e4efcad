//! `GEOSEARCH` and its older forms: the members of a sorted set that lie in an area.

use std::ops::Range;

use super::geo::{POSITION_WORK, distance_reply, position, position_of, position_reply, unit};
use super::prelude::*;
use super::sort::smallest;
use super::sorted_sets::SORTED;
use crate::kv::redis::geohash::{Area, Position, Shape};
use crate::resp::number::float;
use crate::users::{self, Right};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("georadius key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] \
        [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]", DERIVE | SINCE_V6, ONE,
        georadius, "Returns or stores the members near a position"),
    row("georadius_ro key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] \
        [COUNT count [ANY]] [ASC|DESC]", READ | SLOW | SINCE_V6, ONE, georadius,
        "As GEORADIUS, without STORE"),
    row("georadiusbymember key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] \
        [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]", DERIVE | SINCE_V6, ONE,
        georadiusbymember, "Returns or stores the members near a member"),
    row("georadiusbymember_ro key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] \
        [COUNT count [ANY]] [ASC|DESC]", READ | SLOW | SINCE_V6, ONE, georadiusbymember,
        "As GEORADIUSBYMEMBER, without STORE"),
    row("geosearch key FROMMEMBER|FROMLONLAT member|longitude [latitude] BYRADIUS|BYBOX \
        radius|width [height] M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] \
        [WITHHASH]", READ | SLOW | SINCE_V6, ONE, |cx, words| geosearch(cx, words, false),
        "Returns the members in a circle or a box"),
    row("geosearchstore destination source FROMMEMBER|FROMLONLAT member|longitude [latitude] \
        BYRADIUS|BYBOX radius|width [height] M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [STOREDIST]",
        DERIVE | SINCE_V6, TWO, |cx, words| geosearch(cx, words, true),
        "Stores the members in a circle or a box"),
];

/// Which options a command takes, besides the common ones.
#[derive(Clone, Copy, Default, PartialEq)]
enum Form {
    /// `GEORADIUS` and `GEORADIUSBYMEMBER`.
    Radius,
    /// Their `_RO` forms.
    #[default]
    ReadOnlyRadius,
    Search,
    SearchStore,
}

impl Form {
    fn of_radius(name: &[u8]) -> Self {
        if name.contains(&b'_') { Self::ReadOnlyRadius } else { Self::Radius }
    }

    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }
}

#[derive(Clone, Copy)]
enum Centre {
    Given(Position),
    /// `None` if the key is missing.
    Member(Option<Position>),
}

#[derive(Default)]
struct Search<'a> {
    form: Form,
    centre: Option<Centre>,
    shape: Option<Shape>,
    /// The unit of the shape and of the distances in the result, in metres.
    unit: f64,
    /// `None` leaves the result unsorted.
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Whether the search ends at the first `count` members, which may not be the nearest.
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    destination: Option<&'a [u8]>,
    stores_distance: bool,
}

/// A member in the area.
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    /// From the centre, in metres.
    distance: f64,
}

impl<'a> Search<'a> {
    fn around_member(&mut self, set: &Collection, member: &[u8]) -> Outcome<()> {
        let position = position_of(set, member);
        if position.is_none() && set.exists() {
            return Err("ERR could not decode requested zset member".into());
        }
        self.centre = Some(Centre::Member(position));
        Ok(())
    }

    fn in_circle(&mut self, [radius, unit_name]: [&[u8]; 2]) -> Outcome<()> {
        let radius = float(radius).ok_or("ERR need numeric radius")?;
        if radius < 0.0 {
            return Err("ERR radius cannot be negative".into());
        }

        self.unit = unit(unit_name)?;
        let radius = radius * self.unit;
        self.shape = Some(Shape::Circle { radius });
        Ok(())
    }

    fn in_box(&mut self, [width, height, unit_name]: [&[u8]; 3]) -> Outcome<()> {
        let width = float(width).ok_or("ERR need numeric width")?;
        let height = float(height).ok_or("ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err("ERR height or width cannot be negative".into());
        }

        self.unit = unit(unit_name)?;
        let (width, height) = (width * self.unit, height * self.unit);
        self.shape = Some(Shape::Box { width, height });
        Ok(())
    }

    /// Reads one of the options with which `GEOSEARCH` describes its area.
    fn parse_area(&mut self, set: &Collection, options: &mut Options) -> Outcome<()> {
        if !matches!(self.centre, Some(Centre::Given(_)))
            && let Some(member) = options.value("frommember")
        {
            self.around_member(set, member)
        } else if !matches!(self.centre, Some(Centre::Member(_)))
            && let Some([longitude, latitude]) = options.take("fromlonlat")
        {
            self.centre = Some(Centre::Given(position(longitude, latitude)?));
            Ok(())
        } else if !matches!(self.shape, Some(Shape::Box { .. }))
            && let Some(size) = options.take("byradius")
        {
            self.in_circle(size)
        } else if !matches!(self.shape, Some(Shape::Circle { .. }))
            && let Some(size) = options.take("bybox")
        {
            self.in_box(size)
        } else {
            Err(SYNTAX.into())
        }
    }

    fn parse(&mut self, set: &Collection, mut options: Options<'a>) -> Outcome<()> {
        while let Some(word) = options.0.first() {
            if options.flag("withdist") {
                self.with_distance = true;
            } else if options.flag("withhash") {
                self.with_hash = true;
            } else if options.flag("withcoord") {
                self.with_position = true;
            } else if options.flag("any") {
                self.takes_any = true;
            } else if options.flag("asc") || options.flag("desc") {
                self.is_descending = Some(is(word, "desc"));
            } else if let Some(count) = options.value("count") {
                let count = Some(integer_arg(count)?).filter(|count| *count > 0);
                self.count = Some(count.ok_or("ERR COUNT must be > 0")? as usize);
            } else if self.form == Form::Radius
                && let Some(key) = options.value("store").or_else(|| options.value("storedist"))
            {
                self.destination = Some(key);
                self.stores_distance = is(word, "storedist");
            } else if self.form == Form::SearchStore && options.flag("storedist") {
                self.stores_distance = true;
            } else if self.form.is_search() {
                self.parse_area(set, &mut options)?;
            } else {
                return Err(SYNTAX.into());
            }
        }
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_position
    }

    /// Checks the combination of options. `name` is the command's name.
    fn check(&self, name: &[u8]) -> Outcome<()> {
        let error = if self.destination.is_some() && self.has_details() {
            let subject = match self.form {
                Form::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            format!("{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if self.form.is_search() && (self.centre.is_none() || self.shape.is_none()) {
            let missing = match self.centre {
                None => "FROMMEMBER or FROMLONLAT",
                Some(_) => "BYRADIUS and BYBOX",
            };
            format!("exactly one of {missing} can be specified for {}", text(name))
        } else if self.takes_any && self.count.is_none() {
            "the ANY argument requires COUNT argument".into()
        } else {
            return Ok(());
        };
        Err(format!("ERR {error}").into())
    }

    /// The members of the result, in its order.
    fn find<'b>(&self, set: &'b Collection) -> Outcome<Vec<Found<'b>>> {
        let (Some(Centre::Given(centre) | Centre::Member(Some(centre))), Some(shape)) =
            (self.centre, self.shape)
        else {
            return Ok(Vec::new());
        };

        let area = Area { centre, shape };
        budget::work(10 * POSITION_WORK);
        let ranks =
            |cell: Range<f64>| set.count_below(cell.start, false)..set.count_below(cell.end, false);
        let cells: Vec<_> = area.cells().into_iter().map(ranks).collect();

        let count = self.count.unwrap_or(usize::MAX);
        let mut max_found: usize = cells.iter().map(Range::len).sum();
        if self.takes_any {
            max_found = max_found.min(count);
        }

        let candidates = cells.into_iter().flat_map(|ranks| set.scored(ranks));
        let found = candidates.filter_map(|(member, score)| {
            budget::work(POSITION_WORK);
            let distance = area.distance_within(Position::of_score(score))?;
            Some(Found { member, score, distance })
        });
        let found = found.take(max_found);
        if self.is_descending.is_none() && (self.count.is_none() || self.takes_any) {
            return Ok(budget::collect::<_, 32>(found)?);
        }

        // Members at the same distance keep the order in which they were found.
        let sign = if self.is_descending == Some(true) { -1.0 } else { 1.0 };
        let compare = |a: &(usize, Found), b: &(usize, Found)| {
            let by_distance = (sign * a.1.distance).total_cmp(&(sign * b.1.distance));
            by_distance.then(a.0.cmp(&b.0))
        };
        let first = smallest::<_, 40>(found.enumerate().map(Ok), max_found, count, |_| 0, compare)?;
        let first = first.into_iter().take(count).map(|(_, found)| found);
        Ok(budget::collect::<_, 32>(first)?)
    }

    fn describe(&self, found: &Found) -> Value {
        let member = Value::copied(found.member);
        if !self.has_details() {
            return member;
        }

        let mut line = vec![member];
        if self.with_distance {
            line.push(distance_reply(found.distance / self.unit));
        }
        if self.with_hash {
            line.push(Value::Int(found.score as i64));
        }
        if self.with_position {
            line.push(position_reply(Position::of_score(found.score)));
        }
        Value::Array(line)
    }

    /// Reads the options from `words[start]` on, then replies with the result or stores it.
    fn run(
        mut self,
        cx: &mut Context,
        set: &Collection,
        words: Words<'a>,
        start: usize,
    ) -> Outcome {
        self.parse(set, Options(&words[start..]))?;
        self.check(words[0])?;

        let Some(destination) = self.destination else {
            let found = self.find(set)?;
            let lines = found.iter().map(|found| self.describe(found));
            return cx.room.array(lines);
        };

        cx.allow(Right::Write, users::Range::one(destination))?;
        let scored = self.find(set)?.into_iter().map(|found| {
            let distance = self.stores_distance.then(|| found.distance / self.unit);
            (found.member, distance.unwrap_or(found.score))
        });
        let result = Collection::of_scored(budget::collect::<_, 24>(scored)?)?;
        let event = match self.form {
            Form::SearchStore => "geosearchstore",
            _ => "georadiusstore",
        };
        cx.save(destination, result, event)
    }
}

/// Whether a `GEORADIUS` or `GEORADIUSBYMEMBER` with these words has no effect but its reply.
pub(super) fn only_reads(words: Words) -> bool {
    let is_store = |word: &&[u8]| is(word, "store") || is(word, "storedist");
    !words.iter().skip(5).any(is_store)
}

fn georadius(cx: &mut Context, words: Words) -> Outcome {
    let set = cx.read(words[1], SORTED)?;
    let mut search = Search {
        form: Form::of_radius(words[0]),
        centre: Some(Centre::Given(position(words[2], words[3])?)),
        ..Search::default()
    };
    search.in_circle([words[4], words[5]])?;
    search.run(cx, &set, words, 6)
}

fn georadiusbymember(cx: &mut Context, words: Words) -> Outcome {
    let set = cx.read(words[1], SORTED)?;
    let mut search = Search { form: Form::of_radius(words[0]), ..Search::default() };
    // As in Redis, the radius is not checked if the key is missing.
    if set.exists() {
        search.around_member(&set, words[2])?;
        search.in_circle([words[3], words[4]])?;
    }
    search.run(cx, &set, words, 5)
}

fn geosearch(cx: &mut Context, words: Words, is_stored: bool) -> Outcome {
    let source = 1 + usize::from(is_stored);
    let set = cx.read(words[source], SORTED)?;
    let search = Search {
        form: if is_stored { Form::SearchStore } else { Form::Search },
        destination: is_stored.then_some(words[1]),
        ..Search::default()
    };
    search.run(cx, &set, words, source + 1)
}
