//! System calls that fail on some file systems, as their man pages allow. `strace` injects the
//! errors, and shows which directories are synced.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::command::{nornutl_path, run};
use norn_tests::poll::until_async;
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup, files};

use crate::backup_and_repair::salvage::path_str;
use crate::observability::flight::{AS_RECORDED, replay};
use crate::support::disk_faults::has_strace;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The names of `rename` on all architectures.
const RENAME: &str = "?rename,?renameat,renameat2";

/// A server under `strace`. It is killed on drop.
struct Traced<'a> {
    server: &'a Server,
    process: Child,
}

impl Traced<'_> {
    fn launch<'a>(server: &'a Server, options: &[&str]) -> Traced<'a> {
        let mut command = Command::new("strace");
        // With `-D` the child is the server itself, and the tracer exits with it.
        command.args(["-D", "-f", "-y", "-o"]).arg(server.dir().join("trace")).args(options);
        command.arg(&server.setup.binary).args(server.arguments());
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Traced { server, process }
    }

    /// Waits until the server has answered a linearizable read.
    async fn wait_serving(&mut self) {
        until_async("a read", TIMEOUT, async || {
            assert_eq!(self.process.try_wait().unwrap(), None, "{}", self.trace());
            self.server.client().range(get("k")).await.ok()
        })
        .await;
    }

    fn trace(&self) -> String {
        fs::read_to_string(self.server.dir().join("trace")).unwrap_or_default()
    }
}

impl Drop for Traced<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn a_member_serves_although_calls_are_interrupted_or_unsupported() {
    if !has_strace() {
        return;
    }
    for fault in ["fallocate:error=EINTR", "fallocate:error=EOPNOTSUPP", "fsync:error=EINVAL"] {
        let server = Server::prepare(ServerSetup::single_member());
        let options = ["--trace=fallocate,fsync", &format!("--inject={fault}")];
        let mut traced = Traced::launch(&server, &options);
        traced.wait_serving().await;
        server.client().put(put("k", "v")).await.unwrap();
        assert!(traced.trace().contains("INJECTED"), "{fault}");
    }
}

/// On a full disk, the store gets the space of the spare segment. A sparse file would have none.
#[tokio::test]
async fn the_spare_wal_segment_takes_its_space_without_fallocate() {
    if !has_strace() {
        return;
    }
    let mut server = Server::prepare(ServerSetup::single_member());
    let wal = server.dir().join("wal");
    server.setup.flags.push(format!("--wal-dir={}", wal.display()));
    let options = ["--trace=fallocate", "--inject=fallocate:error=EOPNOTSUPP"];
    let mut traced = Traced::launch(&server, &options);
    traced.wait_serving().await;
    let large_put = put("k", &"v".repeat(1 << 20));

    // The first spare is zeroed in any case, at the pace of the writes, and all of it is due after
    // four of them. If further writes filled the segment before it is complete, the rest of the
    // zeroing would wait for writes to the next segment.
    for _ in 0..4 {
        server.client().put(large_put.clone()).await.unwrap();
    }
    complete_spare(&wal).await;

    // After these large fsyncs, the second spare is preallocated.
    while files_with_extension(&wal, "wal").len() < 2 {
        server.client().put(large_put.clone()).await.unwrap();
    }
    let spare = complete_spare(&wal).await;
    assert!(spare.blocks() * 512 >= spare.len(), "{} blocks", spare.blocks());
}

/// Waits until the spare segment has its full length. The timeout applies to each step, because
/// other tests share the disk.
async fn complete_spare(wal: &Path) -> fs::Metadata {
    const SEGMENT_BYTES: u64 = 64_000_000;

    let mut len = 0;
    loop {
        let goal = format!("the spare to grow beyond {len} bytes");
        let longer = async || {
            let spares = files_with_extension(wal, "tmp");
            spares.into_iter().find(|file| file.len() > len)
        };

        let spare = until_async(&goal, TIMEOUT, longer).await;
        if spare.len() >= SEGMENT_BYTES {
            return spare;
        }
        len = spare.len();
    }
}

fn files_with_extension(dir: &Path, extension: &str) -> Vec<fs::Metadata> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));

    // The server may rename a file meanwhile.
    paths.iter().filter_map(|path| path.metadata().ok()).collect()
}

/// A member that cannot zero the end of its WAL starts in another state.
#[tokio::test]
async fn start_on_a_full_disk_is_replayed() {
    if !has_strace() {
        return;
    }
    let mut server = Server::start_with(ServerSetup::single_member());
    server.client().put(put("k", "v")).await.unwrap();
    server.terminate();

    // The next start extends the segment again, with hundreds of writes.
    let wal = server.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    fs::File::options().write(true).open(&wal).unwrap().set_len(1 << 20).unwrap();

    let recording = server.dir().join("recording");
    server.setup.flags.push(format!("--flight-recorder={}", recording.display()));
    let options =
        ["-P", path_str(&wal), "--trace=pwrite64", "--inject=pwrite64:error=ENOSPC:when=100"];
    let mut traced = Traced::launch(&server, &options);
    traced.wait_serving().await;
    server.client().put(put("k", "w")).await.unwrap();
    assert!(traced.trace().contains("INJECTED"));
    drop(traced);

    // The other state changes a member's output only once its disk is full again.
    let is_recorded = files::file_stamps(&recording).keys().any(|path| path.ends_with("full-disk"));
    assert!(is_recorded, "the recording lacks the failed write");

    let output = replay(&recording, &[]).ok();
    assert!(output.contains(AS_RECORDED), "{output}");
}

