//! Each mistake and each kind of damage gets a message that names it.

use std::fs;

use norn_tests::command::server_path;

use crate::support::{Backup, Kv, start};

const SEGMENT: &str = "timeline-1/log/00000000/000000000003";

/// A copy of a fixture, with its key in `key`.
pub(crate) fn fixture(name: &str) -> Backup {
    let backup = Backup::new("");
    let data = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/format-1");
    let source = format!("{data}/{name}");
    for entry in walkdir::WalkDir::new(&source).into_iter().map(Result::unwrap) {
        let copy = backup.path("backup").join(entry.path().strip_prefix(&source).unwrap());
        if entry.file_type().is_dir() {
            fs::create_dir(copy).unwrap();
        } else {
            fs::copy(entry.path(), copy).unwrap();
        }
    }
    fs::copy(format!("{data}/key"), backup.path("key")).unwrap();
    backup
}

#[test]
fn damaged_objects_are_named_with_what_remains() {
    let backup = fixture("plain");
    let path = backup.path("backup").join(SEGMENT);
    let neighbour = fs::read(path.with_file_name("000000000002")).unwrap();
    for (content, problem) in
        [(Some(&b"rot"[..]), "is corrupt"), (Some(&neighbour), "is foreign"), (None, "is missing")]
    {
        content
            .map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content))
            .unwrap();
        let named = format!("{SEGMENT} {problem}");
        backup.assert_fails("verify", &[&named, "3 to 3"]);
        backup.assert_fails("restore --to=latest --output=x", &[&named, "earlier point: --to 3 "]);
        backup.assert_fails("status", &["Unhealthy", &named]);
        backup.assert_fails("status -w=json", &["\"healthy\":false", &named]);
        backup.restore("--to=3");
    }
    let files = fs::read_dir(backup.dir.path()).unwrap().count();
    assert_eq!(files, 3, "a failed restore leaves no file");
}

#[test]
fn unfinished_files_of_killed_processes_are_removed() {
    let server = start(server_path());
    let backup = Backup::new(&server.client_address());
    fs::create_dir(backup.path("backup")).unwrap();
    let leftovers =
        ["backup/.nornbackup-upload-.tmp.norn-abc123", "nornbackup.part.tmp.norn-abc123"];
    leftovers.iter().for_each(|name| fs::write(backup.path(name), "left").unwrap());
    let follower = backup.follow("");
    follower.wait_saved(1);
    let output = backup.run("restore --to=latest --output=x").ok();
    assert!(leftovers.iter().all(|name| !backup.path(name).exists()));
    assert!(
        output.contains("Users and roles are the newest that the backup has")
            && output.contains("authentication is off"),
        "{output}"
    );
}

#[test]
fn readiness_and_status_follow_the_store() {
    let server = start(server_path());
    let backup = Backup::new(&server.client_address());
    fs::create_dir(backup.path("backup")).unwrap();
    backup.assert_fails("status", &["Nothing is restorable"]);
    let follower = backup.follow("");
    follower.wait_for("restorable", 1.0);
    assert!(follower.is_ready());
    let status: serde_json::Value = backup.run("status -w json").ok().parse().unwrap();
    assert_eq!((&status["healthy"], &status["latest"]["revision"]), (&true.into(), &1.into()));
    drop(follower);

    // Without a cluster, no snapshot replaces the lost one.
    drop(server);
    fs::remove_dir_all(backup.path("backup/timeline-1/snapshots")).unwrap();
    let follower = backup.follow("");
    assert!(!follower.is_ready() && follower.metric("restorable") == 0.0);
    backup.assert_fails("status", &["Unhealthy"]);
}

#[test]
fn wrong_keys_are_named() {
    let backup = fixture("encrypted");
    fs::write(backup.path("other"), "1".repeat(64)).unwrap();
    fs::write(backup.path("passphrase"), "hunter2").unwrap();
    for (flag, problem) in [
        ("", "manifest is encrypted: pass --encryption-key-file"),
        (" --encryption-key-file=other", "manifest is encrypted with another key"),
        (" --encryption-key-file=passphrase", "\"passphrase\": expected 32 random bytes"),
        (" --encryption-key-file=", "No such file"),
    ] {
        for command in ["list", "verify", "restore --to=latest --output=x"] {
            backup.assert_fails(&format!("{command}{flag}"), &[problem]);
        }
    }
    fixture("plain").assert_fails("list --encryption-key-file=key", &["is not encrypted"]);
}

#[test]
fn invalid_arguments_are_named_and_nothing_is_overwritten() {
    let mut backup = fixture("plain");
    let key = fs::read(backup.path("key")).unwrap();
    for (line, problem) in [
        ("restore --to=latest --output=key", "--output \"key\": it exists"),
        ("restore --to=latest --output=no/x", "existing directory"),
        ("restore --to=latest", "--output is required"),
        ("restore --output=x", "--to is required"),
        ("restore --output=x --to 10m ago", "needs quotes"),
        ("restore --output=x --to=yesterday", "--to \"yesterday\": expected a revision"),
        ("restore --output=x --to=2001-01-01T00:00Z", "begins later"),
        ("restore --output=x --to=99", "ends earlier"),
        ("restore --output=x --to=4 --compact-revision=5", "between 0 and 4"),
        ("restore --output=x --to=4 --timeline=2", "no timeline 2\n  timeline 1: from"),
        ("restore --to=latest --output=-", "expected a new file"),
        ("diff --from=2001-01-01T00:00Z", "later point: --from 3"),
        ("undo --to=4", "--prefix is required"),
        ("undo --to=4 --namespace=shop/", "expected the name of one Kubernetes namespace"),
        ("diff --from=4 --exact-key=", "--exact-key is empty"),
        ("status -w=table", "expected simple or json"),
        ("follow --retention=7", "--retention \"7\": expected a positive duration"),
    ] {
        backup.assert_fails(line, &[problem]);
    }
    assert_eq!(fs::read(backup.path("key")).unwrap(), key);
    for (target, problem) in [("absent", "No such file"), ("gs://bucket", "expected a directory")] {
        backup.target = target.to_owned();
        backup.assert_fails("list", &[target, problem]);
    }
    assert!(!backup.path("absent").exists());
}

#[test]
fn symlink_loop_is_ignored_and_full_stdout_is_an_error() {
    let backup = fixture("plain");
    std::os::unix::fs::symlink("..", backup.path("backup/timeline-1/loop")).unwrap();
    backup.run("verify").ok();
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let output = backup.command("list").stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.starts_with(b"Error: failed printing to stdout"), "{output:?}");
}

#[test]
fn new_snapshot_makes_changes_after_a_corrupt_object_restorable() {
    let server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("");
    follower.wait_saved(1);
    (0..4).for_each(|_| follower.wait_saved(kv.put("key", "value")));
    follower.stop();
    fs::write(backup.path("backup").join(SEGMENT), "rot").unwrap();
    backup.assert_fails("verify", &["--new-snapshot"]);
    let follower = backup.follow("--new-snapshot");
    follower.wait_for("snapshots_total", 1.0);
    let last = kv.put("key", "last");
    follower.wait_saved(last);
    assert_eq!(backup.hash("--to=latest"), kv.hash(last));
}

#[test]
fn follow_with_a_user_waits_for_the_cluster() {
    let mut server = start(server_path());
    server.kill();
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("--user=root:password --command-timeout=100ms");
    follower.wait_for("cluster_failures_total", 1.0);
    assert!(follower.log().contains("refused"), "{}", follower.log());
}
