//! The bbolt writer: sorted keys in, pages out, in one pass. Memory use is independent of the
//! database size, because each tree level buffers only the page being filled.

use bytes::{BufMut, Bytes, BytesMut};
use norn_knobs::Knob;

use super::{
    BUCKET_BYTES, BoltError, ELEMENT_BYTES, KIND_BRANCH, KIND_LEAF, KIND_META, LEAF_IS_BUCKET,
    MAGIC, META_BYTES, NO_FREELIST, PAGE_HEADER_BYTES, PageSink, VERSION, fnv1a,
};

/// Longest key, and longest value, that bbolt accepts.
const KEY_BYTES_MAX: usize = 32768;
const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// Maximum elements per page. 0xFFFF has a special meaning in a freelist.
const ELEMENTS_MAX: usize = 65534;

/// Maximum pages per leaf. A multi-page leaf wastes less space, but bbolt reads a whole leaf to
/// change one element.
const PAGES_MAX: Knob<usize> = Knob::new(8, 1..=2);

/// Writes a bbolt file. The page size is that of the machine the file is for: 4096 nearly
/// everywhere.
///
/// ```text
///   pages:  0 meta | 1 meta | leaves and branches of one bucket after the other | leaf or branches of the root bucket
///           written last      written as they fill up
/// ```
pub struct BoltWriter<K> {
    pages: PageWriter<K>,
    txid: u64,
    /// Name and root page of the finished buckets.
    buckets: Vec<(Bytes, u64)>,
    open: Option<(Bytes, TreeBuilder)>,
}

/// Computes the meta pages and the length of a file from its keys and the lengths of their values.
/// With them in front, the pages of a [`BoltWriter`] can be sent as they are written.
pub struct BoltLayout(BoltWriter<Vec<u8>>);

impl BoltLayout {
    /// Takes the arguments of [`BoltWriter::new`].
    pub fn new(page_bytes: u32, txid: u64) -> BoltLayout {
        let mut writer = BoltWriter::new(Vec::new(), page_bytes, txid);
        writer.pages.is_measuring = true;
        BoltLayout(writer)
    }

    /// Like [`BoltWriter::bucket`].
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), BoltError> {
        self.0.bucket(name)
    }

    /// Like [`BoltWriter::put`].
    pub fn put(&mut self, key: &[u8], value_bytes: usize) -> Result<(), BoltError> {
        let (_, tree) = self.0.open.as_mut().expect("a bucket is open");
        tree.put_key(&mut self.0.pages, 0, key, value_bytes)
    }

    /// Returns the two meta pages and the length of the file.
    pub fn finish(self) -> Result<(Bytes, u64), BoltError> {
        self.0.finish().map(|(meta, len)| (meta.into(), len))
    }
}

struct PageWriter<K> {
    sink: K,
    /// Whether only the meta pages are written.
    is_measuring: bool,
    page_bytes: usize,
    /// The number of the next page to write.
    next: u64,
    /// Reusable buffer for the page being assembled.
    buffer: BytesMut,
}

/// A B+tree built bottom-up from left to right. It has one unfinished page per level, leaves first.
struct TreeBuilder {
    levels: Vec<Level>,
    /// The key that was added last. It starts empty, which is below every valid key.
    last_key: Vec<u8>,
}

#[derive(Default)]
struct Level {
    elements: Vec<Element>,
    /// Keys and values in page order. `elements` has their lengths.
    packed: Vec<u8>,
    /// Sum of those lengths. A layout's `packed` lacks the values.
    bytes: usize,
    /// Number of pages written of this level.
    written: u64,
}

struct Element {
    /// Bucket flag of a leaf element.
    flags: u32,
    key_bytes: usize,
    value_bytes: usize,
    /// Page of a branch element.
    child: u64,
}

impl Level {
    fn page_len(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.bytes
    }

    fn first_key(&self) -> Bytes {
        let key_bytes = self.elements.first().map_or(0, |first| first.key_bytes);
        Bytes::copy_from_slice(&self.packed[..key_bytes])
    }

    /// Whether an element of `len` bytes must start a new page. bbolt needs at least two elements
    /// on every page but the last, and etcd fills pages to 90%. With large elements, a page
    /// overflows into several so that less than an eighth is wasted. Otherwise two 2 kB records
    /// would leave two pages half empty.
    fn is_full_for(&self, len: usize, page_bytes: usize) -> bool {
        if self.elements.len() < 2 {
            return false;
        }

        let used = self.page_len();
        let capacity = used.next_multiple_of(page_bytes);
        let fits = used + ELEMENT_BYTES + len <= capacity - capacity / 10;
        let is_well_filled =
            capacity - used <= capacity / 8 || capacity >= PAGES_MAX.get() * page_bytes;
        self.elements.len() >= ELEMENTS_MAX || (!fits && is_well_filled)
    }
}

