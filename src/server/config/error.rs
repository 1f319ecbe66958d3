//! Why a configuration is rejected. The messages are etcd's where it has them.

use std::str::ParseBoolError;

use norn_go::urls::ClusterError;

use crate::connections::tls;
use crate::jwt::JwtError;

const INVALID_TRACING: &str = "distributed tracing configurition is not valid";

/// Flags are invalid or contradict each other. `nornd` logs it as `failed to verify flags`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("--logger=capnslog is removed in v3.5")]
    RemovedLogger,
    #[error("unknown logger option \"{0}\"")]
    UnknownLogger(String),
    #[error("unrecognized level: \"{0}\"")]
    UnknownLogLevel(String),
    #[error("expected IP in URL for binding ({url})")]
    NotBindable { url: String },
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS \
         scheme"
    )]
    ClientUrlWithoutCertificate { url: String },
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    MetricsUrlWithoutCertificate,
    #[error(
        "--initial-advertise-peer-urls \"{url}\" must be \"host:port\" (missing host in {url})"
    )]
    PeerUrlWithoutHost { url: String },
    #[error(
        "--advertise-client-urls \"{url}\" must be in the format \"host:port\", \
         \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (missing host in {url})"
    )]
    ClientUrlWithoutHost { url: String },
    #[error(
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         {url}"
    )]
    SharedHttpUrl { url: String },
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    NoAdvertiseClientUrls,
    #[error("--heartbeat-interval must be >0 (set to 0ms)")]
    ZeroHeartbeatInterval,
    #[error("--election-timeout must be >0 (set to 0ms)")]
    ZeroElectionTimeout,
    #[error(
        "--election-timeout[{election_ms}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat_ms}ms]"
    )]
    ElectionTimeoutTooShort { election_ms: u64, heartbeat_ms: u64 },
    #[error("--election-timeout[{election_ms}ms] is too long, and should be set less than 50000ms")]
    ElectionTimeoutTooLong { election_ms: u64 },
    #[error("error parsing CompactionRetention: time: invalid duration \"{0}\"")]
    CompactionRetention(String),
    #[error("--compact-hash-check-time must be >0 (set to 0s)")]
    ZeroCompactHashCheckTime,
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
         \"discovery-endpoints\" or \"discovery-srv\""
    )]
    ConflictingDiscovery,
    #[error("--initial-cluster-state=auto and join need --initial-cluster, not discovery")]
    AutoWithDiscovery,
    #[error("several entries of --initial-cluster match the host name {host_name:?}; set --name")]
    AmbiguousHostName { host_name: String },
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    IncompleteDiscovery,
    #[error("--discovery-endpoints must not contain empty endpoints")]
    EmptyDiscoveryEndpoint,
    #[error("{INVALID_TRACING}: (tracing sampling rate must be positive)")]
    NegativeSamplingRate,
    #[error("{INVALID_TRACING}: (tracing sampling rate must be less than 1000000)")]
    SamplingRateTooHigh,
    #[error("auth: invalid auth options")]
    UnknownTokenType,
    #[error(
        "--auth-token has no option {0:?}. The options of jwt are sign-method, priv-key, pub-key \
         and ttl, and simple has none"
    )]
    UnknownTokenOption(String),
    #[error(
        "--auth-token-ttl does not apply to JWTs, which would be valid for longer. Set \
         ttl={ttl_s}s in --auth-token, or remove --auth-token-ttl"
    )]
    TokenTtlWithJwt { ttl_s: u64 },
    #[error("--bcrypt-cost must be at most 31")]
    BcryptCostTooHigh,
    #[error(transparent)]
    Protection(#[from] DroppedProtection),
    #[error(transparent)]
    Jwt(#[from] JwtError),
    #[error(transparent)]
    InitialCluster(#[from] ClusterError),
    #[error(transparent)]
    Gates(#[from] GateError),
    #[error(transparent)]
    Tls(#[from] tls::OptionsError),
}

/// Why `--feature-gates` is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateError {
    #[error("missing bool value for {name}")]
    MissingValue { name: String },
    #[error("unrecognized feature gate: {name}")]
    Unknown { name: String },
    #[error("invalid value of {name}={value}, err: {source}")]
    InvalidValue { name: String, value: String, source: ParseBoolError },
    #[error("enabling feature gate {name} requires enabling feature gate {required}")]
    Requires { name: &'static str, required: &'static str },
}

/// A protection that was asked for, and that another setting cancels.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DroppedProtection {
    #[error(
        "{setting} would have no effect, because no URL in {urls} is https. Use an https URL, or \
         remove the setting"
    )]
    NoTlsUrl { setting: &'static str, urls: &'static str },
    #[error(
        "{setting} would have no effect, because no URL in --listen-peer-urls is https. Use an \
         https URL, or remove the setting. To change a running cluster to TLS one member at a time, \
         first list the future https URLs in --initial-cluster: the member may then have a \
         certificate and a CA"
    )]
    NoPeerTlsUrl { setting: &'static str },
    #[error(
        "{setting} would have no effect, because nobody is asked for a certificate. Set {ca_file}, \
         or remove the setting"
    )]
    NoCertificateDemanded { setting: &'static str, ca_file: &'static str },
    #[error(
        "{setting} cannot be enforced with --peer-auto-tls, whose certificates no CA has signed. \
         Set --peer-cert-file and --peer-key-file, or remove {setting}"
    )]
    SelfSignedPeers { setting: &'static str },
    #[error(
        "{setting} would admit anybody with a certificate from one of the system's public CAs. Set \
         {ca_file}"
    )]
    PublicAuthorities { setting: &'static str, ca_file: &'static str },
}
