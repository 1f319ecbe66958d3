//! `nornctl migrate`: the servers of a running cluster are replaced under load, from etcd to Norn
//! and back. Tests that need etcd are skipped without it.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{find_old_tool, find_tool, finish, nornctl_path, run, server_path};
use norn_tests::http::get;
use norn_tests::poll::{exit_within, until};
use norn_tests::{Cluster, Server, ServerSetup, req};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces the oldest member with one that runs `program`. The command is only given the client
/// URL of the member at index `endpoint`.
async fn migrate_oldest_member(
    cluster: &mut Cluster,
    name: &str,
    program: PathBuf,
    endpoint: usize,
) {
    let setup =
        ServerSetup { name: name.to_owned(), existing: true, ..ServerSetup::with_binary(program) };
    let mut new = Server::prepare(setup);
    let old = cluster.servers[0].setup.name.clone();
    let mut child = Command::new(nornctl_path())
        .arg(format!("--endpoints={}", cluster.servers[endpoint].client_address()))
        .args(["migrate", &old, name, "--yes", "--wait=60s"])
        .arg(format!("--peer-urls={}", new.peer_port.url()))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("nornctl starts");
    let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut line = String::new();
    while !line.contains("Start it now") {
        line.clear();
        let length = stdout.read_line(&mut line).expect("text");
        if length == 0 {
            let mut why = String::new();
            let mut stderr = child.stderr.take().expect("stderr is piped");
            stderr.read_to_string(&mut why).expect("text");
            panic!("nornctl migrate gave up: {why}");
        }
    }
    let members = initial_cluster(&cluster.servers);
    new.setup.initial_cluster = Some(format!("{members},{name}={}", new.peer_port.url()));
    new.launch();
    let mut old = cluster.servers.remove(0);
    let mut rest = String::new();
    while stdout.read_line(&mut rest).expect("text") > 0 {
        if rest.lines().last().is_some_and(|line| line.starts_with("Stop ")) {
            old.terminate();
        }
    }
    let status = exit_within(TIMEOUT, &mut child).expect("it ends");
    assert!(status.success() && rest.contains("All members have the same data"), "{rest}");
    if cluster.servers.is_empty() {
        // The last old member is removed while it runs, because without it there is no quorum.
        assert!(rest.contains("Switch it off") && !rest.contains("Stop "), "{rest}");
        old.wait_exit(TIMEOUT);
    } else {
        assert!(rest.contains("Leave it off"), "{rest}");
    }
    cluster.servers.push(new);
    cluster.assert_same_hash().await;
}

fn wait_version(server: &Server, version: &str) {
    until(version, TIMEOUT, || {
        let found = get(&server.client_address(), "/version").json();
        (found["etcdcluster"] == version).then_some(())
    });
}

