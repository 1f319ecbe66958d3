//! etcd's database format (bbolt): files that Norn writes round-trip, and arbitrary bytes are
//! parsed or rejected in bounded memory and time.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_storage::bbolt::{BoltError, BoltReader, BoltWriter};

use crate::choices::FuzzInput;
use crate::memory;

pub(crate) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;
pub(crate) type Contents = BTreeMap<Vec<u8>, Pairs>;

const PAGE_BYTES: usize = 1024;

/// Parses the input as a database file, or writes a file, reads it back and corrupts it. The first
/// byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.one_in(4) {
        let _ = read(&Bytes::copy_from_slice(choices.rest()));
        return;
    }
    let edits = ByteEdits::generate(&mut choices);
    let contents = generate_contents(&mut choices);
    let mut file = write(&contents);
    let whole = Bytes::from(file.clone());
    assert_eq!(read(&whole).as_ref(), Ok(&contents), "not what was written");
    check_seeks(&whole, &contents);
    if edits.apply(&mut file) {
        let _ = read(&Bytes::from(file));
    }
}

/// Corruptions of a file: offsets and the bytes to write there. An offset wraps around at the end
/// of the file.
pub(crate) struct ByteEdits(Vec<(u16, u8)>);

impl ByteEdits {
    pub(crate) fn generate(choices: &mut FuzzInput<'_>) -> ByteEdits {
        ByteEdits((0..choices.below(6)).map(|_| (choices.u16(), choices.byte())).collect())
    }

    /// Applies the edits. False if there are none.
    pub(crate) fn apply(&self, file: &mut [u8]) -> bool {
        for (at, value) in &self.0 {
            let at = usize::from(*at) % file.len();
            file[at] = *value;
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
        let mut pairs = Pairs::new();
        for _ in 0..choices.below(30) {
            let mut key = choices.bytes(6).to_vec();
            key.push(b'k');
            let len = usize::from(choices.u16()) % 2500;
            let fill = choices.byte();
            // One value in eight is up to 2,499 bytes long, the others up to 99.
            let len = if choices.one_in(8) { len } else { len % 100 };
            pairs.insert(key, vec![fill; len]);
        }
        let name = [&b"key"[..], b"meta", b"lease", b"members"][choices.below(4)];
        contents.insert(name.to_vec(), pairs);
    }
    contents
}

pub(crate) fn write(contents: &Contents) -> Vec<u8> {
    let mut writer = BoltWriter::new(Vec::new(), PAGE_BYTES as u32, 7);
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
    let copied = &mut 0usize;
    memory::with_limit(file.len(), 48, 256 << 10, || {
        let reader = BoltReader::open(file.clone())?;
        let mut contents = Contents::new();
        for (name, bucket) in reader.buckets()? {
            let mut pairs = Pairs::new();
            let before = *copied;
            reader.scan(&bucket, &[], &mut |key, value| {
                *copied += key.len() + value.len();
                pairs.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            })?;
            let found = *copied - before;
            assert!(found <= file.len(), "{found} bytes in a file of {}", file.len());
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
            assert_eq!(
                reader.value(&bucket, key).expect("our own file").as_ref(),
                Some(&Bytes::from(value.clone()))
            );
            let mut after = key.clone();
            after.push(0);
            let mut next = None;
            let found = reader.scan(&bucket, &after, &mut |key, _| {
                next = Some(key.to_vec());
                ControlFlow::Break(())
            });
            found.expect("our own file");
            assert_eq!(next.as_ref(), pairs.range(after..).next().map(|(key, _)| key));
        }
    }
}

/// Recomputes the checksum of a meta page.
fn fix_meta_checksum(file: &mut [u8], page: usize) {
    let from = page * PAGE_BYTES + 16;
    let Some(meta) = file.get_mut(from..from + 64) else { return };
    let sum = meta[..56].iter().fold(0xcbf2_9ce4_8422_2325u64, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    meta[56..].copy_from_slice(&sum.to_le_bytes());
}
