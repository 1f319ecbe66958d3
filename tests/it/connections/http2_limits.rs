//! HTTP/2 input that Go's server accepts and other servers do not: floods of small frames, large
//! headers, and unusual authorities.

use std::process::Command;

use bytes::{BufMut, Bytes, BytesMut};
use norn_tests::command::find_tool;
use norn_tests::pb::LeaseKeepAliveRequest;
use norn_tests::port::Port;
use norn_tests::raw_grpc::{GrpcStatus, call, call_with};
use norn_tests::req::get;
use norn_tests::{Server, ServerSetup};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::{Duration, timeout};
use tonic::Code;

use crate::connections::keepalive::RawH2Connection;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of leases of one client. HTTP/2 servers commonly queue only half as many small frames.
const LEASES: i64 = 20_000;

#[tokio::test]
async fn one_client_renews_twenty_thousand_leases_at_once() {
    let server = Server::start();
    let address = server.client_address();
    let stream = TcpStream::connect(&address).await.expect("a connection");
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(1 << 24).initial_connection_window_size(1 << 24);
    builder.data_frame_budget(usize::MAX);
    let (client, connection) = builder.handshake::<_, Bytes>(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request =
        http::Request::post(format!("http://{address}/etcdserverpb.Lease/LeaseKeepAlive"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
    let mut client = client.ready().await.expect("a stream");
    let request = request.body(()).expect("headers that HTTP has");
    let (response, mut renewals) = client.send_request(request, false).expect("a call");
    for id in 1..=LEASES {
        let message = LeaseKeepAliveRequest { id: id << 32 }.encode_to_vec();
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(message.len() as u32);
        frame.put_slice(&message);
        renewals.send_data(frame.freeze(), id == LEASES).expect("window for a small frame");
    }
    let responses = async {
        let mut body = response.await?.into_body();
        let mut all = BytesMut::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            all.put_slice(&data);
        }
        Ok::<_, h2::Error>(all.freeze())
    };
    let responses =
        timeout(TIMEOUT, responses).await.expect("responses in time").expect("all responses");
    let mut rest = &responses[..];
    let count = std::iter::from_fn(|| {
        let (head, tail) = rest.split_first_chunk::<5>()?;
        rest = &tail[u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize..];
        Some(())
    });
    assert_eq!(count.count() as i64, LEASES);
}

#[test]
fn empty_data_frames_keep_connection_open() {
    let server = Server::start();
    let mut wire = RawH2Connection::connect(&server);
    wire.open_stream(1, "/etcdserverpb.Watch/Watch", false);
    wire.send_empty_frames(1, 1_000);
    wire.assert_still_serving();
}

#[tokio::test]
async fn metadata_may_be_large() {
    let server = Server::start();
    for length in [15_000, 17_000, 100_000, 1_000_000] {
        let token = vec![b'a'; length];
        let headers = [("token", &token[..])];
        let address = server.client_address();
        let ended = call(&address, "/etcdserverpb.KV/Range", &headers, &get("a")).await;
        assert_eq!(ended, Ok(GrpcStatus::new(Code::Ok, "")), "{length} bytes");
    }
}

/// A case that fails if the response completes before the client has sent all its frames. It is
/// therefore run alone, against a slow endpoint.
const RACY_CASE: &str = "increasing the flow control window to above 2^31-1 on a stream";

/// `h2spec` violates every rule of the RFC that a client can violate. The port serves only gRPC
/// here: a port that also speaks HTTP/1.1 treats other bytes as HTTP/1.1.
#[test]
fn h2spec_passes() {
    let Some(h2spec) = find_tool("NORN_TEST_H2SPEC", "h2spec") else { return };
    let http = Port::reserve().expect("a free port");
    let setup =
        ServerSetup::single_member().flag(format!("--listen-client-http-urls={}", http.url()));
    let server = Server::start_with(setup.flag("--enable-pprof"));
    let address = server.client_address();
    let (host, port) = address.rsplit_once(':').expect("a port");
    let check = |more: &[&str]| {
        let mut command = Command::new(&h2spec);
        let checked = command.args(["-h", host, "-p", port]).args(more).output();
        String::from_utf8_lossy(&checked.expect("h2spec runs").stdout).into_owned()
    };
    let all = check(&[]);
    assert!(all.contains("145 tests"), "{all}");
    let mut undecided = vec!["http2/6.9.1/3".to_owned()];
    let mut section = "";
    let mut case = "";
    for line in all.lines().skip_while(|line| !line.starts_with("Failures:")).map(str::trim) {
        if line.starts_with(|first: char| first.is_ascii_digit()) {
            section = line.split(". ").next().unwrap();
        } else if let Some(failed) = line.strip_prefix("× ") {
            case = failed;
        } else if let Some(got) =
            line.strip_prefix("Actual: ").filter(|_| !case.contains(RACY_CASE))
        {
            // h2spec writes frame by frame, so a valid response may overtake the offending frame.
            // That is inconclusive, and the case is repeated against a slow endpoint.
            assert!(got.ends_with("stream_id:1)"), "{all}");
            undecided.push(format!("http2/{section}/{}", case.split(':').next().unwrap()));
        }
    }
    let failures = all.split("Failures:").nth(1).unwrap_or_default().lines();
    let failures = failures.filter(|line| line.contains('×') && !line.contains(RACY_CASE));
    assert_eq!(failures.count() + 1, undecided.len(), "{all}");
    for case in undecided {
        let late = check(&[&case, "--path=/debug/pprof/profile?seconds=5"]);
        assert!(late.contains("1 tests, 1 passed"), "{late}");
    }
}

/// Clients of etcd, and those on gRPC's C core, send such authorities.
#[test]
fn any_authority_header_is_accepted() {
    let server = Server::start();
    let mut wire = RawH2Connection::connect(&server);
    let authorities = [
        "127.0.0.1:2379",
        "http://127.0.0.1:2379",
        "#initially=[http://127.0.0.1:2379]",
        "127.0.0.1:2379,127.0.0.1:22379",
        "/run/etcd.sock",
        "%2Frun%2Fetcd.sock",
        "https://127.0.0.1:2379",
    ];
    for (stream, authority) in (1..).step_by(2).zip(authorities) {
        wire.open_stream_with_authority(stream, "/no.such/Method", authority);
        assert!(wire.gets_response(stream), "{authority}");
    }
}

/// The empty service name means the whole server. It may be omitted or sent.
#[tokio::test]
async fn grpc_health_accepts_empty_service_name() {
    let server = Server::start();
    let address = server.client_address();
    let check = async |request: &[u8]| {
        let ended = call_with(&address, "/grpc.health.v1.Health/Check", &[], 0, request).await;
        ended.expect("a response").code
    };
    assert_eq!(check(b"").await, Code::Ok as i32);
    assert_eq!(check(b"\x0a\0").await, Code::Ok as i32);
    assert_eq!(check(b"\x0a\x01x").await, Code::NotFound as i32);
}
