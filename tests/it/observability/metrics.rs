//! The Prometheus metrics page. It has every etcd metric, with its type, labels and buckets, and
//! the values that dashboards use change as expected.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use norn_tests::command::nornbench_path;
use norn_tests::http::{exchange_with, get};
use norn_tests::poll::{until, until_async};
use norn_tests::req;
use norn_tests::{Cluster, Server, ServerSetup};

/// Metrics of a single member of etcd 3.7.1 after three puts and a get: name, type, names of
/// labels, bounds of buckets. Metrics of the Go runtime are left out.
const FAMILIES: &str = include_str!("metrics.txt");

/// The metrics of one scrape.
#[derive(Debug, Default)]
struct MetricsPage {
    types: BTreeMap<String, String>,
    labels: BTreeMap<String, BTreeSet<String>>,
    bounds: BTreeMap<String, Vec<String>>,
    /// Values, by name and labels as the page writes them.
    samples: BTreeMap<String, f64>,
}

impl MetricsPage {
    fn scrape(address: &str) -> MetricsPage {
        let response = get(address, "/metrics");
        assert_eq!(response.status, 200);
        let mut page = MetricsPage::default();
        for line in response.text().lines() {
            if let Some(typed) = line.strip_prefix("# TYPE ") {
                let (name, kind) = typed.split_once(' ').expect("a name and a type");
                page.types.insert(name.to_owned(), kind.to_owned());
            } else if !line.starts_with('#') {
                page.add_sample(line);
            }
        }
        page
    }

    fn add_sample(&mut self, line: &str) {
        let (name, value) = line.rsplit_once(' ').expect("a name and a value");
        let value = value.parse().unwrap_or_else(|_| panic!("no number: {line}"));
        assert!(self.samples.insert(name.to_owned(), value).is_none(), "twice: {line}");
        let (base, labels) = name.split_once('{').unwrap_or((name, ""));
        let family = ["_bucket", "_sum", "_count"]
            .iter()
            .filter_map(|suffix| base.strip_suffix(suffix))
            .find(|family| self.types.contains_key(*family))
            .unwrap_or(base)
            .to_owned();
        assert!(self.types.contains_key(&family), "without a type: {line}");
        for pair in labels.trim_end_matches('}').split("\",").filter(|pair| !pair.is_empty()) {
            let (label, value) = pair.split_once("=\"").expect("a label and its value");
            if label == "le" {
                let bounds = self.bounds.entry(family.clone()).or_default();
                let bound = value.trim_end_matches('"').to_owned();
                if !bounds.contains(&bound) {
                    bounds.push(bound);
                }
            } else {
                self.labels.entry(family.clone()).or_default().insert(label.to_owned());
            }
        }
    }

    /// Sum of all samples with this name whose labels contain all of these substrings.
    fn sum(&self, name: &str, needles: &[&str]) -> f64 {
        let is_match = |key: &str| {
            let base = key.split_once('{').map_or(key, |(base, _)| base);
            base == name && needles.iter().all(|word| key.contains(word))
        };
        self.samples.iter().filter(|(key, _)| is_match(key)).map(|(_, value)| value).sum()
    }
}

/// Description of a metric, in the form of the table.
fn describe_family(page: &MetricsPage, name: &str) -> String {
    let or_none = |list: Vec<String>| if list.is_empty() { "-".to_owned() } else { list.join(",") };
    let labels = page.labels.get(name).into_iter().flatten().cloned().collect();
    let bounds = page.bounds.get(name).cloned().unwrap_or_default();
    format!("{name} {} {} {}", page.types[name], or_none(labels), or_none(bounds))
}

#[test]
fn scrape_is_compressed_for_a_client_that_asks() {
    let server = Server::start();
    let headers = [("Accept-Encoding", "zstd, gzip")];

    let response = exchange_with(&server.client_address(), "GET", "/metrics", &headers, b"");
    assert_eq!(response.header("content-encoding"), Some("gzip"));

    let text = std::io::read_to_string(flate2::read::GzDecoder::new(&response.body[..])).unwrap();
    assert!(text.contains("etcd_server_has_leader 1") && response.body.len() < text.len() / 5);
}

