//! `nornd gateway` and `nornd grpc-proxy`: one address for a whole cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use norn_tests::command::{run, server_is_etcd, server_path};
pub(crate) use norn_tests::forwarder::Forwarder;
use norn_tests::forwarder::endpoints;
use norn_tests::pb::{DeleteRangeRequest, RangeRequest, WatchCreateRequest};
use norn_tests::poll::until_async;
use norn_tests::req::*;
use norn_tests::{Client, Cluster, ServerSetup};
use rustix::process::{Pid, Signal, WaitOptions, waitpid};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn forwarder_flags_may_precede_the_subcommand() {
    let cluster = Cluster::start(1);
    for name in ["gateway", "grpc-proxy"] {
        let mut command = Command::new(server_path());
        let forwarder = Forwarder::start(command.args([name, &endpoints(&cluster), "start"]));
        Client::new(&forwarder.port.url())
            .put(put("a", name))
            .await
            .expect("a route to the member");
    }
}

#[tokio::test]
async fn clients_of_the_gateway_survive_the_loss_of_a_member() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let gateway = Forwarder::gateway(&cluster);
    let put_one = async |value: &str| {
        // Each put uses a new client, which may get another member.
        let client = Client::new(&gateway.port.url());
        until_async("a put", TIMEOUT, async || client.put(put("k", value)).await.ok()).await;
    };
    for value in ["1", "2", "3"] {
        put_one(value).await;
    }
    cluster.servers[1].kill();
    for value in ["4", "5", "6"] {
        put_one(value).await;
    }
    cluster.servers[1].launch();
    cluster.servers[1].wait_ready();
    put_one("7").await;
    cluster.assert_same_hash().await;
}

#[test]
fn gateway_rejects_unknown_flags() {
    if server_is_etcd() {
        return; // etcd prints more.
    }
    let refused =
        run(Command::new(server_path()).args(["gateway", "start", "--endpoint=x"]), TIMEOUT);
    assert_eq!(refused.status.code(), Some(1));
    assert!(refused.stderr.contains("unknown flag: --endpoint"), "{refused:?}");
}

/// Through a proxy with a namespace, a client sees only the keys in it, without the prefix.
#[tokio::test]
async fn proxy_namespace_isolates_keys() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &["--namespace=a/"]);
    let inside = Client::new(&proxy.port.url());
    let outside = cluster.servers[0].client();
    outside.put(put("b", "not its own")).await.unwrap();
    inside.put(put("k", "1")).await.unwrap();
    let keys = async |client: &Client| -> Vec<String> {
        let pairs = client.range(all()).await.unwrap().kvs;
        pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key).into_owned()).collect()
    };
    assert_eq!(keys(&inside).await, ["k"]);
    assert_eq!(keys(&outside).await, ["a/k", "b"]);
    let everything = DeleteRangeRequest { key: bytes("\0"), range_end: bytes("\0"), prev_kv: true };
    let deleted = inside.delete(everything).await.unwrap();
    assert_eq!((deleted.deleted, &deleted.prev_kvs[0].key[..]), (1, &b"k"[..]));
    assert_eq!(keys(&outside).await, ["b"]);
}

/// The proxy caches responses to serializable reads, until the store changes.
#[tokio::test]
async fn proxy_caches_serializable_reads_until_a_write() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let client = Client::new(&proxy.port.url());
    let direct = cluster.servers[0].client();
    let read = async |serializable: bool| {
        let request = RangeRequest { serializable, ..get("k") };
        client.range(request).await.unwrap().kvs[0].value.clone()
    };
    client.put(put("k", "1")).await.unwrap();
    assert_eq!(read(true).await, "1");
    assert_eq!(read(true).await, "1");
    direct.put(put("k", "2")).await.unwrap();
    assert_eq!(read(false).await, "2");
    assert_eq!(read(true).await, "2");
    client.put(put("k", "3")).await.unwrap();
    assert_eq!(read(true).await, "3");
    let page = |path: &str| {
        let response = norn_tests::http::get(&proxy.port.address(), path);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.text()
    };
    let text = page("/proxy/metrics");
    assert!(text.contains("\netcd_grpc_proxy_cache_hits_total 2\n"), "{text}");
    for path in ["/health", "/proxy/health"] {
        assert_eq!(page(path), "{\"health\":\"true\",\"reason\":\"\"}", "{path}");
    }
    let text = page("/metrics");
    assert!(text.contains("\netcd_server_has_leader 1\n"), "{text}");
}

