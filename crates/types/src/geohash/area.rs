//! Search areas: the score ranges that cover an area, and the test for whether a position is
//! inside.
//!
//! ```text
//! 7 | 1 | 5        a cell about as large as the area and its eight neighbours; those that the
//! --+---+--        area's bounds do not reach are left out. The numbers are the order in which
//! 4 | 0 | 3        they are searched, which shows in answers that are not sorted.
//! --+---+--
//! 8 | 2 | 6   (6 is north-west and 7 south-east in the search: NE, NW, SE, SW)
//! ```
//!
//! A range of scores is one cell. The size of the cells follows from the radius and the latitude;
//! one correction makes them twice as large where a neighbour does not reach far enough. Circles
//! and boxes are searched exactly as in Redis, including the matches that Redis misses near the
//! poles and the date line. A polygon's cells grow until they cover its bounds. Its edges are
//! straight lines on the flat map.
//!
//! Costs: O(1) for a cover, O(1) for testing a position, O(vertices) for a polygon. Source:
//! GEOSEARCH documentation of Redis 7.2 and Valkey 9.1; answers of redis-server 7.0.15.

use std::ops::Range;

use smallvec::SmallVec;

use super::{
    Angle, Cell, LATITUDE_MAX, LONGITUDE_MAX, MAP, Position, RADIUS, STEPS, distance,
    distance_north,
};

/// Half of the map's width in metres, a bound of every radius.
const HALF_MAP: f64 = 20_037_726.37;
/// East and north offsets of the nine covering cells, in search order.
const AROUND: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The shape of a search area. Lengths are in metres.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    /// A circle around the center.
    Circle {
        /// Radius in metres.
        radius: f64,
    },
    /// An axis-aligned rectangle around the center.
    Box {
        /// West-east extent in metres.
        width: f64,
        /// South-north extent in metres.
        height: f64,
    },
    /// A polygon with the given vertices.
    Polygon(Vec<Position>),
}

/// A geographic search area: a shape and its center.
#[derive(Clone, Debug, PartialEq)]
pub struct Area {
    center: Position,
    shape: Shape,
}

/// A bounding box, in degrees.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    west: f64,
    south: f64,
    east: f64,
    north: f64,
}

impl Area {
    /// Creates a circular or rectangular area around `center`.
    pub fn around(center: Position, shape: Shape) -> Self {
        Self { center, shape }
    }

    /// Creates a polygonal area. Distances are measured from its centroid.
    pub fn polygon(corners: Vec<Position>) -> Self {
        Self { center: centroid(&corners), shape: Shape::Polygon(corners) }
    }

    /// Distance from the center to `at` in metres; `None` if `at` is outside the area.
    pub fn distance(&self, at: Position) -> Option<f64> {
        let center = self.center;
        match &self.shape {
            Shape::Circle { radius } => {
                let far = distance(center, at);
                (far <= *radius).then_some(far)
            }
            Shape::Box { width, height } => {
                if distance_north(at, center) > height / 2.0 {
                    return None;
                }
                let beside = Position { longitude: center.longitude, ..at };
                let within = distance(at, beside) <= width / 2.0;
                within.then(|| distance(center, at))
            }
            Shape::Polygon(corners) => is_within(at, corners).then(|| distance(center, at)),
        }
    }

    /// The half-open score ranges to search for positions in the area.
    pub fn cover(&self) -> SmallVec<Range<u64>, 9> {
        let bounds = self.bounds();
        let mut steps = estimate_steps(self.reach(&bounds), self.center.latitude);
        let mut cell = MAP.cell(self.center, steps);
        let grows = |cell| match &self.shape {
            Shape::Polygon(_) => !reaches(cell, &bounds),
            Shape::Circle { .. } | Shape::Box { .. } => self.is_short(cell, &bounds),
        };
        while steps > 1 && grows(cell) {
            steps -= 1;
            cell = MAP.cell(self.center, steps);
            if !matches!(self.shape, Shape::Polygon(_)) {
                break;
            }
        }
        cells(cell, &bounds)
    }

    /// The area's maximum distance from its center.
    fn reach(&self, bounds: &Bounds) -> f64 {
        match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
            Shape::Polygon(_) => {
                let corners = [
                    (bounds.west, bounds.south),
                    (bounds.west, bounds.north),
                    (bounds.east, bounds.south),
                    (bounds.east, bounds.north),
                ];
                let far = corners.map(|(longitude, latitude)| {
                    distance(self.center, Position { longitude, latitude })
                });
                far.into_iter().fold(0.0, f64::max)
            }
        }
    }

    fn bounds(&self) -> Bounds {
        let (width, height) = match &self.shape {
            Shape::Circle { radius } => (*radius, *radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
            Shape::Polygon(corners) => return bounds_of(corners),
        };
        let Position { longitude, latitude } = self.center;
        let north = (height / RADIUS).to_deg();
        // A degree is shortest on the side that is nearer to a pole.
        let side = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = (width / RADIUS / side.to_rad().cos()).to_deg();
        Bounds {
            west: longitude - east,
            south: latitude - north,
            east: longitude + east,
            north: latitude + north,
        }
    }

    /// Whether the bounds extend beyond the cell's neighbours.
    fn is_short(&self, cell: Cell, bounds: &Bounds) -> bool {
        let (_, [_, north]) = MAP.edges(cell.moved(0, 1));
        let (_, [south, _]) = MAP.edges(cell.moved(0, -1));
        let ([_, east], _) = MAP.edges(cell.moved(1, 0));
        let ([west, _], _) = MAP.edges(cell.moved(-1, 0));
        north < bounds.north || south > bounds.south || east < bounds.east || west > bounds.west
    }
}

