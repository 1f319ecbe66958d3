//! Restores have the cluster's HashKV, and both servers start on them.

use std::path::Path;
use std::process::Command;

use norn_client::method;
use norn_proto::etcdserverpb as pb;
use norn_tests::command::{etcdutl, find_old_tool, find_tool, nornutl_path, run, server_path};
use norn_tests::{Server, req};

use crate::support::{Backup, Kv, TIMEOUT, restore_server, start};

/// Makes random changes. Returns some of the revisions, each with its HashKV.
fn write(kv: &Kv, seed: u64) -> Vec<(i64, u32)> {
    let mut state = seed;
    let mut draw = |below: u64| norn_words::splitmix64(&mut state) % below;
    let mut hashes = Vec::new();
    for step in 0..60 {
        let key = format!("key/{}", draw(30));
        let lease = (100 * seed + step) as i64;
        match draw(8) {
            0 => drop(kv.delete_prefix(&key)),
            1 => {
                kv.grant(lease, 1000);
                kv.put_with_lease(&key, "leased", lease);
                kv.put_with_lease(&format!("{key}/more"), "leased", lease);
                if draw(2) == 0 {
                    kv.revoke(lease);
                }
            }
            2 => {
                let ops =
                    vec![req::op_del(req::del_prefix("key/")), req::op_put(req::put("txn", &key))];
                kv.wait(kv.client.call(&method::TXN, &req::txn(vec![], ops, vec![]))).unwrap();
            }
            _ => drop(kv.put(&key, &"v".repeat(draw(300) as usize))),
        }
        if step % 12 == 11 {
            let revision = kv.state().0;
            hashes.push((revision, kv.hash(revision)));
        }
    }
    hashes
}

fn restores_equal_the_cluster(program: &Path, tool: &Path) {
    let mut server = start(program);
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    write(&kv, 1);
    let follower = backup.follow("");
    follower.wait_saved(1);
    let before_compaction = write(&kv, 2);
    follower.wait_saved(kv.state().0);
    follower.stop();

    // The watch catches up with these, in fragments.
    for key in ["large/1", "large/2", "large/3"] {
        kv.put(key, &"x".repeat(1 << 20));
    }
    let compacted = before_compaction[2].0;
    kv.compact(compacted);
    let follower = backup.follow("--hash-interval=1s");
    let after_compaction = write(&kv, 3);
    kv.grant(7, 1234);
    kv.delete_prefix("large/");
    let last = kv.put_with_lease("session", "alive", 7);
    follower.wait_saved(last);
    // A confirmation that begins now comes after the lookup of the lease.
    follower.wait_for(
        "confirmed_timestamp_seconds",
        follower.metric("confirmed_timestamp_seconds") + 1.5,
    );
    assert_eq!((follower.metric("snapshots_total"), follower.metric("gaps_total")), (0.0, 0.0));
    follower.stop();

    for (revision, hash) in &before_compaction[..2] {
        assert_eq!(backup.hash(&format!("--to={revision}")), *hash, "{revision}");
    }
    for (revision, hash) in after_compaction {
        let flags = format!("--to={revision} --compact-revision={compacted}");
        assert_eq!(backup.hash(&flags), hash, "{revision}");
    }
    let verified = backup.run("verify").ok();
    assert!(!verified.contains("Matching hashes: 0"), "{verified}");

    // Without a flag, the restore is compacted as the cluster was.
    let state = kv.state();
    let hash = kv.hash(last);
    restore_server(&mut server, tool, &backup.restore("--to=latest"));
    assert_eq!((kv.state(), kv.hash(last)), (state, hash));
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let lease = kv.wait(kv.client.call(&method::LEASE_TIME_TO_LIVE, &request)).unwrap();
    assert_eq!((lease.granted_ttl, lease.keys), (1234, vec![req::bytes("session")]));
}

#[test]
fn restores_of_norn_have_its_hash() {
    restores_equal_the_cluster(server_path(), nornutl_path());
}

#[test]
fn etcdutl_restores_a_backup_of_norn() {
    let Some(tool) = etcdutl() else { return };
    restores_equal_the_cluster(server_path(), &tool);
}

#[test]
fn restores_of_etcd_3_7_have_its_hash() {
    let (Some(etcd), Some(tool)) = (find_tool("NORN_TEST_ETCD", "etcd"), etcdutl()) else { return };
    restores_equal_the_cluster(&etcd, &tool);
}

