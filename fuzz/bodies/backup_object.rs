//! The parsers of a continuous backup: names, key files, envelopes, segments, packs and
//! manifests. The first byte selects one.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use norn_archive::format::{self, Key, Manifest, NONCE_BYTES, Name, Pack, Segment};
use norn_mvcc::KeyValue;

use crate::memory::with_limit;

const NAME: Name = Name::Segment(1, 4);
const OTHER_NAME: Name = Name::Segment(1, 5);
/// Length of the SHA-256 checksum at the end of an object.
const CHECKSUM_BYTES: usize = 32;
/// Length of a 256-bit key in base64, its shortest form.
const KEY_FILE_BYTES_MIN: usize = 44;

/// LZ4 expands its input at most 255 times, and decryption copies it once.
const ENVELOPE_MEMORY_FACTOR: usize = 257;
/// An empty mark takes two bytes in a segment, and 24 in a vector that doubles.
const PAYLOAD_MEMORY_FACTOR: usize = 40;
const FIXED_MEMORY_BYTES: usize = 4096;

pub fn body(bytes: &[u8]) {
    let Some((mode, input)) = bytes.split_first() else { return };
    let is_encrypted = mode & 4 != 0;
    let key = is_encrypted.then(|| Key::parse(&[b'7'; 64]).expect("a key"));

    match mode % 4 {
        0 => check_name_and_key(input),
        1 => check_envelope(input, key.as_ref()),
        2 => check_payload(input),
        _ => check_round_trip(input, key.as_ref()),
    }
}

/// Parses the input as the name of an object and as a key file.
fn check_name_and_key(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert!(Name::parse(&text).is_none_or(|name| name.to_string() == text));

    assert!(Key::parse(input).is_err() || input.len() >= KEY_FILE_BYTES_MIN, "a key has 256 bits");
}

/// Opens the input as an envelope. It gets a valid checksum, which the fuzzer could not guess.
fn check_envelope(input: &[u8], key: Option<&Key>) {
    let object = [input, digest(&SHA256, input).as_ref()].concat();

    let open = || format::open(NAME, &object, key);
    match with_limit(object.len(), ENVELOPE_MEMORY_FACTOR, FIXED_MEMORY_BYTES, open) {
        Ok(payload) => {
            assert!(format::open(OTHER_NAME, &object, key).is_err());
            check_payload(&payload);
        }
        Err(defect) => assert!(!defect.to_string().contains(char::is_control), "{defect:?}"),
    }
}

/// Parses the input as a manifest, a segment and a pack.
fn check_payload(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);

    let parse = || (Manifest::parse(input.clone()), Segment::parse(input.clone()));
    let (_, segment) = with_limit(input.len(), PAYLOAD_MEMORY_FACTOR, FIXED_MEMORY_BYTES, parse);

    let parse = || Pack::parse(input.clone());
    if let Ok(pack) = with_limit(input.len(), PAYLOAD_MEMORY_FACTOR, FIXED_MEMORY_BYTES, parse) {
        assert_eq!(pack.encode(), input);
    }

    if let Ok(segment) = segment {
        check_changes(&segment);
    }
}

/// Checks that the changes of a segment have consecutive revisions and valid records.
fn check_changes(segment: &Segment) {
    let mut previous = None;
    for (revision, is_tombstone, record) in segment.changes() {
        let is_next = match previous.replace((revision.main, revision.sub)) {
            Some(previous) if revision.sub > 0 => previous == (revision.main, revision.sub - 1),
            Some((main, _)) => main + 1 == revision.main,
            None => revision.sub == 0 && revision.main > 1,
        };
        assert!(is_next, "{revision} leaves a hole");

        let kv = KeyValue::decode(&record).expect("a segment has only valid records");
        assert!(is_tombstone || kv.mod_revision == revision.main);
    }
}

/// Seals a payload, opens it, and flips a bit. The first two bytes of the input select the bit, and
/// the rest is the payload.
fn check_round_trip(input: &[u8], key: Option<&Key>) {
    let [position, bit, payload @ ..] = input else { return };
    let mut object = format::seal(NAME, payload, key, [*bit; NONCE_BYTES]).to_vec();
    assert_eq!(format::open(NAME, &object, key).as_deref(), Ok(payload));

    let content_bytes = object.len() - CHECKSUM_BYTES;
    let offset = usize::from(*position) * content_bytes / 256;
    object[offset] ^= 1 << (bit % 8);
    assert!(format::open(NAME, &object, key).is_err());

    // An encrypted object is authenticated, so it is rejected even with a matching checksum.
    let checksum = digest(&SHA256, &object[..content_bytes]);
    object[content_bytes..].copy_from_slice(checksum.as_ref());
    assert!(format::open(NAME, &object, key).is_err() || key.is_none());
}
