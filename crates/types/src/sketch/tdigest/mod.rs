//! A t-digest: quantiles of a stream of numbers, most precise at both ends, after Dunning and Ertl,
//! "Computing Extremely Accurate Quantiles Using t-Digests" (2019), in the merging variant.
//!
//! Samples accumulate in a buffer. When the buffer and the centroids reach the capacity, they are
//! sorted and neighbours are merged. For `n` samples, the merged weight at quantile `q` stays
//! below:
//!
//! ```text
//! min(1, (ln(n / compression) + 6) * q (1 - q)) * n / compression
//! ```
//!
//! The second term is the derivative form of the paper's scale function k2, at four times the
//! resolution. The first term preserves resolution in the middle of skewed data. The logarithm is
//! computed from the float's bits, so every machine gets the same result. The first and last
//! centroids always hold a single sample. That leaves about `3 * compression` centroids; where it
//! leaves more than two thirds of the capacity (a low compression and very many numbers), the limit
//! is raised until it does not. Queries are answered from centroids and buffer together, sorted but
//! not merged: a digest that never filled its buffer answers exactly, and reading changes nothing,
//! so that replicas stay equal.
//!
//! The saved parts are doubles, but for the four in parentheses. Buffered samples are saved as
//! centroids, which changes no later answer.
//!
//! ```text
//! compression min max (capacity centroids unmerged compressions) weight unmerged_weight mean.. weight..
//! ```
//!
//! Redis leaves only a single sample unmerged, which is then the minimum. Ochre leaves none, and marks
//! its own payloads with an unmerged weight of -0.0. Redis has heavier centroids, which are split
//! when they are loaded. Otherwise later samples would make the quantiles between them jump.
//!
//! Costs, with `c` the capacity of `6 * compression + 10`: O(log c) for a number on average, O(c
//! log c) for a query.

use super::codec::{Put, integers, put_integers};
use super::{BYTES_MAX, TooLarge};
use crate::module::{Corrupt, NextPart, Part};

/// The largest compression whose nodes fit in [`BYTES_MAX`].
const COMPRESSION_MAX: u64 = BYTES_MAX as u64 / 16 / 6 - 2;

/// Maximum sample count after a merge. Prevents overflow when a digest is repeatedly merged with
/// itself.
const WEIGHT_MAX: u64 = 1 << 61;

/// A cluster of nearby samples.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Centroid {
    mean: f64,
    weight: u64,
}

/// A merging t-digest for estimating quantiles.
#[derive(Clone, Debug)]
pub struct TDigest {
    /// The centroids, sorted by mean.
    centroids: Vec<Centroid>,
    /// Unmerged samples, in arrival order.
    buffer: Vec<f64>,
    compression: u64,
    /// Sum of the centroids' weights.
    weight: u64,
    min: f64,
    max: f64,
    compressions: u64,
}

/// The sorted nodes of a digest, reusable across queries.
#[derive(Debug)]
pub struct Sorted {
    nodes: Vec<Centroid>,
    /// Cumulative weight before each node.
    before: Vec<u64>,
    count: u64,
    min: f64,
    max: f64,
}

impl TDigest {
    /// Creates an empty digest.
    pub fn new(compression: u64) -> Result<Self, TooLarge> {
        if compression == 0 || compression > COMPRESSION_MAX {
            return Err(TooLarge);
        }
        Ok(Self {
            centroids: Vec::new(),
            buffer: Vec::new(),
            compression,
            weight: 0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
            compressions: 0,
        })
    }

    /// Adds a finite number.
    pub fn add(&mut self, number: f64) {
        // Redis cannot add to a loaded digest that has no free node.
        if self.centroids.len() + self.buffer.len() + 1 >= self.capacity() {
            self.compress();
        }
        // Adding 0 normalizes -0 to 0.
        let number = number + 0.0;
        self.min = self.min.min(number);
        self.max = self.max.max(number);
        self.buffer.push(number);
    }

    /// Removes all samples.
    pub fn reset(&mut self) {
        let compression = self.compression;
        let fresh = Self {
            centroids: Vec::new(),
            buffer: Vec::new(),
            compression,
            weight: 0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
            compressions: 0,
        };
        *self = fresh;
    }

    /// Merges `sources` into a new digest. Fails above 2^61 samples. O(nodes log nodes).
    pub fn merged(compression: u64, sources: &[&Self]) -> Result<Self, TooLarge> {
        let mut merged = Self::new(compression)?;
        for source in sources {
            merged.min = merged.min.min(source.min);
            merged.max = merged.max.max(source.max);
            merged.weight = merged.weight.saturating_add(source.count());
            if merged.weight > WEIGHT_MAX {
                return Err(TooLarge);
            }
            merged.centroids.extend(source.nodes());
        }
        // A stable sort keeps equal means in source order.
        merged.centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        if merged.centroids.len() >= merged.capacity() {
            merged.compress();
        }
        Ok(merged)
    }

