//! The `h2` crate's client talks to the state machine through a pipe with arbitrary read and write
//! sizes.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::client;
use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Backpressure, Connection, Inbound, Limits, StreamEvent, Time};
use proptest::prelude::*;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

const LIMITS: Limits = Limits {
    streams_max: 50,
    stream_window: 70_000,
    connection_window: 100_000,
    header_bytes_max: 16 << 10,
    keepalive: KeepaliveConfig {
        ping_min: Duration::from_secs(5),
        interval: Duration::from_secs(7_200),
        timeout: Duration::from_secs(20),
    },
};

/// A test call: the client sends `request_bytes` bytes and receives `chunks` chunks of
/// `chunk_bytes` each.
#[derive(Clone, Debug)]
struct CallSpec {
    request_bytes: usize,
    chunks: usize,
    chunk_bytes: usize,
}

impl CallSpec {
    fn path(&self) -> String {
        format!("/{}/{}/{}", self.request_bytes, self.chunks, self.chunk_bytes)
    }

    fn from_path(path: &[u8]) -> CallSpec {
        let path = std::str::from_utf8(path).unwrap();
        let numbers: Vec<usize> = path[1..].split('/').map(|part| part.parse().unwrap()).collect();
        CallSpec { request_bytes: numbers[0], chunks: numbers[1], chunk_bytes: numbers[2] }
    }
}

/// The server's state of one call.
struct ServerCall {
    call: CallSpec,
    got: usize,
    /// Chunks left to send. `None` until the request has been read.
    left: Option<usize>,
}

/// Serves a connection until the client closes it. It keeps reading while it cannot write, because
/// the client may be waiting for that.
/// It turns backpressure on or off after every `toggle_reads` reads.
async fn serve(mut stream: DuplexStream, read_max: usize, toggle_reads: usize) {
    let mut reads = 0;
    let mut connection = Connection::new(LIMITS, Time::ZERO);
    let mut serving = BTreeMap::new();
    let mut bytes = vec![0; read_max];
    poll_fn(|cx| {
        loop {
            let mut is_stuck = connection.output().is_empty();
            if !is_stuck {
                let mut chunks = [std::io::IoSlice::new(&[]); 2];
                let count = connection.output().io_slices(&mut chunks);
                match Pin::new(&mut stream).poll_write_vectored(cx, &chunks[..count]) {
                    Poll::Ready(Ok(written)) => connection.advance_output(written),
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Pending => is_stuck = true,
                }
            }
            let mut bytes = ReadBuf::new(&mut bytes);
            match Pin::new(&mut stream).poll_read(cx, &mut bytes) {
                Poll::Pending if is_stuck => return Poll::Pending,
                Poll::Pending => {}
                Poll::Ready(_) if bytes.filled().is_empty() => return Poll::Ready(()),
                Poll::Ready(_) => connection.receive(bytes.filled(), Time::ZERO),
            }
            reads += 1;
            connection.allow_window(reads << 16);
            let is_throttled = reads / toggle_reads % 2 == 1;
            connection.set_backpressure(if is_throttled {
                Backpressure::Throttle
            } else {
                Backpressure::Off
            });
            while let Some((id, head)) = connection.next_request() {
                let serves =
                    ServerCall { call: CallSpec::from_path(head.path()), got: 0, left: None };
                serving.insert(id, serves);
                advance_one(&mut connection, id, &mut serving);
            }
            advance(&mut connection, &mut serving);
        }
    })
    .await;
    assert_eq!(connection.open_streams().count(), 0, "every stream is over");
    assert!(serving.is_empty());
    assert_eq!(connection.memory_usage().streams, 0);
}

fn advance(connection: &mut Connection, serving: &mut BTreeMap<u32, ServerCall>) {
    let mut changes: VecDeque<StreamEvent> = connection.drain_events().collect();
    while let Some(StreamEvent::Readable(id) | StreamEvent::Writable(id) | StreamEvent::Reset(id)) =
        changes.pop_front()
    {
        advance_one(connection, id, serving);
        changes.extend(connection.drain_events());
    }
}

