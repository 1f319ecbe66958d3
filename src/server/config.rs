//! The server configuration, validated with etcd's checks, in its order and with its messages.

pub mod default_host;
pub mod discovery;
mod error;
mod exporter_variables;
pub mod file;
pub mod flag_defaults;
pub mod flags;
pub(crate) mod gates;
mod key_limits;
mod listed_member;
mod member_urls;
mod memory_budget;
pub(crate) mod protections;
mod size;
pub(crate) mod start_line;
mod tls_flags;
pub(crate) mod tracing_flags;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use norn_go::{parse_duration_ns, urls as url};
use norn_net::trust::Verification;
use norn_node::AutoCompaction;

use self::discovery::Discovery;
pub use self::error::DroppedProtection;
pub use self::error::{ConfigError, GateError};
use self::flag_defaults::NO_EFFECT;
use self::flags::FlagValues;
use self::gates::Gates;
pub(crate) use self::listed_member::AutoMode;
use self::member_urls::MemberUrls;
use self::tracing_flags::TracingConfig;
use crate::connections::tls;
use crate::jwt::{self, JwtProvider};
use crate::log::Level;

/// The settings of one member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub(crate) listen_peer_urls: Vec<String>,
    pub(crate) listen_client_urls: Vec<String>,
    pub(crate) listen_client_http_urls: Vec<String>,
    pub(crate) listen_metrics_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    pub(crate) advertise_client_urls: Vec<String>,
    /// Names and peer URLs of the initial members, or of the current ones when joining.
    pub(crate) initial_cluster: BTreeMap<String, Vec<String>>,
    pub initial_cluster_text: String,
    /// Source of the list of members, if it is not `--initial-cluster`.
    pub discovery: Discovery,
    pub(crate) is_new_cluster: bool,
    pub token: String,
    pub(crate) tick_ms: u64,
    pub(crate) election_ticks: u32,
    pub(crate) tick_advance: bool,
    pub(crate) pre_vote: bool,
    pub(crate) strict_reconfig_check: bool,
    pub(crate) learners_max: usize,
    pub(crate) quota_bytes: i64,
    pub(crate) request_bytes_max: usize,
    pub(crate) txn_ops_max: usize,
    pub(crate) streams_max: u32,
    /// Clients that may be connected at once.
    pub connections_max: usize,
    pub(crate) keepalive_ms: u64,
    pub(crate) keepalive_timeout_ms: u64,
    /// Shortest time between two pings of a client. Clients that ping more often are disconnected.
    pub(crate) keepalive_min: Duration,
    pub(crate) snapshot_count: u64,
    pub catch_up_entries: u64,
    pub(crate) wals_max: usize,
    pub(crate) snapshots_max: usize,
    pub(crate) auto_compaction: AutoCompaction,
    pub compact_records: usize,
    pub(crate) compact_pause_ms: u64,
    pub(crate) watch_progress_interval_ms: u64,
    pub lease_checkpoint: bool,
    pub gates: Gates,
    /// Time between two comparisons of all data with the other members. Zero: never.
    pub(crate) corrupt_check_time: Duration,
    /// Time between two comparisons of the hashes that compactions leave. Zero: never.
    pub(crate) compact_hash_check_time: Duration,
    /// Whether this restart removes all other members from the cluster.
    pub(crate) force_new_cluster: bool,
    /// TTL of a simple token after its last use. 0 disables simple tokens.
    pub(crate) auth_token_ttl_ms: u64,
    /// Keys for JWTs. With `None`, simple tokens are used, which members store.
    pub(crate) jwt: Option<Arc<JwtProvider>>,
    pub(crate) bcrypt_cost: u32,
    /// Time between two checks whether a downgrade is complete. `None`: never.
    pub(crate) downgrade_check_ms: Option<u64>,
    pub(crate) no_fsync: bool,
    /// Whether the paths of Go's profiler are served. With `is_debugging` there are more of them.
    pub(crate) pprof: bool,
    pub(crate) is_debugging: bool,
    /// Whether metrics include how long each gRPC method takes.
    pub(crate) metrics_extensive: bool,
    /// Threshold above which applying a request counts as slow.
    pub(crate) warning_apply_ms: u64,
    /// Threshold above which a request is logged as slow.
    pub(crate) warning_request_ms: u64,
    /// Whether the memory of the process is locked, so that it cannot be swapped out.
    pub(crate) locks_memory: bool,
    /// Number of I/O threads for client connections. 0 means as many as the process may use.
    pub(crate) connection_threads: usize,
    /// Whether the JSON gateway under `/v3/` is served.
    pub(crate) gateway: bool,
    /// Origins that browsers may send requests from. Empty, or with `*`: all.
    pub(crate) cors: Vec<String>,
    /// Host names that requests without TLS may name. Empty, or with `*`: all.
    pub(crate) host_whitelist: Vec<String>,
    pub client_tls: tls::Options,
    pub peer_tls: tls::Options,
    pub(crate) reuse_port: bool,
    /// Export of request spans. `None`: off.
    pub tracing: Option<TracingConfig>,
    /// Whether clients are served before there is a leader.
    pub(crate) serves_without_leader: bool,
    /// Recording of everything that the node receives. `None`: off.
    pub(crate) flight_recorder: Option<norn_flight::Options>,
    /// The cluster version does not rise above this one, as (major, minor).
    pub(crate) max_cluster_version: Option<(u64, u64)>,
    /// Bytes of memory that may be held for clients. `None`: a share of the memory limit.
    pub(crate) memory_budget: Option<u64>,
    pub(crate) audit_log: Option<AuditLogConfig>,
    /// The flags that this configuration was made from, for the first log line.
    pub flags: FlagValues,
    /// Warnings to log at startup.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct AuditLogConfig {
    pub path: PathBuf,
    /// The rotation settings, in etcd's JSON format.
    pub(crate) rotation_json: String,
}

