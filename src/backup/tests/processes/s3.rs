//! S3 targets: MinIO on loopback, behind a proxy that disturbs uploads. Every command has an empty
//! environment except for a loopback endpoint and made-up keys.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use norn_tests::port::Port;
use norn_tests::{Server, poll};

use crate::support::{Backup, Kv, TIMEOUT};

pub(crate) const MINIO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/minio/bin/minio");
pub(crate) const USER: &str = "tester";
pub(crate) const PASSWORD: &str = "tester-secret";

pub(crate) struct Minio {
    child: Child,
    pub port: Port,
}

impl Minio {
    pub(crate) fn start(dir: &Path) -> Minio {
        std::fs::create_dir_all(dir.join("data/bucket")).unwrap();
        let port = Port::reserve().unwrap();
        let mut command = Command::new(MINIO);
        command.arg("server").arg(dir.join("data")).args(["--address", &port.address()]);
        command
            .env_clear()
            .env("HOME", dir)
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
        let child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let minio = Minio { child: child.unwrap(), port };
        poll::until("MinIO to be ready", TIMEOUT, || {
            let address = minio.port.address();
            let request = format!("GET /minio/health/cluster HTTP/1.0\r\nhost: {address}\r\n\r\n");
            let response = exchange(&address, request.as_bytes());
            response.ok().filter(|response| response.get(9..12) == Some(b"200"))
        });
        minio
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

pub(crate) struct Request {
    pub head: String,
    body: Vec<u8>,
}

impl Request {
    /// The request as it is sent to a server that is to close the connection after its response.
    pub(crate) fn with_connection_close(&self) -> Vec<u8> {
        [self.head.trim_end().as_bytes(), b"\r\nconnection: close\r\n\r\n", &self.body].concat()
    }
}

pub(crate) fn read_request(reader: &mut impl io::BufRead) -> io::Result<Request> {
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}

    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok(Request { head, body })
}

pub(crate) fn exchange(address: &str, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(address)?;
    let mut response = Vec::new();
    server.write_all(request)?;
    server.read_to_end(&mut response)?;
    Ok(response)
}

#[derive(Clone, Copy)]
enum Fault {
    Refused(&'static str),
    /// The upload arrives after the client has given up on it.
    Slow,
    /// The upload arrives twice, and the client gets the second response.
    Duplicated,
    /// Half of the body arrives.
    Interrupted,
    ResponseLost,
}

/// The faults of the next uploads.
type Faults = Arc<Mutex<VecDeque<Fault>>>;

/// Relays one request.
fn relay(mut client: TcpStream, server: &str, faults: &Faults) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let received = read_request(&mut reader)?;
    let request = received.with_connection_close();
    let Request { head, mut body } = received;
    match head.starts_with("PUT ").then(|| faults.lock().unwrap().pop_front()).flatten() {
        None => client.write_all(&exchange(server, &request)?),
        Some(Fault::Refused(status)) => {
            write!(client, "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
        }
        Some(Fault::Slow) => {
            drop(reader.read_to_end(&mut body));
            exchange(server, &request).map(drop)
        }
        Some(Fault::Duplicated) => {
            exchange(server, &request)?;
            client.write_all(&exchange(server, &request)?)
        }
        Some(Fault::Interrupted) => {
            TcpStream::connect(server)?.write_all(&request[..request.len() - body.len() / 2])
        }
        Some(Fault::ResponseLost) => exchange(server, &request).map(drop),
    }
}

/// Starts a proxy, and returns its URL.
fn proxy(server: String, faults: Faults) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = server.clone();
            let faults = faults.clone();
            std::thread::spawn(move || relay(client, &server, &faults));
        }
    });
    url
}