/// Migrates under load from the official Go client. Its watch must receive every event exactly
/// once.
async fn move_to_norn_and_back(etcd: PathBuf, version: &str) {
    let Some(client) = find_tool("NORN_TEST_GOLANG", "norn-golang") else { return };
    let mut cluster = Cluster::start_with(3, &ServerSetup::with_binary(etcd.clone()));
    cluster.leader().await;
    let mut client = Command::new(client)
        .args([&*cluster.urls().join(","), "load"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the client starts");
    let mut all_norn = SystemTime::now();
    for (round, program) in [server_path().to_owned(), etcd].into_iter().enumerate() {
        all_norn = SystemTime::now();
        if round == 1 && version != "3.7.0" {
            // The leader checks the members' versions only every few seconds.
            wait_version(&cluster.servers[0], "3.7.0");
            let mut command = Command::new(nornctl_path());
            command.arg(format!("--endpoints={}", cluster.servers[0].client_address()));
            run(command.args(["downgrade", "enable", version]), TIMEOUT).ok();
        }
        for index in 0..3 {
            migrate_oldest_member(&mut cluster, &format!("r{round}m{index}"), program.clone(), 1)
                .await;
        }
    }
    let mut stdin = client.stdin.take().expect("stdin is piped");
    writeln!(stdin, "stop").expect("the client is there");
    let stdout = finish(client, TIMEOUT, "the client").ok();
    assert!(stdout.contains("passed: load"), "{stdout}");
    // An etcd leader drops requests that arrive during a leadership transfer. A Norn leader
    // forwards them.
    let all_norn = all_norn.duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    for line in stdout.lines().filter(|line| line.contains("failed at first")) {
        let began = line.split(' ').next().and_then(|time| time.parse::<u128>().ok());
        assert!(began.expect("a time") < all_norn, "a put failed while Norn led: {stdout}");
    }
    println!("{stdout}");
}

#[tokio::test]
async fn a_cluster_moves_from_etcd_to_norn_and_back_under_load() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    move_to_norn_and_back(etcd, "3.7.0").await;
}

#[tokio::test]
async fn a_cluster_of_etcd_3_6_moves_to_norn_and_back_under_load() {
    let Some(etcd) = find_old_tool("NORN_TEST_ETCD_3_6", "etcd-3.6") else { return };
    move_to_norn_and_back(etcd, "3.6.0").await;
}

/// Its log is still complete, with the entry that has set version 3.7.
#[tokio::test]
async fn an_idle_cluster_moves_to_etcd_3_6() {
    let Some(etcd) = find_old_tool("NORN_TEST_ETCD_3_6", "etcd-3.6") else { return };
    let mut cluster = Cluster::start(1);
    wait_version(&cluster.servers[0], "3.7.0");
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", cluster.servers[0].client_address()));
    run(command.args(["downgrade", "enable", "3.6"]), TIMEOUT).ok();
    wait_version(&cluster.servers[0], "3.6.0");
    // The log is read again.
    cluster.servers[0].crash_and_restart();
    migrate_oldest_member(&mut cluster, "older", etcd, 0).await;
}

#[tokio::test]
async fn the_old_member_may_be_the_only_endpoint() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    migrate_oldest_member(&mut cluster, "new", server_path().to_owned(), 0).await;
    cluster.leader().await;
}

#[tokio::test]
async fn single_member_cluster_migrates() {
    let mut cluster = Cluster::start(1);
    cluster.servers[0].client().put(req::put("k", "v")).await.unwrap();
    migrate_oldest_member(&mut cluster, "new", server_path().to_owned(), 0).await;
    let client = cluster.servers[0].client();
    assert_eq!(client.member_list().await.unwrap().members.len(), 1);
    assert_eq!(client.range(req::get("k")).await.unwrap().kvs[0].value, b"v"[..]);
}

/// The plan that `migrate` prints for the first member, before it gives up for lack of a `yes`.
fn plan(cluster: &Cluster) -> String {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", cluster.servers[0].client_address()));
    command.args(["migrate", &cluster.servers[0].setup.name, "new"]);
    let output = run(command.arg("--peer-urls=http://127.0.0.1:1"), TIMEOUT);
    assert!(output.stderr.contains("nothing was changed"), "{output:#?}");
    output.stdout
}

#[tokio::test]
async fn plan_warns_of_a_version_rise_and_a_skipped_comparison() {
    let current = plan(&Cluster::start_with(1, &ServerSetup::single_member()));
    assert!(current.contains("4. compare its data") && !current.contains("rises"), "{current}");
    assert!(current.contains("has no file member/snap/db"), "{current}");

    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    for (members, when) in [(1, "is the last member that runs"), (2, "Once no member does")] {
        let setup = ServerSetup::with_binary(&etcd).with_short_timeouts();
        let mut cluster = Cluster::start_with(members, &setup);
        cluster.leader().await;
        let old = plan(&cluster);
        for text in ["4. NOT compare its data", when, "--max-cluster-version=3.5"] {
            assert!(old.contains(text), "no {text:?} in {old}");
        }
    }
}