impl AuditLogConfig {
    pub(crate) fn read(values: &FlagValues) -> Option<AuditLogConfig> {
        let path = values.text("audit-log");
        if path.is_empty() {
            return None;
        }

        let rotation_json = values.text("audit-log-rotation-config-json").to_owned();
        Some(AuditLogConfig { path: path.into(), rotation_json })
    }
}

const ELECTION_MS_MAX: u64 = 50_000;
/// Default of Go's gRPC server. The flag's value 0 stands for it.
const KEEPALIVE_MIN: Duration = Duration::from_secs(300);
const AUTH_TOKEN_TTL_S: u64 = 300;
const HOUR_MS: u64 = 3_600_000;
/// Largest quota that was tested.
const QUOTA_TESTED_MAX: i64 = 28 << 30;
const REQUEST_SUGGESTED_MAX: u64 = 10 << 20;

impl MemberConfig {
    /// # Errors
    /// The flags are invalid, or contradict each other.
    pub fn from_flags(values: &FlagValues) -> Result<MemberConfig, ConfigError> {
        Self::from_flags_with_host(values, None)
    }

    /// Like [`from_flags`](Self::from_flags), on a machine with the external address `machine`. A
    /// member that listens on all addresses and has no advertise URL advertises that one.
    pub fn from_flags_with_host(
        values: &FlagValues,
        machine: Option<IpAddr>,
    ) -> Result<MemberConfig, ConfigError> {
        check_logging(values)?;
        let values = &listed_member::with_defaults(values, listed_member::host_name)?;
        let name = values.text("name").to_owned();
        let (urls, client_tls) = MemberUrls::from_flags(values, machine)?;
        let (tick_ms, election_ticks) = check_times(values)?;
        check_client_urls_are_advertised(values)?;
        let auto_compaction = auto_compaction(values)?;
        if values.duration("compact-hash-check-time").is_zero() {
            return Err(ConfigError::ZeroCompactHashCheckTime);
        }

        let discovery = Discovery::from_flags(values)?;
        let initial_cluster_text = match discovery {
            Discovery::Flags => urls.initial_cluster(values),
            _ => String::new(),
        };
        let data_dir = values.data_dir();
        let wal_dir = Some(values.text("wal-dir")).filter(|dir| !dir.is_empty());
        let (keepalive_ms, keepalive_timeout_ms) = keepalive_ms(values);
        let gates = Gates::parse(values.text("feature-gates"))?;

        let mut config = MemberConfig {
            // Only a new member needs this list, so the bootstrap reports a malformed one.
            initial_cluster: url::parse_cluster(&initial_cluster_text).unwrap_or_default(),
            initial_cluster_text,
            discovery,
            name,
            data_dir,
            wal_dir: wal_dir.map(PathBuf::from),
            listen_peer_urls: urls.listen_peer_urls,
            listen_client_urls: urls.listen_client_urls,
            listen_client_http_urls: urls.listen_client_http_urls,
            listen_metrics_urls: urls.listen_metrics_urls,
            advertise_peer_urls: urls.advertise_peer_urls,
            advertise_client_urls: urls.advertise_client_urls,
            is_new_cluster: values.text("initial-cluster-state") == "new",
            token: values.text("initial-cluster-token").to_owned(),
            tick_ms,
            election_ticks,
            tick_advance: values.bool("initial-election-tick-advance"),
            pre_vote: values.bool("pre-vote"),
            strict_reconfig_check: values.bool("strict-reconfig-check"),
            learners_max: usize::try_from(values.int("max-learners")).unwrap_or(0),
            quota_bytes: values.int("quota-backend-bytes"),
            // Other limits add to this value, and must not overflow.
            request_bytes_max: values.uint("max-request-bytes").min(isize::MAX as u64) as usize,
            txn_ops_max: values.uint("max-txn-ops") as usize,
            connections_max: usize::MAX,
            streams_max: streams_max(values.uint("max-concurrent-streams")),
            keepalive_ms,
            keepalive_timeout_ms,
            keepalive_min: keepalive_min(values),
            snapshot_count: or_default(values.uint("snapshot-count"), 10_000),
            catch_up_entries: or_default(values.uint("snapshot-catchup-entries"), 5_000),
            wals_max: values.uint("max-wals") as usize,
            snapshots_max: values.uint("max-snapshots") as usize,
            auto_compaction,
            watch_progress_interval_ms: watch_progress_interval_ms(values),
            compact_records: compact_records(values),
            compact_pause_ms: ms_or_default(values, "compaction-sleep-interval", 10),
            downgrade_check_ms: downgrade_check_ms(values),
            lease_checkpoint: gates.is_on("LeaseCheckpoint"),
            gates,
            corrupt_check_time: values.duration("corrupt-check-time"),
            compact_hash_check_time: values.duration("compact-hash-check-time"),
            force_new_cluster: values.bool("force-new-cluster"),
            auth_token_ttl_ms: auth_token_ttl_ms(values)?,
            jwt: JwtProvider::from_flag(values.text("auth-token"))?.map(Arc::new),
            bcrypt_cost: bcrypt_cost(values)?,
            no_fsync: values.bool("unsafe-no-fsync"),
            pprof: values.bool("enable-pprof"),
            is_debugging: Level::parse(values.text("log-level")) == Some(Level::Debug),
            metrics_extensive: values.text("metrics") == "extensive",
            warning_apply_ms: ms_or_default(values, "warning-apply-duration", 100),
            warning_request_ms: ms_or_default(values, "warning-unary-request-duration", 300),
            locks_memory: values.bool("memory-mlock"),
            connection_threads: usize::try_from(values.uint("connection-threads")).unwrap_or(0),
            gateway: values.bool("enable-grpc-gateway"),
            cors: values.list("cors"),
            host_whitelist: values.list("host-whitelist"),
            client_tls,
            peer_tls: tls::Options::for_peers(values)?,
            reuse_port: values.bool("socket-reuse-port"),
            tracing: TracingConfig::from_flags(values)?,
            serves_without_leader: values.bool("serve-without-leader"),
            flight_recorder: flight_recorder(values),
            max_cluster_version: max_cluster_version(values),
            memory_budget: configured_budget(values),
            audit_log: AuditLogConfig::read(values),
            flags: values.clone(),
            warnings: Vec::new(),
        };

        protections::check(&config)?;
        check_token_options(values, config.jwt.as_deref())?;

        config.add_warnings(values);
        Ok(config)
    }

