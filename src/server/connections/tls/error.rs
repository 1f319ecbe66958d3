//! Why TLS options are rejected, or cannot be used. The messages are etcd's.

use std::error::Error;
use std::io;
use std::sync::Arc;

use norn_net::trust::LoadError;

/// TLS options are invalid, or contradict each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    UnknownVersion(String),
    #[error("min version (TLS1.3) is greater than max version (TLS1.2)")]
    VersionOrder,
    #[error("unexpected TLS cipher suite {0:?}")]
    UnknownSuite(String),
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesWithoutTls12,
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
        quoted(.common_names), quoted(.hostnames)
    )]
    ConflictingNames { common_names: Vec<String>, hostnames: Vec<String> },
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    ZeroValidity,
}

/// Why TLS cannot be set up for a listener, a dialer or a handshake. It can be cloned, because
/// handshakes reuse the last result while reading the files hangs.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SetupError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompletePair { cert: String, key: String },
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: \
         {cert}]"
    )]
    IncompleteClientPair { cert: String, key: String },
    #[error(transparent)]
    File(#[from] LoadError),
    /// The thread that reads the files cannot start, or has ended.
    #[error("cannot read the TLS files: {0}")]
    Loader(#[source] Arc<dyn Error + Send + Sync>),
    #[error("failed to get self-signed certs: {0}")]
    SelfSigned(#[source] Arc<io::Error>),
    /// The versions and cipher suites do not fit together.
    #[error("tls: {0}")]
    Protocol(#[source] rustls::Error),
}

/// Formats a list as Go's `%q` does, without the brackets.
pub(super) fn quoted(list: &[String]) -> String {
    list.iter().map(|part| format!("{part:?}")).collect::<Vec<_>>().join(" ")
}
