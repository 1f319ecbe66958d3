//! Temporary files are private, and are removed however the work on them ends.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_raft::{Index, Message, MessageKind, NodeId, Snapshot, Term, codec};
use norn_tests::command::{finish, nornctl_path, nornutl_path, run};
use norn_tests::poll::{until, until_async};
use norn_tests::req::put;
use norn_tests::{Server, ServerSetup, files};
use rustix::process::{Pid, Signal, kill_process};

use crate::backup_and_repair::offline::nornutl;
use crate::backup_and_repair::salvage::path_str;
use crate::support::disk_faults::{hang_disk, has_strace, inject};

const TIMEOUT: Duration = Duration::from_secs(20);

fn temporary_files(server: &Server) -> Vec<PathBuf> {
    let dir = server.data_dir().join("member/snap");
    let names = files::list(&dir).into_iter().filter(|name| path_str(name).starts_with("tmp"));
    names.map(|name| dir.join(name)).collect()
}

fn wait_for_temporary_files(server: &Server, count: usize) {
    let has_count = || (temporary_files(server).len() == count).then_some(());
    until(&format!("{count} temporary files"), TIMEOUT, has_count);
}

fn assert_private(dir: &Path) {
    for name in files::list(dir) {
        assert_eq!(dir.join(&name).metadata().unwrap().mode() & 0o077, 0, "{name:?}");
    }
}

fn signal_and_wait(child: Child, signal: Signal) {
    kill_process(Pid::from_child(&child), signal).unwrap();
    let output = finish(child, TIMEOUT, "the signalled command");
    assert_eq!(output.status.signal(), Some(signal.as_raw()), "{output:?}");
}

/// Sends the beginning of a snapshot, as a leader does.
async fn begin_transfer(server: &Server, index: u64) -> TcpStream {
    let header = server.client().status().await.unwrap().header.unwrap();
    let mut message = Message::new(MessageKind::Snap, NodeId(header.member_id));
    let snapshot = Snapshot { index: Index(index), term: Term(9), ..Snapshot::default() };
    message.from = NodeId(7);
    message.snapshot = Some(Box::new(snapshot));
    let mut encoded = Vec::new();
    codec::encode_message_into(&message, &mut encoded);
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\nHost: peer\r\nX-Server-Version: 3.7.1\r\n\
         X-Etcd-Cluster-ID: {:x}\r\nContent-Length: 1000000\r\n\r\n",
        header.cluster_id
    );
    let mut stream = TcpStream::connect(server.peer_address()).unwrap();
    let len = (encoded.len() as u64).to_be_bytes();
    stream.write_all(&[head.as_bytes(), &len, &encoded, b"database"].concat()).unwrap();
    stream
}

#[tokio::test]
async fn a_failed_snapshot_transfer_leaves_no_file() {
    let server = Server::start_with(ServerSetup::single_member());
    // A retry may overlap with the transfer that it replaces.
    let first = begin_transfer(&server, 20).await;
    let second = begin_transfer(&server, 20).await;
    wait_for_temporary_files(&server, 2);
    assert_private(&server.data_dir().join("member/snap"));
    drop(first);
    wait_for_temporary_files(&server, 1);
    // The other connection stays open, and the member catches up without it.
    for _ in 0..20 {
        server.client().put(put("k", "v")).await.unwrap();
    }
    wait_for_temporary_files(&server, 0);
    drop(second);
}

#[tokio::test]
async fn a_snapshot_whose_write_hangs_does_not_stop_the_member() {
    if !has_strace() {
        return;
    }
    let server = Server::start_with(ServerSetup::single_member());
    let mut transfer = begin_transfer(&server, 20).await;
    // This call starts the writeback of the first 64 KiB.
    let fault = hang_disk(&server, "/fadvise64");
    transfer.write_all(&[0; 100_000]).unwrap();
    until("the first write", TIMEOUT, || {
        // What arrives during a write is kept until more follows.
        transfer.write_all(&[0]).unwrap();
        temporary_files(&server).pop().filter(|file| file.metadata().unwrap().len() >= 64 << 10)
    });
    server.client().status().await.unwrap();
    drop(fault);
}

#[tokio::test]
async fn an_unread_snapshot_gives_its_space_to_writes() {
    if !has_strace() {
        return;
    }
    let server = Server::start_with(ServerSetup::single_member());
    let mut reader = server.client();
    let writer = server.client();
    for _ in 0..20 {
        writer.put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    }
    let request = norn_tests::pb::SnapshotRequest::default();
    let mut unread = reader.maintenance.snapshot(request).await.unwrap().into_inner();
    // The next download moves the rest of this one to a file.
    server.client().snapshot().await.unwrap();
    wait_for_temporary_files(&server, 1);
    let fault = inject(&server, "pwrite64,pwritev", "error=ENOSPC");
    until_async("the removal of the file", TIMEOUT, async || {
        let _ = tokio::time::timeout(Duration::from_millis(100), writer.put(put("k", "v"))).await;
        temporary_files(&server).is_empty().then_some(())
    })
    .await;
    let status = loop {
        match unread.message().await {
            Ok(blob) => assert!(blob.is_some(), "the snapshot is complete"),
            Err(status) => break status,
        }
    };
    assert!(status.message().contains("the disk is full"), "{status}");
    drop(fault);
}

