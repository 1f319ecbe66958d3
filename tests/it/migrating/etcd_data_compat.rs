//! On-disk compatibility with etcd. Both programs open the same logs, truncated at arbitrary
//! points, and either recover the same data or both refuse. The tests are skipped if etcd's
//! programs are missing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{etcdutl, find_old_tool, find_tool, run, server_path};
use norn_tests::mvccpb::KeyValue;
use norn_tests::poll::until;
use norn_tests::req::*;
use norn_tests::rng::Rng;
use norn_tests::{Client, Server, ServerSetup};

/// Timeout for a program to become ready or give up.
const TIMEOUT: Duration = Duration::from_secs(60);
const READY: &str = "ready to serve client requests";
/// Number of truncations of each log. Both programs open each of them.
const CUTS: usize = 4;
const SECTOR_BYTES: usize = 512;

/// Result of starting a program on a directory.
#[derive(Debug, PartialEq)]
enum StartOutcome {
    Serves(Box<VisibleState>),
    Refuses,
}

/// State of a server as clients see it.
#[derive(Debug, PartialEq)]
struct VisibleState {
    revision: i64,
    compacted: i64,
    hash: u32,
    kvs: Vec<KeyValue>,
    leases: Vec<(i64, i64, usize)>,
    members: Vec<u64>,
}

async fn visible_state(client: &Client) -> VisibleState {
    let hash = client.hash_kv(0).await.unwrap();
    let mut leases = Vec::new();
    for lease in client.leases().await.unwrap().leases {
        let reply = client.lease_ttl(lease.id, true).await.unwrap();
        leases.push((lease.id, reply.granted_ttl, reply.keys.len()));
    }
    leases.sort_unstable();
    VisibleState {
        revision: hash.header.unwrap().revision,
        compacted: hash.compact_revision,
        hash: hash.hash,
        kvs: client.range(all()).await.unwrap().kvs,
        leases,
        members: client.member_list().await.unwrap().members.iter().map(|m| m.id).collect(),
    }
}

/// Writes keys several times, with leases, transactions and a compaction.
async fn fill(client: &Client, rng: &mut Rng, from: usize, count: usize) {
    for i in from..from + count {
        let key = format!("k{:02}", rng.below(40));
        match rng.below(12) {
            0 => drop(client.delete(del(&key)).await.unwrap()),
            1 => drop(client.lease_grant(1 + rng.below(5) as i64, 3600).await),
            2 => drop(client.lease_revoke(1 + rng.below(5) as i64).await),
            3 => drop(client.compact(i as i64 / 3).await),
            _ => {
                let mut request =
                    put(&key, &format!("{i}-{}", "v".repeat(rng.below(600) as usize)));
                request.lease = if rng.below(4) == 0 { 1 + rng.below(5) as i64 } else { 0 };
                drop(client.put(request).await);
            }
        }
    }
}

/// Database of a snapshot, without the checksum at its end.
async fn snapshot_database(client: &Client) -> Vec<u8> {
    let parts = client.snapshot().await.unwrap();
    let mut db: Vec<u8> = parts.iter().flat_map(|part| part.blob.to_vec()).collect();
    db.truncate(db.len() - 32);
    db
}

/// Copies a directory with everything in it.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Newest segment of a log, and the offset at which its records end.
fn log_end(dir: &Path) -> (PathBuf, usize) {
    let entries = fs::read_dir(dir.join("member/wal")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let newest = paths.filter(|path| path.extension().is_some_and(|e| e == "wal")).max().unwrap();
    let bytes = fs::read(&newest).unwrap();

    // Most of the segment is preallocated, and comparing whole sectors skips that part quickly.
    let sectors = bytes
        .chunks(SECTOR_BYTES)
        .rposition(|sector| *sector != [0; SECTOR_BYTES][..sector.len()])
        .unwrap()
        + 1;
    let written = &bytes[..bytes.len().min(sectors * SECTOR_BYTES)];
    let end = written.iter().rposition(|byte| *byte != 0).unwrap() + 1;

    (newest.strip_prefix(dir).unwrap().to_owned(), end)
}

/// Truncates a file at `at`. With `keeps_length`, the rest is filled with zeros.
fn truncate_file(path: &Path, at: usize, keeps_length: bool) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    let whole = file.metadata().unwrap().len();
    file.set_len(at as u64).unwrap();
    if keeps_length {
        file.set_len(whole).unwrap();
    }
}