#[test]
fn restores_of_etcd_3_6_have_its_hash() {
    let Some(etcd) = find_old_tool("NORN_TEST_ETCD_3_6", "etcd-3.6") else { return };
    restores_equal_the_cluster(&etcd, nornutl_path());
}

#[test]
fn restores_of_etcd_3_5_have_its_hash() {
    let etcd = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5");
    let (Some(etcd), Some(tool)) = (etcd, find_tool("NORN_TEST_ETCDCTL_3_5", "etcdctl-3.5")) else {
        return;
    };
    restores_equal_the_cluster(&etcd, &tool);
}

/// The fixtures were written by the first release with format 1, and must never be regenerated.
#[test]
fn format_1_stays_readable() {
    let data = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/format-1");
    let mut backup = Backup::new("");
    std::fs::copy(format!("{data}/key"), backup.path("key")).unwrap();
    for (name, key) in [("plain", ""), ("encrypted", " --encryption-key-file=key")] {
        backup.target = format!("{data}/{name}");
        assert!(backup.run(&format!("verify{key}")).ok().contains("Matching hashes: 2"));
        assert_eq!(backup.hash(&format!("--to=latest{key}")), 3_740_158_876);
        assert_eq!(
            backup.run(&format!("diff --from=3 --values{key}")).ok(),
            "~ \"a\": \"1\" -> \"3\"\n- \"b\": \"2\"\n+ \"c\": \"4\" (lease 390de237dc755c3f)\n"
        );
    }
}

/// Starts the cluster of a fixture again. It was written from a member with the
/// default name, token and peer URL, so a restore with the defaults has its ID.
fn revive(backup: &mut Backup, point: &str) -> Server {
    let mut server = start(server_path());
    server.kill();
    server.wipe();
    let mut restore = Command::new(nornutl_path());
    restore.args(["snapshot", "restore"]).arg(backup.restore(point));
    run(restore.arg("--data-dir").arg(server.data_dir()), TIMEOUT).ok();
    server.launch();
    server.wait_ready();
    backup.env = vec![("ETCDCTL_ENDPOINTS", server.client_address())];
    server
}

#[test]
fn archive_of_the_first_release_is_restored_verified_and_continued() {
    let mut backup = crate::errors::fixture("continued");
    backup.run("verify").ok();
    assert!(backup.run("status").stdout.starts_with("Stalled: "));
    backup.run("status --max-age 36500d").ok();
    let server = revive(&mut backup, "--to=latest");
    let kv = Kv::new(&server.client_address());
    assert_eq!(kv.state(), (5, vec!["a=3@0".to_owned(), "c=4@0".to_owned()]));

    let follower = backup.follow("");
    follower.wait_saved(kv.put("d", "5"));
    follower.wait_for("restorable", 1.0);
    assert_eq!((follower.metric("timeline"), follower.metric("gaps_total")), (1.0, 0.0));
    follower.stop();
    assert!(backup.run("verify").ok().contains("3 to 6"));
    assert_eq!(backup.hash("--to=latest"), kv.hash(6));
}

/// A backup that a release has written, with two snapshots. Its first 32 segments exist only in
/// their merged form.
struct ReleaseSample {
    directory: &'static str,
    /// Lines with a revision, and the HashKV that the member reported for it.
    hashes: &'static str,
    last_revision: i64,
    /// What `verify` counts.
    counts: &'static str,
    lease: i64,
}

#[test]
fn archive_of_release_0_2_is_restored_verified_and_continued() {
    restore_verify_and_continue(&ReleaseSample {
        directory: "release-0.2.0",
        hashes: include_str!("../format-1/release-0.2.0.hashes"),
        last_revision: 43,
        counts: "Intact segments: 49. Replayed snapshots: 2. Matching hashes: 7.",
        lease: 0x694d_f89d_87c0_542b,
    });
}

#[test]
fn archive_of_release_0_3_is_restored_verified_and_continued() {
    restore_verify_and_continue(&ReleaseSample {
        directory: "release-0.3.0",
        hashes: include_str!("../format-1/release-0.3.0.hashes"),
        last_revision: 42,
        counts: "Intact segments: 52. Replayed snapshots: 2. Matching hashes: 13.",
        lease: 0x694d_7280_2b98_3f80,
    });
}

#[test]
fn archive_of_release_0_4_is_restored_verified_and_continued() {
    restore_verify_and_continue(&ReleaseSample {
        directory: "release-0.4.0",
        hashes: include_str!("../format-1/release-0.4.0.hashes"),
        last_revision: 42,
        counts: "Intact segments: 47. Replayed snapshots: 2. Matching hashes: 9.",
        lease: 0x5c79_5607_c41c_587f,
    });
}