fn advance_one(connection: &mut Connection, id: u32, serving: &mut BTreeMap<u32, ServerCall>) {
    let Some(now) = serving.get_mut(&id) else { return };
    while now.left.is_none() {
        match connection.read_data(id) {
            Inbound::Data(data) => {
                assert!(data.iter().all(|byte| *byte == id as u8));
                if now.got == 0 && id % 4 == 1 {
                    connection.release_ahead(id, now.call.request_bytes - data.len());
                }
                now.got += data.len();
            }
            Inbound::Pending => return,
            Inbound::End => {
                assert_eq!(now.got, now.call.request_bytes);
                if now.call.chunks == 1 {
                    let data = vec![id as u8; now.call.chunk_bytes];
                    let (front, back) = data.split_at(now.call.chunk_bytes / 3);
                    connection.send_unary_response(
                        id,
                        &[(b"content-type", b"a")],
                        [front, back],
                        &[(b"grpc-status", b"0")],
                    );
                    serving.remove(&id);
                    return;
                }
                connection.send_headers(id, 200, &[(b"content-type", b"a")], false);
                now.left = Some(now.call.chunks);
            }
            Inbound::Closed => panic!("the client does not cancel"),
        }
    }
    while now.left > Some(0) {
        match connection.has_send_capacity(id) {
            Some(true) => {}
            Some(false) => return,
            None => panic!("the client does not cancel"),
        }
        connection.send(id, vec![id as u8; now.call.chunk_bytes].into());
        now.left = now.left.map(|left| left - 1);
    }
    connection.finish(id, &[(b"grpc-status", b"0")]);
    serving.remove(&id);
}

async fn run_call(client: client::SendRequest<Bytes>, call: CallSpec) {
    let mut client = client.ready().await.unwrap();
    let request = http::Request::post(format!("http://a{}", call.path())).body(()).unwrap();
    let (response, mut body) = client.send_request(request, call.request_bytes == 0).unwrap();
    let id = u32::from(response.stream_id()) as u8;
    if call.request_bytes > 0 {
        body.send_data(vec![id; call.request_bytes].into(), true).unwrap();
    }
    let response = response.await.unwrap();
    assert_eq!(response.status(), 200);
    let mut body = response.into_body();
    let mut got = 0;
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        assert!(data.iter().all(|byte| *byte == id));
        got += data.len();
        body.flow_control().release_capacity(data.len()).unwrap();
    }
    assert_eq!(got, call.chunks * call.chunk_bytes);
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

async fn run_session(
    calls: Vec<CallSpec>,
    pipe: usize,
    read_max: usize,
    window: u32,
    toggle_reads: usize,
) {
    let (near, far) = tokio::io::duplex(pipe);
    let server = serve(far, read_max, toggle_reads);
    let client = async {
        let mut builder = client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(window.max(65_535));
        let (client, connection) = builder.handshake(near).await.unwrap();
        let calls = futures_util::future::join_all(
            calls.into_iter().map(|call| run_call(client.clone(), call)),
        );
        drop(client);
        let (connection, _) = tokio::join!(connection, calls);
        connection.unwrap();
    };
    let both = async { tokio::join!(server, client) };
    tokio::time::timeout(Duration::from_secs(5), both).await.expect("no deadlock");
}

fn call_strategy() -> impl Strategy<Value = CallSpec> {
    let size = || prop_oneof![Just(0_usize), 1..100_usize, 16_000..17_000_usize, 0..200_000_usize];
    (size(), 0..6_usize, size()).prop_map(|(request_bytes, chunks, chunk_bytes)| CallSpec {
        request_bytes,
        chunks,
        chunk_bytes: chunk_bytes / (chunks + 1),
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 12, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn every_call_gets_a_response(
        calls in prop::collection::vec(call_strategy(), 1..30),
        pipe in prop_oneof![1..50_usize, 1_000..100_000_usize],
        read_max in prop_oneof![1..20_usize, 1_000..70_000_usize],
        window in prop_oneof![1..1_000_u32, 10_000..1_000_000_u32],
        toggle_reads in prop_oneof![Just(usize::MAX), 40..400_usize],
    ) {
        // Large bodies in tiny reads or writes would take minutes.
        let calls = calls.into_iter().take(if pipe.min(read_max) < 50 || window < 1_000 { 2 } else { 30 }).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(run_session(calls, pipe, read_max, window, toggle_reads));
    }
}
