//! Two servers with the same data directory: one serves, and the other waits until it can take
//! over, or gives up.

use std::path::PathBuf;
use std::time::Duration;

use norn_tests::command::{server_path, tool};
use norn_tests::http;
use norn_tests::req::*;
use norn_tests::{Server, Setup};

const LIMIT: Duration = Duration::from_secs(30);
const WAITS: &str = "waiting until it has ended";

/// A server that shares another one's data directory, but has its own ports.
fn second(first: &Server, program: PathBuf) -> Server {
    let mut second = Server::prepare(Setup::of(program).quickly());
    let data = format!("--data-dir={}", first.data_dir().display());
    second.setup = second.setup.clone().flag(data);
    second
}

/// Checks that the second server has all acknowledged writes of the first, and that they never both
/// serve.
async fn takes_over(mut first: Server, mut second: Server) {
    second.launch();
    second.wait_log(WAITS);
    first.client().put(put("last", "word")).await.unwrap();
    assert!(
        !second.lines().iter().any(|line| line.contains("ready to serve")),
        "{}",
        second.tail()
    );
    first.terminate();
    second.wait_ready();
    let kvs = second.client().range(get("last")).await.unwrap().kvs;
    assert_eq!(kvs[0].value, b"word"[..]);
}

#[tokio::test]
async fn a_successor_waits_until_its_predecessor_has_ended() {
    let first = Server::start();
    let second = second(&first, server_path().to_owned());
    takes_over(first, second).await;
}

#[tokio::test]
async fn a_server_waits_for_an_etcd_that_still_runs() {
    let Some(etcd) = tool("NORN_TEST_ETCD", "etcd") else { return };
    let first = Server::start_with(Setup::of(etcd).quickly());
    let second = second(&first, server_path().to_owned());
    takes_over(first, second).await;
}

/// etcd must not start on Norn's data directory, whether or not Norn is running, because it would
/// start without the data.
#[tokio::test]
async fn an_etcd_does_not_start_on_data_of_norn() {
    let Some(etcd) = tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut first = Server::start();
    first.client().put(put("k", "v")).await.unwrap();
    let mut second = second(&first, etcd);
    for is_running in [true, false] {
        if !is_running {
            first.terminate();
        }
        second.launch();
        second.wait_log("failed to open database");
        assert!(!second.wait_exit(LIMIT).success());
    }
    first.launch();
    first.wait_ready();
    assert_eq!(first.client().range(get("k")).await.unwrap().kvs[0].value, b"v"[..]);
    assert_eq!(http::get(&first.client_address(), "/health").status, 200);
}
