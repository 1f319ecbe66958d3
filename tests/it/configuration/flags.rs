//! Every flag has an effect, or a log line explains why it has none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use norn_tests::command::{run, server_is_etcd, server_path};
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Evidence that a flag has an effect.
enum FlagEvidence {
    /// The server's startup log line has this value: flag, field, value.
    AtStart(&'static str, &'static str, fn() -> Value),
    /// A server with this flag logs a line: flag, text.
    InLog(&'static str, &'static str),
    /// Tests in this file set the flag and check its effect.
    In(&'static str),
}
use FlagEvidence::{AtStart, In, InLog};

const FLAGS: &[(&str, FlagEvidence)] = &[
    ("name", In("api/http.rs")),
    ("data-dir", In("backup_and_repair/offline.rs")),
    ("wal-dir", In("configuration/flags.rs")),
    ("snapshot-count", In("storage/restart.rs")),
    ("snapshot-catchup-entries", In("storage/restart.rs")),
    ("heartbeat-interval", In("cluster/leaderless.rs")),
    ("election-timeout", In("cluster/leaderless.rs")),
    (
        "initial-election-tick-advance",
        AtStart("false", "initial-election-tick-advance", || json!(false)),
    ),
    ("listen-peer-urls", In("configuration/addresses.rs")),
    ("listen-client-urls", In("configuration/addresses.rs")),
    ("listen-client-http-urls", In("api/http.rs")),
    ("listen-metrics-urls", In("overload/descriptors.rs")),
    ("max-snapshots", AtStart("7", "max-snapshots", || json!(7))),
    ("max-wals", AtStart("8", "max-wals", || json!(8))),
    ("memory-mlock", In("configuration/flags.rs")),
    ("quota-backend-bytes", In("storage/space_reuse.rs")),
    ("backend-bbolt-freelist-type", InLog("map", "there is no bbolt backend")),
    ("backend-batch-interval", InLog("1s", "--backend-batch-interval has no effect")),
    ("backend-batch-limit", InLog("5", "--backend-batch-limit has no effect")),
    ("max-txn-ops", In("api/invalid_input.rs")),
    ("max-request-bytes", In("api/limits.rs")),
    ("max-concurrent-streams", In("connections/keepalive.rs")),
    ("grpc-keepalive-min-time", In("connections/keepalive.rs")),
    ("grpc-keepalive-interval", In("connections/keepalive.rs")),
    ("grpc-keepalive-timeout", In("connections/keepalive.rs")),
    ("socket-reuse-port", In("configuration/flags.rs")),
    ("socket-reuse-address", AtStart("true", "socket-reuse-address", || json!("true"))),
    ("enable-grpc-gateway", In("api/gateway.rs")),
    ("raft-read-timeout", InLog("6s", "--raft-read-timeout has no effect")),
    ("raft-write-timeout", InLog("6s", "--raft-write-timeout has no effect")),
    ("feature-gates", In("backup_and_repair/corruption.rs")),
    ("initial-advertise-peer-urls", In("configuration/addresses.rs")),
    ("advertise-client-urls", In("security/tls.rs")),
    ("initial-cluster", In("backup_and_repair/corruption.rs")),
    ("initial-cluster-state", In("api/invalid_input.rs")),
    ("initial-cluster-token", In("cluster/member.rs")),
    ("discovery-token", In("cluster/discovery.rs")),
    ("discovery-endpoints", In("cluster/discovery.rs")),
    ("discovery-dial-timeout", AtStart("3s", "discovery-dial-timeout", || json!("3s"))),
    ("discovery-request-timeout", AtStart("4s", "discovery-request-timeout", || json!("4s"))),
    ("discovery-keepalive-time", AtStart("7s", "discovery-keepalive-time", || json!("7s"))),
    ("discovery-keepalive-timeout", AtStart("8s", "discovery-keepalive-timeout", || json!("8s"))),
    (
        "discovery-insecure-transport",
        AtStart("false", "discovery-insecure-transport", || json!(false)),
    ),
    (
        "discovery-insecure-skip-tls-verify",
        AtStart("true", "discovery-insecure-skip-tls-verify", || json!(true)),
    ),
    ("discovery-cert", AtStart("c.pem", "discovery-cert", || json!("c.pem"))),
    ("discovery-key", AtStart("k.pem", "discovery-key", || json!("k.pem"))),
    ("discovery-cacert", AtStart("a.pem", "discovery-cacert", || json!("a.pem"))),
    ("discovery-user", In("cluster/discovery.rs")),
    ("discovery-password", In("cluster/discovery.rs")),
    ("discovery-fallback", InLog("proxy", "--discovery-fallback=proxy is deprecated")),
    ("discovery-srv", In("cluster/discovery.rs")),
    ("discovery-srv-name", In("cluster/discovery.rs")),
    ("strict-reconfig-check", In("configuration/flags.rs")),
    ("pre-vote", In("api/invalid_input.rs")),
    ("auto-compaction-retention", AtStart("9h", "auto-compaction-retention", || json!("9h"))),
    ("auto-compaction-mode", In("configuration/flags.rs")),
    ("v2-deprecation", InLog("write-only", "--v2-deprecation is deprecated")),
    ("cert-file", In("security/tls.rs")),
    ("key-file", In("security/tls.rs")),
    ("client-cert-file", InLog("c.pem", "--client-cert-file has no effect")),
    ("client-key-file", InLog("k.pem", "--client-key-file has no effect")),
    ("client-cert-auth", In("security/tls.rs")),
    ("client-crl-file", In("security/tls.rs")),
    ("trusted-ca-file", In("security/tls.rs")),
    ("client-cert-allowed-hostname", In("security/tls.rs")),
    ("auto-tls", In("security/tls.rs")),
    ("peer-cert-file", In("security/tls.rs")),
    ("peer-key-file", In("security/tls.rs")),
    ("peer-client-cert-file", In("security/certificates.rs")),
    ("peer-client-key-file", In("security/certificates.rs")),
    ("peer-client-cert-auth", In("security/tls.rs")),
    ("peer-trusted-ca-file", In("security/tls.rs")),
    ("peer-auto-tls", In("security/tls.rs")),
    ("peer-crl-file", In("security/tls.rs")),
    ("peer-cert-allowed-cn", In("security/tls.rs")),
    ("peer-cert-allowed-hostname", In("security/tls.rs")),
    (
        "peer-skip-client-san-verification",
        AtStart("true", "peer-skip-client-san-verification", || json!("true")),
    ),
    ("self-signed-cert-validity", In("security/rotation.rs")),
    ("cipher-suites", In("security/tls.rs")),
    ("tls-min-version", In("security/tls.rs")),
    ("tls-max-version", In("security/tls.rs")),
    ("cors", In("api/gateway.rs")),
    ("host-whitelist", In("api/gateway.rs")),
    ("auth-token", In("api/auth.rs")),
    ("auth-token-ttl", In("api/auth.rs")),
    ("bcrypt-cost", In("api/auth.rs")),
    ("logger", In("configuration/flags.rs")),
    ("log-outputs", In("configuration/flags.rs")),
    ("log-level", In("api/http.rs")),
    ("log-format", In("configuration/flags.rs")),
    ("enable-log-rotation", In("configuration/flags.rs")),
    ("log-rotation-config-json", In("configuration/flags.rs")),
    ("metrics", In("observability/metrics.rs")),
    ("enable-pprof", In("api/http.rs")),
    ("warning-apply-duration", In("configuration/flags.rs")),
    ("warning-unary-request-duration", In("configuration/flags.rs")),
    ("enable-distributed-tracing", In("observability/tracing.rs")),
    ("distributed-tracing-address", In("observability/tracing.rs")),
    ("distributed-tracing-service-name", In("observability/tracing.rs")),
    ("distributed-tracing-instance-id", In("observability/tracing.rs")),
    ("distributed-tracing-sampling-rate", In("observability/tracing.rs")),
    ("corrupt-check-time", In("backup_and_repair/corruption.rs")),
    ("compact-hash-check-time", In("backup_and_repair/corruption.rs")),
    ("compaction-batch-limit", AtStart("50", "compaction-batch-limit", || json!("50"))),
    ("compaction-sleep-interval", AtStart("20ms", "compaction-sleep-interval", || json!("20ms"))),
    ("watch-progress-notify-interval", In("api/watch.rs")),
    ("downgrade-check-time", AtStart("9s", "downgrade-check-interval", || json!("9s"))),
    (
        "bootstrap-defrag-threshold-megabytes",
        InLog("5", "--bootstrap-defrag-threshold-megabytes has no effect"),
    ),
    ("max-learners", In("api/limits.rs")),
    ("force-new-cluster", In("backup_and_repair/offline.rs")),
    ("max-cluster-version", In("migrating/rollback.rs")),
    ("serve-without-leader", In("configuration/flags.rs")),
    ("skip-cluster-check", In("incidents/two_clusters.rs")),
    ("connection-threads", In("connections/threads.rs")),
    ("memory-budget", In("overload/memory_budget.rs")),
    ("max-keys-per-prefix", In("overload/key_limits.rs")),
    ("initial-root-password-file", In("security/initial_auth.rs")),
    ("strict-cert-verification", In("security/strict_verification.rs")),
    ("audit-log", In("observability/audit_log.rs")),
    ("audit-log-rotation-config-json", In("observability/audit_log.rs")),
    ("flight-recorder", In("observability/flight.rs")),
    ("flight-recorder-digests", In("observability/flight.rs")),
    ("flight-recorder-max-bytes", In("observability/flight.rs")),
    ("unsafe-no-fsync", In("configuration/flags.rs")),
    ("config-file", In("configuration/config.rs")),
    ("version", In("api/invalid_input.rs")),
];

fn is_set_in(file: &str, flag: &str) -> bool {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("it").join(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let names = [
        format!("--{flag}="),
        format!("--{flag}\""),
        format!("\"{flag}\": "),
        format!("set_all(\"{flag}\""),
    ];
    names.iter().any(|name| text.contains(name.as_str()))
}

fn startup_log_line(server: &mut Server) -> Value {
    let line = server.wait_log("\"starting an etcd server\"");
    serde_json::from_str(&line).expect("a line is JSON")
}

#[test]
fn every_flag_has_an_effect_or_logs_why_not() {
    if server_is_etcd() {
        return;
    }
    let help = run(Command::new(server_path()).arg("--help"), TIMEOUT).ok();
    let known: BTreeSet<&str> =
        help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next()).collect();
    let listed: BTreeSet<&str> = FLAGS.iter().map(|(flag, _)| *flag).collect();
    assert_eq!(known, listed, "--help and the list of this test");

    let mut setup = ServerSetup::single_member();
    for (flag, evidence) in FLAGS {
        if let AtStart(value, ..) | InLog(value, _) = evidence {
            setup = setup.flag(format!("--{flag}={value}"));
        }
    }
    let mut server = Server::start_with(setup);
    let line = startup_log_line(&mut server);
    let mut missing = Vec::new();
    for (flag, evidence) in FLAGS {
        let has_evidence = match evidence {
            AtStart(_, field, value) => line[field] == value(),
            InLog(_, text) => server.lines().iter().any(|line| line.contains(text)),
            In(file) => is_set_in(file, flag),
        };
        if !has_evidence {
            missing.push(*flag);
        }
    }
    assert!(missing.is_empty(), "no evidence that these have an effect: {missing:?}\n{line:#}");
}

#[tokio::test]
async fn wal_logging_and_tuning_flags_take_effect() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("wal");
    let log = dir.path().join("log");
    let setup = ServerSetup::single_member()
        .flag(format!("--wal-dir={}", wal.display()))
        .flag(format!("--log-outputs={}", log.display()))
        .flag("--enable-log-rotation=true")
        .flag("--log-rotation-config-json={\"maxsize\": 1, \"maxbackups\": 1}")
        .flag("--log-format=console")
        .flag("--logger=zap")
        .flag("--unsafe-no-fsync=true")
        .flag("--memory-mlock=true")
        .flag("--strict-reconfig-check=false")
        .flag("--warning-apply-duration=1ns")
        .flag("--warning-unary-request-duration=1ns");
    let mut server = Server::prepare(setup);
    server.launch();
    norn_tests::server::wait_listening(&server.client_address());
    let client = server.client();
    norn_tests::poll::until_async("a put", TIMEOUT, async || client.put(put("k", "v")).await.ok())
        .await;
    assert!(std::fs::read_dir(&wal).unwrap().count() > 0, "the log is elsewhere");
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let is_locked = !status.contains("VmLck:\t       0 kB");
    // Without the strict check, a single-member cluster accepts two members that are not running.
    for url in ["http://127.0.0.1:1", "http://127.0.0.1:2"] {
        let added = tokio::time::timeout(Duration::from_millis(500), client.member_add(url, false));
        assert!(!matches!(added.await, Ok(Err(status)) if status.message().contains("unhealthy")));
    }
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(text.lines().all(|line| !line.starts_with('{')), "expected console format: {text}");
    assert!(is_locked || text.contains("memory is not locked"), "{status}");
    for line in ["request stats", "apply request took too long"] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[test]
fn socket_reuse_port_lets_two_servers_share_a_port() {
    let setup = ServerSetup::single_member().flag("--socket-reuse-port=true");
    let first = Server::start_with(setup.clone());
    let url = first.client_url();
    let mut second = Server::prepare(setup.flag(format!("--listen-client-urls={url}")));
    second.launch();
    second.wait_log("ready to serve client requests");
}

#[test]
fn a_full_log_file_is_rotated_beside_stderr() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("member.log");
    std::fs::write(&log, vec![b'\n'; 1 << 20]).unwrap();
    let setup = ServerSetup::single_member()
        .flag(format!("--log-outputs=stderr,{}", log.display()))
        .flag("--enable-log-rotation=true")
        .flag("--log-rotation-config-json={\"maxsize\": 1}");
    Server::start_with(setup).terminate();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    assert!(std::fs::read_to_string(log).unwrap().starts_with('{'));
}