#[tokio::test]
async fn the_parent_of_each_new_directory_is_synced() {
    if !has_strace() {
        return;
    }
    let mut server = Server::prepare(ServerSetup::single_member());
    let root = server.dir().canonicalize().unwrap();
    for (flag, dir) in [("data-dir", "a/b/data"), ("wal-dir", "c/d/wal")] {
        server.setup.flags.push(format!("--{flag}={}", root.join(dir).display()));
    }
    let mut traced = Traced::launch(&server, &["--trace=fsync"]);
    traced.wait_serving().await;
    let trace = traced.trace();
    for dir in ["", "/a", "/a/b", "/a/b/data", "/a/b/data/member", "/c", "/c/d", "/c/d/wal"] {
        assert!(trace.contains(&format!("<{}{dir}>", root.display())), "{dir}: {trace}");
    }
}

/// A cluster whose first member is stopped, and needs a snapshot.
async fn cluster_with_lagging_member() -> Cluster {
    let setup =
        ServerSetup::default().flag("--snapshot-count=20").flag("--snapshot-catchup-entries=5");
    let mut cluster = Cluster::start_with(3, &setup);
    cluster.servers[0].client().put(put("old", "v")).await.unwrap();
    cluster.servers[0].terminate();
    let leader = cluster.leader().await;
    for _ in 0..60 {
        cluster.servers[leader].client().put(put("k", "v")).await.unwrap();
    }
    cluster
}

/// An overlay file system does not rename a directory of its lower layer.
#[tokio::test]
async fn a_snapshot_replaces_a_store_that_cannot_be_renamed() {
    install_snapshot_although_renames_fail("EXDEV").await;
}

/// An SMB share does not rename a directory in which any process has a file open.
#[tokio::test]
async fn a_snapshot_replaces_a_store_that_is_in_use_on_a_share() {
    install_snapshot_although_renames_fail("EACCES").await;
}

async fn install_snapshot_although_renames_fail(error: &str) {
    if !has_strace() {
        return;
    }
    let cluster = cluster_with_lagging_member().await;
    let store = cluster.servers[0].data_dir().join("member/rev");
    let trace = format!("--trace={RENAME}");
    let inject = format!("--inject={RENAME}:error={error}");
    let mut traced =
        Traced::launch(&cluster.servers[0], &["-P", path_str(&store), &trace, &inject]);
    traced.wait_serving().await;
    assert!(traced.trace().contains("INJECTED"));
    cluster.assert_same_hash().await;
}

/// Such a store is moved file by file, which a crash can interrupt.
#[tokio::test]
async fn a_member_starts_with_a_partly_moved_store() {
    let mut server = Server::start_with(ServerSetup::single_member());
    server.client().put(put("k", "v")).await.unwrap();
    server.terminate();
    let data_dir = server.data_dir();
    let image = files::DirImage::read(&server.data_dir());
    let dir = |name: &str| data_dir.join(Path::new("member").join(name));
    let names = files::list(&dir("rev"));
    // The old store has lost its first files, or the new one still lacks its last ones.
    let old = (1..=names.len()).map(|count| ("rev.old", &names[..count]));
    for (other, moved) in old.chain((1..names.len()).map(|count| ("rev.next", &names[count..]))) {
        image.write(&data_dir);
        fs::create_dir(dir(other)).unwrap();
        for name in moved {
            fs::rename(dir("rev").join(name), dir(other).join(name)).unwrap();
        }
        server.launch();
        server.wait_ready();
        assert_eq!(server.client().range(get("k")).await.unwrap().count, 1, "{moved:?}");
        server.kill();
    }
}

/// `recover` holds the lock file in the directory that it replaces.
#[tokio::test]
async fn recover_replaces_a_member_on_a_share() {
    if !has_strace() {
        return;
    }
    let mut server = Server::start_with(ServerSetup::single_member());
    server.client().put(put("k", "v")).await.unwrap();
    server.terminate();
    let data_dir = server.data_dir();
    let trace = server.dir().join("trace");
    let mut command = Command::new("strace");
    command.args(["-f", "-o"]).arg(&trace).arg("-P").arg(data_dir.join("member"));
    command.args([format!("--trace={RENAME}"), format!("--inject={RENAME}:error=EACCES")]);
    run(command.arg(nornutl_path()).args(["recover", "--yes"]).arg(&data_dir), TIMEOUT).ok();
    assert!(fs::read_to_string(trace).unwrap().contains("INJECTED"));
    assert!(data_dir.join("member.before-recovery-1/wal").is_dir());
    server.launch();
    server.wait_ready();
    assert_eq!(server.client().range(get("k")).await.unwrap().count, 1);
}
