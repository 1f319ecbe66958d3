//! Go's runtime: which signals end a program, also as the first process of a container.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use norn_tests::forwarder::Forwarder;
use norn_tests::port::Port;
use norn_tests::req::put;
use norn_tests::{Server, http, poll, skip};
use rustix::process::{Pid, Signal, kill_process};

use super::{KilledOnDrop, Programs, TIMEOUT};

const IGNORED: &[Signal] = &[
    Signal::USR1,
    Signal::USR2,
    Signal::PIPE,
    Signal::ALARM,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    #[cfg(target_os = "linux")]
    Signal::POWER,
];

fn kill(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Starts a watch of the history of `k`, and waits for its first event.
fn start_watch(command: &mut Command) -> KilledOnDrop {
    let command = command.args(["watch", "k", "--rev=1"]).stdout(Stdio::piped());
    let mut watch = KilledOnDrop(command.spawn().unwrap());
    let mut line = String::new();
    BufReader::new(watch.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "PUT\n");
    watch
}

#[tokio::test]
async fn unused_signals_end_no_program() {
    for programs in Programs::both() {
        let mut server = Server::start_with(programs.setup());
        server.client().put(put("k", "v")).await.unwrap();
        let mut proxy = Command::new(&programs.server);
        let proxy = Forwarder::start(proxy.args([
            "gateway",
            "start",
            "--endpoints",
            &server.client_address(),
        ]));
        let mut watch = start_watch(&mut programs.ctl(&server));
        for &signal in IGNORED {
            for pid in [server.pid(), proxy.pid(), watch.0.id()] {
                kill(pid, signal);
            }
        }
        assert_eq!(http::get(&proxy.port.address(), "/version").status, 200);
        // The first fatal signal decides the status.
        kill(watch.0.id(), Signal::KILL);
        assert_eq!(watch.0.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert_eq!(server.terminate().signal(), Some(Signal::TERM.as_raw()));
    }
}

/// The command as the first process of a PID namespace.
fn as_init(command: &Command) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--pid", "--fork", "--kill-child"]);

    // A container starts with no ignored signals, but the tests may run under `nohup`.
    unshare.args(["env", "--default-signal"]);
    unshare.arg(command.get_program()).args(command.get_args()).stderr(Stdio::null());
    unshare
}

#[tokio::test]
async fn termination_signals_end_the_first_process_of_a_container() {
    const SIGNALS: &[((&str, Signal), &str)] = &[
        (("member", Signal::HUP), "exit status: 2"),
        (("member", Signal::QUIT), "exit status: 2"),
        (("gateway", Signal::TERM), "exit status: 2"),
        (("grpc-proxy", Signal::TERM), "exit status: 2"),
        (("watch", Signal::INT), "exit status: 2"),
        (("watch", Signal::TERM), "exit status: 2"),
    ];
    if !as_init(&Command::new("true")).status().is_ok_and(|status| status.success()) {
        return skip::skip("this needs unshare, GNU env and the right to create PID namespaces");
    }
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        server.client().put(put("k", "v")).await.unwrap();
        programs.check(SIGNALS, |(program, signal)| {
            let member = Server::prepare(programs.setup());
            let port = Port::reserve().unwrap();
            let start = |command: &Command, address: String| {
                let process = KilledOnDrop(as_init(command).spawn().unwrap());
                norn_tests::server::wait_listening(&address);
                process
            };
            let mut unshare = match *program {
                "member" => start(&member.command(), member.client_address()),
                "watch" => start_watch(&mut as_init(&programs.ctl(&server))),
                proxy => {
                    let mut command = Command::new(&programs.server);
                    command.args([proxy, "start", "--endpoints", &server.client_address()]);
                    start(command.args(["--listen-addr", &port.address()]), port.address())
                }
            };
            kill(only_child(unshare.0.id()), *signal);
            let status = poll::exit_within(TIMEOUT, &mut unshare.0);
            status.map_or_else(|| "still running".to_owned(), |status| status.to_string())
        });
    }
}

fn only_child(parent: u32) -> u32 {
    let mut pgrep = Command::new("pgrep");
    let children = norn_tests::command::run(pgrep.args(["-P", &parent.to_string()]), TIMEOUT);
    children.ok().trim().parse().unwrap()
}
