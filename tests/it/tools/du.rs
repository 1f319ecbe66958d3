//! `nornctl du`, against Norn and etcd.

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{find_tool, nornctl_path, run, server_path};
use norn_tests::req::{op_put, put, txn};
use norn_tests::{Server, ServerSetup};
use serde_json::{Value, json};

#[tokio::test]
async fn keys_and_bytes_are_summed_by_prefix() {
    for program in
        [Some(server_path().to_owned()), find_tool("NORN_TEST_ETCD", "etcd")].into_iter().flatten()
    {
        let server = Server::start_with(ServerSetup::with_binary(program).with_short_timeouts());
        let du = |args: &[&str]| {
            let mut command = Command::new(nornctl_path());
            run(
                command.args(["--endpoints", &server.client_url(), "du"]).args(args),
                Duration::from_secs(30),
            )
        };
        assert_eq!(du(&[]).ok(), "     0 B         0 keys  total\n");
        // Several pages of 10 bytes per key.
        let puts =
            (0..100).map(|at| op_put(put(&format!("/r/p/{}/{at:02}", at % 2), "v"))).collect();
        server.client().txn(txn(vec![], puts, vec![])).await.unwrap();
        for (key, value) in
            [("/r/s/a", "x".repeat(1_994)), ("/r/p", String::new()), ("\u{1b}[2J", "v".into())]
        {
            server.client().put(put(key, &value)).await.unwrap();
        }
        let lines = |args: &[&str]| -> Vec<String> {
            du(args)
                .ok()
                .lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect()
        };
        assert_eq!(
            lines(&[]),
            ["3.0 kB 102 keys \"/r/\"", "5 B 1 keys \"\\x1b[2J\"", "3.0 kB 103 keys total"]
        );
        assert_eq!(
            lines(&["/r", "--depth=2", "--limit=2"]),
            ["2.0 kB 1 keys \"/r/s/a\"", "500 B 50 keys \"/r/p/0/\"", "3.0 kB 102 keys total"]
        );
        let report: Value =
            serde_json::from_str(&du(&["/r/", "--limit=1", "-w", "json"]).ok()).unwrap();
        let largest = json!([{ "prefix": "L3Ivcy8=", "keys": 1, "bytes": 2_000 }]);
        assert_eq!(report, json!({ "keys": 102, "bytes": 3_004, "prefixes": largest }));
        assert!(du(&["--depth=0"]).stderr.contains("at least 1"));
    }
}

#[tokio::test]
async fn page_that_is_too_large_is_read_again_with_fewer_keys() {
    let server = Server::start_with(ServerSetup::single_member());
    let puts = (0..100).map(|at| op_put(put(&format!("/a/{at:02}"), ""))).collect();
    server.client().txn(txn(vec![], puts, vec![])).await.unwrap();
    for at in 0..20 {
        server.client().put(put(&format!("/b/{at:02}"), &"v".repeat(500_000))).await.unwrap();
    }
    let mut command = Command::new(nornctl_path());
    command.args([
        "du",
        "--endpoints",
        &server.client_url(),
        "--max-recv-bytes=8000000",
        "-w=json",
    ]);
    let report: Value =
        serde_json::from_str(&run(&mut command, Duration::from_secs(30)).ok()).unwrap();
    assert_eq!([&report["keys"], &report["bytes"]], [120, 10_000_600]);
}