impl<K: PageSink> BoltWriter<K> {
    /// `page_bytes`: a power of two from 1024 on. `txid`: at least 1.
    pub fn new(sink: K, page_bytes: u32, txid: u64) -> BoltWriter<K> {
        assert!(
            page_bytes.is_power_of_two() && (1024..=1 << 16).contains(&page_bytes),
            "page size {page_bytes}"
        );
        assert!(txid >= 1, "the meta pages have two consecutive transactions");

        let page_bytes = page_bytes as usize;
        let buffer = BytesMut::new();
        let pages = PageWriter { sink, is_measuring: false, page_bytes, next: 2, buffer };
        BoltWriter { pages, txid, buckets: Vec::new(), open: None }
    }

    /// Begins a bucket, and ends the previous bucket. Buckets may come in any order, each once.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), BoltError> {
        self.end_bucket()?;
        assert!(
            !name.is_empty() && !self.buckets.iter().any(|(known, _)| known == name),
            "bucket {name:?}"
        );

        self.open = Some((Bytes::copy_from_slice(name), TreeBuilder::new()));
        Ok(())
    }

    /// Adds a pair to the bucket; keys ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        let (_, tree) = self.open.as_mut().expect("a bucket is open");
        tree.put(&mut self.pages, 0, key, value)
    }

    /// Writes what remains. Returns the sink and the length of the file.
    pub fn finish(mut self) -> Result<(K, u64), BoltError> {
        self.end_bucket()?;
        self.buckets.sort_unstable();

        // The root bucket maps the name of each bucket to its root page.
        let mut root = TreeBuilder::new();
        for (name, page) in std::mem::take(&mut self.buckets) {
            let mut value = [0; BUCKET_BYTES];
            value[..8].copy_from_slice(&page.to_le_bytes());
            root.put(&mut self.pages, LEAF_IS_BUCKET, &name, &value)?;
        }

        let root = root.finish(&mut self.pages)?;

        let used = self.pages.next;
        // Write both meta pages as bbolt does: the number of a transaction decides which page it is
        // on.
        for txid in [self.txid - 1, self.txid] {
            self.pages.write_meta(txid, root, used)?;
        }

        let bytes = used * self.pages.page_bytes as u64;
        Ok((self.pages.sink, bytes))
    }

    /// Writes the rest of the open bucket, if there is one, and remembers its root page.
    fn end_bucket(&mut self) -> Result<(), BoltError> {
        if let Some((name, tree)) = self.open.take() {
            let root = tree.finish(&mut self.pages)?;
            self.buckets.push((name, root));
        }
        Ok(())
    }
}

impl TreeBuilder {
    fn new() -> TreeBuilder {
        TreeBuilder { levels: vec![Level::default()], last_key: Vec::new() }
    }

    fn put<K: PageSink>(
        &mut self,
        pages: &mut PageWriter<K>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), BoltError> {
        self.put_key(pages, flags, key, value.len())?;
        self.levels[0].packed.extend_from_slice(value);
        Ok(())
    }

    /// Adds an element without the bytes of its value. A full leaf is written first. `flags` is
    /// `LEAF_IS_BUCKET`, or 0 for an ordinary pair.
    fn put_key<K: PageSink>(
        &mut self,
        pages: &mut PageWriter<K>,
        flags: u32,
        key: &[u8],
        value_bytes: usize,
    ) -> Result<(), BoltError> {
        assert!((1..=KEY_BYTES_MAX).contains(&key.len()), "a key of {} bytes", key.len());
        assert!(value_bytes <= VALUE_BYTES_MAX, "a value of {value_bytes} bytes");
        assert!(self.last_key.as_slice() < key, "key {key:?} is not above the one before");
        key.clone_into(&mut self.last_key);

        if self.levels[0].is_full_for(key.len() + value_bytes, pages.page_bytes) {
            self.flush(pages, 0)?;
        }

        let level = &mut self.levels[0];
        level.packed.extend_from_slice(key);
        level.bytes += key.len() + value_bytes;
        level.elements.push(Element { flags, key_bytes: key.len(), value_bytes, child: 0 });
        Ok(())
    }

