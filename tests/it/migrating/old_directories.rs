//! Data directories written by released versions open with all their data.
//!
//! Each has a compaction at revision 30, a defragmentation, checkpoints, a lease and users from
//! before the last checkpoint and after it, and authentication. The server was killed, and the
//! zeros at the end of its WAL were cut off.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{nornctl_path, run};
use norn_tests::files::{self, DirImage};
use norn_tests::{Server, ServerSetup};

const ROOT: &str = "root:secret";

fn nornctl(server: &Server, user: &str, line: &str) -> String {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url())).arg(format!("--user={user}"));
    run(command.args(line.split(' ')), Duration::from_secs(30)).ok()
}

/// `hash` is the HashKV at revision 80, as the old version reported it.
fn assert_complete(server: &Server, hash: u32) {
    let root = |line: &str| nornctl(server, ROOT, line);
    let hashes = root("endpoint hashkv --rev=80 -w json");
    assert!(hashes.contains(&format!(r#""hash":{hash},"compact_revision":30"#)), "{hashes}");
    assert_eq!(root("get a z --keys-only --rev=80").split_whitespace().count(), 45);
    assert_eq!(root("get tail/ --prefix --print-value-only"), "1\n2\n3\n4\n5\n");
    assert_eq!(root("user list"), "alice\nbob\nroot\n");
    assert_eq!(nornctl(server, "alice:wonder", "get key/7"), "key/7\nv39\n");
    let leases = root("lease list");
    let details = leases.lines().skip(1).map(|id| root(&format!("lease timetolive --keys {id}")));
    let details: String = details.collect();
    assert!(details.contains("[leased/before]") && details.contains("[leased/after]"), "{details}");
}

/// `has_db_directory`: that version made an empty directory `snap/db`, which git does not keep.
fn assert_opens_with_all_data(name: &str, hash: u32, has_db_directory: bool) {
    let mut server = Server::prepare(ServerSetup::single_member());
    let dir = server.data_dir();
    DirImage::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(name)).write(&dir);
    if has_db_directory {
        std::fs::create_dir(dir.join("member/snap/db")).unwrap();
    }
    server.try_start().unwrap();
    assert_complete(&server, hash);
    assert!(!nornctl(&server, ROOT, "scrub").contains("Damage"));
    nornctl(&server, ROOT, "put new value");
    server.crash_and_restart();
    assert_complete(&server, hash);
    assert_eq!(nornctl(&server, ROOT, "get new"), "new\nvalue\n");
    // A rebuild from the WAL would hide that the store was not understood.
    assert!(files::list(&dir.join("member/quarantine")).is_empty(), "{}", server.log_tail());
}

#[test]
fn data_dir_of_version_28dc56e_opens() {
    assert_opens_with_all_data("norn-28dc56e", 1_901_128_739, true);
}

#[test]
fn data_dir_of_version_f75548c_opens() {
    assert_opens_with_all_data("norn-f75548c", 3_464_149_910, false);
}

#[test]
fn data_dir_of_version_6008ddf4_opens() {
    assert_opens_with_all_data("norn-6008ddf4", 1_837_529_162, false);
}

#[test]
fn data_dir_of_version_c1dab5f5_opens() {
    assert_opens_with_all_data("norn-c1dab5f5", 1_237_088_154, false);
}

#[test]
fn data_dir_of_version_d2d24ba3_opens() {
    assert_opens_with_all_data("norn-d2d24ba3", 4_026_632_861, false);
}
