//! A command under `nornctl lock` does not outlive the lock.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{finish, nornctl_path, run};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Leaves an orphan and a child, which ignore SIGTERM. All hold standard output, so its end shows
/// that they are gone.
const JOB: &str = "trap '' TERM; (sleep 100 && echo late &); (sleep 100; echo late) & echo started";

fn nornctl(server: &Server) -> Command {
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_url()));
    command
}

/// Runs [`JOB`] and then `last_step` under a lock, and waits until the job has started.
fn start_job(server: &Server, ttl: &str, last_step: &str) -> Child {
    let mut command = nornctl(server);
    command.args(["lock", "job", "--ttl", ttl, "--", "sh", "-c", &format!("{JOB}; {last_step}")]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    child
}

#[test]
fn command_is_killed_when_the_lock_is_deleted() {
    let server = Server::start();
    let job = start_job(&server, "600", "wait");

    run(nornctl(&server).args(["del", "job/", "--prefix"]), TIMEOUT).ok();

    let output = finish(job, TIMEOUT, "the job");
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""));
    assert!(output.stderr.contains("the command was killed"), "{output:?}");
}

#[test]
fn command_is_killed_when_the_lease_cannot_be_renewed() {
    let server = Server::start();
    let job = start_job(&server, "3", "wait");

    server.signal(Signal::STOP);

    let output = finish(job, TIMEOUT, "the job");
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""));
}

#[test]
fn command_is_killed_with_nornctl() {
    let server = Server::start();
    let mut job = start_job(&server, "600", "wait");

    job.kill().unwrap();

    assert_eq!(finish(job, TIMEOUT, "the job").stdout, "");
}

#[test]
fn steps_of_a_killed_command_end_before_the_lock_is_released() {
    let server = Server::start();

    let output = finish(start_job(&server, "600", "kill -9 $$"), TIMEOUT, "the job");

    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(255), ""));
}

#[test]
fn command_is_killed_while_nornctl_is_stopped() {
    let server = Server::start();
    let mut job = start_job(&server, "3", "wait");

    kill_process(Pid::from_child(&job), Signal::STOP).unwrap();
    let mut line = String::new();
    BufReader::new(job.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("the command was killed"), "{line}");

    kill_process(Pid::from_child(&job), Signal::CONT).unwrap();
    assert_eq!(finish(job, TIMEOUT, "the job").stdout, "");
}

#[test]
fn command_is_killed_with_its_supervisor() {
    let server = Server::start();

    let output = finish(start_job(&server, "600", "kill -9 $PPID; wait"), TIMEOUT, "the job");

    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""));
}

#[test]
fn step_finishes_after_a_signal_has_ended_its_shell() {
    let server = Server::start();
    let job = "(while kill -0 $$ 2>/dev/null; do :; done; echo finished) & kill -TERM $$";

    let output = run(nornctl(&server).args(["lock", "job", "--", "sh", "-c", job]), TIMEOUT);

    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(255), "finished\n"));
}

#[test]
fn command_leaves_the_standard_input_alone() {
    let server = Server::start();
    let nornctl = nornctl_path().display();
    let url = server.client_url();
    let script = format!("echo next | {{ {nornctl} --endpoints={url} lock job wc -- -l; cat; }}");

    assert_eq!(run(Command::new("sh").args(["-c", &script]), TIMEOUT).ok(), "0\nnext\n");
}
