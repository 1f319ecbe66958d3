//! `nornutl` destroys nothing, stores none of its own settings, and leaves data that is safe to
//! start on.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{find_old_tool, run};
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::backup_and_repair::offline::{assert_has_keys, fill, nornutl};
use crate::backup_and_repair::salvage::{path_str, read_tree};
use crate::security::certificates::server_binaries;

const TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_TOKEN: &str = "etcd-cluster";
/// Length of the SHA-256 that ends a snapshot.
const CHECKSUM_BYTES: usize = 32;

async fn save_snapshot(server: &Server) -> PathBuf {
    let parts = server.client().snapshot().await.unwrap();
    let file = server.dir().join("backup.db");
    fs::write(&file, parts.iter().flat_map(|part| part.blob.to_vec()).collect::<Vec<u8>>())
        .unwrap();
    file
}

async fn stopped_server() -> (Server, PathBuf) {
    let mut server = Server::start_with(ServerSetup::single_member());
    fill(&server.client(), 3).await;
    let backup = save_snapshot(&server).await;
    server.terminate();
    (server, backup)
}

fn restore(backup: &Path, to: &Path, flags: &[&str]) -> String {
    let args = ["snapshot", "restore", path_str(backup), "--data-dir", path_str(to)];
    let output = nornutl(&[&args[..], flags].concat());
    assert!(output.status.success(), "{output:?}");
    output.stderr
}

/// Restores `backup` into the server's data directory, as the first of `size` members. `program`:
/// etcd's tool, instead of `nornutl`.
fn restore_member(server: &Server, backup: &Path, program: Option<&Path>, size: u8, token: &str) {
    let url = server.peer_port.url();
    // The other members never start.
    let others = (2..=size).map(|number| format!(",n{number}=unix://absent:{number}"));
    let flags = [
        format!("--initial-cluster=n1={url}{}", others.into_iter().collect::<String>()),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster-token={token}"),
        "--name=n1".to_owned(),
    ];
    if let Some(program) = program {
        let mut command = Command::new(program);
        command.args(["snapshot", "restore", path_str(backup), "--data-dir"]);
        run(command.arg(server.data_dir()).args(flags), TIMEOUT).ok();
    } else {
        restore(backup, &server.data_dir(), &flags.each_ref().map(String::as_str));
    }
}

/// The old entries would be applied to the restored keys a second time.
async fn assert_restored_member_refuses_the_old_wal(program: Option<&Path>) {
    // Whether the old WAL is from a restore too, and the size and token of the new cluster.
    let cases = [
        (false, 1, DEFAULT_TOKEN),
        (false, 1, "new"),
        (false, 3, DEFAULT_TOKEN),
        (false, 5, DEFAULT_TOKEN),
        (true, 1, "new"),
        (true, 3, DEFAULT_TOKEN),
    ];

    for (was_restored, size, token) in cases {
        println!("restored before: {was_restored}, {size} members, {token}");
        let (mut server, backup) = stopped_server().await;
        if was_restored {
            server.wipe();
            restore_member(&server, &backup, program, 1, DEFAULT_TOKEN);
            server.launch();
            server.wait_ready();
            fill(&server.client(), 3).await;
            server.kill();
        }
        let old = server.dir().join("old");
        fs::rename(server.data_dir(), &old).unwrap();
        restore_member(&server, &backup, program, size, token);
        server.setup.flags.push(format!("--wal-dir={}", old.join("member/wal").display()));
        let before = read_tree(&old);
        server.launch();
        server.wait_log("pass the --wal-dir that it has written");
        assert!(!server.wait_exit(TIMEOUT).success());
        assert!(before == read_tree(&old), "the old WAL has changed");
        *server.setup.flags.last_mut().unwrap() = "--force-new-cluster".to_owned();
        server.launch();
        server.wait_ready();
        assert_has_keys(&server.client(), 3).await;
    }
}

#[tokio::test]
async fn restored_member_refuses_the_old_wal() {
    assert_restored_member_refuses_the_old_wal(None).await;
}

