//! The saved form of a vector set, which is that of Redis 8.8, graph included.
//!
//! ```text
//! set      dim  count  quantization | M << 8  flags  [input dim  matrix]  element..
//! flags    1: has a projection   2: each element has attributes, empty for none
//! element  name  [attributes]  stored vector  count of the numbers that follow
//!          id  1 << 24 | top level   level..   range << 32 | norm
//! level    count  capacity  ids..  distance of the farthest link << 32 | its index
//! ```
//!
//! Names, attributes, vectors and the matrix are strings. The rest are integers, with floats as the
//! bits of an f32. Ids are not 0. The first element of the highest level is the entry.
//!
//! Loading refuses what Redis refuses, and what would break the graph's invariants: repeated names
//! or ids, and links that are repeated, one-way, or lead to the element itself or to none.
//! Source: payloads of DUMP, and the replies of RESTORE to altered ones.

use std::ops::Bound;

use ochre_types::module::{Corrupt, NextPart, Part};

use super::{DIM_MAX, M_RANGE, Projection, Quantization, Scale, Shape, UID_MAX, VectorSet};
use crate::cell::Cell;
use crate::index::NodeId;

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
/// The version of an element's numbers, in its place beside the top level.
const VERSION: u64 = 1 << 24;

/// The links of one element on each level, from 0 up.
type Levels<Id> = Vec<Vec<Id>>;

