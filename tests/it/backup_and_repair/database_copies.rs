//! Jobs and start scripts that use `member/snap/db`, where Norn has no file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_storage::placeholder::{SNAPSHOT_OFFSET, TEXT};
use norn_tests::command::{Output, etcdutl, nornctl_path, run};
use norn_tests::{Cluster, Server, ServerSetup};

use crate::backup_and_repair::offline::{assert_has_keys, fill, nornutl};
use crate::backup_and_repair::salvage::path_str;

const TIMEOUT: Duration = Duration::from_secs(30);

fn database_of(server: &Server) -> PathBuf {
    server.data_dir().join("member/snap/db")
}

/// The file that a stopping member of version 0.6.0 has left. It has three keys.
fn sample() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/stopped-member-copy/db")
}

/// Restores as etcd's manual says for a copied database.
fn try_restore(backup: &Path, data_dir: &Path) -> Output {
    let restore = ["snapshot", "restore", path_str(backup), "--skip-hash-check"];
    nornutl(&[&restore[..], &["--data-dir", path_str(data_dir)]].concat())
}

fn restore(backup: &Path) -> Server {
    let mut restored = Server::prepare(ServerSetup::single_member());

    try_restore(backup, &restored.data_dir()).ok();
    restored.try_start().unwrap();
    restored
}

#[tokio::test]
async fn running_stopped_and_crashed_members_have_no_file_to_copy() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let database = database_of(&server);
    assert!(database.symlink_metadata().is_err());

    server.terminate();
    assert!(database.symlink_metadata().is_err());

    server.try_start().unwrap();
    server.kill();
    assert!(database.symlink_metadata().is_err());
}

#[tokio::test]
async fn archive_of_a_running_members_directory_restores() {
    let server = Server::start();
    fill(&server.client(), 3).await;
    let script = "mkdir copy && tar -C data -cf - . | tar -C copy -xf -";

    run(Command::new("sh").args(["-c", script]).current_dir(server.dir()), TIMEOUT).ok();

    assert_has_keys(&restore(&server.dir().join("copy")).client(), 3).await;
}

#[tokio::test]
async fn start_removes_the_placeholder_of_an_earlier_version() {
    let mut server = Server::start();
    fill(&server.client(), 7).await;
    server.terminate();
    let database = database_of(&server);
    let kept = server.data_dir().join("member/quarantine/000001-db");

    fs::write(&database, TEXT).unwrap();
    server.crash_and_restart();
    assert!(!database.exists() && !kept.exists());

    server.terminate();
    fs::copy(sample(), &database).unwrap();
    server.try_start().unwrap();

    assert!(!database.exists());
    assert_has_keys(&server.client(), 7).await;
    assert_has_keys(&restore(&kept).client(), 3).await;
}

#[test]
fn etcdutl_restores_the_snapshot_that_the_changelogs_command_extracts() {
    let Some(etcdutl) = etcdutl() else { return };
    let dir = tempfile::tempdir().unwrap();
    fs::copy(sample(), dir.path().join("COPY")).unwrap();
    let command = "tail -n +10 COPY > snapshot.db";
    assert!(norn_tests::page::read("../CHANGELOG.md").contains(command));

    run(Command::new("sh").args(["-c", command]).current_dir(&dir), TIMEOUT).ok();

    let restore = ["snapshot", "restore", "snapshot.db", "--data-dir", "restored"];
    run(Command::new(etcdutl).args(restore).current_dir(&dir), TIMEOUT).ok();
}

#[tokio::test]
async fn salvage_uses_an_appended_snapshot_only_if_it_is_from_the_last_stop() {
    let dir = tempfile::tempdir().unwrap();
    let snap = dir.path().join("member/snap");
    fs::create_dir_all(&snap).unwrap();
    fs::copy(sample(), snap.join("db")).unwrap();

    let elsewhere = tempfile::tempdir().unwrap();
    let salvaged = elsewhere.path().join("salvaged.db");
    let salvage = || nornutl(&["salvage", path_str(dir.path()), "--output", path_str(&salvaged)]);
    assert!(!salvage().status.success());

    let header = &fs::read(sample()).unwrap()[TEXT.len()..SNAPSHOT_OFFSET];
    fs::write(snap.join("db-header"), header).unwrap();
    salvage().ok();

    assert_has_keys(&restore(&salvaged).client(), 3).await;
}