/// Only a lower bound is checked, which holds on a slow machine too.
#[test]
fn the_first_election_can_wait_for_a_whole_timeout() {
    let started = Instant::now();
    let setup = ServerSetup::default()
        .flag("--initial-election-tick-advance=false")
        .flag("--election-timeout=2000");
    // A sole voter never waits.
    norn_tests::Cluster::start_with(2, &setup);
    assert!(started.elapsed() >= Duration::from_millis(1_900), "{:?}", started.elapsed());
}

/// Templates often produce such values. The test also passes with etcd.
#[test]
fn unusual_values_that_etcd_accepts_are_accepted() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let url = server.client_url();
    let dir = server.dir().display().to_string();
    std::fs::write(format!("{dir}/secret"), "secret").unwrap();
    server.setup.flags.extend([
        "--feature-gates=InitialCorruptCheck=True, CompactHashCheck = 1".to_owned(),
        "--auto-compaction-retention=".to_owned(),
        "--log-format=".to_owned(),
        format!("--log-outputs=stderr,{dir}/missing/member.log,stderr"),
        "--enable-log-rotation".to_owned(),
        "--log-rotation-config-json={\"maxsize\": null}".to_owned(),
        format!("--listen-client-urls={url},{url}"),
        format!("--auth-token=jwt,sign-method=HS256,priv-key={dir}/secret,ttl=0"),
        "--".to_owned(),
    ]);
    server.launch();
    server.wait_ready();
}

