//! etcd's database format (bbolt): files that Norn writes round-trip, and arbitrary bytes are
//! parsed or rejected in bounded memory and time.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_storage::bbolt::{BoltError, BoltReader, BoltWriter};

use crate::choices::FuzzInput;
use crate::memory;

/// The keys and values of one bucket.
type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;
/// The buckets of a file, by name.
pub(crate) type Contents = BTreeMap<Vec<u8>, Pairs>;

const BUCKET_NAMES: [&[u8]; 4] = [b"key", b"meta", b"lease", b"members"];
const TRANSACTION_ID: u64 = 7;

const PAGE_BYTES: usize = 1024;
const PAGE_HEADER_BYTES: usize = 16;
/// Length of the meta structure, which follows the page header and ends with its checksum.
const META_BYTES: usize = 64;
const META_CHECKSUM_OFFSET: usize = 56;

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

const MEMORY_FACTOR: usize = 48;
const FIXED_MEMORY_BYTES: usize = 256 << 10;

/// Parses the input as a database file, or writes a file, reads it back and corrupts it. The first
/// byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.one_in(4) {
        let _ = read(&Bytes::copy_from_slice(choices.rest()));
    } else {
        check_written_file(&mut choices);
    }
}

fn check_written_file(choices: &mut FuzzInput<'_>) {
    let edits = ByteEdits::generate(choices);
    let contents = generate_contents(choices);
    let mut file = write(&contents);

    let intact = Bytes::from(file.clone());
    assert_eq!(read(&intact).as_ref(), Ok(&contents), "not what was written");
    check_seeks(&intact, &contents);

    let is_edited = edits.apply(&mut file);
    if is_edited {
        let _ = read(&Bytes::from(file));
    }
}

/// Corruptions of a file: offsets and the bytes to write there. An offset wraps around at the end
/// of the file.
pub(crate) struct ByteEdits(Vec<(u16, u8)>);

impl ByteEdits {
    pub(crate) fn generate(choices: &mut FuzzInput<'_>) -> ByteEdits {
        let count = choices.below(6);
        let edits = (0..count).map(|_| (choices.u16(), choices.byte()));
        ByteEdits(edits.collect())
    }

    /// Applies the edits. Returns `false` if there are none.
    pub(crate) fn apply(&self, file: &mut [u8]) -> bool {
        for (offset, value) in &self.0 {
            let offset = usize::from(*offset) % file.len();
            file[offset] = *value;
        }

        // Without valid checksums, the reader would reject the file before reaching the corruption.
        fix_meta_checksum(file, 0);
        fix_meta_checksum(file, 1);

        !self.0.is_empty()
    }
}

fn generate_contents(choices: &mut FuzzInput<'_>) -> Contents {
    let mut contents = Contents::new();
    for _ in 0..choices.below(4) {
        let pairs = generate_pairs(choices);
        let name = BUCKET_NAMES[choices.below(BUCKET_NAMES.len())];
        contents.insert(name.to_vec(), pairs);
    }
    contents
}

fn generate_pairs(choices: &mut FuzzInput<'_>) -> Pairs {
    let mut pairs = Pairs::new();
    for _ in 0..choices.below(30) {
        // bbolt has no empty keys.
        let mut key = choices.bytes(6).to_vec();
        key.push(b'k');

        // One value in eight is up to 2,499 bytes long, the others up to 99.
        let long_len = usize::from(choices.u16()) % 2500;
        let fill = choices.byte();
        let len = if choices.one_in(8) { long_len } else { long_len % 100 };

        pairs.insert(key, vec![fill; len]);
    }
    pairs
}

pub(crate) fn write(contents: &Contents) -> Vec<u8> {
    let mut writer = BoltWriter::new(Vec::new(), PAGE_BYTES as u32, TRANSACTION_ID);
    for (bucket, pairs) in contents {
        writer.bucket(bucket).expect("a new bucket");
        for (key, value) in pairs {
            writer.put(key, value).expect("memory does not fail");
        }
    }

    let (bytes, len) = writer.finish().expect("memory does not fail");
    assert_eq!(bytes.len() as u64, len);
    bytes
}

/// Reads all buckets of a file. The bytes found in a bucket are no more than the file has, because
/// no two elements share bytes.
fn read(file: &Bytes) -> Result<Contents, BoltError> {
    memory::with_limit(file.len(), MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        let reader = BoltReader::open(file.clone())?;

        let mut contents = Contents::new();
        for (name, bucket) in reader.buckets()? {
            let mut pairs = Pairs::new();
            let mut found_bytes = 0usize;
            reader.scan(&bucket, &[], &mut |key, value| {
                found_bytes += key.len() + value.len();
                pairs.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            })?;

            assert!(found_bytes <= file.len(), "{found_bytes} bytes in a file of {}", file.len());
            contents.insert(name.to_vec(), pairs);
        }
        Ok(contents)
    })
}

/// Seeks to every key and to the position just after it, which must yield the next key.
fn check_seeks(file: &Bytes, contents: &Contents) {
    let reader = BoltReader::open(file.clone()).expect("our own file");
    for (name, pairs) in contents {
        let bucket = reader.bucket(name).expect("our own file").expect("a bucket that was written");
        for (key, value) in pairs {
            let found_value = reader.value(&bucket, key).expect("our own file");
            assert_eq!(found_value, Some(Bytes::from(value.clone())));

            let mut just_after = key.clone();
            just_after.push(0);
            let mut next_key = None;
            let scanned = reader.scan(&bucket, &just_after, &mut |key, _| {
                next_key = Some(key.to_vec());
                ControlFlow::Break(())
            });
            scanned.expect("our own file");

            let expected_key = pairs.range(just_after..).next().map(|(key, _)| key);
            assert_eq!(next_key.as_ref(), expected_key);
        }
    }
}

/// Recomputes the checksum of a meta page, which is a 64-bit FNV-1a hash.
fn fix_meta_checksum(file: &mut [u8], page: usize) {
    let start = page * PAGE_BYTES + PAGE_HEADER_BYTES;
    let Some(meta) = file.get_mut(start..start + META_BYTES) else { return };
    let (fields, checksum) = meta.split_at_mut(META_CHECKSUM_OFFSET);

    let mut hash = FNV_OFFSET_BASIS;
    for byte in fields.iter() {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
    checksum.copy_from_slice(&hash.to_le_bytes());
}
