//! Positions on a sphere, and their encoding as the scores of a sorted set.
//!
//! A score interleaves 26 bits of longitude with 26 bits of latitude, so the positions in a cell of
//! the grid at any level form one range of scores. The limits, the radius and the encoding are
//! those of Redis, because scores travel in `DUMP` payloads and clients compare distances.

#[cfg(test)]
mod tests;

use std::f64::consts::PI;
use std::ops::Range;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The limits of the Web Mercator projection, in degrees.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// The number of bits of each coordinate.
const LEVELS: u32 = 26;
const CELLS: f64 = (1 << LEVELS) as f64;
/// An area is covered with at most this many cells. More would fit it better, at a lookup each.
const COVER_CELLS_MAX: i64 = 16;
/// Degrees by which a bounding box is widened against rounding errors.
const MARGIN: f64 = 1e-5;

/// A longitude and a latitude, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    pub longitude: f64,
    pub latitude: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    Circle {
        radius_m: f64,
    },
    /// The width is measured at the latitude of each position.
    Box {
        width_m: f64,
        height_m: f64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Area {
    pub center: Position,
    pub shape: Shape,
}

/// Returns the index of the finest cell that has `degrees`, on an axis from `-max` to `max`.
#[expect(clippy::cast_possible_truncation, reason = "the index is rounded down")]
fn cell_idx(degrees: f64, max: f64) -> i64 {
    ((degrees + max) / (2.0 * max) * CELLS).floor() as i64
}

fn interleave(column: i64, row: i64) -> u64 {
    let spread =
        |idx: i64| (0..32).fold(0, |all, bit| all | (idx.cast_unsigned() >> bit & 1) << (2 * bit));
    spread(column) << 1 | spread(row)
}

/// Returns the even bits of `bits`.
fn compact(bits: u64) -> u32 {
    (0..32).fold(0, |all, bit| all | u32::from(bits >> (2 * bit) & 1 == 1) << bit)
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

impl Position {
    /// Returns `None` for a position outside the limits.
    #[must_use]
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX)
            .then_some(Self { longitude, latitude })
    }

    /// Returns the center of the cell that a score stands for.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "any score has some position"
    )]
    pub fn of_score(score: f64) -> Self {
        let center = |idx: u32, max: f64| {
            let edge = |idx: f64| -max + idx / CELLS * (2.0 * max);
            ((edge(idx.into()) + edge(f64::from(idx) + 1.0)) / 2.0).clamp(-max, max)
        };
        let bits = score as u64;
        Self {
            longitude: center(compact(bits >> 1), LONGITUDE_MAX),
            latitude: center(compact(bits), LATITUDE_MAX),
        }
    }

    #[must_use]
    pub fn score(self) -> u64 {
        interleave(cell_idx(self.longitude, LONGITUDE_MAX), cell_idx(self.latitude, LATITUDE_MAX))
    }

    /// Returns the standard geohash, whose latitudes reach the poles. It has 52 bits, so its last
    /// digit is always zero.
    #[must_use]
    pub fn geohash(self) -> [u8; 11] {
        let bits =
            interleave(cell_idx(self.longitude, LONGITUDE_MAX), cell_idx(self.latitude, 90.0));
        let digit = |idx: usize| if idx == 10 { 0 } else { (bits >> (47 - 5 * idx) & 31) as usize };
        std::array::from_fn(|idx| b"0123456789bcdefghjkmnpqrstuvwxyz"[digit(idx)])
    }

    /// Returns the length of the great circle to `other`, by the haversine formula.
    #[must_use]
    pub fn distance_m(self, other: Self) -> f64 {
        let (from, to) = (radians(self.latitude), radians(other.latitude));
        let across = ((radians(other.longitude) - radians(self.longitude)) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let along = ((to - from) / 2.0).sin();
        2.0 * EARTH_RADIUS_M
            * (along * along + from.cos() * to.cos() * across * across).sqrt().min(1.0).asin()
    }
}

impl Area {
    /// Returns the distance of `position` from the center, if it is in the area.
    #[must_use]
    pub fn distance_m(self, position: Position) -> Option<f64> {
        let (center, distance_m) = (self.center, self.center.distance_m(position));
        let is_inside = match self.shape {
            Shape::Circle { radius_m } => distance_m <= radius_m,
            Shape::Box { width_m, height_m } => {
                let corner = Position { latitude: position.latitude, ..center };
                corner.distance_m(center) <= height_m / 2.0
                    && position.distance_m(corner) <= width_m / 2.0
            }
        };
        is_inside.then_some(distance_m)
    }

    /// Returns ascending, disjoint ranges that have the scores of all positions in the area.
    #[must_use]
    pub fn score_ranges(self) -> Vec<Range<u64>> {
        let (half_width, half_height) = self.half_extent();
        let Position { longitude, latitude } = self.center;
        let last = (1 << LEVELS) - 1;
        let rows = [-half_height, half_height]
            .map(|it| cell_idx(latitude + it, LATITUDE_MAX).clamp(0, last));
        let mut columns =
            [-half_width, half_width].map(|it| cell_idx(longitude + it, LONGITUDE_MAX));
        if columns[1] - columns[0] >= last {
            columns = [0, last];
        }
        let count = |[first, last]: [i64; 2], shift: u32| (last >> shift) - (first >> shift) + 1;
        let shift =
            (0..LEVELS).find(|it| count(rows, *it) * count(columns, *it) <= COVER_CELLS_MAX);
        let (shift, mut cells) = (shift.unwrap_or(LEVELS), Vec::new());
        for column in columns[0] >> shift..=columns[1] >> shift {
            // Columns continue across the antimeridian.
            let column = column & (last >> shift);
            cells.extend((rows[0] >> shift..=rows[1] >> shift).map(|row| interleave(column, row)));
        }
        cells.sort_unstable();
        cells.dedup();
        let ranges = cells.into_iter().map(|cell| cell << (2 * shift)..(cell + 1) << (2 * shift));
        // A coordinate that equals its upper limit takes one more bit.
        ranges.chain(std::iter::once(1 << (2 * LEVELS)..1 << (2 * LEVELS + 2))).collect()
    }

    /// Returns half the width and half the height of a bounding box, in degrees.
    fn half_extent(self) -> (f64, f64) {
        let (across_m, along_m) = match self.shape {
            Shape::Circle { radius_m } => (radius_m, radius_m),
            Shape::Box { width_m, height_m } => (width_m / 2.0, height_m / 2.0),
        };
        let half_height = (along_m / EARTH_RADIUS_M).to_degrees().min(180.0) + MARGIN;
        // The haversine formula bounds the difference in longitude at the latitude farthest out.
        let outermost = radians((self.center.latitude.abs() + half_height).min(LATITUDE_MAX));
        let sine = (across_m / EARTH_RADIUS_M / 2.0).min(PI / 2.0).sin() / outermost.cos();
        (2.0 * sine.min(1.0).asin().to_degrees() + MARGIN, half_height)
    }
}
