//! RSA-PSS signatures with a salt of any length.
//!
//! etcd accepts JWTs with such signatures, and OpenSSL makes them by default. `aws-lc-rs` verifies
//! only those whose salt is as long as the hash, so the `rsa` crate is used instead.

use rsa::PublicKey;
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::pkcs8::DecodePublicKey as _;
use rsa::pss::Pss;
use rsa::sha2::digest::{Digest, FixedOutputReset};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rustls::SignatureScheme;

/// A public RSA key of 1,024 to 8,192 bits.
#[derive(Clone, Debug)]
pub struct RsaPssKey(PublicKey);

impl RsaPssKey {
    /// Parses a key in PKCS#1 or as `SubjectPublicKeyInfo`.
    pub fn parse(der: &[u8]) -> Option<RsaPssKey> {
        let key = PublicKey::from_pkcs1_der(der).ok();
        key.or_else(|| PublicKey::from_public_key_der(der).ok()).map(RsaPssKey)
    }

    /// Always false if `scheme` is not one with PSS.
    pub fn is_valid_signature(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        match scheme {
            SignatureScheme::RSA_PSS_SHA256 => self.verify::<Sha256>(message, signature),
            SignatureScheme::RSA_PSS_SHA384 => self.verify::<Sha384>(message, signature),
            SignatureScheme::RSA_PSS_SHA512 => self.verify::<Sha512>(message, signature),
            _ => false,
        }
    }

    fn verify<D: Digest + FixedOutputReset>(&self, message: &[u8], signature: &[u8]) -> bool {
        let any_salt = Pss::<D> { salt_len: None, ..Pss::new() };
        self.0.verify(any_salt, &D::digest(message), signature).is_ok()
    }
}
