//! `nornutl salvage`, and the commands that fall back to it, on damaged data directories.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use norn_mvcc::{KeyValue, Revision};
use norn_storage::bbolt::BoltReader;
use norn_tests::command::{Output, etcdutl, run};
use norn_tests::pb::{CompactionRequest, PutRequest};
use norn_tests::req::*;
use norn_tests::{Client, Server, ServerSetup};

use crate::api::auth::{authenticate, enable_auth};
use crate::backup_and_repair::offline::{assert_has_keys, fill, nornutl};

pub(crate) fn path_str(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// All files below `dir`, with their contents.
pub(crate) fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(read_tree(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

fn member_files(server: &Server, dir: &str, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.data_dir().join("member").join(dir)).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| path_str(file).ends_with(ending));
    files.sort();
    files
}

/// Changes the first byte of `needle` in the files of `member/DIR` that have it.
fn corrupt(server: &Server, dir: &str, needle: &str) {
    let mut is_found = false;
    for file in member_files(server, dir, if dir == "wal" { ".wal" } else { ".seg" }) {
        let mut bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(needle.len()).position(|found| found == needle.as_bytes()) {
            bytes[at] ^= 0x20;
            fs::write(file, bytes).unwrap();
            is_found = true;
        }
    }
    assert!(is_found, "{needle} is not in member/{dir}");
}

fn remove_wal(server: &Server) {
    fs::rename(server.data_dir().join("member/wal"), server.dir().join("wal")).unwrap();
}

/// The values of the live keys in a snapshot.
pub(crate) fn snapshot_keys(snapshot: &Path) -> BTreeMap<Bytes, Bytes> {
    let database = BoltReader::open(Bytes::from(fs::read(snapshot).unwrap())).unwrap();
    let mut keys = BTreeMap::new();
    let mut visit = |revision: &Bytes, record: &Bytes| {
        let kv = KeyValue::decode(record).unwrap();
        match Revision::from_bytes(revision).unwrap() {
            (_, false) if !kv.key.is_empty() => keys.insert(kv.key, kv.value),
            _ => keys.remove(&kv.key),
        };
        ControlFlow::Continue(())
    };
    database.scan(&database.bucket(b"key").unwrap().unwrap(), &[], &mut visit).unwrap();
    keys
}

async fn served_keys(client: &Client) -> BTreeMap<Bytes, Bytes> {
    client.range(all()).await.unwrap().kvs.into_iter().map(|kv| (kv.key, kv.value)).collect()
}

/// Salvages into a new file.
pub(crate) fn salvage(server: &Server, flags: &[&str]) -> (Output, PathBuf) {
    let mut names = (0..).map(|n| server.dir().join(format!("salvaged-{n}.db")));
    let file = names.find(|file| !file.exists()).unwrap();
    let dir = server.data_dir();
    (nornutl(&[&["salvage", path_str(&dir), "--output", path_str(&file)], flags].concat()), file)
}

/// Replaces the server's data with a snapshot or another directory, and starts it.
fn restore_and_start(server: &mut Server, from: &Path, flags: &[&str]) -> String {
    let new = server.dir().join("new");
    let url = server.peer_port.url();
    let cluster = format!("--initial-cluster=n1={url}");
    let urls = format!("--initial-advertise-peer-urls={url}");
    let args = ["snapshot", "restore", path_str(from), "--data-dir", path_str(&new), "--name=n1"];
    let printed = nornutl(&[&args[..], &[&cluster, &urls], flags].concat()).ok();
    server.wipe();
    fs::rename(new, server.data_dir()).unwrap();
    server.launch();
    server.wait_ready();
    printed
}

/// Removes the history, and takes a checkpoint.
async fn compact_and_checkpoint(client: &Client) {
    let revision = client.range(get("x")).await.unwrap().header.unwrap().revision;
    client.compact_with(CompactionRequest { revision, physical: true }).await.unwrap();
    client.defragment().await.unwrap();
}

#[tokio::test]
async fn salvage_with_damaged_wal_keeps_all_stored_data() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 30).await;
    server.terminate();
    corrupt(&server, "wal", "value 10");
    let dir = server.data_dir();
    let before = read_tree(&dir);

    let (output, file) = salvage(&server, &[]);
    let report = output.ok();
    assert!(report.contains(".wal, at byte ") && report.contains("No loss was found."), "{report}");
    assert!(report.contains(&format!("nornutl recover {}", file.display())), "{report}");
    assert_eq!(snapshot_keys(&file).len(), 30);
    if let Some(etcdutl) = etcdutl() {
        let mut restore = Command::new(etcdutl);
        restore.args(["snapshot", "restore", path_str(&file), "--data-dir"]);
        run(restore.arg(server.dir().join("by-etcd")), Duration::from_secs(30)).ok();
    }
    let saved = fs::read(&file).unwrap();
    let again = nornutl(&["salvage", path_str(&dir), "--output", path_str(&file)]);
    assert!(!again.status.success() && fs::read(&file).unwrap() == saved, "{again:?}");

    // Without the operator's consent, the other commands only name the remedy.
    let new = server.dir().join("new");
    for args in [
        &["snapshot", "restore", path_str(&dir), "--data-dir", path_str(&new)][..],
        &["export", "--data-dir", path_str(&dir), "--to", path_str(&new)],
        &["hashkv", path_str(&dir)],
    ] {
        let refused = nornutl(args);
        assert!(
            !refused.status.success() && refused.stderr.contains("nornutl salvage"),
            "{refused:?}"
        );
    }
    let unconfirmed = nornutl(&["recover", path_str(&dir)]);
    assert!(
        unconfirmed.stdout.contains("is salvaged") && unconfirmed.stdout.contains("n1 ("),
        "{unconfirmed:?}"
    );
    assert!(read_tree(&dir) == before, "the directory has changed");

    nornutl(&["recover", path_str(&dir), "--yes", "--data-dir", path_str(&server.dir().join("r"))])
        .ok();
    assert!(restore_and_start(&mut server, &dir, &["--skip-hash-check"]).contains("is salvaged"));
    assert_has_keys(&server.client(), 30).await;
}

