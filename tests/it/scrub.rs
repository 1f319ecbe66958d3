//! `nornctl scrub` on one member. `norn-chaos --rounds` tests repairs in a cluster under load.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::command::{Output, nornctl_path, run, tool};
use norn_tests::files::{self, Sparse};
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, Setup};
use rustix::process::Signal;

use crate::auth::guard;
use crate::damage::pretend_takeover;
use crate::operator_errors::{Contents, fill};

pub fn scrub(server: &Server, args: &[&str]) -> Output {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url())).args(args).arg("scrub");
    run(&mut command, Duration::from_secs(30))
}

/// Changes the first byte of `text` in a file.
pub fn damage(file: &Path, text: &str) {
    let at = Sparse::read(file).unwrap().find(text).expect("the text is in the file");
    OpenOptions::new().write(true).open(file).unwrap().write_all_at(b"#", at).unwrap();
}

fn failure(output: Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    output.stderr
}

/// Under load a member often replaces a damaged file before a scrub reads it. This one is idle.
#[tokio::test]
async fn damage_in_each_kind_of_file_is_found_and_repaired() {
    let mut server = Server::start();
    fill(&server, 1, "v").await;
    let contents = Contents::of(&server).await;
    let kinds = [
        ("rev", "checkpoint"),
        ("rev", "identity"),
        ("rev", "live"),
        ("rev", "seg"),
        ("snap", "snap"),
        ("wal", "wal"),
    ];
    for (dir, kind) in kinds {
        let file = files::newest(&server.data_dir().join("member").join(dir), kind);
        OpenOptions::new().write(true).open(&file).unwrap().write_all_at(b"damage", 10).unwrap();
        let stdout = scrub(&server, &[]).ok();
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(stdout.contains("Damage") && stdout.contains(name), "{name}: {stdout}");
        let stdout = scrub(&server, &[]).ok();
        assert!(!stdout.contains("Damage"), "{name}: {stdout}");
    }
    server.crash_and_restart();
    assert_eq!(Contents::of(&server).await, contents);
}

#[tokio::test]
async fn only_root_may_scrub() {
    let mut server = Server::start_with(Setup::quick().flag("--bcrypt-cost=4"));
    server.client().put(put("a", "precious")).await.unwrap();
    guard(&server.client()).await;
    for (args, error) in
        [(&[][..], "user name is empty"), (&["--user=alice:wonder"], "permission denied")]
    {
        let stderr = failure(scrub(&server, args));
        assert!(stderr.contains(error), "{stderr}");
    }
    assert!(!server.lines().iter().any(|line| line.contains("scrub started")));
    let stdout = scrub(&server, &["--user=root:secret"]).ok();
    assert!(stdout.starts_with("Finished scrubbing"), "{stdout}");

    // The restart of a repair invalidates the token, and the command must go on with a new one.
    damage(&files::newest(&server.data_dir().join("member/rev"), "seg"), "precious");
    let stdout = scrub(&server, &["--user=root:secret"]).ok();
    assert!(stdout.contains("restarts to rebuild") && stdout.contains("Finished"), "{stdout}");
    assert!(failure(scrub(&server, &[])).contains("user name is empty"));
    server.assert_alive();
}

/// Each member is asked for a snapshot, and meets its own damage while it writes that.
#[tokio::test]
async fn damage_on_all_members_stops_none_of_them() {
    let mut cluster = Cluster::start(3);
    let client = cluster.servers[0].client();
    for n in 0..3 {
        client.put(put(&format!("key-{n}"), &format!("precious-{n}"))).await.unwrap();
    }
    cluster.assert_same_hash().await;
    // A restart empties the caches.
    for server in &mut cluster.servers {
        server.terminate();
    }
    cluster.servers.iter_mut().for_each(Server::launch);
    for (n, server) in cluster.servers.iter_mut().enumerate() {
        server.wait_ready();
        server.client().put(put("intact", "v")).await.unwrap();
        pretend_takeover(server);
        let dir = server.data_dir().join("member/rev");
        let text = format!("precious-{n}");
        let segment =
            std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).find(|file| {
                file.extension().is_some_and(|e| e == "seg")
                    && Sparse::read(file).unwrap().find(&text).is_some()
            });
        damage(&segment.unwrap(), &text);
    }
    let output = scrub(&cluster.servers[0], &[]);
    assert!(output.stdout.contains("NOT repaired"), "{output:#?}");
    for server in &mut cluster.servers {
        server.wait_log("file is not repaired");
        assert_eq!(server.client().range(get("intact")).await.unwrap().count, 1);
        assert!(!server.lines().iter().any(|line| line.contains("restarting to repair")));
    }
}

#[tokio::test]
async fn a_signal_during_the_restart_of_a_repair_ends_the_process() {
    let mut server = Server::start();
    fill(&server, 1, "precious").await;
    damage(&files::newest(&server.data_dir().join("member/rev"), "seg"), "precious");
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url())).arg("scrub");
    let mut scrubbing = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    server.wait_log("closing etcd server");
    server.signal(Signal::TERM);
    scrubbing.kill().unwrap();
    scrubbing.wait().unwrap();
    server.wait_exit(Duration::from_secs(30));
}

#[test]
fn an_etcd_is_named_as_the_reason() {
    let Some(etcd) = tool("NORN_TEST_ETCD", "etcd") else { return };
    let server = Server::start_with(Setup::of(etcd).quickly());
    let stderr = failure(scrub(&server, &[]));
    assert!(stderr.contains(&server.client_url()) && stderr.contains("it runs etcd"), "{stderr}");
}
