//! Disk corruption: changed bytes are reported with file and offset, never served, and repaired if
//! the data exists anywhere else.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_tests::poll::{until, until_async};
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Files of the revision log with this extension, in order of their names.
fn revision_log_files(server: &Server, ending: &str) -> Vec<PathBuf> {
    let dir = std::fs::read_dir(server.data_dir().join("member/rev")).expect("the revision log");
    let mut files: Vec<PathBuf> = dir.map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|file| file.extension().is_some_and(|e| e == ending));
    files.sort();
    files
}

/// Flips a bit in the middle of the first occurrence of `text`, and returns its offset.
fn flip_bit(file: &Path, text: &[u8]) -> u64 {
    let bytes = std::fs::read(file).expect("a readable file");
    let at = bytes.windows(text.len()).position(|window| window == text);
    let at = at.unwrap_or_else(|| panic!("no {text:?} in {}", file.display()));
    let at = at + text.len() / 2;
    let handle = OpenOptions::new().write(true).open(file).expect("a writable file");
    handle.write_all_at(&[bytes[at] ^ 4], at as u64).expect("one byte");
    at as u64
}

/// Settings with frequent checkpoints, so that the first one has an index image after [`fill`].
pub(crate) fn frequent_checkpoints() -> ServerSetup {
    ServerSetup::single_member().flag("--snapshot-count=60")
}

/// Writes about forty megabytes to a few keys, some of them with leases, and waits for an index
/// image.
pub(crate) async fn fill(server: &Server) {
    let client = server.client();
    client.lease_grant(7, 3600).await.unwrap();
    let large = "v".repeat(700_000);
    for i in 0..70 {
        let mut request = put(&format!("k{i:02}"), &format!("value-{i:02}-{large}"));
        request.lease = if i % 10 == 0 { 7 } else { 0 };
        client.put(request).await.unwrap();
    }
    until("an index image", TIMEOUT, || revision_log_files(server, "idx").pop());
    // The image is used only after its checkpoint has replaced the older one.
    until("its checkpoint", TIMEOUT, || {
        let snap = std::fs::read_dir(server.data_dir().join("member/snap")).ok()?;
        let names = snap.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names.into_iter().find(|name| name.ends_with(".snap"))
    });
    client.put(put("k01", "behind the image")).await.unwrap();
    client.delete(del("k02")).await.unwrap();
}

/// Number in a field of a log line, as in `"name":"7"`.
fn log_field(line: &str, name: &str) -> i64 {
    let begin = line.find(&format!("\"{name}\":\"")).expect("the field") + name.len() + 4;
    line[begin..].split('"').next().and_then(|n| n.parse().ok()).expect("a number")
}

#[tokio::test]
async fn restart_loads_index_from_image() {
    let mut server = Server::start_with(frequent_checkpoints());
    fill(&server).await;
    let before = server.client().hash_kv(0).await.unwrap();
    let listed = server.client().range(all()).await.unwrap();
    server.crash_and_restart();
    let line = server.wait_log("key index is ready");
    assert!(log_field(&line, "image-revision") >= 50, "{line}");
    let client = server.client();
    let after = client.hash_kv(0).await.unwrap();
    assert_eq!((after.hash, after.hash_revision), (before.hash, before.hash_revision));
    assert_eq!(client.range(all()).await.unwrap().kvs, listed.kvs);
    assert_eq!(client.lease_ttl(7, true).await.unwrap().keys.len(), 7);
    client.lease_revoke(7).await.unwrap();
    assert_eq!(client.range(all()).await.unwrap().count, 69 - 7);
}

#[tokio::test]
async fn corrupt_index_image_is_logged_and_index_rebuilt() {
    let mut server = Server::start_with(frequent_checkpoints());
    fill(&server).await;
    let before = server.client().hash_kv(0).await.unwrap().hash;
    server.kill();
    for image in revision_log_files(&server, "idx") {
        flip_bit(&image, b"k");
    }
    server.launch();
    let line = server.wait_log("index image not used");
    assert!(line.contains(".idx: corrupt at byte"), "{line}");
    assert!(!line.contains("nornctl") && !line.contains("nornutl"), "needless advice: {line}");
    server.wait_ready();
    let line = server.wait_log("key index is ready");
    assert_eq!(log_field(&line, "image-revision"), 0, "{line}");
    assert_eq!(server.client().hash_kv(0).await.unwrap().hash, before);
}