#[tokio::test]
async fn recover_says_how_to_include_a_separate_wal() {
    let mut server = Server::start_with(ServerSetup::single_member());
    fill(&server.client(), 3).await;
    server.terminate();
    remove_wal(&server);
    let dir = server.data_dir();
    let new = server.dir().join("new");
    let recover = || nornutl(&["recover", path_str(&dir), "--data-dir", path_str(&new)]).stdout;
    assert!(recover().contains(&format!("ln -sT WAL_DIR {}/member/wal", dir.display())));
    std::os::unix::fs::symlink(server.dir().join("wal"), dir.join("member/wal")).unwrap();
    let printed = recover();
    assert!(printed.contains("No acknowledged write is lost") && !printed.contains("ln -s"));
}

#[tokio::test]
async fn salvage_recovers_any_lost_store_file_from_wal() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    client.lease_grant(7, 600).await.unwrap();
    client.put(PutRequest { lease: 7, ..put("leased", "1") }).await.unwrap();
    fill(&client, 10).await;
    client.delete(del("k003")).await.unwrap();
    compact_and_checkpoint(&client).await;
    fill(&client, 2).await;
    let expected = served_keys(&client).await;
    server.terminate();
    let mut last = PathBuf::new();
    for (file, bytes) in read_tree(&server.data_dir().join("member/rev")) {
        for damaged in [Some(&bytes[..bytes.len() / 2]), None] {
            damaged
                .map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes))
                .unwrap();
            let (output, snapshot) = salvage(&server, &[]);
            let report = output.ok();
            assert_eq!(snapshot_keys(&snapshot), expected, "{}: {report}", file.display());
            assert!(report.contains("No loss was found."), "{}: {report}", file.display());
            last = snapshot;
        }
        fs::write(&file, &bytes).unwrap();
    }
    restore_and_start(&mut server, &last, &[]);
    let lease = server.client().lease_ttl(7, true).await.unwrap();
    assert_eq!((lease.granted_ttl, lease.keys.len()), (600, 1));
}

/// The WAL cannot be replayed from its beginning, and the store cannot be read to its end.
#[tokio::test]
async fn the_wal_and_the_store_fill_each_others_gaps() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 40).await;
    server.terminate();
    for (dir, value) in [("wal", 11), ("rev", 15), ("wal", 22), ("rev", 30), ("rev", 39)] {
        corrupt(&server, dir, &format!("value {value}"));
    }
    let (output, file) = salvage(&server, &[]);
    let report = output.ok();
    assert!(report.contains("records rebuilt from the WAL: 3"), "{report}");
    assert!(report.contains("No loss was found."), "{report}");
    restore_and_start(&mut server, &file, &[]);
    assert_has_keys(&server.client(), 40).await;
}

