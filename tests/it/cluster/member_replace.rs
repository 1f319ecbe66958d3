//! `nornctl member replace` with real clusters. Its decisions are tested one by one in `norn-ctl`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{Output, find_tool, finish, nornctl_path, run};
use norn_tests::pb::alarm_request::AlarmAction;
use norn_tests::pb::{AlarmRequest, AlarmType};
use norn_tests::poll::{until, until_async};
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup};

use crate::api::auth::enable_auth;

const TIMEOUT: Duration = Duration::from_secs(90);

/// `nornctl` with the endpoints of all members. The first is that of the member to replace.
fn nornctl(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", cluster.urls().join(",")));
    // Probing a member that is down takes this long.
    command.arg("--command-timeout=2s").args(args);
    command
}

fn stderr_of_failure(output: Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    output.stderr
}

/// Kills the first member and removes its data. Returns its ID.
fn destroy_first_member(cluster: &mut Cluster, auth: &[&str]) -> String {
    let list = run(nornctl(cluster, auth).args(["member", "list"]), TIMEOUT).ok();
    let line = list.lines().find(|line| line.contains(", n1, ")).expect("n1");
    cluster.servers[0].kill();
    cluster.servers[0].wipe();
    line.split(',').next().unwrap().to_owned()
}

/// Runs the command to completion, and starts the first member with the flags that it prints.
fn replace_first_member(cluster: &mut Cluster, args: &[&str]) -> String {
    let mut command = nornctl(cluster, &["member", "replace", "--wait=60s"]);
    let mut child =
        command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = String::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
        let server = &mut cluster.servers[0];
        if line.starts_with("  --") {
            let flags = line.split(' ').filter(|word| word.starts_with("--"));
            server.setup.flags.extend(flags.map(str::to_owned));
        }
        if line == "  --initial-cluster-state=existing" {
            server.launch();
        }
        stdout += &format!("{line}\n");
    }
    let output = finish(child, TIMEOUT, "member replace");
    assert!(output.status.success(), "{stdout}{output:#?}");
    assert!(stdout.ends_with("has caught up and votes.\n"), "{stdout}");
    stdout
}

async fn replace_by_name(setup: ServerSetup) {
    let mut cluster = Cluster::start_with(3, &setup);
    cluster.servers[1].client().put(put("a", "1")).await.unwrap();
    let old = destroy_first_member(&mut cluster, &[]);
    cluster.leader().await;
    let stdout = replace_first_member(&mut cluster, &["n1"]);
    assert!(stdout.contains(&format!("Removed member n1 ({old})")), "{stdout}");

    let client = cluster.servers[1].client();
    let members = async || client.member_list().await.unwrap().members;
    cluster.servers[0].wait_ready();
    // The member applies its promotion a moment after the leader.
    let read = async || cluster.servers[0].client().range(get("a")).await.ok();
    assert_eq!(until_async("a read at the replacement", TIMEOUT, read).await.count, 1);
    let before = members().await;
    assert!(before.len() == 3 && before.iter().all(|member| !member.is_learner), "{before:?}");
    // The probe of a member that `nornctl` cannot reach relies on this line.
    let id = before.iter().find(|member| member.name == "n1").unwrap().id;
    until("the replacement as an active peer", TIMEOUT, || {
        let metrics =
            norn_tests::http::get(&cluster.servers[1].client_address(), "/metrics").text();
        let mut active =
            metrics.lines().filter(|line| line.starts_with("etcd_network_active_peers{"));
        active.any(|line| line.ends_with(&format!("Remote=\"{id:x}\"}} 1"))).then_some(())
    });
    // No further run touches the replacement.
    let printed = stdout.lines().find_map(|line| line.strip_prefix("  nornctl ")).unwrap();
    for line in ["member replace n1", printed] {
        let args: Vec<&str> = line.split(' ').collect();
        let stdout = run(&mut nornctl(&cluster, &args), TIMEOUT).ok();
        assert!(stdout.contains("nothing was changed"), "{stdout}");
    }
    let stderr =
        stderr_of_failure(run(&mut nornctl(&cluster, &["member", "replace", &old]), TIMEOUT));
    assert!(stderr.contains("is not a member"), "{stderr}");
    assert_eq!(members().await, before);
}

#[tokio::test]
async fn a_lost_member_is_replaced_once() {
    replace_by_name(ServerSetup::default()).await;
}

#[tokio::test]
async fn a_lost_member_of_etcd_is_replaced_once() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    replace_by_name(ServerSetup::with_binary(etcd)).await;
}

