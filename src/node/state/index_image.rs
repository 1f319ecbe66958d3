//! The format of index images: copies of the key index, which make a restart independent of the
//! number of revisions.
//!
//! ```text
//!   u8 version | entries of the key index | per leased key: u32 length, key, i64 lease |
//!   u64 bytes of the entries | i64 reach
//! ```
//!
//! The leased keys are newer than the index: each chunk has them as of when it was written. Changes
//! in between are records after the image's revision, which startup replays if the log still has
//! them. So the image records its reach: the revision at which its last chunk was written. A log
//! that lost its unsynced tail before that revision cannot use the image.
//!
//! An image stays usable after compactions. The revisions that the log has dropped are left out
//! when the image is loaded, which gives the same index as a scan of the log.

use std::ops::Bound;

use bytes::{BufMut, Bytes};
use norn_mvcc::{KeyIndex, Revision};

use crate::state::lessor::Lessor;

/// Version of this format. An image of another version is ignored, which only slows down startup.
pub(crate) const VERSION: u8 = 2;

/// Appends the leased keys that follow `after` to `out`, until it has `step_bytes`. Returns the key
/// after which to continue, or `None` if all keys are written.
pub(crate) fn encode_leases(
    lessor: &Lessor,
    after: Option<Bytes>,
    step_bytes: usize,
    out: &mut Vec<u8>,
) -> Option<Bytes> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    for (key, lease) in lessor.attached(from) {
        out.put_u32_le(key.len() as u32);
        out.put_slice(key);
        out.put_i64_le(lease);
        if out.len() >= step_bytes {
            return Some(key.clone());
        }
    }
    None
}

/// Decodes an image: returns the index and attaches the leased keys. `last` is the main revision at
/// which the log ends. The error says why the image is unusable.
pub(crate) fn decode(
    image: &[u8],
    last: i64,
    lessor: &mut Lessor,
) -> Result<KeyIndex, &'static str> {
    decode_with(image, last, lessor, KeyIndex::decode)
}

/// Like [`decode`], but keeps only the revisions for which `is_live` holds.
pub(crate) fn decode_outdated(
    image: &[u8],
    last: i64,
    lessor: &mut Lessor,
    is_live: &mut dyn FnMut(Revision) -> bool,
) -> Result<KeyIndex, &'static str> {
    let index = decode_with(image, last, lessor, |keys| KeyIndex::decode_retaining(keys, is_live))?;

    // Detach the keys that are deleted. Their tombstones may be gone, and no replay would do it.
    let attached = lessor.attached(Bound::Unbounded).map(|(key, _)| key);
    let deleted: Vec<Bytes> = attached.filter(|key| index.live(key).is_none()).cloned().collect();
    for key in deleted {
        lessor.detach(&key);
    }

    Ok(index)
}

/// Splits an image into its sections, decodes the index with `decode_keys`, and attaches the leased
/// keys in `lessor`. The image must not reach past the revision `last`.
fn decode_with(
    image: &[u8],
    last: i64,
    lessor: &mut Lessor,
    decode_keys: impl FnOnce(&[u8]) -> Option<KeyIndex>,
) -> Result<KeyIndex, &'static str> {
    const DAMAGED: &str = "not an image";
    let (version, rest) = image.split_first().ok_or(DAMAGED)?;
    if *version != VERSION {
        return Err("unsupported format version");
    }

    let (rest, reach) = rest.split_last_chunk::<8>().ok_or(DAMAGED)?;
    if i64::from_le_bytes(*reach) > last {
        return Err("the index image is newer than the revision log");
    }

    let (rest, index_bytes) = rest.split_last_chunk::<8>().ok_or(DAMAGED)?;
    let index_bytes = usize::try_from(u64::from_le_bytes(*index_bytes)).map_err(|_| DAMAGED)?;
    let (index, mut leases) = rest.split_at_checked(index_bytes).ok_or(DAMAGED)?;
    let index = decode_keys(index).ok_or(DAMAGED)?;

    while !leases.is_empty() {
        let (len, rest) = leases.split_first_chunk::<4>().ok_or(DAMAGED)?;
        let (key, rest) =
            rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(DAMAGED)?;
        let (lease, rest) = rest.split_first_chunk::<8>().ok_or(DAMAGED)?;
        lessor.attach(&Bytes::copy_from_slice(key), i64::from_le_bytes(*lease));
        leases = rest;
    }

    Ok(index)
}

/// The key index in an index image. `None` if this version cannot read the bytes as an image.
pub fn decode_index_image(image: &[u8]) -> Option<KeyIndex> {
    // There is no log whose end could limit the image, and the lessor is thrown away.
    decode(image, i64::MAX, &mut Lessor::new(1)).ok()
}

#[cfg(test)]
mod tests {
    use norn_mvcc::IndexEncoder;

    use super::*;

    /// The revision when the image was finished.
    const REACH: i64 = 60;

    fn lessor() -> Lessor {
        let mut lessor = Lessor::new(1);
        lessor.restore(7, 60, 0);
        lessor
    }

    fn image(index: &KeyIndex, lessor: &Lessor, step_bytes: usize) -> Vec<u8> {
        let mut out = vec![VERSION];
        let mut encoder = IndexEncoder::new(REACH);
        while encoder.step(index, out.len() + step_bytes, &mut out) {}
        let index_bytes = out.len() as u64 - 1;

        let mut after = None;
        loop {
            let mut chunk = Vec::new();
            after = encode_leases(lessor, after, step_bytes, &mut chunk);
            out.append(&mut chunk);
            if after.is_none() {
                out.put_u64_le(index_bytes);
                out.put_i64_le(REACH);
                return out;
            }
        }
    }

    #[test]
    fn index_image_round_trips_at_any_step_size() {
        let mut index = KeyIndex::new();
        let mut attached = lessor();
        for i in 0..50u8 {
            let key = Bytes::from(vec![i]);
            index.put(&key, Revision::new(i64::from(i) + 2, 0));
            attached.attach(&key, if i % 3 == 0 { 7 } else { 0 });
        }

        for step_bytes in [1, 20, 100_000] {
            let mut found = lessor();
            let decoded = decode(&image(&index, &attached, step_bytes), REACH, &mut found).unwrap();
            assert_eq!(decoded.live_count(), 50);
            assert_eq!(found.keys_of(7).unwrap(), attached.keys_of(7).unwrap());
        }
    }

    #[test]
    fn truncated_or_newer_image_is_rejected() {
        let good = image(&KeyIndex::new(), &lessor(), 1);
        assert!(decode(&good, REACH, &mut lessor()).is_ok());

        let mut newer = good.clone();
        newer[0] = VERSION + 1;
        assert_eq!(decode(&newer, REACH, &mut lessor()).err(), Some("unsupported format version"));

        for len in 0..good.len() {
            assert!(decode(&good[..len], REACH, &mut lessor()).is_err(), "{len}");
        }
    }

    #[test]
    fn image_newer_than_the_log_is_rejected_without_attaching_keys() {
        let mut index = KeyIndex::new();
        let mut attached = lessor();
        let key = Bytes::from_static(b"k");
        index.put(&key, Revision::new(2, 0));
        attached.attach(&key, 7);
        let image = image(&index, &attached, 1);

        let mut found = lessor();
        let refused = decode(&image, REACH - 1, &mut found).err();
        assert_eq!(refused, Some("the index image is newer than the revision log"));
        assert_eq!(found.keys_of(7).unwrap().len(), 0);

        assert!(decode(&image, REACH, &mut found).is_ok());
    }
}
