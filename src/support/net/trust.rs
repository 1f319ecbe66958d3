//! X.509 certificates and keys: parsing, chain verification and error messages.
//!
//! The rules are those of Go's `crypto/tls` and `crypto/x509`, because etcd's servers and clients
//! follow them. Operators who migrate from etcd bring old certificates and search the log for
//! familiar messages. `rustls` implements the protocol. Its own verifier, `webpki`, targets the
//! public web and rejects many certificates from private CAs, so it is consulted only with
//! [`Verification::Strict`].

mod certificate;
mod certificate_and_key;
mod constraints;
mod der;
mod error;
mod error_messages;
mod extensions;
mod host_check;
mod key;
mod name_syntax;
mod pem;
mod policies;
mod policy_validation;
mod private_key;
mod reloading;
mod reloading_trust_store;
mod revocation_list;
mod rsa_pss;
mod signature;
mod small_rsa;
mod trust_store;
mod verifier;
mod webpki;

pub use certificate::Certificate;
pub use certificate_and_key::{KeyPairPaths, ReloadingKeyPair};
pub use error::{ContentError, LoadError, ParseError};
pub use host_check::HostError;
pub use pem::{Block, blocks};
pub use reloading_trust_store::ReloadingTrustStore;
pub use revocation_list::RevocationList;
pub use rsa_pss::RsaPssKey;
pub use small_rsa::{SmallRsa, SmallRsaPublic};
pub use trust_store::{Purpose, TrustStore, VerifyError};
pub use verifier::{CertPolicy, CertVerifier, Verification};
pub use webpki::StrictError;

/// The crypto provider for `rustls`. Unlike `ring`, it supports P-521.
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// The public key of a certificate, as its `SubjectPublicKeyInfo`. `None`: the certificate is
/// malformed.
pub fn public_key(certificate: &[u8]) -> Option<Vec<u8>> {
    use x509_parser::prelude::FromDer as _;
    let (_, certificate) = x509_parser::certificate::X509Certificate::from_der(certificate).ok()?;
    Some(certificate.public_key().raw.to_vec())
}

/// Reads a file.
///
/// # Errors
/// The file cannot be read. The message is Go's and includes the path.
pub fn read_file(path: &str) -> Result<Vec<u8>, LoadError> {
    std::fs::read(path)
        .map_err(|error| LoadError::Read { path: path.to_owned(), source: error.into() })
}
