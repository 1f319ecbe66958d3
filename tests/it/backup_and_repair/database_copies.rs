//! Jobs that back etcd up by copying `member/snap/db`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_storage::placeholder::TEXT;
use norn_tests::command::{Output, etcdutl, nornctl_path, run};
use norn_tests::poll::until;
use norn_tests::req::put;
use norn_tests::{Cluster, Server, ServerSetup};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::backup_and_repair::offline::{assert_has_keys, fill, nornutl};
use crate::backup_and_repair::salvage::path_str;

const TIMEOUT: Duration = Duration::from_secs(30);
const COPIED_LINE: &str = "gave a database to a reader";
const ACL_ATTRIBUTE: &str = "system.posix_acl_access";
/// The version, and the entries of `u::rw,u:4321:r,g::-,m::r,o::-` as tag, rights and ID.
const ACL: &[u8] = b"\x02\0\0\0\
    \x01\0\x06\0\xff\xff\xff\xff\
    \x02\0\x04\0\xe1\x10\0\0\
    \x04\0\0\0\xff\xff\xff\xff\
    \x10\0\x04\0\xff\xff\xff\xff\
    \x20\0\0\0\xff\xff\xff\xff";

fn database_of(server: &Server) -> PathBuf {
    server.data_dir().join("member/snap/db")
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-R").arg(from).arg(to), TIMEOUT).ok();
}

fn stop_and_copy(server: &mut Server, name: &str) -> PathBuf {
    let backup = server.dir().join(name);

    server.terminate();
    copy(&database_of(server), &backup);
    backup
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

fn is_placeholder(content: &[u8]) -> bool {
    content.starts_with(b"This is not a database.")
}

fn wait_until_readers_get_a_database(database: &Path) {
    let has_data = || (!is_placeholder(&fs::read(database).unwrap())).then_some(());
    until("a reader to get a database", TIMEOUT, has_data);
}

#[tokio::test]
async fn each_copy_restores_the_writes_before_it() {
    let server = Server::start();

    for keys in [3, 7] {
        fill(&server.client(), keys).await;
        let backup = server.dir().join(format!("{keys}.db"));
        copy(&database_of(&server), &backup);

        assert_has_keys(&restore(&backup).client(), keys).await;
    }
}

#[tokio::test]
async fn each_copy_from_a_stopped_member_restores_the_writes_before_it() {
    let mut server = Server::start();

    for keys in [3, 7] {
        fill(&server.client(), keys).await;
        let backup = stop_and_copy(&mut server, &format!("{keys}.db"));
        server.try_start().unwrap();

        assert_has_keys(&restore(&backup).client(), keys).await;
    }
    assert!(!server.data_dir().join("member/quarantine").exists());
}

/// The sample has three keys, and was written by version 0.6.0.
#[tokio::test]
async fn stored_copy_from_a_stopped_member_restores() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/stopped-member-copy/db");

    assert_has_keys(&restore(&sample).client(), 3).await;
}

#[test]
fn etcdutl_restores_the_snapshot_that_the_manuals_command_extracts() {
    let Some(etcdutl) = etcdutl() else { return };
    let mut server = Server::start();
    stop_and_copy(&mut server, "COPY");
    let command = "tail -n +10 COPY > snapshot.db";
    assert!(norn_tests::page::read("reference/file-formats.md").contains(command));

    run(Command::new("sh").args(["-c", command]).current_dir(server.dir()), TIMEOUT).ok();

    let restore = ["snapshot", "restore", "snapshot.db", "--data-dir", "restored"];
    run(Command::new(etcdutl).args(restore).current_dir(server.dir()), TIMEOUT).ok();
}

#[tokio::test]
async fn survivor_of_a_lost_quorum_gives_its_data() {
    let mut cluster = Cluster::start(3);
    fill(&cluster.servers[0].client(), 3).await;
    cluster.servers[0].terminate();
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    let survivor = &mut cluster.servers[0];

    survivor.launch();
    wait_until_readers_get_a_database(&database_of(survivor));
    let backup = stop_and_copy(survivor, "backup.db");

    assert_has_keys(&restore(&backup).client(), 3).await;
}

