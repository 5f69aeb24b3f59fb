//! The directory of a large document. It finds a child without a scan of its siblings, and lets an
//! edit move only the bytes near it.
//!
//! Each container of [`LARGE`] bytes has a table, which cuts its children into chunks. A chunk may
//! end with padding. An edit takes its room from the padding of the innermost chunk around it, or adds
//! to that padding. Only when that is used up does the rest of the document move, and it then leaves
//! room for further edits.
//!
//! ```text
//! header | child child child padding | child child | large child | child padding
//! ```
//!
//! Invariants: the root has a table, and so has every container of [`LARGE`] bytes. Padding occurs
//! only at the end of a chunk. No chunk is empty of both children and padding. Nothing that a client
//! sees depends on the chunks, but for the document's memory.

use std::ops::Range;

use ochre_base::hash::hash;
use ochre_base::memory::occupied;

use crate::document::Edit;
use crate::node::{self, HEADER, Kind, Node, PADDING};

/// Bytes from which a container has a table.
pub(crate) const LARGE: usize = 8 << 10;
/// Maximum number of children of a new chunk. A chunk is cut again when it has twice as many.
const CHUNK_CHILDREN: usize = 32;
/// Maximum bytes of a new chunk with several children. It is cut again at twice that.
const CHUNK_BYTES: usize = 1 << 10;

/// The tables of a document's large containers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    /// Sorted by offset.
    tables: Vec<Table>,
    /// Bytes of padding in the whole document.
    padding: usize,
    /// The sum of [`Table::heap_bytes`].
    table_bytes: usize,
}

/// The chunks of one container.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    /// Offset of the container in the document.
    at: usize,
    chunks: Vec<Chunk>,
    names: Names,
}

#[derive(Debug, Clone, Copy)]
struct Chunk {
    /// Offset of the chunk from the container's tag.
    start: u32,
    /// Index of the chunk's first child.
    first: u32,
    /// Bytes of padding at the chunk's end.
    padding: u32,
}

/// A hash table from the names of an object's members to their chunks, with linear probing.
///
/// A slot has eight bits of the hash and the chunk's index plus one, or is 0. A slot is never
/// removed, so a lookup may be sent to a chunk in vain.
#[derive(Debug, Clone, Default)]
struct Names {
    slots: Vec<u32>,
    used: usize,
}

impl Names {
    const CHUNK_MASK: u32 = (1 << 24) - 1;

    /// The slots in which a name may be, and the bits of its hash that such a slot has.
    fn probe(&self, name: &[u8]) -> (impl Iterator<Item = usize> + use<>, u32) {
        let hash = hash(name);
        let mask = self.slots.len() - 1;
        let places = (hash as usize & mask..).map(move |at| at & mask);
        (places, (hash >> 32) as u32 & !Self::CHUNK_MASK)
    }

    /// The chunks that may have a member of this name.
    fn find(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let (places, tag) = self.probe(name);
        let slots = places.map(|at| self.slots[at]).take_while(|slot| *slot != 0);
        let tagged = slots.filter(move |slot| slot & !Self::CHUNK_MASK == tag);
        tagged.map(|slot| (slot & Self::CHUNK_MASK) as usize - 1)
    }

    /// Lists a name for a chunk. A slot must be free.
    fn insert(&mut self, name: &[u8], chunk: usize) {
        let (mut places, tag) = self.probe(name);
        let slot = tag | (chunk as u32 + 1);
        let at = places.find(|at| [0, slot].contains(&self.slots[*at])).unwrap_or_default();
        if self.slots[at] == 0 {
            self.used += 1;
        }
        self.slots[at] = slot;
    }

    /// Raises the indexes of the chunks after `chunk` by `added`.
    fn make_way(&mut self, chunk: usize, added: usize) {
        for slot in &mut self.slots {
            if (*slot & Self::CHUNK_MASK) as usize > chunk + 1 {
                *slot += added as u32;
            }
        }
    }
}