#[test]
fn only_a_new_member_needs_a_valid_initial_cluster() {
    let mut server = Server::start();
    server.setup.initial_cluster = Some("a=http://h:1/".to_owned());
    server.crash_and_restart();
    server.kill();
    server.wipe();
    server.launch();
    server.wait_log("error setting up initial cluster: URL must not contain a path");
    assert!(!server.wait_exit(TIMEOUT).success());
}

#[test]
fn invalid_flag_values_are_rejected() {
    let cases: BTreeMap<&str, &str> = [
        ("--tls-min-version=TLS1.1", "unexpected TLS version"),
        ("--tls-max-version=x", "unexpected TLS version"),
        ("--logger=other", "unknown logger option"),
        ("--auto-compaction-mode=often", "invalid value"),
        ("--max-cluster-version=3.5.21", "must be 3.5, 3.6 or 3.7"),
    ]
    .into();
    for (flag, text) in cases {
        let refused = run(Command::new(server_path()).arg(flag), TIMEOUT);
        assert!(!refused.status.success() && refused.stderr.contains(text), "{flag}: {refused:?}");
    }
    for flags in [
        ["--auto-tls", "--self-signed-cert-validity=0"],
        ["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"],
    ] {
        let refused = run(Command::new(server_path()).args(flags), TIMEOUT);
        assert!(!refused.status.success(), "{flags:?}: {refused:?}");
    }
}

