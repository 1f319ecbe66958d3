//! Every client that docs/developing/clients.md names goes through one scenario, with Norn and with
//! etcd.
//!
//! A driver (`tests/drivers`, `tests/golang/driver.go`) runs one command per line with its library:
//!
//! | command | output |
//! |---|---|
//! | `put KEY SIZE`, `delete PREFIX`, `compact REVISION` | `done` |
//! | `get KEY` | the size of the value |
//! | `lease KEY TTL`: grants a lease for the key, and renews it until `revoke` | `done` for each |
//! | `watch PREFIX REVISION` | `REVISION PUT|DELETE KEY SIZE` for each event, or `compacted` |

mod driver;

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{etcdctl, find_tool, nornctl_path};
use norn_tests::pb::PutRequest;
use norn_tests::poll::until_async;
use norn_tests::req::{get, op_put, put, txn};
use norn_tests::{Client, Server, ServerSetup, skip};
use tokio::task::JoinSet;

use self::driver::Driver;
use crate::documentation::first_steps::{libraries_dir, repository_root};

const TIMEOUT: Duration = Duration::from_secs(60);
const WRITERS: usize = 8;
const WRITES_PER_WRITER: usize = 50;
const LARGE_VALUE_BYTES: usize = 1_000_000;
/// Transactions of a hundred puts each, whose keys are deleted in one revision.
const BULK_TXNS: usize = 20;
/// Long enough for a busy machine to renew a lease in time.
const TTL_SECONDS: i64 = 5;

/// What a library leaves to the application.
#[derive(Clone, Copy)]
struct Abilities {
    resumes_watches: bool,
    reports_compaction: bool,
}

const ALL: Abilities = Abilities { resumes_watches: true, reports_compaction: true };

struct Scenario {
    server: Server,
    /// The other writers.
    client: Client,
    driver: Driver,
}

impl Scenario {
    async fn run(&mut self, abilities: Abilities) {
        self.driver.call(&format!("lease lease/kept {TTL_SECONDS}"), "done", []);
        // It is granted later and never renewed, so its expiry proves the renewals of the other.
        let lease = self.client.lease_grant(0, TTL_SECONDS).await.unwrap().id;
        let abandoned = PutRequest { lease, ..put("abandoned", "") };
        self.client.put(abandoned).await.unwrap();
        self.watch_and_resume().await;
        self.large_value_and_delete().await;
        self.lease_is_renewed_and_revoked().await;
        let revision = self.compaction(abilities).await;
        self.restart(abilities, revision).await;
    }

    async fn next_revision(&self) -> i64 {
        self.client.range(get("any")).await.unwrap().header.unwrap().revision + 1
    }

    /// Starts a watch from the next revision, and returns that.
    async fn watch(&mut self, prefix: &str) -> i64 {
        let revision = self.next_revision().await;
        self.driver.send(&format!("watch {prefix} {revision}"));
        revision
    }

    /// Writes with several writers at once. Returns the events.
    async fn write_concurrently(&self, prefix: &str) -> Vec<String> {
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let client = self.server.client();
            let prefix = format!("{prefix}{writer}/");
            writers.spawn(async move {
                let mut events = Vec::new();
                for n in 0..WRITES_PER_WRITER {
                    events.push(write(&client, &format!("{prefix}{n}"), 10 * n).await);
                }
                events
            });
        }
        let mut events = writers.join_all().await.concat();
        events.sort();
        events.into_iter().map(|(_, event)| event).collect()
    }

    async fn watch_and_resume(&mut self) {
        self.watch("live/").await;
        // The watch is established once it has delivered this.
        self.driver.expect([write(&self.client, "live/first", 1).await.1]);
        let events = self.write_concurrently("live/").await;
        self.driver.expect(events);

        let revision = self.next_revision().await;
        let missed = self.write_concurrently("missed/").await;
        self.driver.send(&format!("watch missed/ {revision}"));
        self.driver.expect(missed);
        self.driver.expect([write(&self.client, "missed/last", 1).await.1]);
    }

    /// The abandoned lease may expire at any time, so revisions are read and not computed.
    async fn large_value_and_delete(&mut self) {
        self.watch("large/").await;
        self.driver.send(&format!("put large/value {LARGE_VALUE_BYTES}"));
        let stored = until_async("the value", TIMEOUT, async || {
            self.client.range(get("large/value")).await.unwrap().kvs.pop()
        });
        let event = format!("{} PUT large/value {LARGE_VALUE_BYTES}", stored.await.mod_revision);
        self.driver.expect_with("done", [event]);
        self.driver.call("get large/value", &LARGE_VALUE_BYTES.to_string(), []);

        let keys: Vec<String> = (0..100 * BULK_TXNS).map(|n| format!("bulk/{n:05}")).collect();
        for keys in keys.chunks(100) {
            let puts = keys.iter().map(|key| op_put(put(key, "v"))).collect();
            self.client.txn(txn(vec![], puts, vec![])).await.unwrap();
        }
        self.watch("bulk/").await;
        let revision = self.delete_with("delete bulk/", &keys[0]).await;
        self.driver
            .expect_with("done", keys.iter().map(|key| format!("{revision} DELETE {key} 0")));
    }

    /// Sends a command that deletes `key`, and returns the revision of the deletion.
    async fn delete_with(&mut self, command: &str, key: &str) -> i64 {
        let mut watch = self.client.watch(norn_tests::req::watch(key)).await;
        self.driver.send(command);
        let deleted = watch.next_within(TIMEOUT).await.expect("a deletion").unwrap();
        deleted.events[0].kv.as_ref().unwrap().mod_revision
    }

    async fn lease_is_renewed_and_revoked(&mut self) {
        let count = async |key| self.client.range(get(key)).await.unwrap().count;
        until_async("an expiry", TIMEOUT, async || (count("abandoned").await == 0).then_some(()))
            .await;
        assert_eq!(count("lease/kept").await, 1);
        self.watch("lease/").await;
        let revision = self.delete_with("revoke", "lease/kept").await;
        self.driver.expect_with("done", [format!("{revision} DELETE lease/kept 0")]);
    }

    /// Returns the last revision.
    async fn compaction(&mut self, abilities: Abilities) -> i64 {
        // Libraries resume each watch after its last event, which must not be compacted.
        let revision = self.next_revision().await;
        for prefix in ["live/", "missed/", "large/", "bulk/", "lease/"] {
            self.driver.expect([write(&self.client, &format!("{prefix}before"), 1).await.1]);
        }
        self.driver.call(&format!("compact {revision}"), "done", []);
        if abilities.reports_compaction {
            self.driver.call("watch old/ 2", "compacted", []);
        }
        let (revision, event) = write(&self.client, "live/compacted", 1).await;
        self.driver.expect([event]);
        revision
    }

    async fn restart(&mut self, abilities: Abilities, last_revision: i64) {
        self.server.crash_and_restart();
        self.client = self.server.client();
        let events = self.write_concurrently("live/").await;
        if !abilities.resumes_watches {
            self.driver.send(&format!("watch live/ {}", last_revision + 1));
        }
        self.driver.expect(events);
        self.driver.call("get large/value", &LARGE_VALUE_BYTES.to_string(), []);
    }
}