#[test]
fn incomplete_copy_with_an_appended_snapshot_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup.db");
    let content = fs::read(sample()).unwrap();

    // Without its checksum, the rest looks like a whole database.
    for missing in [1, 32, content.len() / 2] {
        fs::write(&backup, &content[..content.len() - missing]).unwrap();

        let refused = try_restore(&backup, &dir.path().join("restored"));
        assert!(refused.stderr.contains("is incomplete or damaged"), "{refused:?}");
    }
}

/// etcdutl refuses a directory that still has the file `proxy`.
#[test]
fn directory_that_has_lost_its_member_founds_no_cluster() {
    let mut server = Server::start();
    server.terminate();
    fs::remove_dir_all(server.data_dir().join("member")).unwrap();

    let refused = server.try_start().unwrap_err();
    assert!(format!("{refused:?}").contains("no new cluster is founded"), "{refused:?}");

    fs::remove_file(server.data_dir().join("proxy")).unwrap();
    server.try_start().unwrap();
}

#[tokio::test]
async fn failed_restore_is_not_followed_by_an_empty_cluster() {
    for command in [&["snapshot", "restore"][..], &["recover", "--yes"]] {
        let mut server = Server::prepare(ServerSetup::single_member());
        let data_dir = server.data_dir();
        let missing = server.dir().join("missing.db");

        let arguments = [path_str(&missing), "--data-dir", path_str(&data_dir)];
        assert!(!nornutl(&[command, &arguments].concat()).status.success());

        let refused = server.try_start().unwrap_err();
        assert!(refused.reason.contains("is an unfinished restore"), "{refused:?}");

        try_restore(&sample(), &data_dir).ok();
        server.try_start().unwrap();
        assert_has_keys(&server.client(), 3).await;
    }
}

#[test]
fn database_of_no_bytes_is_not_followed_by_an_empty_cluster() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let database = database_of(&server);
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    fs::write(&database, "").unwrap();

    let refused = server.try_start().unwrap_err();

    assert!(refused.reason.contains("member/snap/db exists"), "{refused:?}");
}

/// That is what a start script does if `test -f member/snap/db` fails.
#[tokio::test]
async fn member_that_is_removed_and_added_again_joins_and_keeps_its_old_data() {
    let mut cluster = Cluster::start(3);
    fill(&cluster.servers[2].client(), 3).await;
    let old_id = cluster.servers[2].client().status().await.unwrap().header.unwrap().member_id;
    cluster.servers[2].terminate();
    cluster.leader().await;

    let endpoint = cluster.servers[0].client_url();
    let peer_url = cluster.servers[2].peer_port.url();
    let old_id = format!("{old_id:x}");
    for change in [&["remove", &old_id][..], &["add", "n3", "--peer-urls", &peer_url]] {
        // A cluster refuses to change its members for five seconds after they have connected.
        let is_changed = || {
            let mut nornctl = Command::new(nornctl_path());
            nornctl.args(["--endpoints", &endpoint, "member"]).args(change);
            run(&mut nornctl, TIMEOUT).status.success().then_some(())
        };
        norn_tests::poll::until("the members to change", TIMEOUT, is_changed);
    }

    let server = &mut cluster.servers[2];
    server.setup.existing = true;
    server.try_start().unwrap();
    assert_has_keys(&server.client(), 3).await;

    let mut old = Server::prepare(ServerSetup::single_member());
    let kept = server.data_dir().join("member/quarantine/removed-1-member");
    nornutl(&["recover", "--yes", path_str(&kept), "--data-dir", path_str(&old.data_dir())]).ok();
    old.setup.name = "n3".to_owned();
    old.try_start().unwrap();
    assert_has_keys(&old.client(), 3).await;
}
