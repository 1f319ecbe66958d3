//! `norn-client` and `nornctl` on links with high latency or low bandwidth.

use std::process::Command;
use std::time::Duration;

use norn_client::{Client, Options};
use norn_faults::relay::{Link, Relay};
use norn_tests::Server;
use norn_tests::command::{nornctl_path, run};

const TIMEOUT: Duration = Duration::from_secs(180);

fn link_with_delay(server: &Server, delay: Duration) -> Relay {
    Relay::start(&server.client_address(), Link { delay, ..Default::default() })
        .expect("a free port")
}

#[tokio::test]
async fn session_survives_a_round_trip_of_nearly_a_third_of_its_ttl() {
    let server = Server::start();
    let ttl = Duration::from_secs(3);
    let link = link_with_delay(&server, ttl * 3 / 20);
    let client = Client::new(link.address()).unwrap();
    client.status().await.unwrap();
    let session = client.session(ttl).await.unwrap();
    assert!(
        tokio::time::timeout(ttl * 3 / 2, session.lost()).await.is_err(),
        "the session is lost"
    );
}

#[tokio::test]
async fn upload_may_outlast_the_keepalive_timeout() {
    let server = Server::start();
    let setup = Link { bytes_per_second: Some(80_000), ..Default::default() };
    let link = Relay::start(&server.client_address(), setup).expect("a free port");
    let options = Options::new(link.address()).keep_alive(TIMEOUT, Duration::from_millis(200));
    options.client().unwrap().put("k", vec![7; 300_000]).await.unwrap();
}

#[test]
fn dial_timeout_does_not_prevent_connecting() {
    let server = Server::start();
    let link = link_with_delay(&server, Duration::from_millis(20));
    for timeout in ["0", "-1s", "1ms"] {
        let mut command = Command::new(nornctl_path());
        command.arg(format!("--endpoints={}", link.address()));
        run(command.arg(format!("--dial-timeout={timeout}")).args(["put", "k", "v"]), TIMEOUT).ok();
    }
}

#[test]
fn several_endpoints_may_take_longer_to_connect_than_the_dial_timeout() {
    let server = Server::start();
    let links = [(); 2].map(|()| link_with_delay(&server, Duration::from_millis(1_100)));
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={},{}", links[0].address(), links[1].address()));
    run(command.args(["--command-timeout=20s", "put", "k", "v"]), TIMEOUT).ok();
}

#[tokio::test]
async fn command_timeout_does_not_limit_locks_and_renewals() {
    let server = Server::start();
    server.client().lease_grant(7, 600).await.unwrap();
    let link = link_with_delay(&server, Duration::from_millis(20));
    for args in [&["lock", "job", "true"][..], &["lease", "keep-alive", "--once", "7"]] {
        let mut command = Command::new(nornctl_path());
        command.args(["--command-timeout=10ms", "--endpoints", &link.address()]);
        run(command.args(args), TIMEOUT).ok();
    }
}