#[test]
fn s3_backup_survives_refused_slow_duplicated_and_interrupted_uploads() {
    use Fault::{Duplicated, Interrupted, Refused, ResponseLost, Slow};
    if !Path::new(MINIO).exists() {
        return norn_tests::skip::skip("MinIO is missing: run .ci/minio");
    }
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    let minio = Minio::start(&backup.path("minio"));
    let faults = Faults::default();
    std::fs::write(backup.path("key"), "5".repeat(64)).unwrap();
    backup.target = "s3://bucket/some prefix/".to_owned();
    backup.env.extend([
        ("AWS_ENDPOINT_URL", proxy(minio.port.address(), faults.clone())),
        ("AWS_ACCESS_KEY_ID", USER.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
    ]);
    let refusals = [Refused("503 Slow Down"), Refused("403 Forbidden"), Refused("409 Conflict")];
    // The first faults hit the first segment and the first snapshot.
    faults.lock().unwrap().extend([Interrupted, Duplicated, Duplicated, Interrupted, ResponseLost]);
    let follower = backup.follow("--encryption-key-file=key --snapshot-interval=2s --retention=2s");
    follower.wait_saved(1);
    for fault in refusals.into_iter().chain([Slow, Duplicated, Interrupted, ResponseLost]) {
        faults.lock().unwrap().push_back(fault);
        poll::until("the fault", TIMEOUT, || {
            follower.wait_saved(kv.put("key", "value"));
            faults.lock().unwrap().is_empty().then_some(())
        });
    }
    follower.wait_for("deleted_objects_total", 1.0);
    follower.wait_saved(kv.put("key", "last"));
    let log = follower.log();
    assert!(log.contains("403 Forbidden"), "{log}");
    assert!(!log.contains("standing by") && !log.contains("ignores conditional"), "{log}");
    follower.stop();
    backup.run("verify --encryption-key-file=key").ok();
    assert_eq!(backup.hash("--to=latest --encryption-key-file=key"), kv.hash(0));

    backup.target = "s3://absent".to_owned();
    backup.assert_fails("list", &["cannot list the backup", "NoSuchBucket"]);
}

#[test]
fn disabled_metadata_service_is_not_asked() {
    let mock = TcpListener::bind("127.0.0.1:0").unwrap();
    mock.set_nonblocking(true).unwrap();
    let url = format!("http://{}", mock.local_addr().unwrap());
    for variable in [("AWS_EC2_METADATA_DISABLED", "true"), ("AWS_PROFILE", "backup")] {
        let mut backup = Backup::new("");
        backup.target = "s3://bucket".to_owned();
        backup
            .env
            .extend(["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"].map(|name| (name, url.clone())));
        backup.env.push((variable.0, variable.1.to_owned()));
        backup.assert_fails("list", &["no credentials: set AWS_ACCESS_KEY_ID"]);
    }
    assert_eq!(mock.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

/// A bucket in memory that rejects `If-None-Match`, denies the read of a missing object, lists in
/// pages of two without ListObjectsV2, and has a key that is not a path. It refuses the next
/// `failures` reads.
fn serve_odd_bucket(
    stream: impl io::Read + io::Write,
    objects: &Mutex<BTreeMap<String, Vec<u8>>>,
    failures: &AtomicUsize,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let Request { head, body } = read_request(&mut reader)?;
    let path = head.split(' ').nth(1).unwrap_or_default().trim_start_matches("/bucket/");
    let mut objects = objects.lock().unwrap();
    let (status, body) = if head.contains("if-none-match") {
        (501, Vec::new())
    } else if head.starts_with("PUT") {
        objects.insert(path.to_owned(), body);
        (200, Vec::new())
    } else if failures.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
        (503, Vec::new())
    } else if path.contains("list-type") {
        let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let query = reqwest::Url::parse(&format!("http://store/{path}")).unwrap();
        let query: BTreeMap<_, _> = query.query_pairs().collect();
        let [prefix, marker] = ["prefix", "marker"].map(|name| query.get(name).map_or("", |v| v));
        let keys = ["a//b"].into_iter().chain(objects.keys().map(String::as_str));
        let mut keys = keys.filter(|key| key.starts_with(prefix) && *key > marker);
        let row = |key| format!("<Contents><Key>{key}</Key>{rest}</Contents>");
        let rows: String = keys.by_ref().take(2).map(row).collect();
        let end = format!("<IsTruncated>{}</IsTruncated>", keys.next().is_some());
        (200, format!("<ListBucketResult>{rows}{end}</ListBucketResult>").into_bytes())
    } else {
        objects.get(path).map_or((403, Vec::new()), |object| (200, object.clone()))
    };
    let headers = "etag: \"0\"\r\nconnection: close\r\n\r\n";
    let head = format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\n{headers}", body.len());
    reader.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
    reader.get_mut().flush()
}

#[test]
fn self_signed_store_without_conditions_or_list_v2_takes_a_backup() {
    let server = Server::start();
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    // As `openssl req -x509` makes it, the server's certificate is a CA.
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    std::fs::write(backup.path("store.crt"), certificate.pem()).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(norn_net::trust::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
    let tls = Arc::new(tls.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    backup.target = "s3://bucket".to_owned();
    backup.env.extend([
        ("AWS_ENDPOINT_URL", format!("https://{}", listener.local_addr().unwrap())),
        ("AWS_ACCESS_KEY_ID", format!("{USER}\n")),
        ("AWS_SECRET_ACCESS_KEY", format!("{PASSWORD}\n")),
        ("AWS_REGION", "us-east-1\n".to_owned()),
    ]);
    let failures = Arc::new(AtomicUsize::new(0));
    let objects = Mutex::default();
    let left = failures.clone();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(tls.clone()).unwrap();
            drop(serve_odd_bucket(rustls::StreamOwned::new(connection, socket), &objects, &left));
        }
    });
    backup.assert_fails("list", &["certificate"]);

    backup.env.push(("AWS_CA_BUNDLE", "store.crt".to_owned()));
    let follower = backup.follow("");
    follower.wait_saved(1);
    follower.wait_saved(kv.put("key", "value"));
    follower.stop();
    backup.env.last_mut().unwrap().0 = "SSL_CERT_FILE";
    // This is more than the S3 library retries.
    failures.store(6, SeqCst);
    assert_eq!(backup.hash("--to=latest"), kv.hash(0));
    backup.env.push(("AWS_SESSION_TOKEN", "two\nlines".to_owned()));
    backup.assert_fails("list", &["AWS_SESSION_TOKEN has a character"]);
}
