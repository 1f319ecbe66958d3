//! `nornbench`: every workload against a server, and its handling of errors.

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{nornbench_path, run};
use norn_tests::{Server, ServerSetup};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

fn nornbench(server: &Server, args: &[&str]) -> Command {
    let mut command = Command::new(nornbench_path());
    let (name, own) = args.split_first().expect("a workload");
    command.args([name, "--endpoints", &server.client_url()]);
    command.args(["--pid", &server.pid().to_string()]);
    command.args(["--keys=500", "--clients=10", "--conns=2", "--duration=200ms", "--warmup=0s"]);
    command.args(own);
    command
}

/// Report of `nornbench` as JSON. If no call succeeded, it exits with status 1.
fn json_report(server: &Server, args: &[&str]) -> Value {
    let output = run(nornbench(server, args).arg("--json"), TIMEOUT);
    let report = serde_json::from_str(&output.stdout);
    report.unwrap_or_else(|e| panic!("{e}: {output:?}"))
}

/// The first report that `is_complete` accepts. On a busy machine, a short run can end before its
/// first response, so the runs get longer.
fn complete_report(server: &Server, args: &[&str], is_complete: impl Fn(&Value) -> bool) -> Value {
    let mut report = Value::Null;
    for duration in ["--duration=200ms", "--duration=2s", "--duration=20s"] {
        report = json_report(server, &[args, &[duration]].concat());
        if is_complete(&report) {
            return report;
        }
    }
    panic!("{args:?}: {report}");
}

#[test]
fn every_workload_runs_without_errors() {
    let server = Server::start();
    let filled = run(&mut nornbench(&server, &["fill"]), TIMEOUT).ok();
    assert!(filled.starts_with("500 keys in "), "{filled}");
    let workloads: &[&[&str]] = &[
        &["put"],
        &["overwrite"],
        &["range"],
        &["range", "--serializable"],
        &["list", "--limit=100"],
        &["list", "--count-only"],
        &["list", "--keys-only"],
        &["stream", "--limit=100"],
        &["txn"],
        &["mixed"],
        &["kube"],
        &["grant"],
        &["keepalive"],
        &["watch", "--watchers=50"],
        &["watch", "--watchers=50", "--watched-keys=10"],
    ];
    for args in workloads {
        let has_watches = args[0] == "kube";
        let has_events = |report: &Value| report["events"].as_u64() > Some(0);
        let report = complete_report(&server, args, |report| {
            report["operations"].as_u64() > Some(0) && (has_events(report) || !has_watches)
        });

        assert_eq!(report["errors"], json!({}), "{args:?}: {report}");
        assert_eq!(has_events(&report), has_watches, "{args:?}: {report}");
    }
}

#[test]
fn expiry_prints_a_summary() {
    let server = Server::start();
    let expire = ["expire", "--leases=200", "--ttl=3"];
    let expired = run(&mut nornbench(&server, &expire), TIMEOUT).ok();
    assert!(expired.starts_with("200 leases expired "), "{expired}");
}

#[test]
fn errors_are_counted_by_code_and_message() {
    let server = Server::start_with(ServerSetup::single_member().flag("--max-request-bytes=100"));
    let report = complete_report(&server, &["put"], |report| report["errors"] != json!({}));
    let errors = report["errors"].as_object().expect("errors by name");
    let names: Vec<&String> = errors.keys().collect();
    assert_eq!(names, ["InvalidArgument: etcdserver: request is too large"]);
    assert_eq!(report["operations"], 0);
}

#[test]
fn rate_flag_limits_throughput() {
    let server = Server::start();
    let report = json_report(&server, &["range", "--rate=200", "--clients=100", "--duration=3s"]);
    let rate = report["per_second"].as_f64().expect("a number");
    assert!((100.0..=250.0).contains(&rate), "{report}");
}

#[tokio::test]
async fn store_with_other_keys_is_left_alone() {
    use norn_tests::req::{all, del, prefix, put};
    let server = Server::start();
    let client = server.client();
    for key in ["/registry/pods/default/a", "k1", "leased-ips/a", "\u{1}", "m", "z"] {
        let revision = crate::revision(&client.put(put(key, "v")).await.unwrap().header);
        for command in ["put", "kube", "fill", "mixed", "grant", "expire"] {
            let output = run(&mut nornbench(&server, &[command]), TIMEOUT);
            assert!(
                !output.status.success() && output.stderr.contains("--disposable"),
                "{output:?}"
            );
        }
        assert_eq!(crate::revision(&client.range(all()).await.unwrap().header), revision);
        client.delete(del(key)).await.unwrap();
    }
    json_report(&server, &["put"]);
    client.put(put("/registry/pods/default/a", "v")).await.unwrap();
    let refused = run(&mut nornbench(&server, &["put"]), TIMEOUT);
    assert!(refused.stderr.contains("--disposable"), "{refused:?}");
    json_report(&server, &["range"]);
    json_report(&server, &["kube", "--disposable"]);
    json_report(&server, &["kube", "--nodes=20", "--disposable"]);
    assert_eq!(client.range(prefix("/registry/")).await.unwrap().count, 1);
}
