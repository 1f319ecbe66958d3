//! A write-ahead log that is damaged, removed, outdated or in a directory of its own.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use norn_tests::command::find_tool;
use norn_tests::files::{self, DirImage, SparseFile};
use norn_tests::poll::until;
use norn_tests::req::put;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::backup_and_repair::operator_errors::{StoreContents, fill, setup_of_three};

const TIMEOUT: Duration = Duration::from_secs(20);
const SECTOR: usize = 512;

/// Starts a server that must refuse to start and change no file. Returns the reason.
fn startup_error(server: &mut Server) -> String {
    let before = files::file_stamps(server.dir());
    let end = server.try_start().expect_err("a refusal");
    assert_eq!(end.status.and_then(|status| status.code()), Some(1), "{end:?}");
    assert_eq!(files::file_stamps(server.dir()), before, "{end:?}");
    end.reason
}

/// Offset of the first record after `from` that begins a sector. Zeros there look like the end of
/// the log.
fn record_at_sector(wal: &[u8], from: usize) -> Option<usize> {
    let mut at = 0;
    loop {
        let length = u32::from_le_bytes(wal[at..at + 4].try_into().unwrap()) as usize;
        if length == 0 {
            return None;
        }
        if at >= from && at % SECTOR == 0 {
            return Some(at);
        }
        at += 8 + length.next_multiple_of(8);
    }
}

#[tokio::test]
async fn zeroed_sector_inside_wal_is_not_mistaken_for_its_end() {
    let mut server = Server::start();
    let dir = server.data_dir();
    let client = server.client();
    server.kill();
    let before_the_writes = DirImage::read(&dir);
    server.try_start().unwrap();
    let file = files::newest(&dir.join("member/wal"), "wal");
    let mut found = None;
    for batch in 0.. {
        for n in 0..50 {
            client.put(put(&format!("key-{batch}-{n}"), &"v".repeat(n))).await.unwrap();
        }
        // One more batch follows the sector.
        if found.is_some() {
            break;
        }
        let mut head = vec![0; 1 << 20];
        fs::File::open(&file).unwrap().read_exact_at(&mut head, 0).unwrap();
        found = record_at_sector(&head, 2 * SECTOR);
    }
    let contents = StoreContents::from_server(&server).await;
    server.kill();
    let intact = SparseFile::read(&file).unwrap();
    for has_power_failed in [false, true] {
        if has_power_failed {
            before_the_writes.write_part(Path::new("member/rev"), &dir.join("member/rev"));
        }
        let handle = OpenOptions::new().write(true).open(&file).unwrap();
        handle.write_all_at(&[0; SECTOR], found.unwrap() as u64).unwrap();
        let line = startup_error(&mut server);
        assert!(line.contains(".wal") && line.contains("nornctl member replace"), "{line}");
        intact.write(&file);
        server.try_start().unwrap();
        assert_eq!(StoreContents::from_server(&server).await, contents);
        server.kill();
    }
}

#[tokio::test]
async fn a_wal_dir_added_to_all_members_erases_nothing() {
    let mut cluster = Cluster::start_with(3, &setup_of_three());
    fill(&cluster.servers[0], 1, "v").await;
    let contents = StoreContents::from_server(&cluster.servers[0]).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        server.setup.flags.push(format!("--wal-dir={}/wal", server.dir().display()));
        let line = startup_error(server);
        assert!(line.contains("--wal-dir"), "{line}");
        server.setup.flags.pop();
    }
    cluster.servers.iter_mut().for_each(Server::launch);
    for server in &mut cluster.servers {
        server.wait_ready();
        assert_eq!(StoreContents::from_server(server).await, contents);
    }
}

#[tokio::test]
async fn the_printed_command_moves_the_wal() {
    let mut server = Server::start();
    fill(&server, 1, "v").await;
    let contents = StoreContents::from_server(&server).await;
    server.kill();
    let wal_dir = server.dir().join("wal");
    server.setup.flags.push(format!("--wal-dir={}", wal_dir.display()));
    let line = startup_error(&mut server);
    assert!(!wal_dir.exists());
    let command = line[line.find("mkdir").expect(&line)..].split('"').next().unwrap();
    let command = command.replace("\\u0026", "&");
    assert!(std::process::Command::new("sh").args(["-c", &command]).status().unwrap().success());
    server.try_start().unwrap();
    assert_eq!(StoreContents::from_server(&server).await, contents);
}

