//! Two servers with the same data directory: one serves, and the other waits until it can take
//! over, or gives up.

use std::path::PathBuf;
use std::time::Duration;

use norn_tests::command::{find_tool, server_path};
use norn_tests::http;
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);
const WAITING_LOG_LINE: &str = "waiting until it has ended";

/// A server that shares another one's data directory, but has its own ports.
fn server_sharing_data_dir(first: &Server, program: PathBuf) -> Server {
    let mut second = Server::prepare(ServerSetup::with_binary(program).with_short_timeouts());
    let data = format!("--data-dir={}", first.data_dir().display());
    second.setup = second.setup.clone().flag(data);
    second
}

/// Checks that the second server has all acknowledged writes of the first, and that they never both
/// serve.
async fn assert_takes_over(mut first: Server, mut second: Server) {
    second.launch();
    second.wait_log(WAITING_LOG_LINE);
    first.client().put(put("last", "word")).await.unwrap();
    assert!(
        !second.lines().iter().any(|line| line.contains("ready to serve")),
        "{}",
        second.log_tail()
    );
    first.terminate();
    second.wait_ready();
    let kvs = second.client().range(get("last")).await.unwrap().kvs;
    assert_eq!(kvs[0].value, b"word"[..]);
}

#[tokio::test]
async fn second_server_waits_for_data_dir_lock() {
    let first = Server::start();
    let second = server_sharing_data_dir(&first, server_path().to_owned());
    assert_takes_over(first, second).await;
}

#[tokio::test]
async fn server_waits_for_data_dir_lock_of_running_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let first = Server::start_with(ServerSetup::with_binary(etcd).with_short_timeouts());
    let second = server_sharing_data_dir(&first, server_path().to_owned());
    assert_takes_over(first, second).await;
}

/// etcd must not start on Norn's data directory, whether or not Norn is running, because it would
/// start without the data.
#[tokio::test]
async fn etcd_refuses_norn_data_dir() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut first = Server::start();
    first.client().put(put("k", "v")).await.unwrap();
    let mut second = server_sharing_data_dir(&first, etcd);
    for is_running in [true, false] {
        if !is_running {
            first.terminate();
        }
        second.launch();
        second.wait_log("member and proxy directories exist");
        assert!(!second.wait_exit(TIMEOUT).success());
        assert!(!first.data_dir().join("member/snap/db").exists());
    }
    first.launch();
    first.wait_ready();
    assert_eq!(first.client().range(get("k")).await.unwrap().kvs[0].value, b"v"[..]);
    assert_eq!(http::get(&first.client_address(), "/health").status, 200);
}