/// Returns the revision and the event of a put.
async fn write(client: &Client, key: &str, size: usize) -> (i64, String) {
    let revision = client.put(put(key, &"v".repeat(size))).await.unwrap().header.unwrap().revision;
    (revision, format!("{revision} PUT {key} {size}"))
}

/// Runs the scenario on both servers at once. `start` gets the server's address.
fn run_beside_etcd(abilities: Abilities, start: impl Fn(&str) -> Driver + Sync) {
    let etcd = find_tool("NORN_TEST_ETCD", "etcd").map(ServerSetup::with_binary);
    let run = |setup: ServerSetup| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let server = Server::start_with(setup.with_short_timeouts());
            let client = server.client();
            let driver = start(&server.client_address());
            Scenario { server, client, driver }.run(abilities).await;
        });
    };
    std::thread::scope(|scope| {
        for (name, setup) in [("Norn", Some(ServerSetup::default())), ("etcd", etcd)] {
            let Some(setup) = setup else { continue };
            let thread = std::thread::Builder::new().name(format!("with {name}"));
            thread.spawn_scoped(scope, || run(setup)).unwrap();
        }
    });
}

fn driver_file(name: &str) -> std::path::PathBuf {
    repository_root().join("tests/drivers").join(name)
}

#[test]
fn go_client() {
    let Some(program) = find_tool("NORN_TEST_GOLANG", "norn-golang") else { return };
    run_beside_etcd(ALL, |at| Driver::spawn(Command::new(&program).args([at, "driver"]), at));
}

#[test]
fn jetcd() {
    let Some(libraries) = libraries_dir("java") else { return };
    run_beside_etcd(ALL, |at| {
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("*"));
        Driver::spawn(java.arg(driver_file("Driver.java")), at)
    });
}

#[test]
fn etcd3gw() {
    let Some(libraries) = libraries_dir("python") else { return };
    run_beside_etcd(Abilities { resumes_watches: false, reports_compaction: false }, |at| {
        Driver::spawn(Command::new(libraries.join("bin/python")).arg(driver_file("driver.py")), at)
    });
}

#[test]
fn etcd3_for_node() {
    let Some(libraries) = libraries_dir("node") else { return };
    run_beside_etcd(ALL, |at| {
        let mut node = Command::new("node");
        node.env("NODE_PATH", libraries.join("node_modules"));
        Driver::spawn(node.arg(driver_file("driver.mjs")), at)
    });
}

#[test]
fn norn_client() {
    run_beside_etcd(ALL, Driver::norn_client);
}

fn run_ctl(ctl: &std::path::Path) {
    if skip::require_program("jq") {
        run_beside_etcd(ALL, |at| {
            Driver::spawn(Command::new(driver_file("ctl.sh")).env("CTL", ctl), at)
        });
    }
}

#[test]
fn nornctl() {
    run_ctl(nornctl_path());
}

#[test]
fn etcdctl_3_7() {
    etcdctl().iter().for_each(|path| run_ctl(path));
}

#[test]
fn curl() {
    if skip::require_program("jq") && skip::require_program("curl") {
        let abilities = Abilities { resumes_watches: false, ..ALL };
        run_beside_etcd(abilities, |at| {
            Driver::spawn(&mut Command::new(driver_file("curl.sh")), at)
        });
    }
}
