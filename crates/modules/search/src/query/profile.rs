//! The profile of a query for FT.PROFILE: times, and the work of each cursor.

use ochre_command::wire_struct;

use super::matcher::{Kind, Matcher};
use super::{Clause, Pattern};

/// The profile of a query on one node. Times count from the start of the command there.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    pub(crate) parsed_ns: u64,
    /// The time at which the index was up to date.
    pub(crate) refreshed_ns: u64,
    pub(crate) ended_ns: u64,
    pub(crate) root: Option<Part>,
}
wire_struct!(Profile { parsed_ns, refreshed_ns, ended_ns, root });

/// The profile of one query cursor.
#[derive(Debug)]
pub(crate) struct Part {
    /// The cursor's type, as RediSearch names it.
    pub(crate) name: String,
    /// For a union, the type of its clause.
    pub(crate) union_of: Option<String>,
    /// A term or tag, with the number of its postings.
    pub(crate) term: Option<(Vec<u8>, usize)>,
    pub(crate) matches: usize,
    /// The time spent in the cursor's seeks, including those of its children.
    pub(crate) time_ns: u64,
    pub(crate) children: Vec<Part>,
}
wire_struct!(Part { name, union_of, term, matches, time_ns, children });

impl Part {
    pub(super) fn of(matcher: &Matcher<'_>) -> Self {
        let Matcher { name, matches, time_ns, .. } = *matcher;
        let mut part = Self {
            name: name.into(),
            union_of: None,
            term: None,
            matches,
            time_ns,
            children: Vec::new(),
        };
        match &matcher.kind {
            Kind::Term { text, reader, .. } => {
                // Only words have positions.
                let is_tag =
                    name.is_empty() && matches > 0 && reader.posting().positions.is_empty();
                part.name = if is_tag { "TAG" } else { "TEXT" }.into();
                part.term = Some((text.to_vec(), matcher.estimate));
            }
            Kind::Or(union) => {
                part.name = "UNION".into();
                part.union_of = Some(name.into());
                part.children.extend(union.children.iter().map(Self::of));
            }
            Kind::And(children, _) => part.children.extend(children.iter().map(Self::of)),
            Kind::Not(child, _) | Kind::Optional(child, _) => part.children.push(Self::of(child)),
            Kind::All(_) | Kind::Ids { .. } | Kind::Scan { .. } => {}
        }
        part
    }

    /// The profile of a KNN clause.
    pub(super) fn nearest(matches: usize, time_ns: u64, filter: Option<Self>) -> Self {
        Self {
            name: "VECTOR".into(),
            union_of: None,
            term: None,
            matches,
            time_ns,
            children: Vec::from_iter(filter),
        }
    }
}

pub(super) fn name(clause: &Clause) -> &'static str {
    match clause {
        Clause::Nothing => "EMPTY",
        Clause::All => "WILDCARD",
        Clause::Term { .. } => "TEXT",
        Clause::Words(Pattern::Fuzzy(..), _) => "FUZZY",
        Clause::Words(..) => "PREFIX",
        Clause::And(..) => "INTERSECT",
        Clause::Or(_) => "UNION",
        Clause::Not(_) => "NOT",
        Clause::Optional(_) => "OPTIONAL",
        Clause::Tags(..) => "TAG",
        Clause::Range(..) => "NUMERIC",
        Clause::Circle { .. } => "GEO",
        Clause::Shape(..) => "GEOSHAPE",
        Clause::Missing(_) => "MISSING",
        Clause::Within(..) => "VECTOR",
        Clause::Keys(_) => "ID-LIST",
    }
}
