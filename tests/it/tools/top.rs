//! `nornctl top`.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use norn_tests::authority::TestCa;
use norn_tests::client::with_token;
use norn_tests::command::{Output, find_tool, nornbench_path, nornctl_path, run};
use norn_tests::req::{put, watch_prefix};
use norn_tests::{Cluster, Server, ServerSetup, http, poll};
use rustix::process::Signal;
use serde_json::Value;

use crate::api::auth::{authenticate, enable_auth};
use crate::connections::threads::has_connection_thread;
use crate::security::tls::{
    put_as_json, run_ctl, start_with_client_certificates, watch_over_websocket,
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn top(endpoints: &str, args: &[&str]) -> Output {
    let mut command = Command::new(nornctl_path());
    run(command.args(["top", "--endpoints", endpoints, "--interval=300ms"]).args(args), TIMEOUT)
}

/// Samples until `is_complete` holds for a sample, while `load` is repeated.
async fn sample_during(
    server: &Server,
    args: &'static [&'static str],
    mut load: impl AsyncFnMut(),
    is_complete: fn(&str) -> bool,
) -> String {
    let url = server.client_url();
    let sampler = std::thread::spawn(move || {
        poll::until("a complete sample", TIMEOUT, || {
            Some(top(&url, &[&["--count=1"], args].concat()).ok()).filter(|text| is_complete(text))
        })
    });
    while !sampler.is_finished() {
        load().await;
    }
    sampler.join().unwrap()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test]
