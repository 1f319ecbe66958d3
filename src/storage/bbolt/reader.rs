//! The bbolt reader. Every length and offset is bounds-checked, so arbitrary input yields at worst
//! an error. bbolt has no checksums, so the shape of its tree is the only evidence of damage: the
//! keys ascend, each page stays within the keys of its parent, and no page is used twice.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{
    BUCKET_BYTES, BoltError, ELEMENT_BYTES, KIND_BRANCH, KIND_LEAF, KIND_META, LEAF_IS_BUCKET,
    MAGIC, META_BYTES, PAGE_HEADER_BYTES, PageSource, VERSION, fnv1a, u16_at, u32_at, u64_at,
};

/// A bbolt file as of its last transaction.
pub struct BoltReader<S> {
    source: S,
    page_bytes: u32,
    pub(super) root: u64,
    /// First page number never used.
    pages: u64,
    txid: u64,
}

/// A bucket that was found; valid for the reader it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    root: u64,
    inline: Option<Bytes>,
    /// bbolt's counter for the caller's use; etcd does not use it.
    pub(crate) sequence: u64,
}

/// Maximum tree depth. No valid tree is deeper, so a deeper one has a cycle.
const DEPTH_MAX: usize = 32;

struct Page {
    id: u64,
    is_leaf: bool,
    count: usize,
    bytes: Bytes,
}

struct LeafElement {
    is_bucket: bool,
    key: Bytes,
    value: Bytes,
}

/// The keys that a page may have: from `min` on, and below `end`.
#[derive(Clone, Default)]
struct KeyBounds {
    min: Bytes,
    end: Option<Bytes>,
}

type Visit<'a> = &'a mut dyn FnMut(&LeafElement) -> Result<ControlFlow<()>, BoltError>;

impl<S: PageSource> BoltReader<S> {
    /// Opens the last transaction, and checks all of its pages, as etcd does at its start.
    pub fn open(source: S) -> Result<BoltReader<S>, BoltError> {
        let reader = BoltReader::open_lazily(source)?;

        let mut used = BTreeSet::new();
        let mut check_tree = |root: u64| {
            let mut claim = |page: &Page| {
                let pages = page.bytes.len() as u64 / u64::from(reader.page_bytes);
                match (page.id..page.id + pages).all(|id| used.insert(id)) {
                    true => Ok(()),
                    false => Err(corrupt(page.id, "the page is used twice")),
                }
            };
            reader.walk_pages(root, &[], &mut claim, &mut |_| Ok(ControlFlow::Continue(())))
        };

        check_tree(reader.root)?;
        for (_, bucket) in reader.buckets()? {
            match bucket.inline {
                Some(_) => reader.scan(&bucket, &[], &mut |_, _| ControlFlow::Continue(()))?,
                None => check_tree(bucket.root)?,
            }
        }

        Ok(reader)
    }

    /// Like [`BoltReader::open`], but checks each page only when it is read. This is for a caller
    /// that must not block, and that reads all keys before it uses any.
    pub fn open_lazily(source: S) -> Result<BoltReader<S>, BoltError> {
        let first = parse_meta(&source, 0, 0)?;

        // The second meta page's offset is the page size, which the first meta page records. If the
        // first is corrupt, all sizes are tried.
        let sizes = match &first {
            Some(meta) => vec![u64::from(meta.page_bytes)],
            None => (0..15).map(|i| 1024 << i).collect(),
        };

        let mut newest = first;
        for size in sizes {
            if let Some(second) = parse_meta(&source, 1, size)?
                && u64::from(second.page_bytes) == size
                && newest.as_ref().is_none_or(|newest| newest.txid < second.txid)
            {
                newest = Some(second);
            }
        }

        let BoltReader { page_bytes, root, pages, txid, .. } =
            newest.ok_or(BoltError::NotABoltFile)?;
        Ok(BoltReader { source, page_bytes, root, pages, txid })
    }

    /// The file's page size in bytes.
    pub fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    /// Number of the last transaction.
    pub fn txid(&self) -> u64 {
        self.txid
    }