impl Table {
    /// The table of a container without padding.
    fn of(container: Node<'_>) -> Self {
        let whole = Chunk { start: HEADER as u32, first: 0, padding: 0 };
        let mut table = Self { at: container.at(), chunks: vec![whole], names: Names::default() };
        table.cut(container, 0);
        table
    }

    fn heap_bytes(&self) -> usize {
        occupied(self.chunks.capacity() * size_of::<Chunk>())
            + occupied(self.names.slots.capacity() * size_of::<u32>())
    }

    /// The member of an object with this name.
    pub(crate) fn member<'a>(&self, object: Node<'a>, name: &[u8]) -> Option<Node<'a>> {
        let mut candidates = self.names.find(name).flat_map(|chunk| self.children(object, chunk));
        candidates.find(|member| member.name() == name)
    }

    /// The offset and the index of a child at or shortly before the child `index`.
    pub(crate) fn before_index(&self, index: usize) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| chunk.first as usize <= index) - 1;
        (self.start(chunk), self.chunks[chunk].first as usize)
    }

    /// The chunk that contains an offset of the document. The container's end belongs to the last.
    fn chunk_around(&self, offset: usize) -> usize {
        self.chunks.partition_point(|chunk| self.at + chunk.start as usize <= offset) - 1
    }

    fn start(&self, chunk: usize) -> usize {
        self.at + self.chunks[chunk].start as usize
    }

    /// The bytes of a chunk's children in the document, without its padding.
    fn content(&self, container: Node<'_>, chunk: usize) -> Range<usize> {
        let is_last = chunk + 1 == self.chunks.len();
        let end = if is_last { container.end() } else { self.start(chunk + 1) };
        self.start(chunk)..end - self.chunks[chunk].padding as usize
    }

    /// Number of a chunk's children.
    fn count(&self, container: Node<'_>, chunk: usize) -> usize {
        let end = self.chunks.get(chunk + 1).map_or(container.len(), |next| next.first as usize);
        end - self.chunks[chunk].first as usize
    }

    fn children<'a>(
        &self,
        container: Node<'a>,
        chunk: usize,
    ) -> impl Iterator<Item = Node<'a>> + use<'a> {
        container.children_at(self.start(chunk)).take(self.count(container, chunk))
    }

    fn is_overfull(&self, container: Node<'_>, chunk: usize) -> bool {
        let count = self.count(container, chunk);
        count > 2 * CHUNK_CHILDREN
            || count > 1 && self.content(container, chunk).len() > 2 * CHUNK_BYTES
    }

    /// Cuts a chunk into small ones. The last one gets its padding.
    fn cut(&mut self, container: Node<'_>, chunk: usize) {
        let Chunk { first, padding, .. } = self.chunks[chunk];
        let mut open = Chunk { padding: 0, ..self.chunks[chunk] };
        let mut pieces = Vec::new();
        for (index, child) in (first..).zip(self.children(container, chunk)) {
            let count = (index - open.first) as usize;
            let bytes = child.end() - self.at - open.start as usize;
            if count == CHUNK_CHILDREN || count > 0 && bytes > CHUNK_BYTES {
                pieces.push(open);
                open = Chunk { start: (child.start() - self.at) as u32, first: index, padding: 0 };
            }
        }
        let added = pieces.len();
        pieces.push(Chunk { padding, ..open });
        if chunk + 1 < self.chunks.len() {
            self.names.make_way(chunk, added);
        }
        self.chunks.splice(chunk..=chunk, pieces);
        self.list_names(container, chunk..chunk + added + 1);
    }

    /// Makes the members in these chunks known by their names.
    fn list_names(&mut self, container: Node<'_>, mut chunks: Range<usize>) {
        let Kind::Object(len) = container.kind() else { return };
        let count: usize = chunks.clone().map(|chunk| self.count(container, chunk)).sum();
        if 4 * (self.names.used + count) >= 3 * self.names.slots.len() {
            let slots = vec![0; (2 * len + 1).next_power_of_two()];
            self.names = Names { slots, used: 0 };
            chunks = 0..self.chunks.len();
        }
        for chunk in chunks {
            for member in self.children(container, chunk) {
                self.names.insert(member.name(), chunk);
            }
        }
    }
}