#[tokio::test]
async fn member_restored_by_etcdctl_3_4_refuses_the_old_wal() {
    let Some(program) = find_old_tool("NORN_TEST_ETCDCTL_3_4", "etcdctl-3.4") else { return };
    assert_restored_member_refuses_the_old_wal(Some(&program)).await;
}

/// A crash has left the imported database beside the store. It still has the old members.
#[tokio::test]
async fn interrupted_first_start_after_a_restore_by_etcdctl_3_4_is_repeated() {
    let Some(program) = find_old_tool("NORN_TEST_ETCDCTL_3_4", "etcdctl-3.4") else { return };
    let (mut server, backup) = stopped_server().await;
    server.wipe();
    restore_member(&server, &backup, Some(&program), 1, "new");
    let file = server.data_dir().join("member/snap/db");
    let database = fs::read(&file).unwrap();
    for _ in 0..2 {
        server.launch();
        server.wait_ready();
        assert_has_keys(&server.client(), 3).await;
        server.kill();
        fs::write(&file, &database).unwrap();
    }
}

/// The directory is as etcd leaves it: its database has applied entries since the restore.
#[tokio::test]
async fn member_that_has_run_since_its_restore_refuses_the_old_wal() {
    for (token, has_wal_snapshot) in [("new", false), (DEFAULT_TOKEN, true)] {
        let mut server = Server::start_with(ServerSetup::single_member());
        fill(&server.client(), 3).await;
        let backup = save_snapshot(&server).await;
        fill(&server.client(), 20).await;
        server.terminate();
        if has_wal_snapshot {
            server.setup.flags.push("--snapshot-count=10".to_owned());
            server.launch();
            server.wait_log("saved snapshot");
            server.terminate();
            server.setup.flags.pop();
        }
        let old = server.dir().join("old");
        fs::rename(server.data_dir(), &old).unwrap();
        restore_member(&server, &backup, None, 1, token);
        server.launch();
        server.wait_ready();
        let database = fs::read(save_snapshot(&server).await).unwrap();
        server.kill();
        let member = server.data_dir().join("member");
        fs::remove_dir_all(member.join("rev")).unwrap();
        fs::write(member.join("snap/db"), &database[..database.len() - CHECKSUM_BYTES]).unwrap();

        server.setup.flags.push(format!("--wal-dir={}", old.join("member/wal").display()));
        server.launch();
        server.wait_log("pass the --wal-dir that it has written");
        assert!(!server.wait_exit(TIMEOUT).success());
        server.setup.flags.pop();
        server.launch();
        server.wait_ready();
        assert_has_keys(&server.client(), 3).await;
    }
}

#[tokio::test]
async fn restore_keeps_no_second_copy() {
    let (mut server, backup) = stopped_server().await;
    fs::remove_dir_all(server.data_dir()).unwrap();
    restore_member(&server, &backup, None, 1, DEFAULT_TOKEN);

    server.launch();
    server.wait_ready();

    for entry in fs::read_dir(server.data_dir().join("member/snap")).unwrap() {
        let entry = entry.unwrap();
        assert!(entry.metadata().unwrap().len() < 4_096, "{entry:?} is a database");
    }
}

/// All restores have the same index, so the store seems to be the import of any such database.
#[tokio::test]
async fn database_that_was_not_imported_is_not_deleted() {
    let (mut server, backup) = stopped_server().await;
    let database = server.data_dir().join("member/snap/db");
    fs::remove_dir_all(server.data_dir()).unwrap();
    restore_member(&server, &backup, None, 3, DEFAULT_TOKEN);
    let copy = fs::read(&database).unwrap();

    for _ in 0..2 {
        fs::write(&database, &copy).unwrap();
        server.launch();
        server.wait_log("key index is ready");
        server.kill();
    }

    let kept = fs::read(database.with_file_name("old-etcd-db-at-entry-3")).unwrap();
    assert!(kept == copy);
}

