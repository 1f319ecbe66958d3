//! Counts what one put and one get cost each member of a quiet cluster: turns of the event loop,
//! allocations and system calls. Unlike CPU time, these do not depend on the machine.
//!
//! `cargo test --test allocations request_costs -- --nocapture` prints the counts.

use std::path::Path;

use norn_faults::disk::DiskFault;
use norn_faults::process::{ServerProcess, server_command};
use norn_server::embed;
use norn_tests::cluster::initial_cluster;
use norn_tests::poll::until_async;
use norn_tests::req::{get, put};
use norn_tests::skip::skip;
use norn_tests::{Client, Server, ServerSetup, http};

use crate::{EXCLUSIVE, TIMEOUT, allocator};

/// Requests between two readings of a counter.
const WINDOW_REQUESTS: u64 = 20;
/// The cheapest of this many windows counts. Others include a tick, or the growth of a buffer.
const WINDOWS: usize = 15;

#[derive(Clone, Copy, Debug)]
enum Request {
    Put,
    Get,
}

/// The most that a request may cost.
struct Limits {
    leader_put: u64,
    leader_get: u64,
    follower_put: u64,
    follower_get: u64,
}

/// Three members, of which the test starts the first by itself, and observes it.
struct QuietCluster {
    servers: Vec<Server>,
}

impl QuietCluster {
    fn start_unobserved_members() -> QuietCluster {
        // Most windows are then shorter than a heartbeat, even on a busy machine.
        let setup =
            ServerSetup::default().flag("--heartbeat-interval=500").flag("--election-timeout=2500");

        // There, the node thread may also seem saturated. It would then move the connection to an
        // I/O thread, which costs two wake-ups for each request.
        let setup = setup.flag("--connection-threads=1");
        let prepare = |name: &str| ServerSetup { name: name.to_owned(), ..setup.clone() };
        let mut servers = Vec::from(["n1", "n2", "n3"].map(prepare).map(Server::prepare));

        let members = initial_cluster(&servers);
        for server in &mut servers {
            server.setup.initial_cluster = Some(members.clone());
        }
        for server in &mut servers[1..] {
            server.launch();
        }

        QuietCluster { servers }
    }

    fn observed(&self) -> &Server {
        &self.servers[0]
    }

    /// Makes the member with this index the leader, and returns a client of it.
    async fn elect(&self, index: usize) -> Client {
        let client = self.servers[index].client();

        until_async("the chosen member leads", TIMEOUT, async || {
            let status = client.status().await.ok()?;
            let id = status.header?.member_id;
            if status.leader == id {
                return Some(());
            }

            // Only the leader accepts this call.
            for server in &self.servers {
                let _ = server.client().move_leader(id).await;
            }
            None
        })
        .await;

        client
    }

    /// Checks by how much `counter` rises for each request to the leader, first while the observed
    /// member leads, and then while it follows.
    async fn assert_within(&self, what: &str, limits: &Limits, counter: impl Fn() -> u64) {
        let roles = [
            ("leader", 0, [limits.leader_put, limits.leader_get]),
            ("follower", 1, [limits.follower_put, limits.follower_get]),
        ];

        for (role, leader, limits) in roles {
            let client = self.elect(leader).await;

            for (request, limit) in [Request::Put, Request::Get].into_iter().zip(limits) {
                let count = cheapest_window(&client, request, &counter).await;
                let per_request = count as f64 / WINDOW_REQUESTS as f64;
                println!("{request:?} on the {role}: {per_request:.1} {what}");

                // Only work that every request causes counts, so the division rounds down. On a
                // busy machine, even the cheapest window has a heartbeat, or a follower's work on
                // the previous request.
                assert!(count / WINDOW_REQUESTS <= limit, "more than {limit} {what}");
                assert!(count > 0, "no {what} were counted");
            }
        }
    }
}

/// Sends requests one after the other, and returns the least that `counter` has risen in a window.
async fn cheapest_window(client: &Client, request: Request, counter: impl Fn() -> u64) -> u64 {
    let value = "v".repeat(256);
    let mut counts = Vec::new();

    for _ in 0..WINDOWS {
        let before = counter();
        for _ in 0..WINDOW_REQUESTS {
            match request {
                Request::Put => drop(client.put(put("key", &value)).await.unwrap()),
                Request::Get => drop(client.range(get("key")).await.unwrap()),
            }
        }
        counts.push(counter() - before);
    }

    counts.into_iter().min().unwrap()
}

fn turns(server: &Server) -> u64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    let sample = page.lines().find_map(|line| line.strip_prefix("norn_turns_total "));

    sample.unwrap().parse().unwrap()
}

/// Counts the calls in a trace. A call that another thread's call interrupts has two lines.
fn system_calls(trace: &Path) -> u64 {
    let trace = std::fs::read_to_string(trace).unwrap();

    trace.lines().filter(|line| !line.contains(" resumed>")).count() as u64
}

#[tokio::test]
async fn turns_and_allocations() {
    let _exclusive = EXCLUSIVE.lock().await;
    allocator::ignore_this_thread();

    let cluster = QuietCluster::start_unobserved_members();
    let flags = cluster.observed().arguments().into_iter().chain(["--log-level=error".to_owned()]);
    let _observed = embed::Server::start_with_flags(flags).unwrap();

    // A put takes a turn for the request, for the leader's own write, and for each follower's
    // response. A follower takes one for the entry, for its write, and for the commit index.
    let limits = Limits { leader_put: 4, leader_get: 3, follower_put: 3, follower_get: 1 };
    cluster.assert_within("turns", &limits, || turns(cluster.observed())).await;

    let limits = Limits { leader_put: 51, leader_get: 30, follower_put: 34, follower_get: 6 };
    cluster.assert_within("allocations", &limits, allocator::allocations).await;
}

#[tokio::test]
async fn reads_writes_and_syncs() {
    if let Err(error) = DiskFault::check_possible() {
        return skip(&format!("needs strace: {error}"));
    }
    let _exclusive = EXCLUSIVE.lock().await;

    let cluster = QuietCluster::start_unobserved_members();
    let observed = cluster.observed();
    let trace = observed.dir().join("trace");

    // With -D, the server is the child that the test kills. Waits are not traced, because their
    // number depends on the scheduler.
    let mut command = server_command("strace");
    command.args(["-D", "-f", "-qq", "-s", "0", "-o"]).arg(&trace);
    command.args(["-e", "trace=/^(p?read|p?write|recv|send|f(data)?sync)"]);
    command.arg(&observed.setup.binary).args(observed.arguments());
    let _observed = ServerProcess::spawn(&mut command).unwrap();

    // Each message is one read or one write. A put adds the write and the sync of the WAL, and the
    // write that wakes the node thread after them.
    let limits = Limits { leader_put: 11, leader_get: 6, follower_put: 6, follower_get: 2 };
    cluster.assert_within("system calls", &limits, || system_calls(&trace)).await;
}
