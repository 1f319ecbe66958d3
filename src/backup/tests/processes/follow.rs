//! `follow` through kills, failovers, compactions and restores of the cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use norn_client::method;
use norn_tests::command::{find_tool, nornctl_path, nornutl_path, run};
use norn_tests::{Cluster, Server, poll, req};
use rustix::process::Signal;

use crate::support::{Backup, Kv, TIMEOUT, restore_server, start};

/// Writes pairs of keys until the server is gone. Returns each revision, with a time before its
/// commit.
fn write_pairs(address: &str, writer: usize) -> Vec<(i64, Instant)> {
    let kv = Kv::new(address);
    let write = |count: u64| {
        let put = |side| req::op_put(req::put(&format!("{writer}/{side}"), &count.to_string()));
        let request = req::txn(vec![], vec![put("a"), put("b")], vec![]);
        let began = Instant::now();
        Some((kv.wait(kv.client.call(&method::TXN, &request)).ok()?.header?.revision, began))
    };
    (0..).map_while(write).collect()
}

/// `NORN_BACKUP_KILLS=20` measures the loss, which needs an otherwise idle machine. By default,
/// one run checks that all that was confirmed is restored.
#[test]
fn killing_cluster_and_backup_loses_only_the_last_whole_transactions() {
    let kills: Option<u64> = std::env::var("NORN_BACKUP_KILLS").ok().map(|n| n.parse().unwrap());
    for seed in 0..kills.unwrap_or(1) {
        let mut server = Server::start();
        let address = server.client_address();
        let backup = Backup::new(&server.client_address());
        let follower = backup.follow("--interval=1s");
        follower.wait_saved(1);
        let (saved, killed, writes) = std::thread::scope(|scope| {
            let address = &address;
            let writers =
                [0, 1, 2, 3].map(|writer| scope.spawn(move || write_pairs(address, writer)));
            follower.wait_saved(20);
            // This is the random moment, and waits for nothing.
            std::thread::sleep(Duration::from_millis(norn_words::mix64(seed + 1) % 2000));
            let saved = follower.metric("revision") as i64;
            follower.signal(Signal::KILL);
            let killed = Instant::now();
            server.kill();
            (saved, killed, writers.map(|writer| writer.join().unwrap()).concat())
        });
        restore_server(&mut server, nornutl_path(), &backup.restore("--to=latest"));
        let (revision, keys) = Kv::new(&address).state();
        assert!(revision >= saved, "{revision} is below the confirmed {saved}");
        let counts: Vec<i64> = keys.iter().map(|kv| kv[4..kv.len() - 2].parse().unwrap()).collect();
        assert!(counts.chunks(2).all(|pair| pair.len() == 2 && pair[0] == pair[1]), "{keys:?}");
        assert_eq!(counts.iter().step_by(2).map(|count| count + 1).sum::<i64>(), revision - 1);
        let lost = writes.iter().filter(|(at, _)| *at > revision).map(|(_, began)| *began).min();
        let lost = lost.map_or(Duration::ZERO, |began| killed.saturating_duration_since(began));
        println!("run {seed}: restored revision {revision}, and lost the last {lost:?}");
        assert!(kills.is_none() || lost <= Duration::from_secs(2), "{lost:?}");
    }
}

#[test]
fn backup_continues_through_killed_and_paused_members() {
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.urls().join(",");
    let backup = Backup::new(&endpoints);
    let follower = backup.follow("");
    follower.wait_saved(1);
    // The follower starts with the first endpoint. An election may fail a put.
    let kv = Kv::new(&cluster.servers[2].client_address());
    let put = |value: &'static str| {
        let client = kv.client.with_timeout(Duration::from_secs(2));
        poll::until("a put", TIMEOUT, || kv.wait(client.put("key", value)).ok());
        let revision = kv.state().0;
        follower.wait_saved(revision);
        revision
    };
    cluster.servers[0].signal(Signal::STOP);
    put("paused");
    cluster.servers[0].signal(Signal::CONT);
    cluster.servers[1].kill();
    let revision = put("killed");
    assert_eq!((follower.metric("gaps_total"), follower.metric("timeline")), (0.0, 1.0));
    follower.stop();
    assert_eq!(backup.hash(&format!("--to={revision}")), kv.hash(revision));
}

#[test]
fn idle_watch_outlasts_the_command_timeout_and_writes_nothing() {
    let server = Server::start();
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("--command-timeout=2s");
    // The second segment has the hash of the first snapshot.
    follower.wait_for("segments_total", 2.0);
    let confirmed = follower.metric("confirmed_timestamp_seconds");
    follower.wait_for("confirmed_timestamp_seconds", confirmed + 3.0);
    assert_eq!(follower.metric("segments_total"), 2.0);
    assert!(!follower.log().contains("the watch has ended"));
}