/// Clients see the registered proxies as the members of the cluster.
#[tokio::test]
async fn registered_proxies_are_listed_as_members() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=5"];
    let advertised = |name: &str| format!("--advertise-client-url={name}");
    let one = Forwarder::proxy(&cluster, &[&flags[..], &[&advertised("one")]].concat());
    let _other = Forwarder::proxy(&cluster, &[&flags[..], &[&advertised("other")]].concat());
    let client = Client::new(&one.port.url());
    until_async("both are listed", TIMEOUT, async || {
        let members = client.member_list().await.ok()?.members;
        let urls: Vec<String> =
            members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        (urls == ["one", "other"]).then_some(())
    })
    .await;
}

/// A client resumes all watches of a stream after the revision of a progress response. A watch
/// created while the request was in flight must have received its old events by then.
#[tokio::test]
async fn proxy_progress_waits_for_newly_created_watch() {
    if server_is_etcd() {
        return; // etcd's proxy ignores progress requests.
    }
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let client = Client::new(&proxy.port.url());
    let member = &cluster.servers[0];
    client.put(put("old", "1")).await.unwrap();
    let mut stream = client.open_watch();
    stream.create(watch("quiet")).await;

    member.signal(Signal::STOP);
    waitpid(Pid::from_raw(member.pid().cast_signed()), WaitOptions::UNTRACED).expect("it stops");
    stream.request_progress().await;
    stream.send_create(WatchCreateRequest { start_revision: 1, ..watch("old") }).await;
    // The requests have reached the proxy once it has rejected a later call on this connection.
    let (_, unimplemented) = client.range_stream(get("old")).await;
    assert!(unimplemented.is_some());
    member.signal(Signal::CONT);

    let mut created = stream.next().await;
    // The member may report progress before it has created the watch.
    if created.watch_id == -1 {
        created = stream.next().await;
    }
    assert!(created.created, "{created:?}");
    let events = stream.next().await;
    assert_eq!(events.events.len(), 1, "{events:?}");
    stream.request_progress().await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 2));
}

/// Every revision is an event of one of two watches. So a progress response is correct only if it
/// names the newest event, and no earlier one is missing.
#[tokio::test]
async fn proxy_progress_is_correct_for_all_watches_of_busy_stream() {
    if server_is_etcd() {
        return; // etcd's proxy ignores progress requests.
    }
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let mut stream = Client::new(&proxy.port.url()).open_watch();
    for key in ["a", "b"] {
        stream.create(watch(key)).await;
    }
    for key in ["a", "b", "a", "b"] {
        let client = cluster.servers[0].client();
        tokio::spawn(async move { while client.put(put(key, "")).await.is_ok() {} });
    }
    let began = Instant::now();
    let mut events = 0;
    let mut newest = 1;
    let mut responses = 0;
    let mut next_request_at = 0;
    while responses < 300 {
        assert!(began.elapsed() < 2 * TIMEOUT, "only {responses} responses among {events} events");
        if events >= next_request_at {
            stream.request_progress().await;
            // A request may get no response.
            next_request_at = events + 500;
        }
        let response = stream.next().await;
        for pair in response.events.iter().flat_map(|event| &event.kv) {
            events += 1;
            newest = pair.mod_revision.max(newest);
        }
        if response.watch_id == -1 {
            let revision = response.header.unwrap().revision;
            assert_eq!((revision, revision), (newest, 1 + events), "response {responses}");
            responses += 1;
            next_request_at = events + 1;
        }
    }
}

#[tokio::test]
async fn proxy_watch_works_right_after_cancel_on_same_key() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let client = Client::new(&proxy.port.url());
    let mut stream = client.open_watch();
    let mut id = stream.create(watch("k")).await.watch_id;
    for _ in 0..10 {
        // Both requests are sent in one write, so the proxy does nothing between them.
        stream.cancel(id).await;
        assert!(stream.create(watch("k")).await.canceled);
        id = stream.next().await.watch_id;
        client.put(put("k", "")).await.unwrap();
        let reply = stream.next().await;
        assert_eq!((reply.watch_id, reply.events.len()), (id, 1));
    }
}