#[tokio::test]
async fn a_snapshot_needs_no_disk_space() {
    if !has_strace() {
        return;
    }
    let server = Server::start_with(ServerSetup::single_member());
    for _ in 0..8 {
        server.client().put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    }
    let fault = inject(&server, "pwrite64,pwritev", "error=ENOSPC");
    server.client().snapshot().await.unwrap();
    assert_eq!(temporary_files(&server), Vec::<PathBuf>::new());
    drop(fault);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_snapshot_call_leaves_no_file() {
    let server = Server::start_with(ServerSetup::single_member());
    for _ in 0..20 {
        server.client().put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    }
    // Exports run one after the other, so most of these calls are cancelled before theirs begins.
    let call = |mut client: norn_tests::Client| {
        tokio::spawn(async move {
            let _unread = client.maintenance.snapshot(norn_tests::pb::SnapshotRequest {}).await;
            std::future::pending::<()>().await;
        })
    };
    let calls: Vec<_> = (0..6).map(|_| call(server.client())).collect();
    until_async("an export", TIMEOUT, async || temporary_files(&server).pop()).await;
    calls.iter().for_each(tokio::task::JoinHandle::abort);
    server.client().snapshot().await.unwrap();
    wait_for_temporary_files(&server, 0);
}

#[tokio::test]
async fn a_start_removes_what_a_crash_has_left() {
    let mut server = Server::start_with(ServerSetup::single_member().flag("--snapshot-count=5"));
    for _ in 0..10 {
        server.client().put(put("k", "v")).await.unwrap();
    }
    let dir = server.data_dir().join("member/snap");
    let checkpoint = || files::list(&dir).into_iter().find(|name| files::kind(name) == "snap");
    until("a checkpoint", TIMEOUT, checkpoint);
    server.terminate();
    let left = ["tmp-received-x", "db.tmp.norn-abc123", "0000000000000002.snap.db"];
    left.iter().for_each(|name| fs::write(dir.join(name), "part").unwrap());
    server.launch();
    server.wait_ready();
    assert!(left.iter().all(|name| !dir.join(name).exists()), "{:?}", files::list(&dir));
}

#[test]
fn an_interrupted_snapshot_save_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", silent.local_addr().unwrap()));
    command.args(["--dial-timeout=1m", "snapshot", "save"]).arg(dir.path().join("backup.db"));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _connection = silent.accept().unwrap();
    assert_eq!(files::list(dir.path()), [Path::new("backup.db.part")]);
    signal_and_wait(child, Signal::TERM);
    assert_eq!(files::list(dir.path()), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn nornutl_leaves_no_copy_of_the_data() {
    let mut server = Server::start_with(ServerSetup::single_member());
    server.client().put(put("k", "v")).await.unwrap();
    server.terminate();
    let tmp = tempfile::tempdir().unwrap();
    let command = |name: &str| {
        let mut command = Command::new(nornutl_path());
        command.arg(name).arg(server.data_dir()).env("TMPDIR", tmp.path());
        command
    };
    // `recover` has exported the member when it asks for confirmation.
    let start_recovery = || {
        let mut command = command("recover");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut printed = Vec::new();
        let mut byte = [0];
        while !printed.ends_with(b"Type yes") {
            child.stdout.as_mut().unwrap().read_exact(&mut byte).unwrap();
            printed.push(byte[0]);
        }
        let stdin = child.stdin.take();
        (child, stdin)
    };
    let (child, _stdin) = start_recovery();
    assert_private(tmp.path());
    signal_and_wait(child, Signal::TERM);
    assert_eq!(files::list(tmp.path()), [] as [PathBuf; 0]);

    let (child, _stdin) = start_recovery();
    signal_and_wait(child, Signal::KILL);
    assert!(!files::list(tmp.path()).is_empty());
    run(&mut command("hashkv"), TIMEOUT).ok();
    assert_eq!(files::list(tmp.path()), [] as [PathBuf; 0]);

    // A restore that was killed does not block the next one.
    let old = server.data_dir();
    let new = server.dir().join("new");
    fs::create_dir_all(new.join("member.tmp.norn-abc123/snap")).unwrap();
    nornutl(&["snapshot", "restore", path_str(&old), "--data-dir", path_str(&new)]).ok();
    assert_eq!(fs::read_dir(&new).unwrap().count(), 1);
    assert_private(&new);
}