#[tokio::test]
async fn lost_keys_and_revisions_are_listed() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    for (key, value) in [("a", "old"), ("a", "first loss"), ("b\n\x1b", "second loss"), ("c", "1")]
    {
        client.put(put(key, value)).await.unwrap();
    }
    client.defragment().await.unwrap();
    server.terminate();
    corrupt(&server, "rev", "first loss");
    corrupt(&server, "rev", "second loss");
    remove_wal(&server);
    let (output, file) = salvage(&server, &[]);
    let report = output.ok();
    for line in [
        "revisions 3 to 4",
        r#""a" has the older value of revision 2"#,
        r#""b\n\x1b" is missing"#,
        "whether there were writes after",
        "nornutl recover",
    ] {
        assert!(report.contains(line), "{line} is not in: {report}");
    }
    assert_eq!(snapshot_keys(&file), [(bytes("a"), bytes("old")), (bytes("c"), bytes("1"))].into());

    let (output, file) = salvage(&server, &["--wal-dir", path_str(&server.dir().join("wal"))]);
    assert!(output.ok().contains("No loss was found."));
    assert_eq!(snapshot_keys(&file).len(), 3);
}

#[tokio::test]
async fn authentication_is_not_turned_off_without_consent() {
    let mut server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let client = server.client();
    for _ in 0..3 {
        fill(&client, 5).await;
    }
    compact_and_checkpoint(&client).await;
    enable_auth(&client).await;
    server.terminate();
    fs::remove_file(server.data_dir().join("member/rev/checkpoint")).unwrap();
    let (output, with_auth) = salvage(&server, &[]);
    assert!(output.ok().contains("authentication is on"));

    remove_wal(&server);
    corrupt(&server, "rev", "authEnabled");
    let (refused, file) = salvage(&server, &[]);
    assert!(refused.stderr.contains("--accept-auth-loss") && !file.exists(), "{refused:?}");
    let dir = server.data_dir();
    let new = server.dir().join("new");
    let args =
        ["snapshot", "restore", path_str(&dir), "--skip-hash-check", "--data-dir", path_str(&new)];
    assert!(nornutl(&args).stderr.contains("--accept-auth-loss") && !new.join("member").exists());
    let (output, file) = salvage(&server, &["--accept-auth-loss"]);
    assert!(output.ok().contains("authentication is OFF"));
    assert_eq!(snapshot_keys(&file).len(), 5);

    restore_and_start(&mut server, &with_auth, &[]);
    let client = server.client();
    assert!(client.range(all()).await.unwrap_err().message().contains("user name is empty"));
    authenticate(&client, "alice", "wonder").await.unwrap();
}

/// A zeroed record does not reveal its key, but the index image does.
#[tokio::test]
async fn the_index_image_names_lost_keys() {
    let mut server = Server::start_with(crate::backup_and_repair::damage::frequent_checkpoints());
    crate::backup_and_repair::damage::fill(&server).await;
    server.terminate();
    remove_wal(&server);
    let segment = member_files(&server, "rev", ".seg").remove(0);
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|found| found == b"value-05-").unwrap();
    bytes[at - 100..at + 100].fill(0);
    fs::write(segment, bytes).unwrap();
    let (output, file) = salvage(&server, &[]);
    let report = output.ok();
    assert!(report.contains("\"k05\" is missing\n") && !report.contains("which keys"), "{report}");
    assert!(!snapshot_keys(&file).contains_key(&b"k05"[..]));
}

/// Without its `.live` file, a segment also has the puts of keys that were deleted and compacted.
#[tokio::test]
async fn a_key_whose_deletion_was_compacted_is_dropped_or_listed() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    client.put(put("gone", "1")).await.unwrap();
    // So little of this segment becomes garbage that it is not rewritten.
    client.put(put("large", &"v".repeat(100_000))).await.unwrap();
    client.defragment().await.unwrap();
    client.delete(del("gone")).await.unwrap();
    client.put(put("last", "1")).await.unwrap();
    compact_and_checkpoint(&client).await;
    server.terminate();
    remove_wal(&server);
    for list in member_files(&server, "rev", ".live") {
        fs::remove_file(list).unwrap();
    }
    let (output, file) = salvage(&server, &[]);
    let report = output.ok();
    let is_back = snapshot_keys(&file).contains_key(&b"gone"[..]);
    assert_eq!(report.contains("\"gone\" may be undeleted"), is_back, "{report}");
    assert_eq!(snapshot_keys(&file).len(), 2 + usize::from(is_back));
}
