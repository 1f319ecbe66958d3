//! The gateway over WebSockets: calls as JSON.

use norn_tests::http::{exchange, get, post};
use norn_tests::websocket::{ServerMessage, WebSocket};
use norn_tests::{Server, ServerSetup};
use serde_json::{Value, json};

const WATCH: &str = "/v3/watch";
const CREATE: &str = r#"{"create_request":{"key":"Zm9v"}}"#;

fn open(server: &Server, path: &str) -> WebSocket {
    let (socket, response) = WebSocket::open(&server.client_address(), path, &[]);
    assert_eq!(response.status, 101, "{response:?}");
    socket
}

/// The next response, without its header.
#[track_caller]
fn next_result(socket: &mut WebSocket) -> Value {
    let ServerMessage::Text(text) = socket.receive() else { panic!("no text") };
    assert!(!text.contains('\n'), "{text}");
    let mut line: Value = serde_json::from_str(&text).expect("a line is JSON");
    let mut result = line["result"].take();
    assert!(result.as_object_mut().and_then(|result| result.remove("header")).is_some(), "{text}");
    result
}

fn put(server: &Server) {
    let request = br#"{"key":"Zm9v","value":"YmFy"}"#;
    assert_eq!(post(&server.client_address(), "/v3/kv/put", request).status, 200);
}

