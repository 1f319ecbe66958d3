//! `nornctl diagnose` names injected problems, in clusters of Norn and of etcd.

use std::process::Command;
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{Output, etcdutl, find_tool, nornctl_path, run, server_path};
use norn_tests::poll::{until, within};
use norn_tests::req::put;
use norn_tests::{Cluster, Server, ServerSetup, pb};
use serde_json::Value;

use crate::cluster::identity::{restore_with, save_snapshot};

const TIMEOUT: Duration = Duration::from_secs(60);
const WARNING: i32 = 6;
const CRITICAL: i32 = 7;

/// A busy machine must not cause a finding about its disk.
fn norn() -> ServerSetup {
    ServerSetup::with_binary(server_path()).flag("--unsafe-no-fsync")
}

fn etcd() -> Option<ServerSetup> {
    let program = find_tool("NORN_TEST_ETCD", "etcd")?;
    Some(ServerSetup::with_binary(program).flag("--unsafe-no-fsync"))
}

fn setups() -> impl Iterator<Item = ServerSetup> {
    [Some(norn()), etcd()].into_iter().flatten()
}

fn nornctl(endpoints: &str, args: &str) -> Output {
    run(
        Command::new(nornctl_path()).args(["--endpoints", endpoints]).args(args.split(' ')),
        TIMEOUT,
    )
}

/// Waits for a report that is as wanted, because members take time to notice a change.
#[track_caller]
fn report_with(endpoints: &str, flags: &str, is_wanted: impl Fn(i32, &Value) -> bool) -> Value {
    let mut last = None;
    let report = within(TIMEOUT, || {
        let output =
            last.insert(nornctl(endpoints, format!("diagnose -w json {flags}").trim_end()));
        let report: Value = serde_json::from_str(&output.stdout).ok()?;
        is_wanted(output.status.code()?, &report).then_some(report)
    });
    report.unwrap_or_else(|| panic!("{last:#?}"))
}

fn findings(report: &Value) -> Vec<String> {
    let text = |finding: &Value, name: &str| finding[name].as_str().unwrap().to_owned();
    let line = |finding: &Value| format!("{}: {}", text(finding, "code"), text(finding, "summary"));
    report["findings"].as_array().unwrap().iter().map(line).collect()
}

/// Waits for this exit status, and for one finding that contains each text.
#[track_caller]
fn expect(endpoints: &str, status: i32, wanted: &[&str]) -> Value {
    report_with(endpoints, "", |code, report| {
        let found = findings(report);
        code == status
            && found.len() == wanted.len()
            && found.iter().zip(wanted).all(|(found, wanted)| found.contains(*wanted))
    })
}

