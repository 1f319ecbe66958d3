//! The envelope of every object: version, name, compression, encryption and checksum.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | `NORNBKUP` |
//! | 1 | format version |
//! | 1 | cipher: 0 none, 1 AES-256-GCM-SIV |
//! | 2 | length of the name, little-endian |
//! | 4 | length of the payload, little-endian |
//! | | the name |
//! | 8 + 12 | with a cipher: key ID and nonce |
//! | | the payload as an LZ4 block; with a cipher: encrypted, with all of the above as associated data |
//! | 32 | SHA-256 of all of the above |

use aws_lc_rs::aead::{Aad, Nonce};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::{Buf as _, BufMut as _, Bytes};

use super::defect::Defect;
use super::key::{KEY_ID_BYTES, Key};
use super::name::Name;

const MAGIC: &[u8] = b"NORNBKUP";
const VERSION: u8 = 1;
const CIPHER_NONE: u8 = 0;
const CIPHER_AES_GCM_SIV: u8 = 1;
/// The length of a nonce.
pub const NONCE_BYTES: usize = 12;
/// Above a full segment that ends with the largest revision.
const PAYLOAD_BYTES_MAX: usize = 384 << 20;
/// No valid object is larger, even if its payload is incompressible.
pub const OBJECT_BYTES_MAX: usize = 512 << 20;
/// LZ4 cannot expand its input further, so a small object cannot claim much memory.
const EXPANSION_MAX: usize = 255;

/// The checksum of an object, by which other objects refer to it.
pub(crate) type Digest = [u8; 32];

/// Wraps a payload. `nonce` must be random, and is only used with a key.
///
/// # Panics
/// The payload is larger than any segment.
pub fn seal(name: Name, payload: &[u8], key: Option<&Key>, nonce: [u8; NONCE_BYTES]) -> Bytes {
    assert!(payload.len() <= PAYLOAD_BYTES_MAX, "{name} has {} bytes", payload.len());
    let name = name.to_string();
    let mut body = lz4_flex::block::compress(payload);

    let mut object = MAGIC.to_vec();
    object.put_u8(VERSION);
    object.put_u8(if key.is_some() { CIPHER_AES_GCM_SIV } else { CIPHER_NONE });
    object.put_u16_le(name.len() as u16);
    object.put_u32_le(payload.len() as u32);
    object.put_slice(name.as_bytes());

    if let Some(key) = key {
        object.put_slice(&key.id);
        object.put_slice(&nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = key.cipher.seal_in_place_append_tag(nonce, Aad::from(&object), &mut body);
        sealed.expect("the payload is within the cipher's limit");
    }

    object.reserve_exact(body.len() + size_of::<Digest>());
    object.put_slice(&body);
    object.put_slice(digest(&SHA256, &object).as_ref());
    object.into()
}

/// The checksum of a sealed object.
pub(crate) fn digest_of(object: &[u8]) -> Digest {
    *object.last_chunk().expect("a sealed object ends with its checksum")
}

/// Checks an object, and returns its payload.
///
/// # Errors
/// The object is not one that [`seal`] made with this name and key.
pub fn open(name: Name, object: &[u8], key: Option<&Key>) -> Result<Bytes, Defect> {
    const TRUNCATED: Defect = Defect::Corrupt("it is truncated");
    if !object.starts_with(&MAGIC[..MAGIC.len().min(object.len())]) {
        return Err(Defect::Corrupt("it does not begin like an object of nornbackup"));
    }

    // Every version ends with this checksum, so a damaged version is not mistaken for a newer one.
    let (content, checksum): (_, &Digest) = object.split_last_chunk().ok_or(TRUNCATED)?;
    if digest(&SHA256, content).as_ref() != checksum {
        return Err(Defect::Corrupt("its checksum does not match"));
    }

    let mut rest = content.get(MAGIC.len()..).ok_or(TRUNCATED)?;
    match rest.try_get_u8().map_err(|_| TRUNCATED)? {
        VERSION => {}
        version => return Err(Defect::Version(version)),
    }
    let cipher = rest.try_get_u8().map_err(|_| TRUNCATED)?;
    let name_bytes = rest.try_get_u16_le().map_err(|_| TRUNCATED)?;
    let payload_bytes = rest.try_get_u32_le().map_err(|_| TRUNCATED)? as usize;
    let (own_name, rest) = rest.split_at_checked(name_bytes.into()).ok_or(TRUNCATED)?;
    if own_name != name.to_string().as_bytes() {
        return Err(Defect::Renamed(own_name.to_vec()));
    }

    match (cipher, key) {
        (CIPHER_NONE, None) => decompress(rest, payload_bytes),
        (CIPHER_NONE, Some(_)) => Err(Defect::NotEncrypted),
        (CIPHER_AES_GCM_SIV, None) => Err(Defect::KeyRequired),
        (CIPHER_AES_GCM_SIV, Some(key)) => {
            let (id, rest) = rest.split_first_chunk::<KEY_ID_BYTES>().ok_or(TRUNCATED)?;
            let (nonce, body) = rest.split_first_chunk::<NONCE_BYTES>().ok_or(TRUNCATED)?;
            if *id != key.id {
                return Err(Defect::WrongKey);
            }

            let header = Aad::from(&content[..content.len() - body.len()]);
            let mut body = body.to_vec();
            let block =
                key.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), header, &mut body);
            decompress(
                block.map_err(|_| Defect::Corrupt("it fails authentication"))?,
                payload_bytes,
            )
        }
        _ => Err(Defect::Corrupt("its cipher is unknown")),
    }
}

