//! Generated calls and watches go to the proxy and to a twin of its member. The responses must be
//! the same, whatever the proxy caches, shares, resumes or prefixes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use madsim::time::{sleep, timeout};
use norn_node::Method;
use norn_proto::etcdserverpb::request_op::Request;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::{etcdserverpb as pb, mvccpb};
use norn_server::platform::runtime::simulated as world;
use prost::Message;

use super::{Check, MEMBER, PROXY, SETTLING_TIME, Setup, TWIN, call, connect, describe};
use crate::cluster_tier::channel::{Channel, WatchStream};
use crate::workload::wire::{compare_mod_revision, put, watch_cancel};

const STEPS: usize = 60;
const KEYS: [&str; 3] = ["a", "b", "c"];
/// The keys just before and after the namespace.
const NEIGHBOURS: [&str; 2] = ["tenant.", "tenant0"];
/// The revision at which both members have no keys that clients can see.
const FIRST_REVISION: i64 = 3;
const LEASE: i64 = 7;
/// The proxy's first backoff is a second.
const RECONNECTION_TIME: Duration = Duration::from_millis(2_100);

/// What a watcher has received, however it was split into responses.
#[derive(Debug, PartialEq)]
enum Received {
    Created,
    Event(Box<mvccpb::Event>),
    Canceled { compact_revision: i64 },
}

/// A watch stream to the proxy and one to the twin, which get the same requests.
struct StreamPair {
    proxied: WatchStream,
    twin: WatchStream,
    /// How many watchers were created on each.
    watchers: i64,
}

impl StreamPair {
    fn send(&self, request: &Bytes) {
        self.proxied.send(request);
        self.twin.send(request);
    }
}

struct Episode {
    setup: Setup,
    twin: Channel,
    streams: Vec<StreamPair>,
    revision: i64,
}

pub(super) async fn run(setup: Setup) -> Check {
    // An unread stream holds back the calls of its connection, so each has its own. Simulated
    // connections have no ports, and a member takes the last from an address for that of a call.
    let open = async |host| connect(host).await.watch();
    let mut streams = Vec::new();
    for _ in 0..2 {
        let proxied = open(PROXY).await;
        let twin = open(TWIN).await;
        streams.push(StreamPair { proxied, twin, watchers: 0 });
    }

    let twin = connect(TWIN).await;
    write_initial_keys(&setup, &twin).await?;

    let mut episode = Episode { setup, twin, streams, revision: FIRST_REVISION };

    let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 10_000 };
    let take_header = |response: &mut pb::LeaseGrantResponse| response.header.take();
    episode.compare(Method::LeaseGrant, grant, take_header).await?;

    for _ in 0..STEPS {
        if episode.setup.keeps_next_step() {
            episode.step().await?;
        }
    }
    episode.settle().await?;

    // The proxy must not have touched the keys outside its namespace.
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let count = async |channel| {
        call::<pb::RangeResponse>(channel, Method::Range, &all).await.map(|response| response.count)
    };
    let neighbours = if episode.setup.namespace.is_empty() { 0 } else { NEIGHBOURS.len() as i64 };
    require_eq!(count(&episode.setup.member).await?, count(&episode.twin).await? + neighbours);
    Ok(())
}

/// Brings both sides to `FIRST_REVISION`, with no key that clients can see.
async fn write_initial_keys(setup: &Setup, twin: &Channel) -> Check {
    let has_namespace = !setup.namespace.is_empty();
    if has_namespace {
        for key in NEIGHBOURS {
            call::<()>(&setup.member, Method::Put, &put(&key.into(), &Bytes::new(), 0)).await?;
        }
    }

    // A side without neighbours needs the same number of revisions.
    put_and_delete(twin).await?;
    if !has_namespace {
        put_and_delete(&setup.member).await?;
    }
    Ok(())
}

async fn put_and_delete(channel: &Channel) -> Check {
    call::<()>(channel, Method::Put, &put(&"a".into(), &Bytes::new(), 0)).await?;
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    call::<()>(channel, Method::DeleteRange, &delete).await
}

impl Episode {
    async fn step(&mut self) -> Check {
        let stream = self.setup.rng.below(self.streams.len() as u64) as usize;
        match self.setup.rng.below(30) {
            0..=5 => self.create_watcher(stream).await,
            6 if self.streams[stream].watchers > 0 => self.cancel_watcher(stream).await,
            7 => self.compact().await,
            8 => self.write_while_disconnected().await,
            9 => self.list_leased_keys().await,
            10..=12 => self.race().await,
            _ => self.make_key_request().await,
        }
    }

    async fn cancel_watcher(&mut self, stream: usize) -> Check {
        self.settle().await?;

        let id = self.setup.rng.below(self.streams[stream].watchers as u64) as i64;
        self.setup.note(format!("cancel watcher {id} of stream {stream}"));
        self.streams[stream].send(&watch_cancel(id));
        self.settle().await
    }

