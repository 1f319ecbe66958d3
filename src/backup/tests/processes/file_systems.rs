//! Targets and outputs on shares and mounted buckets. `strace` injects their errors.

use norn_tests::{Server, skip};

use crate::support::{Backup, Kv};

/// Makes `strace` run each command with these options.
fn trace(backup: &mut Backup, options: &str) {
    // With `-D` the child is the program itself, and the tracer exits with it.
    let line = format!("strace -D -f -o /dev/null {options}");
    backup.wrapper = line.split(' ').map(str::to_owned).collect();
    backup.env.push(("PATH", std::env::var("PATH").unwrap()));
}

#[test]
fn follow_and_restore_work_without_exclusive_renames_or_hard_links() {
    if !skip::require_program("strace") {
        return;
    }
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    for has_links in [true, false] {
        let mut backup = Backup::new(&server.client_address());
        let links = if has_links { "" } else { " --inject=?link,linkat:error=EPERM" };
        let calls = "--trace=?link,linkat,renameat2";
        trace(&mut backup, &format!("{calls} --inject=renameat2:error=EINVAL{links}"));
        let follower = backup.follow("");
        follower.wait_saved(1);
        follower.wait_saved(kv.put("key", "value"));
        assert_eq!(follower.log().contains("run only one instance"), !has_links);
        follower.stop();
        assert_eq!(backup.hash("--to=latest"), kv.hash(0));
        backup.assert_fails("restore --to=latest --output=restored.db", &["never overwritten"]);
    }
}

#[test]
fn follow_and_restore_work_where_directories_cannot_be_synced() {
    if !skip::require_program("strace") {
        return;
    }
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    let root = backup.dir.path().canonicalize().unwrap();
    let dirs = ["", "/backup", "/backup/timeline-1", "/backup/timeline-1/log/00000000"];
    let paths = dirs.map(|dir| format!("-P {}{dir}", root.display())).join(" ");
    trace(&mut backup, &format!("{paths} --trace=fsync --inject=fsync:error=EINVAL"));
    let follower = backup.follow("");
    follower.wait_saved(kv.put("key", "value"));
    follower.stop();
    assert_eq!(backup.hash("--to=latest"), kv.hash(0));
}

/// ZFS and btrfs fail each read of a file or directory whose checksum is wrong.
#[test]
fn restore_avoids_a_snapshot_that_the_file_system_cannot_read() {
    if !skip::require_program("strace") {
        return;
    }
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    for value in ["older", "newer"] {
        let follower = backup.follow("--new-snapshot");
        follower.wait_for("snapshots_total", 1.0);
        follower.wait_saved(kv.put("key", value));
        follower.stop();
    }
    let root = backup.path("backup").canonicalize().unwrap();
    backup.target = root.display().to_string();
    let snapshots = std::fs::read_dir(root.join("timeline-1/snapshots")).unwrap();
    let newest = snapshots.map(|entry| entry.unwrap().path()).max().unwrap();
    let chunk = newest.join("000000");
    let manifest = newest.join("manifest");
    for paths in [vec![&chunk], vec![&manifest], vec![&newest, &manifest]] {
        let paths: Vec<String> =
            paths.iter().map(|path| format!("-P {}", path.display())).collect();
        trace(&mut backup, &format!("{} --inject=?open,openat:error=EIO", paths.join(" ")));
        assert_eq!(backup.hash("--to=latest"), kv.hash(0));
        backup.assert_fails("verify", &["is unreadable", "Input/output error"]);
    }
}
