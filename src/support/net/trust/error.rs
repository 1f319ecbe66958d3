//! Why a certificate cannot be parsed, or a file cannot be used. The messages are Go's.
//!
//! The errors can be cloned, because an invalid file is parsed once and reported many times.

use std::error::Error;
use std::io;
use std::sync::Arc;

use crate::trust::error_messages::go_io_error;

/// Why a file with certificates, a key or a revocation list cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    #[error("open {path}: {}", go_io_error(.source))]
    Read { path: String, source: Arc<io::Error> },
    #[error("{source} ({path})")]
    Invalid { path: String, source: ContentError },
    /// Like `Invalid`, for a caller that names the file itself.
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error("tls: private key does not match public key: {key} is not the key of {cert}")]
    KeyMismatch { cert: String, key: String },
    #[error("tls: private key type does not match public key type: {key} is not the key of {cert}")]
    KeyTypeMismatch { cert: String, key: String },
    /// A CA file has a PEM block that is not a certificate.
    #[error("x509: malformed certificate ({path} has a {label} between its certificates)")]
    UnexpectedBlock { path: String, label: String },
    /// A CA file has become empty.
    #[error("x509: {path} has no certificate")]
    Empty { path: String },
}

impl LoadError {
    pub(crate) fn invalid(path: &str, source: impl Into<ContentError>) -> LoadError {
        LoadError::Invalid { path: path.to_owned(), source: source.into() }
    }
}

/// What is wrong with the contents of a file. `labels` are those of its PEM blocks.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ContentError {
    #[error(transparent)]
    Certificate(#[from] ParseError),
    #[error("tls: failed to find any PEM data in certificate input")]
    NoPemInCertificateFile,
    #[error(
        "tls: failed to find certificate PEM data in certificate input, but did find a private \
         key; PEM inputs may have been switched"
    )]
    KeyInsteadOfCertificate,
    #[error(
        "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM \
         blocks of the following types: [{}]",
        .labels.join(" ")
    )]
    NoCertificate { labels: Vec<String> },
    #[error("tls: failed to find any PEM data in key input")]
    NoPemInKeyFile,
    #[error("tls: found a certificate rather than a key in the PEM for the private key")]
    CertificateInsteadOfKey,
    #[error(
        "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after \
         skipping PEM blocks of the following types: [{}]",
        .labels.join(" ")
    )]
    NoKey { labels: Vec<String> },
    #[error(
        "tls: failed to parse private key: it is encrypted; `openssl pkey -in KEY -out PLAIN` \
         writes it without its password"
    )]
    EncryptedKey,
    #[error(
        "tls: failed to parse private key: it is neither an RSA key of 1,024 to 8,192 bits, nor \
         an ECDSA key on P-256, P-384 or P-521, nor an Ed25519 key"
    )]
    UnsupportedKey,
    #[error("x509: malformed crl: {0}")]
    RevocationList(#[source] Arc<dyn Error + Send + Sync>),
}

/// Why bytes are not a valid certificate.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ParseError {
    #[error("x509: malformed certificate: {0}")]
    Encoding(#[source] Arc<dyn Error + Send + Sync>),
    #[error("x509: malformed certificate: it is truncated")]
    Truncated,
    /// The signed part cannot be separated from the signature.
    #[error("x509: malformed certificate")]
    Structure,
    #[error("x509: trailing data")]
    TrailingData,
    #[error("x509: invalid version")]
    Version,
    #[error("x509: inner and outer signature algorithm identifiers don't match")]
    AlgorithmMismatch,
    #[error("x509: negative serial number")]
    NegativeSerial,
    #[error("x509: invalid RDNSequence: invalid attribute value")]
    Name,
    #[error("x509: malformed spki")]
    KeyInfo,
    #[error("x509: RSA key missing NULL parameters")]
    RsaParameters,
    #[error("x509: invalid public key: {0}")]
    PublicKey(#[source] Arc<dyn Error + Send + Sync>),
    #[error("x509: invalid extension {oid}: {source}")]
    Extension { oid: String, source: Arc<dyn Error + Send + Sync> },
    #[error("x509: certificate contains duplicate extension with OID \"{oid}\"")]
    DuplicateExtension { oid: String },
    #[error("x509: {name} incorrectly marked critical")]
    CriticalExtension { name: &'static str },
    #[error("x509: SAN is malformed")]
    AlternativeName,
    #[error("x509: cannot parse IP address of length {length}")]
    IpAddress { length: usize },
    #[error("x509: IP constraint contained value of length {length}")]
    IpConstraint { length: usize },
}

impl ParseError {
    pub(crate) fn malformed(field: &'static str) -> ParseError {
        ParseError::Encoding(Arc::new(InvalidField(field)))
    }

    pub(crate) fn public_key(field: &'static str) -> ParseError {
        ParseError::PublicKey(Arc::new(InvalidField(field)))
    }
}

/// Names the part of a certificate that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("invalid {0}")]
pub(crate) struct InvalidField(pub(crate) &'static str);