#[tokio::test]
async fn start_leaves_the_snapshot_to_its_links_and_needs_no_right_to_write_it() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let database = database_of(&server);
    let link = server.dir().join("link.db");
    fs::set_permissions(&database, fs::Permissions::from_mode(0o440)).unwrap();
    server.terminate();
    fs::hard_link(&database, &link).unwrap();

    server.try_start().unwrap();

    assert_eq!(database.metadata().unwrap().permissions().mode() & 0o777, 0o440);
    assert_has_keys(&restore(&link).client(), 3).await;
}

/// A connection that has sent nothing yet is not closed by the stop.
#[test]
fn no_write_is_acknowledged_after_the_snapshot() {
    let mut server = Server::start();
    let mut connection = TcpStream::connect(server.client_address()).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    // The member accepts connections in order, so it has the first one after this request.
    let mut status = Command::new(nornctl_path());
    status.args(["endpoint", "status", "--endpoints", &server.client_url()]);
    run(&mut status, TIMEOUT).ok();

    server.signal(Signal::TERM);
    server.wait_log("appended a snapshot");

    let request = "POST /v3/kv/put HTTP/1.0\r\nContent-Length: 14\r\n\r\n{\"key\":\"aw==\"}";
    let mut response = String::new();
    // The member may have exited by now.
    let _ = connection.write_all(request.as_bytes());
    let _ = connection.read_to_string(&mut response);
    assert!(!response.contains("revision"), "{response}");
}

#[tokio::test]
async fn salvage_uses_the_snapshot_of_the_last_stop() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    server.terminate();
    let data_dir = server.data_dir();
    for lost in ["member/rev", "member/wal"] {
        fs::remove_dir_all(data_dir.join(lost)).unwrap();
    }

    let salvaged = server.dir().join("salvaged.db");
    nornutl(&["salvage", path_str(&data_dir), "--output", path_str(&salvaged)]).ok();

    assert_has_keys(&restore(&salvaged).client(), 3).await;
}

#[tokio::test]
async fn salvage_ignores_the_snapshot_of_another_cluster() {
    let mut server = Server::start();
    let mut other = Server::start();
    fill(&server.client(), 3).await;
    fill(&other.client(), 20).await;
    server.terminate();
    fs::rename(stop_and_copy(&mut other, "other.db"), database_of(&server)).unwrap();

    let salvaged = server.dir().join("salvaged.db");
    nornutl(&["salvage", path_str(&server.data_dir()), "--output", path_str(&salvaged)]);

    assert_has_keys(&restore(&salvaged).client(), 3).await;
}

#[test]
fn start_frees_the_space_of_the_snapshot() {
    let mut server = Server::start();
    server.terminate();
    let snapshot = database_of(&server).metadata().unwrap();

    server.try_start().unwrap();

    // A later file may reuse the inode, but it has a name then.
    let descriptors = fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap();
    let mut open_files = descriptors.filter_map(|entry| entry.ok()?.path().metadata().ok());
    assert!(!open_files.any(|file| file.ino() == snapshot.ino() && file.nlink() == 0));
}

#[tokio::test]
async fn incomplete_copy_from_a_stopped_member_is_refused() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let backup = stop_and_copy(&mut server, "backup.db");
    let content = fs::read(&backup).unwrap();

    // Without its checksum, the rest looks like a whole database.
    for missing in [1, 32, content.len() / 2] {
        fs::write(&backup, &content[..content.len() - missing]).unwrap();

        let refused = try_restore(&backup, &server.dir().join("restored"));
        assert!(refused.stderr.contains("is incomplete or damaged"), "{refused:?}");
    }
}

#[tokio::test]
async fn earlier_copy_that_is_moved_back_is_kept_in_quarantine() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let backup = stop_and_copy(&mut server, "backup.db");
    server.try_start().unwrap();
    fill(&server.client(), 7).await;
    server.terminate();

    fs::rename(&backup, database_of(&server)).unwrap();
    server.try_start().unwrap();

    assert_has_keys(&server.client(), 7).await;
    let kept = server.data_dir().join("member/quarantine/000001-db");
    assert_has_keys(&restore(&kept).client(), 3).await;
}