    /// The centroids and buffered samples, sorted by value.
    fn nodes(&self) -> Vec<Centroid> {
        let mut fresh = self.buffer.clone();
        fresh.sort_unstable_by(f64::total_cmp);
        let mut fresh = fresh.into_iter().map(|mean| Centroid { mean, weight: 1 }).peekable();
        let mut nodes = Vec::with_capacity(self.centroids.len() + self.buffer.len());
        for centroid in &self.centroids {
            while let Some(one) = fresh.next_if(|one| one.mean < centroid.mean) {
                nodes.push(one);
            }
            nodes.push(*centroid);
        }
        nodes.extend(fresh);
        nodes
    }

    /// Merges the buffer into the centroids, so that a third of the capacity is free.
    fn compress(&mut self) {
        let mut nodes = self.nodes();
        self.weight = self.count();
        self.buffer.clear();
        self.compressions = self.compressions.saturating_add(1);
        let most = self.capacity() - self.capacity() / 3;
        let mut factor = 1.0;
        loop {
            nodes = joined_nodes(&nodes, self.weight, self.compression as f64, factor);
            // Terminates: once the factor reaches the sample count, three nodes remain.
            if nodes.len() <= most {
                break;
            }
            factor *= 4.0;
        }
        self.centroids = nodes;
    }

    /// The sorted nodes, for queries.
    pub fn sorted(&self) -> Sorted {
        let nodes = self.nodes();
        let before = nodes.iter().scan(0, |sum, node| {
            let before = *sum;
            *sum += node.weight;
            Some(before)
        });
        let before = before.collect();
        Sorted { nodes, before, count: self.count(), min: self.min, max: self.max }
    }

    /// Number of samples.
    pub fn count(&self) -> u64 {
        self.weight.saturating_add(self.buffer.len() as u64)
    }

    /// The smallest sample; `None` if the digest is empty.
    pub fn min(&self) -> Option<f64> {
        (self.count() > 0).then_some(self.min)
    }

    /// The largest sample; `None` if the digest is empty.
    pub fn max(&self) -> Option<f64> {
        (self.count() > 0).then_some(self.max)
    }

    /// The compression parameter; higher is more precise.
    pub fn compression(&self) -> u64 {
        self.compression
    }

    /// Maximum number of nodes.
    pub fn capacity(&self) -> usize {
        // At most BYTES_MAX / 16.
        (self.compression * 6 + 10) as usize
    }

    /// Number of centroids.
    pub fn merged_nodes(&self) -> usize {
        self.centroids.len()
    }

    /// Number of buffered samples.
    pub fn unmerged_nodes(&self) -> usize {
        self.buffer.len()
    }

    /// Sum of the centroids' weights.
    pub fn merged_weight(&self) -> u64 {
        self.weight
    }

    /// Number of buffer merges so far.
    pub fn compressions(&self) -> u64 {
        self.compressions
    }

    /// Size in bytes when full, as reported by TDIGEST.INFO.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.capacity() * size_of::<Centroid>()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.centroids.capacity() * size_of::<Centroid>() + self.buffer.capacity() * 8
    }

    pub(super) fn save(&self, put: Put<'_>) {
        let nodes = self.nodes();
        // An empty digest has the largest finite numbers as its bounds.
        for x in [self.compression as f64, self.min.min(f64::MAX), self.max.max(f64::MIN)] {
            put(Part::Double(x));
        }
        put_integers(put, &[self.capacity() as u64, nodes.len() as u64, 0, self.compressions]);
        let means = nodes.iter().map(|node| node.mean);
        let weights = nodes.iter().map(|node| node.weight as f64);
        let doubles = [self.count() as f64, -0.0].into_iter().chain(means).chain(weights);
        doubles.for_each(|x| put(Part::Double(x)));
    }

    pub(super) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let mut digest = Self::new(next()?.double()? as u64).map_err(|TooLarge| Corrupt)?;
        let min = next()?.double()?;
        let max = next()?.double()?;
        let [_, count, _, compressions] = integers(next)?;
        let _ = next()?.double()?;
        let unmerged = next()?.double()?;

        let has_bounds = min.is_finite() && max.is_finite() && min <= max;
        if count > digest.capacity() as u64 || count > 0 && !has_bounds {
            return Err(Corrupt);
        } else if count == 0 && unmerged == 1.0 && has_bounds {
            digest.add(min);
            return Ok(digest);
        }

        let means = (0..count).map(|_| next()?.double()).collect::<Result<Vec<_>, _>>()?;
        for mean in means {
            let weight = next()?.double()? as u64;
            digest.weight = digest.weight.saturating_add(weight);
            // The count, including the buffer, must fit a signed integer reply.
            if digest.weight > 2 * WEIGHT_MAX {
                return Err(Corrupt);
            } else if weight == 0 {
                continue;
            }
            // Rounding may have moved a peer's mean past a bound, or past its neighbour.
            digest.centroids.push(Centroid { mean: mean.max(min).min(max), weight });
            digest.min = min;
            digest.max = max;
        }

        digest.centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        if unmerged.is_sign_positive() && count + digest.compression < digest.capacity() as u64 {
            digest.split();
        }
        Ok(Self { compressions, ..digest })
    }

    /// Splits the centroids that exceed the weight limit. That adds at most `compression` of them.
    fn split(&mut self) {
        let sorted = self.sorted();
        let most = self.weight.div_ceil(self.compression);
        self.centroids.clear();
        for (node, before) in sorted.nodes.iter().zip(&sorted.before) {
            for offset in (0..node.weight).step_by(most as usize) {
                let weight = most.min(node.weight - offset);
                let middle = (before + offset) as f64 + weight as f64 / 2.0;
                let mean = if weight == node.weight { node.mean } else { sorted.at(middle) };
                self.centroids.push(Centroid { mean, weight });
            }
        }
        self.centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
    }
}

