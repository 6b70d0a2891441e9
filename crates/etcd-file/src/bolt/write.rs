//! Writes a bbolt file front to back from sorted entries.
//!
//! The meta pages come first but describe the finished file. A caller therefore writes twice: the
//! first pass discards its output and yields the [`Layout`] for the second.

use std::io::{self, Write};

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_SIZE, FREELIST_PAGE, LEAF_PAGE, META_PAGE, Meta,
    PAGE_HEADER_SIZE,
};

const PAGE_SIZE: usize = 4096;
/// bbolt panics when it rebalances below a branch with fewer children.
const ELEMENTS_MIN: usize = 2;
/// Maximum number of elements in a page. The count has 16 bits.
const ELEMENTS_MAX: usize = 4096;
const FREELIST_ID: u64 = 2;

/// The facts about a finished file that its meta pages hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Returns the size of the file in bytes.
    pub(crate) const fn size(self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }
}

/// Writes buckets in ascending order of name, and their entries in ascending order of key.
pub(crate) struct Writer<'a> {
    target: &'a mut dyn Write,
    next_id: u64,
    /// The buffer of the page being written.
    page: Vec<u8>,
    leaf: Node,
    /// The finished leaves of the current tree.
    leaves: Vec<Child>,
    buckets: Vec<Child>,
}

/// A finished page or bucket.
struct Child {
    first_key: Vec<u8>,
    id: u64,
}

/// The elements of an unfinished page.
#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    data: Vec<u8>,
}

struct Element {
    start: usize,
    key_size: usize,
    kind: ElementKind,
}

#[derive(Clone, Copy)]
enum ElementKind {
    Leaf { flags: u32, value_size: usize },
    Branch { child: u64 },
}

impl<'a> Writer<'a> {
    /// Writes the meta pages and an empty freelist.
    pub(crate) fn new(target: &'a mut dyn Write, layout: Layout) -> io::Result<Self> {
        let page = Vec::new();
        let leaves = Vec::new();
        let buckets = Vec::new();
        let mut writer = Self { target, next_id: 0, page, leaf: Node::default(), leaves, buckets };
        let Layout { root, pages } = layout;
        let page_size = PAGE_SIZE as u32;
        for transaction in 0..2 {
            let meta = Meta { page_size, root, freelist: FREELIST_ID, pages, transaction };
            writer.write_page(META_PAGE, 0, |page| meta.encode(page))?;
        }
        writer.write_page(FREELIST_PAGE, 0, |_| {})?;
        Ok(writer)
    }

    /// Adds an entry to the current bucket.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.put_with_flags(0, key, value)
    }

    /// Ends the current bucket, which holds the entries since the previous one.
    pub(crate) fn end_bucket(&mut self, name: &str) -> io::Result<()> {
        let id = self.end_tree()?;
        self.buckets.push(Child { first_key: name.into(), id });
        Ok(())
    }

    /// Writes the tree of buckets.
    pub(crate) fn finish(mut self) -> io::Result<Layout> {
        for bucket in std::mem::take(&mut self.buckets) {
            let sequence = 0_u64;
            let header = [bucket.id.to_le_bytes(), sequence.to_le_bytes()];
            self.put_with_flags(BUCKET_ELEMENT, &bucket.first_key, header.as_flattened())?;
        }
        let root = self.end_tree()?;
        Ok(Layout { root, pages: self.next_id })
    }

    fn put_with_flags(&mut self, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.leaf.is_full_for(key.len() + value.len()) {
            self.end_leaf()?;
        }
        self.leaf.push(key, value, ElementKind::Leaf { flags, value_size: value.len() });
        Ok(())
    }

    fn end_leaf(&mut self) -> io::Result<()> {
        let mut leaf = std::mem::take(&mut self.leaf);
        let child = self.write_node(LEAF_PAGE, &mut leaf)?;
        self.leaves.push(child);
        self.leaf = leaf;
        Ok(())
    }

    /// Writes the last leaf and the branches above the leaves. Returns the root page.
    fn end_tree(&mut self) -> io::Result<u64> {
        self.end_leaf()?;
        let mut level = std::mem::take(&mut self.leaves);
        while level.len() > 1 {
            let mut parents = Vec::new();
            let mut branch = Node::default();
            for (index, child) in level.iter().enumerate() {
                let leaves_enough = level.len() - index >= ELEMENTS_MIN;
                if leaves_enough && branch.is_full_for(child.first_key.len()) {
                    parents.push(self.write_node(BRANCH_PAGE, &mut branch)?);
                }
                branch.push(&child.first_key, &[], ElementKind::Branch { child: child.id });
            }
            parents.push(self.write_node(BRANCH_PAGE, &mut branch)?);
            level = parents;
        }
        Ok(level[0].id)
    }

    /// Writes `node` and empties it.
    fn write_node(&mut self, kind: u16, node: &mut Node) -> io::Result<Child> {
        let key_size = node.elements.first().map_or(0, |first| first.key_size);
        let first_key = node.data[..key_size].to_vec();
        let id = self.write_page(kind, node.elements.len() as u16, |page| node.encode(page))?;
        node.elements.clear();
        node.data.clear();
        Ok(Child { first_key, id })
    }

    fn write_page(
        &mut self,
        kind: u16,
        count: u16,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<u64> {
        let id = self.next_id;
        let page = &mut self.page;
        page.clear();
        page.resize(PAGE_HEADER_SIZE, 0);
        body(page);
        let length = page.len().div_ceil(PAGE_SIZE);
        page.resize(length * PAGE_SIZE, 0);
        page[..8].copy_from_slice(&id.to_le_bytes());
        page[8..10].copy_from_slice(&kind.to_le_bytes());
        page[10..12].copy_from_slice(&count.to_le_bytes());
        page[12..16].copy_from_slice(&(length as u32 - 1).to_le_bytes());
        self.target.write_all(page)?;
        self.next_id += length as u64;
        Ok(id)
    }
}

impl Node {
    /// Returns whether an element with `size` bytes of key and value belongs in the next page.
    fn is_full_for(&self, size: usize) -> bool {
        let count = self.elements.len();
        let used = PAGE_HEADER_SIZE + count * ELEMENT_SIZE + self.data.len();
        let fits = used + ELEMENT_SIZE + size <= used.next_multiple_of(PAGE_SIZE);
        count >= ELEMENTS_MAX || (count >= ELEMENTS_MIN && !fits)
    }

    fn push(&mut self, key: &[u8], value: &[u8], kind: ElementKind) {
        self.elements.push(Element { start: self.data.len(), key_size: key.len(), kind });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn encode(&self, page: &mut Vec<u8>) {
        for (index, element) in self.elements.iter().enumerate() {
            let offset = ((self.elements.len() - index) * ELEMENT_SIZE + element.start) as u32;
            let key_size = element.key_size as u32;
            let words = match element.kind {
                ElementKind::Leaf { flags, value_size } => {
                    [flags, offset, key_size, value_size as u32]
                }
                ElementKind::Branch { child } => {
                    [offset, key_size, child as u32, (child >> 32) as u32]
                }
            };
            page.extend_from_slice(words.map(u32::to_le_bytes).as_flattened());
        }
        page.extend_from_slice(&self.data);
    }
}