#[test]
fn reads_are_counted_once_across_connection_threads() {
    let server = Server::start_with(ServerSetup::single_member().flag("--connection-threads=3"));
    let load = Command::new(nornbench_path())
        .args(["range", "--endpoints", &server.client_url(), "--duration=2s"])
        .args(["--clients=200", "--conns=20"])
        .output()
        .expect("nornbench runs");
    assert!(load.status.success(), "{load:?}");
    let reads = until("the last counts", Duration::from_secs(20), || {
        let page = MetricsPage::scrape(&server.client_address());
        let started = page.sum("grpc_server_started_total", &["\"Range\""]);
        let handled = page.sum("grpc_server_handled_total", &["\"Range\"", "\"OK\""]);
        (started == handled).then_some((page, handled))
    });
    let (page, reads) = reads;
    assert!(reads > 1_000.0, "{reads} reads");
    for (name, needles) in [
        ("grpc_server_msg_received_total", &["\"Range\""][..]),
        ("grpc_server_msg_sent_total", &["\"Range\""]),
        ("etcd_server_request_duration_seconds_count", &["\"Range\"", "\"true\""]),
        ("etcd_server_range_duration_seconds_count", &["\"true\""]),
        ("etcd_mvcc_range_total", &[]),
    ] {
        assert_eq!(page.sum(name, needles), reads, "{name}");
    }
}

#[tokio::test]
async fn metric_families_match_etcd_exactly() {
    let server = Server::start();
    let client = server.client();
    for key in ["a1", "a2", "a3"] {
        client.put(req::put(key, "b")).await.unwrap();
    }
    client.range(req::get("a1")).await.unwrap();
    let expected: Vec<&str> = FAMILIES.lines().collect();
    let address = server.client_address();
    // The cluster version is decided shortly after startup.
    let page = until("the cluster version", Duration::from_secs(30), || {
        let page = MetricsPage::scrape(&address);
        page.types.contains_key("etcd_cluster_version").then_some(page)
    });
    let own = |name: &&String| !name.starts_with("go_") && !name.starts_with("norn_");
    let found: Vec<String> =
        page.types.keys().filter(own).map(|n| describe_family(&page, n)).collect();
    let missing: Vec<_> =
        expected.iter().filter(|line| !found.iter().any(|f| f == *line)).collect();
    let surplus: Vec<_> = found.iter().filter(|line| !expected.contains(&line.as_str())).collect();
    assert!(
        missing.is_empty() && surplus.is_empty(),
        "{missing:#?} are not there, {surplus:#?} are"
    );
    for (sample, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_mvcc_put_total", 3.0),
        ("etcd_mvcc_txn_total", 0.0),
        ("etcd_debugging_mvcc_total_put_size_in_bytes", 9.0),
        ("etcd_debugging_mvcc_compact_revision", -1.0),
        ("etcd_server_quota_backend_bytes", 2_147_483_648.0),
        (
            "etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"true\",version=\"v3\"}",
            3.0,
        ),
        ("etcd_server_request_duration_seconds_count{success=\"true\",type=\"Put\"}", 3.0),
        ("etcd_server_request_duration_seconds_count{success=\"true\",type=\"Range\"}", 1.0),
        ("etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"unary\"}", 4.0),
        ("etcd_server_version{server_version=\"3.7.5\"}", 1.0),
        ("etcd_server_feature_enabled{name=\"FastLeaseKeepAlive\",stage=\"BETA\"}", 1.0),
    ] {
        assert_eq!(page.samples.get(sample), Some(&value), "{sample}");
    }
}