    /// Length of the used part of the file.
    pub fn used_bytes(&self) -> u64 {
        self.pages.saturating_mul(u64::from(self.page_bytes))
    }

    /// Top-level buckets in the order of their names.
    pub fn buckets(&self) -> Result<Vec<(Bytes, Bucket)>, BoltError> {
        let mut buckets = Vec::new();
        self.walk(self.root, &[], &mut |leaf| {
            buckets.push((Bytes::copy_from_slice(&leaf.key), self.parse_bucket(&leaf.value)?));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(buckets)
    }

    /// A top-level bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, BoltError> {
        let mut found = None;
        self.walk(self.root, name, &mut |leaf| {
            if leaf.key == name {
                found = Some(self.parse_bucket(&leaf.value)?);
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Visits keys and values from the first key >= `from`, in byte order, until `visit` breaks.
    /// Keys and values are slices of their page.
    pub fn scan(
        &self,
        bucket: &Bucket,
        from: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), BoltError> {
        let mut visit_pair = |leaf: &LeafElement| Ok(visit(&leaf.key, &leaf.value));

        match &bucket.inline {
            Some(bytes) => {
                // An inline page has no number. Errors report it as page 0.
                let page = parse_page(0, bytes.clone())?;
                if !page.is_leaf {
                    return Err(corrupt(0, "expected a leaf"));
                }

                let has_buckets = false;
                check_page(&page, &KeyBounds::default(), has_buckets)?;
                walk_leaf(&page, from, &mut visit_pair).map(drop)
            }
            None => self.walk(bucket.root, from, &mut visit_pair),
        }
    }

    /// The value of a key.
    pub fn value(&self, bucket: &Bucket, key: &[u8]) -> Result<Option<Bytes>, BoltError> {
        let mut found = None;
        self.scan(bucket, key, &mut |first_key, value| {
            if first_key == key {
                found = Some(value.clone());
            }
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Decodes a bucket from a leaf's value. Root page 0 means that the bucket's leaf is inline.
    fn parse_bucket(&self, value: &Bytes) -> Result<Bucket, BoltError> {
        if value.len() < BUCKET_BYTES {
            return Err(corrupt(self.root, "a bucket is too short"));
        }

        let root = u64_at(value, 0);
        let sequence = u64_at(value, 8);
        let inline = (root == 0).then(|| value.slice(BUCKET_BYTES..));
        Ok(Bucket { root, inline, sequence })
    }

    /// Reads a branch or leaf page, with its overflow pages.
    fn page(&self, id: u64) -> Result<Page, BoltError> {
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= self.pages {
            return Err(corrupt(id, "page number out of range"));
        }

        let size = self.page_bytes as usize;
        let offset =
            id.checked_mul(size as u64).ok_or_else(|| corrupt(id, "page number out of range"))?;
        let first = self.source.read_at(offset, size)?;
        if first.len() < size {
            return Err(corrupt(id, "the file is truncated"));
        }
        if u64_at(&first, 0) != id {
            return Err(corrupt(id, "the page number does not match"));
        }

        let overflow = u64::from(u32_at(&first, 12));
        if overflow == 0 {
            return parse_page(id, first);
        }

        let len = (overflow + 1) * size as u64;
        if overflow >= self.pages - id || len > self.source.length()?.saturating_sub(offset) {
            return Err(corrupt(id, "more overflow than pages"));
        }
        parse_page(id, self.source.read_at(offset, len as usize)?)
    }

    /// Visits leaf elements from the first key >= `from` on.
    fn walk(&self, root: u64, from: &[u8], visit: Visit<'_>) -> Result<(), BoltError> {
        self.walk_pages(root, from, &mut |_| Ok(()), visit)
    }

    /// Like [`BoltReader::walk`], and shows each page to `on_page` first.
    fn walk_pages(
        &self,
        root: u64,
        from: &[u8],
        on_page: &mut dyn FnMut(&Page) -> Result<(), BoltError>,
        visit: Visit<'_>,
    ) -> Result<(), BoltError> {
        // The branch pages from the root down, each with the index of its next child.
        let mut path: Vec<(Page, KeyBounds, usize)> = Vec::new();
        let mut seeking = true;
        let mut next = Some((root, KeyBounds::default()));
        // A damaged file whose branches share pages would take for ever, so the walk visits at most
        // as many pages as the file has.
        let pages = self.source.length()? / u64::from(self.page_bytes);
        let mut pages_left = pages.min(self.pages);

        loop {
            if let Some((id, bounds)) = next.take() {
                pages_left =
                    pages_left.checked_sub(1).ok_or_else(|| corrupt(id, "the tree has a loop"))?;
                let page = self.page(id)?;
                // Count the overflow pages, too. Otherwise many branches could lead to the same
                // large leaf.
                let overflow = page.bytes.len() as u64 / u64::from(self.page_bytes) - 1;
                pages_left = pages_left
                    .checked_sub(overflow)
                    .ok_or_else(|| corrupt(id, "the tree has a loop"))?;

                // bbolt removes a page that has become empty, unless it is a whole bucket.
                if page.count == 0 && !(page.is_leaf && id == root) {
                    return Err(corrupt(id, "the page is empty"));
                }
                check_page(&page, &bounds, root == self.root)?;
                on_page(&page)?;

                // Only the descent to the first leaf searches for `from`. Later pages are visited
                // from their first element.
                if page.is_leaf {
                    let from = if seeking { from } else { &[] };
                    seeking = false;
                    if walk_leaf(&page, from, visit)?.is_break() {
                        return Ok(());
                    }
                } else {
                    if path.len() >= DEPTH_MAX {
                        return Err(corrupt(id, "the tree is too deep"));
                    }
                    let at = if seeking { seek_branch(&page, from)? } else { 0 };
                    path.push((page, bounds, at));
                }
            }

            let Some((page, bounds, at)) = path.last_mut() else {
                return Ok(());
            };
            if *at < page.count {
                let (min, child) = branch_element(page, *at)?;
                *at += 1;

                let end = match *at < page.count {
                    true => Some(branch_element(page, *at)?.0),
                    false => bounds.end.clone(),
                };
                next = Some((child, KeyBounds { min, end }));
            } else {
                path.pop();
            }
        }
    }
}

/// Checks the keys of a page. Only the top-level tree `has_buckets`, because etcd nests none.
fn check_page(page: &Page, bounds: &KeyBounds, has_buckets: bool) -> Result<(), BoltError> {
    // No key is empty, so the first one follows this.
    let mut previous = Bytes::new();
    let mut previous_end = 0;

    for at in 0..page.count {
        let key = if page.is_leaf {
            let (leaf, begin, end) = leaf_element_at(page, at)?;
            if leaf.is_bucket != has_buckets {
                return Err(corrupt(page.id, "a bucket and a value are confused"));
            }

            // If elements could share bytes, a damaged page would yield the square of its size.
            if begin < std::mem::replace(&mut previous_end, end) {
                return Err(corrupt(page.id, "elements overlap"));
            }
            leaf.key
        } else {
            branch_element(page, at)?.0
        };

        if key <= previous {
            return Err(corrupt(page.id, "the keys are out of order"));
        }
        if key < bounds.min || bounds.end.as_ref().is_some_and(|end| key >= *end) {
            return Err(corrupt(page.id, "a key belongs to another page"));
        }
        previous = key;
    }

    Ok(())
}

/// Visits the elements of a leaf from the first key >= `from` on.
fn walk_leaf(page: &Page, from: &[u8], visit: Visit<'_>) -> Result<ControlFlow<()>, BoltError> {
    let mut low = 0;
    let mut high = page.count;
    while low < high {
        let middle = usize::midpoint(low, high);
        if leaf_element(page, middle)?.key < from {
            low = middle + 1;
        } else {
            high = middle;
        }
    }

    for at in low..page.count {
        if visit(&leaf_element(page, at)?)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// The index of the last child whose first key is <= `from`, or 0 if there is none.
fn seek_branch(page: &Page, from: &[u8]) -> Result<usize, BoltError> {
    let mut low = 0;
    let mut high = page.count;
    while low < high {
        let middle = usize::midpoint(low, high);
        if branch_element(page, middle)?.0 <= from {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low.saturating_sub(1))
}

/// Checks that `bytes` are a branch or leaf page that is long enough for its element headers.
fn parse_page(id: u64, bytes: Bytes) -> Result<Page, BoltError> {
    if bytes.len() < PAGE_HEADER_BYTES {
        return Err(corrupt(id, "the page is too short"));
    }

    let is_leaf = match u16_at(&bytes, 8) {
        KIND_LEAF => true,
        KIND_BRANCH => false,
        _ => return Err(corrupt(id, "neither branch nor leaf")),
    };

    let count = usize::from(u16_at(&bytes, 10));
    if (bytes.len() - PAGE_HEADER_BYTES) / ELEMENT_BYTES < count {
        return Err(corrupt(id, "more elements than bytes"));
    }

    Ok(Page { id, is_leaf, count, bytes })
}

fn leaf_element(page: &Page, at: usize) -> Result<LeafElement, BoltError> {
    leaf_element_at(page, at).map(|(leaf, ..)| leaf)
}

/// An element, and where its key and value begin and end in the page.
fn leaf_element_at(page: &Page, at: usize) -> Result<(LeafElement, usize, usize), BoltError> {
    let element = PAGE_HEADER_BYTES + at * ELEMENT_BYTES;
    // The four words are the flags, the key's position, the key's length and the value's length.
    let word = |n: usize| u32_at(&page.bytes, element + 4 * n);
    let key_at = element + word(1) as usize;
    let value_at = key_at + word(2) as usize;
    let end = value_at + word(3) as usize;
    if end > page.bytes.len() {
        return Err(corrupt(page.id, "an element reaches beyond the page"));
    }

    let is_bucket = word(0) & LEAF_IS_BUCKET != 0;
    let key = page.bytes.slice(key_at..value_at);
    let value = page.bytes.slice(value_at..end);
    Ok((LeafElement { is_bucket, key, value }, key_at, end))
}

/// First key and page number of a child.
fn branch_element(page: &Page, at: usize) -> Result<(Bytes, u64), BoltError> {
    let element = PAGE_HEADER_BYTES + at * ELEMENT_BYTES;
    let key_at = element + u32_at(&page.bytes, element) as usize;
    let end = key_at + u32_at(&page.bytes, element + 4) as usize;
    if page.bytes.get(key_at..end).is_none() {
        return Err(corrupt(page.id, "an element reaches beyond the page"));
    }

    let child = u64_at(&page.bytes, element + 8);
    Ok((page.bytes.slice(key_at..end), child))
}

/// The meta page at `offset`, if it is valid. The result is a reader without a source. The parent
/// module documents the offsets of the fields.
fn parse_meta(
    source: &impl PageSource,
    id: u64,
    offset: u64,
) -> Result<Option<BoltReader<()>>, BoltError> {
    let page = source.read_at(offset, PAGE_HEADER_BYTES + META_BYTES)?;
    if page.len() < PAGE_HEADER_BYTES + META_BYTES
        || u64_at(&page, 0) != id
        || u16_at(&page, 8) != KIND_META
    {
        return Ok(None);
    }

    let meta = &page[PAGE_HEADER_BYTES..];
    let page_bytes = u32_at(meta, 8);
    let is_valid = u32_at(meta, 0) == MAGIC
        && u32_at(meta, 4) == VERSION
        && u64_at(meta, 56) == fnv1a(&meta[..56])
        && page_bytes.is_power_of_two()
        && (1024..=1 << 24).contains(&page_bytes);

    let root = u64_at(meta, 16);
    let pages = u64_at(meta, 40);
    let txid = u64_at(meta, 48);
    Ok(is_valid.then_some(BoltReader { source: (), page_bytes, root, pages, txid }))
}

pub(super) fn corrupt(page: u64, what: &'static str) -> BoltError {
    BoltError::Corrupt { page, what }
}
