//! Private keys in all formats that Go reads.

use std::sync::Arc;

use rustls::SignatureAlgorithm;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

use crate::trust::error::ContentError;
use crate::trust::pem::Block;
use crate::trust::small_rsa::SmallRsa;

/// Reads a key in PKCS#1, PKCS#8 or SEC1. The label does not matter, as in Go.
///
/// # Errors
/// The key is encrypted or of an unsupported type. The message is Go's, followed by the reason.
pub(crate) fn parse_private_key(block: &Block) -> Result<Arc<dyn SigningKey>, ContentError> {
    let bytes = block.bytes.as_slice();
    if block.is_encrypted || block.label == "ENCRYPTED PRIVATE KEY" {
        return Err(ContentError::EncryptedKey);
    }

    let wrapped = [
        PrivateKeyDer::Pkcs1(bytes.into()),
        PrivateKeyDer::Pkcs8(bytes.into()),
        PrivateKeyDer::Sec1(bytes.into()),
    ];
    let read = wrapped.iter().find_map(|key| any_supported_type(key).ok());
    // `rustls` accepts some key types that no etcd client supports.
    if let Some(key) = read.filter(|key| is_supported(key.algorithm())) {
        return Ok(key);
    }
    match SmallRsa::read(bytes) {
        Some(key) => Ok(Arc::new(key)),
        None => Err(ContentError::UnsupportedKey),
    }
}

fn is_supported(algorithm: SignatureAlgorithm) -> bool {
    use SignatureAlgorithm as Known;
    matches!(algorithm, Known::RSA | Known::ECDSA | Known::ED25519)
}