fn decompress(block: &[u8], payload_bytes: usize) -> Result<Bytes, Defect> {
    const INVALID: Defect = Defect::Corrupt("it cannot be decompressed");
    if payload_bytes > PAYLOAD_BYTES_MAX.min(block.len().saturating_mul(EXPANSION_MAX)) {
        return Err(INVALID);
    }

    let mut payload = vec![0; payload_bytes];
    match lz4_flex::block::decompress_into(block, &mut payload) {
        Ok(len) if len == payload_bytes => Ok(payload.into()),
        _ => Err(INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: Name = Name::Segment(1, 1);

    fn key(digit: &str) -> Key {
        Key::parse(digit.repeat(64).as_bytes()).unwrap()
    }

    /// Changes an object and repairs its checksum.
    fn forge(object: &[u8], change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut content = object[..object.len() - 32].to_vec();
        change(&mut content);
        [&content, digest(&SHA256, &content).as_ref()].concat()
    }

    #[test]
    fn every_flipped_byte_and_truncation_is_corruption() {
        for key in [None, Some(&key("1"))] {
            let object = seal(NAME, b"payload", key, [7; NONCE_BYTES]);
            assert_eq!(open(NAME, &object, key).unwrap(), "payload");
            for at in 0..object.len() {
                let mut flipped = object.to_vec();
                flipped[at] ^= 1;
                for damaged in [&flipped[..], &object[..at]] {
                    assert!(matches!(open(NAME, damaged, key), Err(Defect::Corrupt(_))), "{at}");
                }
            }
        }
    }

    #[test]
    fn the_most_compressible_payload_is_within_the_expansion_limit() {
        let zeros = vec![0; 4 << 20];
        assert!(open(NAME, &seal(NAME, &zeros, None, [0; NONCE_BYTES]), None).unwrap() == zeros);
    }

    #[test]
    fn keys_names_and_versions_are_checked() {
        let right = key("1");
        let wrong = key("2");
        let other = Name::Segment(1, 2);
        let plain = seal(NAME, b"secret value", None, [0; NONCE_BYTES]);
        let encrypted = seal(NAME, b"secret value", Some(&right), [0; NONCE_BYTES]);
        assert!(!encrypted.windows(6).any(|bytes| bytes == b"secret"));
        assert_eq!(open(NAME, &encrypted, Some(&wrong)), Err(Defect::WrongKey));
        assert_eq!(open(NAME, &encrypted, None), Err(Defect::KeyRequired));
        assert_eq!(open(NAME, &plain, Some(&right)), Err(Defect::NotEncrypted));
        assert_eq!(open(other, &plain, None), Err(Defect::Renamed(NAME.to_string().into())));
        assert_eq!(open(NAME, &forge(&plain, |bytes| bytes[8] = 2), None), Err(Defect::Version(2)));
        let renamed = forge(&encrypted, |bytes| bytes[15 + NAME.to_string().len()] = b'2');
        assert_eq!(
            open(other, &renamed, Some(&right)),
            Err(Defect::Corrupt("it fails authentication"))
        );
    }
}
