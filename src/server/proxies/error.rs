//! Why a proxy does not start. The messages are etcd's where it has them.

use std::error::Error;
use std::io;

use norn_go::quote;

use crate::config::DroppedProtection;
use crate::connections::tls;
use crate::listener::ListenError;
use crate::log::LogError;

/// Why a proxy does not start: a flag is invalid, or the proxy cannot serve with it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProxyError(ErrorKind);

impl<E: Into<ErrorKind>> From<E> for ProxyError {
    fn from(error: E) -> ProxyError {
        ProxyError(error.into())
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ErrorKind {
    #[error(transparent)]
    Flag(#[from] FlagError),
    #[error(transparent)]
    Log(#[from] LogError),
    /// The runtime cannot start, or a task has panicked.
    #[error(transparent)]
    Runtime(io::Error),
    #[error(transparent)]
    Dns(#[from] norn_net::dns::DiscoveryError),
    #[error("no usable endpoint was found")]
    NoUsableEndpoint,
    #[error(transparent)]
    Tls(#[from] tls::SetupError),
    #[error(transparent)]
    Upstream(#[from] norn_client::Error),
    #[error(transparent)]
    Listen(#[from] ListenError),
}

/// The flags are invalid, or contradict each other.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FlagError {
    #[error("unknown argument {0:?}")]
    UnknownArgument(String),
    #[error("unknown flag: --{name}{}", suggestion(*.nearest))]
    Unknown { name: String, nearest: Option<&'static str> },
    #[error("flag needs an argument: --{name}")]
    MissingValue { name: &'static str },
    #[error("invalid argument {} for \"--{name}\" flag: {source}", quote(.value.as_bytes()))]
    InvalidValue { name: &'static str, value: String, source: ValueError },
    #[error("--endpoints is empty: name at least one member")]
    NoEndpoints,
    #[error("--trusted-ca-file needs TLS: set --cert-file and --key-file")]
    CaWithoutCertificate,
    #[error(
        "--trusted-ca-file would have no effect: the gateway does not take part in TLS, and verifies \
         only what --discovery-srv finds without --insecure-discovery. Remove the flag"
    )]
    CaWithoutDiscovery,
    #[error(transparent)]
    Protection(#[from] DroppedProtection),
    /// The proxy would forward `traffic` to itself.
    #[error("--endpoints has {address}, which is --listen-addr: {traffic} would go in a circle")]
    OwnEndpoint { address: String, traffic: &'static str },
    #[error("invalid resolver-ttl {0}")]
    ResolverTtl(String),
    #[error("invalid resolver-prefix \"\"")]
    NoResolverPrefix,
    #[error("invalid advertise-client-url \"\"")]
    NoAdvertiseUrl,
    #[error("--cert={path}: {source}")]
    Certificate { path: String, source: Box<dyn Error + Send + Sync> },
    #[error("cert has non empty Common Name (CN): {path}")]
    CommonName { path: String },
    #[error(transparent)]
    Tls(#[from] tls::OptionsError),
}

fn suggestion(nearest: Option<&str>) -> String {
    nearest.map(|name| format!(" (did you mean --{name}?)")).unwrap_or_default()
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ValueError {
    #[error(transparent)]
    Bool(norn_go::ParseError),
    #[error(transparent)]
    Duration(norn_go::DurationError),
    #[error(transparent)]
    List(norn_go::ListError),
    #[error("not a number")]
    Number,
}
