//! Reads the buckets of a bbolt file in key order, and trusts none of its offsets.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, BUCKET_HEADER_SIZE, ELEMENT_SIZE, LEAF_PAGE, Meta,
    PAGE_HEADER_SIZE, u16_at, u32_at, u64_at,
};
use crate::Error;

/// The page sizes of the machines that run etcd, in bytes.
const PAGE_SIZES: [u32; 5] = [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// Maximum height of a tree. Every branch has two children or more, so no file needs more.
const HEIGHT_MAX: usize = 64;

const INVALID_PAGE: Error = Error::Damaged("a page is invalid");

/// An open bbolt file.
#[derive(Debug)]
pub(crate) struct Reader {
    file: File,
    meta: Meta,
}

/// The header of a top-level bucket, and its leaf if that is inline.
#[derive(Clone, Debug)]
pub(crate) struct Bucket(Bytes);

type Visitor<'a> = dyn FnMut(u32, &[u8], Bytes) -> Result<(), Error> + 'a;

impl Reader {
    /// Opens a file whose database has `size` bytes.
    pub(crate) fn new(file: File, size: u64) -> Result<Self, Error> {
        let meta_at = |offset: u32| {
            let mut bytes = [0; Meta::SIZE];
            file.read_exact_at(&mut bytes, u64::from(offset) + PAGE_HEADER_SIZE as u64).ok()?;
            Meta::decode(&bytes).filter(|meta| PAGE_SIZES.contains(&meta.page_size))
        };
        // The first meta page can be torn, so its page size does not locate the second one.
        let second = PAGE_SIZES.map(|size| meta_at(size).filter(|meta| meta.page_size == size));
        let second = second.into_iter().flatten().next();
        let meta = meta_at(0).into_iter().chain(second).max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or(Error::Damaged("no meta page is valid"))?;
        if meta.pages > size / u64::from(meta.page_size) {
            return Err(Error::Damaged("pages are missing"));
        }
        Ok(Self { file, meta })
    }

    /// Returns the top-level buckets by name.
    pub(crate) fn buckets(&self) -> Result<BTreeMap<Vec<u8>, Bucket>, Error> {
        let mut buckets = BTreeMap::new();
        let mut pages_left = self.meta.pages;
        let root = self.page(self.meta.root, &mut pages_left)?;
        self.visit(&root, HEIGHT_MAX, &mut pages_left, &mut |flags, name, value| {
            if flags & BUCKET_ELEMENT != 0 {
                buckets.insert(name.to_vec(), Bucket(value));
            }
            Ok(())
        })?;
        Ok(buckets)
    }

    /// Passes each key and value of `bucket` to `visitor`, in key order.
    pub(crate) fn for_each(
        &self,
        Bucket(header): &Bucket,
        mut visitor: impl FnMut(&[u8], Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut pages_left = self.meta.pages;
        let root = match u64_at(header, 0).filter(|_| header.len() >= BUCKET_HEADER_SIZE) {
            None => return Err(INVALID_PAGE),
            Some(0) => header.slice(BUCKET_HEADER_SIZE..),
            Some(id) => self.page(id, &mut pages_left)?,
        };
        self.visit(&root, HEIGHT_MAX, &mut pages_left, &mut |_, key, value| visitor(key, value))
    }

    fn visit(
        &self,
        page: &Bytes,
        height_max: usize,
        pages_left: &mut u64,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let (kind, count) = u16_at(page, 8).zip(u16_at(page, 10)).ok_or(INVALID_PAGE)?;
        for index in 0..usize::from(count) {
            let element = PAGE_HEADER_SIZE + index * ELEMENT_SIZE;
            match kind {
                LEAF_PAGE => {
                    let (flags, key, value) = leaf_element(page, element).ok_or(INVALID_PAGE)?;
                    visitor(flags, key, page.slice_ref(value))?;
                }
                BRANCH_PAGE if height_max > 0 => {
                    let child = u64_at(page, element + 8).ok_or(INVALID_PAGE)?;
                    let child = self.page(child, pages_left)?;
                    self.visit(&child, height_max - 1, pages_left, visitor)?;
                }
                _ => return Err(INVALID_PAGE),
            }
        }
        if matches!(kind, LEAF_PAGE | BRANCH_PAGE) { Ok(()) } else { Err(INVALID_PAGE) }
    }

    /// Reads a page with its overflow. A tree uses each page once, so `pages_left` ends a cycle.
    fn page(&self, id: u64, pages_left: &mut u64) -> Result<Bytes, Error> {
        let page_size = self.meta.page_size as usize;
        if id >= self.meta.pages {
            return Err(INVALID_PAGE);
        }
        let offset = id * page_size as u64;
        let mut page = vec![0; page_size];
        self.file.read_exact_at(&mut page, offset)?;
        let length = 1 + u64::from(u32_at(&page, 12).ok_or(INVALID_PAGE)?);
        if u64_at(&page, 0) != Some(id) || length > self.meta.pages - id {
            return Err(INVALID_PAGE);
        }
        *pages_left = pages_left.checked_sub(length).ok_or(INVALID_PAGE)?;
        page.resize(length as usize * page_size, 0);
        self.file.read_exact_at(&mut page[page_size..], offset + page_size as u64)?;
        Ok(page.into())
    }
}

/// Returns the flags, key and value of the leaf element at `element`.
fn leaf_element(page: &[u8], element: usize) -> Option<(u32, &[u8], &[u8])> {
    let field = |index: usize| u32_at(page, element + 4 * index);
    let data = page.get(element..)?.get(field(1)? as usize..)?;
    let (key, rest) = data.split_at_checked(field(2)? as usize)?;
    Some((field(0)?, key, rest.get(..field(3)? as usize)?))
}
