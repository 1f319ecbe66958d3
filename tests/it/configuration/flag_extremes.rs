//! Every numeric and duration flag of every program behaves like etcd's at zero, negative and very
//! large values. The cases are generated from the flag tables.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use norn_command::flags::{CliSpec, CommandSpec, FlagKind};
use norn_server::config::flags as server_flags;
use norn_tests::command::{
    etcdctl, etcdutl, find_tool, nornctl_path, nornutl_path, run, server_path,
};
use norn_tests::port::Port;
use norn_tests::{Server, ServerSetup, poll};
use tempfile::TempDir;

const INTEGERS: &[&str] = &["0", "-1", "9223372036854775807", "18446744073709551615"];
/// The last one is about the longest that Go can represent.
const DURATIONS: &[&str] = &["0", "-1s", "2562047h"];

/// If both programs are undecided after this time, they agree.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a program may stay undecided when the other has a result.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of cases that run concurrently. They mostly wait.
const JOBS: usize = 6;

/// Differences by design: the end of a case's name, and the reason.
const KNOWN_DIFFERENCES: &[(&str, &str)] = &[
    ("make-mirror --max-txn-ops=18446744073709551615", SIGNED),
    ("--initial-memory-map-size=18446744073709551615", SIGNED),
    ("restore --bump-revision=18446744073709551615", SIGNED),
    ("restore --bump-revision=9223372036854775807", "etcdutl lets the revision overflow"),
    ("--bcrypt-cost=9223372036854775807", WEAKER_HASH),
    ("--bcrypt-cost=18446744073709551615", WEAKER_HASH),
    ("-rev=-1", IGNORED),
    ("lock --ttl=-1", IGNORED),
    ("--max-learners=-1", "Norn reads it as 0, and etcd refuses to start"),
    ("--max-concurrent-streams=9223372036854775807", NO_LIMIT),
    ("--max-concurrent-streams=18446744073709551615", NO_LIMIT),
    ("grpc-proxy --max-send-bytes=9223372036854775807", NO_LIMIT),
    ("grpc-proxy --max-send-bytes=18446744073709551615", NO_LIMIT),
    ("grpc-proxy --max-recv-bytes=18446744073709551615", NO_LIMIT),
    ("nornd --max-request-bytes=9223372036854775807", NO_LIMIT),
    ("nornd --max-request-bytes=18446744073709551615", NO_LIMIT),
    ("nornd --max-request-bytes=0", "Norn rejects all writes, and etcd never becomes ready"),
];
const SIGNED: &str = "the integer flags of Norn's tools are signed";
const IGNORED: &str = "Norn's tools refuse a value that etcd's ignore";
const WEAKER_HASH: &str = "Norn refuses to start, and etcd uses a lower cost";
const NO_LIMIT: &str = "Norn reads it as no limit, and etcd refuses it or stops working";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// The exit code, and the output if it is deterministic.
    Exited(i32, String),
    /// A server has processed a write.
    Serves,
    /// A server has rejected a write.
    RejectsWrites,
    Crashed,
    /// The program has no such flag or command.
    Unknown,
    /// The program is running, and has no result.
    Undecided,
}

/// A command with one flag at an extreme value.
struct Case {
    /// The subcommand, or else the program.
    command: String,
    flag: String,
    value: &'static str,
}

impl Case {
    fn argument(&self) -> String {
        format!("--{}={}", self.flag, self.value)
    }
}

