//! Runs `nornbackup`, and makes blocking requests to a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_client::{Client, Options, method};
use norn_proto::etcdserverpb as pb;
use norn_tests::command::{Output, nornutl_path, run};
use norn_tests::port::Port;
use norn_tests::{Server, ServerSetup, poll};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_nornbackup");
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A blocking client.
pub(crate) struct Kv {
    runtime: Runtime,
    pub client: Client,
}

impl Kv {
    pub(crate) fn new(endpoints: &str) -> Kv {
        let runtime = norn_tests::program::runtime();
        // A request fails soon if its server is gone, but not if it is slow.
        let options = Options::new(endpoints).wait_for_ready_timeout(Duration::from_secs(1));
        let client = runtime.block_on(async { options.client().unwrap() });
        Kv { runtime, client: client.with_timeout(TIMEOUT) }
    }

    pub(crate) fn wait<T>(&self, request: impl IntoFuture<Output = T>) -> T {
        self.runtime.block_on(request.into_future())
    }

    /// Returns the revision.
    pub(crate) fn put(&self, key: &str, value: &str) -> i64 {
        self.put_with_lease(key, value, 0)
    }

    pub(crate) fn put_with_lease(&self, key: &str, value: &str, lease: i64) -> i64 {
        let request = pb::PutRequest { lease, ..norn_tests::req::put(key, value) };
        self.wait(self.client.call(&method::PUT, &request)).unwrap().header.unwrap().revision
    }

    pub(crate) fn delete_prefix(&self, prefix: &str) -> i64 {
        let request = norn_tests::req::del_prefix(prefix);
        self.wait(self.client.call(&method::DELETE, &request)).unwrap().header.unwrap().revision
    }

    pub(crate) fn grant(&self, id: i64, ttl: i64) {
        self.wait(self.client.call(&method::LEASE_GRANT, &pb::LeaseGrantRequest { id, ttl }))
            .unwrap();
    }

    pub(crate) fn revoke(&self, id: i64) {
        self.wait(self.client.call(&method::LEASE_REVOKE, &pb::LeaseRevokeRequest { id })).unwrap();
    }

    pub(crate) fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest { revision, physical: true };
        self.wait(self.client.call(&method::COMPACT, &request)).unwrap();
    }

    pub(crate) fn hash(&self, revision: i64) -> u32 {
        self.wait(self.client.call(&method::HASH_KV, &pb::HashKvRequest { revision })).unwrap().hash
    }

    /// The current revision, and `key=value@lease` for all keys.
    pub(crate) fn state(&self) -> (i64, Vec<String>) {
        let all = self.wait(self.client.call(&method::RANGE, &norn_tests::req::all())).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let keys =
            all.kvs.iter().map(|kv| format!("{}={}@{}", text(&kv.key), text(&kv.value), kv.lease));
        (all.header.unwrap().revision, keys.collect())
    }
}