/// A stopped server, whose directory is restored before each start. It has a log, and a database
/// that is older than the log's end.
struct RecoveryCase {
    server: Server,
    saved_dir: PathBuf,
    name: String,
    /// Offset at which the log ended when the database was saved. If the log is truncated before
    /// it, both programs just wait.
    db_end: usize,
}

impl RecoveryCase {
    /// Makes a case: `first` operations, a backup, and `then` more operations. Also returns the
    /// hash at the backup.
    async fn new(
        mut server: Server,
        rng: &mut Rng,
        first: usize,
        then: usize,
        name: &str,
    ) -> (RecoveryCase, u32) {
        let client = server.client();
        fill(&client, rng, 0, first).await;
        let hash = client.hash_kv(0).await.unwrap().hash;
        let db = snapshot_database(&client).await;
        let (_, db_end) = log_end(&server.data_dir());
        fill(&client, rng, first, then).await;
        server.kill();
        let kept = server.dir().join("kept");
        fs::rename(server.data_dir(), &kept).unwrap();
        // Only Norn creates this file, which keeps etcd out.
        let _ = fs::remove_file(kept.join("proxy"));
        fs::write(kept.join("member/snap/db"), db).unwrap();
        let ours = kept.join("member/rev");
        if ours.exists() {
            fs::remove_dir_all(ours).unwrap();
        }
        (RecoveryCase { server, saved_dir: kept, name: name.to_owned(), db_end }, hash)
    }

    /// Starts `program` on a copy of the directory, after `change`. Returns whether it serves.
    fn launch(&mut self, program: &Path, change: impl Fn(&Path)) -> bool {
        copy_dir(&self.saved_dir, &self.server.data_dir());
        change(&self.server.data_dir());
        self.server.setup.binary = program.to_owned();
        self.server.launch();
        until("the server to be ready, or to end", TIMEOUT, || {
            let is_ready = self.server.lines().iter().any(|line| line.contains(READY));
            (is_ready || !self.server.is_running()).then_some(is_ready)
        })
    }

    /// Result of the start of `program` on a copy of the directory, after `change`.
    async fn open(&mut self, program: &Path, change: impl Fn(&Path)) -> StartOutcome {
        let outcome = if self.launch(program, change) {
            StartOutcome::Serves(Box::new(visible_state(&self.server.client()).await))
        } else {
            StartOutcome::Refuses
        };
        self.server.kill();
        self.server.wipe();
        outcome
    }

    /// Truncates the newest segment at random offsets. Both programs recover the same state if the
    /// file ends there, or is zeroed from a sector boundary. If the zeros start at an arbitrary
    /// offset, as after a partial write to the page cache, Norn recovers all complete records, and
    /// etcd usually refuses.
    async fn compare_truncated(&mut self, etcd: &Path, rng: &mut Rng) {
        let (segment, end) = log_end(&self.saved_dir);
        let bytes = fs::read(self.saved_dir.join(&segment)).unwrap();
        for _ in 0..CUTS {
            let at = self.db_end + rng.below((end - self.db_end) as u64) as usize;
            // A record that ends in zeros is complete without them if zeros follow, so the cut must
            // hit another byte.
            let at = (at..end).find(|at| bytes[*at] != 0).unwrap_or(end - 1);
            let sector = at.next_multiple_of(SECTOR_BYTES);
            let torn = |dir: &Path| truncate_file(&dir.join(&segment), at, false);
            let zeros = |dir: &Path| truncate_file(&dir.join(&segment), at, true);
            let lost = |dir: &Path| truncate_file(&dir.join(&segment), sector, true);
            let what = format!("{}: cut at byte {at} of {end}", self.name);
            let theirs = self.open(etcd, torn).await;
            assert!(matches!(theirs, StartOutcome::Serves(_)), "{what}: {theirs:?}");
            assert_eq!(self.open(server_path(), torn).await, theirs, "{what}");
            assert_eq!(self.open(server_path(), zeros).await, theirs, "{what}, zeros");
            let theirs = self.open(etcd, lost).await;
            assert_eq!(self.open(server_path(), lost).await, theirs, "{what}, zeros from {sector}");
        }
    }