    async fn compact(&mut self) -> Check {
        self.settle().await?;

        let request = pb::CompactionRequest { revision: self.draw_revision(), physical: true };
        let take_header = |response: &mut pb::CompactionResponse| response.header.take();
        self.compare(Method::Compact, request, take_header).await
    }

    async fn list_leased_keys(&mut self) -> Check {
        let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let normalize = |response: &mut pb::LeaseTimeToLiveResponse| {
            response.ttl = 0;
            response.keys.sort();
            response.header.take()
        };
        self.compare(Method::LeaseTimeToLive, request, normalize).await
    }

    /// Makes a random range, put, delete or transaction.
    async fn make_key_request(&mut self) -> Check {
        match self.draw_request(0) {
            Request::RequestRange(request) => {
                let take_header = |response: &mut pb::RangeResponse| response.header.take();
                self.compare(Method::Range, request, take_header).await
            }
            Request::RequestPut(request) => {
                let take_header = |response: &mut pb::PutResponse| response.header.take();
                self.compare(Method::Put, request, take_header).await
            }
            Request::RequestDeleteRange(request) => {
                let take_header = |response: &mut pb::DeleteRangeResponse| response.header.take();
                self.compare(Method::DeleteRange, request, take_header).await
            }
            Request::RequestTxn(request) => {
                let take_header = |response: &mut pb::TxnResponse| response.header.take();
                self.compare(Method::Txn, request, take_header).await
            }
        }
    }

    /// Makes a call on both sides. `take_header` removes what may differ.
    async fn compare<R: Message + Default + PartialEq + std::fmt::Debug>(
        &mut self,
        method: Method,
        request: impl Message + std::fmt::Debug,
        take_header: impl Fn(&mut R) -> Option<pb::ResponseHeader>,
    ) -> Check {
        self.setup.note(format!("{request:?}").split_whitespace().collect::<Vec<_>>().join(" "));

        let normalize = |mut response: R| {
            let revision = take_header(&mut response).map(|header| header.revision);
            (revision, response)
        };
        let expected = call(&self.twin, method, &request).await.map(normalize);
        let actual = call(&self.setup.proxy, method, &request).await.map(normalize);
        require_eq!(actual, expected);

        if let Ok((Some(revision), _)) = expected {
            self.revision = revision;
        }
        Ok(())
    }

    fn draw_revision(&mut self) -> i64 {
        (self.revision - self.setup.rng.below(6) as i64).max(FIRST_REVISION + 1)
    }

    /// Draws a key range. There are few of them, so that reads are cached and watches are shared.
    fn draw_range(&mut self) -> (Bytes, Bytes) {
        let ranges = [("a", ""), ("b", ""), ("a", "c"), ("b", "\0"), ("\0", "\0")];
        let (key, end) = *self.setup.rng.pick(&ranges);
        (key.into(), end.into())
    }

    fn draw_request(&mut self, depth: u64) -> Request {
        let (key, range_end) = self.draw_range();
        let revision = self.draw_revision();
        let rng = &mut self.setup.rng;
        let prev_kv = rng.chance_permille(500);

        match rng.below(if depth < 2 { 10 } else { 8 }) {
            0..=3 => Request::RequestRange(pb::RangeRequest {
                key,
                range_end,
                revision: if rng.chance_permille(200) { revision } else { 0 },
                keys_only: rng.chance_permille(100),
                serializable: rng.chance_permille(800),
                ..Default::default()
            }),
            4..=6 => {
                let key = Bytes::from(*rng.pick(&KEYS));
                let len = *rng.pick(&[1, 1, 1, 20_000]);
                let value = format!("{:len$}", rng.below(1_000)).into();
                let request = put(&key, &value, *rng.pick(&[0, LEASE]));
                Request::RequestPut(pb::PutRequest { prev_kv, ..request })
            }
            7 => {
                // Like etcd, a member misses the puts that such a delete of their transaction
                // covers. In a namespace the range has an end, and they are rejected.
                let range_end = if depth > 0 && range_end == "\0" { "z".into() } else { range_end };
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
            }
            _ => {
                let compare = compare_mod_revision(&key, *rng.pick(&[0, revision]));
                let [success, failure] = [rng.below(3), rng.below(3)].map(|count| {
                    let op = |_| pb::RequestOp { request: Some(self.draw_request(depth + 1)) };
                    (0..count).map(op).collect()
                });
                let compare = vec![pb::Compare { range_end, ..compare }];
                Request::RequestTxn(pb::TxnRequest { compare, success, failure })
            }
        }
    }

    async fn create_watcher(&mut self, stream: usize) -> Check {
        let (key, range_end) = self.draw_range();
        let past = self.draw_revision();
        let rng = &mut self.setup.rng;

        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: *rng.pick(&[0, past, self.revision + 1, self.revision + 3]),
            filters: rng.pick(&[&[][..], &[], &[0], &[1]]).to_vec(),
            prev_kv: rng.chance_permille(500),
            fragment: rng.chance_permille(200),
            ..Default::default()
        };
        self.setup.note(format!("stream {stream}: {create:?}"));