#[tokio::test]
async fn an_interrupted_replacement_continues_with_authentication() {
    let setup =
        ServerSetup::default().flag("--bcrypt-cost=4").flag("--strict-reconfig-check=false");
    let mut cluster = Cluster::start_with(3, &setup);
    let leader = cluster.leader().await;
    // With authentication the harness cannot wait for an election, so a follower is lost.
    if leader == 0 {
        let target = cluster.servers[1].client().status().await.unwrap().header.unwrap().member_id;
        cluster.servers[0].client().move_leader(target).await.unwrap();
    }
    enable_auth(&cluster.servers[1].client()).await;
    let root = "--user=root:secret";
    let old = destroy_first_member(&mut cluster, &[root]);
    let replace = |args: &[&str]| {
        stderr_of_failure(run(nornctl(&cluster, &["member", "replace", &old]).args(args), TIMEOUT))
    };
    let stderr = replace(&["--user=alice:wonder"]);
    assert!(stderr.contains("permission denied"), "{stderr}");

    // The state after an interruption between the removal and the addition.
    run(&mut nornctl(&cluster, &[root, "member", "remove", &old]), TIMEOUT).ok();
    let peer_urls = format!("--peer-urls={}", cluster.servers[0].peer_port.url());
    let stderr = replace(&[root, "--name=n1", &peer_urls, "--wait=0s"]);
    assert!(stderr.contains("has not started yet") && stderr.contains(&peer_urls), "{stderr}");

    // Now the learner is in the cluster.
    let stdout = replace_first_member(&mut cluster, &[root, &old, "--name=n1", &peer_urls]);
    assert!(!stdout.contains("Removed"), "{stdout}");
}

/// Raises an alarm on behalf of a member.
async fn raise(cluster: &Cluster, member_id: u64, alarm: AlarmType) {
    let action = AlarmAction::Activate.into();
    let request = AlarmRequest { action, member_id, alarm: alarm.into() };
    cluster.servers[1].client().alarm(request).await.unwrap();
}

#[tokio::test]
async fn only_the_alarms_of_the_replaced_member_are_disarmed() {
    let setup = ServerSetup::default().flag("--strict-reconfig-check=false");
    let mut cluster = Cluster::start_with(3, &setup);
    let old = destroy_first_member(&mut cluster, &[]);
    cluster.leader().await;
    raise(&cluster, u64::from_str_radix(&old, 16).unwrap(), AlarmType::Nospace).await;
    let stdout = replace_first_member(&mut cluster, &["n1"]);
    assert!(stdout.contains("Disarmed the NOSPACE alarm"), "{stdout}");
    cluster.servers[1].client().put(put("a", "1")).await.unwrap();

    raise(&cluster, 0xb, AlarmType::Nospace).await;
    let stdout = run(&mut nornctl(&cluster, &["member", "replace", "n2"]), TIMEOUT).ok();
    assert!(stdout.contains("NOSPACE alarm of member b still blocks writes"), "{stdout}");
}

#[tokio::test]
async fn a_standby_learner_is_not_promoted() {
    let mut cluster = Cluster::start(1);
    let mut standby = Server::prepare(ServerSetup { name: "standby".into(), ..Default::default() });
    let client = cluster.servers[0].client();
    let id = client.member_add(&standby.peer_port.url(), true).await.unwrap().member.unwrap().id;
    let members =
        format!("{},standby={}", initial_cluster(&cluster.servers), standby.peer_port.url());
    standby.setup.initial_cluster = Some(members);
    standby.setup.existing = true;
    standby.launch();
    standby.wait_ready();
    for (target, error) in [
        ("0123456789abcdef", "is not a member"),
        ("standby", "is a learner"),
        (&format!("{id:x}"), "is a learner"),
    ] {
        let output = run(&mut nornctl(&cluster, &["member", "replace", target]), TIMEOUT);
        let stderr = stderr_of_failure(output);
        assert!(stderr.contains(error), "{stderr}");
    }
    let members = client.member_list().await.unwrap().members;
    assert!(members.iter().any(|member| member.id == id && member.is_learner), "{members:?}");
    cluster.servers[0].assert_alive();
}

#[test]
fn replace_refuses_two_member_cluster() {
    let mut cluster = Cluster::start(2);
    for is_running in [true, false] {
        if !is_running {
            cluster.servers[0].kill();
        }
        let stderr =
            stderr_of_failure(run(&mut nornctl(&cluster, &["member", "replace", "n1"]), TIMEOUT));
        assert!(
            stderr.contains("a cluster of 2") && stderr.contains("nornutl recover"),
            "{stderr}"
        );
    }
    let mut list = nornctl(&cluster, &["member", "list", "--consistency=s"]);
    assert_eq!(run(&mut list, TIMEOUT).ok().lines().count(), 2);
}