    /// Writes the unfinished page of level `at`, and adds the page to its parent.
    fn flush<K: PageSink>(
        &mut self,
        pages: &mut PageWriter<K>,
        at: usize,
    ) -> Result<(), BoltError> {
        let level = &mut self.levels[at];
        assert!(!level.elements.is_empty(), "an empty page of level {at} gets a parent");
        let key = level.first_key();
        let kind = if at == 0 { KIND_LEAF } else { KIND_BRANCH };
        let child = pages.write(kind, level)?;

        level.elements.clear();
        level.packed.clear();
        level.bytes = 0;
        level.written += 1;

        // The parent level gets an element that points to the new page.
        if self.levels.len() == at + 1 {
            self.levels.push(Level::default());
        }
        if self.levels[at + 1].is_full_for(key.len(), pages.page_bytes) {
            self.flush(pages, at + 1)?;
        }
        let parent = &mut self.levels[at + 1];
        parent.packed.extend_from_slice(&key);
        parent.bytes += key.len();
        parent.elements.push(Element { flags: 0, key_bytes: key.len(), value_bytes: 0, child });
        Ok(())
    }

    /// Writes the unfinished pages, from the leaves up. Returns the number of the root page.
    fn finish<K: PageSink>(mut self, pages: &mut PageWriter<K>) -> Result<u64, BoltError> {
        let mut at = 0;
        loop {
            // The only page of the highest level is the root.
            if at + 1 == self.levels.len() && self.levels[at].written == 0 {
                let kind = if at == 0 { KIND_LEAF } else { KIND_BRANCH };
                return pages.write(kind, &self.levels[at]);
            }

            if !self.levels[at].elements.is_empty() {
                self.flush(pages, at)?;
            }
            at += 1;
        }
    }
}

impl<K: PageSink> PageWriter<K> {
    /// Writes a page, with as many overflow pages as it needs. Returns its number.
    fn write(&mut self, kind: u16, level: &Level) -> Result<u64, BoltError> {
        let page_bytes = self.page_bytes;
        let page_count = level.page_len().div_ceil(page_bytes);
        let id = self.next;
        let elements = level.elements.len();
        assert!(elements <= ELEMENTS_MAX, "page {id} has {elements} elements");

        self.next += page_count as u64;
        if self.is_measuring {
            return Ok(id);
        }

        let out = &mut self.buffer;
        out.clear();
        out.put_u64_le(id);
        out.put_u16_le(kind);
        out.put_u16_le(level.elements.len() as u16);
        out.put_u32_le(page_count as u32 - 1);

        // Each element locates its key relative to the element itself.
        let mut packed_at = PAGE_HEADER_BYTES + level.elements.len() * ELEMENT_BYTES;
        for (at, element) in level.elements.iter().enumerate() {
            let position = (packed_at - PAGE_HEADER_BYTES - at * ELEMENT_BYTES) as u32;
            if kind == KIND_LEAF {
                out.put_u32_le(element.flags);
                out.put_u32_le(position);
                out.put_u32_le(element.key_bytes as u32);
                out.put_u32_le(element.value_bytes as u32);
            } else {
                out.put_u32_le(position);
                out.put_u32_le(element.key_bytes as u32);
                let child = element.child;
                assert!((2..id).contains(&child), "page {id} refers to the unwritten page {child}");
                out.put_u64_le(child);
            }
            packed_at += element.key_bytes + element.value_bytes;
        }

        out.put_slice(&level.packed);
        assert_eq!(out.len(), packed_at, "page {id} does not end with its last element");
        assert!(
            out.len() <= page_count * page_bytes,
            "{} bytes are cut to {page_count} pages",
            out.len()
        );

        out.resize(page_count * page_bytes, 0);
        self.sink.write_at(id * page_bytes as u64, out)?;
        Ok(id)
    }

    /// Writes the meta page of transaction `txid`, for a file of `used` pages. The parent module
    /// documents the fields.
    fn write_meta(&mut self, txid: u64, root: u64, used: u64) -> Result<(), BoltError> {
        assert!((2..used).contains(&root), "the root is page {root} of {used}");
        let id = txid % 2;
        let out = &mut self.buffer;
        out.clear();
        out.put_u64_le(id);
        out.put_u16_le(KIND_META);
        out.put_u16_le(0);
        out.put_u32_le(0);

        // The meta record follows the page header, and ends with its own hash.
        out.put_u32_le(MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(self.page_bytes as u32);
        out.put_u32_le(0);
        out.put_u64_le(root);
        out.put_u64_le(0);
        out.put_u64_le(NO_FREELIST);
        out.put_u64_le(used);
        out.put_u64_le(txid);

        let hash = fnv1a(&out[PAGE_HEADER_BYTES..]);
        out.put_u64_le(hash);
        debug_assert_eq!(out.len(), PAGE_HEADER_BYTES + META_BYTES);
        out.resize(self.page_bytes, 0);
        self.sink.write_at(id * self.page_bytes as u64, out)
    }
}
