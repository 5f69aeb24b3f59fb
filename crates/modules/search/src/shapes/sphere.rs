//! Shapes on a sphere, whose edges are arcs of great circles.
//!
//! The gnomonic projection maps a hemisphere to a plane, and its great circles to straight lines. So two
//! shapes in one hemisphere have the same relation as their images, and the algorithms of the plane apply.

use geo::{Coord, CoordsIter, Geometry, Intersects, Line, MapCoords, Validation};

use super::Relation;

/// A direction from the middle of the sphere.
type Vector = [f64; 3];

/// The least height above a hemisphere's rim that counts as inside it. The rim's image is infinitely far.
const HEIGHT_MIN: f64 = 1e-6;
/// An angle in radians that covers the rounding errors of [`angle`].
const SLACK: f64 = 1e-6;

/// A point or polygon that lies in one hemisphere.
#[derive(Debug)]
pub(crate) struct Spherical {
    /// Longitudes and latitudes.
    degrees: Geometry,
    hemisphere: Hemisphere,
    /// The largest angle between the middle of the hemisphere and a vertex.
    radius: f64,
    /// The projection from the shape's own hemisphere.
    image: Geometry,
}

impl Spherical {
    /// Returns `None` if the hemisphere around the middle of the shape does not hold it.
    pub(super) fn new(degrees: Geometry) -> Option<Self> {
        let vertices = Vec::from_iter(degrees.coords_iter().map(direction));
        // Unlike the mean, the middle of the bounding box does not follow a densely drawn side.
        let hemisphere = Hemisphere::around([0, 1, 2].map(|axis| {
            let along = || vertices.iter().map(|vertex| vertex[axis]);
            along().fold(1.0, f64::min) + along().fold(-1.0, f64::max)
        }));
        let radius = vertices.iter().map(|it| angle(*it, hemisphere.up)).fold(0.0, f64::max);
        let image = hemisphere.project(&degrees)?;
        Some(Self { degrees, hemisphere, radius, image })
    }

    pub(super) fn is_valid(&self) -> bool {
        self.image.is_valid()
    }

    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + 2 * self.degrees.coords_count() * size_of::<Coord>()
    }

    pub(super) fn is(&self, relation: Relation, other: &Self) -> bool {
        let distance = angle(self.hemisphere.up, other.hemisphere.up);
        if distance > self.radius + other.radius + SLACK {
            return matches!(relation, Relation::Disjoint);
        }

        let here = || Some(relation.holds(&self.image, &self.hemisphere.project(&other.degrees)?));
        let there =
            || Some(relation.holds(&other.hemisphere.project(&self.degrees)?, &other.image));
        // The larger shape has more vertices as a rule, and keeps its image.
        let projected =
            if self.radius > other.radius { here().or_else(there) } else { there().or_else(here) };

        // If neither lies in the other's hemisphere, neither holds the other, so they meet only at an edge.
        projected.unwrap_or_else(|| match relation {
            Relation::Within | Relation::Contains => false,
            Relation::Intersects => self.has_edge_in(other),
            Relation::Disjoint => !self.has_edge_in(other),
        })
    }

    fn has_edge_in(&self, other: &Self) -> bool {
        let Geometry::Polygon(polygon) = &self.degrees else { return false };
        let rings = [polygon.exterior()].into_iter().chain(polygon.interiors());
        rings
            .flat_map(|ring| ring.lines())
            .filter_map(|edge| other.hemisphere.project_part(edge))
            .any(|line| line.intersects(&other.image))
    }
}

/// Three axes, of which `up` points to the middle of the hemisphere.
#[derive(Debug)]
struct Hemisphere {
    east: Vector,
    north: Vector,
    up: Vector,
}

impl Hemisphere {
    fn around([x, y, z]: Vector) -> Self {
        let longitude = y.atan2(x).to_degrees();
        let latitude = z.atan2(x.hypot(y)).to_degrees();
        Self {
            east: direction(Coord { x: longitude + 90.0, y: 0.0 }),
            north: direction(Coord { x: longitude, y: latitude + 90.0 }),
            up: direction(Coord { x: longitude, y: latitude }),
        }
    }

    /// A place in these axes.
    fn local(&self, degrees: Coord) -> Vector {
        let place = direction(degrees);
        [self.east, self.north, self.up].map(|axis| dot(axis, place))
    }

    /// Returns `None` if a vertex is outside.
    fn project(&self, degrees: &Geometry) -> Option<Geometry> {
        let image = degrees.try_map_coords(|vertex| {
            let place = self.local(vertex);
            if place[2] >= HEIGHT_MIN { Ok(flatten(place)) } else { Err(()) }
        });
        image.ok()
    }

    /// The image of the part of an edge that is inside.
    fn project_part(&self, edge: Line) -> Option<Line> {
        let mut ends = [edge.start, edge.end].map(|vertex| self.local(vertex));
        ends.sort_by(|a, b| a[2].total_cmp(&b[2]));
        let [low, high] = ends;
        if high[2] <= HEIGHT_MIN {
            return None;
        }

        // Seen from the middle of the sphere, the chord covers the arc.
        let outside =
            if low[2] < HEIGHT_MIN { (HEIGHT_MIN - low[2]) / (high[2] - low[2]) } else { 0.0 };
        let start = [0, 1, 2].map(|axis| low[axis] + outside * (high[axis] - low[axis]));
        Some(Line::new(flatten(start), flatten(high)))
    }
}

fn flatten([east, north, up]: Vector) -> Coord {
    Coord { x: east / up, y: north / up }
}

fn direction(degrees: Coord) -> Vector {
    let (sin_longitude, cos_longitude) = degrees.x.to_radians().sin_cos();
    let (sin_latitude, cos_latitude) = degrees.y.to_radians().sin_cos();
    [cos_latitude * cos_longitude, cos_latitude * sin_longitude, sin_latitude]
}

fn dot(a: Vector, b: Vector) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn angle(a: Vector, b: Vector) -> f64 {
    dot(a, b).clamp(-1.0, 1.0).acos()
}