#[tokio::test]
async fn single_member_dashboard_metrics_increase() {
    let server = Server::start_with(ServerSetup::single_member().flag("--metrics=extensive"));
    let client = server.client();
    let address = server.client_address();
    let before = MetricsPage::scrape(&address);
    let mut watch = client.watch(req::watch("a")).await;
    client.put(req::put("a", "1")).await.unwrap();
    watch.events(1).await;
    client.lease_grant(7, 60).await.unwrap();
    client.keep_alive(7).await.unwrap();
    client.range(req::get("a")).await.unwrap();
    let read = req::op_get(req::get("a"));
    client.txn(req::txn(vec![], vec![read.clone(), read], vec![])).await.unwrap();
    let delete = req::op_del(req::del("a"));
    let put = req::op_put(req::put("b", "1"));
    client.txn(req::txn(vec![], vec![put, delete], vec![])).await.unwrap();
    client.compact(3).await.unwrap();
    client.hash_kv(0).await.unwrap();
    client.snapshot().await.unwrap();
    client.range(req::get("")).await.unwrap_err();
    let moved = [
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_wal_fsync_duration_seconds_sum",
        "etcd_disk_wal_write_bytes_total",
        "etcd_disk_wal_write_duration_seconds_count",
        "etcd_disk_backend_snapshot_duration_seconds_count",
        "etcd_mvcc_hash_rev_duration_seconds_count",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
        "etcd_debugging_lease_granted_total",
        "etcd_debugging_lease_renewed_total",
        "etcd_debugging_lease_ttl_total_sum",
        "etcd_debugging_mvcc_events_total",
        "etcd_mvcc_txn_total",
        "etcd_mvcc_delete_total",
        "etcd_mvcc_range_total",
        "etcd_debugging_mvcc_watcher_total",
        "etcd_debugging_mvcc_db_compaction_last",
        "etcd_debugging_mvcc_compact_revision",
    ];
    let page = until("the metrics to increase", Duration::from_secs(30), || {
        let page = MetricsPage::scrape(&address);
        moved.iter().all(|name| page.sum(name, &[]) > before.sum(name, &[])).then_some(page)
    });
    // Number of active streams: those started minus those ended.
    let count = |page: &MetricsPage, what: &str, needles: &[&str]| {
        page.sum(&format!("grpc_server_{what}"), needles)
    };
    let watches = ["etcdserverpb.Watch", "bidi_stream"];
    let active = |page: &MetricsPage| {
        count(page, "started_total", &watches) - count(page, "handled_total", &watches)
    };
    assert_eq!(active(&page), 1.0);
    assert_eq!(count(&page, "msg_received_total", &watches), 1.0);
    assert_eq!(count(&page, "msg_sent_total", &watches), 3.0, "created, a put and a deletion");
    let refused = ["\"Range\"", "InvalidArgument"];
    assert_eq!(count(&page, "handled_total", &refused), 1.0);
    let snapshot = ["\"Snapshot\"", "\"OK\""];
    assert_eq!(count(&page, "handled_total", &snapshot), 1.0);
    assert_eq!(count(&page, "handling_seconds_count", &["\"Put\""]), 1.0);
    let kind = |kind: &str| page.sum("etcd_server_request_duration_seconds_count", &[kind]);
    assert_eq!((kind("\"ReadonlyTxn\""), kind("\"Txn\""), kind("\"Compaction\"")), (1.0, 1.0, 1.0));
    drop(watch);
    // This waits asynchronously, so that the client can send the cancellation.
    until_async("the end of the watch", Duration::from_secs(30), async || {
        let page = MetricsPage::scrape(&address);
        let canceled = count(&page, "handled_total", &["\"Watch\"", "Canceled", watches[0]]);
        (active(&page) == 0.0 && canceled == 1.0).then_some(())
    })
    .await;
}

/// The gauge goes up and down, so that a dashboard sees the end of an alarm. An alarm that is
/// raised again counts twice, as in etcd.
#[tokio::test]
async fn alarm_gauge_decreases_when_alarm_is_disarmed() {
    use norn_tests::pb::alarm_request::AlarmAction::{self, Activate, Deactivate, Get};
    use norn_tests::pb::{AlarmRequest, AlarmType};
    let server = Server::start();
    let client = server.client();
    let gauges_after = async |action: AlarmAction, kind: AlarmType| {
        let request = AlarmRequest { action: action.into(), member_id: 4711, alarm: kind.into() };
        client.alarm(request).await.unwrap();
        let page = MetricsPage::scrape(&server.client_address());
        let count = |kind: &str| {
            let labels = format!("{{alarm_type=\"{kind}\",server_id=\"1267\"}}");
            page.samples.get(&format!("etcd_debugging_server_alarms{labels}")).copied()
        };
        (count("NOSPACE"), count("CORRUPT"))
    };
    let full = AlarmType::Nospace;
    let corrupt = AlarmType::Corrupt;
    assert_eq!(gauges_after(Get, full).await, (None, None));
    assert_eq!(gauges_after(Deactivate, full).await, (None, None));
    assert_eq!(gauges_after(Activate, full).await, (Some(1.0), None));
    assert_eq!(gauges_after(Activate, full).await, (Some(2.0), None));
    assert_eq!(gauges_after(Activate, corrupt).await, (Some(2.0), Some(1.0)));
    assert_eq!(gauges_after(Deactivate, corrupt).await, (Some(2.0), Some(0.0)));
    assert_eq!(gauges_after(Deactivate, full).await, (Some(1.0), Some(0.0)));
    assert_eq!(gauges_after(Deactivate, full).await, (Some(1.0), Some(0.0)));
    assert_eq!(gauges_after(Activate, AlarmType::None).await, (Some(1.0), Some(0.0)));
}

