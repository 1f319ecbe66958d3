//! All flags of the server with their names, defaults and help texts. [`flags`](super::flags)
//! parses the command line by this table.

#[doc(hidden)]
pub use crate::compat::in_config_flag_defaults::*;

/// The form of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    Text,
    Bool,
    Uint,
    Int,
    Duration,
    /// Comma-separated URLs.
    Urls,
    /// Comma-separated URLs, among which `*` is allowed.
    Origins,
    /// One of the listed values.
    Enum(&'static [&'static str]),
}

#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: FlagKind,
    pub default: &'static str,
    pub help: &'static str,
}

pub(crate) const fn flag(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, help }
}

const STATES: &[&str] = &["new", "existing"];
const FALLBACKS: &[&str] = &["exit", "proxy"];
const DEPRECATIONS: &[&str] =
    &["", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// Every flag of etcd 3.7.1, in its groups.
pub const FLAGS: &[Flag] = &[
    // Member
    flag("name", FlagKind::Text, "default", "Human-readable name of this member."),
    flag("data-dir", FlagKind::Text, "", "Directory of the data; `<name>.etcd` if empty."),
    flag(
        "wal-dir",
        FlagKind::Text,
        "",
        "Directory of the write-ahead log, if not in the data directory.",
    ),
    flag(
        "snapshot-count",
        FlagKind::Uint,
        "10000",
        "Applied entries between two snapshots to disk.",
    ),
    flag("snapshot-catchup-entries", FlagKind::Uint, "5000", "Entries kept for slow followers."),
    flag("heartbeat-interval", FlagKind::Uint, "100", "Milliseconds between heartbeats."),
    flag(
        "election-timeout",
        FlagKind::Uint,
        "1000",
        "Milliseconds without a leader before an election.",
    ),
    flag("initial-election-tick-advance", FlagKind::Bool, "true", "Shorten the first election."),
    flag(
        "listen-peer-urls",
        FlagKind::Urls,
        "http://localhost:2380",
        "Where to listen for members.",
    ),
    flag(
        "listen-client-urls",
        FlagKind::Urls,
        "http://localhost:2379",
        "Where to listen for clients.",
    ),
    flag(
        "listen-client-http-urls",
        FlagKind::Urls,
        "",
        "Where to listen for HTTP only; then the client URLs serve gRPC only.",
    ),
    flag("listen-metrics-urls", FlagKind::Urls, "", "Where else to serve metrics and health."),
    flag("max-snapshots", FlagKind::Uint, "5", "Snapshot files to keep (0: all)."),
    flag("max-wals", FlagKind::Uint, "5", "Write-ahead log files to keep (0: all)."),
    flag("memory-mlock", FlagKind::Bool, "false", "Keep the database in memory."),
    flag(
        "quota-backend-bytes",
        FlagKind::Int,
        "0",
        "Size at which the NOSPACE alarm is raised (0: 2 GiB).",
    ),
    flag(
        "backend-bbolt-freelist-type",
        FlagKind::Text,
        "",
        "No effect: there is no bbolt backend.",
    ),
    flag(
        "backend-batch-interval",
        FlagKind::Duration,
        "0s",
        "No effect: batches end with the turn.",
    ),
    flag("backend-batch-limit", FlagKind::Int, "0", "No effect: batches end with the turn."),
    flag("max-txn-ops", FlagKind::Uint, "128", "Operations in a transaction."),
    flag("max-request-bytes", FlagKind::Uint, "1572864", "Bytes in a request."),
    flag("max-concurrent-streams", FlagKind::Uint, "4294967295", "Streams per client connection."),
    flag(
        "grpc-keepalive-min-time",
        FlagKind::Duration,
        "5s",
        "Shortest accepted interval of client pings.",
    ),
    flag(
        "grpc-keepalive-interval",
        FlagKind::Duration,
        "2h",
        "Interval of server pings (0: none).",
    ),
    flag("grpc-keepalive-timeout", FlagKind::Duration, "20s", "Timeout of a server ping."),
    flag("socket-reuse-port", FlagKind::Bool, "false", "Set SO_REUSEPORT."),
    flag("socket-reuse-address", FlagKind::Bool, "false", "Set SO_REUSEADDR."),
    flag("enable-grpc-gateway", FlagKind::Bool, "true", "Serve JSON under /v3/."),
    flag("raft-read-timeout", FlagKind::Duration, "5s", "Read timeout of peer connections."),
    flag("raft-write-timeout", FlagKind::Duration, "5s", "Write timeout of peer connections."),
    flag("feature-gates", FlagKind::Text, "", "Name=bool pairs."),
    // Clustering
    flag(
        "initial-advertise-peer-urls",
        FlagKind::Urls,
        "http://localhost:2380",
        "This member's peer URLs, as others reach them.",
    ),
    flag(
        "advertise-client-urls",
        FlagKind::Urls,
        "http://localhost:2379",
        "This member's client URLs, as clients reach them.",
    ),
    flag(
        "initial-cluster",
        FlagKind::Text,
        "default=http://localhost:2380",
        "The initial members, name=url,...",
    ),
    flag(
        "initial-cluster-state",
        FlagKind::Enum(STATES),
        "new",
        "`new` to bootstrap the cluster, `existing` to join it.",
    ),
    flag(
        "initial-cluster-token",
        FlagKind::Text,
        "etcd-cluster",
        "Keeps clusters with equal URLs apart.",
    ),
    flag("discovery-token", FlagKind::Text, "", "Name of this cluster in the registry."),
    flag("discovery-endpoints", FlagKind::Text, "", "Endpoints of the cluster with the registry."),
    flag("discovery-dial-timeout", FlagKind::Duration, "2s", "Timeout of dialing the registry."),
    flag("discovery-request-timeout", FlagKind::Duration, "5s", "Timeout of a registry request."),
    flag(
        "discovery-keepalive-time",
        FlagKind::Duration,
        "2s",
        "No effect: the registry is polled.",
    ),
    flag(
        "discovery-keepalive-timeout",
        FlagKind::Duration,
        "6s",
        "No effect: the registry is polled.",
    ),
    flag(
        "discovery-insecure-transport",
        FlagKind::Bool,
        "true",
        "No TLS for endpoints without a scheme.",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        FlagKind::Bool,
        "false",
        "Skip verification of the registry's certificate.",
    ),
    flag("discovery-cert", FlagKind::Text, "", "Client certificate for the registry."),
    flag("discovery-key", FlagKind::Text, "", "Key of that certificate."),
    flag("discovery-cacert", FlagKind::Text, "", "Certificate authority (CA) of that cluster."),
    flag("discovery-user", FlagKind::Text, "", "User name for the registry."),
    flag("discovery-password", FlagKind::Text, "", "Password for the registry."),
    flag(
        "discovery-fallback",
        FlagKind::Enum(FALLBACKS),
        "exit",
        "What to do when discovery fails.",
    ),
    flag("discovery-srv", FlagKind::Text, "", "Domain whose SRV records name the members."),
    flag("discovery-srv-name", FlagKind::Text, "", "Suffix of the service names in these records."),
    flag(
        "strict-reconfig-check",
        FlagKind::Bool,
        "true",
        "Refuse member changes that would lose the quorum.",
    ),
    flag("pre-vote", FlagKind::Bool, "true", "Enable raft's pre-vote phase."),
    flag("auto-compaction-retention", FlagKind::Text, "0", "How much history to keep (0: all)."),
    flag(
        "auto-compaction-mode",
        FlagKind::Enum(&["periodic", "revision"]),
        "periodic",
        "Unit of the retention: periodic or revision.",
    ),
    flag("v2-deprecation", FlagKind::Enum(DEPRECATIONS), "", "No effect."),
    // Security
    flag(
        "cert-file",
        FlagKind::Text,
        "",
        "Certificate shown to clients; read again for every connection.",
    ),
    flag("key-file", FlagKind::Text, "", "Its key."),
    flag(
        "client-cert-file",
        FlagKind::Text,
        "",
        "No effect: the JSON gateway is not a client of its own server.",
    ),
    flag(
        "client-key-file",
        FlagKind::Text,
        "",
        "No effect: the JSON gateway is not a client of its own server.",
    ),
    flag("client-cert-auth", FlagKind::Bool, "false", "Require a certificate from clients."),
    flag(
        "client-crl-file",
        FlagKind::Text,
        "",
        "Revoked certificates of clients; read again for every connection.",
    ),
    flag(
        "trusted-ca-file",
        FlagKind::Text,
        "",
        "Certificate authority (CA) of the clients; makes client certificates mandatory.",
    ),
    flag(
        "client-cert-allowed-hostname",
        FlagKind::Text,
        "",
        "Host names allowed in a client's certificate.",
    ),
    flag("auto-tls", FlagKind::Bool, "false", "Use a self-signed certificate for clients."),
    flag(
        "peer-cert-file",
        FlagKind::Text,
        "",
        "Certificate shown to members; read again for every connection.",
    ),
    flag("peer-key-file", FlagKind::Text, "", "Its key."),
    flag(
        "peer-client-cert-file",
        FlagKind::Text,
        "",
        "Client certificate for dialing members, if different.",
    ),
    flag("peer-client-key-file", FlagKind::Text, "", "Its key."),
    flag(
        "peer-client-cert-auth",
        FlagKind::Bool,
        "false",
        "Require a client certificate from members.",
    ),
    flag("peer-trusted-ca-file", FlagKind::Text, "", "Certificate authority (CA) of the members."),
    flag("peer-auto-tls", FlagKind::Bool, "false", "Use a self-signed certificate for members."),
    flag(
        "peer-crl-file",
        FlagKind::Text,
        "",
        "Revoked certificates of members; read again for every connection.",
    ),
    flag(
        "peer-cert-allowed-cn",
        FlagKind::Text,
        "",
        "CommonNames allowed in a member's certificate.",
    ),
    flag(
        "peer-cert-allowed-hostname",
        FlagKind::Text,
        "",
        "Host names allowed in a member's certificate.",
    ),
    flag(
        "peer-skip-client-san-verification",
        FlagKind::Bool,
        "false",
        "Do not check a member's address against its certificate.",
    ),
    flag(
        "self-signed-cert-validity",
        FlagKind::Uint,
        "1",
        "Validity of self-signed certificates, in years.",
    ),
    flag("cipher-suites", FlagKind::Text, "", "TLS 1.2 cipher suites, by Go's names (empty: all)."),
    flag("tls-min-version", FlagKind::Text, "TLS1.2", "TLS1.2 or TLS1.3."),
    flag("tls-max-version", FlagKind::Text, "", "TLS1.2 or TLS1.3; empty: the newest."),
    flag("cors", FlagKind::Origins, "*", "Origins allowed by browsers."),
    flag("host-whitelist", FlagKind::Text, "*", "Host headers accepted on plain HTTP."),
    flag("auth-token", FlagKind::Text, "simple", "Kind of authentication token."),
    flag("auth-token-ttl", FlagKind::Uint, "300", "TTL of a simple token, in seconds."),
    flag("bcrypt-cost", FlagKind::Uint, "10", "Cost of hashing passwords."),
    // Logging, metrics, profiling, tuning
    flag("logger", FlagKind::Text, "zap", "Only `zap`, meaning structured lines."),
    flag("log-outputs", FlagKind::Text, "default", "default, stderr, stdout or file paths."),
    flag("log-level", FlagKind::Text, "info", "debug, info, warn, error, dpanic, panic or fatal."),
    flag("log-format", FlagKind::Text, "json", "json or console."),
    flag("enable-log-rotation", FlagKind::Bool, "false", "Begin a new log file when it is full."),
    flag(
        "log-rotation-config-json",
        FlagKind::Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "maxsize in MB, maxage in days, maxbackups, localtime, compress.",
    ),
    flag("metrics", FlagKind::Text, "basic", "basic or extensive."),
    flag("enable-pprof", FlagKind::Bool, "false", "Serve the paths of Go's profiler."),
    flag("warning-apply-duration", FlagKind::Duration, "100ms", "When applying counts as slow."),
    flag(
        "warning-unary-request-duration",
        FlagKind::Duration,
        "300ms",
        "When a request counts as slow.",
    ),
    flag(
        "enable-distributed-tracing",
        FlagKind::Bool,
        "false",
        "Send spans of requests to an OpenTelemetry collector.",
    ),
    flag(
        "distributed-tracing-address",
        FlagKind::Text,
        "localhost:4317",
        "Address of the OTLP/gRPC collector.",
    ),
    flag(
        "distributed-tracing-service-name",
        FlagKind::Text,
        "etcd",
        "The service's name in spans.",
    ),
    flag("distributed-tracing-instance-id", FlagKind::Text, "", "This member's name in spans."),
    flag(
        "distributed-tracing-sampling-rate",
        FlagKind::Int,
        "0",
        "Requests sampled per million, unless the client decides.",
    ),
    flag(
        "corrupt-check-time",
        FlagKind::Duration,
        "0s",
        "Interval in which the leader compares all data (0: never).",
    ),
    flag(
        "compact-hash-check-time",
        FlagKind::Duration,
        "1m",
        "Interval for the feature gate CompactHashCheck.",
    ),
    flag("compaction-batch-limit", FlagKind::Int, "0", "Revisions per compaction batch (0: 1000)."),
    flag(
        "compaction-sleep-interval",
        FlagKind::Duration,
        "0s",
        "Pause between compaction batches while clients are active (0: 10ms).",
    ),
    flag(
        "watch-progress-notify-interval",
        FlagKind::Duration,
        "0s",
        "Interval of progress notifications (0: 10m).",
    ),
    flag(
        "downgrade-check-time",
        FlagKind::Duration,
        "5s",
        "How often the leader checks whether a downgrade is complete (0: never).",
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        FlagKind::Uint,
        "0",
        "No effect: nothing needs defragmenting.",
    ),
    flag("max-learners", FlagKind::Int, "1", "Learners a cluster may have."),
    flag(
        "force-new-cluster",
        FlagKind::Bool,
        "false",
        "Continue as a single-member cluster after permanent quorum loss.",
    ),
    flag(
        "serve-without-leader",
        FlagKind::Bool,
        "false",
        "Norn only: let clients read and save what this member has, while the others are lost.",
    ),
    flag(
        "connection-threads",
        FlagKind::Uint,
        "0",
        "Norn only: threads that read and write clients' connections (0: as many as the process may use).",
    ),
    flag(
        "flight-recorder",
        FlagKind::Text,
        "",
        "Norn only: record everything that this member receives in this directory, for `norn-sim flight`.",
    ),
    flag(
        "flight-recorder-digests",
        FlagKind::Bool,
        "false",
        "Norn only: record digests instead of keys, values and users. Such a recording can be inspected but not replayed.",
    ),
    flag(
        "flight-recorder-max-bytes",
        FlagKind::Uint,
        "17179869184",
        "Norn only: maximum size of the recording; the oldest data is dropped.",
    ),
    flag("unsafe-no-fsync", FlagKind::Bool, "false", "Never sync. Loses data in a crash."),
    flag("config-file", FlagKind::Text, "", "A file that replaces all other flags and variables."),
    flag("version", FlagKind::Bool, "false", "Print the version and exit."),
];

/// Flags without an effect in Norn, with the reason. The server logs a warning when one of them is
/// set.
pub(super) const NO_EFFECT: &[(&str, &str)] = &[
    ("backend-batch-interval", "a batch ends when the disk is free"),
    ("backend-batch-limit", "a batch ends when the disk is free"),
    ("backend-bbolt-freelist-type", "there is no bbolt backend"),
    ("bootstrap-defrag-threshold-megabytes", "free space is reclaimed continuously"),
    ("client-cert-file", "the JSON gateway does not connect to its own server"),
    ("client-key-file", "the JSON gateway does not connect to its own server"),
    ("raft-read-timeout", "heartbeats detect a silent member"),
    ("raft-write-timeout", "heartbeats detect a member that does not read"),
];

/// Flags of etcd 0.4 that etcd still accepts and ignores.
pub(super) const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// Feature gates of etcd 3.7. Some have no effect here.
pub const GATES: &[&str] = &[
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
    "InitialCorruptCheck",
    "CompactHashCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "FastLeaseKeepAlive",
    "PriorityRequest",
    "AllAlpha",
    "AllBeta",
];
