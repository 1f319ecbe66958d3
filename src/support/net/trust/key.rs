//! The public key in a certificate.

use aws_lc_rs::signature::{self as aws_lc, ParsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::alg_id;

use crate::trust::der::{self, Algorithm, Reader};
use crate::trust::error::ParseError;

// The OIDs of the key algorithms that Go knows.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const DSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: &[u8] = &[0x2b, 101, 112];

// The OIDs of its curves.
const P224: &[u8] = &[0x2b, 0x81, 4, 0, 33];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[0x2b, 0x81, 4, 0, 34];
const P521: &[u8] = &[0x2b, 0x81, 4, 0, 35];

/// Go parses a key with a larger exponent, but verifies no signature with it.
const RSA_EXPONENT_MAX: i64 = i32::MAX as i64;
const ED25519_KEY_BYTES: usize = 32;
/// The first byte of a point that has both of its coordinates.
const UNCOMPRESSED_POINT: u8 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The whole `SubjectPublicKeyInfo`.
    pub(crate) info: Vec<u8>,
    pub(crate) kind: KeyKind,
    /// The key itself, in the format of its algorithm.
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Rsa {
        bits: usize,
    },
    P256,
    P384,
    P521,
    Ed25519,
    /// No signature is valid for such a key.
    Unsupported,
}

impl KeyKind {
    /// The identifier by which `rustls` knows this kind.
    pub(crate) fn algorithm_id(self) -> Option<rustls::pki_types::AlgorithmIdentifier> {
        match self {
            KeyKind::Rsa { .. } => Some(alg_id::RSA_ENCRYPTION),
            KeyKind::P256 => Some(alg_id::ECDSA_P256),
            KeyKind::P384 => Some(alg_id::ECDSA_P384),
            KeyKind::P521 => Some(alg_id::ECDSA_P521),
            KeyKind::Ed25519 => Some(alg_id::ED25519),
            KeyKind::Unsupported => None,
        }
    }
}

impl Key {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(crate) fn read(fields: &mut Reader<'_>) -> Result<Key, ParseError> {
        let info = fields.element(der::SEQUENCE).ok_or(ParseError::KeyInfo)?;
        let mut parts = Reader::new(info.contents);
        let algorithm =
            parts.contents(der::SEQUENCE).and_then(Algorithm::parse).ok_or(ParseError::KeyInfo)?;
        let bytes = parts.bit_string().ok_or(ParseError::KeyInfo)?.right_aligned();

        let kind = match algorithm.oid {
            RSA if algorithm.parameters != der::NULL => return Err(ParseError::RsaParameters),
            RSA => rsa_kind(&bytes).ok_or_else(|| ParseError::public_key("RSA key"))?,
            ECDSA => ecdsa_kind(algorithm.parameters, &bytes)?,
            ED25519 if algorithm.parameters.is_empty() && bytes.len() == ED25519_KEY_BYTES => {
                KeyKind::Ed25519
            }
            ED25519 => return Err(ParseError::public_key("Ed25519 key")),
            DSA => dsa_kind(algorithm.parameters, &bytes)
                .ok_or_else(|| ParseError::public_key("DSA key"))?,
            _ => KeyKind::Unsupported,
        };

        Ok(Key { info: info.encoded.to_vec(), kind, bytes })
    }

    /// Whether the `SubjectPublicKeyInfo` `info` is a key for the same algorithm and curve.
    pub(crate) fn has_same_algorithm(&self, info: &[u8]) -> bool {
        Key::read(&mut Reader::new(info))
            .is_ok_and(|other| other.kind.algorithm_id() == self.kind.algorithm_id())
    }
}

fn rsa_kind(key: &[u8]) -> Option<KeyKind> {
    let mut fields = Reader::new(key).nested(der::SEQUENCE)?;
    let modulus = fields.positive_integer()?;
    let exponent = fields.integer(der::INTEGER)?;

    let bits = modulus.len() * 8 - modulus[0].leading_zeros() as usize;
    match exponent {
        ..=0 => None,
        1..=RSA_EXPONENT_MAX => Some(KeyKind::Rsa { bits }),
        _ => Some(KeyKind::Unsupported),
    }
}

fn ecdsa_kind(parameters: &[u8], point: &[u8]) -> Result<KeyKind, ParseError> {
    let (kind, algorithm): (KeyKind, &'static dyn VerificationAlgorithm) =
        match Reader::new(parameters).oid() {
            Some(P256) => (KeyKind::P256, &aws_lc::ECDSA_P256_SHA256_ASN1),
            Some(P384) => (KeyKind::P384, &aws_lc::ECDSA_P384_SHA384_ASN1),
            Some(P521) => (KeyKind::P521, &aws_lc::ECDSA_P521_SHA512_ASN1),
            Some(P224) => return Ok(KeyKind::Unsupported),
            _ => return Err(ParseError::public_key("elliptic curve")),
        };

    // `aws-lc-rs` checks that the point is on the curve, but accepts more encodings than Go.
    let is_valid = point.first() == Some(&UNCOMPRESSED_POINT)
        && ParsedPublicKey::new(algorithm, point).is_ok();
    if is_valid { Ok(kind) } else { Err(ParseError::public_key("point")) }
}

/// Go parses DSA keys, although it verifies no signature with them.
fn dsa_kind(parameters: &[u8], key: &[u8]) -> Option<KeyKind> {
    Reader::new(key).positive_integer()?;

    let mut numbers = Reader::new(parameters).nested(der::SEQUENCE)?;
    for _ in ["p", "q", "g"] {
        numbers.positive_integer()?;
    }

    Some(KeyKind::Unsupported)
}