    /// `None` unless `--initial-cluster-state` is `auto` or `join`.
    pub(crate) fn auto_mode(&self) -> Option<AutoMode> {
        AutoMode::read(&self.flags)
    }

    /// Whether the operator has overridden the checks against a second cluster.
    pub(crate) fn skips_cluster_check(&self) -> bool {
        self.flags.bool("skip-cluster-check")
    }

    /// `None` without `--initial-root-password-file`.
    pub(crate) fn root_password_file(&self) -> Option<&std::path::Path> {
        let path = self.flags.text("initial-root-password-file");
        (!path.is_empty()).then(|| std::path::Path::new(path))
    }

    /// Which verifiers must accept the certificates of clients and peers.
    pub(crate) fn cert_verification(&self) -> Verification {
        if self.flags.bool("strict-cert-verification") {
            Verification::Strict
        } else {
            Verification::Compatible
        }
    }

    /// `--max-keys-per-prefix`, which the flag parser has validated.
    pub(crate) fn key_limits(&self) -> Vec<norn_node::KeyLimit> {
        key_limits::parse(self.flags.text("max-keys-per-prefix")).unwrap_or_default()
    }

    /// The limit on memory that is held for clients, in bytes.
    pub(crate) fn memory_budget_bytes(&self) -> usize {
        memory_budget::bytes(self.memory_budget)
    }