    /// Checks that both programs recover the same state from the log, whole and truncated.
    async fn compare(&mut self, etcd: &Path, rng: &mut Rng) {
        let theirs = self.open(etcd, |_| ()).await;
        assert!(matches!(theirs, StartOutcome::Serves(_)), "{theirs:?}");
        assert_eq!(self.open(server_path(), |_| ()).await, theirs, "{}", self.name);
        self.compare_truncated(etcd, rng).await;
    }
}

/// Logs of etcd, with snapshots and without.
#[tokio::test]
async fn truncated_etcd_wal_recovers_as_in_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut rng = Rng::new(1);
    for (snapshot_count, first, then) in [(100_000, 50, 250), (100, 230, 50)] {
        let setup = ServerSetup::with_binary(etcd.clone()).with_short_timeouts();
        let setup = setup.flag(format!("--snapshot-count={snapshot_count}"));
        let name = format!("etcd, a snapshot every {snapshot_count} entries");
        let server = Server::start_with(setup);
        let (mut case, _) = RecoveryCase::new(server, &mut rng, first, then, &name).await;
        case.compare(&etcd, &mut rng).await;
    }
}

/// A log of Norn, with a database that Norn exported before its end.
#[tokio::test]
async fn norn_wal_and_database_recover_in_etcd() {
    let (Some(etcd), Some(utl)) = (find_tool("NORN_TEST_ETCD", "etcd"), etcdutl()) else { return };
    let mut rng = Rng::new(2);
    let (mut case, hash) = RecoveryCase::new(Server::start(), &mut rng, 150, 150, "norn").await;
    let db = case.saved_dir.join("member/snap/db");
    let reply = run(Command::new(&utl).arg("hashkv").arg(db).args(["-w", "json"]), TIMEOUT).ok();
    assert!(reply.contains(&format!("\"hash\":{hash},")), "{reply} is not {hash}");
    case.compare(&etcd, &mut rng).await;
}

/// etcd's tool can raise the revisions of a backup far beyond the old ones, so that clients never
/// see an old revision again.
#[tokio::test]
async fn restore_with_bump_revision_matches_etcd() {
    let (Some(etcd), Some(utl)) = (find_tool("NORN_TEST_ETCD", "etcd"), etcdutl()) else { return };
    let mut server = Server::start();
    let client = server.client();
    fill(&client, &mut Rng::new(3), 0, 100).await;
    let parts = client.snapshot().await.unwrap();
    let backup = server.dir().join("backup");
    let bytes: Vec<u8> = parts.iter().flat_map(|part| part.blob.to_vec()).collect();
    fs::write(&backup, bytes).unwrap();
    server.kill();
    server.wipe();
    let kept = server.dir().join("kept");
    let mut restore = Command::new(&utl);
    restore.args(["snapshot", "restore", "--bump-revision=1000000", "--mark-compacted"]);
    restore.arg(backup).arg(format!("--data-dir={}", kept.display())).arg("--name=n1");
    restore.arg(format!("--initial-cluster=n1={}", server.peer_port.url()));
    restore.arg(format!("--initial-advertise-peer-urls={}", server.peer_port.url()));
    run(&mut restore, TIMEOUT).ok();
    let mut case = RecoveryCase { server, saved_dir: kept, name: "restored".to_owned(), db_end: 0 };
    let theirs = case.open(&etcd, |_| ()).await;
    let StartOutcome::Serves(content) = &theirs else { panic!("{theirs:?}") };
    assert!(content.revision > 1_000_000, "{content:?}");
    assert_eq!(case.open(server_path(), |_| ()).await, theirs);
}

