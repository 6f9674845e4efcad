//! Positions on the Earth as scores of a sorted set, and the scores that lie near a position.
//!
//! A score interleaves 26 bits of the longitude with 26 bits of the latitude, as in Redis. The
//! scores with a common prefix therefore form a rectangular *cell*, and a search reads only the
//! cell of its centre and the eight around it.
//!
//! Trigonometry comes from `libm`, because that of the standard library differs between platforms
//! and replicas must agree.

use std::f64::consts::FRAC_PI_2;
use std::ops::{Range, RangeInclusive};

use libm::{asin, cos, sin};

/// The bits of each coordinate.
const BITS: u32 = 26;
const MAX_LONGITUDE: f64 = 180.0;
/// The limit of the Web Mercator projection.
const MAX_LATITUDE: f64 = 85.051_128_78;
/// The radius that Redis uses, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// Half of the equator, in metres.
const HALF_EQUATOR: f64 = 20_037_726.37;
/// Widens the bounds of an area against rounding errors, in degrees.
const MARGIN: f64 = 1e-9;

/// In degrees.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub longitude: f64,
    pub latitude: f64,
}

/// The number of the slice that has `degrees`, if `-max..max` is cut into `2^bits` slices. `max`
/// itself lies in a further slice, as in Redis.
fn slice(degrees: f64, max: f64, bits: u32) -> i64 {
    ((degrees + max) / (2.0 * max) * f64::from(1 << bits)).floor() as i64
}

/// The middle of one of the `2^BITS` slices.
fn middle(slice: u64, max: f64) -> f64 {
    let edge = |slice: u64| -max + slice as f64 / f64::from(1 << BITS) * (2.0 * max);
    ((edge(slice) + edge(slice + 1)) / 2.0).min(max)
}

fn interleave(column: i64, row: i64) -> u64 {
    let pair = |bit: u32| ((column >> bit & 1) << 1 | row >> bit & 1) << (2 * bit);
    (0..=BITS).map(pair).sum::<i64>() as u64
}

/// The bits at even places, moved together.
fn even_bits(bits: u64) -> u64 {
    (0..32).map(|bit| (bits >> (2 * bit) & 1) << bit).sum()
}

impl Position {
    /// A position in degrees; `None` outside the range that scores can represent.
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_valid = longitude.abs() <= MAX_LONGITUDE && latitude.abs() <= MAX_LATITUDE;
        is_valid.then_some(Self { longitude, latitude })
    }

    /// Any score gives a valid position, because `ZADD` can write to the same key.
    pub fn of_score(score: f64) -> Self {
        let bits = score as u64;
        Self {
            longitude: middle(even_bits(bits >> 1), MAX_LONGITUDE),
            latitude: middle(even_bits(bits), MAX_LATITUDE),
        }
    }

    fn bits(self, max_latitude: f64) -> u64 {
        interleave(
            slice(self.longitude, MAX_LONGITUDE, BITS),
            slice(self.latitude, max_latitude, BITS),
        )
    }

    pub fn score(self) -> f64 {
        self.bits(MAX_LATITUDE) as f64
    }

    /// The standard geohash, whose latitudes reach the poles. As in Redis, it has ten significant
    /// characters and a zero.
    pub fn geohash(self) -> String {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = self.bits(90.0);
        let digit = |place: u32| DIGITS[(bits >> (2 * BITS - 5 * place) & 31) as usize];
        (1..=10).map(digit).chain(*b"0").map(char::from).collect()
    }

    /// The distance along a meridian, in metres.
    fn latitude_distance(self, other: Self) -> f64 {
        EARTH_RADIUS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }

    /// The great-circle distance in metres, by the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let across = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        if across == 0.0 {
            return self.latitude_distance(other);
        }

        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let along = sin((to - from) / 2.0);
        let haversine = along * along + cos(from) * cos(to) * across * across;
        2.0 * EARTH_RADIUS * asin(haversine.min(1.0).sqrt())
    }
}

/// Lengths are in metres.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Clone, Copy)]
pub(super) struct Area {
    pub centre: Position,
    pub shape: Shape,
}

