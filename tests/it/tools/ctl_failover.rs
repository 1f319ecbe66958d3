//! `nornctl` keeps working while members are down, unresponsive or partitioned, or have lost their
//! tokens.

use std::ffi::OsStr;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use norn_tests::command::{finish, nornctl_path, run};
use norn_tests::poll::until;
use norn_tests::{Cluster, Server, ServerSetup};
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_secs(60);

fn nornctl(endpoints: &[String]) -> Command {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", endpoints.join(",")));
    command
}

/// A command in the background. It is killed when this is dropped.
struct BackgroundCommand(Child);

impl BackgroundCommand {
    fn spawn(command: &mut Command) -> BackgroundCommand {
        let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        BackgroundCommand(command.spawn().expect("nornctl"))
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_some()
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn unresponsive_endpoint_is_skipped() {
    let first = Server::start();
    let second = Server::start();
    let endpoints = [first.client_url(), second.client_url()];
    first.signal(Signal::STOP);
    for args in
        [&["put", "a", "b"][..], &["get", "a"], &["lease", "grant", "60"], &["member", "list"]]
    {
        // A command that waited for the first endpoint would be killed before its timeout.
        run(nornctl(&endpoints).arg("--command-timeout=1h").args(args), TIMEOUT).ok();
    }
    let alone =
        run(nornctl(&endpoints[..1]).args(["--command-timeout=500ms", "get", "a"]), TIMEOUT);
    assert!(alone.stderr.contains("Error: context deadline exceeded"), "{}", alone.stderr);
    first.signal(Signal::CONT);
}

#[test]
fn login_that_times_out_logs_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    let endpoints = [format!("unix://{}", dir.path().join("missing").display())];

    let flags = ["--user=root:secret", "--dial-timeout=1s", "--command-timeout=1s"];
    let stderr = run(nornctl(&endpoints).args(flags).args(["get", "a"]), TIMEOUT).stderr;

    let line = stderr.lines().find(|line| line.contains("/etcdserverpb.Auth/Authenticate"));
    let names_cause = |line: &str| line.to_lowercase().contains("no such file");
    assert!(line.is_some_and(names_cause), "{stderr}");
}

#[test]
fn a_lock_outlives_a_restart_of_the_server() {
    let mut server = Server::start();
    let endpoints = [server.client_url()];
    let done = server.dir().join("done");
    let work = format!("sleep 6; touch {}", done.display());
    let mut first = BackgroundCommand::spawn(
        nornctl(&endpoints).args(["lock", "job", "--ttl=2", "--", "sh", "-c", &work]),
    );
    let queue =
        || run(nornctl(&endpoints).args(["get", "job", "--prefix", "--keys-only"]), TIMEOUT).ok();
    until("the lock", TIMEOUT, || (!queue().trim().is_empty()).then_some(()));
    server.kill();
    server.launch();
    server.wait_ready();
    let check = format!("test -e {}", done.display());
    run(nornctl(&endpoints).args(["lock", "job", "--", "sh", "-c", &check]), TIMEOUT).ok();
    until("the end of the first", TIMEOUT, || first.has_exited().then_some(()));
}

#[test]
fn lock_reports_command_killed_by_signal() {
    let server = Server::start();
    let ended = run(
        nornctl(&[server.client_url()]).args(["lock", "job", "--", "sh", "-c", "kill -9 $$"]),
        TIMEOUT,
    );
    assert!(ended.stderr.contains("Error: signal: killed"), "{}", ended.stderr);
    assert_eq!(ended.status.code(), Some(255));
}

#[test]
fn keep_alive_survives_server_restart() {
    let mut server = Server::start();
    let endpoints = [server.client_url()];
    let granted = run(nornctl(&endpoints).args(["lease", "grant", "6"]), TIMEOUT).ok();
    let lease = granted.split(' ').nth(1).expect("its number").to_owned();
    run(nornctl(&endpoints).args(["put", "here", "yes", "--lease", &lease]), TIMEOUT).ok();
    let mut keep_alive =
        BackgroundCommand::spawn(nornctl(&endpoints).args(["lease", "keep-alive", &lease]));
    let left = || {
        let output =
            run(nornctl(&endpoints).args(["lease", "timetolive", &lease, "-w=json"]), TIMEOUT);
        serde_json::from_str::<serde_json::Value>(&output.ok()).expect("JSON")["ttl"].as_i64()
    };
    until("a renewal", TIMEOUT, || (left() >= Some(5)).then_some(()));
    server.kill();
    std::thread::sleep(Duration::from_secs(2));
    server.launch();
    server.wait_ready();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(8) {
        assert!(!keep_alive.has_exited());
        assert!(left() > Some(0), "the lease has expired");
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[test]
fn a_mirror_and_a_lock_outlive_their_tokens() {
    let setup = || ServerSetup::single_member().flag("--auth-token-ttl=2").flag("--bcrypt-cost=4");
    let original = Server::start_with(setup());
    let copy = Server::start_with(setup());
    for server in [&original, &copy] {
        let ctl = |args: &[&str]| run(nornctl(&[server.client_url()]).args(args), TIMEOUT).ok();
        ctl(&["user", "add", "root:pw"]);
        ctl(&["role", "add", "root"]);
        ctl(&["user", "grant-role", "root", "root"]);
        ctl(&["auth", "enable"]);
    }
    let endpoints = [original.client_url()];
    let as_root = |endpoint: &Server| {
        let mut command = nornctl(&[endpoint.client_url()]);
        command.arg("--user=root:pw");
        command
    };
    let _mirror = BackgroundCommand::spawn(as_root(&original).args([
        "make-mirror",
        "--dest-user=root:pw",
        &copy.client_address(),
    ]));
    let mut lock = BackgroundCommand::spawn(nornctl(&endpoints).args([
        "--user=root:pw",
        "lock",
        "job",
        "--ttl=3",
        "--",
        "sleep",
        "60",
    ]));
    // With this server's flags, simple tokens expire two seconds after their last use.
    std::thread::sleep(Duration::from_secs(8));
    assert!(!lock.has_exited());
    run(as_root(&original).args(["put", "k", "2"]), TIMEOUT).ok();
    until("the copy", TIMEOUT, || {
        let copied = run(as_root(&copy).args(["get", "k", "--print-value-only"]), TIMEOUT).ok();
        (copied.trim() == "2").then_some(())
    });
    let held =
        run(as_root(&original).args(["get", "job", "--prefix", "--keys-only"]), TIMEOUT).ok();
    assert!(!held.trim().is_empty());
}

#[test]
fn mirror_copies_more_than_one_request_can_carry() {
    let [original, copy] = [(); 2].map(|()| Server::start());
    let ctl = |server: &Server| nornctl(&[server.client_url()]);

    let value = "v".repeat(100_000);
    for key in 0..20 {
        run(ctl(&original).args(["put", &key.to_string(), &value]), TIMEOUT).ok();
    }

    let mut mirror =
        BackgroundCommand::spawn(ctl(&original).args(["make-mirror", &copy.client_address()]));
    until("the copy", TIMEOUT, || {
        assert!(!mirror.has_exited());

        let keys = run(ctl(&copy).args(["get", "", "--prefix", "--keys-only"]), TIMEOUT).ok();
        (keys.split_whitespace().count() == 20).then_some(())
    });
}

#[test]
fn watch_without_leader_exits_with_reason() {
    let mut cluster = Cluster::start(3);
    let endpoints = [cluster.servers[0].client_url()];
    run(nornctl(&endpoints).args(["put", "k", "1"]), TIMEOUT).ok();
    let mut watch = nornctl(&endpoints);
    let watch = watch.args(["watch", "k", "--rev=1"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut watch = watch.spawn().expect("nornctl");
    // The first event shows that the watch exists.
    let mut first = [0; 4];
    watch.stdout.as_mut().expect("it is piped").read_exact(&mut first).expect("an event");
    cluster.servers[1].kill();
    cluster.servers[2].kill();
    let later = || run(nornctl(&endpoints).args(["watch", "k"]), TIMEOUT);
    for ended in [finish(watch, TIMEOUT, "the watch"), later()] {
        let text = "watch was canceled (etcdserver: no leader)";
        assert!(ended.stderr.contains(text), "{}", ended.stderr);
        assert_eq!(ended.status.code(), Some(5));
    }
}

#[test]
fn keys_and_values_may_be_any_bytes() {
    let server = Server::start();
    let endpoints = [server.client_url()];
    let key = OsStr::from_bytes(b"k\xff");
    let value = OsStr::from_bytes(b"v\xfe");
    run(nornctl(&endpoints).arg("put").arg(key).arg(value), TIMEOUT).ok();
    let shown = run(nornctl(&endpoints).arg("get").arg(key).args(["-w=json"]), TIMEOUT).ok();
    assert!(shown.contains(r#""key":"a/8=""#) && shown.contains(r#""value":"dv4=""#), "{shown}");
    let refused = run(nornctl(&endpoints).args(["user", "delete"]).arg(key), TIMEOUT);
    assert!(
        refused.stderr.contains(r#"argument 1 is not UTF-8 text: "k\xff""#),
        "{}",
        refused.stderr
    );
}

#[test]
fn watch_from_compacted_revision_prints_compact_revision() {
    let server = Server::start();
    let endpoints = [server.client_url()];
    for value in ["1", "2", "3"] {
        run(nornctl(&endpoints).args(["put", "k", value]), TIMEOUT).ok();
    }
    run(nornctl(&endpoints).args(["compact", "4"]), TIMEOUT).ok();
    let watched = run(nornctl(&endpoints).args(["watch", "k", "--rev=1", "-w=json"]), TIMEOUT);
    assert!(watched.stdout.contains(r#""CompactRevision":4"#), "{}", watched.stdout);
}

#[test]
fn interactive_watch_takes_key_from_env() {
    let server = Server::start();
    let endpoints = [server.client_url()];
    run(nornctl(&endpoints).args(["put", "kk", "vv"]), TIMEOUT).ok();
    let mut command = nornctl(&endpoints);
    command.args(["watch", "-i"]).env("ETCDCTL_WATCH_KEY", "kk");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("nornctl");
    let mut typed = child.stdin.take().expect("it is piped");
    std::io::Write::write_all(&mut typed, b"watch --rev 1\n").expect("it reads");
    let mut shown = String::new();
    let output = child.stdout.take().expect("it is piped");
    for line in std::io::BufRead::lines(std::io::BufReader::new(output)).take(3) {
        shown += &line.expect("a line");
    }
    drop(typed);
    assert_eq!(shown, "PUTkkvv");
    assert!(!child.wait().expect("a child").success(), "the end of the input ends it");
}

#[test]
fn oversized_request_reports_size_error() {
    let server = Server::start();
    let long = server.dir().join("long");
    std::fs::write(&long, vec![b'x'; 3_000_000]).expect("a file");
    let input = std::fs::File::open(&long).expect("a file");
    let mut put = nornctl(&[server.client_url()]);
    let put = put.args(["put", "big"]).stdin(input).stdout(Stdio::null()).stderr(Stdio::piped());
    let refused = finish(put.spawn().expect("nornctl"), TIMEOUT, "the put");
    assert!(
        refused.stderr.contains("trying to send message larger than max"),
        "{}",
        refused.stderr
    );
}
