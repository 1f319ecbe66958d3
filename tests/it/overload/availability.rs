//! A member keeps serving beside a blocked log, a flood of log lines, and idle monitors.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use norn_tests::port::Port;
use norn_tests::req::put;
use norn_tests::{Server, ServerSetup, http, poll};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_secs(30);

fn dropped_lines(server: &Server, reason: &str) -> f64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    let name = format!("norn_log_lines_dropped_total{{reason=\"{reason}\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect("the metric")
}

struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test]
async fn blocked_log_stalls_neither_requests_nor_the_exit() {
    let server = Server::prepare(ServerSetup::single_member().flag("--log-level=debug"));
    let mut process = KillOnDrop(server.command().stderr(Stdio::piped()).spawn().unwrap());
    let mut log = BufReader::new(process.0.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("ready to serve client requests")));
    // Each put logs a kilobyte, and the pipe holds 64.
    let client = server.client();
    for _ in 0..300 {
        client.put(put(&"k".repeat(1_000), "v")).await.unwrap();
    }
    assert_eq!(dropped_lines(&server, "blocked"), 0.0);
    kill_process(Pid::from_child(&process.0), Signal::TERM).unwrap();
    assert!(poll::exit_within(TIMEOUT, &mut process.0).is_some());
}

#[tokio::test]
async fn repeated_log_lines_are_sampled_and_counted() {
    const PUTS: usize = 3_000;
    let server = Server::start_with(
        ServerSetup::single_member().flag("--warning-unary-request-duration=1ns"),
    );
    let client = server.client();
    let puts = (0..PUTS).map(|_| client.put(put("k", "v")));
    futures_util::future::try_join_all(puts).await.unwrap();
    let dropped = dropped_lines(&server, "sampled") as usize;
    assert!(dropped > 0);
    poll::until("all other lines", TIMEOUT, || {
        let written = server.lines().iter().filter(|line| line.contains("request stats")).count();
        (written + dropped == PUTS).then_some(())
    });
}

#[test]
fn idle_monitors_do_not_lock_out_a_probe() {
    let port = Port::reserve().unwrap();
    let _server = Server::start_with(
        ServerSetup::single_member().flag(format!("--listen-metrics-urls={}", port.url())),
    );
    let monitor = || {
        let mut stream = TcpStream::connect(port.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        stream.read_exact(&mut [0; 12]).unwrap();
        stream
    };
    // More than the limit of 102.
    let _idle: Vec<TcpStream> = (0..110).map(|_| monitor()).collect();
    assert_eq!(http::get(&port.address(), "/livez").text(), "ok\n");
}
