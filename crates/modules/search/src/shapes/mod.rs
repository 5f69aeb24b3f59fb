//! The points and polygons of GEOSHAPE fields, written as WKT. They need the cargo feature `shapes`.

#[cfg(feature = "shapes")]
mod sphere;

/// A relation of a document's shape to a query's.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

const INVALID: &str = "Invalid WKT of a point or polygon";

#[cfg(feature = "shapes")]
mod built {
    use geo::{CoordsIter, Geometry, Intersects, Relate, Validation};
    use wkt::TryFromWkt;

    use super::sphere::Spherical;
    use super::{INVALID, Relation};

    /// Longest text of a shape, in bytes. Checking a polygon takes quadratic time.
    const TEXT_MAX: usize = 256 << 10;

    const TOO_LARGE: &str =
        "A SPHERICAL polygon must fit into a hemisphere. Split it, or use a FLAT field";

    /// A valid point or polygon.
    #[derive(Debug)]
    pub(crate) enum Shape {
        Flat(Geometry),
        Spherical(Box<Spherical>),
    }

    impl Shape {
        pub(crate) fn parse(text: &[u8], is_flat: bool) -> Result<Self, &'static str> {
            let geometry = read(text).ok_or(INVALID)?;
            if is_flat {
                return geometry.is_valid().then_some(Self::Flat(geometry)).ok_or(INVALID);
            }
            let shape = Spherical::new(geometry).ok_or(TOO_LARGE)?;
            shape.is_valid().then(|| Self::Spherical(Box::new(shape))).ok_or(INVALID)
        }

        /// Approximate memory in bytes.
        pub(crate) fn bytes(&self) -> usize {
            size_of::<Self>()
                + match self {
                    Self::Flat(it) => it.coords_count() * size_of::<geo::Coord>(),
                    Self::Spherical(it) => it.bytes(),
                }
        }

        /// Both shapes belong to one field.
        pub(crate) fn is(&self, relation: Relation, other: &Self) -> bool {
            match (self, other) {
                (Self::Flat(this), Self::Flat(other)) => relation.holds(this, other),
                (Self::Spherical(this), Self::Spherical(other)) => this.is(relation, other),
                _ => false,
            }
        }
    }

    fn read(text: &[u8]) -> Option<Geometry> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_MAX)?;
        // The parser recurses into collections.
        let kind = text.split('(').next()?.trim().to_ascii_uppercase();
        if !matches!(&*kind, "POINT" | "POLYGON") {
            return None;
        }
        let shape: Geometry = Geometry::try_from_wkt_str(text).ok()?;
        let is_moderate = shape.coords_iter().all(|at| at.x.abs() < 1e100 && at.y.abs() < 1e100);
        is_moderate.then_some(shape)
    }

    impl Relation {
        /// Compares two shapes in the plane.
        pub(super) fn holds(self, this: &Geometry, other: &Geometry) -> bool {
            let meets = this.intersects(other);
            match self {
                Self::Within => meets && this.relate(other).is_within(),
                Self::Contains => meets && this.relate(other).is_contains(),
                Self::Intersects => meets,
                Self::Disjoint => !meets,
            }
        }
    }
}

#[cfg(not(feature = "shapes"))]
mod built {
    /// No shape exists in this build. FT.CREATE refuses the field type.
    #[derive(Debug)]
    pub(crate) enum Shape {}

    impl Shape {
        pub(crate) fn parse(_: &[u8], _: bool) -> Result<Self, &'static str> {
            Err(super::INVALID)
        }

        pub(crate) fn bytes(&self) -> usize {
            match *self {}
        }

        pub(crate) fn is(&self, _: super::Relation, _: &Self) -> bool {
            match *self {}
        }
    }
}

pub(crate) use built::Shape;