fn cases_of(command: &str, flag: &str, values: &[&'static str]) -> Vec<Case> {
    values.iter().map(|value| Case { command: command.into(), flag: flag.into(), value }).collect()
}

/// One program that runs a case. It is killed when dropped.
struct Process {
    child: Child,
    dir: TempDir,
    /// The ports of a server. The first is for clients.
    ports: Vec<Port>,
    compares_output: bool,
}

impl Process {
    /// Runs the command in a new directory.
    fn spawn(command: &mut Command, ports: Vec<Port>) -> Process {
        let dir = tempfile::tempdir().unwrap();
        let file = |name| File::create(dir.path().join(name)).unwrap();
        command
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(file("stdout"))
            .stderr(file("stderr"));
        Process { child: command.spawn().unwrap(), dir, ports, compares_output: false }
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.path().join(name)).unwrap()).into_owned()
    }

    fn outcome(&mut self) -> Outcome {
        let status = self.child.try_wait().unwrap();
        let stderr = self.read("stderr");
        let has = |texts: &[&str]| texts.iter().any(|text| stderr.contains(text));
        match (status, self.ports.first()) {
            _ if has(&["panicked at", "panic: ", "fatal error: "]) => Outcome::Crashed,
            (Some(_), _)
                if has(&["unknown flag", "unknown command", "provided but not defined"]) =>
            {
                Outcome::Unknown
            }
            (Some(status), _) => status.code().map_or(Outcome::Crashed, |code| {
                let output = self.compares_output.then(|| self.read("stdout"));
                Outcome::Exited(code, output.unwrap_or_default())
            }),
            (None, Some(port))
                if has(&["ready to serve", "ready to proxy", "started gRPC proxy"]) =>
            {
                write_to(port)
            }
            (None, _) => Outcome::Undecided,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn write_to(port: &Port) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = norn_client::Client::new(port.url()).unwrap().with_timeout(SETTLE_TIME);
        match client.put("k", "v").await {
            Ok(_) => Outcome::Serves,
            Err(error) if error.status().is_some_and(is_rejection) => Outcome::RejectsWrites,
            Err(_) => Outcome::Undecided,
        }
    })
}

fn is_rejection(status: &norn_client::Status) -> bool {
    use norn_client::Code::{DeadlineExceeded, Unavailable};
    !matches!(status.code, DeadlineExceeded | Unavailable)
}

/// Runs a case with both programs. Returns a description of the difference, if there is one.
fn compare(mut norn: Process, mut etcd: Process) -> Option<String> {
    let began = Instant::now();
    let mut outcomes = [Outcome::Undecided, Outcome::Undecided];
    poll::within(TIMEOUT, || {
        for (outcome, process) in outcomes.iter_mut().zip([&mut norn, &mut etcd]) {
            if *outcome == Outcome::Undecided {
                *outcome = process.outcome();
            }
        }
        let is_settled = began.elapsed() >= SETTLE_TIME;
        match &outcomes {
            [Outcome::Undecided, Outcome::Undecided | Outcome::Crashed | Outcome::Unknown] => {
                is_settled
            }
            outcomes => !outcomes.contains(&Outcome::Undecided),
        }
        .then_some(())
    });
    let agrees = match &outcomes {
        [Outcome::Crashed | Outcome::Unknown, _] => false,
        // There is nothing to be compatible with.
        [_, Outcome::Crashed | Outcome::Unknown] => true,
        [norn, etcd] => norn == etcd,
    };
    let last_line = |process: &Process| {
        let stderr = process.read("stderr");
        let error =
            stderr.lines().find(|line| line.starts_with("Error") || line.starts_with("invalid"));
        format!("{:.300}", error.or(stderr.lines().last()).unwrap_or_default())
    };
    let [ours, theirs] = &outcomes;
    (!agrees).then(|| {
        format!("\n  Norn: {ours:?} {}\n  etcd: {theirs:?} {}", last_line(&norn), last_line(&etcd))
    })
}