#[tokio::test]
async fn no_stale_database_stays_in_the_directory() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let database = database_of(&server);
    server.terminate();
    server.try_start().unwrap();

    assert!(!is_placeholder(&fs::read(&database).unwrap()));
    server.kill();

    assert_eq!(fs::read_to_string(&database).unwrap(), TEXT);
}

#[tokio::test]
async fn member_starts_on_a_directory_that_was_copied_while_it_ran() {
    let mut server = Server::start();
    fill(&server.client(), 3).await;
    let saved = server.dir().join("saved");
    copy(&server.data_dir(), &saved);
    server.client().put(put("later", "v")).await.unwrap();
    server.kill();

    fs::remove_dir_all(server.data_dir()).unwrap();
    fs::rename(&saved, server.data_dir()).unwrap();
    server.try_start().unwrap();

    assert_has_keys(&server.client(), 3).await;
}

/// That is how etcd opens its database.
#[test]
fn writer_finds_the_placeholder_and_later_readers_a_database() {
    let server = Server::start();
    let database = database_of(&server);

    let file = fs::File::options().read(true).write(true).open(&database).unwrap();
    assert!(is_placeholder(std::io::read_to_string(file).unwrap().as_bytes()));

    wait_until_readers_get_a_database(&database);
}

#[test]
fn reading_keeps_the_permissions_that_an_operator_has_set() {
    let server = Server::start();
    let database = database_of(&server);
    fs::set_permissions(&database, fs::Permissions::from_mode(0o640)).unwrap();

    assert!(!is_placeholder(&fs::read(&database).unwrap()));

    assert_eq!(database.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
fn reading_keeps_an_acl() {
    let server = Server::start();
    let database = database_of(&server);
    setxattr(&database, ACL_ATTRIBUTE, ACL, XattrFlags::empty()).unwrap();

    assert!(!is_placeholder(&fs::read(&database).unwrap()));

    let mut kept = [0; ACL.len()];
    getxattr(&database, ACL_ATTRIBUTE, &mut kept[..]).unwrap();
    assert_eq!(kept, ACL);
}

#[test]
fn reading_adds_no_acl_from_the_directory() {
    let server = Server::start();
    let database = database_of(&server);
    let directory = database.parent().unwrap();
    setxattr(directory, "system.posix_acl_default", ACL, XattrFlags::empty()).unwrap();

    assert!(!is_placeholder(&fs::read(&database).unwrap()));

    let inherited = getxattr(&database, ACL_ATTRIBUTE, &mut [0; ACL.len()][..]);
    assert_eq!(inherited, Err(Errno::NODATA));
}

/// Its empty database would restore without an error.
#[test]
fn member_that_has_not_caught_up_gives_no_database() {
    let mut cluster = Cluster::start(3);
    cluster.servers.iter_mut().for_each(Server::kill);
    let server = &mut cluster.servers[0];
    server.wipe();

    server.launch();
    server.wait_log("became pre-candidate");

    assert_eq!(fs::read_to_string(database_of(server)).unwrap(), TEXT);

    server.terminate();
    assert_eq!(fs::read_to_string(database_of(server)).unwrap(), TEXT);
}

#[test]
fn readers_get_a_database_again_after_a_failure() {
    let mut server = Server::start();
    let database = database_of(&server);
    // The next placeholder cannot be written then, as on a full disk.
    let obstacle = database.with_file_name("tmp-placeholder");
    fs::create_dir(&obstacle).unwrap();

    assert!(is_placeholder(&fs::read(&database).unwrap()));
    server.wait_log("copies of member/snap/db will have no data");

    fs::remove_dir(&obstacle).unwrap();
    wait_until_readers_get_a_database(&database);
}

#[test]
fn nornutl_makes_no_running_member_write_a_database() {
    let mut server = Server::start();
    let database = database_of(&server);

    let refused = nornutl(&["snapshot", "status", path_str(&database)]);
    assert!(refused.stderr.contains("a server is running here"), "{refused:?}");

    server.terminate();
    assert_eq!(server.count_lines(COPIED_LINE), 0);
}