#[tokio::test]
async fn a_wal_dir_forgotten_at_a_takeover_erases_nothing() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut server = Server::prepare(ServerSetup::with_binary(etcd).with_short_timeouts());
    let flag = format!("--wal-dir={}/wal", server.dir().display());
    server.setup.flags.push(flag.clone());
    server.try_start().unwrap();
    fill(&server, 1, "v").await;
    let contents = StoreContents::from_server(&server).await;
    server.terminate();
    server.setup = ServerSetup::single_member();
    let line = startup_error(&mut server);
    assert!(line.contains("--wal-dir"), "{line}");
    server.setup.flags.push(flag);
    server.try_start().unwrap();
    assert_eq!(StoreContents::from_server(&server).await, contents);
}

/// A rename between the data directory and `/dev/shm` fails, so a repair must not need one.
#[tokio::test]
async fn a_wal_dir_on_another_file_system_keeps_its_other_files() {
    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::create_dir(disk.path().join("lost+found")).unwrap();
    let others = ["notes.txt", "notes.tmp", "lost+found/#12"].map(|name| disk.path().join(name));
    others.iter().for_each(|file| fs::write(file, "not Norn's").unwrap());
    let mut server = Server::start_with(
        ServerSetup::single_member().flag(format!("--wal-dir={}", disk.path().display())),
    );
    fill(&server, 1, "precious").await;
    let contents = StoreContents::from_server(&server).await;

    crate::backup_and_repair::scrub::corrupt_text(&files::newest(disk.path(), "wal"), "precious");
    let stdout = crate::backup_and_repair::scrub::scrub(&server, &[]).ok();
    assert!(stdout.contains("repaired from memory"), "{stdout}");
    server.kill();
    // A torn record, which the start copies before it truncates the segment.
    let file = files::newest(disk.path(), "wal");
    let end = SparseFile::read(&file).unwrap().used_len().next_multiple_of(8);
    let handle = OpenOptions::new().write(true).open(&file).unwrap();
    handle.write_all_at(&[0, 8, 0, 0, 0, 0, 0, 0, 8, 2], end).unwrap();
    server.try_start().unwrap();
    server.wait_log("truncated the write-ahead log");
    assert_eq!(StoreContents::from_server(&server).await, contents);
    for file in others {
        assert_eq!(fs::read_to_string(&file).ok().as_deref(), Some("not Norn's"), "{file:?}");
    }
}

#[tokio::test]
async fn a_segment_removed_under_a_running_member_is_written_again() {
    let mut server = Server::start();
    fill(&server, 1, "v").await;
    fs::remove_file(files::newest(&server.data_dir().join("member/wal"), "wal")).unwrap();
    // A defragmentation renames files, after which the server opens the log by its name again.
    server.client().defragment().await.unwrap();
    server.client().put(put("before the repair", "v")).await.unwrap();
    server.wait_log("repaired a file from memory");
    server.client().put(put("after the repair", "v")).await.unwrap();
    let contents = StoreContents::from_server(&server).await;
    server.crash_and_restart();
    assert_eq!(StoreContents::from_server(&server).await, contents);
}

#[tokio::test]
async fn a_member_whose_directory_is_removed_exits() {
    let mut server = Server::start();
    server.client().put(put("k", "v")).await.unwrap();
    // The member may create a file while the directory is being removed.
    until("the removal", TIMEOUT, || fs::remove_dir_all(server.data_dir()).ok());
    assert_eq!(server.wait_exit(TIMEOUT).code(), Some(1));
    let line = server.exit_reason();
    assert!(line.contains("the data directory was removed"), "{line}");
    assert!(!server.data_dir().exists(), "a later start would take it for a member's");
}

#[tokio::test]
async fn member_with_rolled_back_data_dir_refuses_to_start() {
    let mut cluster = Cluster::start_with(3, &setup_of_three());
    let follower = (cluster.leader().await + 1) % 3;
    let server = &mut cluster.servers[follower];
    fill(server, 1, "v").await;
    server.kill();
    let older = DirImage::read(&server.data_dir());
    server.try_start().unwrap();
    fill(server, 2, "v").await;
    let contents = StoreContents::from_server(server).await;
    server.kill();
    let current = DirImage::read(&server.data_dir());

    older.write(&server.data_dir());
    let end = server.try_start().expect_err("the leader knows what it has acknowledged");
    assert!(end.reason.contains("nornctl member replace"), "{end:?}");
    // No leader is left to prove the loss again.
    cluster.servers.iter_mut().for_each(Server::kill);
    let server = &mut cluster.servers[follower];
    for _ in 0..2 {
        let line = startup_error(server);
        assert!(
            line.contains("lost entries") && line.contains("put the current one back"),
            "{line}"
        );
    }
    current.write(&server.data_dir());
    cluster.servers.iter_mut().for_each(Server::launch);
    cluster.servers.iter_mut().for_each(Server::wait_ready);
    assert_eq!(StoreContents::from_server(&cluster.servers[follower]).await, contents);
}
