//! RSA keys of 1,024 to 2,047 bits. Old CAs use them, and Go accepts them. `aws-lc-rs` cannot sign
//! with them and verifies only some of their signatures, so the `rsa` crate is used instead.

use std::sync::Arc;

use rsa::pkcs1::{DecodeRsaPrivateKey as _, DecodeRsaPublicKey as _};
use rsa::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _, EncodePublicKey as _};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{PrivateKey, PublicKey};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// Signature schemes in order of preference. PSS with SHA-512 is omitted because it does not fit a
/// 1,024-bit key.
const SCHEMES: [SignatureScheme; 5] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// Smallest key size in bits that `aws-lc-rs` handles.
const LARGE_BITS: usize = 2_048;

#[derive(Clone, Debug)]
pub struct SmallRsa {
    key: Arc<PrivateKey>,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl SmallRsa {
    /// Reads a key in PKCS#1 or PKCS#8.
    pub fn read(der: &[u8]) -> Option<SmallRsa> {
        let key = PrivateKey::from_pkcs1_der(der).ok();
        let key = key.or_else(|| PrivateKey::from_pkcs8_der(der).ok())?;
        let is_safe = key.n().bit_width_vartime() as usize >= PublicKey::MIN_SIZE;
        let public = key.to_public_key().to_public_key_der().ok()?.into_vec();
        is_safe.then(|| SmallRsa { key: key.into(), public: public.into() })
    }

    /// The public key as its `SubjectPublicKeyInfo`.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// Signs a message. `None` if the key is too small for the scheme.
    pub fn sign(&self, scheme: SignatureScheme, message: &[u8]) -> Option<Vec<u8>> {
        SmallRsaSigner { key: Arc::clone(&self.key), scheme }.sign(message).ok()
    }
}

impl SigningKey for SmallRsa {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = SCHEMES.into_iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(SmallRsaSigner { key: Arc::clone(&self.key), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct SmallRsaSigner {
    key: Arc<PrivateKey>,
    scheme: SignatureScheme,
}

impl Signer for SmallRsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => self.key.pss_sign::<Sha256>(message),
            SignatureScheme::RSA_PSS_SHA384 => self.key.pss_sign::<Sha384>(message),
            SignatureScheme::RSA_PKCS1_SHA256 => self.key.pkcs1v15_sign::<Sha256>(message),
            SignatureScheme::RSA_PKCS1_SHA384 => self.key.pkcs1v15_sign::<Sha384>(message),
            _ => self.key.pkcs1v15_sign::<Sha512>(message),
        };
        signed.map_err(|error| Error::General(format!("signing with an RSA key: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// The public part of a small RSA key.
#[derive(Clone, Debug)]
pub struct SmallRsaPublic(PublicKey);

impl SmallRsaPublic {
    /// Parses a key in PKCS#1 or as `SubjectPublicKeyInfo`. `None` if it is not an RSA key, or is
    /// large enough for `aws-lc-rs`.
    pub fn read(der: &[u8]) -> Option<SmallRsaPublic> {
        let key = PublicKey::from_pkcs1_der(der).ok();
        let key = key.or_else(|| PublicKey::from_public_key_der(der).ok())?;
        let bits = key.n().bit_width_vartime() as usize;
        (PublicKey::MIN_SIZE..LARGE_BITS).contains(&bits).then_some(SmallRsaPublic(key))
    }

    pub fn is_valid_signature(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        verify_with_scheme(&self.0, scheme, message, signature)
    }
}

/// Whether the signature is valid for this PKCS#1 public key.
pub(crate) fn is_valid_signature(
    key: &[u8],
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> bool {
    PublicKey::from_pkcs1_der(key)
        .is_ok_and(|key| verify_with_scheme(&key, scheme, message, signature))
}

fn verify_with_scheme(
    key: &PublicKey,
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> bool {
    match scheme {
        SignatureScheme::RSA_PSS_SHA256 => key.pss_verify::<Sha256>(message, signature),
        SignatureScheme::RSA_PSS_SHA384 => key.pss_verify::<Sha384>(message, signature),
        SignatureScheme::RSA_PSS_SHA512 => key.pss_verify::<Sha512>(message, signature),
        SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_verify::<Sha256>(message, signature),
        SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_verify::<Sha384>(message, signature),
        SignatureScheme::RSA_PKCS1_SHA512 => key.pkcs1v15_verify::<Sha512>(message, signature),
        _ => return false,
    }
    .is_ok()
}