        // Only a watcher with a start revision may race with the next writes.
        let begins_now = create.start_revision == 0;
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.streams[stream].send(&request.encode_to_vec().into());
        self.streams[stream].watchers += 1;
        if begins_now { self.settle().await } else { Ok(()) }
    }

    /// Reads race with a write and with one that fails. What they leave in the cache is read next.
    async fn race(&mut self) -> Check {
        let (key, range_end) = self.draw_range();
        let read = pb::RangeRequest { key, range_end, serializable: true, ..Default::default() };

        let Setup { rng, proxy, .. } = &mut self.setup;
        let twin = &self.twin;
        let written_key = Bytes::from(*rng.pick(&KEYS));
        let value = Bytes::from(rng.below(1_000).to_string());
        let write = put(&written_key, &value, 0);
        let [first, second, third] = [(); 3].map(|()| Duration::from_micros(rng.below(4_000)));

        let rejected = pb::PutRequest { lease: LEASE + 1, ..write.clone() };

        let (read_result, written, _) = tokio::join!(
            biased;
            sleep(first).then(|()| call::<()>(proxy, Method::Range, &read)),
            sleep(second).then(|()| call::<()>(proxy, Method::Put, &write)),
            sleep(third).then(|()| call::<()>(proxy, Method::Put, &rejected)),
        );
        let twin_result = call::<()>(twin, Method::Put, &write).await;
        read_result.and(written).and(twin_result)?;

        self.revision += 1;
        self.setup.note(format!("a race with {write:?}"));

        let take_header = |response: &mut pb::RangeResponse| response.header.take();
        self.compare(Method::Range, read, take_header).await
    }

    /// The proxy must resume its watches without a gap, and on a member that lags without a repeat.
    async fn write_while_disconnected(&mut self) -> Check {
        self.settle().await?;

        let members = self.setup.members.clone();
        let links = |from: usize, to: &[usize]| {
            to.iter().flat_map(|to| [(from, *to), (*to, from)]).collect::<Vec<_>>()
        };

        // Only a follower can be made to lag.
        let chosen = self.setup.rng.below(members.end as u64) as usize;
        let status: pb::StatusResponse = call(&connect(chosen).await, Method::Status, &()).await?;
        let lags = chosen != MEMBER
            && status.header.is_some_and(|header| header.member_id != status.leader);
        let others: Vec<_> = members.filter(|member| !lags || *member != chosen).collect();

        if lags {
            self.setup.note(format!("n{} lags, and becomes the proxy's only member", chosen + 1));
            world::reject(links(chosen, &[&others[..], &[PROXY]].concat()));

            sleep(RECONNECTION_TIME).await;
            self.write_directly().await?;
            sleep(SETTLING_TIME).await;

            world::heal_links();
            world::reject(links(chosen, &others));
        }

        self.setup.note("the proxy loses its member".into());
        world::reject(links(PROXY, &others));
        self.write_directly().await?;
        sleep(if lags { RECONNECTION_TIME } else { Duration::ZERO }).await;

        world::heal_links();
        sleep(RECONNECTION_TIME * if lags { 3 } else { 1 }).await;
        self.settle().await
    }

    async fn write_directly(&mut self) -> Check {
        for _ in 0..self.setup.rng.below(3) {
            let key = *self.setup.rng.pick(&KEYS);
            let value = Bytes::from("direct");
            let stored = put(&self.setup.stored_key(key), &value, 0);

            call::<()>(&self.setup.member, Method::Put, &stored).await?;
            call::<()>(&self.twin, Method::Put, &put(&key.into(), &value, 0)).await?;

            self.revision += 1;
        }
        Ok(())
    }

    /// Reads the streams until they are silent. Between two calls their client is a slow one.
    async fn settle(&mut self) -> Check {
        for StreamPair { proxied, twin, .. } in &mut self.streams {
            require_eq!(drain(proxied).await?, drain(twin).await?);
        }
        Ok(())
    }
}

/// Reads a stream until it is silent. Returns what each watcher has received, by watch ID.
async fn drain(stream: &mut WatchStream) -> Check<BTreeMap<i64, Vec<Received>>> {
    let mut watchers = BTreeMap::<i64, Vec<Received>>::new();
    while let Ok(response) = timeout(SETTLING_TIME, stream.recv()).await {
        let response = response.map_err(describe)?.ok_or("the stream has ended")?;
        let pb::WatchResponse { watch_id, created, canceled, compact_revision, events, .. } =
            response;

        let mut receive = |item| watchers.entry(watch_id).or_default().push(item);
        if created {
            receive(Received::Created);
        }
        for event in events {
            receive(Received::Event(Box::new(event)));
        }
        if canceled {
            receive(Received::Canceled { compact_revision });
        }
    }
    Ok(watchers)
}