/// Compares all cases. `start` runs one with the given program.
fn check(
    cases: Vec<Case>,
    [norn, etcd]: [&Path; 2],
    start: impl Fn(&Path, &Case) -> Process + Sync,
) {
    assert!(!cases.is_empty(), "the flag table has no numeric flags");
    let cases = Mutex::new(cases);
    let differences = Mutex::new(Vec::new());
    let next = || cases.lock().unwrap().pop();
    std::thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let name = format!("{} {}", case.command, case.argument());
                    if KNOWN_DIFFERENCES.iter().any(|(end, _)| name.ends_with(end)) {
                        let mut process = start(norn, &case);
                        let decided = || {
                            Some(process.outcome()).filter(|outcome| *outcome != Outcome::Undecided)
                        };
                        assert_ne!(
                            poll::within(SETTLE_TIME, decided),
                            Some(Outcome::Crashed),
                            "{name}"
                        );
                    } else if let Some(difference) = compare(start(norn, &case), start(etcd, &case))
                    {
                        differences.lock().unwrap().push(name + &difference);
                    }
                }
            });
        }
    });
    let differences = differences.into_inner().unwrap();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The cases of a tool. Its global flags are tried with each of `global_commands`.
fn tool_cases(spec: &CliSpec, global_commands: &[&str]) -> Vec<Case> {
    let mut tables: Vec<_> =
        global_commands.iter().map(|command| ((*command).to_owned(), spec.globals)).collect();
    let mut commands: Vec<(String, &CommandSpec)> =
        spec.commands.iter().map(|command| (command.name.to_owned(), command)).collect();
    while let Some((path, command)) = commands.pop() {
        commands.extend(command.subs.iter().map(|sub| (format!("{path} {}", sub.name), sub)));
        tables.push((path, command.flags));
    }
    let flags = tables.iter().flat_map(|(path, flags)| flags.iter().map(move |flag| (path, flag)));
    flags
        .flat_map(|(path, flag)| match flag.kind {
            FlagKind::Int => cases_of(path, flag.name, INTEGERS),
            FlagKind::Time => cases_of(path, flag.name, DURATIONS),
            _ => Vec::new(),
        })
        .collect()
}

fn nornctl(server: &Server, args: &[&str]) {
    let endpoint = format!("--endpoints={}", server.client_address());
    run(Command::new(nornctl_path()).arg(endpoint).args(args), TIMEOUT).ok();
}

#[test]
fn nornctl_flags_match_etcdctl() {
    let Some(etcdctl) = etcdctl() else { return };
    let server = Server::start_with(ServerSetup::single_member().flag("--unsafe-no-fsync"));
    for key in ["k1", "k2"] {
        nornctl(&server, &["put", key, "v"]);
    }
    let global_commands = ["get", "lock", "watch", "endpoint health", "snapshot save", "defrag"];
    let cases = tool_cases(&norn_ctl::flag_defaults::grammar("nornctl"), &global_commands);
    check(cases, [nornctl_path(), &etcdctl], |program, case| {
        let address = server.client_address();
        // A process that is killed keeps its lock until its lease expires, so none shares one.
        let lock = format!("{} {}", program.display(), case.argument());
        let args: &[&str] = match case.command.as_str() {
            "get" => &["k", "--prefix"],
            "lock" => &[&lock, "true"],
            "watch" if case.flag == "rev" => &["k1", "--", "false"],
            "watch" => &["k1", "--rev=1", "--", "false"],
            "snapshot save" => &["snapshot.db"],
            "endpoint hashkv" | "endpoint health" | "defrag" | "du" | "ls" => &[],
            "top" if case.flag == "count" => &["--interval=1ms", "unexpected"],
            "top" if case.flag == "interval" => &["--count=1"],
            "top" => &["--count=1", "--interval=1ms"],
            "make-mirror" => &["--prefix=k", "--dest-prefix=copy/", &address],
            "member replace" => &["nobody"],
            "migrate" => &["nobody", "new"],
            other => panic!("this test needs arguments for `{other}`"),
        };
        let mut command = Command::new(program);
        command.arg(format!("--endpoints={address}")).args(case.command.split(' '));
        let mut process = Process::spawn(command.arg(case.argument()).args(args), Vec::new());
        process.compares_output = case.command == "get";
        process
    });
}

