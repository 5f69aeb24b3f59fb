//! Rates a match. With N documents, of which n contain a term that has frequency f in this one:
//!
//! ```text
//! TFIDF    sum of f * floor(log2(1 + (N+1)/n)), by the highest frequency in the document, by the slop
//! BM25STD  sum of ln(1 + (N-n+0.5)/(n+0.5)) * f(k+1) / (f + k(1 - b + b * length/average length))
//! BM25     RediSearch's older form: no k+1, the average length in place of the ratio, by the slop
//! DISMAX   f; the sum in an intersection, and the largest in a union
//! ```
//!
//! k is 1.2. b is 0.5, but 0.75 for BM25STD since Redis 8. All but DISMAX multiply by the document's own score. The slop measures how
//! far apart the matched words are.
//!
//! Source: EXPLAINSCORE of RediSearch 2.10.5. BM25STD.NORM and BM25STD.TANH: the documentation of Redis 8.

use ochre_base::compat::Compat;
use ochre_base::module_settings::{ModuleSettings, SCORERS};
use ochre_command::Reply;

use super::matcher::{Kind, Matcher, Positions};
use crate::contents::{Contents, Doc};
use crate::words::{keyword, shown};

/// The k of BM25. RediSearch has it in single precision.
const K: f64 = 1.2_f32 as f64;
const B: f64 = 0.5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scorer {
    TfIdf,
    /// TFIDF, divided by the document's length.
    DocNorm,
    Bm25,
    Bm25Std,
    /// BM25STD, divided by the best score.
    Bm25Norm,
    /// The tanh of BM25STD divided by a factor. The query sets it; see [`Scorer::with_tanh_factor`].
    Bm25Tanh(u16),
    DisMax,
    DocScore,
    /// Scores by the number of bits in which the query's payload differs from the document's.
    Hamming,
}

/// One line of EXPLAINSCORE, with the lines that it is made of.
#[derive(Debug, Default, Clone)]
pub(crate) struct Explanation {
    text: String,
    children: Vec<Explanation>,
}
ochre_command::wire_struct!(Explanation { text, children });

impl Explanation {
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        if self.children.is_empty() {
            return reply.status(&self.text);
        }
        reply.array(2);
        reply.status(&self.text);
        reply.array(self.children.len());
        for child in &self.children {
            child.write(reply);
        }
    }
}

impl Scorer {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        Some(match &*keyword(name) {
            "TFIDF" => Self::TfIdf,
            "TFIDF.DOCNORM" => Self::DocNorm,
            "BM25" => Self::Bm25,
            "BM25STD" => Self::Bm25Std,
            "BM25STD.NORM" => Self::Bm25Norm,
            "BM25STD.TANH" => Self::Bm25Tanh(1),
            "DISMAX" => Self::DisMax,
            "DOCSCORE" => Self::DocScore,
            "HAMMING" => Self::Hamming,
            _ => return None,
        })
    }

    /// The scorer of `search-default-scorer`, unless that has its default.
    pub(crate) fn configured(settings: &ModuleSettings) -> Option<Self> {
        let (name, _) = SCORERS.get(usize::from(settings.scorer)).filter(|(_, at)| *at > 0)?;
        Self::named(name.as_bytes())
    }

    pub(crate) fn with_tanh_factor(self, factor: u16) -> Self {
        if let Self::Bm25Tanh(_) = self { Self::Bm25Tanh(factor) } else { self }
    }

    fn is_standard(self) -> bool {
        matches!(self, Self::Bm25Std | Self::Bm25Norm | Self::Bm25Tanh(_))
    }

    /// The rarity of a term that `with_term` of `all` documents contain.
    pub(super) fn idf(self, all: usize, with_term: usize) -> f64 {
        let all = all as f64;
        let with_term = with_term.max(1) as f64;
        if self.is_standard() {
            ((all - with_term + 0.5) / (with_term + 0.5)).ln_1p()
        } else {
            (1.0 + (all + 1.0) / with_term).log2().floor()
        }
    }
}

