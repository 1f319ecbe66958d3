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

fn copy_sample(name: &str, server: &Server) {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(name);

    DirImage::read(&sample).write(&server.data_dir());
}

/// `has_db_directory`: that version made an empty directory `snap/db`, which git does not keep.
fn assert_opens_with_all_data(name: &str, hash: u32, has_db_directory: bool) {
    let mut server = Server::prepare(ServerSetup::single_member());
    let dir = server.data_dir();
    copy_sample(name, &server);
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
    assert_nothing_quarantined(&server);
}

/// A rebuild from the WAL or from a peer would hide that the store was not understood.
fn assert_nothing_quarantined(server: &Server) {
    let mut quarantined = files::list(&server.data_dir().join("member/quarantine"));

    // A snapshot replaces an intact store too, and these versions have no terms to compare.
    quarantined.retain(|entry| !entry.to_string_lossy().contains("-replaced-rev"));
    assert!(quarantined.is_empty(), "{}", server.log_tail());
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

#[test]
fn data_dir_of_version_552cf8ed_opens() {
    assert_opens_with_all_data("norn-552cf8ed", 3_231_193_697, false);
}

#[test]
fn data_dir_of_version_af681793_opens() {
    assert_opens_with_all_data("norn-af681793", 910_392_379, false);
}

#[test]
fn data_dir_of_version_151ff2d5_opens() {
    assert_opens_with_all_data("norn-151ff2d5", 2_641_693_662, false);
}

/// Prepares a member of the sample `norn-552cf8ed-transfer`.
///
/// The member `n2` has the same data as the other samples. It was killed early in a transfer of
/// segments, which it received because the store had grown to 34 MiB without it. The cluster then
/// deleted and compacted those keys, so that the directory of `n3` is small. `n1` is not kept.
///
/// The stored peer URLs name Unix sockets in the working directory, which is `socket_dir`.
fn transfer_member(name: &str, socket_dir: &Path) -> Server {
    let url = format!("unix://{name}:2380");
    let mut setup = ServerSetup::default()
        .flag(format!("--listen-peer-urls={url}"))
        .flag(format!("--initial-advertise-peer-urls={url}"));
    setup.name = name.to_owned();
    setup.initial_cluster = Some(format!("{name}={url}"));
    setup.omitted =
        ["--listen-peer-urls", "--initial-advertise-peer-urls"].map(String::from).into();
    setup.dir = Some(socket_dir.to_owned());

    let server = Server::prepare(setup);
    copy_sample(&format!("norn-552cf8ed-transfer/{name}"), &server);
    server
}

fn has_partial_transfer(server: &Server) -> bool {
    let paths = files::list(&server.data_dir().join("member"));

    paths.iter().any(|path| path.to_string_lossy().starts_with("rev.received-"))
}

#[test]
fn data_dir_of_version_552cf8ed_opens_in_the_middle_of_a_transfer() {
    let socket_dir = tempfile::tempdir().unwrap();
    let mut receiver = transfer_member("n2", socket_dir.path());
    assert!(has_partial_transfer(&receiver));

    // A quorum is needed for the reads, and a leader would replace the data.
    receiver.setup.flags.push("--force-new-cluster".to_owned());
    receiver.try_start().unwrap();

    assert_complete(&receiver, 2_046_307_150);
    assert!(!nornctl(&receiver, ROOT, "scrub").contains("Damage"));
    assert_nothing_quarantined(&receiver);
}

#[test]
fn member_of_version_552cf8ed_catches_up_after_an_interrupted_transfer() {
    let socket_dir = tempfile::tempdir().unwrap();
    let mut members = ["n2", "n3"].map(|name| transfer_member(name, socket_dir.path()));

    for member in &mut members {
        member.launch();
    }
    members[0].wait_log("applied snapshot");

    for member in &mut members {
        member.wait_ready();
        assert_eq!(nornctl(member, ROOT, "get after-transfer"), "after-transfer\n1\n");

        // This is the hash that the old version reported for `n3`.
        let hashes = nornctl(member, ROOT, "endpoint hashkv -w json");
        assert!(
            hashes.contains(r#""hash":3677219239,"compact_revision":141,"hash_revision":166"#),
            "{hashes}"
        );
        assert_nothing_quarantined(member);
    }
}