/// With `--serve-without-leader`, the only survivor of three members serves serializable reads and
/// snapshots.
#[tokio::test]
async fn serve_without_leader_allows_serializable_reads_and_snapshots() {
    if server_is_etcd() {
        return;
    }
    let mut cluster = norn_tests::Cluster::start(3);
    cluster.leader().await;
    // The commit index of a write reaches the disk only with the next write.
    for key in ["k", "later"] {
        cluster.servers[0].client().put(put(key, "v")).await.unwrap();
    }
    cluster.assert_same_hash().await;
    cluster.servers.truncate(1);
    let survivor = &mut cluster.servers[0];
    survivor.kill();
    survivor.setup = survivor.setup.clone().flag("--serve-without-leader=true");
    survivor.launch();
    survivor.wait_log("serving clients without a leader");
    let client = survivor.client();
    let read = norn_tests::pb::RangeRequest { serializable: true, ..norn_tests::req::get("k") };
    assert_eq!(client.range(read).await.unwrap().kvs[0].value, "v");
    let saved = survivor.dir().join("saved.db");
    let mut command = Command::new(norn_tests::command::nornctl_path());
    command.arg(format!("--endpoints={}", survivor.client_address()));
    run(command.args(["snapshot", "save"]).arg(&saved), TIMEOUT).ok();
    assert!(std::fs::metadata(&saved).unwrap().len() > 0);
}