#[tokio::test]
async fn peer_dashboard_metrics_track_traffic_and_failures() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let clients = cluster.clients();
    for _ in 0..3 {
        clients[leader].put(req::put("a", "1")).await.unwrap();
    }
    let ids: Vec<String> = member_ids(&clients).await;
    let addresses: Vec<String> = cluster.servers.iter().map(Server::client_address).collect();
    for (at, address) in addresses.iter().enumerate() {
        // etcd checks its probes only every 30 seconds.
        until("traffic, and round trips", Duration::from_secs(60), || {
            let page = MetricsPage::scrape(address);
            // Followers exchange messages only with the leader.
            let is_peer = |other: usize| other != at && (at == leader || other == leader);
            let peers = ids.iter().enumerate().filter(|(other, _)| is_peer(*other));
            let is_live = peers.into_iter().all(|(_, id)| {
                let to = format!("To=\"{id}\"");
                let from = format!("From=\"{id}\"");
                page.sum("etcd_network_peer_sent_bytes_total", &[&to]) > 0.0
                    && page.sum("etcd_network_peer_received_bytes_total", &[&from]) > 0.0
                    && page.sum("etcd_network_peer_round_trip_time_seconds_count", &[&to]) > 0.0
                    && page.sum("etcd_network_active_peers", &[&format!("Remote=\"{id}\"")]) >= 1.0
            });
            let known = page.sum("etcd_network_known_peers", &[]);
            (is_live && known == 3.0).then_some(())
        });
    }
    let bounds =
        &MetricsPage::scrape(&addresses[0]).bounds["etcd_network_peer_round_trip_time_seconds"];
    assert_eq!((bounds.len(), bounds[0].as_str(), bounds[15].as_str()), (17, "0.0001", "3.2768"));
    let lost = (leader + 1) % 3;
    cluster.servers[lost].kill();
    let remote = format!("Remote=\"{}\"", ids[lost]);
    let to = format!("To=\"{}\"", ids[lost]);
    until_async("the metrics to show the lost member", Duration::from_secs(30), async || {
        clients[leader].put(req::put("a", "1")).await.unwrap();
        let page = MetricsPage::scrape(&addresses[leader]);
        let is_gone = page.sum("etcd_network_active_peers", &[&remote]) == 0.0
            && page.sum("etcd_network_disconnected_peers_total", &[&remote]) > 0.0
            && page.sum("etcd_network_peer_sent_failures_total", &[&to]) > 0.0;
        is_gone.then_some(())
    })
    .await;
}

/// Whether the alert for a lost connection fires for this page.
fn peer_alert_fires(page: &MetricsPage, remote: &str) -> bool {
    let alerts = norn_tests::page::read("monitoring/alerts.yml");
    let query = "expr: etcd_network_active_peers == 0 and on (job, instance, Local, Remote) etcd_network_known_peers > 0\n";
    assert!(alerts.contains(query), "this function no longer matches the alert's query");
    page.sum("etcd_network_active_peers", &[remote]) == 0.0
        && page.sum("etcd_network_known_peers", &[remote]) > 0.0
}

#[tokio::test]
async fn peer_alert_clears_when_member_is_removed() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let clients = cluster.clients();
    let lost = (leader + 1) % 3;
    let id = clients[lost].status().await.unwrap().header.unwrap().member_id;
    let remote = format!("Remote=\"{id:x}\"");
    let address = cluster.servers[leader].client_address();
    let timeout = Duration::from_secs(60);
    until("a connection", timeout, || {
        (!peer_alert_fires(&MetricsPage::scrape(&address), &remote)).then_some(())
    });
    cluster.servers[lost].kill();
    until("the alert", timeout, || {
        peer_alert_fires(&MetricsPage::scrape(&address), &remote).then_some(())
    });
    until_async("the removal", timeout, async || clients[leader].member_remove(id).await.ok())
        .await;
    until("its end", timeout, || {
        (!peer_alert_fires(&MetricsPage::scrape(&address), &remote)).then_some(())
    });
}

/// Ids of these members, as the page writes them.
async fn member_ids(clients: &[norn_tests::Client]) -> Vec<String> {
    let mut ids = Vec::new();
    for client in clients {
        let header = client.status().await.unwrap().header.unwrap();
        ids.push(format!("{:x}", header.member_id));
    }
    ids
}

/// Without a quorum the put waits, for far longer than this test takes.
#[test]
fn gateway_call_whose_client_disconnects_counts_as_canceled() {
    let mut cluster =
        Cluster::start_with(3, &ServerSetup::default().flag("--election-timeout=2000"));
    cluster.servers[1].kill();
    cluster.servers[2].kill();

    let address = cluster.servers[0].client_address();
    let wait_for = |metric: &str, labels: &[&str]| {
        let is_counted = || MetricsPage::scrape(&address).sum(metric, labels) == 1.0;
        until(metric, Duration::from_secs(30), || is_counted().then_some(()));
    };

    let body = r#"{"key": "YQ=="}"#;
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: norn\r\nContent-Length: {}", body.len());
    let mut connection = TcpStream::connect(&address).unwrap();
    write!(connection, "{head}\r\n\r\n{body}").unwrap();
    wait_for("grpc_server_started_total", &["\"Put\""]);

    drop(connection);
    wait_for("grpc_server_handled_total", &["\"Put\"", "Canceled"]);
}
