//! The encryption key, and the file that holds it.

use aws_lc_rs::aead::{AES_256_GCM_SIV, LessSafeKey, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

const SECRET_BYTES: usize = 32;
pub(super) const KEY_ID_BYTES: usize = 8;

/// The key of an archive. AES-GCM-SIV tolerates random nonces for any number of objects.
pub struct Key {
    pub(super) cipher: LessSafeKey,
    /// A public fingerprint, which tells a wrong key from a forged object.
    pub(super) id: [u8; KEY_ID_BYTES],
}

/// The content of a key file is not a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected 32 random bytes, as 64 hex digits or in base64, in a UTF-8 file: `openssl rand -hex 32` makes them"
)]
pub struct InvalidKey;

impl Key {
    /// Parses a key file: hex or base64, in UTF-8, or in UTF-16 with a byte order mark. White space
    /// is ignored.
    ///
    /// # Errors
    /// The content is anything else. A passphrase is rejected, because it could be guessed.
    pub fn parse(file: &[u8]) -> Result<Key, InvalidKey> {
        // A stray last byte is not part of the key, and archives exist that such a file encrypted.
        let text = norn_go::text::decode_lossy(file);
        let text: String =
            text.trim_end_matches(char::REPLACEMENT_CHARACTER).split_whitespace().collect();

        let digits: Option<Vec<u32>> = text.chars().map(|c| c.to_digit(16)).collect();
        let secret = match digits.filter(|digits| digits.len() == 2 * SECRET_BYTES) {
            Some(digits) => digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect(),
            None => BASE64_STANDARD.decode(&text).map_err(|_| InvalidKey)?,
        };
        if secret.len() != SECRET_BYTES {
            return Err(InvalidKey);
        }

        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let cipher = hmac::sign(&secret, b"nornbackup 1 cipher");
        let cipher = UnboundKey::new(&AES_256_GCM_SIV, cipher.as_ref()).expect("a 256-bit key");
        let id = hmac::sign(&secret, b"nornbackup 1 id");
        let id = *id.as_ref().first_chunk().expect("a tag has 32 bytes");
        Ok(Key { cipher: LessSafeKey::new(cipher), id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_spellings_give_the_same_key() {
        let id = |file: &[u8]| Key::parse(file).map(|key| key.id);
        let hex = "ab".repeat(32);
        let utf16: Vec<u8> =
            format!("\u{feff}{hex}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let expected = id(hex.as_bytes()).unwrap();
        for file in [
            format!("\u{feff} {}\r\n\n", hex.to_uppercase()).into_bytes(),
            format!("{}\n{}\n", &hex[..60], &hex[60..]).into_bytes(),
            BASE64_STANDARD.encode([0xab; 32]).into_bytes(),
            [&utf16[..], b"\x1a"].concat(),
            utf16,
        ] {
            assert_eq!(id(&file), Ok(expected), "{file:?}");
        }
        assert_ne!(id("ac".repeat(32).as_bytes()).unwrap(), expected);
        for file in ["", "correct horse battery staple", &hex[..32], &hex[1..], &hex.repeat(2)] {
            assert_eq!(id(file.as_bytes()), Err(InvalidKey), "{file}");
        }
    }
}