/// A target, and a working directory for the commands on it.
pub(crate) struct Backup {
    pub dir: TempDir,
    pub target: String,
    /// The whole environment. Nothing is inherited, so no command can find credentials of a cloud.
    pub env: Vec<(&'static str, String)>,
    /// A program and its arguments, which run each command.
    pub wrapper: Vec<String>,
}

impl Backup {
    pub(crate) fn new(endpoints: &str) -> Backup {
        let dir = tempfile::Builder::new().prefix("norn-test-").tempdir().unwrap();
        let env = vec![("ETCDCTL_ENDPOINTS", endpoints.to_owned())];
        Backup { dir, target: "backup".to_owned(), env, wrapper: Vec::new() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `line` is the command and its flags, separated by spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut words = self.wrapper.iter().map(String::as_str).chain([PROGRAM]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).args(line.split(' ')).arg(&self.target).current_dir(self.dir.path());
        command.env_clear().envs(self.env.iter().cloned());
        command
    }

    pub(crate) fn run(&self, line: &str) -> Output {
        run(&mut self.command(line), TIMEOUT)
    }

    /// Checks that a command fails, and that its output has all of `texts`.
    #[track_caller]
    pub(crate) fn assert_fails(&self, line: &str, texts: &[&str]) {
        let output = self.run(line);
        let all = format!("{}{}", output.stdout, output.stderr);
        assert!(matches!(output.status.code(), Some(1 | 128)), "{line}: {output:#?}");
        assert!(texts.iter().all(|text| all.contains(text)), "{line}: no {texts:?} in:\n{all}");
    }

    /// Restores into a new file, and returns its path. `flags` select the point.
    pub(crate) fn restore(&self, flags: &str) -> PathBuf {
        let file = self.path("restored.db");
        drop(std::fs::remove_file(&file));
        self.run(&format!("restore --output restored.db {flags}")).ok();
        file
    }

    /// The HashKV of a restore.
    pub(crate) fn hash(&self, flags: &str) -> u32 {
        let output =
            run(Command::new(nornutl_path()).arg("hashkv").arg(self.restore(flags)), TIMEOUT);
        output.ok().split(',').next().unwrap().parse().unwrap()
    }

    /// Starts `follow`, with short intervals unless `flags` name others.
    pub(crate) fn follow(&self, flags: &str) -> Follower {
        let port = Port::reserve().unwrap();
        let (file, log) = tempfile::NamedTempFile::new_in(self.dir.path()).unwrap().keep().unwrap();
        let interval = if flags.contains("--interval") { "" } else { " --interval=50ms" };
        let line = format!("follow{interval} --listen-metrics={} {flags}", port.address());
        let mut command = self.command(line.trim_end());
        command.stdin(Stdio::null()).stdout(File::try_clone(&file).unwrap()).stderr(file);
        let follower = Follower { child: command.spawn().unwrap(), port, log };
        norn_tests::server::wait_listening(&follower.port.address());
        follower
    }
}

/// A process of `nornbackup follow`, which is killed when this is dropped.
pub(crate) struct Follower {
    child: Child,
    port: Port,
    log: PathBuf,
}

impl Follower {
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn is_ready(&self) -> bool {
        norn_tests::http::get(&self.port.address(), "/readyz").text() == "ok\n"
    }

    pub(crate) fn metric(&self, name: &str) -> f64 {
        let page = norn_tests::http::get(&self.port.address(), "/metrics").text();
        let prefix = format!("norn_backup_{name} ");
        page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, name: &str, at_least: f64) {
        poll::until(name, TIMEOUT, || (self.metric(name) >= at_least).then_some(()));
    }

    /// Waits until this revision can be restored.
    #[track_caller]
    pub(crate) fn wait_saved(&self, revision: i64) {
        self.wait_for("revision", revision as f64);
        self.wait_for("snapshot_timestamp_seconds", 1.0);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn stop(mut self) {
        self.signal(Signal::TERM);
        let status = poll::exit_within(TIMEOUT, &mut self.child);
        assert!(status.is_some_and(|status| status.success()), "{status:?}");
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            eprintln!("--- log of nornbackup ---\n{}", self.log());
        }
    }
}

/// A single member of this program.
pub(crate) fn start(server: &Path) -> Server {
    Server::start_with(ServerSetup::with_binary(server).with_short_timeouts())
}

/// Replaces the data of a member with a snapshot, under its old name, addresses and token.
pub(crate) fn restore_server(server: &mut Server, tool: &Path, snapshot: &Path) {
    server.kill();
    server.wipe();
    let url = server.peer_port.url();
    let mut command = Command::new(tool);
    command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(server.data_dir());
    command.args(["--name", "n1", "--initial-advertise-peer-urls", &url]);
    run(command.arg(format!("--initial-cluster=n1={url}")), TIMEOUT).ok();
    server.launch();
    server.wait_ready();
}
