//! The programs as shells and service managers start them: help, versions, closed pipes,
//! systemd's journal and its readiness socket.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::command::{
    find_tool, nornbackup_path, nornbench_path, nornctl_path, nornutl_path, run, server_path,
};
use norn_tests::poll::{exit_within, until};
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn the_help_names_the_program_and_all_its_commands() {
    let help = run(Command::new(server_path()).arg("--help"), TIMEOUT).ok();
    let usage = help.split("Flags:").next().unwrap();
    for line in
        ["nornd [flags]", "nornd gateway start", "nornd grpc-proxy start", "nornd --version"]
    {
        assert!(usage.contains(line), "{usage}");
    }
    assert!(!usage.contains("  etcd "), "{usage}");
}

#[test]
fn every_program_prints_its_version() {
    let own = env!("CARGO_PKG_VERSION");
    let version = |program, arg| run(Command::new(program).arg(arg), TIMEOUT).ok();
    assert!(version(server_path(), "--version").contains(&format!("Norn {own}")));
    for program in [nornctl_path(), nornutl_path()] {
        let as_etcd = version(program, "version");
        assert_eq!(version(program, "--version"), format!("{as_etcd}Norn version: {own}\n"));
    }
    for (program, name) in [(nornbackup_path(), "nornbackup"), (nornbench_path(), "nornbench")] {
        assert_eq!(version(program, "--version"), format!("{name} version: {own}\n"));
    }
}

#[test]
fn endpoint_version_tells_norn_from_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    let norn = Server::start();
    let mut etcd = Server::start_with(ServerSetup::with_binary(etcd).with_short_timeouts());
    let [norn_url, etcd_url] = [&norn, &etcd].map(Server::client_url);
    let version = |endpoints: &str, flag: &str| {
        let args = ["endpoint", "version", "--endpoints", endpoints, flag];
        run(Command::new(nornctl_path()).args(args), TIMEOUT)
    };
    let build = run(Command::new(server_path()).arg("--version"), TIMEOUT).ok();
    let commit = build.split_once("Norn Commit: ").unwrap().1.trim();
    let norn_line = format!("{norn_url}, Norn, {}, {commit}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(version(&norn_url, "--cluster").ok(), norn_line);

    let both = format!("{etcd_url},{norn_url}");
    let json: serde_json::Value = serde_json::from_str(&version(&both, "-wjson").ok()).unwrap();
    assert_eq!([&json[0]["server"], &json[1]["server"]], ["etcd", "Norn"]);
    assert!(json[0]["version"].as_str().unwrap().starts_with("3.5."), "{json}");

    etcd.kill();
    let partial = version(&both, "-wsimple");
    assert_eq!((partial.status.code(), &partial.stdout), (Some(1), &norn_line));
    assert!(partial.stderr.contains(&etcd_url), "{partial:#?}");
}

#[test]
fn snapshot_commands_of_etcdctl_3_5_run_nornutl() {
    let server = Server::start();
    let run_in_dir = |program, line: &str| {
        let mut command = Command::new(program);
        command.current_dir(server.dir()).env("ETCDCTL_ENDPOINTS", server.client_url());
        run(command.args(line.split(' ')), TIMEOUT)
    };
    let ctl = |line: &str| run_in_dir(nornctl_path(), line);
    let utl = |line: &str| run_in_dir(nornutl_path(), line);
    ctl("put key value").ok();
    ctl("snapshot save a.db").ok();

    assert_eq!(ctl("snapshot status a.db").ok(), utl("snapshot status a.db").ok());
    assert_eq!(
        ctl("--write-out=table --user root:p snapshot -w json status a.db --cacert=none").ok(),
        utl("snapshot status a.db -w json").ok()
    );
    assert_eq!(ctl("snapshot status missing.db").status.code(), Some(1));

    ctl("snapshot restore a.db --data-dir d --mark-compacted --bump-revision 100").ok();
    assert!(utl("snapshot status d").ok().contains(", 102, "));

    assert!(ctl("snapshot restore a.db --dta-dir d").stderr.contains("unknown flag: --dta-dir"));
    assert!(ctl("snapshot").ok().contains("Commands:"));
    assert!(ctl("snapshot s").stderr.contains("snapshot save expects"));
}

#[test]
fn snapshot_commands_of_etcdctl_3_5_fail_without_nornutl() {
    // The link is on the file system of the programs, and in a directory without the others.
    let dir = tempfile::tempdir_in(nornctl_path().parent().unwrap()).unwrap();
    let alone = dir.path().join("nornctl");
    std::fs::hard_link(nornctl_path(), &alone).unwrap();

    let mut command = Command::new(alone);
    let output = run(command.env("PATH", dir.path()).args(["snapshot", "status", "a.db"]), TIMEOUT);
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""));
    assert!(output.stderr.contains("nornutl snapshot status"), "{output:#?}");
}

#[test]
fn closed_stdout_exits_silently_with_141() {
    for (program, args) in [
        (server_path(), &["--help"][..]),
        (server_path(), &["--version"]),
        (nornctl_path(), &["completion", "bash"]),
        (nornctl_path(), &["--help"]),
        (nornutl_path(), &["--help"]),
        (nornbench_path(), &["--help"]),
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(program);
        let mut child = command.args(args).stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
        let status = exit_within(TIMEOUT, &mut child).expect("it ends");
        let mut received = String::new();
        child.stderr.take().unwrap().read_to_string(&mut received).unwrap();
        // A shell reports the same status for a process killed by SIGPIPE.
        assert_eq!((status.code(), received.as_str()), (Some(141), ""), "{command:?}");
    }
}

/// Lines for systemd's journal begin with their priority. Elsewhere, lines are the same as etcd's.
#[test]
fn journal_log_lines_have_priority_prefix() {
    let server = Server::prepare(ServerSetup::single_member());
    let path = server.dir().join("journal");
    for is_journal in [true, false] {
        let file = File::create(&path).unwrap();
        let metadata = file.metadata().unwrap();
        let inode = metadata.ino() + u64::from(!is_journal);
        let mut command = server.command();
        command.env("JOURNAL_STREAM", format!("{}:{inode}", metadata.dev()));
        let mut child = command.stderr(file).spawn().unwrap();
        let log = until("the end of the start", TIMEOUT, || {
            let log = std::fs::read_to_string(&path).unwrap();
            log.contains("ready to serve client requests").then_some(log)
        });
        child.kill().unwrap();
        child.wait().unwrap();
        for line in log.lines() {
            let json = match is_journal {
                true if line.contains("\"level\":\"warn\"") => line.strip_prefix("<4>"),
                true => line.strip_prefix("<6>"),
                false => Some(line),
            };
            assert!(json.is_some_and(|json| json.starts_with("{\"level\":")), "{line}");
        }
        assert!(log.contains("\"level\":\"warn\""), "{log}");
    }
}

#[test]
fn systemd_is_notified_or_failure_is_logged() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let path = server.dir().join("notify");
    let variable = ("NOTIFY_SOCKET".to_owned(), path.display().to_string());
    server.setup.variables.push(variable);
    server.launch();
    let line = server.wait_log("failed to notify systemd for readiness");
    assert!(line.contains("\"level\":\"error\"") && line.contains("No such file"), "{line}");
    server.kill();
    assert!(!server.lines().iter().any(|line| line.contains("successfully notified")));

    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    server.launch();
    server.wait_log("successfully notified init daemon");
    let mut received = [0; 64];
    let length = socket.recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"READY=1");
}