#[test]
fn archive_of_release_0_5_is_restored_verified_and_continued() {
    restore_verify_and_continue(&ReleaseSample {
        directory: "release-0.5.0",
        hashes: include_str!("../format-1/release-0.5.0.hashes"),
        last_revision: 42,
        counts: "Intact segments: 51. Replayed snapshots: 2. Matching hashes: 11.",
        lease: 0x694d_ac27_2d59_ba69,
    });
}

#[test]
fn archive_of_release_0_6_is_restored_verified_and_continued() {
    restore_verify_and_continue(&ReleaseSample {
        directory: "release-0.6.0",
        hashes: include_str!("../format-1/release-0.6.0.hashes"),
        last_revision: 42,
        counts: "Intact segments: 45. Replayed snapshots: 2. Matching hashes: 3.",
        lease: 0x694d_dece_5b53_82b6,
    });
}

fn restore_verify_and_continue(sample: &ReleaseSample) {
    let mut backup = crate::errors::fixture(sample.directory);
    assert!(backup.path("backup/timeline-1/packs/00000000/000000000001-000000000032").exists());

    let verified = backup.run("verify").ok();
    let revisions = format!("2 to {}", sample.last_revision);
    assert!(verified.contains(&revisions) && verified.contains(sample.counts), "{verified}");

    // A hash covers all revisions up to its own, so a few in the pack and after it are enough.
    for line in sample.hashes.lines().rev().step_by(8) {
        let (revision, hash) = line.split_once(' ').unwrap();
        assert_eq!(backup.hash(&format!("--to={revision}")).to_string(), hash, "{revision}");
    }

    // The lease of this revision is only in the merged segments, and the user in the snapshot.
    let server = revive(&mut backup, "--to=30");
    let kv = Kv::new(&server.client_address());
    let request = pb::LeaseTimeToLiveRequest { id: sample.lease, keys: true };
    let lease = kv.wait(kv.client.call(&method::LEASE_TIME_TO_LIVE, &request)).unwrap();
    assert_eq!((lease.granted_ttl, lease.keys), (100_000, vec![req::bytes("session")]));
    let request = pb::AuthUserGetRequest { name: "reader".to_owned() };
    assert_eq!(kv.wait(kv.client.call(&method::USER_GET, &request)).unwrap().roles, ["readers"]);

    let server = revive(&mut backup, "--to=latest");
    let kv = Kv::new(&server.client_address());
    let follower = backup.follow("");
    follower.wait_saved(kv.put("later", "1"));
    follower.wait_for("restorable", 1.0);
    follower.stop();
    backup.run("verify").ok();
    assert_eq!(backup.hash("--to=latest"), kv.hash(sample.last_revision + 1));
}

/// Either may be the real one: the second is of a restore, which may have been a trial.
#[test]
fn followed_timeline_of_the_first_release_becomes_the_default() {
    for (followed, other) in [(1, 2), (2, 1)] {
        let mut backup = crate::errors::fixture("two-timelines");
        backup.assert_fails("status", &["choose one with --timeline"]);
        let _server = revive(&mut backup, &format!("--to=latest --timeline={followed}"));
        backup.follow("").wait_for("restorable", 1.0);
        assert!(backup.run("status").ok().contains(&format!("of timeline {followed} ")));
        let output = backup.run("restore --to=latest --output=x").ok();
        assert!(output.contains(&format!("another cluster than timeline {other}")), "{output}");
        backup.restore(&format!("--to=latest --timeline={other}"));
        backup.run("verify").ok();
    }
}

/// The first timeline names the second as its predecessor, which must not apply to another cluster.
#[test]
fn number_of_a_removed_predecessor_is_not_used_again() {
    let mut backup = crate::errors::fixture("two-timelines");
    let _server = revive(&mut backup, "--to=latest --timeline=1");
    backup.follow("").wait_for("restorable", 1.0);
    std::fs::remove_dir_all(backup.path("backup/timeline-2")).unwrap();
    let other = start(server_path());
    backup.env = vec![("ETCDCTL_ENDPOINTS", other.client_address())];
    let follower = backup.follow("");
    follower.wait_saved(1);
    assert_eq!(follower.metric("timeline"), 3.0);
    backup.assert_fails("status", &["choose one with --timeline"]);
}
