//! norn-etcd-client: exercises the given endpoints with the `etcd-client` crate, as an application
//! would, and exits with status 0 if every response was correct. It requests faults from its parent
//! process by printing `please crash` or `please revive`, and then waits for a line on standard
//! input.
//!
//! Locks and elections are implemented here with leased keys, where the client with the oldest key
//! is the holder. The crate's own calls rely on server-side services.

use std::io::{BufRead, Write};
use std::time::Duration;

use etcd_client::*;

const EXPECT_RESPONSE: &str = "a response";

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let endpoints: Vec<String> =
        std::env::args().nth(1).expect("endpoints").split(',').map(str::to_owned).collect();
    let run = async {
        let client = connect(&endpoints).await;
        keys(client.clone()).await;
        passed("keys");
        transactions(client.clone()).await;
        passed("transactions");
        watches(client.clone()).await;
        passed("watches");
        leases(client.clone()).await;
        passed("leases");
        services(client.clone()).await;
        passed("services");
        lock(&endpoints).await;
        passed("lock");
        election(&endpoints).await;
        passed("election");
        maintenance(client.clone(), endpoints.len()).await;
        passed("maintenance");
        crash(&endpoints).await;
        passed("a crash");
    };
    tokio::time::timeout(Duration::from_secs(80), run).await.expect("in time");
}

fn passed(part: &str) {
    println!("passed: {part}");
}

fn request_fault(what: &str) {
    println!("please {what}");
    std::io::stdout().flush().expect("stdout is open");
    std::io::stdin().lock().read_line(&mut String::new()).expect("stdin is readable");
}

async fn connect(endpoints: &[String]) -> Client {
    Client::connect(endpoints, None).await.expect("a connection")
}

fn expect_status<T>(response: Result<T, Error>) -> (tonic::Code, String) {
    match response {
        Err(Error::GRpcStatus(status)) => (status.code(), status.message().to_owned()),
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("accepted"),
    }
}

async fn keys(mut client: Client) {
    let first = client.put("key/1", "one", None).await.expect(EXPECT_RESPONSE);
    let first = first.header().expect("a header").revision();
    let again = client.put("key/1", "uno", Some(PutOptions::new().with_prev_key())).await;
    assert_eq!(again.expect(EXPECT_RESPONSE).prev_key().expect("a previous one").value(), b"one");
    for i in 2..8 {
        client.put(format!("key/{i}"), format!("{}", 10 - i), None).await.expect(EXPECT_RESPONSE);
    }
    let options = GetOptions::new()
        .with_prefix()
        .with_limit(2)
        .with_sort(SortTarget::Key, SortOrder::Descend);
    let response = client.get("key/", Some(options)).await.expect(EXPECT_RESPONSE);
    assert_eq!(
        (response.kvs()[0].key(), response.count(), response.more()),
        (&b"key/7"[..], 7, true)
    );
    let old = client.get("key/1", Some(GetOptions::new().with_revision(first))).await;
    assert_eq!(old.expect(EXPECT_RESPONSE).kvs()[0].value(), b"one");
    let options = DeleteOptions::new().with_range("key/4").with_prev_key();
    let gone = client.delete("key/2", Some(options)).await.expect(EXPECT_RESPONSE);
    assert_eq!((gone.deleted(), gone.prev_kvs()[1].value()), (2, &b"7"[..]));

    let compact = Some(CompactionOptions::new().with_physical());
    client.compact(first + 1, compact).await.expect(EXPECT_RESPONSE);
    let old = client.get("key/1", Some(GetOptions::new().with_revision(first))).await;
    let text = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(expect_status(old), (tonic::Code::OutOfRange, text.to_owned()));
    let empty = client.put("", "x", None).await;
    let text = "etcdserver: key is not provided";
    assert_eq!(expect_status(empty), (tonic::Code::InvalidArgument, text.to_owned()));
}