    /// The budget for the present memory limit, if `--memory-budget` is not set.
    pub(crate) fn default_memory_budget_bytes() -> usize {
        memory_budget::bytes(None)
    }

    fn add_warnings(&mut self, values: &FlagValues) {
        let mut warn = |text: &str| self.warnings.push(text.to_owned());
        if self.name == "default" {
            warn(
                "it isn't recommended to use default name, please set a value for --name. Note \
                 that etcd might run into issue when multiple members have the same default name",
            );
        }
        if values.text("data-dir").is_empty() {
            warn("'data-dir' was empty; using default");
        }
        for warning in values.deprecation_warnings() {
            warn(warning);
        }

        // As in etcd, these values are accepted, although they do not do what they say.
        if !matches!(values.text("metrics"), "" | "basic" | "extensive") {
            warn("--metrics is neither basic nor extensive: using basic");
        }
        if matches!(self.auto_compaction, AutoCompaction::Revision { .. })
            && values.text("auto-compaction-retention").parse::<i64>().is_err()
        {
            warn(
                "--auto-compaction-retention is a duration, so each of its nanoseconds counts as \
                 a revision: set --auto-compaction-mode=periodic, or a number of revisions",
            );
        }
        if u64::from(self.bcrypt_cost) != values.uint("bcrypt-cost") {
            warn("--bcrypt-cost is below 4: using 10");
        }

        deprecated_flag_warnings(values, &mut warn);
        if self.listen_client_http_urls.is_empty() {
            warn(
                "Running http and grpc server on single port. This is not recommended for \
                 production.",
            );
        }
        if self.quota_bytes > QUOTA_TESTED_MAX {
            warn("the quota is larger than any store that was tried (28 GiB)");
        }
        if self.request_bytes_max as u64 > REQUEST_SUGGESTED_MAX {
            warn("exceeded recommended request limit");
        }

        for (name, why) in NO_EFFECT {
            if values.is_set(name) {
                warn(&format!("--{name} has no effect: {why}"));
            }
        }
        for (name, why) in gates::NO_EFFECT {
            if values.text("feature-gates").contains(name) {
                warn(&format!("the feature gate {name} has no effect: {why}"));
            }
        }
        for name in self.client_tls.missing_suites() {
            warn(&format!("cipher suite {name} is not offered by norn"));
        }
    }
}

