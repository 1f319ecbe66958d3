//! `--max-keys-per-prefix`.

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{Output, nornctl_path, run};
use norn_tests::req::{del, put};
use norn_tests::{Server, ServerSetup, http};

const TIMEOUT: Duration = Duration::from_secs(60);
const MESSAGE: &str = r#"etcdserver: too many keys under the prefix \"/registry/reports/\""#;

fn limited(limits: &str) -> ServerSetup {
    ServerSetup::single_member().flag(format!("--max-keys-per-prefix={limits}"))
}

fn nornctl(server: &Server, arguments: &str) -> Output {
    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &server.client_url()]).args(arguments.split(' '));

    run(&mut command, TIMEOUT)
}

#[tokio::test]
async fn runaway_client_fills_only_its_prefix_and_is_reported() {
    let mut server = Server::start_with(limited("/registry/*/=5, /registry/events/=100,"));
    let client = server.client();
    for number in 0..5 {
        client.put(put(&format!("/registry/reports/{number}"), "v")).await.unwrap();
    }

    let status = client.put(put("/registry/reports/5", "v")).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::ResourceExhausted);
    // The key is /registry/reports/6.
    let body = r#"{"key": "L3JlZ2lzdHJ5L3JlcG9ydHMvNg=="}"#;
    let response = http::post(&server.client_address(), "/v3/kv/put", body.as_bytes());
    assert!(response.text().contains(MESSAGE), "{}", response.text());
    server.wait_log(MESSAGE);

    client.put(put("/registry/reports/0", "updated")).await.unwrap();
    for number in 0..10 {
        client.put(put(&format!("/registry/events/{number}"), "v")).await.unwrap();
    }
    assert_eq!(client.status().await.unwrap().errors, Vec::<String>::new());

    let metrics = http::get(&server.client_address(), "/metrics").text();
    assert!(metrics.contains("\nnorn_prefix_rejections_total 2\n"));
    assert!(metrics.contains("\nnorn_prefix_keys{prefix=\"/registry/reports/\"} 5\n"));
    let report = nornctl(&server, "diagnose").stdout;
    assert!(report.contains(r#""/registry/reports/" has 5 keys, and may have 5"#), "{report}");

    client.delete(del("/registry/reports/0")).await.unwrap();
    client.put(put("/registry/reports/5", "v")).await.unwrap();
}

#[tokio::test]
async fn repeated_flags_add_up_and_a_restart_hides_no_full_prefix() {
    let mut server = Server::start_with(limited("/a/=1").flag("--max-keys-per-prefix=b/=2"));
    server.client().put(put("/a/1", "v")).await.unwrap();

    server.terminate();
    server.launch();
    server.wait_ready();

    let report = nornctl(&server, "diagnose").stdout;
    assert!(report.contains(r#""/a/" has 1 keys, and may have 1"#), "{report}");
    assert!(report.contains(r#"no key matches "b/""#), "{report}");
}

#[test]
fn limit_tells_nothing_to_a_user_without_permission() {
    let server = Server::start_with(limited("/full/=0").flag("--bcrypt-cost=4"));
    for step in ["user add root:r", "user grant-role root root", "user add guest:g", "auth enable"]
    {
        nornctl(&server, step).ok();
    }

    let error_of = |user| nornctl(&server, &format!("--user {user} put /full/k v")).stderr;

    assert!(error_of("guest:g").contains("permission denied"));
    assert!(error_of("root:r").contains("too many keys"));
}

#[test]
fn malformed_limit_refuses_the_start() {
    let server = Server::prepare(limited("/registry/*=5"));

    let output = run(&mut server.command(), TIMEOUT);

    assert!(output.stderr.contains("each * must be followed by /"), "{}", output.stderr);
}
