//! Checks signatures of certificates and of handshakes.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::alg_id;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::der_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::error::ParseError;
use crate::{provider, small_rsa};

/// Smallest RSA key in bits for `aws-lc-rs`. Smaller ones are left to [`small_rsa`].
const AWS_LC_RSA_BITS_MIN: usize = 2_048;
pub const RSA_BITS_MAX: usize = 8_192;

/// Why the signature of a certificate is rejected. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    #[error("x509: invalid signature: parent certificate cannot sign this kind of certificate")]
    NotAnAuthority,
    #[error("x509: cannot verify signature: insecure algorithm {0}")]
    InsecureAlgorithm(&'static str),
    #[error("x509: cannot verify signature: algorithm unimplemented")]
    UnknownAlgorithm,
    #[error("crypto/rsa: verification error")]
    InvalidRsa,
    #[error("x509: signature verification failure")]
    Invalid,
}

/// A public key from a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The whole `SubjectPublicKeyInfo`.
    info: Vec<u8>,
    /// The key algorithm: the content of an `AlgorithmIdentifier`.
    algorithm: Vec<u8>,
    bits: Vec<u8>,
    pub rsa_bits: Option<usize>,
}

impl Key {
    /// # Errors
    /// The key is malformed. The message is Go's.
    pub fn read(info: &SubjectPublicKeyInfo<'_>) -> Result<Key, ParseError> {
        let algorithm = spki_algorithm(info.raw).ok_or(ParseError::KeyInfo)?;
        let rsa_bits = match info.parsed() {
            Ok(PublicKey::RSA(_)) if algorithm != alg_id::RSA_ENCRYPTION.as_ref() => {
                return Err(ParseError::RsaParameters);
            }
            Ok(PublicKey::RSA(key)) => {
                let modulus = key.modulus.iter().skip_while(|byte| **byte == 0);
                let first = modulus.clone().next().map_or(0, |byte| byte.leading_zeros() as usize);
                Some(modulus.count() * 8 - first)
            }
            Ok(_) => None,
            Err(error) => return Err(ParseError::PublicKey(Arc::new(error))),
        };
        let bits = info.subject_public_key.data.to_vec();
        Ok(Key { info: info.raw.to_vec(), algorithm: algorithm.to_vec(), bits, rsa_bits })
    }

    /// Whether `info` is this key.
    pub fn matches(&self, info: &[u8]) -> bool {
        self.info == info
    }

    /// Whether `info` is a key for the same algorithm.
    pub fn has_same_algorithm(&self, info: &[u8]) -> bool {
        spki_algorithm(info) == Some(&self.algorithm)
    }

    fn is_small_rsa(&self) -> bool {
        self.rsa_bits.is_some_and(|bits| bits < AWS_LC_RSA_BITS_MIN)
    }

    /// Verifies a certificate's signature. `algorithm_id` is the signature algorithm named in the
    /// certificate.
    ///
    /// # Errors
    /// The signature is invalid, or its algorithm is insecure or unknown. The message is Go's.
    pub fn verify_signature(
        &self,
        algorithm_id: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), SignatureError> {
        let wrong = || match self.rsa_bits {
            Some(_) => SignatureError::InvalidRsa,
            None => SignatureError::Invalid,
        };
        if let Some((_, name)) = INSECURE.iter().find(|(oid, _)| algorithm_id.starts_with(oid)) {
            return Err(SignatureError::InsecureAlgorithm(name));
        }
        if self.is_small_rsa()
            && let Some((_, scheme)) = RSA.iter().find(|(id, _)| id.as_ref() == algorithm_id)
        {
            return match small_rsa::is_valid_signature(&self.bits, *scheme, message, signature) {
                true => Ok(()),
                false => Err(wrong()),
            };
        }
        let algorithms = provider().signature_verification_algorithms.all;
        let mut known =
            algorithms.iter().filter(|known| *known.signature_alg_id() == *algorithm_id);
        match known.find(|known| *known.public_key_alg_id() == *self.algorithm) {
            Some(known) => {
                known.verify_signature(&self.bits, message, signature).map_err(|_| wrong())
            }
            None => Err(SignatureError::UnknownAlgorithm),
        }
    }

    /// Checks the signature of a handshake.
    ///
    /// # Errors
    /// The signature was made with another key, or with an algorithm that this version of TLS does
    /// not have.
    pub fn verify_handshake_signature(
        &self,
        is_tls13: bool,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let is_pkcs1 = matches!(
            signed.scheme,
            SignatureScheme::RSA_PKCS1_SHA256
                | SignatureScheme::RSA_PKCS1_SHA384
                | SignatureScheme::RSA_PKCS1_SHA512
        );
        if is_tls13 && is_pkcs1 {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        }
        let is_valid = if self.is_small_rsa() {
            small_rsa::is_valid_signature(&self.bits, signed.scheme, message, signed.signature())
        } else {
            let schemes = provider().signature_verification_algorithms.mapping;
            let known = schemes.iter().find(|(scheme, _)| *scheme == signed.scheme);
            let known = known.map_or(&[][..], |(_, algorithms)| algorithms);
            // TLS 1.3 allows only one curve for each hash. That one is the first.
            let known = if is_tls13 { &known[..known.len().min(1)] } else { known };
            known.iter().any(|known| {
                *known.public_key_alg_id() == *self.algorithm
                    && known.verify_signature(&self.bits, message, signed.signature()).is_ok()
            })
        };
        match is_valid {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

/// Extracts the algorithm identifier from a `SubjectPublicKeyInfo`.
fn spki_algorithm(info: &[u8]) -> Option<&[u8]> {
    let (_, info) = Any::from_der(info).ok()?;
    let (_, algorithm) = Any::from_der(info.data).ok()?;
    Some(algorithm.data)
}

const RSA: [(rustls::pki_types::AlgorithmIdentifier, SignatureScheme); 6] = [
    (alg_id::RSA_PKCS1_SHA256, SignatureScheme::RSA_PKCS1_SHA256),
    (alg_id::RSA_PKCS1_SHA384, SignatureScheme::RSA_PKCS1_SHA384),
    (alg_id::RSA_PKCS1_SHA512, SignatureScheme::RSA_PKCS1_SHA512),
    (alg_id::RSA_PSS_SHA256, SignatureScheme::RSA_PSS_SHA256),
    (alg_id::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA384),
    (alg_id::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA512),
];

/// Identifiers of insecure algorithms: 1.2.840.113549.1.1.4 and .5, and 1.2.840.10045.4.1.
const INSECURE: [(&[u8], &str); 3] = [
    (&[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 4], "MD5-RSA"),
    (&[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5], "SHA1-RSA"),
    (&[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1], "ECDSA-SHA1"),
];