fn deprecated_flag_warnings(values: &FlagValues, warn: &mut impl FnMut(&str)) {
    if values.is_set("max-snapshots") {
        warn("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.");
    }
    if values.text("discovery-fallback") == "proxy" {
        warn("--discovery-fallback=proxy is deprecated and has no effect: the v2 proxy is gone");
    }
    if values.is_set("v2-deprecation") {
        warn(
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default \
                 value is enforced, ignoring user input.",
        );
    }
}

fn check_client_urls_are_advertised(values: &FlagValues) -> Result<(), ConfigError> {
    let is_listening = values.is_set("listen-client-urls") && !values.is_file;
    if is_listening && !values.is_set("advertise-client-urls") {
        return Err(ConfigError::NoAdvertiseClientUrls);
    }
    Ok(())
}

/// The interval and the timeout of pings. If one of the two is 0, the defaults of Go's gRPC count.
fn keepalive_ms(values: &FlagValues) -> (u64, u64) {
    let interval = values.duration_ms("grpc-keepalive-interval");
    let timeout = values.duration_ms("grpc-keepalive-timeout");
    match (interval, timeout) {
        (0, _) | (_, 0) => (2 * HOUR_MS, 20_000),
        // Go's gRPC pings at most once a second.
        (interval, timeout) => (interval.max(1_000), timeout),
    }
}

fn keepalive_min(values: &FlagValues) -> Duration {
    match values.duration("grpc-keepalive-min-time") {
        Duration::ZERO => KEEPALIVE_MIN,
        min => min,
    }
}

fn watch_progress_interval_ms(values: &FlagValues) -> u64 {
    ms_or_default(values, "watch-progress-notify-interval", 600_000).max(100)
}

fn compact_records(values: &FlagValues) -> usize {
    match usize::try_from(values.int("compaction-batch-limit")) {
        Ok(0) | Err(_) => 1_000,
        Ok(records) => records,
    }
}

fn auth_token_ttl_ms(values: &FlagValues) -> Result<u64, ConfigError> {
    Ok(match values.text("auth-token").split(',').next() {
        Some("simple") => {
            or_default(values.uint("auth-token-ttl"), AUTH_TOKEN_TTL_S).saturating_mul(1_000)
        }
        Some("") | None => 0,
        // JWTs carry their own expiry, so this value is not used for them.
        Some("jwt") => 300_000,
        Some(_) => return Err(ConfigError::UnknownTokenType),
    })
}

/// Refuses the settings for tokens that would be ignored.
fn check_token_options(values: &FlagValues, jwt: Option<&JwtProvider>) -> Result<(), ConfigError> {
    if let Some(option) = jwt::unknown_options(values.text("auth-token")).next() {
        return Err(ConfigError::UnknownTokenOption(option.to_owned()));
    }

    // Templates often spell out the default, which asks for nothing.
    let ttl_s = or_default(values.uint("auth-token-ttl"), AUTH_TOKEN_TTL_S);
    let is_outlived = jwt.is_some_and(|jwt| jwt.ttl() > Duration::from_secs(ttl_s));
    if is_outlived && ttl_s != AUTH_TOKEN_TTL_S {
        return Err(ConfigError::TokenTtlWithJwt { ttl_s });
    }
    Ok(())
}

fn bcrypt_cost(values: &FlagValues) -> Result<u32, ConfigError> {
    match values.uint("bcrypt-cost") {
        ..4 => Ok(10),
        cost @ 4..=31 => Ok(cost as u32),
        _ => Err(ConfigError::BcryptCostTooHigh),
    }
}

/// `--memory-budget`, which the flag parser has validated.
pub(crate) fn configured_budget(values: &FlagValues) -> Option<u64> {
    memory_budget::parse(values.text("memory-budget")).ok().flatten()
}

pub(crate) fn max_cluster_version(values: &FlagValues) -> Option<(u64, u64)> {
    norn_node::parse_version(values.text("max-cluster-version"))
}

/// Time between two checks of a downgrade, as etcd reads the flag. 0 is never; a negative value is
/// as often as possible.
fn downgrade_check_ms(values: &FlagValues) -> Option<u64> {
    let name = "downgrade-check-time";
    (!values.is_zero_duration(name)).then(|| values.duration_ms(name))
}

