//! All flags of the server with their names, defaults and help texts. [`flags`](super::flags)
//! parses the command line by this table.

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

impl Flag {
    /// Whether etcd lacks this flag. Such a flag also applies beside a configuration file, which
    /// may then stay one that etcd reads.
    pub(super) fn is_norn_only(&self) -> bool {
        self.help.starts_with("Norn only:")
    }
}

pub(crate) const fn flag(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, help }
}

const STATES: &[&str] = &["new", "existing", "auto", "join"];
const FALLBACKS: &[&str] = &["exit", "proxy"];
const DEPRECATIONS: &[&str] =
    &["", "not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// Every flag of etcd 3.7, in its groups.
pub const FLAGS: &[Flag] = &[
    // Member
    flag("name", FlagKind::Text, "default", "Human-readable name of this member."),
    flag("data-dir", FlagKind::Text, "", "Path to the data directory (empty: `<name>.etcd`)."),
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
        "Minimum number of log entries between checkpoints.",
    ),
    flag(
        "snapshot-catchup-entries",
        FlagKind::Uint,
        "5000",
        "Number of log entries retained for slow followers.",
    ),
    flag("heartbeat-interval", FlagKind::Uint, "100", "Milliseconds between heartbeats."),
    flag(
        "election-timeout",
        FlagKind::Uint,
        "1000",
        "Milliseconds without a heartbeat before a follower starts an election.",
    ),
    flag(
        "initial-election-tick-advance",
        FlagKind::Bool,
        "true",
        "Shorten the first election timeout after startup.",
    ),
    flag(
        "listen-peer-urls",
        FlagKind::Urls,
        "http://localhost:2380",
        "URLs to listen on for peers.",
    ),
    flag(
        "listen-client-urls",
        FlagKind::Urls,
        "http://localhost:2379",
        "URLs to listen on for clients.",
    ),
    flag(
        "listen-client-http-urls",
        FlagKind::Urls,
        "",
        "URLs to listen on for HTTP only; the client URLs then serve only gRPC.",
    ),
    flag(
        "listen-metrics-urls",
        FlagKind::Urls,
        "",
        "Additional URLs to listen on for metrics and health checks.",
    ),
    flag("max-snapshots", FlagKind::Uint, "5", "Number of .snap files to retain (0: all)."),
    flag("max-wals", FlagKind::Uint, "5", "Number of WAL files to retain (0: all)."),
    flag("memory-mlock", FlagKind::Bool, "false", "Lock the server's memory to prevent swapping."),
    flag(
        "quota-backend-bytes",
        FlagKind::Int,
        "0",
        "Database size at which the NOSPACE alarm is raised (0: 2 GiB; negative: unlimited).",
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
        "No effect: there is no bbolt backend.",
    ),
    flag("backend-batch-limit", FlagKind::Int, "0", "No effect: there is no bbolt backend."),
    flag("max-txn-ops", FlagKind::Uint, "128", "Maximum number of operations in a transaction."),
    flag("max-request-bytes", FlagKind::Uint, "1572864", "Maximum size of a request, in bytes."),
    flag(
        "max-concurrent-streams",
        FlagKind::Uint,
        "4294967295",
        "Maximum number of concurrent streams per client connection.",
    ),
    flag(
        "grpc-keepalive-min-time",
        FlagKind::Duration,
        "5s",
        "Minimum interval that a client must leave between pings.",
    ),
    flag(
        "grpc-keepalive-interval",
        FlagKind::Duration,
        "2h",
        "Interval between pings to an idle client (0: the default).",
    ),
    flag(
        "grpc-keepalive-timeout",
        FlagKind::Duration,
        "20s",
        "Time to wait for a response to a ping before closing the connection.",
    ),
    flag("socket-reuse-port", FlagKind::Bool, "false", "Set SO_REUSEPORT on listeners."),
    flag(
        "socket-reuse-address",
        FlagKind::Bool,
        "false",
        "Listeners always set SO_REUSEADDR, as in Go.",
    ),
    flag("enable-grpc-gateway", FlagKind::Bool, "true", "Serve the JSON gateway under /v3/."),
    flag(
        "raft-read-timeout",
        FlagKind::Duration,
        "5s",
        "No effect: heartbeats detect unresponsive peers.",
    ),
    flag(
        "raft-write-timeout",
        FlagKind::Duration,
        "5s",
        "No effect: heartbeats detect unresponsive peers.",
    ),
    flag(
        "feature-gates",
        FlagKind::Text,
        "",
        "Comma-separated Name=true or Name=false pairs; docs/reference/configuration.md lists the gates.",
    ),
    // Clustering
    flag(
        "initial-advertise-peer-urls",
        FlagKind::Urls,
        "http://localhost:2380",
        "URLs advertised to peers.",
    ),
    flag(
        "advertise-client-urls",
        FlagKind::Urls,
        "http://localhost:2379",
        "URLs advertised to clients.",
    ),
    flag(
        "initial-cluster",
        FlagKind::Text,
        "default=http://localhost:2380",
        "All members at bootstrap, as name=peer-url,...",
    ),
    flag(
        "initial-cluster-state",
        FlagKind::Enum(STATES),
        "new",
        "On an empty data directory: `auto` bootstraps or joins, `join` joins or waits for `nornctl init`; `new` and `existing` are etcd's.",
    ),
    flag(
        "initial-cluster-token",
        FlagKind::Text,
        "etcd-cluster",
        "Token that gives clusters with the same URLs distinct IDs.",
    ),
    flag("discovery-token", FlagKind::Text, "", "Name of this cluster in the discovery service."),
    flag(
        "discovery-endpoints",
        FlagKind::Text,
        "",
        "Comma-separated endpoints of the discovery service.",
    ),
    flag(
        "discovery-dial-timeout",
        FlagKind::Duration,
        "2s",
        "Timeout for connecting to the discovery service.",
    ),
    flag(
        "discovery-request-timeout",
        FlagKind::Duration,
        "5s",
        "Timeout for a request to the discovery service.",
    ),
    flag(
        "discovery-keepalive-time",
        FlagKind::Duration,
        "2s",
        "No effect: the discovery service is polled.",
    ),
    flag(
        "discovery-keepalive-timeout",
        FlagKind::Duration,
        "6s",
        "No effect: the discovery service is polled.",
    ),
    flag(
        "discovery-insecure-transport",
        FlagKind::Bool,
        "true",
        "Disable TLS for discovery endpoints that have no scheme.",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        FlagKind::Bool,
        "false",
        "Skip verification of the discovery service's certificate.",
    ),
    flag("discovery-cert", FlagKind::Text, "", "Client certificate for the discovery service."),
    flag("discovery-key", FlagKind::Text, "", "Private key for --discovery-cert."),
    flag(
        "discovery-cacert",
        FlagKind::Text,
        "",
        "CA file for verifying the discovery service's certificate.",
    ),
    flag("discovery-user", FlagKind::Text, "", "User name for the discovery service."),
    flag("discovery-password", FlagKind::Text, "", "Password for the discovery service."),
    flag(
        "discovery-fallback",
        FlagKind::Enum(FALLBACKS),
        "exit",
        "Action when discovery fails; only `exit` is supported.",
    ),
    flag(
        "discovery-srv",
        FlagKind::Text,
        "",
        "Domain whose DNS SRV records list the initial members.",
    ),
    flag(
        "discovery-srv-name",
        FlagKind::Text,
        "",
        "Suffix of the SRV service names that --discovery-srv queries.",
    ),
    flag(
        "strict-reconfig-check",
        FlagKind::Bool,
        "true",
        "Reject membership changes that would lose the quorum.",
    ),
    flag("pre-vote", FlagKind::Bool, "true", "Enable Raft's pre-vote phase."),
    flag(
        "auto-compaction-retention",
        FlagKind::Text,
        "0",
        "History that auto-compaction retains, such as 8h (0: no auto-compaction).",
    ),
    flag(
        "auto-compaction-mode",
        FlagKind::Enum(&["", "periodic", "revision"]),
        "periodic",
        "Unit of --auto-compaction-retention: `periodic` for time, `revision` for revisions.",
    ),
    flag("v2-deprecation", FlagKind::Enum(DEPRECATIONS), "", "No effect: there is no v2 store."),
    // Security
    flag(
        "cert-file",
        FlagKind::Text,
        "",
        "Server certificate for client connections; reloaded for every connection.",
    ),
    flag("key-file", FlagKind::Text, "", "Private key for --cert-file."),
    flag(
        "client-cert-file",
        FlagKind::Text,
        "",
        "No effect: the JSON gateway does not connect to its own server.",
    ),
    flag(
        "client-key-file",
        FlagKind::Text,
        "",
        "No effect: the JSON gateway does not connect to its own server.",
    ),
    flag("client-cert-auth", FlagKind::Bool, "false", "Require a certificate from clients."),
    flag(
        "client-crl-file",
        FlagKind::Text,
        "",
        "Revocation list for client certificates; reloaded for every connection.",
    ),
    flag(
        "trusted-ca-file",
        FlagKind::Text,
        "",
        "CA file for verifying clients; makes client certificates mandatory.",
    ),
    flag(
        "client-cert-allowed-hostname",
        FlagKind::Text,
        "",
        "Host names allowed in a client's certificate.",
    ),
    flag(
        "auto-tls",
        FlagKind::Bool,
        "false",
        "Use a self-signed certificate for client connections.",
    ),
    flag(
        "peer-cert-file",
        FlagKind::Text,
        "",
        "Certificate for peer connections; reloaded for every connection.",
    ),
    flag("peer-key-file", FlagKind::Text, "", "Private key for --peer-cert-file."),
    flag(
        "peer-client-cert-file",
        FlagKind::Text,
        "",
        "Client certificate for dialing peers (empty: --peer-cert-file).",
    ),
    flag("peer-client-key-file", FlagKind::Text, "", "Private key for --peer-client-cert-file."),
    flag(
        "peer-client-cert-auth",
        FlagKind::Bool,
        "false",
        "Require a client certificate from peers.",
    ),
    flag("peer-trusted-ca-file", FlagKind::Text, "", "CA file for verifying peers."),
    flag(
        "peer-auto-tls",
        FlagKind::Bool,
        "false",
        "Use a self-signed certificate for peer connections.",
    ),
    flag(
        "peer-crl-file",
        FlagKind::Text,
        "",
        "Revocation list for peer certificates; reloaded for every connection.",
    ),
    flag(
        "peer-cert-allowed-cn",
        FlagKind::Text,
        "",
        "Common names (CN) allowed in a peer's certificate.",
    ),
    flag(
        "peer-cert-allowed-hostname",
        FlagKind::Text,
        "",
        "Host names allowed in a peer's certificate.",
    ),
    flag(
        "peer-skip-client-san-verification",
        FlagKind::Bool,
        "false",
        "Do not check a peer's address against its certificate.",
    ),
    flag(
        "self-signed-cert-validity",
        FlagKind::Uint,
        "1",
        "Validity of self-signed certificates, in years.",
    ),
    flag("cipher-suites", FlagKind::Text, "", "TLS 1.2 cipher suites, by Go's names (empty: all)."),
    flag("tls-min-version", FlagKind::Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    flag(
        "tls-max-version",
        FlagKind::Text,
        "",
        "Maximum TLS version: TLS1.2 or TLS1.3 (empty: the newest).",
    ),
    flag(
        "cors",
        FlagKind::Origins,
        "*",
        "Comma-separated origins allowed for cross-origin requests (CORS). Without authentication, no origin is allowed unless this flag is given.",
    ),
    flag("host-whitelist", FlagKind::Text, "*", "Host headers accepted on plain HTTP."),
    flag(
        "auth-token",
        FlagKind::Text,
        "simple",
        "Type of authentication token: `simple`, or `jwt` with its options.",
    ),
    flag("auth-token-ttl", FlagKind::Uint, "300", "TTL of a simple token, in seconds."),
    flag("bcrypt-cost", FlagKind::Uint, "10", "Cost factor for hashing passwords with bcrypt."),
    // Logging, metrics, profiling, tuning
    flag(
        "logger",
        FlagKind::Text,
        "zap",
        "Logger to use; only `zap` (structured logging) is supported.",
    ),
    flag(
        "log-outputs",
        FlagKind::Text,
        "default",
        "Comma-separated log destinations: default (stderr), stderr, stdout or file paths.",
    ),
    flag(
        "log-level",
        FlagKind::Text,
        "info",
        "Log level: debug, info, warn (or warning), error or fatal; dpanic and panic mean fatal.",
    ),
    flag("log-format", FlagKind::Text, "json", "Log format: json or console."),
    flag(
        "enable-log-rotation",
        FlagKind::Bool,
        "false",
        "Rotate the log file as set by --log-rotation-config-json.",
    ),
    flag(
        "log-rotation-config-json",
        FlagKind::Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "Log rotation settings: maxsize (MB), maxage (days), maxbackups, localtime, compress.",
    ),
    flag(
        "metrics",
        FlagKind::Text,
        "basic",
        "Metrics detail: `basic`, or `extensive` to add latency histograms per gRPC method.",
    ),
    flag("enable-pprof", FlagKind::Bool, "false", "Serve profiles under /debug/pprof/."),
    flag(
        "warning-apply-duration",
        FlagKind::Duration,
        "100ms",
        "Log a warning when applying a request takes longer than this.",
    ),
    flag(
        "warning-unary-request-duration",
        FlagKind::Duration,
        "300ms",
        "Log a warning when a unary request takes longer than this.",
    ),
    flag(
        "enable-distributed-tracing",
        FlagKind::Bool,
        "false",
        "Export traces to an OpenTelemetry collector.",
    ),
    flag(
        "distributed-tracing-address",
        FlagKind::Text,
        "localhost:4317",
        "Address of the OpenTelemetry collector (OTLP/gRPC).",
    ),
    flag(
        "distributed-tracing-service-name",
        FlagKind::Text,
        "etcd",
        "Service name in exported traces.",
    ),
    flag(
        "distributed-tracing-instance-id",
        FlagKind::Text,
        "",
        "Service instance ID in exported traces.",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        FlagKind::Int,
        "0",
        "Requests traced per million, unless the client makes the sampling decision.",
    ),
    flag(
        "corrupt-check-time",
        FlagKind::Duration,
        "0s",
        "Interval at which the leader compares the members' data (0: never).",
    ),
    flag(
        "compact-hash-check-time",
        FlagKind::Duration,
        "1m",
        "Interval at which the leader compares compaction hashes, if CompactHashCheck is on.",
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
        "Interval between watch progress notifications (0: 10m).",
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
        "No effect: free space is reclaimed in the background.",
    ),
    flag("max-learners", FlagKind::Int, "1", "Maximum number of learners in the cluster."),
    flag(
        "force-new-cluster",
        FlagKind::Bool,
        "false",
        "Continue as a single-member cluster after permanent quorum loss.",
    ),
    flag(
        "skip-cluster-check",
        FlagKind::Bool,
        "false",
        "Norn only: serve even if that may make two clusters. Set it for one start only.",
    ),
    flag(
        "max-cluster-version",
        FlagKind::Enum(&["", "3.5", "3.6", "3.7"]),
        "",
        "Norn only: keep the cluster version from rising above 3.5 or 3.6, to allow a rolling rollback.",
    ),
    flag(
        "serve-without-leader",
        FlagKind::Bool,
        "false",
        "Norn only: serve reads and snapshots from this member's data after quorum loss.",
    ),
    flag(
        "memory-budget",
        FlagKind::Text,
        "",
        "Norn only: target for the memory held for clients, such as 512MB (default: a quarter of the cgroup's or machine's memory, at most 4GiB).",
    ),
    flag(
        "max-keys-per-prefix",
        FlagKind::Text,
        "",
        "Norn only: comma-separated limits on the number of keys under each prefix of a pattern, such as /registry/*/=100000.",
    ),
    flag(
        "connection-threads",
        FlagKind::Uint,
        "0",
        "Norn only: maximum number of threads for client connection I/O (0: one per available CPU).",
    ),
    flag(
        "initial-root-password-file",
        FlagKind::Text,
        "",
        "Norn only: enables authentication before any client is served. The file has the password for the user root, unless that user exists.",
    ),
    flag(
        "strict-cert-verification",
        FlagKind::Bool,
        "false",
        "Norn only: the verifier of rustls must also accept the certificates of clients and peers. It rejects some that etcd accepts.",
    ),
    flag(
        "audit-log",
        FlagKind::Text,
        "",
        "Norn only: file in which to record who changes keys, leases, users and members, as JSON lines.",
    ),
    flag(
        "audit-log-rotation-config-json",
        FlagKind::Text,
        "{\"maxsize\": 100, \"maxbackups\": 10}",
        "Norn only: rotation settings of the audit log, as in --log-rotation-config-json.",
    ),
    flag(
        "flight-recorder",
        FlagKind::Text,
        "",
        "Norn only: directory in which to record this member's inputs, for `norn-sim flight`.",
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
        "Norn only: maximum size of the flight recording; the oldest data is dropped.",
    ),
    flag("unsafe-no-fsync", FlagKind::Bool, "false", "Disable fsync. A crash can then lose data."),
    flag(
        "config-file",
        FlagKind::Text,
        "",
        "YAML configuration file; it replaces etcd's flags and environment variables, and must have the security settings among them.",
    ),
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
    ("discovery-keepalive-time", "discovery polls, and each request has its own timeout"),
    ("discovery-keepalive-timeout", "discovery polls, and each request has its own timeout"),
    ("raft-read-timeout", "heartbeats detect a silent member"),
    ("raft-write-timeout", "heartbeats detect a member that does not read"),
];

/// Feature gates of etcd 3.7 and 3.8. Some have no effect here.
pub(crate) const GATES: &[&str] = &[
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
    "InitialCorruptCheck",
    "CompactHashCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "FastLeaseKeepAlive",
    "PriorityRequest",
    "NonBlockingDefrag",
    "AllAlpha",
    "AllBeta",
];