/// The geohash precision at which a cell and its neighbours cover `radius` at this latitude.
fn estimate_steps(radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return STEPS;
    }
    let mut radius = radius;
    let mut steps = 1;
    while radius < HALF_MAP {
        radius *= 2.0;
        steps += 1;
    }
    // Two steps less precision covers most cases. Cells get narrower towards the poles.
    let far = latitude.abs();
    steps -= 2 + i32::from(far > 66.0) + i32::from(far > 80.0);
    steps.clamp(1, STEPS as i32) as u32
}

/// Whether a cell and its neighbours cover the part of the bounds that is on the map.
fn reaches(cell: Cell, bounds: &Bounds) -> bool {
    let ([west, east], [south, north]) = MAP.edges(cell);
    let wide = east - west;
    let high = north - south;
    let covers = |low: f64, high: f64, min: f64, max: f64, edge: f64| {
        (low <= min || low <= -edge) && (high >= max || high >= edge)
    };
    covers(west - wide, east + wide, bounds.west, bounds.east, LONGITUDE_MAX)
        && covers(south - high, north + high, bounds.south, bounds.north, LATITUDE_MAX)
}

/// The cell and those neighbours that the bounds reach into, as ranges of scores.
fn cells(cell: Cell, bounds: &Bounds) -> SmallVec<Range<u64>, 9> {
    let ([west, east], [south, north]) = MAP.edges(cell);
    let useless = |(to_east, to_north): (i32, i32)| {
        cell.steps >= 2
            && (to_north < 0 && south < bounds.south
                || to_north > 0 && north > bounds.north
                || to_east < 0 && west < bounds.west
                || to_east > 0 && east > bounds.east)
    };

    let mut ranges: SmallVec<Range<u64>, 9> = SmallVec::new();
    for (i, way) in AROUND.into_iter().enumerate() {
        if useless(way) {
            continue;
        }
        let bits = cell.moved(way.0, way.1).bits();
        let shift = 2 * (STEPS - cell.steps);
        let range = bits << shift..(bits + 1) << shift;
        // On a coarse grid, neighbours can coincide. As in Redis, the center cell is not
        // deduplicated.
        if i > 1 && ranges.len() > 1 && ranges.last() == Some(&range) {
            continue;
        }
        ranges.push(range);
    }
    ranges
}

fn bounds_of(corners: &[Position]) -> Bounds {
    let start = Bounds {
        west: f64::INFINITY,
        south: f64::INFINITY,
        east: f64::NEG_INFINITY,
        north: f64::NEG_INFINITY,
    };
    corners.iter().fold(start, |bounds, at| Bounds {
        west: bounds.west.min(at.longitude),
        south: bounds.south.min(at.latitude),
        east: bounds.east.max(at.longitude),
        north: bounds.north.max(at.latitude),
    })
}

/// The centroid: the mean of the corners in 3D, projected onto the sphere.
fn centroid(corners: &[Position]) -> Position {
    let mut x = 0.0;
    let mut y = 0.0;
    let mut z = 0.0;
    for at in corners {
        let longitude = at.longitude.to_rad();
        let latitude = at.latitude.to_rad();
        x += latitude.cos() * longitude.cos();
        y += latitude.cos() * longitude.sin();
        z += latitude.sin();
    }
    let count = corners.len() as f64;
    let x = x / count;
    let y = y / count;
    let z = z / count;
    Position { longitude: y.atan2(x).to_deg(), latitude: z.atan2((x * x + y * y).sqrt()).to_deg() }
}

/// Whether a ray from the place to the east crosses the edges an odd number of times.
fn is_within(at: Position, corners: &[Position]) -> bool {
    let before = corners.iter().cycle().skip(corners.len().saturating_sub(1));
    corners.iter().zip(before).fold(false, |within, (a, b)| {
        let beside = (a.latitude > at.latitude) != (b.latitude > at.latitude);
        let crosses = || {
            let slope = (b.longitude - a.longitude) / (b.latitude - a.latitude);
            at.longitude < slope * (at.latitude - a.latitude) + a.longitude
        };
        within != (beside && crosses())
    })
}