/// A flag's duration, or the default if it is exactly 0. One nanosecond is not 0: it becomes 0 ms,
/// and means at once.
fn ms_or_default(values: &FlagValues, name: &str, default: u64) -> u64 {
    if values.is_zero_duration(name) { default } else { values.duration_ms(name) }
}

/// Options of the flight recorder: the directory and the size of the recording.
fn flight_recorder(values: &FlagValues) -> Option<norn_flight::Options> {
    let dir = Some(values.text("flight-recorder")).filter(|dir| !dir.is_empty())?;
    Some(norn_flight::Options {
        dir: PathBuf::from(dir),
        bytes_max: values.uint("flight-recorder-max-bytes"),
        digests: values.bool("flight-recorder-digests"),
        build: concat!("Norn ", env!("CARGO_PKG_VERSION")).into(),
    })
}

fn or_default(value: u64, default: u64) -> u64 {
    if value == 0 { default } else { value }
}

fn check_logging(values: &FlagValues) -> Result<(), ConfigError> {
    match values.text("logger") {
        "zap" => {}
        "capnslog" => return Err(ConfigError::RemovedLogger),
        other => return Err(ConfigError::UnknownLogger(other.to_owned())),
    }

    let level = values.text("log-level");
    if Level::parse(level).is_none() {
        return Err(ConfigError::UnknownLogLevel(level.to_owned()));
    }
    Ok(())
}

/// Checks the heartbeat interval and the election timeout. Returns the first in milliseconds, and
/// the second in heartbeats.
fn check_times(values: &FlagValues) -> Result<(u64, u32), ConfigError> {
    let heartbeat = values.uint("heartbeat-interval");
    let election = values.uint("election-timeout");
    if heartbeat == 0 {
        return Err(ConfigError::ZeroHeartbeatInterval);
    }
    if election == 0 {
        return Err(ConfigError::ZeroElectionTimeout);
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(ConfigError::ElectionTimeoutTooShort {
            election_ms: election,
            heartbeat_ms: heartbeat,
        });
    }
    if election > ELECTION_MS_MAX {
        return Err(ConfigError::ElectionTimeoutTooLong { election_ms: election });
    }

    Ok((heartbeat, (election / heartbeat) as u32))
}

fn auto_compaction(values: &FlagValues) -> Result<AutoCompaction, ConfigError> {
    let text = values.text("auto-compaction-retention");
    let is_periodic = matches!(values.text("auto-compaction-mode"), "periodic" | "");
    let number = text.parse().ok().and_then(|number: i64| u64::try_from(number).ok());
    let ns = match number {
        Some(number) => number.cast_signed(),
        None if text.is_empty() => 0,
        None => parse_duration_ns(text)
            .ok_or_else(|| ConfigError::CompactionRetention(text.to_owned()))?,
    };
    if ns <= 0 {
        return Ok(AutoCompaction::Off);
    }

    Ok(match (is_periodic, number) {
        (true, Some(hours)) => {
            AutoCompaction::Periodic { retention_ms: hours.saturating_mul(HOUR_MS) }
        }
        (true, None) => {
            AutoCompaction::Periodic { retention_ms: (ns / 1_000_000).max(1).cast_unsigned() }
        }
        (false, _) => AutoCompaction::Revision { retention: ns },
    })
}

