//! Checks signatures of certificates and of handshakes.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use crate::trust::der::{self, Algorithm, Reader};
use crate::trust::key::{Key, KeyKind};
use crate::trust::{provider, small_rsa};

/// Smallest RSA key in bits for `aws-lc-rs`. Smaller ones are left to [`small_rsa`].
const AWS_LC_RSA_BITS_MIN: usize = 2_048;
pub(crate) const RSA_BITS_MAX: usize = 8_192;

/// The OID 1.2.840.113549.1.1, below which are the algorithms with RSA.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
/// The OID 1.2.840.10045.4, below which are the algorithms with ECDSA.
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4];
/// The OID 2.16.840.1.101.3.4.2, below which are the SHA-2 hashes.
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 101, 3, 4, 2];
/// The OID 1.3.101.112.
const ED25519: &[u8] = &[0x2b, 101, 112];

/// Why the signature of a certificate is rejected. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignatureError {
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

impl Key {
    pub(crate) fn is_small_rsa(&self) -> bool {
        matches!(self.kind, KeyKind::Rsa { bits } if bits < AWS_LC_RSA_BITS_MIN)
    }

    fn suits(&self, algorithm: &dyn SignatureVerificationAlgorithm) -> bool {
        self.kind.algorithm_id() == Some(algorithm.public_key_alg_id())
    }

    /// Verifies a certificate's signature. `algorithm_id` is the signature algorithm named in the
    /// certificate.
    pub(crate) fn verify_signature(
        &self,
        algorithm_id: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), SignatureError> {
        let (algorithm_id, scheme) = identify(algorithm_id)?;

        let is_valid = if self.is_small_rsa() {
            small_rsa::is_valid_signature(&self.bytes, scheme, message, signature)
        } else {
            let algorithms = provider().signature_verification_algorithms.all;
            let algorithm = algorithms
                .iter()
                .find(|known| known.signature_alg_id() == algorithm_id && self.suits(**known))
                .ok_or(SignatureError::UnknownAlgorithm)?;
            algorithm.verify_signature(&self.bytes, message, signature).is_ok()
        };

        match self.kind {
            _ if is_valid => Ok(()),
            KeyKind::Rsa { .. } => Err(SignatureError::InvalidRsa),
            _ => Err(SignatureError::Invalid),
        }
    }

    /// Checks the signature of a handshake.
    ///
    /// # Errors
    /// The signature was made with another key, or with an algorithm that this version of TLS does
    /// not have.
    pub(crate) fn verify_handshake_signature(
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
            small_rsa::is_valid_signature(&self.bytes, signed.scheme, message, signed.signature())
        } else {
            handshake_algorithms(signed.scheme, is_tls13).iter().any(|algorithm| {
                self.suits(*algorithm)
                    && algorithm.verify_signature(&self.bytes, message, signed.signature()).is_ok()
            })
        };

        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }
}

fn handshake_algorithms(
    scheme: SignatureScheme,
    is_tls13: bool,
) -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    let schemes = provider().signature_verification_algorithms.mapping;

    match schemes.iter().find(|(known, _)| *known == scheme) {
        // TLS 1.3 allows only one curve for each hash. That one is the first.
        Some((_, algorithms)) if is_tls13 => &algorithms[..algorithms.len().min(1)],
        Some((_, algorithms)) => algorithms,
        None => &[],
    }
}

/// A signature algorithm, by the two names that `rustls` has for it.
type KnownAlgorithm = (AlgorithmIdentifier, SignatureScheme);

/// Identifies the signature algorithm of a certificate. CAs encode the same algorithm in several
/// ways, so comparing the bytes is not enough.
fn identify(algorithm_id: &[u8]) -> Result<KnownAlgorithm, SignatureError> {
    use SignatureScheme as Scheme;

    let algorithm = Algorithm::parse(algorithm_id).ok_or(SignatureError::UnknownAlgorithm)?;

    if let Some(suffix) = algorithm.oid.strip_prefix(PKCS1) {
        return match suffix {
            [4] => Err(SignatureError::InsecureAlgorithm("MD5-RSA")),
            [5] => Err(SignatureError::InsecureAlgorithm("SHA1-RSA")),
            [10] => identify_pss(algorithm.parameters).ok_or(SignatureError::UnknownAlgorithm),
            [11] => Ok((alg_id::RSA_PKCS1_SHA256, Scheme::RSA_PKCS1_SHA256)),
            [12] => Ok((alg_id::RSA_PKCS1_SHA384, Scheme::RSA_PKCS1_SHA384)),
            [13] => Ok((alg_id::RSA_PKCS1_SHA512, Scheme::RSA_PKCS1_SHA512)),
            _ => Err(SignatureError::UnknownAlgorithm),
        };
    }

    if let Some(suffix) = algorithm.oid.strip_prefix(ECDSA) {
        return match suffix {
            [1] => Err(SignatureError::InsecureAlgorithm("ECDSA-SHA1")),
            [3, 2] => Ok((alg_id::ECDSA_SHA256, Scheme::ECDSA_NISTP256_SHA256)),
            [3, 3] => Ok((alg_id::ECDSA_SHA384, Scheme::ECDSA_NISTP384_SHA384)),
            [3, 4] => Ok((alg_id::ECDSA_SHA512, Scheme::ECDSA_NISTP521_SHA512)),
            _ => Err(SignatureError::UnknownAlgorithm),
        };
    }

    if algorithm.oid == ED25519 && algorithm.parameters.is_empty() {
        return Ok((alg_id::ED25519, Scheme::ED25519));
    }

    Err(SignatureError::UnknownAlgorithm)
}

/// Go accepts RSA-PSS only with the same hash for the message and the mask, and with a salt of that
/// hash's length.
fn identify_pss(parameters: &[u8]) -> Option<KnownAlgorithm> {
    const MGF1: &[u8] = &[8];

    let mut fields = Reader::new(parameters).nested(der::SEQUENCE)?;
    let hash = read_hash(fields.nested(der::constructed(0))?)?;
    let mask = Algorithm::parse(fields.nested(der::constructed(1))?.contents(der::SEQUENCE)?)?;
    let salt_len = fields.nested(der::constructed(2))?.integer(der::INTEGER)?;

    let mask_hash = read_hash(Reader::new(mask.parameters))?;
    if mask.oid.strip_prefix(PKCS1)? != MGF1 || mask_hash != hash {
        return None;
    }

    // The trailer field has only one valid value.
    let mut trailer = fields.optional(der::constructed(3))?;
    if !trailer.is_empty() && trailer.integer(der::INTEGER)? != 1 {
        return None;
    }

    match (hash.strip_prefix(SHA2)?, salt_len) {
        ([1], 32) => Some((alg_id::RSA_PSS_SHA256, SignatureScheme::RSA_PSS_SHA256)),
        ([2], 48) => Some((alg_id::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA384)),
        ([3], 64) => Some((alg_id::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA512)),
        _ => None,
    }
}

/// Returns the OID of a hash algorithm, whose parameters may be absent or `NULL`.
fn read_hash(mut field: Reader<'_>) -> Option<&[u8]> {
    let algorithm = Algorithm::parse(field.contents(der::SEQUENCE)?)?;
    matches!(algorithm.parameters, [] | der::NULL).then_some(algorithm.oid)
}