#[test]
fn watch_works_over_websocket() {
    let server = Server::start_with(ServerSetup::single_member().flag("--cors=*"));
    let headers = [("Origin", "http://elsewhere.example")];
    let (mut socket, response) = WebSocket::open(&server.client_address(), WATCH, &headers);
    let check = ["upgrade", "connection", "sec-websocket-accept", "sec-websocket-protocol"];
    let check = check.map(|name| response.header(name).unwrap_or_default());
    assert_eq!(check, ["websocket", "Upgrade", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=", ""]);
    assert_eq!((response.status, response.header("access-control-allow-origin")), (101, None));
    socket.send_text(CREATE);
    assert_eq!(next_result(&mut socket), json!({ "created": true }));
    put(&server);
    let event = json!({ "events": [{ "kv": {
        "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy",
    } }] });
    assert_eq!(next_result(&mut socket), event);
    // A second watch on the same connection. Its request comes in two messages, one of which has
    // two frames.
    socket.send_binary(br#"{"create_request":"#);
    socket.send_frame(1, br#"{"key":"Zm9v","start_"#);
    socket.send_frame(0x80, br#"revision":2}}"#);
    assert_eq!(next_result(&mut socket), json!({ "watch_id": "1", "created": true }));
    let mut past = event;
    past["watch_id"] = json!("1");
    assert_eq!(next_result(&mut socket), past);
    socket.ping(b"there?");
    assert_eq!(socket.receive(), ServerMessage::Pong(b"there?".to_vec()));
    socket.send_text(r#"{"cancel_request":{"watch_id":"1"}}"#);
    assert_eq!(next_result(&mut socket), json!({ "watch_id": "1", "canceled": true }));
    // An invalid request closes only the client's side of the stream. The watch keeps running.
    socket.send_text("nonsense");
    put(&server);
    assert_eq!(next_result(&mut socket)["events"][0]["kv"]["version"], "2");
}

#[test]
fn large_response_is_one_frame() {
    let server = Server::start();
    let mut socket = open(&server, WATCH);
    socket.send_text(CREATE);
    next_result(&mut socket);

    for base64_len in [48 << 10, 1 << 20] {
        let value = "A".repeat(base64_len);
        let request = json!({ "key": "Zm9v", "value": value }).to_string();
        assert_eq!(post(&server.client_address(), "/v3/kv/put", request.as_bytes()).status, 200);

        let ServerMessage::Text(text) = socket.receive_unfragmented() else { panic!("no text") };
        let line: Value = serde_json::from_str(&text).expect("a frame is JSON");
        assert!(line["result"]["events"][0]["kv"]["value"] == value);
    }
}

#[test]
fn keepalive_works_and_closes_over_websocket() {
    let server = Server::start();
    let grant = br#"{"ID":"7","TTL":"600"}"#;
    assert_eq!(post(&server.client_address(), "/v3/lease/grant", grant).status, 200);
    let mut socket = open(&server, "/v3beta/lease/keepalive?method=DELETE");
    for _ in 0..3 {
        socket.send_text(r#"{"ID":"7"}"#);
        assert_eq!(next_result(&mut socket), json!({ "ID": "7", "TTL": "600" }));
    }
    // An invalid request closes the client's side, which ends this call.
    socket.send_text("nonsense");
    assert_eq!(socket.receive(), ServerMessage::End);
    let mut socket = open(&server, "/v3/lease/keepalive");
    socket.send_text(r#"{"ID":"8"}"#);
    assert_eq!(next_result(&mut socket), json!({ "ID": "8" }));
    socket.close(1001);
    assert_eq!(socket.receive(), ServerMessage::Close(Some(1001), String::new()));
    assert_eq!(socket.receive(), ServerMessage::End);
}

#[test]
fn unary_call_waits_for_end_of_input() {
    let server = Server::start();
    let mut socket = open(&server, "/v3/kv/put");
    socket.send_text(r#"{"key":"Zm9v"}"#);
    socket.close(1000);
    assert_eq!(socket.receive(), ServerMessage::Close(Some(1000), String::new()));
    assert_eq!(socket.receive(), ServerMessage::End);
    // An invalid request is refused at once.
    let refused = |path: &str, message: &str, code: i64, text: &str| {
        let mut socket = open(&server, path);
        socket.send_text(message);
        let ServerMessage::Text(response) = socket.receive() else { panic!("no text") };
        let response: Value = serde_json::from_str(&response.replace('\u{a0}', " ")).unwrap();
        assert_eq!(response, json!({ "code": code, "message": text }));
        assert_eq!(socket.receive(), ServerMessage::End);
    };
    let text = r#"proto: (line 1:8): invalid value for bytes field key: "***""#;
    refused("/v3/kv/range", r#"{"key":"***"}"#, 3, text);
    refused("/v3/no/such", "{}", 5, "Not Found");
}

#[test]
fn protocol_errors_close_with_reason() {
    let server = Server::start();
    let check = |frame: &dyn Fn(&mut WebSocket), code: u16, text: &str| {
        let mut socket = open(&server, WATCH);
        frame(&mut socket);
        assert_eq!(socket.receive(), ServerMessage::Close(Some(code), text.to_owned()));
        assert_eq!(socket.receive(), ServerMessage::End);
    };
    check(&|socket| socket.send_raw(&[0x81, 2, b'{', b'}']), 1002, "bad MASK");
    check(&|socket| socket.send_frame(0xc1, b"{}"), 1002, "RSV1 set");
    check(&|socket| socket.send_frame(0x83, b"{}"), 1002, "bad opcode 3");
    check(&|socket| socket.send_frame(0x80, b"{}"), 1002, "continuation after FIN");
    check(&|socket| socket.ping(&[b'x'; 126]), 1002, "len > 125 for control");
    check(&|socket| socket.send_frame(9, b"x"), 1002, "FIN not set on control");
}

#[test]
fn invalid_upgrade_is_rejected() {
    let server = Server::start();
    let address = server.client_address();
    let upgrade = [("Connection", "upgrade"), ("Upgrade", "h2c, WebSocket")];
    let with = |more: &[(&'static str, &'static str)]| [&upgrade[..], more].concat();
    let key = ("Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA==");
    let version = ("Sec-WebSocket-Version", "13");
    let cases = [
        ("GET", with(&[key]), 400, "Bad Request\n"),
        ("GET", with(&[version]), 400, "Bad Request\n"),
        ("GET", with(&[version, ("Sec-WebSocket-Key", "AAAA")]), 400, "Bad Request\n"),
        ("POST", with(&[version, key]), 405, "Method Not Allowed\n"),
    ];
    for (method, headers, status, text) in cases {
        let (_, response) = WebSocket::request(&address, method, WATCH, &headers);
        assert_eq!((response.status, response.text().as_str()), (status, text), "{headers:?}");
        assert_eq!(response.header("sec-websocket-version"), Some("13"));
        assert_eq!(response.header("content-type"), Some("text/plain; charset=utf-8"));
    }
    // Other pages ignore the upgrade.
    let (_, response) = WebSocket::open(&address, "/version", &[("Connection", "upgrade, close")]);
    assert_eq!(response.status, 200);
    let bearer = [("Sec-WebSocket-Protocol", "Bearer, token")];
    let (_, response) = WebSocket::open(&address, WATCH, &bearer);
    assert_eq!(response.header("sec-websocket-protocol"), Some("Bearer"));
    assert_eq!(get(&address, "/health").status, 200);
    assert_eq!(exchange(&address, "GET", WATCH, b"").status, 501);
}