/// An operator's attempt to repair a store. The WAL would be replayed on the restored keys.
#[tokio::test]
async fn restored_database_does_not_replace_a_corrupt_store() {
    let (mut server, backup) = stopped_server().await;
    let member = server.data_dir().join("member");
    let old = server.dir().join("old");
    fs::rename(&member, &old).unwrap();
    restore_member(&server, &backup, None, 1, DEFAULT_TOKEN);
    fs::rename(member.join("snap/db"), old.join("snap/db")).unwrap();
    fs::remove_dir_all(&member).unwrap();
    fs::rename(&old, &member).unwrap();
    fs::write(member.join("rev/checkpoint"), "corrupt").unwrap();
    server.launch();
    server.wait_log("was written with another log");
    assert!(!server.wait_exit(TIMEOUT).success());
}

/// `--force-new-cluster` appends its removals in the term of the restore.
#[tokio::test]
async fn restored_member_starts_after_a_forced_start_without_an_election() {
    for binary in server_binaries() {
        let (mut server, backup) = stopped_server().await;
        server.wipe();
        let url = server.peer_port.url();
        let absent = Server::prepare(ServerSetup::single_member());
        let flags = [
            format!("--initial-cluster=n1={url},n2={}", absent.peer_port.url()),
            format!("--initial-advertise-peer-urls={url}"),
        ];
        restore(&backup, &server.data_dir(), &[&flags[0], &flags[1], "--name=n1"]);
        let normal = server.setup.clone();
        server.setup.binary = binary;
        server.setup.flags.extend(
            ["--force-new-cluster", "--election-timeout=50000", "--heartbeat-interval=5000"]
                .map(str::to_owned),
        );
        server.setup.flags.push("--snapshot-count=1".to_owned());
        server.launch();
        server.wait_log("removed member");
        server.terminate();
        server.setup = normal;
        server.launch();
        server.wait_ready();
        assert_has_keys(&server.client(), 3).await;
    }
}

#[tokio::test]
async fn recover_prefers_a_restore_and_names_the_writes_that_it_lacks() {
    let (mut server, backup) = stopped_server().await;
    let dir = server.data_dir();
    let new = server.dir().join("new");
    let old = server.dir().join("old");
    assert!(Command::new("cp").arg("-a").args([&dir, &old]).status().unwrap().success());
    server.launch();
    server.wait_ready();
    fill(&server.client(), 20).await;
    let earlier = server.dir().join("earlier.db");
    fs::rename(&backup, &earlier).unwrap();
    let later = save_snapshot(&server).await;
    server.terminate();
    let recover = |dir: &Path| {
        nornutl(&["recover", path_str(dir), path_str(&later), "--data-dir", path_str(&new)])
    };
    assert!(recover(&old).stdout.contains("old lacks 20 writes after revision 4."));

    server.wipe();
    let url = server.peer_port.url();
    let bump = "--bump-revision=1000";
    let flags =
        [format!("--initial-cluster=n1={url}"), format!("--initial-advertise-peer-urls={url}")];
    restore(&earlier, &dir, &[&flags[0], &flags[1], "--name=n1", bump, "--mark-compacted"]);
    server.launch();
    server.wait_ready();
    fill(&server.client(), 1).await;
    server.terminate();
    assert!(recover(&dir).stdout.contains("alone has 20 writes after revision 4 in"));

    let unattended = nornutl(&["recover", path_str(&dir), path_str(&later), "--yes"]);
    assert!(!unattended.status.success() && unattended.stderr.contains("--use"), "{unattended:?}");

    fs::remove_dir_all(dir.join("member/wal")).unwrap();
    let choice = ["--use", path_str(&dir), "--data-dir", path_str(&new)];
    let chosen = nornutl(&[&["recover", path_str(&dir), path_str(&later)], &choice[..]].concat());
    assert!(chosen.stdout.contains("The copy is damaged, and is salvaged"), "{chosen:?}");
}

