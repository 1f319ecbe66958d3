//! Input that must not panic, and the exit of `nornd` after a panic. Panics in tasks and threads
//! are injected by unit tests of `norn-server`, so that the program needs no trigger.

use std::fs::File;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use norn_client::method::Idempotency;
use norn_client::{Code, RelayedCall};
use norn_tests::command::{finish, server_is_etcd, server_path};
use norn_tests::{Cluster, Server, ServerSetup};

use crate::connections::keepalive::RawH2Connection;
use crate::proxies::forwarding::Forwarder;

const TIMEOUT: Duration = Duration::from_secs(30);
/// More than the 24,576 names that fit into a `HeaderMap`.
const TOO_MANY_NAMES: usize = 25_000;

#[test]
fn too_many_header_names_reset_only_that_stream() {
    if server_is_etcd() {
        return; // Go's maps have no such limit.
    }
    let mut cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    for address in [cluster.servers[0].client_address(), proxy.port.address()] {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut wire = RawH2Connection::handshake(stream);
        wire.get_with_header_names(1, TOO_MANY_NAMES);
        assert!(!wire.gets_response(1), "the stream is reset");
        wire.get_with_header_names(3, 1_000);
        assert!(wire.gets_response(3), "the connection still works");
    }
    cluster.servers[0].assert_alive();
}

#[tokio::test]
async fn client_handles_extreme_headers_and_timeouts() {
    let server = Server::start();
    let client = norn_client::Client::new(server.client_url().as_str()).unwrap();
    client.with_timeout(Duration::MAX).put("a", "1").await.unwrap();

    let mut headers = HeaderMap::new();
    for number in 0..TOO_MANY_NAMES {
        let name = HeaderName::try_from(format!("x{number}")).unwrap();
        if headers.try_append(name, HeaderValue::from_static("")).is_err() {
            break;
        }
    }
    let path = "/etcdserverpb.Maintenance/Status".parse().unwrap();
    let error =
        client.relay(&RelayedCall { path, headers, idempotency: Idempotency::ReadOnly }, &[]).await;
    assert_eq!(error.unwrap_err().status().unwrap().code, Code::ResourceExhausted);
}

/// `print!` panics if stdout is full, which shows that the hook is installed in every mode.
#[test]
fn every_mode_logs_a_panic_and_exits() {
    if server_is_etcd() {
        return; // Go ignores the error.
    }
    for args in [&["--help"][..], &["gateway", "--help"], &["grpc-proxy", "--help"]] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let mut command = Command::new(server_path());
        let child = command.args(args).stdout(full).stderr(Stdio::piped()).spawn().unwrap();
        let output = finish(child, TIMEOUT, "nornd");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(output.stderr.contains("\"msg\":\"exiting after a panic\""), "{output:?}");
    }
}