async fn transactions(mut client: Client) {
    client.put("txn", "1", None).await.expect(EXPECT_RESPONSE);
    let txn = Txn::new()
        .when([Compare::value("txn", CompareOp::Equal, "1")])
        .and_then([TxnOp::put("txn", "2", None), TxnOp::get("txn", None)])
        .or_else([TxnOp::txn(Txn::new().and_then([TxnOp::delete("txn", None)]))]);
    for succeeds in [true, false] {
        let response = client.txn(txn.clone()).await.expect(EXPECT_RESPONSE);
        assert_eq!(response.succeeded(), succeeds);
        match &response.op_responses()[..] {
            [TxnOpResponse::Put(_), TxnOpResponse::Get(get)] => {
                assert_eq!((get.kvs()[0].value(), succeeds), (&b"2"[..], true));
            }
            [TxnOpResponse::Txn(inner)] => {
                let TxnOpResponse::Delete(delete) = &inner.op_responses()[0] else { panic!() };
                assert_eq!((delete.deleted(), succeeds), (1, false));
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Reads at least `count` events of a watch, as text.
async fn events(stream: &mut WatchStream, count: usize) -> Vec<String> {
    let mut out = Vec::new();
    while out.len() < count {
        let response = stream.message().await.expect(EXPECT_RESPONSE).expect("the watch is open");
        assert!(!response.canceled(), "{}", response.cancel_reason());
        for event in response.events() {
            let kv = event.kv().expect("a key");
            let key = kv.key_str().expect("text");
            let value = kv.value_str().expect("text");
            out.push(format!("{:?} {key}={value}", event.event_type()));
        }
    }
    out
}

async fn watches(mut client: Client) {
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut stream = client.watch("watch/", Some(options)).await.expect(EXPECT_RESPONSE);
    client.put("watch/a", "1", None).await.expect(EXPECT_RESPONSE);
    client.delete("watch/a", None).await.expect(EXPECT_RESPONSE);
    assert_eq!(events(&mut stream, 2).await, ["Put watch/a=1", "Delete watch/a="]);
    stream.request_progress().await.expect(EXPECT_RESPONSE);
    let response = stream.message().await.expect(EXPECT_RESPONSE).expect("the watch is open");
    assert!(response.events().is_empty() && response.header().expect("a header").revision() > 1);
    // A watch on compacted history is cancelled with the reason and the revision from which it can
    // resume.
    let options = WatchOptions::new().with_start_revision(1);
    let mut old = client.watch("watch/a", Some(options)).await.expect(EXPECT_RESPONSE);
    loop {
        let response = old.message().await.expect(EXPECT_RESPONSE).expect("the watch is open");
        if response.canceled() {
            assert!(response.compact_revision() > 1);
            break;
        }
    }
    // Many events arrive in several messages.
    let mut stream = client
        .watch("many/", Some(WatchOptions::new().with_prefix()))
        .await
        .expect(EXPECT_RESPONSE);
    for i in 0..200 {
        client.put(format!("many/{i}"), "x", None).await.expect(EXPECT_RESPONSE);
    }
    let want: Vec<String> = (0..200).map(|i| format!("Put many/{i}=x")).collect();
    assert_eq!(events(&mut stream, 200).await, want);
}

async fn leases(mut client: Client) {
    let id = client.lease_grant(600, None).await.expect(EXPECT_RESPONSE).id();
    let leased = Some(PutOptions::new().with_lease(id));
    client.put("leased", "x", leased.clone()).await.expect(EXPECT_RESPONSE);
    let (mut keeper, mut kept) = client.lease_keep_alive(id).await.expect(EXPECT_RESPONSE);
    keeper.keep_alive().await.expect(EXPECT_RESPONSE);
    assert_eq!(kept.message().await.expect(EXPECT_RESPONSE).expect("a response").ttl(), 600);
    let keys = Some(LeaseTimeToLiveOptions::new().with_keys());
    let left = client.lease_time_to_live(id, keys).await.expect(EXPECT_RESPONSE);
    assert_eq!((left.granted_ttl(), left.keys()), (600, &[b"leased".to_vec()][..]));
    assert!(client.leases().await.expect(EXPECT_RESPONSE).leases().iter().any(|l| l.id() == id));
    client.lease_revoke(id).await.expect(EXPECT_RESPONSE);
    assert_eq!(client.get("leased", None).await.expect(EXPECT_RESPONSE).count(), 0);
    let text = "etcdserver: requested lease not found";
    assert_eq!(
        expect_status(client.lease_revoke(id).await),
        (tonic::Code::NotFound, text.to_owned())
    );
    assert_eq!(expect_status(client.put("leased", "x", leased).await).1, text);

    let id = client.lease_grant(1, None).await.expect(EXPECT_RESPONSE).id();
    let mut stream = client.watch("brief", None).await.expect(EXPECT_RESPONSE);
    client.put("brief", "x", Some(PutOptions::new().with_lease(id))).await.expect(EXPECT_RESPONSE);
    assert_eq!(events(&mut stream, 2).await, ["Put brief=x", "Delete brief="]);
}

/// The crate's own lock and election calls need server-side services. A server without them must
/// reject the call and keep running.
async fn services(mut client: Client) {
    match client.lock("service-lock", None).await {
        Ok(locked) => drop(client.unlock(locked.key()).await.expect(EXPECT_RESPONSE)),
        Err(Error::GRpcStatus(status)) => assert_eq!(status.code(), tonic::Code::Unimplemented),
        Err(other) => panic!("{other}"),
    }
    let lease = client.lease_grant(60, None).await.expect(EXPECT_RESPONSE).id();
    match client.campaign("service-election", "x", lease).await {
        Ok(won) => {
            let leader = won.leader().expect("a leader").clone();
            let option = ResignOptions::new().with_leader(leader);
            client.resign(Some(option)).await.expect(EXPECT_RESPONSE);
        }
        Err(Error::GRpcStatus(status)) => assert_eq!(status.code(), tonic::Code::Unimplemented),
        Err(other) => panic!("{other}"),
    }
    client.lease_revoke(lease).await.expect(EXPECT_RESPONSE);
}

/// A position in a lock queue: a leased key. The client with the oldest key under the prefix is the
/// holder.
struct QueueEntry {
    client: Client,
    prefix: String,
    key: String,
    lease: i64,
    revision: i64,
}

impl QueueEntry {
    async fn enqueue(endpoints: &[String], prefix: &str, value: &str) -> Self {
        let mut client = connect(endpoints).await;
        let lease = client.lease_grant(60, None).await.expect(EXPECT_RESPONSE).id();
        let key = format!("{prefix}/{lease:x}");
        let put = TxnOp::put(key.clone(), value, Some(PutOptions::new().with_lease(lease)));
        let txn = Txn::new()
            .when([Compare::create_revision(key.clone(), CompareOp::Equal, 0)])
            .and_then([put]);
        let response = client.txn(txn).await.expect(EXPECT_RESPONSE);
        assert!(response.succeeded());
        let revision = response.header().expect("a header").revision();
        Self { client, prefix: format!("{prefix}/"), key, lease, revision }
    }

    /// Waits until the key just before this one is deleted, and repeats that until there is none.
    async fn wait(&mut self) {
        loop {
            let options = GetOptions::new()
                .with_prefix()
                .with_max_create_revision(self.revision - 1)
                .with_sort(SortTarget::Create, SortOrder::Descend)
                .with_limit(1);
            let before =
                self.client.get(self.prefix.clone(), Some(options)).await.expect(EXPECT_RESPONSE);
            let Some(kv) = before.kvs().first() else { return };
            let from = before.header().expect("a header").revision() + 1;
            let options = WatchOptions::new()
                .with_start_revision(from)
                .with_filters([WatchFilterType::NoPut]);
            let mut stream =
                self.client.watch(kv.key(), Some(options)).await.expect(EXPECT_RESPONSE);
            events(&mut stream, 1).await;
        }
    }

    async fn release(mut self) {
        self.client.lease_revoke(self.lease).await.expect(EXPECT_RESPONSE);
    }
}

async fn lock(endpoints: &[String]) {
    let mut tasks = Vec::new();
    for _ in 0..6 {
        let endpoints = endpoints.to_vec();
        tasks.push(tokio::spawn(async move {
            let mut turn = QueueEntry::enqueue(&endpoints, "lock", "").await;
            turn.wait().await;
            // The mark must not exist yet, and is written only while the lock is held.
            let held = Compare::create_revision(turn.key.clone(), CompareOp::Equal, turn.revision);
            let alone = Compare::create_revision("inside", CompareOp::Equal, 0);
            let enter = Txn::new().when([held, alone]).and_then([TxnOp::put("inside", "x", None)]);
            assert!(turn.client.txn(enter).await.expect(EXPECT_RESPONSE).succeeded(), "not alone");
            turn.client.delete("inside", None).await.expect(EXPECT_RESPONSE);
            turn.release().await;
        }));
    }
    for task in tasks {
        task.await.expect("a task ends well");
    }
}

async fn election(endpoints: &[String]) {
    let mut client = connect(endpoints).await;
    let options = WatchOptions::new().with_prefix();
    let mut observed = client.watch("election/", Some(options)).await.expect(EXPECT_RESPONSE);
    let mut one = QueueEntry::enqueue(endpoints, "election", "one").await;
    one.wait().await;
    let mut two = QueueEntry::enqueue(endpoints, "election", "two").await;
    let oldest = || {
        let order =
            GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
        Some(order.with_limit(1))
    };
    let leader = client.get("election/", oldest()).await.expect(EXPECT_RESPONSE);
    assert_eq!(leader.kvs()[0].value(), b"one");
    one.release().await;
    two.wait().await;
    let leader = client.get("election/", oldest()).await.expect(EXPECT_RESPONSE);
    assert_eq!(leader.kvs()[0].value(), b"two");
    two.release().await;
    assert_eq!(events(&mut observed, 4).await.len(), 4);
}

async fn maintenance(mut client: Client, members: usize) {
    let list = client.member_list().await.expect(EXPECT_RESPONSE);
    assert_eq!(list.members().len(), members);
    assert_eq!(client.status().await.expect(EXPECT_RESPONSE).version(), "3.7.5");
    assert_ne!(client.hash_kv(0).await.expect(EXPECT_RESPONSE).hash(), 0);
    client.defragment().await.expect(EXPECT_RESPONSE);
    let alarms =
        client.alarm(AlarmAction::Get, AlarmType::None, None).await.expect(EXPECT_RESPONSE);
    assert!(alarms.alarms().is_empty());
    let mut snapshot = client.snapshot().await.expect(EXPECT_RESPONSE);
    let mut got = 0;
    let mut left = 1;
    while let Some(chunk) = snapshot.message().await.expect(EXPECT_RESPONSE) {
        got += chunk.blob().len();
        left = chunk.remaining_bytes();
    }
    assert!(got > 0 && left == 0, "{got} bytes, {left} left");
}

/// Checks that writes continue after a member is killed (the leader, if there are three), and that
/// a new watch receives all of them.
async fn crash(endpoints: &[String]) {
    let mut client = connect(endpoints).await;
    let first = client.put("crash/0", "x", None).await.expect(EXPECT_RESPONSE);
    let first = first.header().expect("a header").revision();
    request_fault("crash");
    if endpoints.len() == 1 {
        request_fault("revive");
    }
    for i in 1..=20 {
        // The crate does not retry calls. Writing the same value twice is harmless here.
        while client.put(format!("crash/{i}"), "x", None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let options = WatchOptions::new().with_prefix().with_start_revision(first);
    let mut stream = loop {
        match client.watch("crash/", Some(options.clone())).await {
            Ok(stream) => break stream,
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| last != "Put crash/20=x") {
        seen.extend(events(&mut stream, 1).await);
        seen.dedup();
    }
    let want: Vec<String> = (0..=20).map(|i| format!("Put crash/{i}=x")).collect();
    assert_eq!(seen, want);
    if endpoints.len() > 1 {
        request_fault("revive");
    }
}
