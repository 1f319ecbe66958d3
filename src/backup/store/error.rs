//! The reasons why a store cannot be opened.

use std::io;

/// The messages do not repeat the target, which the caller adds.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("expected a directory, or s3://BUCKET/PREFIX")]
    UnknownScheme,
    #[error("expected s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names the server")]
    InvalidBucket,
    #[error(transparent)]
    InvalidPrefix(#[from] object_store::path::Error),
    #[error("AWS_ENDPOINT_URL must be an http:// or https:// URL")]
    InvalidEndpoint,
    #[error(
        "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles are not read"
    )]
    NoCredentials,
    #[error("{0} has a character that is not allowed there")]
    InvalidVariable(String),
    #[error("AWS_TIMEOUT must be a duration, such as 5m")]
    InvalidTimeout,
    #[error("AWS_CA_BUNDLE: {0}")]
    InvalidCaBundle(#[from] norn_net::trust::LoadError),
    /// The directory cannot be opened, or the S3 client cannot be created.
    #[error(transparent)]
    Io(#[from] io::Error),
}
