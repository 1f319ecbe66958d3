//! Connections that migrate to another thread while their calls are in flight.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::command::nornbench_path;
use norn_tests::pb::RangeRequest;
use norn_tests::req::{get, prefix, put, watch_prefix};
use norn_tests::{Server, ServerSetup, poll};
use tonic::Code;

use crate::api::auth::enable_auth;
use crate::assert_refused;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of writes after the connection has moved.
const WRITES: usize = 500;

/// Number of reads of each kind, so that some arrive while the connection is on another thread.
const READS: usize = 200;

/// Name of the threads as Linux shows it: fifteen characters at most.
const THREAD_NAME: &str = "norn-connection";

struct ReadLoad(Child);

impl ReadLoad {
    fn start(server: &Server) -> ReadLoad {
        let mut command = Command::new(nornbench_path());
        command.args(["range", "--endpoints", &server.client_url(), "--duration=60s"]);
        command.args(["--clients=200", "--conns=20"]).stdout(Stdio::null());
        ReadLoad(command.spawn().expect("nornbench runs"))
    }
}

impl Drop for ReadLoad {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Whether a connection thread has been started.
pub(crate) fn has_connection_thread(server: &Server) -> bool {
    let threads =
        std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs");
    threads.flatten().any(|thread| {
        let name = std::fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        name.trim_end() == THREAD_NAME
    })
}

#[tokio::test]
async fn calls_continue_while_connections_migrate() {
    let mut server =
        Server::start_with(ServerSetup::single_member().flag("--connection-threads=3"));
    let client = server.client();
    let mut watch = client.watch(watch_prefix("k")).await;
    let load = ReadLoad::start(&server);
    poll::until_async("a thread for connections", TIMEOUT, async || {
        // This connection is active, so that it moves, too.
        client.range(get("k")).await.expect("a read");
        has_connection_thread(&server).then_some(())
    })
    .await;
    let large = "v".repeat(100_000);
    for number in 0..WRITES {
        let value = if number % 50 == 0 { large.as_str() } else { "v" };
        client.put(put(&format!("k{number:03}"), value)).await.expect("a write");
        let read = client.range(get(&format!("k{number:03}"))).await.expect("a read");
        assert_eq!(read.kvs[0].value, value.as_bytes(), "after write {number}");
    }
    let events = watch.events(WRITES).await;
    assert!(
        events
            .iter()
            .zip(0..)
            .all(|(event, number)| event.starts_with(&format!("PUT k{number:03}=")))
    );
    drop(load);
    let all = client.range(prefix("k")).await.expect("a list");
    assert_eq!(all.count as usize, WRITES);
    assert_eq!(norn_tests::server::terminating_signal(server.terminate()), Some(15));
}

/// A thread that serves reads by itself must reject what the node rejects.
#[tokio::test]
async fn reads_on_other_threads_follow_the_same_rules() {
    let setup = ServerSetup::single_member().flag("--connection-threads=3").flag("--bcrypt-cost=4");
    let server = Server::start_with(setup);
    let client = server.client();
    let load = ReadLoad::start(&server);
    for _ in 0..3 {
        client.put(put("a", "v")).await.expect("a write");
    }
    let now = client.compact(3).await.expect("a compaction").header.expect("a header").revision;
    poll::until_async("a thread for connections", TIMEOUT, async || {
        client.range(get("a")).await.expect("a read");
        has_connection_thread(&server).then_some(())
    })
    .await;
    for _ in 0..READS {
        let at = |revision| RangeRequest { revision, ..get("a") };
        let past = client.range(at(2)).await;
        assert_refused(
            past,
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        );
        let future = client.range(at(now + 1)).await;
        assert_refused(
            future,
            Code::OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        );
        let empty = client.range(get("")).await;
        assert_refused(empty, Code::InvalidArgument, "etcdserver: key is not provided");
        assert_eq!(client.range(at(now)).await.expect("a read").kvs[0].version, 3);
    }
    enable_auth(&client).await;
    for _ in 0..READS {
        let anonymous = client.range(get("a")).await;
        assert_refused(anonymous, Code::InvalidArgument, "etcdserver: user name is empty");
    }
    drop(load);
}

#[test]
fn single_connection_thread_spawns_no_others() {
    let server = Server::start_with(ServerSetup::single_member().flag("--connection-threads=1"));
    let _load = ReadLoad::start(&server);
    poll::until("some load", TIMEOUT, || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.pid())).ok()?;
        // CPU time of the process, in hundredths of a second.
        let time: u64 = stat.rsplit_once(')')?.1.split(' ').nth(12)?.parse().ok()?;
        (time > 100).then_some(())
    });
    assert!(!has_connection_thread(&server));
}

#[test]
fn slow_reads_on_other_threads_are_logged_with_their_client() {
    let setup = ServerSetup::single_member().flag("--connection-threads=2");
    let server = Server::start_with(setup.flag("--warning-unary-request-duration=1ns"));
    let _load = ReadLoad::start(&server);
    poll::until("a thread for connections", TIMEOUT, || {
        has_connection_thread(&server).then_some(())
    });
    let before = server.lines().len();
    let lines = poll::until("more reads", TIMEOUT, || {
        Some(server.lines()).filter(|lines| lines.len() > before + 300)
    });
    let reads: Vec<_> = lines[before..].iter().filter(|line| line.contains("KV/Range")).collect();
    assert!(!reads.is_empty() && reads.iter().all(|line| line.contains("\"remote\":\"127.0.0.1:")));
}