impl VectorSet {
    pub(super) fn save_parts(&self, put: &mut dyn FnMut(Part<'_>)) {
        self.save_head(put);
        // The entry changes places with node 0, so that it is the first of its level.
        let entry = self.graph.entry().unwrap_or(0);
        let swapped = |node| match node {
            0 => entry,
            _ if node == entry => 0,
            _ => node,
        };
        // The ids end at `last_uid`, because loading takes the largest one for it.
        let first_id = self.counts.last_uid - u64::from(self.len()) + 1;
        let id = |node| first_id + u64::from(swapped(node));

        for node in (0..self.len()).map(swapped) {
            self.save_content(node, put);
            let levels = self.neighbours(node);
            let mut numbers = vec![id(node), VERSION | (levels.len() as u64 - 1)];
            for (level, links) in levels.iter().enumerate() {
                let capacity = links.len().max(self.shape.m * if level == 0 { 2 } else { 1 });
                numbers.extend([links.len() as u64, capacity as u64]);
                numbers.extend(links.iter().map(|(link, _)| id(*link)));
                let farthest = (0..).zip(links).max_by(|a, b| a.1.1.total_cmp(&b.1.1));
                numbers.push(farthest.map_or(0, |(at, link)| pair(link.1.to_bits(), at)));
            }
            numbers.push(self.scale_bits(node));
            put(Part::Integer(numbers.len() as u64));
            for number in numbers {
                put(Part::Integer(number));
            }
        }
    }

    /// Passes the content in the order of names, without ids and links.
    pub(super) fn digest_parts(&self, put: &mut dyn FnMut(Part<'_>)) {
        self.save_head(put);
        for node in self.sorted(Bound::Unbounded) {
            self.save_content(node, put);
            put(Part::Integer(self.scale_bits(node)));
        }
    }

    fn save_head(&self, put: &mut dyn FnMut(Part<'_>)) {
        let Shape { dim, quantization, m, ref projection } = self.shape;
        let flags = (HAS_PROJECTION * u64::from(projection.is_some()))
            | (HAS_ATTRIBUTES * u64::from(self.counts.attributes > 0));
        for n in [dim as u64, self.len().into(), quantization as u64 | ((m as u64) << 8), flags] {
            put(Part::Integer(n));
        }
        if let Some(Projection { input_dim, matrix }) = projection {
            put(Part::Integer(*input_dim as u64));
            put(Part::String(matrix.iter().flat_map(|x| x.to_le_bytes()).collect()));
        }
    }

    fn save_content(&self, node: NodeId, put: &mut dyn FnMut(Part<'_>)) {
        put(Part::String(self.name(node).into()));
        if self.counts.attributes > 0 {
            put(Part::String(self.attributes(node).unwrap_or_default().into()));
        }
        put(Part::String(self.store.blob(node).into()));
    }

    fn scale_bits(&self, node: NodeId) -> u64 {
        pair(self.scales[node].range.to_bits(), self.scales[node].norm.to_bits())
    }

    pub(super) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let dim = dimension(next)?;
        let count = u32::try_from(next()?.integer()?).map_err(|_| Corrupt)?;
        let form = next()?.integer()?;
        let flags = next()?.integer()?;
        let forms = [Quantization::None, Quantization::Q8, Quantization::Binary];
        let quantization = *forms.get(form as usize & 0xFF).ok_or(Corrupt)?;
        let m = usize::try_from(form >> 8).map_err(|_| Corrupt)?;
        require(count > 0 && M_RANGE.contains(&m) && flags <= HAS_PROJECTION | HAS_ATTRIBUTES)?;
        let projection =
            (flags & HAS_PROJECTION != 0).then(|| projection(next, dim)).transpose()?;

        let mut set = Self::new(Shape { dim, quantization, m, projection });
        let mut ids = Vec::new();
        let mut links = Vec::new();
        for _ in 0..count {
            let name = next()?.string()?;
            require(set.find(&name).is_none())?;
            let node = set.append(name.into());
            if flags & HAS_ATTRIBUTES != 0 {
                set.set_attributes(node, &next()?.string()?);
            }
            let blob = next()?.string()?;
            require(blob.len() == quantization.bytes(dim))?;
            let SavedNumbers { id, levels, scale } = numbers(next)?;
            set.set_vector(node, &blob, scale);
            set.counts.last_uid = set.counts.last_uid.max(id);
            ids.push((id, node));
            links.push(levels);
        }

        let links = resolve(ids, links)?;
        for (node, levels) in (0..).zip(&links) {
            if !(set.store.is_void(node) && levels.iter().all(Vec::is_empty)) {
                set.graph.restore(node, levels);
            }
        }
        check_links(links)?;
        Ok(set)
    }
}

fn pair(high: u32, low: u32) -> u64 {
    (u64::from(high) << 32) | u64::from(low)
}

fn require(condition: bool) -> Result<(), Corrupt> {
    if condition { Ok(()) } else { Err(Corrupt) }
}

fn dimension(next: NextPart<'_>) -> Result<usize, Corrupt> {
    let dim = usize::try_from(next()?.integer()?).map_err(|_| Corrupt)?;
    require((1..=DIM_MAX).contains(&dim))?;
    Ok(dim)
}

fn projection(next: NextPart<'_>, dim: usize) -> Result<Projection, Corrupt> {
    let input_dim = dimension(next)?;
    let matrix = next()?.string()?;
    require(matrix.len() as u64 == dim as u64 * input_dim as u64 * 4)?;
    Ok(Projection {
        input_dim,
        matrix: matrix.as_chunks::<4>().0.iter().map(|bytes| f32::read(bytes)).collect(),
    })
}

/// The integers that follow an element's vector in the saved form.
struct SavedNumbers {
    id: u64,
    /// The saved ids of the neighbours.
    levels: Levels<u64>,
    scale: Scale,
}

fn numbers(next: NextPart<'_>) -> Result<SavedNumbers, Corrupt> {
    let mut left = next()?.integer()?;
    let mut number = || {
        left = left.checked_sub(1).ok_or(Corrupt)?;
        next()?.integer()
    };
    let id = number()?;
    let head = number()?;
    require((1..=UID_MAX).contains(&id) && [0, VERSION].contains(&(head & !0xFF)))?;
    let mut levels = Vec::new();
    for _ in 0..=head & 0xFF {
        let count = number()?;
        let capacity = number()?;
        require(count <= capacity)?;
        levels.push((0..count).map(|_| number()).collect::<Result<_, _>>()?);
        // Version 0 lacks the farthest link, which this graph does not keep anyway.
        if head & VERSION != 0 {
            number()?;
        }
    }
    let bits = number()?;
    require(left == 0)?;
    let [norm, range] = [bits as u32, (bits >> 32) as u32].map(f32::from_bits);
    Ok(SavedNumbers { id, levels, scale: Scale { norm, range } })
}

/// Replaces saved ids by node ids.
fn resolve(
    mut ids: Vec<(u64, NodeId)>,
    links: Vec<Levels<u64>>,
) -> Result<Vec<Levels<NodeId>>, Corrupt> {
    ids.sort_unstable();
    require(ids.is_sorted_by(|a, b| a.0 < b.0))?;
    let node = |id: &u64| ids.binary_search_by_key(id, |pair| pair.0).map(|at| ids[at].1);
    let level = |links: &Vec<u64>| links.iter().map(node).collect::<Result<Vec<_>, _>>();
    let resolved = links.into_iter().map(|levels| levels.iter().map(level).collect());
    resolved.collect::<Result<_, _>>().map_err(|_| Corrupt)
}

/// Checks that links are distinct and mutual, and that none leads to its own node.
fn check_links(mut all: Vec<Levels<NodeId>>) -> Result<(), Corrupt> {
    for links in all.iter_mut().flatten() {
        links.sort_unstable();
    }
    for (node, levels) in (0..).zip(&all) {
        for (level, links) in levels.iter().enumerate() {
            let links_back = |other: &NodeId| {
                let back = all[*other as usize].get(level);
                *other != node && back.is_some_and(|back| back.binary_search(&node).is_ok())
            };
            require(links.is_sorted_by(|a, b| a < b) && links.iter().all(links_back))?;
        }
    }
    Ok(())
}