fn skipped(report: &Value) -> Vec<&str> {
    let checks = report["checks"].as_array().unwrap().iter();
    let skipped = checks.filter(|check| check["status"] == "skipped");
    skipped.map(|check| check["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn healthy_cluster_has_no_findings_and_is_not_written_to() {
    let etcd = etcd().map(|setup| (setup, &["certificates", "clients"][..]));
    for (setup, skips) in [Some((norn(), &["certificates"][..])), etcd].into_iter().flatten() {
        let cluster = Cluster::start_with(3, &setup);
        let url = cluster.servers[0].client_url();
        let client = cluster.servers[0].client();
        client.put(put("/a/b", "v")).await.unwrap();
        report_with(&url, "", |code, report| code == 0 && skipped(report) == skips);
        // Members append entries of their own after a start or an election.
        norn_tests::poll::until_async("a run that appends nothing", TIMEOUT, async || {
            let before = client.status().await.unwrap().raft_index;
            let text = nornctl(&url, "diagnose").stdout;
            let after = client.status().await.unwrap().raft_index;
            (before == after && text.contains("No problems found.")).then_some(())
        })
        .await;
    }
}

#[test]
fn stopped_members_and_a_lost_quorum_are_named() {
    for setup in setups() {
        let mut cluster = Cluster::start_with(3, &setup);
        let url = cluster.servers[0].client_url();
        expect(&url, 0, &[]);
        let down = |server: &Server| format!("member-down: {} does not respond", server.setup.name);
        let second = down(&cluster.servers[1]);
        let third = down(&cluster.servers[2]);
        cluster.servers[2].kill();
        expect(&url, CRITICAL, &[&third]);
        cluster.servers[1].kill();
        expect(&url, CRITICAL, &[&second, &third, "no-quorum"]);
        cluster.servers[0].kill();
        expect(&url, 2, &["endpoint-unreachable"]);
    }
}

#[test]
fn waiting_members_tell_why() {
    let mut cluster = Cluster::start_with(3, &norn().flag("--initial-cluster-state=auto"));
    let urls = cluster.urls().join(",");
    expect(&urls, 0, &[]);
    let lose_volumes = |servers: &mut [Server]| {
        servers.iter_mut().for_each(Server::kill);
        for server in servers {
            server.wipe();
            server.setup.flags.push("--initial-cluster-state=join".to_owned());
            server.launch();
        }
    };
    lose_volumes(&mut cluster.servers[1..]);
    let reason = "n2, n3 serve no clients: the cluster has no leader";
    expect(&urls, CRITICAL, &[reason, "no-quorum"]);
    lose_volumes(&mut cluster.servers[..]);
    expect(&urls, CRITICAL, &["serve no clients: no listed member reports data"]);
}

#[tokio::test]
async fn full_database_is_traced_to_a_prefix_or_to_history() {
    let value = "v".repeat(100_000);
    for setup in setups() {
        let setup = setup.with_short_timeouts().flag("--quota-backend-bytes=8000000");
        let server = Server::start_with(setup.clone());
        let client = server.client();
        let mut count = 0;
        while client.put(put(&format!("/app/big/{count}"), &value)).await.is_ok() {
            count += 1;
            assert!(count < 1_000, "the quota has no effect");
        }
        let wanted = ["alarm-nospace", "quota-nearly-used", "large-prefix: \"/app/big/\""];
        expect(&server.client_url(), CRITICAL, &wanted);

        let server = Server::start_with(setup);
        for _ in 0..45 {
            server.client().put(put("k", &value)).await.unwrap();
        }
        expect(&server.client_url(), WARNING, &["history-not-compacted"]);
    }
}

#[tokio::test]
async fn unstarted_member_foreign_endpoint_and_corrupt_alarm_are_named() {
    for setup in setups() {
        let setup = setup.with_short_timeouts().flag("--strict-reconfig-check=false");
        let server = Server::start_with(setup.clone());
        let other = Server::start_with(setup.clone());
        let url = server.client_url();
        let client = server.client();
        expect(&format!("{url},{}", other.client_url()), CRITICAL, &["foreign-member"]);

        let learner = Server::prepare(setup);
        client.member_add(&learner.peer_port.url(), true).await.unwrap();
        expect(&url, WARNING, &["member-unstarted"]);

        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: client.status().await.unwrap().leader,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        client.alarm(alarm).await.unwrap();
        expect(&url, CRITICAL, &["alarm-corrupt", "member-unstarted"]);
    }
}

#[test]
fn mixed_builds_are_named() {
    let Some(etcd) = etcd() else { return };
    let named = |name: &str, setup| Server::prepare(ServerSetup { name: name.to_owned(), ..setup });
    let cluster = Cluster::bootstrap(vec![named("n1", norn()), named("n2", etcd)]);
    expect(&cluster.servers[0].client_url(), WARNING, &["mixed-versions"]);
}

#[test]
fn expired_certificate_is_named() {
    for setup in setups() {
        let mut server = Server::prepare(setup.with_short_timeouts());
        let ca = TestCa::new(server.dir(), "ca");
        let files = ca.issue_expiring("server", 2020);
        let url = format!("https://{}", server.client_address());
        server.setup.omitted =
            ["--listen-client-urls", "--advertise-client-urls"].map(String::from).into();
        server.setup.flags.extend([
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--cert-file={}", files.cert),
            format!("--key-file={}", files.key),
        ]);
        server.launch();
        server.wait_ready();
        for flag in [format!("--cacert={}", ca.file), "--insecure-skip-tls-verify".to_owned()] {
            report_with(&url, &flag, |_, report| {
                let is_expiry = |line: &String| line.starts_with("certificate-expiry");
                findings(report).iter().any(|line| is_expiry(line) && line.contains("has expired"))
            });
        }
    }
}

#[test]
fn checks_without_permission_are_skipped() {
    for setup in setups() {
        let server = Server::start_with(setup.with_short_timeouts());
        let url = server.client_url();
        for args in ["user add root:secret", "user add app:secret", "auth enable"] {
            nornctl(&url, args).ok();
        }
        let report = report_with(&url, "--user=app:secret", |code, _| code == 0);
        assert_eq!(skipped(&report), ["certificates", "hashes", "clients", "prefixes"]);
        assert!(report["checks"].to_string().contains("permission denied"));
        let report = report_with(&url, "--user=app:wrong", |code, _| code == 2);
        assert_eq!(skipped(&report).len(), report["checks"].as_array().unwrap().len());
    }
}

#[tokio::test]
async fn page_has_names_as_text_and_no_values() {
    let server = Server::start_with(norn().with_short_timeouts());
    server.client().put(put("<script>/key", "confidential")).await.unwrap();
    let url = server.client_url();
    let file = server.dir().join("report.html");
    let args = format!("diagnose --html={}", file.display());
    until("a healthy report", TIMEOUT, || nornctl(&url, &args).status.success().then_some(()));
    let page = std::fs::read_to_string(&file).unwrap();
    assert!(page.contains("<svg") && page.contains("&#60;script&#62;/"), "{page}");
    assert!(!page.contains("<script") && !page.contains("confidential"), "{page}");

    let output = nornctl(&url, &format!("{args}/below-a-file"));
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.contains("cannot write") && output.stdout.contains("Passed"));
}

#[tokio::test]
async fn member_that_was_restored_from_an_older_snapshot_is_named() {
    // `nornutl` would give different snapshots different cluster IDs.
    let Some(etcdutl) = etcdutl() else { return };
    let mut cluster = Cluster::start_with(3, &norn());
    let url = cluster.servers[0].client_url();
    let client = cluster.servers[0].client();
    let mut snapshots = Vec::new();
    for server in &cluster.servers {
        server.client().put(put(&server.setup.name, "v")).await.unwrap();
        snapshots.push(save_snapshot(server).await);
    }
    let member = |server: &Server| format!("{}={}", server.setup.name, server.peer_port.url());
    let members = cluster.servers.iter().map(member).collect::<Vec<_>>().join(",");

    // Members refuse a peer that began with other data. These record the same beginning, and so
    // behave like members that an earlier release has started.
    let cluster_id = client.status().await.unwrap().header.unwrap().cluster_id;
    let mut lineage = norn_membership::Lineage::new(cluster_id);
    lineage.initial_state = Some(1);

    cluster.servers.iter_mut().for_each(Server::kill);
    // No two members agree, so none is contradicted by a majority, and none repairs itself.
    for (server, snapshot) in cluster.servers.iter_mut().zip([2, 1, 0]) {
        restore_with(&etcdutl, server, &snapshots[snapshot], &members);
        std::fs::write(server.data_dir().join("member/lineage.json"), lineage.to_json()).unwrap();
    }
    cluster.servers[..2].iter_mut().for_each(Server::launch);
    cluster.servers[..2].iter_mut().for_each(Server::wait_ready);
    cluster.servers[2].launch();
    expect(&url, CRITICAL, &["hashes-differ: the revisions after log entry"]);

    cluster.servers[2].kill();
    let write = async || client.put(put("later", "v")).await.ok();
    norn_tests::poll::until_async("a write", TIMEOUT, write).await;
    cluster.servers[2].launch();
    expect(&url, CRITICAL, &["hashes-differ: the hashes at one revision"]);
    let reports = |server: &Server| {
        let page = norn_tests::http::get(&server.client_address(), "/metrics").text();
        page.contains("\nnorn_hash_mismatches 2\n")
    };
    until("the metric", TIMEOUT, || cluster.servers[..2].iter().any(reports).then_some(()));
}