async fn writers_watchers_gateway_clients_and_idle_connections_are_listed() {
    let server = Server::start_with(ServerSetup::single_member());
    let writer = server.client();
    let address = server.client_address();
    let mut watch = server.client().watch(watch_prefix("/a/")).await;
    let _idle: Vec<_> = (0..50).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let mut load = async || {
        writer.put(put("/a/\u{1b}[2J/key", &"secret".repeat(100))).await.unwrap();
        watch.next().await;
        // The key is `/web/k`.
        http::post(&address, "/v3/kv/range", br#"{"key":"L3dlYi9r"}"#);
    };
    let is_busy = |text: &str| json(text)["total"]["events"].as_u64() > Some(3);
    let report =
        json(&sample_during(&server, &["-w=json", "--sort=bytes"], &mut load, is_busy).await);
    let number = |value: &Value| value.as_u64().unwrap();
    let [watcher, writer] = ["events", "requests"].map(|field| {
        report["clients"].as_array().unwrap().iter().max_by_key(|row| number(&row[field])).unwrap()
    });
    assert!(number(&watcher["events"]) > 3 && number(&watcher["sent_bytes"]) > 1_800, "{report}");
    assert!(
        number(&writer["requests"]) > 2 && number(&writer["received_bytes"]) > 1_200,
        "{report}"
    );
    assert!(writer["client"].as_str().unwrap().starts_with("127.0.0.1:"));
    assert_eq!(report["prefixes"][0]["prefix"], BASE64_STANDARD.encode("/a/\u{1b}[2J/"));
    assert_eq!(report["prefixes"][0]["events"], watcher["events"]);
    assert_eq!(report["prefixes"][1]["prefix"], BASE64_STANDARD.encode("/web/"));
    let host = &report["hosts"][0];
    assert_eq!(host["host"], "127.0.0.1");
    assert!(number(&host["connections_open"]) > 50 && number(&host["connections_opened"]) > 1);

    let text = sample_during(&server, &[], load, |text| text.contains("/a/")).await;
    assert!(text.contains(r#""/a/\x1b[2J/""#) && !text.contains('\u{1b}'), "{text}");
    assert!(!text.contains("secret"));
}

#[tokio::test]
async fn users_are_named_and_only_root_may_look() {
    let server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let client = server.client();
    enable_auth(&client).await;
    for args in [&[][..], &["--user=alice:wonder"]] {
        let refused = top(&server.client_url(), args);
        assert!(!refused.status.success() && refused.stderr.contains("root role"), "{refused:?}");
    }
    let token = authenticate(&client, "alice", "wonder").await.unwrap();
    let load = async || {
        client.kv.clone().put(with_token(Some(&token), put("a", "v"))).await.unwrap();
    };
    let text = sample_during(&server, &["--user=root:secret", "-w=json"], load, |text| {
        text.contains("alice")
    })
    .await;
    assert_eq!(json(&text)["users"][0]["user"], "alice");
    assert_eq!(json(&text)["clients"][0]["user"], "alice");
    assert!(!text.contains(&token));
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn reads_on_io_threads_are_counted() {
    let server = Server::start_with(ServerSetup::single_member().flag("--connection-threads=3"));
    let mut command = Command::new(nornbench_path());
    command.args(["range", "--endpoints", &server.client_url(), "--duration=60s", "--keys=100"]);
    command.args(["--clients=200", "--conns=20"]).stdout(Stdio::null());
    let _load = KillOnDrop(command.spawn().unwrap());
    poll::until("an I/O thread", TIMEOUT, || has_connection_thread(&server).then_some(()));
    poll::until("a sample with the reads of all connections", TIMEOUT, || {
        let report = json(&top(&server.client_url(), &["--count=1", "-w=json", "--limit=99"]).ok());
        let counts = report["clients"].as_array().unwrap().iter().map(|row| &row["requests"]);
        let busy = counts.filter(|count| count.as_u64() > Some(10)).count();
        (busy == 20).then_some(())
    });
}

#[test]
fn certificates_name_the_clients_while_authentication_is_off() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let server = start_with_client_certificates(&ca, "--connection-threads=3".to_owned());
    let names = ["reader", "writer", "script", "browser"];
    let [reader, writer, script, browser] = names.map(|n| ca.issue(n));
    let admin = ca.issue("admin");
    let ctl = |own, args: &[&str]| run_ctl(nornctl_path(), &server, &ca.file, Some(own), args).ok();
    let mut command = Command::new(nornbench_path());
    command.args(["range", "--duration=60s", "--keys=100", "--clients=200", "--conns=20"]);
    command.args(["--disposable", "--cacert", &ca.file, "--cert", &reader.cert]);
    command.args(["--key", &reader.key, "--endpoints"]);
    command.arg(format!("https://{}", server.client_address())).stdout(Stdio::null());
    let _load = KillOnDrop(command.spawn().unwrap());
    poll::until("an I/O thread", TIMEOUT, || has_connection_thread(&server).then_some(()));
    poll::until("a sample with all clients", TIMEOUT, || {
        let report = std::thread::scope(|scope| {
            let args = ["top", "--count=1", "--interval=300ms", "-w=json", "--command-timeout=30s"];
            let ctl = &ctl;
            let admin = &admin;
            let sampler = scope.spawn(move || ctl(admin, &args));
            while !sampler.is_finished() {
                ctl(&writer, &["put", "k", "v"]);
                put_as_json(&server, &ca, &script);
                watch_over_websocket(&server, &ca, &browser);
            }
            json(&sampler.join().unwrap())
        });
        let users = report["users"].as_array().unwrap();
        for field in ["requests", "sent_bytes"] {
            let named: u64 = users.iter().map(|row| row[field].as_u64().unwrap()).sum();
            assert_eq!(report["total"][field], named, "{report}");
        }
        let is_listed = |name| users.iter().any(|row| row["user"] == name);
        names.into_iter().all(is_listed).then_some(())
    });
}

#[test]
fn each_endpoint_gets_a_line_and_etcd_gets_an_explanation() {
    let servers = [(); 2].map(|()| Server::start_with(ServerSetup::single_member()));
    let urls = servers.each_ref().map(Server::client_url);
    let lines = top(&urls.join(","), &["--count=2", "-w=json"]).ok();
    let endpoints: Vec<Value> = lines.lines().map(|line| json(line)["endpoint"].take()).collect();
    assert_eq!(endpoints, [&urls[..], &urls[..]].concat());
    assert!(top(&urls[0], &["--sort=size"]).stderr.contains("cost, requests or bytes"));

    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let etcd = Server::start_with(ServerSetup::with_binary(etcd).with_short_timeouts());
    let output = top(&etcd.client_url(), &[]);
    assert!(!output.status.success() && output.stderr.contains("runs etcd or an older Norn"));
}

#[tokio::test]
async fn members_that_are_down_or_stopped_do_not_delay_the_samples() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    cluster.servers[1].kill();
    cluster.servers[2].signal(Signal::STOP);

    // With a second of waiting in each sample, the command would outlast its limit.
    let mut command = Command::new(nornctl_path());
    command.args(["top", "--endpoints", &cluster.servers[0].client_url()]);
    command.args(["--cluster", "--count=100", "--interval=1ms", "-w=json"]);
    let output = run(&mut command, TIMEOUT);

    assert_eq!(output.stdout.lines().count(), 100, "{}", output.stderr);
    for cause in ["refused", "no response after"] {
        assert!(output.stderr.contains(cause), "{}", output.stderr);
    }
}

#[tokio::test]
async fn login_without_a_quorum_is_explained() {
    let mut cluster = Cluster::start_with(3, &ServerSetup::default().flag("--bcrypt-cost=4"));
    cluster.leader().await;
    enable_auth(&cluster.servers[0].client()).await;
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    for scope in ["--cluster=false", "--cluster"] {
        let args =
            [scope, "--count=1", "--user=root:secret", "--command-timeout=1s", "--dial-timeout=1s"];
        let stderr = top(&cluster.servers[0].client_url(), &args).stderr;
        assert!(stderr.contains("a login needs a quorum"), "{stderr}");
    }
}