#[test]
fn nornutl_flags_match_etcdutl() {
    let Some(etcdutl) = etcdutl() else { return };
    let server = Server::start();
    let snapshot = server.dir().join("snapshot.db");
    nornctl(&server, &["put", "k", "v"]);
    nornctl(&server, &["snapshot", "save", snapshot.to_str().unwrap()]);
    let cases =
        tool_cases(&norn_utl::cli::flag_defaults::cli_spec("nornutl"), &["snapshot status"]);
    check(cases, [nornutl_path(), &etcdutl], |program, case| {
        // etcdutl locks the file, and may write to it.
        let copy = tempfile::NamedTempFile::new_in(server.dir()).unwrap().keep().unwrap().1;
        std::fs::copy(&snapshot, &copy).unwrap();
        let args: &[&str] = match (case.command.as_str(), case.flag.as_str()) {
            ("snapshot restore", "bump-revision") => &["--data-dir=new", "--mark-compacted"],
            ("snapshot restore", _) => &["--data-dir=new"],
            ("recover", _) => &["--data-dir=new", "--yes"],
            ("snapshot status" | "hashkv", _) => &[],
            (other, _) => panic!("this test needs arguments for `{other}`"),
        };
        let mut command = Command::new(program);
        command.args(case.command.split(' ')).arg(copy).args(args).arg(case.argument());
        Process::spawn(&mut command, Vec::new())
    });
}

#[test]
fn nornd_flags_match_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let cases = server_flags::FLAGS.iter().flat_map(|flag| match flag.kind {
        server_flags::FlagKind::Int | server_flags::FlagKind::Uint => {
            cases_of("nornd", flag.name, INTEGERS)
        }
        server_flags::FlagKind::Duration => cases_of("nornd", flag.name, DURATIONS),
        _ => Vec::new(),
    });
    check(cases.collect(), [server_path(), &etcd], |program, case| {
        let ports = vec![Port::reserve().unwrap(), Port::reserve().unwrap()];
        let client = ports[0].url();
        let peer = ports[1].url();
        let mut command = Command::new(program);
        command
            .args(["--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=50"])
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(format!("--initial-cluster=default={peer}"));
        if case.flag == "self-signed-cert-validity" {
            command.args(["--auto-tls", "--listen-metrics-urls=https://127.0.0.1:0"]);
        }
        Process::spawn(command.arg(case.argument()), ports)
    });
}

/// The cases of `nornd COMMAND start`. Its flag table is private, but its help lists each default.
fn proxy_cases(command: &str) -> Vec<Case> {
    let help = run(Command::new(server_path()).args([command, "start", "--help"]), TIMEOUT).ok();
    let row = regex::Regex::new(r#"(?m)^ +--(\S+) .*\(default "(.*)"\)$"#).unwrap();
    row.captures_iter(&help)
        .flat_map(|row| match &row[2] {
            default if norn_go::parse_int(default).is_some() => {
                cases_of(command, &row[1], INTEGERS)
            }
            default if norn_go::parse_unsigned_duration(default).is_ok() => {
                cases_of(command, &row[1], DURATIONS)
            }
            _ => Vec::new(),
        })
        .collect()
}

#[test]
fn gateway_and_proxy_flags_match_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let server = Server::start_with(ServerSetup::single_member().flag("--unsafe-no-fsync"));
    let cases = ["gateway", "grpc-proxy"].into_iter().flat_map(proxy_cases).collect();
    check(cases, [server_path(), &etcd], |program, case| {
        let port = Port::reserve().unwrap();
        let mut command = Command::new(program);
        command
            .args([&case.command, "start"])
            .arg(format!("--endpoints={}", server.client_address()))
            .arg(format!("--listen-addr={}", port.address()));
        if case.command == "grpc-proxy" {
            command.arg(format!("--advertise-client-url={}", port.address()));
        }
        Process::spawn(command.arg(case.argument()), vec![port])
    });
}
