//! `nornctl scrub` on one member. `norn-check chaos --profile corruption` tests repairs under load.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::command::{Output, find_tool, nornctl_path, run};
use norn_tests::files::{self, SparseFile};
use norn_tests::poll::{until, until_async};
use norn_tests::req::{get, put};
use norn_tests::{Server, ServerSetup};
use rustix::process::Signal;

use crate::api::auth::enable_auth;
use crate::backup_and_repair::damage::pretend_takeover;
use crate::backup_and_repair::operator_errors::{StoreContents, fill};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn scrub(server: &Server, args: &[&str]) -> Output {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url())).args(args).arg("scrub");
    run(&mut command, TIMEOUT)
}

/// Changes the first byte of `text` in a file.
pub(crate) fn corrupt_text(file: &Path, text: &str) {
    let at = SparseFile::read(file).unwrap().find(text).expect("the text is in the file");
    OpenOptions::new().write(true).open(file).unwrap().write_all_at(b"#", at).unwrap();
}

fn stderr_of_failure(output: Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    output.stderr
}

/// Under load a member often replaces a damaged file before a scrub reads it. This one is idle.
#[tokio::test]
async fn damage_in_each_kind_of_file_is_found_and_repaired() {
    let mut server = Server::start();
    fill(&server, 1, "v").await;
    let contents = StoreContents::from_server(&server).await;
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
    assert_eq!(StoreContents::from_server(&server).await, contents);
}

#[tokio::test]
async fn sealed_wal_segment_is_damaged_only_if_it_has_lost_its_end() {
    let server = Server::start();
    let wal = server.data_dir().join("member/wal");
    let first = files::newest(&wal, "wal");
    while files::newest(&wal, "wal") == first {
        server.client().put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    }
    server.client().put(put("k", "in the second segment")).await.unwrap();

    let stdout = scrub(&server, &[]).ok();
    assert!(!stdout.contains("Damage"), "{stdout}");

    // Only the first record stays: its length of 8 bytes, and the checksum record.
    OpenOptions::new().write(true).open(&first).unwrap().set_len(16).unwrap();
    let stdout = scrub(&server, &[]).ok();
    assert!(stdout.contains("synced records are missing"), "{stdout}");
}

#[test]
fn password_in_an_endpoint_is_not_printed() {
    let server = Server::start();
    let endpoint = server.client_url().replace("://", "://root:secret@");

    let mut command = Command::new(nornctl_path());
    let stdout = run(command.args(["--endpoints", &endpoint, "scrub"]), TIMEOUT).ok();
    assert!(stdout.contains("***@") && !stdout.contains("secret"), "{stdout}");

    let endpoint = format!("root:secret@{}", server.client_address());
    let mut command = Command::new(nornctl_path());
    let output = run(command.args(["--endpoints", &endpoint, "endpoint", "health"]), TIMEOUT);
    let printed = format!("{}{}", output.stdout, output.stderr);
    assert!(printed.contains("***@") && !printed.contains("secret"), "{printed}");
}

#[tokio::test]
async fn only_root_may_scrub() {
    let mut server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    server.client().put(put("a", "precious")).await.unwrap();
    enable_auth(&server.client()).await;
    for (args, error) in
        [(&[][..], "user name is empty"), (&["--user=alice:wonder"], "permission denied")]
    {
        let stderr = stderr_of_failure(scrub(&server, args));
        assert!(stderr.contains(error), "{stderr}");
    }
    assert!(!server.lines().iter().any(|line| line.contains("scrub started")));
    let stdout = scrub(&server, &["--user=root:secret"]).ok();
    assert!(stdout.starts_with("Finished scrubbing"), "{stdout}");

    // The restart for a repair invalidates the token, and the command must continue with a new one.
    corrupt_text(&files::newest(&server.data_dir().join("member/rev"), "seg"), "precious");
    let stdout = scrub(&server, &["--user=root:secret"]).ok();
    assert!(stdout.contains("restarts to rebuild") && stdout.contains("Finished"), "{stdout}");
    assert!(stderr_of_failure(scrub(&server, &[])).contains("user name is empty"));
    server.assert_alive();
}

/// Writes a key, and damages its value in the store.
async fn put_and_damage(server: &Server) {
    let segment = || files::newest(&server.data_dir().join("member/rev"), "seg");
    // Until the write of a value has completed, it is read from memory. Writes complete in order.
    for value in ["precious", "intact"] {
        server.client().put(put(&value[..1], value)).await.unwrap();
        until("the value in the file", TIMEOUT, || {
            SparseFile::read(&segment()).unwrap().find(value)
        });
    }
    corrupt_text(&segment(), "precious");
}

/// A peer that requests a snapshot triggers the same export, which must not stop this member
/// either.
#[tokio::test]
async fn snapshot_of_damaged_store_fails_and_starts_scrub() {
    let mut server = Server::start();
    pretend_takeover(&server);
    put_and_damage(&server).await;
    let status = server.client().snapshot().await.unwrap_err();
    assert!(status.message().contains("corrupt at byte"), "{status}");
    assert!(server.wait_log("file is not repaired").contains("nornutl recover"));
    assert_eq!(server.client().range(get("i")).await.unwrap().count, 1);
}

/// Damage after the store's checkpoint is repaired like a torn tail, and still counts.
#[tokio::test]
async fn a_repair_after_a_failed_snapshot_is_counted() {
    let mut server = Server::start();
    put_and_damage(&server).await;
    let status = server.client().snapshot().await.unwrap_err();
    let message = status.message();
    assert!(message.contains("retry later") && !message.contains("remove"), "{status}");
    server.wait_log("restarting local member");
    until_async("a snapshot", TIMEOUT, async || server.client().snapshot().await.ok()).await;
    let metrics = norn_tests::http::get(&server.client_address(), "/metrics").text();
    assert!(metrics.contains("norn_disk_repairs_total{source=\"wal\"} 1\n"), "{metrics}");
}

#[tokio::test]
async fn a_signal_during_the_restart_of_a_repair_ends_the_process() {
    let mut server = Server::start();
    put_and_damage(&server).await;
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url())).arg("scrub");
    let mut scrubbing = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    server.wait_log("closing etcd server");
    server.signal(Signal::TERM);
    scrubbing.kill().unwrap();
    scrubbing.wait().unwrap();
    server.wait_exit(TIMEOUT);
}

#[test]
fn scrub_against_etcd_reports_unsupported() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let server = Server::start_with(ServerSetup::with_binary(etcd).with_short_timeouts());
    let stderr = stderr_of_failure(scrub(&server, &[]));
    assert!(stderr.contains(&server.client_url()) && stderr.contains("it runs etcd"), "{stderr}");
}