impl Directory {
    /// The directory of a document without padding; `None` if the document is small.
    pub(crate) fn of(document: &[u8]) -> Option<Self> {
        let mut directory = Self::default();
        directory.add_below(Node::root(document));
        (!directory.tables.is_empty()).then_some(directory)
    }

    /// Bytes of padding in the document.
    pub(crate) fn padding(&self) -> usize {
        self.padding
    }

    /// Heap bytes held. O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        occupied(self.tables.capacity() * size_of::<Table>()) + self.table_bytes
    }

    /// The table of the container at an offset, if it has one.
    pub(crate) fn table(&self, at: usize) -> Option<&Table> {
        self.position(at).map(|position| &self.tables[position])
    }

    fn position(&self, at: usize) -> Option<usize> {
        self.tables.binary_search_by_key(&at, |table| table.at).ok()
    }

    /// The positions of the tables whose containers begin within some bytes of the document.
    fn within(&self, bytes: Range<usize>) -> Range<usize> {
        let before = |offset| self.tables.partition_point(|table| table.at < offset);
        before(bytes.start)..before(bytes.end)
    }

    /// Adds the table of a container, if it is large. Returns whether it is.
    fn add(&mut self, container: Node<'_>) -> bool {
        let is_container = matches!(container.kind(), Kind::Array(_) | Kind::Object(_));
        let is_large = is_container && container.bytes().len() >= LARGE;
        if is_large {
            let table = Table::of(container);
            self.table_bytes += table.heap_bytes();
            self.tables.insert(self.within(0..table.at).end, table);
        }
        is_large
    }

    /// Adds the tables of a new value.
    fn add_below(&mut self, value: Node<'_>) {
        if self.add(value) {
            value.children().for_each(|child| self.add_below(child));
        }
    }

    /// The offsets of the containers from the root down to the one at `at`.
    fn path_to(&self, document: &[u8], at: usize) -> Vec<usize> {
        let mut path = vec![0];
        let mut outer = 0;
        while outer != at {
            let near = self.table(outer).map(|table| table.start(table.chunk_around(at)));
            let container = Node::at_offset(document, outer);
            let mut children = container.children_at(near.unwrap_or(outer + HEADER));
            outer = children.find(|child| child.end() > at).map_or(at, Node::at);
            path.push(outer);
        }
        path
    }

    /// Applies an edit that lies within one chunk. Returns false for any other, without a change.
    ///
    /// Nothing before the edit moves, so the offsets of earlier edits stay valid.
    pub(crate) fn edit(&mut self, document: &mut Vec<u8>, edit: &Edit<'_>) -> bool {
        let Some(parent) = edit.parent else { return false };
        let path = self.path_to(document, parent);
        let mut tables = path.iter().enumerate().rev();
        let Some((depth, position)) =
            tables.find_map(|(depth, at)| Some((depth, self.position(*at)?)))
        else {
            return false;
        };
        // The edit is inside a chunk of the last of `outer`. The `inner` containers have no tables.
        let (outer, inner) = path.split_at(depth + 1);
        let table = &self.tables[position];
        let container = Node::at_offset(document, table.at);
        let chunk = table.chunk_around(inner.first().copied().unwrap_or(edit.range.start));
        let content = table.content(container, chunk);
        let is_append = inner.is_empty() && edit.range.start == container.end();
        let range = if is_append { content.end..content.end } else { edit.range.clone() };
        if range.end > content.end {
            return false;
        }

        let growth = edit.growth();
        let padding = table.chunks[chunk].padding as usize;
        if growth > padding as isize {
            // An eighth of room makes a run of appends, or of growing members, cost O(1) each.
            let grown = if is_append { container.bytes().len() } else { content.len() };
            let added = growth as usize - padding + grown / 8 + 8;
            self.insert_padding(document, outer, content.end + padding, added);
            self.tables[position].chunks[chunk].padding += added as u32;
        }
        self.replace(document, range.clone(), &edit.bytes, content.end);
        for at in inner {
            node::change_header(document, *at, growth, 0);
        }
        node::change_header(document, parent, 0, edit.children);

        let table = &mut self.tables[position];
        self.table_bytes -= table.heap_bytes();
        let padding = &mut table.chunks[chunk].padding;
        *padding = padding.strict_sub_signed(growth as i32);
        let children = if inner.is_empty() { edit.children } else { 0 };
        if children != 0 {
            for later in &mut table.chunks[chunk + 1..] {
                later.first = later.first.strict_add_signed(children as i32);
            }
        }
        let container = Node::at_offset(document, table.at);
        if table.is_overfull(container, chunk) {
            table.cut(container, chunk);
        } else if children > 0 {
            table.list_names(container, chunk..chunk + 1);
        }
        self.table_bytes += table.heap_bytes();

        for at in inner {
            self.add(Node::at_offset(document, *at));
        }
        if edit.bytes.len() >= LARGE {
            self.add_new_values(document, parent, range.start..range.start + edit.bytes.len());
        }
        true
    }

    /// Adds the tables of those children of the container at `parent` that begin within `bytes`.
    fn add_new_values(&mut self, document: &[u8], parent: usize, bytes: Range<usize>) {
        // The range may begin at a member's value, behind its name.
        let near = self.table(parent).map(|table| table.start(table.chunk_around(bytes.start)));
        let children =
            Node::at_offset(document, parent).children_at(near.unwrap_or(parent + HEADER));
        let new = children.skip_while(|child| child.at() < bytes.start);
        new.take_while(|child| child.at() < bytes.end).for_each(|child| self.add_below(child));
    }

    /// Inserts padding at the end of a chunk, and moves the rest of the document. `outer` has the
    /// offsets of the containers around that place.
    fn insert_padding(&mut self, document: &mut Vec<u8>, outer: &[usize], at: usize, len: usize) {
        let end = document.len();
        if end + len > document.capacity() {
            document.reserve_exact(len + end / 8);
        }
        document.resize(end + len, PADDING);
        document.copy_within(at..end, at + len);
        document[at..at + len].fill(PADDING);
        self.padding += len;
        for container in outer {
            node::change_header(document, *container, len as isize, 0);
            let Some(position) = self.position(*container) else { continue };
            let chunks = &mut self.tables[position].chunks;
            let earlier = chunks.partition_point(|chunk| container + (chunk.start as usize) < at);
            for later in &mut chunks[earlier..] {
                later.start += len as u32;
            }
        }
        let moved = self.within(at..end);
        for table in &mut self.tables[moved] {
            table.at += len;
        }
    }

    /// Replaces a range of the document, and moves the bytes up to `end`. Padding must follow there.
    fn replace(&mut self, document: &mut [u8], range: Range<usize>, new: &[u8], end: usize) {
        let growth = new.len() as isize - range.len() as isize;
        let replaced = self.within(range.clone());
        for table in self.tables.drain(replaced) {
            self.table_bytes -= table.heap_bytes();
            self.padding -= table.chunks.iter().map(|it| it.padding as usize).sum::<usize>();
        }
        let moved = self.within(range.end..end);
        for table in &mut self.tables[moved] {
            table.at = table.at.strict_add_signed(growth);
        }
        document.copy_within(range.end..end, range.start + new.len());
        document[range.start..range.start + new.len()].copy_from_slice(new);
        if growth < 0 {
            document[end.strict_add_signed(growth)..end].fill(PADDING);
        }
        self.padding = self.padding.strict_sub_signed(growth);
    }
}