/// The cells of one size that an area touches. Columns wrap around, so their numbers may be
/// negative or too large.
struct Grid {
    bits: u32,
    /// The column and the row of the area's centre.
    centre: (i64, i64),
    columns: RangeInclusive<i64>,
    rows: RangeInclusive<i64>,
}

impl Grid {
    fn is_within_neighbours(&self) -> bool {
        let is_near = |range: &RangeInclusive<i64>, centre: i64| {
            centre - 1 <= *range.start() && *range.end() <= centre + 1
        };
        is_near(&self.columns, self.centre.0) && is_near(&self.rows, self.centre.1)
    }
}

impl Area {
    /// The distance of a position from the centre; `None` if the position is outside.
    pub fn distance_within(&self, position: Position) -> Option<f64> {
        let centre = self.centre;
        match self.shape {
            Shape::Circle { radius } => {
                Some(centre.distance(position)).filter(|distance| *distance <= radius)
            }
            Shape::Box { width, height } => {
                let abreast = Position { longitude: centre.longitude, ..position };
                let is_inside = position.latitude_distance(centre) <= height / 2.0
                    && position.distance(abreast) <= width / 2.0;
                is_inside.then(|| centre.distance(position))
            }
        }
    }

    fn grid(&self, bits: u32) -> Grid {
        let (east, north) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };

        let (longitude, latitude) = (self.centre.longitude, self.centre.latitude);
        let north = (north / EARTH_RADIUS).to_degrees().min(180.0) + MARGIN;
        // The area spans the most longitudes where it is nearest to a pole.
        let polar = (latitude.abs() + north).min(MAX_LATITUDE).to_radians();
        let sine = sin((east / (2.0 * EARTH_RADIUS)).min(FRAC_PI_2)) / cos(polar);
        let east = 2.0 * asin(sine.min(1.0)).to_degrees() + MARGIN;

        let last = (1 << bits) - 1;
        let column = |degrees| slice(degrees, MAX_LONGITUDE, bits);
        let row = |degrees| slice(degrees, MAX_LATITUDE, bits).clamp(0, last);
        Grid {
            bits,
            centre: (column(longitude), row(latitude)),
            columns: column(longitude - east)..=column(longitude + east),
            rows: row(latitude - north)..=row(latitude + north),
        }
    }

    /// The finest grid in which the centre's cell and its neighbours cover the area. The cells
    /// have at least the size that Redis chooses, which gives unsorted replies the same order.
    fn covering_grid(&self) -> Grid {
        let reach = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => (width * width + height * height).sqrt() / 2.0,
        };

        let doublings =
            (0..BITS + 3).take_while(|power| reach * f64::from(1 << power) < HALF_EQUATOR);
        let latitude = self.centre.latitude.abs();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        let finest = (doublings.count() as u32).saturating_sub(coarser);

        // Scores at longitude 180 are too large for a float to tell the smallest cells apart.
        let mut grids = (2..=finest.min(BITS - 1)).rev().map(|bits| self.grid(bits));
        // With one bit, any cell's neighbours cover the Earth.
        grids.find(Grid::is_within_neighbours).unwrap_or_else(|| self.grid(1))
    }

    /// Disjoint ranges of scores that include all positions in the area.
    pub fn cells(&self) -> Vec<Range<f64>> {
        #[rustfmt::skip]
        const NEIGHBOURS: [(i64, i64); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

        let grid = self.covering_grid();
        let count = 1 << grid.bits;
        let shift = 2 * (BITS - grid.bits);
        // The highest coordinate has a slice of its own, which is searched with the last one.
        let with_edge = |slice: i64| slice..=slice + i64::from(slice == count - 1);

        let mut cells = Vec::new();
        for (east, north) in NEIGHBOURS {
            let (column, row) = (grid.centre.0 + east, grid.centre.1 + north);
            if !grid.columns.contains(&column) || !grid.rows.contains(&row) {
                continue;
            }
            for column in with_edge(column.rem_euclid(count)) {
                for row in with_edge(row) {
                    let prefix = interleave(column, row);
                    let cell = (prefix << shift) as f64..((prefix + 1) << shift) as f64;
                    if !cells.contains(&cell) {
                        cells.push(cell);
                    }
                }
            }
        }
        cells
    }
}