/// Merges neighbouring centroids up to `factor` times the scale function's weight limit.
fn joined_nodes(nodes: &[Centroid], total: u64, compression: f64, factor: f64) -> Vec<Centroid> {
    let unit = total as f64 / compression;
    let scale = limit_scale(unit);
    // Subtract as integers: a fraction close to 1 would round to 1 and prevent all merging there.
    let spread = |below: u64| {
        (below as f64 / total as f64) * (total.saturating_sub(below) as f64 / total as f64)
    };
    // Weight in front of the centroid that is being filled.
    let mut joined_nodes = Vec::<Centroid>::new();
    let mut before = 0;
    for node in nodes {
        if let Some(last) = joined_nodes.last_mut() {
            let weight = last.weight + node.weight;
            let spread = spread(before).min(spread(before + weight));
            if weight as f64 <= (scale * spread).min(1.0) * factor * unit {
                *last = joined(*last, *node);
                continue;
            }
            before += last.weight;
        }
        joined_nodes.push(*node);
    }
    joined_nodes
}

/// The quantile-independent factor of the weight limit. `ratio` is samples / compression.
fn limit_scale(ratio: f64) -> f64 {
    // Use the exponent and interpolate linearly between powers of two. The error is within 0.06.
    let bits = ratio.max(1.0).to_bits();
    let exponent = ((bits >> 52) & 0x7FF) as f64 - 1023.0;
    let part = f64::from_bits((bits & ((1 << 52) - 1)) | (1023 << 52)) - 1.0;
    (exponent + part) * std::f64::consts::LN_2 + 6.0
}

/// Merges two centroids without overflow. The new mean is between the two means.
fn joined(a: Centroid, b: Centroid) -> Centroid {
    let weight = a.weight + b.weight;
    let mean = between(a.mean, b.mean, b.weight as f64 / weight as f64);
    Centroid { mean, weight }
}

/// The point at `part` (0 to 1) of the way from `low` to `high`.
fn between(low: f64, high: f64, part: f64) -> f64 {
    let way = high - low;
    // The first form is monotonic; the second cannot overflow.
    let point = if way.is_finite() { low + way * part } else { low * (1.0 - part) + high * part };
    point.max(low).min(high)
}

/// The relative position of `number` between `low` and `high`, from 0 to 1.
fn part_of(low: f64, high: f64, number: f64) -> f64 {
    // Halve the operands so that their differences cannot overflow.
    ((number / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0)).clamp(0.0, 1.0)
}

impl Sorted {
    /// Number of samples.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The cumulative weight at which interpolation towards a node ends. A single sample is exact
    /// over its whole unit of weight; a larger centroid only at its middle.
    fn left_edge(&self, at: usize) -> f64 {
        let before = self.before[at] as f64;
        let weight = self.nodes[at].weight as f64;
        if weight <= 1.0 { before } else { before + weight / 2.0 }
    }

    fn right_edge(&self, at: usize) -> f64 {
        let before = self.before[at] as f64;
        let weight = self.nodes[at].weight as f64;
        if weight <= 1.0 { before + weight } else { before + weight / 2.0 }
    }