/// A directory of etcd 3.7.1 after a kill, for machines that cannot run etcd. It has 85 puts,
/// deletions, a compaction, and two leases. To keep it small, most of the zeros at the log's end
/// and the unused end of the database are removed.
#[tokio::test]
async fn recorded_etcd_data_dir_opens_with_same_hash() {
    let mut server = Server::start();
    server.kill();
    server.wipe();
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/etcd-3.7.1");
    let mut case = RecoveryCase { server, saved_dir: kept, name: "recorded".to_owned(), db_end: 0 };
    let opened = case.open(server_path(), |_| ()).await;
    let StartOutcome::Serves(content) = opened else { panic!("{opened:?}") };
    assert_eq!((content.revision, content.compacted, content.hash), (99, 40, 2_758_559_309));
    let first = 0x76c4_a201_b311_fe03;
    let second = 0x76c4_a201_b311_fe05;
    assert_eq!(content.leases, [(first, 3600, 6), (second, 7200, 0)]);
    assert_eq!(content.members, [16_567_550_682_093_418_180]);
    let leased = content.kvs.iter().filter(|kv| kv.lease == first).count();
    assert_eq!((content.kvs.len(), leased), (19, 6));
}

/// Compares the log by entries, and the database by records, with the database that etcd itself
/// makes of the log.
#[tokio::test]
async fn etcd_dump_logs_and_etcd_dump_db_read_what_norn_wrote() {
    let etcd = find_tool("NORN_TEST_ETCD", "etcd");
    let logs = find_old_tool("NORN_TEST_ETCD_DUMP_LOGS", "etcd-dump-logs");
    let db = find_old_tool("NORN_TEST_ETCD_DUMP_DB", "etcd-dump-db");
    let (Some(etcd), Some(logs), Some(db)) = (etcd, logs, db) else { return };
    let (mut case, _) = RecoveryCase::new(Server::start(), &mut Rng::new(4), 150, 0, "norn").await;
    let opened = case.open(server_path(), |_| ()).await;
    let StartOutcome::Serves(content) = opened else { panic!("{opened:?}") };

    let dump = run(Command::new(&logs).arg(&case.saved_dir), TIMEOUT).ok();
    let puts: Vec<&str> = dump.lines().filter(|line| line.contains("put:{")).collect();
    for kv in &content.kvs {
        let key = String::from_utf8_lossy(&kv.key);
        let value = String::from_utf8_lossy(&kv.value);
        let wanted = [format!("key:\"{key}\""), format!("value:\"{value}\"")];
        let is_it = |line: &&&str| wanted.iter().all(|part| line.contains(part));
        assert!(puts.iter().find(is_it).is_some(), "{key}: {value} is not in\n{dump}");
    }

    let dir = case.server.dir().to_owned();
    let ours = case.saved_dir.join("member/snap/db");
    // The tool takes a path that does not end in "db" for a data directory.
    let theirs = dir.join("theirs.db");
    assert!(case.launch(&etcd, |_| ()));
    fs::write(&theirs, snapshot_database(&case.server.client()).await).unwrap();
    case.server.kill();
    let read = |what: &[&str], file: &Path| {
        let (command, rest) = what.split_first().expect("a command");
        run(Command::new(&db).arg(command).arg(file).args(rest), TIMEOUT).ok()
    };
    assert_eq!(read(&["list-bucket"], &ours), read(&["list-bucket"], &theirs));
    for bucket in ["key", "lease", "alarm", "members"] {
        let what = ["iterate-bucket", bucket, "--decode"];
        assert_eq!(read(&what, &ours), read(&what, &theirs), "{bucket}");
    }
    let records = read(&["iterate-bucket", "key", "--decode"], &ours).lines().count();
    assert!(records > content.kvs.len(), "{records} records");
}