#[test]
fn second_instance_stands_by_until_the_first_is_killed() {
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let first = backup.follow("");
    first.wait_saved(kv.put("a", "1"));
    let mut followers = vec![first, backup.follow("")];
    let standby = poll::until("a standby", TIMEOUT, || {
        kv.put("a", "2");
        followers.iter().position(|follower| follower.metric("standby") == 1.0)
    });
    let survivor = followers.swap_remove(standby);
    drop(followers);
    survivor.wait_saved(kv.put("a", "3"));
    survivor.stop();
    assert_eq!(backup.hash("--to=latest"), kv.hash(0));
    backup.run("verify").ok();
}

#[test]
fn compaction_leaves_a_gap_and_a_restored_cluster_gets_a_timeline() {
    let mut server = Server::start();
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("");
    follower.wait_saved(1);
    follower.wait_saved(kv.put("unchanged", "2"));
    follower.stop();
    kv.put("a", "3");
    kv.put("a", "4");
    kv.compact(kv.put("a", "5"));
    let follower = backup.follow("");
    follower.wait_saved(5);
    follower.wait_saved(kv.put("a", "6"));
    let list = backup.run("list").ok();
    assert!(["1 to 2", "gap", "5 to 6"].iter().all(|text| list.contains(text)), "{list}");
    let nearest = ["in a gap", "Nearest earlier point: --to 2 ", "Nearest later point: --to 5 "];
    backup.assert_fails("restore --to=3 --output=x", &nearest);
    let hash = kv.hash(6);

    // The new cluster has the old IDs, and passes the old revision before the follower sees it.
    follower.signal(Signal::STOP);
    restore_server(&mut server, nornutl_path(), &backup.restore("--to=5"));
    kv.state();
    kv.put("a", "other 6");
    kv.put("a", "other 7");
    follower.signal(Signal::CONT);
    follower.wait_for("timeline", 2.0);
    follower.wait_saved(7);
    assert_eq!(backup.hash("--to=6"), hash);
    assert_eq!(backup.hash("--to=latest --timeline=1"), hash);
    assert_eq!(backup.hash("--to=latest --timeline=2"), kv.hash(7));
}

#[test]
fn users_are_backed_up_and_retention_deletes() {
    let mut server = Server::start();
    let address = server.client_address();
    let ctl = |line: &str| {
        run(
            Command::new(nornctl_path()).args(["--endpoints", &address]).args(line.split(' ')),
            TIMEOUT,
        )
    };
    let backup = Backup::new(&address);
    let follower = backup.follow("");
    follower.wait_saved(1);
    follower.stop();
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(line).ok();
    }
    let follower = backup.follow("--user=root:secret --retention=1s --new-snapshot");
    follower.wait_for("snapshots_total", 1.0);
    ctl("--user=root:secret put a 1").ok();
    follower.wait_saved(2);
    follower.wait_for("deleted_objects_total", 1.0);
    follower.stop();
    backup.run("verify").ok();
    restore_server(&mut server, nornutl_path(), &backup.restore("--to=latest"));
    assert!(!ctl("get a").status.success());
    assert_eq!(ctl("--user=root:secret get a").ok(), "a\n1\n");
}

/// etcd would need minutes to cut this revision into fragments.
#[test]
fn large_deletion_on_etcd_is_saved() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let server = start(&etcd);
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    for batch in 0..400 {
        let key = |n| format!("/registry/configmaps/default/some-config-{batch}-{n}");
        let puts = (0..100).map(|n| req::op_put(req::put(&key(n), ""))).collect();
        kv.wait(kv.client.call(&method::TXN, &req::txn(vec![], puts, vec![]))).unwrap();
    }
    let follower = backup.follow("");
    follower.wait_saved(401);
    follower.wait_saved(kv.delete_prefix("/registry/"));
    assert_eq!(follower.metric("gaps_total"), 0.0);
}

#[test]
fn response_above_the_limit_is_fetched_in_fragments() {
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("--max-recv-bytes=3000000");
    follower.wait_saved(1);
    // A deletion has only keys, so these are long.
    (0..150).for_each(|n| _ = kv.put(&format!("long/{n}{}", "x".repeat(30_000)), ""));
    follower.wait_saved(kv.state().0);
    follower.wait_saved(kv.delete_prefix("long/"));
    assert!(follower.log().contains("larger than max") && follower.metric("gaps_total") == 0.0);
}

#[test]
fn endpoints_of_two_clusters_are_named() {
    let servers = [Server::start(), Server::start()];
    let addresses = servers.each_ref().map(Server::client_address);
    Kv::new(&addresses[0]).put("key", "value");
    let backup = Backup::new(&addresses.join(","));
    let follower = backup.follow("");
    let is_named = |line: &str| {
        line.contains("different clusters") && addresses.iter().all(|name| line.contains(name))
    };
    poll::until("the warning", TIMEOUT, || follower.log().lines().any(is_named).then_some(()));
    assert!(!follower.is_ready());
}
