//! The points and polygons of GEOSHAPE fields, written as WKT. They need the cargo feature `shapes`.
//!
//! Coordinates are compared in the plane, also for a SPHERICAL field.

/// A relation of a document's shape to a query's.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

#[cfg(feature = "shapes")]
mod built {
    use geo::{Geometry, Intersects, Relate, Validation};
    use wkt::TryFromWkt;

    use super::Relation;

    /// Longest text of a shape, in bytes. Checking a polygon takes quadratic time.
    const TEXT_MAX: usize = 256 << 10;

    /// A valid point or polygon.
    #[derive(Debug)]
    pub(crate) struct Shape(Geometry);

    impl Shape {
        pub(crate) fn parse(text: &[u8]) -> Option<Self> {
            let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_MAX)?;
            // The parser recurses into collections.
            let kind = text.split('(').next()?.trim().to_ascii_uppercase();
            if !matches!(&*kind, "POINT" | "POLYGON") {
                return None;
            }
            let shape = Geometry::try_from_wkt_str(text).ok()?;
            let is_moderate = |at: geo::Coord| at.x.abs() < 1e100 && at.y.abs() < 1e100;
            let is_usable =
                geo::CoordsIter::coords_iter(&shape).all(is_moderate) && shape.is_valid();
            is_usable.then_some(Self(shape))
        }

        /// Approximate memory in bytes.
        pub(crate) fn bytes(&self) -> usize {
            size_of::<Self>() + geo::CoordsIter::coords_count(&self.0) * size_of::<geo::Coord>()
        }

        pub(crate) fn is(&self, relation: Relation, other: &Self) -> bool {
            let meets = self.0.intersects(&other.0);
            match relation {
                Relation::Within => meets && self.0.relate(&other.0).is_within(),
                Relation::Contains => meets && self.0.relate(&other.0).is_contains(),
                Relation::Intersects => meets,
                Relation::Disjoint => !meets,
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
        pub(crate) fn parse(_: &[u8]) -> Option<Self> {
            None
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
