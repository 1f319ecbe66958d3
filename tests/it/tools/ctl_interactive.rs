//! `nornctl watch -i`: which mistakes end it, and which do not.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{Output, finish, nornctl_path};
use norn_tests::req::put;

/// Runs `watch -i` until it exits. Its input stays open.
fn watch_interactively(server: &Server, input: &str) -> Output {
    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &server.client_url(), "watch", "-i"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    writeln!(stdin, "{input}").unwrap();
    finish(child, Duration::from_secs(30), input)
}

#[test]
fn invalid_flags_end_an_interactive_watch() {
    let server = Server::start();
    for (line, message) in [
        ("watch k --nonsense", "unknown flag: --nonsense"),
        ("watch k --rev x", r#"invalid argument "x" for "--rev" flag"#),
        ("watch k -w json", "unknown flag: -w"),
        ("watch k --help", "pflag: help requested"),
        ("watch --prefix", "bad number of arguments\n"),
        ("watch k --", "bad number of arguments (found separator --, but no commands)"),
    ] {
        let output = watch_interactively(&server, line);
        assert_eq!(output.status.code(), Some(128), "{output:?}");
        assert!(output.stderr.starts_with(&format!("Error: {message}")), "{output:?}");
    }
}

#[tokio::test]
async fn cancelled_watch_does_not_end_an_interactive_watch() {
    let server = Server::start();
    for value in ["1", "2", "3"] {
        server.client().put(put("k", value)).await.unwrap();
    }
    server.client().compact(4).await.unwrap();
    // The command of the last watch ends the program.
    let input = "watch k --rev 2\nwatch b a\nwatch k --rev 4 -- false";
    let output = watch_interactively(&server, input);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), "PUT\nk\n3\n"), "{output:?}");
    assert!(output.stderr.contains("watch was canceled (mvcc: watcher range is empty)\n"));
}
