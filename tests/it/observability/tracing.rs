//! Tracing: spans of requests, as an OpenTelemetry collector receives them.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::read::GzDecoder;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use norn_tests::command::{find_tool, server_is_etcd};
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(30);

// OTLP messages, with only the fields that the tests need.
#[derive(Clone, PartialEq, Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}
#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(bytes = "vec", tag = "1")]
    resource: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}
#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}
#[derive(Clone, PartialEq, Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(fixed64, tag = "7")]
    start: u64,
    #[prost(fixed64, tag = "8")]
    end: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<Attribute>,
}
#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AttributeValue>,
}
#[derive(Clone, PartialEq, Message)]
struct AttributeValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(bool, optional, tag = "2")]
    boolean: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    number: Option<i64>,
}

async fn handle_export(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    exports: mpsc::UnboundedSender<(HeaderMap, ExportRequest)>,
) {
    let headers = request.headers().clone();
    let path = request.uri().path().to_owned();
    assert_eq!(path, "/opentelemetry.proto.collector.trace.v1.TraceService/Export");
    let mut body = request.into_body();
    let mut bytes = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        bytes.extend_from_slice(&chunk);
    }
    let message = bytes.split_off(5);
    let message = match bytes[0] {
        0 => message.to_vec(),
        _ => gunzip(&message),
    };
    exports.send((headers, ExportRequest::decode(&message[..]).unwrap())).unwrap();
    let response = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut out = respond.send_response(response, false).unwrap();
    // These five bytes are an empty gRPC message.
    out.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    out.send_trailers(trailers).unwrap();
}

/// Starts a collector. Returns its address, and the exports that it receives.
async fn start_collector() -> (String, mpsc::UnboundedReceiver<(HeaderMap, ExportRequest)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (exports, received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let exports = exports.clone();
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((request, respond))) = connection.accept().await {
                    tokio::spawn(handle_export(request, respond, exports.clone()));
                }
            });
        }
    });
    (address, received)
}

#[tokio::test]
async fn put_span_has_a_child_for_each_phase() {
    if server_is_etcd() {
        return; // etcd's spans have different children.
    }
    let (address, mut exports) = start_collector().await;
    let setup = ServerSetup::single_member()
        .flag("--enable-distributed-tracing=true")
        .flag(format!("--distributed-tracing-address={address}"))
        .flag("--distributed-tracing-service-name=store")
        .flag("--distributed-tracing-instance-id=one")
        .flag("--distributed-tracing-sampling-rate=1000000");
    let server = Server::start_with(setup);
    server.client().put(put("k", "v")).await.unwrap();
    let (resource, spans) = loop {
        let export = tokio::time::timeout(TIMEOUT, exports.recv()).await.expect("spans in time");
        let group = export.unwrap().1.resource_spans.remove(0);
        let spans = group.scope_spans[0].spans.clone();
        if spans.iter().any(|span| span.name == "etcdserverpb.KV/Put") {
            break (group.resource, spans);
        }
    };
    for name in ["store", "one"] {
        assert!(resource.windows(name.len()).any(|part| part == name.as_bytes()), "{name}");
    }
    let whole = spans.iter().find(|span| span.name == "etcdserverpb.KV/Put").unwrap();
    let parts: Vec<&Span> =
        spans.iter().filter(|span| span.parent == whole.id && span.name != "put").collect();
    let names: Vec<&str> = parts.iter().map(|span| span.name.as_str()).collect();
    // A single member is its own quorum, so a write waits only for its disk.
    assert_eq!(names, ["queue", "disk", "apply", "reply"]);
    assert!(whole.trace.len() == 16 && whole.parent.is_empty());
    assert!(parts.iter().all(|part| part.trace == whole.trace));
    assert_eq!(parts[0].start, whole.start);
    assert!(parts.windows(2).all(|pair| pair[0].end == pair[1].start));
    assert_eq!(parts.last().unwrap().end, whole.end);
}

