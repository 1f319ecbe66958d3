//! The flight recorder: `norn-sim flight` replays what real members did.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{Output, norn_sim_path, run, server_is_etcd};
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const AS_RECORDED: &str = "every turn reproduced its recorded output";

pub(crate) fn replay(dir: &Path, more: &[&str]) -> Output {
    run(Command::new(norn_sim_path()).arg("flight").arg(dir).args(more), TIMEOUT)
}

/// During the recording, one member is killed, and one gets a snapshot.
#[tokio::test]
async fn a_cluster_is_replayed_byte_for_byte() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let setup = ServerSetup::single_member()
        .flag(format!("--flight-recorder={}", dir.path().display()))
        .flag("--snapshot-count=20")
        .flag("--snapshot-catchup-entries=10");
    let mut cluster = Cluster::start_with(3, &setup);
    // A follower is killed, because messages to a killed leader would be lost.
    let leader = cluster.leader().await;
    let killed = (leader + 1) % 3;
    let write = async |cluster: &Cluster, count: usize| {
        let client = cluster.servers[leader].client();
        for n in 0..count {
            client.put(put(&format!("k{}", n % 7), &format!("v{n}"))).await.unwrap();
            assert_eq!(client.range(get(&format!("k{}", n % 7))).await.unwrap().kvs.len(), 1);
        }
    };
    write(&cluster, 50).await;
    cluster.servers[leader].client().put(put("before-the-kill", "v")).await.unwrap();
    cluster.servers[killed].kill();
    write(&cluster, 200).await;
    cluster.servers[killed].launch();
    cluster.servers[killed].wait_ready();
    write(&cluster, 10).await;
    cluster.assert_same_hash().await;
    drop(cluster);

    let page = dir.path().join("page.html");
    let output = replay(dir.path(), &["--out", page.to_str().unwrap()]).ok();
    assert!(
        output.contains(AS_RECORDED) && output.contains("no invariant was violated"),
        "{output}"
    );
    assert!(output.contains("2 starts"), "{output}");
    let drawn = std::fs::read_to_string(page).unwrap();
    assert!(drawn.contains("MsgSnap"), "the page has every message");

    // The end of a process has no time in the recording. Earlier events must still be shown.
    let trace = dir.path().join("trace.txt");
    replay(dir.path(), &["--from", "0.001", "--trace", trace.to_str().unwrap()]).ok();
    let output = std::fs::read_to_string(trace).unwrap();
    assert!(output.contains("before-the-kill"), "what came before the kill is shown too");
}

/// The oldest parts are deleted first, so the recording then starts in the middle of the member's
/// run.
#[tokio::test]
async fn full_recording_drops_oldest_parts_and_still_replays() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let recorder = format!("--flight-recorder={}", dir.path().display());
    let setup = ServerSetup::single_member()
        .flag(recorder)
        // Space for two parts with a copy of the store each, and for a third that has just started.
        .flag("--flight-recorder-max-bytes=6000000")
        .flag("--snapshot-catchup-entries=20");
    let mut server = Server::start_with(setup);
    let value = "v".repeat(200);
    for incarnation in 0..2 {
        if incarnation > 0 {
            server.crash_and_restart();
        }
        let client = server.client();
        for n in 0..2_500 {
            client.put(put(&format!("k{}", n % 50), &format!("{value}{n}"))).await.unwrap();
        }
    }
    // The size of a recording depends on how the inputs were batched.
    let member = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    let client = server.client();
    let mut attempts = 0..10_000;
    while member.join("000001").exists() {
        assert!(attempts.next().is_some(), "the first part is not deleted");
        client.put(put("k0", &value)).await.unwrap();
    }
    drop(server);
    let output = replay(dir.path(), &[]).ok();
    assert!(
        output.contains(AS_RECORDED) && output.contains("no invariant was violated"),
        "{output}"
    );
    assert!(output.contains("comparisons with a recorded state image matched"), "{output}");
}

#[tokio::test]
async fn digest_recording_contains_no_keys_or_values() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let setup = ServerSetup::single_member()
        .flag(format!("--flight-recorder={}", dir.path().display()))
        .flag("--flight-recorder-digests=true");
    let mut cluster = Cluster::start_with(3, &setup);
    cluster.leader().await;
    for server in &cluster.servers {
        server.client().put(put("a-secret-key", "a-secret-value")).await.unwrap();
        server.client().range(get("a-secret-key")).await.unwrap();
    }
    drop(cluster);
    let trace = dir.path().join("trace.txt");
    let output = replay(dir.path(), &["--trace", trace.to_str().unwrap()]).ok();
    assert!(
        output.contains("has only digests") && output.contains("no invariant was violated"),
        "{output}"
    );
    let trace = std::fs::read_to_string(trace).unwrap();
    let digest = trace.split_once("Put { key: b\"#").expect("puts are shown").1;
    assert!(trace.matches(&digest[..12]).count() >= 3, "equal keys have equal digests");
    for file in list_files_recursively(dir.path()) {
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(8).any(|part| part == b"a-secret"), "{}", file.display());
    }
}

fn list_files_recursively(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { list_files_recursively(&path) } else { vec![path] })
        .collect()
}

#[tokio::test]
async fn foreign_recording_is_rejected_and_truncated_one_replays() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let recorder = format!("--flight-recorder={}", dir.path().display());
    let server = Server::start_with(ServerSetup::single_member().flag(recorder));
    server.client().put(put("k", "v")).await.unwrap();
    drop(server);
    let member = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    let file = member.join("000001/000001.flight");
    let whole = std::fs::read(&file).unwrap();
    assert!(replay(dir.path(), &[]).ok().contains(AS_RECORDED));

    // The version follows the first eight bytes.
    let mut foreign = whole.clone();
    foreign[8] += 1;
    std::fs::write(&file, foreign).unwrap();
    let output = replay(dir.path(), &[]);
    assert!(
        !output.status.success() && output.stderr.contains("Replay it with norn-sim of that build")
    );

    std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    assert!(replay(dir.path(), &[]).ok().contains(AS_RECORDED), "the intact prefix is replayed");
    let output = replay(&dir.path().join("nothing"), &[]);
    assert!(!output.status.success() && output.stderr.contains("nothing"), "{output:?}");
}