/// Checks that the process exits, and reports the file, an offset at or before the damage, and what
/// to do.
fn assert_exits_reporting_corruption(server: &mut Server, file: &Path, at: u64) {
    let status = server.wait_exit(TIMEOUT);
    assert!(!status.success(), "{status:?}");
    let name = file.file_name().unwrap().to_string_lossy();
    let report = until("the report", TIMEOUT, || {
        server.lines().into_iter().rfind(|l| l.contains(&format!("{name}: corrupt at byte ")))
    });
    let offset = report.split("corrupt at byte ").nth(1).unwrap();
    let offset: u64 = offset.split(':').next().unwrap().parse().unwrap();
    assert!(offset <= at && at < offset + 101_000, "byte {at} in: {report}");
    assert!(report.contains("remove this member from the cluster"), "{report}");
}

/// Makes the data look as if it had been taken over from etcd. The WAL then cannot be used to
/// rebuild the store.
pub(crate) fn pretend_takeover(server: &Server) {
    std::fs::write(server.data_dir().join("member/snap/old-etcd-db-at-entry-1"), "db").unwrap();
}

#[tokio::test]
async fn bit_flip_before_checkpoint_is_repaired_from_wal_or_fails_startup() {
    for (has_image, has_whole_wal) in [(true, true), (true, false), (false, false)] {
        let mut server = Server::start_with(frequent_checkpoints());
        fill(&server).await;
        let hash = server.client().hash_kv(0).await.unwrap().hash;
        server.kill();
        if !has_image {
            revision_log_files(&server, "idx")
                .iter()
                .for_each(|image| std::fs::remove_file(image).unwrap());
        }
        let segment = revision_log_files(&server, "seg").remove(0);
        let at = flip_bit(&segment, b"value-05-vvvv");
        if !has_whole_wal {
            pretend_takeover(&server);
        }
        server.launch();
        if has_whole_wal {
            server.wait_log("rebuilding the revision log from the write-ahead log");
            assert_serves_again(&server, hash).await;
        } else {
            assert_exits_reporting_corruption(&mut server, &segment, at);
        }
    }
}

/// Waits until a member that restarts in-process has all data, and has quarantined the old store.
async fn assert_serves_again(server: &Server, hash: u32) {
    let value =
        until_async("the value", TIMEOUT, async || server.client().range(get("k05")).await.ok());
    assert!(value.await.kvs[0].value.starts_with(b"value-05-vvvv"));
    assert_eq!(server.client().hash_kv(0).await.unwrap().hash, hash);
    assert!(server.data_dir().join("member/quarantine/000001-rev/checkpoint").exists());
    let metrics = norn_tests::http::get(&server.client_address(), "/metrics").text();
    assert!(metrics.contains("norn_disk_repairs_total{source=\"wal\"} 1\n"), "{metrics}");
}

#[tokio::test]
async fn bit_flip_at_runtime_is_never_served() {
    let mut server = Server::start_with(frequent_checkpoints());
    fill(&server).await;
    let client = server.client();
    // Until the value is in the file, it is served from memory.
    let segment = until("the value in the file", TIMEOUT, || {
        revision_log_files(&server, "seg").into_iter().find(|file| {
            let bytes = std::fs::read(file).unwrap();
            bytes.windows(8).any(|window| window == b"value-05")
        })
    });
    let hash = client.hash_kv(0).await.unwrap().hash;
    flip_bit(&segment, b"value-05-vvvv");
    // Undamaged records are still served. A read of the damaged one fails, and restarts the member.
    assert_eq!(client.range(get("k06")).await.unwrap().count, 1);
    client.range(get("k05")).await.expect_err("the value is damaged");
    assert!(server.wait_log("a read has found a damaged file").contains("corrupt at byte"));
    assert_serves_again(&server, hash).await;
}
