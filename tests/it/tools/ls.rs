//! `nornctl ls`, against Norn and etcd.

use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::command::{Output, find_tool, finish, nornctl_path, run, server_path};
use norn_tests::req::{op_put, put, txn};
use norn_tests::{Server, ServerSetup, http, pb};

const TIMEOUT: Duration = Duration::from_secs(30);

fn servers() -> impl Iterator<Item = Server> {
    let programs = [Some(server_path().to_owned()), find_tool("NORN_TEST_ETCD", "etcd")];
    let start =
        |program| Server::start_with(ServerSetup::with_binary(program).with_short_timeouts());
    programs.into_iter().flatten().map(start)
}

fn command(server: &Server, args: &str) -> Command {
    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &server.client_url()]).args(args.split(' '));
    command
}

fn nornctl(server: &Server, args: &str) -> Output {
    run(&mut command(server, args), TIMEOUT)
}

async fn put_all(server: &Server, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) {
    let op = |key: Vec<u8>| op_put(pb::PutRequest { key: key.into(), ..put("", "v") });
    let puts: Vec<_> = keys.into_iter().map(|key| op(key.into())).collect();
    for chunk in puts.chunks(100) {
        server.client().txn(txn(vec![], chunk.to_vec(), vec![])).await.unwrap();
    }
}

fn range_calls(server: &Server) -> u64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    let mut started = page.lines().filter(|line| line.starts_with("grpc_server_started_total{"));
    let line = started.find(|line| line.contains("grpc_method=\"Range\""));
    line.map_or(0, |line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

#[tokio::test]
async fn one_level_is_listed() {
    for server in servers() {
        assert_eq!(nornctl(&server, "ls").ok(), "");
        let keys: [&[u8]; 7] =
            [b"/a", b"/a/", b"/a/b/c", b"/a0", b"\x1b[2J", b"\xff\xff", b"\xff\xff/\xff"];
        put_all(&server, keys).await;
        put_all(&server, ["/later"]).await;
        let binary = "\"\\xff\\xff\"\n\"\\xff\\xff/\"\n";
        assert_eq!(
            nornctl(&server, "ls").ok(),
            format!("\"\\x1b[2J\"\n/a\n/a/\n/a0\n/later\n{binary}")
        );
        assert_eq!(nornctl(&server, "ls / --rev=2").ok(), "/a\n/a/\n/a0\n");
        assert_eq!(
            nornctl(&server, "ls /a/ -w json").ok(),
            "{\"key\":\"L2Ev\"}\n{\"prefix\":\"L2EvYi8=\"}\n"
        );
        nornctl(&server, "compaction 3").ok();
        assert!(nornctl(&server, "ls --rev=2").stderr.contains("has been compacted"));
    }
}

#[tokio::test]
async fn requests_are_in_proportion_to_the_output() {
    for server in servers() {
        put_all(&server, (0..3_000).map(|at| format!("/{}/{at}", at % 3))).await;
        for (args, lines, calls) in [("ls /", 3, 4), ("ls /0/", 1_000, 3)] {
            let before = range_calls(&server);
            assert_eq!(nornctl(&server, args).ok().lines().count(), lines);
            assert_eq!(range_calls(&server) - before, calls, "{args}");
        }
    }
}

#[tokio::test]
async fn user_needs_only_the_prefix() {
    for server in servers() {
        put_all(&server, (0..100).map(|at| format!("/app/{}/{at}", at % 2))).await;
        for args in [
            "user add root:secret",
            "user add app:secret",
            "role add app",
            "role grant-permission app read /app/ --prefix",
            "user grant-role app app",
            "auth enable",
        ] {
            nornctl(&server, args).ok();
        }
        assert_eq!(nornctl(&server, "ls /app/ --user=app:secret").ok(), "/app/0/\n/app/1/\n");
        let denied = nornctl(&server, "ls / --user=app:secret");
        assert!(denied.stderr.contains("ls needs read permission"), "{denied:?}");
    }
}

/// Starts a listing whose second page is larger than a pipe's buffer, and reads the first page and
/// a line of the second. So the third is not requested before more is read.
async fn blocked_listing(server: &Server) -> Child {
    const LINE_BYTES: usize = 8_000;
    put_all(server, (0..300).map(|at| format!("{at:03}{}", "k".repeat(LINE_BYTES - 4)))).await;
    let mut command = command(server, "ls");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut vec![0; 17 * LINE_BYTES]).unwrap();
    child
}

#[tokio::test]
async fn listing_keeps_its_revision_until_that_is_compacted() {
    for compacts in [false, true] {
        let server = Server::start();
        let child = blocked_listing(&server).await;
        let written = server.client().put(put("new", "v")).await.unwrap();
        if compacts {
            server.client().compact(written.header.unwrap().revision).await.unwrap();
        }
        let output = finish(child, TIMEOUT, "ls");
        assert_eq!(output.stderr.contains("has been compacted"), compacts);
        assert_eq!(output.ok().lines().count(), 300 - 17 + usize::from(compacts));
    }
}

#[tokio::test]
async fn closed_pipe_ends_the_listing_quietly() {
    let server = Server::start();
    let mut child = blocked_listing(&server).await;
    let before = range_calls(&server);
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_eq!(range_calls(&server), before);
}