/// The limit that `--max-concurrent-streams` sets. Zero means none.
pub(crate) fn streams_max(flag: u64) -> u32 {
    u32::try_from(flag).ok().filter(|streams| *streams > 0).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(list: &[&str]) -> Result<MemberConfig, ConfigError> {
        let args: Vec<String> = list.iter().map(|a| (*a).to_owned()).collect();
        MemberConfig::from_flags(&flags::parse(&args, []).unwrap())
    }

    #[test]
    fn defaults_match_etcd() {
        let config = config(&["--name=m1"]).unwrap();
        assert_eq!(config.initial_cluster_text, "m1=http://localhost:2380");
        assert_eq!((config.tick_ms, config.election_ticks), (100, 10));
        assert_eq!(config.data_dir, PathBuf::from("m1.etcd"));
    }

    #[test]
    fn keepalive_min_time_defaults_when_not_positive() {
        let min = |text: &str| {
            config(&[&format!("--grpc-keepalive-min-time={text}")]).unwrap().keepalive_min
        };
        assert_eq!(min("1ns"), Duration::from_nanos(1));
        assert_eq!(min("0s"), KEEPALIVE_MIN);
        assert_eq!(min("-1s"), KEEPALIVE_MIN);
    }

    #[test]
    fn wildcard_listener_advertises_the_default_host() {
        let at = |list: &[&str]| {
            let args: Vec<String> = list.iter().map(|a| (*a).to_owned()).collect();
            let values = flags::parse(&args, []).unwrap();
            MemberConfig::from_flags_with_host(&values, Some([10, 1, 2, 3].into())).unwrap()
        };
        let config = at(&["--name=m1", "--listen-peer-urls=http://0.0.0.0:2380"]);
        assert_eq!(config.advertise_peer_urls, ["http://10.1.2.3:2380"]);
        assert_eq!(config.initial_cluster_text, "m1=http://10.1.2.3:2380");
        let explicit = "--initial-advertise-peer-urls=http://me:2380";
        let config = at(&["--name=m1", "--listen-peer-urls=http://0.0.0.0:2380", explicit]);
        assert_eq!(config.advertise_peer_urls, ["http://me:2380"]);
        assert_eq!(at(&["--name=m1"]).advertise_peer_urls, ["http://localhost:2380"]);
        let file = file::read("listen-client-urls: http://0.0.0.0:1").unwrap();
        let config = MemberConfig::from_flags_with_host(&file, Some([10, 1, 2, 3].into()));
        assert_eq!(config.unwrap().advertise_client_urls, ["http://10.1.2.3:1"]);
    }

    #[test]
    fn invalid_flags_have_etcd_error_messages() {
        let text = |list: &[&str]| config(list).map(drop).unwrap_err().to_string();
        assert_eq!(
            text(&["--election-timeout=400"]),
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]"
        );
        assert_eq!(
            text(&["--election-timeout=60000"]),
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms"
        );
        assert_eq!(
            text(&["--listen-client-urls=http://127.0.0.1:1"]),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
        assert_eq!(
            text(&["--listen-peer-urls=http://example.com:1"]),
            "expected IP in URL for binding (http://example.com:1)"
        );
        assert_eq!(
            text(&["--auto-compaction-retention=foo"]),
            "error parsing CompactionRetention: time: invalid duration \"foo\""
        );
        assert_eq!(text(&["--logger=capnslog"]), "--logger=capnslog is removed in v3.5");
    }

    #[test]
    fn parses_the_pace_of_background_work() {
        let paced =
            config(&["--compaction-batch-limit=7", "--compaction-sleep-interval=3s"]).unwrap();
        assert_eq!((paced.compact_records, paced.compact_pause_ms), (7, 3_000));
        let every_ms = |flag| config(&[flag]).unwrap().downgrade_check_ms;
        assert_eq!(every_ms("--downgrade-check-time=2s"), Some(2_000));
        assert_eq!(every_ms("--downgrade-check-time=0"), None);
    }

    #[test]
    fn parses_auto_compaction_retention() {
        let mode = |list: &[&str]| config(list).unwrap().auto_compaction;
        let retention_ms = 2 * HOUR_MS;
        assert_eq!(
            mode(&["--auto-compaction-retention=2"]),
            AutoCompaction::Periodic { retention_ms }
        );
        assert_eq!(
            mode(&["--auto-compaction-retention=10m"]),
            AutoCompaction::Periodic { retention_ms: 600_000 }
        );
        assert_eq!(
            mode(&["--auto-compaction-retention=1000", "--auto-compaction-mode=revision"]),
            AutoCompaction::Revision { retention: 1000 }
        );
    }
}