    /// The value at a position from 0 to the count. The digest must not be empty.
    fn at(&self, position: f64) -> f64 {
        let last = self.nodes.len() - 1;
        if position < 1.0 {
            return self.min;
        }
        if position >= self.count as f64 - 1.0 {
            return self.max;
        }

        // The last node that begins at or before the position.
        let at = self.before.partition_point(|before| *before as f64 <= position).max(1) - 1;
        let at = if position < self.left_edge(at) { at.wrapping_sub(1) } else { at };
        // Before the first node's middle, interpolate from the minimum, which is a single sample.
        if at > last {
            return between(
                self.min,
                self.nodes[0].mean,
                part_of(1.0, self.left_edge(0), position),
            );
        }

        let from = self.right_edge(at);
        if position < from || at == last && self.nodes[last].weight == 1 {
            return self.nodes[at].mean;
        }
        if at == last {
            let end = self.count as f64 - 1.0;
            return between(self.nodes[last].mean, self.max, part_of(from, end, position));
        }

        let to = self.left_edge(at + 1);
        let part = if to > from { part_of(from, to, position) } else { 1.0 };
        between(self.nodes[at].mean, self.nodes[at + 1].mean, part)
    }

    /// Estimated number of samples below `number`, plus half of those equal to it.
    fn weight_below(&self, number: f64) -> f64 {
        if number < self.min || self.nodes.is_empty() {
            return 0.0;
        }
        if number > self.max {
            return self.count as f64;
        }

        let start = self.nodes.partition_point(|node| node.mean < number);
        let end = self.nodes.partition_point(|node| node.mean <= number);
        if start < end {
            let equal: u64 = self.nodes[start..end].iter().map(|node| node.weight).sum();
            return self.before[start] as f64 + equal as f64 / 2.0;
        }

        if start == 0 {
            // Interpolate between the minimum, whose weight counts as one half, and the first mean.
            let to = self.left_edge(0);
            return between(0.5, to.max(0.5), part_of(self.min, self.nodes[0].mean, number));
        }

        let from = self.right_edge(start - 1);
        if start == self.nodes.len() {
            let to = (self.count as f64 - 0.5).max(from);
            return between(from, to, part_of(self.nodes[start - 1].mean, self.max, number));
        }

        let low = self.nodes[start - 1].mean;
        let high = self.nodes[start].mean;
        between(from, self.left_edge(start).max(from), part_of(low, high, number))
    }

    /// Estimates the value at quantile `q`, from 0 to 1; `None` if the digest is empty.
    pub fn quantile(&self, q: f64) -> Option<f64> {
        match q {
            _ if self.count == 0 => None,
            0.0 => Some(self.min),
            1.0 => Some(self.max),
            _ => Some(self.at(q * self.count as f64)),
        }
    }

    /// The fraction of samples below `number`, counting equal ones as half; `None` if the digest is
    /// empty.
    pub fn cdf(&self, number: f64) -> Option<f64> {
        (self.count > 0).then(|| self.weight_below(number) / self.count as f64)
    }

    /// The number of samples below `number`, plus half of the equal ones. Returns -1 below the
    /// minimum, the count above the maximum, and -2 if empty.
    pub fn rank(&self, number: f64) -> i64 {
        match self.count {
            0 => -2,
            _ if number < self.min => -1,
            count if number > self.max => count as i64,
            _ => self.weight_below(number).floor() as i64,
        }
    }

    /// Like [`Self::rank`], counted from the maximum.
    pub fn reverse_rank(&self, number: f64) -> i64 {
        match self.count {
            0 => -2,
            _ if number > self.max => -1,
            count if number < self.min => count as i64,
            count => (count as f64 - self.weight_below(number)).floor() as i64,
        }
    }

    /// Estimates the value at `rank`. Returns infinity if out of range, and `None` if the digest is
    /// empty.
    pub fn by_rank(&self, rank: u64) -> Option<f64> {
        match self.count {
            0 => None,
            count if rank >= count => Some(f64::INFINITY),
            _ => Some(self.at(rank as f64)),
        }
    }

    /// Estimates the value at `rank`, counted from the maximum. Returns negative infinity if out of
    /// range, and `None` if the digest is empty.
    pub fn by_reverse_rank(&self, rank: u64) -> Option<f64> {
        match self.count {
            0 => None,
            count if rank >= count => Some(f64::NEG_INFINITY),
            count => Some(self.at((count - 1 - rank) as f64)),
        }
    }

    /// The mean of the samples between quantiles `low` and `high`; `None` if there are none.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> Option<f64> {
        let from = (low * self.count as f64).floor();
        let to = (high * self.count as f64).ceil();
        let mut mean = 0.0;
        let mut total = 0.0;
        for (node, before) in self.nodes.iter().zip(&self.before) {
            let start = *before as f64;
            let end = (*before + node.weight) as f64;
            let weight = end.min(to) - start.max(from);
            if weight > 0.0 {
                total += weight;
                // A running mean: sums of large numbers would overflow.
                let part = weight / total;
                mean = mean * (1.0 - part) + node.mean * part;
            }
        }
        (total > 0.0).then_some(mean)
    }
}

#[cfg(test)]
mod tests;