/// Sends every kind of operation, and returns their spans with the names of their parents.
async fn operation_spans(setup: ServerSetup) -> BTreeSet<String> {
    const OPERATIONS: [&str; 10] = [
        "put",
        "range",
        "range_streaming",
        "delete_range",
        "txn",
        "compact",
        "lease_grant",
        "lease_renew",
        "lease_revoke",
        "watch",
    ];
    let (address, mut exports) = start_collector().await;
    let mut setup = setup
        .with_short_timeouts()
        .flag("--enable-distributed-tracing=true")
        .flag(format!("--distributed-tracing-address={address}"))
        .flag("--distributed-tracing-sampling-rate=1000000");
    setup.variables.push(("OTEL_BSP_SCHEDULE_DELAY".into(), "100".into()));
    let server = Server::start_with(setup);
    let client = server.client();
    client.put(put("k", "v")).await.unwrap();
    norn_tests::http::post(&server.client_address(), "/v3/kv/put", br#"{"key":"anNvbg=="}"#);
    client.range(prefix("k")).await.unwrap();
    assert!(client.range_stream(prefix("k")).await.1.is_none());
    client.txn(txn(vec![], vec![op_put(put("t", "v"))], vec![op_get(get("t"))])).await.unwrap();
    client.txn(txn(vec![], vec![op_get(get("t"))], vec![])).await.unwrap();
    client.delete(del_prefix("t")).await.unwrap();
    client.compact(2).await.unwrap();
    client.lease_grant(7, 60).await.unwrap();
    client.keep_alive(7).await.unwrap();
    client.lease_revoke(7).await.unwrap();
    let mut watches = client.watch(watch_prefix("w")).await;
    // etcd ends the span of a watch when the watch is cancelled.
    watches.cancel(0).await;
    watches.next().await;
    drop(watches);
    let mut spans: Vec<Span> = Vec::new();
    loop {
        let described: BTreeSet<String> =
            (spans.iter().filter(|span| OPERATIONS.contains(&&*span.name)))
                .filter_map(|span| {
                    let parent = spans
                        .iter()
                        .find(|parent| parent.id == span.parent && parent.trace == span.trace)?;
                    Some(format!("{} in {}: {:?}", span.name, parent.name, span.attributes))
                })
                .collect();
        if described.len() == OPERATIONS.len() + 2 {
            return described;
        }
        let export = tokio::time::timeout(TIMEOUT, exports.recv()).await;
        let (_, export) = export.unwrap_or_else(|_| panic!("only {described:#?}")).unwrap();
        let scopes = export.resource_spans.into_iter().flat_map(|group| group.scope_spans);
        spans.extend(scopes.flat_map(|scope| scope.spans));
    }
}

#[tokio::test]
async fn operations_have_etcds_spans_and_attributes() {
    let ours = operation_spans(ServerSetup::default()).await;
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let theirs = operation_spans(ServerSetup::with_binary(etcd)).await;
    let different: Vec<_> = ours.symmetric_difference(&theirs).collect();
    assert!(different.is_empty(), "{different:#?}");
}

fn gunzip(message: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    GzDecoder::new(message).read_to_end(&mut all).expect("gzip");
    all
}

/// Environment variables of OpenTelemetry's specification, as etcd's exporter reads them. Flags
/// take precedence.
#[tokio::test]
async fn otel_env_vars_configure_the_exporter() {
    let (address, mut exports) = start_collector().await;
    let mut setup = ServerSetup::single_member()
        .flag("--enable-distributed-tracing=true")
        .flag(format!("--distributed-tracing-address={address}"))
        .flag("--distributed-tracing-service-name=store")
        .flag("--distributed-tracing-sampling-rate=1000000");
    setup.variables = [
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-api-key=a%20secret,tenant=t"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,deployment.environment=production"),
        ("OTEL_BSP_SCHEDULE_DELAY", "200"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .to_vec();
    let server = Server::start_with(setup);
    server.client().put(put("k", "v")).await.unwrap();
    let export = tokio::time::timeout(TIMEOUT, exports.recv()).await.expect("spans in time");
    let (headers, export) = export.unwrap();
    for (name, value) in [("x-api-key", "a secret"), ("tenant", "t"), ("grpc-encoding", "gzip")] {
        assert_eq!(headers[name], value);
    }
    let resource = &export.resource_spans[0].resource;
    let contains = |text: &str| resource.windows(text.len()).any(|part| part == text.as_bytes());
    assert!(contains("deployment.environment") && contains("production"));
    assert!(contains("store") && !contains("other"));
}
