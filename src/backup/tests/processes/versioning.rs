//! A bucket of MinIO with Object Lock. A proxy delays its listings, as millions of delete markers
//! would.

use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use norn_tests::{Server, page, poll};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use serde_json::Value;

use crate::s3::{MINIO, Minio, PASSWORD, USER, exchange, read_request};
use crate::support::{Backup, Kv, TIMEOUT};

/// More than two attempts of any other request may take, and more than the `--max-age` below.
const LISTING_TIME: Duration = Duration::from_secs(12);

/// Relays one request. The response to a slow listing lacks what is written during its delay.
fn relay(mut client: TcpStream, server: &str, is_slow: &AtomicBool) -> io::Result<()> {
    let request = read_request(&mut BufReader::new(&client))?;
    let response = exchange(server, &request.with_connection_close())?;

    if request.head.contains("list-type=") && is_slow.load(SeqCst) {
        std::thread::sleep(LISTING_TIME);
    }
    client.write_all(&response)
}

/// Starts a proxy, and returns its URL.
fn proxy(server: String, is_slow: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());

    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = server.clone();
            let is_slow = is_slow.clone();
            std::thread::spawn(move || relay(client, &server, &is_slow));
        }
    });
    url
}

/// Makes a signed request without a body, which must succeed. Returns the response.
fn call(minio: &Minio, request: http::request::Builder, path: &str) -> String {
    let address = minio.port.address();
    let request = request.uri(format!("http://{address}{path}"));
    let mut request = request.body(bytes::Bytes::new().into()).unwrap();

    let credential =
        AwsCredential { key_id: USER.to_owned(), secret_key: PASSWORD.to_owned(), token: None };
    AwsAuthorizer::new(&credential, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();

    let mut text = format!("{} {path} HTTP/1.0\r\n", request.method());
    text.push_str(&format!("host: {address}\r\ncontent-length: 0\r\n"));
    for (name, value) in request.headers() {
        text.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    text.push_str("\r\n");

    let response = String::from_utf8(exchange(&address, text.as_bytes()).unwrap()).unwrap();
    assert_eq!(response.get(9..12), Some("200"), "{response}");
    response
}

/// The lifecycle rule of the manual, on one line.
fn documented_rule() -> String {
    let blocks = page::blocks(&page::read("reference/continuous-backup.md"), "json");
    let block = blocks.iter().find(|block| block.contains("\"Rules\"")).unwrap();
    let configuration: Value = serde_json::from_str(block).unwrap();

    configuration["Rules"][0].to_string()
}

#[test]
fn slow_listings_fail_no_command_and_status_names_the_lifecycle_rule() {
    if !Path::new(MINIO).exists() {
        return norn_tests::skip::skip("MinIO is missing: run .ci/minio");
    }

    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    let minio = Minio::start(&backup.path("minio"));
    let creation = http::Request::put("/").header("x-amz-bucket-object-lock-enabled", "true");
    call(&minio, creation, "/locked");

    let is_slow = Arc::new(AtomicBool::new(false));
    backup.target = "s3://locked/norn".to_owned();
    backup.env.extend([
        ("AWS_ENDPOINT_URL", proxy(minio.port.address(), is_slow.clone())),
        ("AWS_ACCESS_KEY_ID", USER.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
    ]);

    let follower = backup.follow("--snapshot-interval=2s --retention=2s");
    let write_until = |metric: &str, at_least: f64| {
        poll::until(metric, TIMEOUT, || {
            follower.wait_saved(kv.put("key", "value"));
            (follower.metric(metric) >= at_least).then_some(())
        });
    };

    // A few delete markers are no reason for a warning.
    write_until("deleted_objects_total", 1.0);
    assert!(call(&minio, http::Request::get("/"), "/locked?versions=").contains("<DeleteMarker>"));
    assert!(!backup.run("status").ok().contains("Warning"));

    is_slow.store(true, SeqCst);
    let [text, json, _] = std::thread::scope(|scope| {
        let backup = &backup;
        let lines = ["status --max-age=11s", "status -w json", "restore --to=latest --output=x"];
        let commands = lines.map(|line| scope.spawn(move || backup.run(line).ok()));

        // The uploads of segments are fast, and do not wait for the follower's own listings.
        poll::until("the commands", TIMEOUT, || {
            follower.wait_saved(kv.put("key", "value"));
            commands.iter().all(|command| command.is_finished()).then_some(())
        });
        commands.map(|command| command.join().unwrap())
    });

    // Listings have been slow for as long as the commands took, so the next snapshot has had some.
    write_until("snapshots_total", follower.metric("snapshots_total") + 1.0);
    assert_eq!(follower.metric("store_failures_total"), 0.0);

    let rule = documented_rule();
    let json: Value = serde_json::from_str(&json).unwrap();
    assert!(text.starts_with("Healthy: ") && text.contains(&rule), "{text}");
    assert!(json["warning"].as_str().unwrap().contains(&rule), "{json}");
    assert_eq!(follower.log().matches("Add this lifecycle rule").count(), 1);

    is_slow.store(false, SeqCst);
    follower.stop();
    assert_eq!(backup.hash("--to=latest"), kv.hash(0));
}
