//! The layout of a bbolt file (format version 2).
//!
//! A file is an array of pages. Pages 0 and 1 are meta pages, and the valid one with the higher
//! transaction ID names the root of a B+ tree. That tree maps each bucket name to the root of
//! another tree. A page has a header, an array of fixed-size elements, and then their keys and
//! values. A large page continues in the following ones.

mod read;
mod write;

use std::hash::Hasher as _;

pub(crate) use read::{Bucket, Reader};
pub(crate) use write::{Layout, Writer};

/// Size of a page header: ID (8 bytes), kind (2), element count (2), overflow pages (4).
const PAGE_HEADER_SIZE: usize = 16;
/// Size of an element. In a leaf: flags, offset, key size and value size (4 bytes each). In a
/// branch: offset (4), key size (4) and child page (8). An offset counts from its element.
const ELEMENT_SIZE: usize = 16;
/// Size of a bucket header: root page (8 bytes) and sequence (8). If the root page is zero, the
/// bucket's only leaf follows inline.
const BUCKET_HEADER_SIZE: usize = 16;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
const FREELIST_PAGE: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
const BUCKET_ELEMENT: u32 = 0x01;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;

/// Returns whether a file that starts with these bytes is a bbolt file. Needs 20 bytes.
pub fn has_bolt_header(start: &[u8]) -> bool {
    u32_at(start, PAGE_HEADER_SIZE) == Some(MAGIC)
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug)]
struct Meta {
    page_size: u32,
    root: u64,
    freelist: u64,
    /// The number of pages in use. The file can be longer.
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// Size in bytes, including the checksum in the last eight.
    const SIZE: usize = 64;

    fn encode(&self, page: &mut Vec<u8>) {
        let start = page.len();
        let flags = 0;
        for word in [MAGIC, FORMAT_VERSION, self.page_size, flags] {
            page.extend_from_slice(&word.to_le_bytes());
        }
        let root_sequence = 0;
        for word in [self.root, root_sequence, self.freelist, self.pages, self.transaction] {
            page.extend_from_slice(&word.to_le_bytes());
        }
        let checksum = fnv1a(&page[start..]);
        page.extend_from_slice(&checksum.to_le_bytes());
    }

    /// Returns `None` if the page is torn, or is not a meta page of this format.
    fn decode(bytes: &[u8; Self::SIZE]) -> Option<Self> {
        let is_valid = (u32_at(bytes, 0)?, u32_at(bytes, 4)?) == (MAGIC, FORMAT_VERSION)
            && u64_at(bytes, 56)? == fnv1a(&bytes[..56]);
        is_valid.then_some(Self {
            page_size: u32_at(bytes, 8)?,
            root: u64_at(bytes, 16)?,
            freelist: u64_at(bytes, 32)?,
            pages: u64_at(bytes, 40)?,
            transaction: u64_at(bytes, 48)?,
        })
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    bytes.get(offset..)?.first_chunk().copied().map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().copied().map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes.get(offset..)?.first_chunk().copied().map(u64::from_le_bytes)
}