/// Rates the matches of one query.
pub(super) struct Rating<'a> {
    pub(super) scorer: Scorer,
    pub(super) contents: &'a Contents,
    pub(super) average_len: f64,
    pub(super) compat: Compat,
    /// The most that a term's frequency counts: 1 under NOFREQS.
    pub(super) frequency_cap: u32,
    /// The query's PAYLOAD.
    pub(super) payload: &'a [u8],
}

/// The receiver of an explanation. The type `()` wants none, so no code is left for one.
pub(super) trait Note {
    /// Sets the line's text.
    fn set_text(&mut self, text: impl FnOnce() -> String);

    /// Adds a line below this one.
    fn child(&mut self) -> &mut Self;

    /// Sets the line's text, and returns `score`.
    fn noted(&mut self, score: f64, text: impl FnOnce() -> String) -> f64 {
        self.set_text(text);
        score
    }
}

impl Note for () {
    fn set_text(&mut self, _: impl FnOnce() -> String) {}

    fn child(&mut self) -> &mut Self {
        self
    }
}

impl Note for Explanation {
    fn set_text(&mut self, text: impl FnOnce() -> String) {
        self.text = text();
    }

    fn child(&mut self) -> &mut Self {
        self.children.push_mut(Self::default())
    }
}

impl Rating<'_> {
    /// The score of the matcher's current match.
    #[inline]
    pub(super) fn score(&self, root: &Matcher<'_>, note: &mut impl Note) -> f64 {
        let doc = self.contents.doc(root.id);
        let own = f64::from(doc.score);
        let (name, norm, slop) = match self.scorer {
            Scorer::TfIdf => ("TFIDF", Some(doc.frequency_max), Some(slop(root))),
            Scorer::DocNorm => ("TFIDF", Some(doc.len), Some(slop(root))),
            Scorer::Bm25 => ("BM25", None, Some(slop(root))),
            Scorer::Bm25Std | Scorer::Bm25Norm | Scorer::Bm25Tanh(_) => ("BM25", None, None),
            Scorer::DisMax => return self.sum(root, doc, note),
            Scorer::DocScore => return note.noted(own, || format!("Document's score is {own:.2}")),
            Scorer::Hamming => {
                let own = self.contents.details(root.id).payload.as_deref();
                let own = own.filter(|own| own.len() == self.payload.len());
                let bits =
                    own.map(|own| own.iter().zip(self.payload).map(|(a, b)| (a ^ b).count_ones()));
                let score = bits.map_or(0.0, |bits| 1.0 / (1.0 + bits.map(f64::from).sum::<f64>()));
                return note.noted(score, || format!("Hamming score is {score:.2}"));
            }
        };

        let sum = self.sum(root, doc, note.child());
        note.set_text(|| {
            let mut text =
                format!("Final {name} : words {name} {sum:.2} * document score {own:.2}");
            if let Some(norm) = norm {
                text += &format!(" / norm {norm}");
            }
            if let Some(slop) = slop {
                text += &format!(" / slop {slop}");
            }
            text
        });

        if norm == Some(0) {
            return 0.0;
        }
        let divided = |score, by: Option<u32>| by.map_or(score, |by| score / f64::from(by));
        let score = divided(divided(own * sum, norm), slop);
        match self.scorer {
            Scorer::Bm25Tanh(factor) => (score / f64::from(factor)).tanh(),
            _ => score,
        }
    }

    #[inline]
    fn sum(&self, node: &Matcher<'_>, doc: &Doc, note: &mut impl Note) -> f64 {
        let (term, frequency) = match &node.kind {
            Kind::Term { text, reader, idf, .. } => {
                (Some((*text, *idf)), reader.posting().frequency.min(self.frequency_cap))
            }
            Kind::All(_) => (self.scorer.is_standard().then_some((&b"*"[..], 1.0)), 1),
            Kind::Ids { frequency, .. } => (None, *frequency),
            Kind::Scan { .. } => (None, 1),
            Kind::Optional(child, _) if child.id == node.id => {
                return node.weight * self.sum(child, doc, note);
            }
            Kind::Not(..) | Kind::Optional(..) => (None, 0),
            Kind::And(..) | Kind::Or(..) => return self.sum_of_children(node, doc, note),
        };
        self.leaf(term, frequency, node.weight, doc.len, note)
    }

    fn sum_of_children(&self, node: &Matcher<'_>, doc: &Doc, note: &mut impl Note) -> f64 {
        let is_largest = self.scorer == Scorer::DisMax && matches!(node.kind, Kind::Or(..));
        let mut sum = 0.0;
        node.each_matching(|child| {
            let score = self.sum(child, doc, note.child());
            sum = if is_largest { score.max(sum) } else { sum + score };
        });
        let weight = node.weight;
        note.noted(weight * sum, || match self.scorer {
            Scorer::DisMax => {
                format!("{:.2} = Weight {weight:.2} * children DISMAX {sum:.2}", weight * sum)
            }
            Scorer::TfIdf | Scorer::DocNorm => {
                format!("(Weight {weight:.2} * total children TFIDF {sum:.2})")
            }
            _ => format!("(Weight {weight:.2} * children BM25 {sum:.2})"),
        })
    }

    /// The score of a term with its text and rarity, or of another condition. `len` is the document's.
    #[inline]
    fn leaf(
        &self,
        term: Option<(&[u8], f64)>,
        count: u32,
        weight: f64,
        len: u32,
        note: &mut impl Note,
    ) -> f64 {
        let f = f64::from(count);
        let average = self.average_len;
        let idf = term.map_or(1.0, |(_, idf)| idf);

        match (self.scorer, term) {
            (Scorer::DisMax, _) => note.noted(weight * f, || {
                format!("DISMAX {:.2} = Weight {weight:.2} * Frequency {f}", weight * f)
            }),
            (Scorer::Bm25, _) => {
                let score = weight * idf * f / (f + K * (1.0 - B + B * average));
                note.noted(score, || {
                    format!(
                        "({score:.2} = IDF {idf:.2} * F {f} / (F {f} + k1 1.2 * (1 - b 0.5 + b 0.5 * Average Len {average:.2})))"
                    )
                })
            }
            (scorer, Some((text, _))) if scorer.is_standard() => {
                let ratio = if average > 0.0 { f64::from(len) / average } else { 0.0 };
                let b = if self.compat == Compat::Redis8 { 0.75 } else { B };
                let score = weight * idf * f * (K + 1.0) / (f + K * (1.0 - b + b * ratio));
                note.noted(score, || {
                    format!(
                        "{}: ({score:.2} = IDF {idf:.2} * (F {f:.2} * (k1 1.2 + 1)) / (F {f:.2} + k1 1.2 * \
                         (1 - b {b} + b {b} * Doc Len {len} / Average Doc Len {average:.2})))",
                        shown(text)
                    )
                })
            }
            (scorer, _) if scorer.is_standard() => {
                note.noted(0.0, || "Irrelevant token -> score is 0".into())
            }
            (_, Some(_)) => note.noted(weight * f * idf, || {
                format!(
                    "(TFIDF {:.2} = Weight {weight:.2} * TF {f} * IDF {idf:.2})",
                    weight * f * idf
                )
            }),
            (_, None) => note.noted(weight * f, || {
                format!("(TFIDF {:.2} = Weight {weight:.2} * Frequency {f})", weight * f)
            }),
        }
    }
}

/// Measures how far apart the matched words are. Takes the least distance between each two
/// neighbouring clauses, and returns the root of the summed squares.
fn slop(root: &Matcher<'_>) -> u32 {
    let mut count = 0;
    root.each_matching(|_| count += 1);
    if count <= 1 {
        return 1;
    }
    let mut lists = smallvec::SmallVec::<Positions, 4>::new();
    root.each_matching(|child| lists.extend(child.positions()));
    let least = |a: &[u32], b: &[u32]| {
        let around =
            |at: u32| b.iter().skip(b.partition_point(|it| *it < at).saturating_sub(1)).take(2);
        a.iter().flat_map(|at| around(*at).map(|other| at.abs_diff(*other))).min().unwrap_or(0)
    };
    let squares: f64 =
        lists.windows(2).map(|pair| f64::from(least(&pair[0], &pair[1])).powi(2)).sum();
    if squares > 0.0 { squares.sqrt() as u32 } else { count - 1 }
}
