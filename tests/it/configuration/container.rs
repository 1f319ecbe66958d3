//! The entry points of the images, as real processes. `.ci/hosts` runs them in containers, and the
//! unit tests of `nornd` cover their decisions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{Output, nornctl_path, run, server_path};
use norn_tests::{Server, ServerSetup};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The links of the drop-in image to its script.
struct Image {
    dir: TempDir,
}

impl Image {
    fn new() -> Image {
        let dir = tempfile::tempdir().unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/drop-in");
        for name in ["norn-drop-in", "etcd", "run.sh", "healthcheck.sh", "snapshot.sh"] {
            std::os::unix::fs::symlink(&script, dir.path().join(name)).unwrap();
        }

        Image { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn search_path() -> String {
        format!("{}:/usr/bin:/bin", server_path().parent().unwrap().display())
    }

    fn setup(&self, script: &str, variables: &[(&str, &str)]) -> ServerSetup {
        let mut setup = ServerSetup::with_binary(self.path(script));
        setup.variables.push(("PATH".to_owned(), Image::search_path()));

        for (name, value) in variables {
            setup.variables.push(((*name).to_owned(), (*value).to_owned()));
        }
        setup
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new(self.path(script));
        command.env("PATH", Image::search_path());
        command
    }
}

/// Gives the server a directory that has data. The entry point then starts it without searching
/// the mounts of this machine, which it would take for volumes.
fn with_empty_store(setup: ServerSetup) -> Server {
    let mut server = Server::prepare(setup.with_short_timeouts());
    std::fs::create_dir_all(server.data_dir().join("member/snap")).unwrap();

    server.launch();
    server.wait_ready();
    server
}

fn ctl(server: &Server, line: &str) -> Output {
    let mut command = Command::new(nornctl_path());
    run(command.args(["--endpoints", &server.client_url()]).args(line.split(' ')), TIMEOUT)
}

#[test]
fn member_is_found_under_the_name_etcd() {
    let image = Image::new();
    let server = with_empty_store(image.setup("etcd", &[]));
    let process = |file| std::fs::read_to_string(format!("/proc/{}/{file}", server.pid())).unwrap();

    assert_eq!(process("comm"), "etcd\n");
    assert!(process("cmdline").starts_with("etcd\0--"), "{}", process("cmdline"));
}

#[test]
fn other_commands_run_as_in_a_shell() {
    let image = Image::new();
    let entry_point = |words: &[&str]| run(image.command("norn-drop-in").args(words), TIMEOUT);
    let ignored_signals = ["grep", "SigIgn", "/proc/self/status"];

    let direct = run(Command::new("grep").args(&ignored_signals[1..]), TIMEOUT);
    assert_eq!(entry_point(&ignored_signals).ok(), direct.ok());

    assert_eq!(entry_point(&["sh", "-c", "exit 7"]).status.code(), Some(7));
    assert_eq!(entry_point(&["no-such-program"]).status.code(), Some(127));
}

#[test]
fn password_protects_a_member_of_the_default_image() {
    let image = Image::new();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/entrypoint");
    std::os::unix::fs::symlink(script, image.path("norn-container")).unwrap();

    let server = with_empty_store(image.setup("norn-container", &[("ETCD_ROOT_PASSWORD", "a")]));

    assert!(ctl(&server, "get key").stderr.contains("user name is empty"));
    assert_eq!(ctl(&server, "--user root:a put key value").ok(), "OK\n");
}

#[test]
fn password_protects_the_member_and_serves_its_jobs() {
    let image = Image::new();
    let password_file = image.path("password");
    std::fs::write(&password_file, "\u{feff}two words\r\n").unwrap();
    let password = ("ETCD_ROOT_PASSWORD_FILE", password_file.to_str().unwrap());

    let mut server = with_empty_store(image.setup("run.sh", &[password]));
    assert!(ctl(&server, "get key").stderr.contains("user name is empty"));

    let environment = std::fs::read(format!("/proc/{}/environ", server.pid())).unwrap();
    assert!(!String::from_utf8_lossy(&environment).contains("two words"));

    let snapshots = image.path("snapshots");
    std::fs::create_dir(&snapshots).unwrap();
    for old in ["db-2001-01-01_00-00", "db-2002-01-01_00-00"] {
        std::fs::write(snapshots.join(old), "").unwrap();
    }

    let url = server.client_url();
    let job = |script| {
        let mut command = image.command(script);
        command.env(password.0, password.1).env("ETCD_ADVERTISE_CLIENT_URLS", &url);
        run(command.env("ETCD_SNAPSHOTS_DIR", &snapshots), TIMEOUT)
    };
    let list_snapshots = || {
        let entries = std::fs::read_dir(&snapshots).unwrap();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    };

    job("healthcheck.sh").ok();
    job("snapshot.sh").ok();

    let saved = list_snapshots();
    assert_eq!(saved.len(), 2, "{saved:?}");
    assert!(saved[0].ends_with("db-2002-01-01_00-00"), "{saved:?}");
    ctl(&server, &format!("snapshot status {}", saved[1].display())).ok();

    // A job that fails removes nothing.
    server.kill();
    assert!(!job("healthcheck.sh").status.success());
    assert!(job("snapshot.sh").stderr.contains("no endpoint is healthy"));
    assert_eq!(list_snapshots(), saved);
}