#[tokio::test]
async fn member_starts_with_the_directories_that_recover_prints() {
    let (mut server, _) = stopped_server().await;
    let old = server.data_dir();
    let new = server.dir().join("new");
    let wal = server.dir().join("wal");
    let to = ["--data-dir", path_str(&new), "--wal-dir", path_str(&wal)];
    let printed = nornutl(&[&["recover", path_str(&old), "--yes"], &to[..]].concat()).ok();
    let flags = printed.lines().find_map(|line| line.strip_prefix("Start n1 with ")).unwrap();
    server.wipe();
    server.setup.flags.extend(flags.trim_end_matches('.').split(' ').map(str::to_owned));
    server.launch();
    server.wait_ready();
    assert_has_keys(&server.client(), 3).await;
}

#[tokio::test]
async fn recover_keeps_the_name_and_the_lease_ttls_of_the_only_member() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 3).await;
    server.terminate();
    // With the store of this moment, the lease is granted by nornutl's replay of the WAL.
    let store = server.data_dir().join("member/rev");
    let before_grant = read_tree(&store);
    server.launch();
    server.wait_ready();
    server.client().lease_grant(7, 600).await.unwrap();
    server.kill();
    for (file, bytes) in before_grant {
        fs::write(file, bytes).unwrap();
    }
    let printed = nornutl(&["recover", path_str(&server.data_dir()), "--yes"]).ok();
    assert!(printed.contains("has one member, n1 ("), "{printed}");
    server.launch();
    server.wait_ready();
    assert_eq!(server.client().lease_ttl(7, false).await.unwrap().granted_ttl, 600);
}

#[tokio::test]
async fn every_command_verifies_the_checksum_of_a_snapshot() {
    let (server, backup) = stopped_server().await;
    let intact = fs::read(&backup).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.windows(7).position(|found| found == b"value 1").unwrap()] ^= 0x20;
    let new = server.dir().join("new");
    for damaged in [&flipped[..], &intact[..intact.len() - 1]] {
        fs::write(&backup, damaged).unwrap();
        for args in [
            &["snapshot", "status"][..],
            &["hashkv"],
            &["recover", "--yes", "--data-dir", path_str(&new)],
        ] {
            let output = nornutl(&[args, &[path_str(&backup)]].concat());
            let printed = format!("{}{}", output.stdout, output.stderr);
            assert!(printed.contains("is damaged"), "{output:?}");
            assert_eq!(output.status.success(), args == ["hashkv"], "{output:?}");
        }
    }
}

