//! An iterator over either the small or the large form of a collection. `fold` and `for_each`
//! dispatch once per call; `next` dispatches per element.

/// One of two iterators.
#[derive(Debug, Clone)]
pub(crate) enum Either<A, B> {
    /// Iterates over a small form.
    Small(A),
    /// Iterates over the large form.
    Large(B),
}

impl<T, A: Iterator<Item = T>, B: Iterator<Item = T>> Iterator for Either<A, B> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        match self {
            Self::Small(fields) => fields.next(),
            Self::Large(fields) => fields.next(),
        }
    }

    #[inline]
    fn fold<S, F: FnMut(S, T) -> S>(self, start: S, each: F) -> S {
        match self {
            Self::Small(fields) => fields.fold(start, each),
            Self::Large(fields) => fields.fold(start, each),
        }
    }
}