#[tokio::test]
async fn path_of_etcds_database_resolves_to_data_dir() {
    let (server, _) = stopped_server().await;
    let dir = server.data_dir();
    let copy = server.dir().join("copy.db");
    let db = dir.join("member/snap/db");
    let hash = nornutl(&["hashkv", path_str(&dir)]).ok();
    for shape in ["absent", "directory", "placeholder"] {
        match shape {
            "directory" => fs::create_dir(&db).unwrap(),
            "placeholder" => {
                fs::remove_dir(&db).unwrap();
                fs::write(&db, norn_storage::placeholder::TEXT).unwrap();
            }
            _ => assert!(!db.exists()),
        }
        assert_eq!(nornutl(&["hashkv", path_str(&db)]).ok(), hash);
        assert!(nornutl(&["snapshot", "status", path_str(&db)]).ok().contains(", 4, 3, "));
        restore(&db, &server.dir().join(format!("new-{shape}")), &["--skip-hash-check"]);
        let migrated = nornutl(&["migrate", "--data-dir", path_str(&dir), "--target-version=3.6"]);
        assert!(migrated.stderr.contains("this is a Norn data directory"), "{migrated:?}");
        nornutl(&["defrag", "--data-dir", path_str(&db)]).ok();
    }

    // A copy from a crashed member of 0.6.0 has no snapshot.
    fs::write(&copy, norn_storage::placeholder::TEXT).unwrap();
    let refused = nornutl(&["snapshot", "status", path_str(&copy)]);
    assert!(
        !refused.status.success() && refused.stderr.contains("nornctl snapshot save"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn nornutl_keeps_replaced_files_and_files_with_temp_names() {
    let (server, backup) = stopped_server().await;
    let new = server.dir().join("new");
    let wal = server.dir().join("wal");
    let mut decoys = Vec::new();
    let mut add_decoy = |file: PathBuf| {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "precious").unwrap();
        decoys.push(file);
    };
    add_decoy(server.dir().join("wal.new/file"));
    restore(&backup, &new, &["--wal-dir", path_str(&wal)]);

    // A restored directory has etcd's layout until a server starts on it.
    let db = new.join("member/snap/db");
    add_decoy(new.join("member/snap/db.tmp"));
    for (command, flags) in [("defrag", &[][..]), ("migrate", &["--target-version=3.6", "--force"])]
    {
        let old = fs::read(&db).unwrap();
        let output = nornutl(&[&[command, "--data-dir", path_str(&new)], flags].concat());
        let kept = new.join(format!("member/snap/db.before-{command}"));
        assert!(output.status.success() && output.stderr.contains(path_str(&kept)), "{output:?}");
        assert!(fs::read(kept).unwrap() == old, "{command} has changed the old database");
    }

    add_decoy(server.data_dir().join("recovered/member.new/snap/db"));
    nornutl(&["recover", path_str(&server.data_dir()), "--yes"]).ok();
    for file in decoys {
        assert_eq!(fs::read_to_string(&file).ok().as_deref(), Some("precious"), "{file:?}");
    }
}

/// Only root can change a file's owner. For any other user the owner is that user, and nothing is
/// printed.
#[tokio::test]
async fn new_files_belong_to_the_owner_of_the_directory() {
    let (server, backup) = stopped_server().await;
    let own = rustix::process::geteuid();
    let printed = restore(&backup, &server.dir().join("plain"), &[]);
    assert_eq!(printed.contains("chown -R"), own.is_root(), "{printed}");

    let user = if own.is_root() { 4711 } else { own.as_raw() };
    let home = server.dir().join("home");
    fs::create_dir(&home).unwrap();
    chown(&home, Some(user), None).unwrap();
    let data = home.join("lib/data");
    restore(&backup, &home.join("other"), &["--wal-dir", path_str(&home.join("wal"))]);
    nornutl(&["export", "--data-dir", path_str(&server.data_dir()), "--to", path_str(&data)]).ok();
    nornutl(&["defrag", "--data-dir", path_str(&data)]).ok();
    nornutl(&["recover", path_str(&data), "--yes"]).ok();
    for file in read_tree(&home).keys() {
        for path in file.ancestors().take_while(|path| *path != home) {
            assert_eq!(path.metadata().unwrap().uid(), user, "{path:?}");
        }
    }
}

#[tokio::test]
async fn a_member_from_before_a_restore_is_refused() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let client = cluster.servers[0].client();
    let old = cluster.servers[2].client();
    fill(&client, 3).await;
    let backup = save_snapshot(&cluster.servers[0]).await;
    let before = old.put(put("k000", "after the backup")).await.unwrap().header.unwrap();
    let members = format!("--initial-cluster={}", initial_cluster(&cluster.servers));
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers[..2] {
        server.wipe();
        let name = format!("--name={}", server.setup.name);
        let url = format!("--initial-advertise-peer-urls={}", server.peer_port.url());
        let printed = restore(&backup, &server.data_dir(), &[&name, &url, &members]);
        assert!(printed.contains("the cluster ID is derived from the snapshot"), "{printed}");
        server.launch();
    }
    cluster.servers[0].wait_ready();
    let client = cluster.servers[0].client();
    assert_has_keys(&client, 3).await;
    assert_ne!(client.status().await.unwrap().header.unwrap().cluster_id, before.cluster_id);

    let server = &mut cluster.servers[2];
    server.launch();
    assert!(server.wait_log("request cluster ID mismatch").contains("old data directory"));
    server.wait_log("another cluster has taken the place of this member's");
    assert!(!server.wait_exit(std::time::Duration::from_secs(30)).success());
}
