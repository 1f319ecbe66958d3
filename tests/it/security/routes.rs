//! Walks the server's table of routes with authentication on, as somebody who has no credential.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use norn_proto::leasepb::LeaseInternalRequest;
use norn_server::routes::{self, Entry, Needs, Port};
use norn_tests::forwarder::Forwarder;
use norn_tests::http::{HttpResponse, JsonLines, exchange_with};
use norn_tests::pb::{LeaseTimeToLiveRequest, PutRequest};
use norn_tests::port::Port as FreePort;
use norn_tests::raw_grpc::Connection;
use norn_tests::req::put;
use norn_tests::{Cluster, Server, ServerSetup};
use prost::Message as _;
use prost_reflect::DynamicMessage;

use crate::api::auth::{authenticate, enable_auth};
use crate::api::authorization_matrix::{DENIALS, ROWS, methods};
use crate::cluster::failover::id_of;

const KEY: &str = "/customers/ann@example.com/card";
const VALUE: &str = "classified-value";
const PASSWORD: &str = "classified-password";
const LEASE: i64 = 7;

/// Three members with data, of which one has stopped, and a proxy.
struct Site {
    cluster: Cluster,
    /// The leader, which gets the requests.
    target: usize,
    ids: Vec<u64>,
    metrics: Vec<FreePort>,
    proxy: Forwarder,
}

impl Site {
    async fn start() -> Site {
        let setup = ServerSetup::default()
            .flag("--bcrypt-cost=4")
            .flag("--enable-pprof")
            .flag("--log-level=debug")
            .flag("--max-keys-per-prefix=/customers/*/=1")
            .flag(format!("--initial-cluster-token={PASSWORD}"));
        let metrics: Vec<_> = (0..3).map(|_| FreePort::reserve().unwrap()).collect();
        let servers = metrics.iter().enumerate().map(|(index, port)| {
            let setup = setup.clone().flag(format!("--listen-metrics-urls={}", port.url()));
            Server::prepare(ServerSetup { name: format!("n{index}"), ..setup })
        });
        let mut cluster = Cluster::bootstrap(servers.collect());

        let target = cluster.leader().await;
        let client = cluster.servers[target].client();
        client.lease_grant(LEASE, 600).await.unwrap();
        for key in [KEY, "k"] {
            client.put(PutRequest { lease: LEASE, ..put(key, VALUE) }).await.unwrap();
        }

        let mut ids = Vec::new();
        for server in &cluster.servers {
            ids.push(id_of(server).await);
        }
        enable_auth(&client).await;

        let mut command = std::process::Command::new(norn_tests::command::server_path());
        let endpoints = format!("--endpoints={}", cluster.servers[target].client_url());
        let proxy = Forwarder::start(command.args(["grpc-proxy", "start", &endpoints]));

        cluster.servers[(target + 1) % 3].kill();
        Site { cluster, target, ids, metrics, proxy }
    }

    fn server(&self) -> &Server {
        &self.cluster.servers[self.target]
    }

    /// Sends a request to the peer port that claims to come from the member `sender`.
    fn ask_as_peer(&self, route: &Entry, sender: u64) -> HttpResponse {
        let address = self.server().peer_address();
        let members = norn_tests::http::get(&address, "/members");
        let cluster = members.header("x-etcd-cluster-id").unwrap();

        let from = format!("{sender:x}");
        let to = format!("{:x}", self.ids[self.target]);
        let headers = [
            ("X-Etcd-Cluster-ID", cluster),
            ("X-Server-From", &from),
            ("X-Raft-To", &to),
            ("X-Server-Version", "3.7.0"),
            ("X-Min-Cluster-Version", "3.0.0"),
            ("X-Norn-Nonce", "0123456789abcdef0123456789abcdef"),
        ];

        let rest = match route.path.as_str() {
            "/raft/stream/*" => format!("msgapp/{from}"),
            _ => sender.to_string(),
        };
        let body = match route.path.as_str() {
            "/leases/internal" => {
                let request = Some(LeaseTimeToLiveRequest { id: LEASE, keys: true });
                LeaseInternalRequest { lease_time_to_live_request: request }.encode_to_vec()
            }
            _ => b"{}".to_vec(),
        };

        let path = route.path.replace('*', &rest);
        exchange_with(&address, route.method.as_str(), &path, &headers, &body)
    }
}

fn assert_no_secret(route: &Entry, response: &[u8]) {
    let text = String::from_utf8_lossy(response);

    // bcrypt's hashes begin with the last of these.
    for secret in ["ann@example.com", KEY, VALUE, PASSWORD, "$2a$"] {
        let is_shown = text.contains(secret) || text.contains(&BASE64_STANDARD.encode(secret));
        assert!(!is_shown, "{route:?} shows {secret}: {text}");
    }
}

fn assert_denied(route: &Entry, response: &[u8]) {
    let text = String::from_utf8_lossy(response);

    // etcd ends a denied Observe without an error.
    let is_silent = route.path.to_lowercase().ends_with("observe") && !text.contains("kv");
    assert!(is_silent || DENIALS.iter().any(|denial| text.contains(denial)), "{route:?}: {text}");
}

/// Calls a gRPC method with each request that the authorization matrix has for it. Returns the
/// first response or the error of each call.
async fn call(route: &Entry, address: &str, token: Option<&str>, peer_url: &str) -> Vec<Vec<u8>> {
    let connection = Connection::open(address).await.unwrap();
    let headers: Vec<_> = token.map(|token| ("token", token)).into_iter().collect();

    let name = route.path[1..].replace('/', ".");
    let Some(method) = methods().into_iter().find(|method| method.full_name() == name) else {
        assert!(name.starts_with("grpc.health."), "{name} has no descriptor");
        let mut call = connection.open_call(&route.path, &headers).await;
        call.send(&(), true);
        return vec![call.next().await.map_or_else(|status| status.message.into(), Vec::from)];
    };

    let mut responses = Vec::new();
    for (_, _, request) in ROWS.iter().filter(|row| row.0 == name) {
        let request = request.replace("PEER_URL", peer_url);
        let mut json = serde_json::Deserializer::from_str(&request);
        let request = DynamicMessage::deserialize(method.input(), &mut json).unwrap();

        let mut call = connection.open_call(&route.path, &headers).await;
        call.send(&request, !method.is_client_streaming());
        responses.push(call.next().await.map_or_else(|status| status.message.into(), Vec::from));
    }

    assert!(!responses.is_empty(), "{name} has no request");
    responses
}

/// Posts the matrix's request for a path of the gateway. Returns the first line of the response.
fn call_gateway(route: &Entry, address: &str, peer_url: &str) -> String {
    // The calls about leases have a second path below `kv`.
    let path = route.path["/v3/".len()..].replace("kv/lease/", "lease/");
    let (_, _, request) = ROWS.iter().find(|row| row.1 == Some(&path)).expect(&path);
    let request = request.replace("PEER_URL", peer_url);

    if !["watch", "lease/keepalive", "maintenance/snapshot", "election/observe"].contains(&&*path) {
        return norn_tests::http::post(address, &route.path, request.as_bytes()).text();
    }

    match JsonLines::post_with(address, &route.path, &[], request.as_bytes()).unwrap() {
        Ok(mut lines) => lines.next().unwrap_or_default().to_string(),
        Err(response) => response.text(),
    }
}

#[tokio::test]
async fn no_route_gives_a_secret_to_a_stranger() {
    let site = Site::start().await;
    let client_address = site.server().client_address();
    let proxy_address = site.proxy.port.address();
    let peer_url = site.server().peer_port.url();
    let alice = authenticate(&site.server().client(), "alice", "wonder").await.unwrap();

    for route in &routes::all() {
        let is_public = matches!(route.needs, Needs::Nothing | Needs::Password | Needs::PeerPort);
        let fetch = |address: &str| {
            let path = format!("{}?seconds=1&verbose", route.path);
            exchange_with(address, route.method.as_str(), &path, &[], &[]).body
        };

        match route.port {
            Port::Grpc => {
                for response in call(route, &client_address, None, &peer_url).await {
                    assert_no_secret(route, &response);
                    if !is_public {
                        assert_denied(route, &response);
                    }
                }
                for response in call(route, &proxy_address, None, &peer_url).await {
                    assert_no_secret(route, &response);
                }

                if route.needs == Needs::Root {
                    for response in call(route, &client_address, Some(&alice), &peer_url).await {
                        assert_denied(route, &response);
                    }
                }
            }
            Port::Client if route.path.starts_with("/v3/") => {
                let response = call_gateway(route, &client_address, &peer_url);
                assert_no_secret(route, response.as_bytes());
                if !is_public {
                    assert_denied(route, response.as_bytes());
                }
            }
            Port::Client => assert_no_secret(route, &fetch(&client_address)),
            Port::Metrics => assert_no_secret(route, &fetch(&site.metrics[site.target].address())),
            Port::Proxy => assert_no_secret(route, &fetch(&proxy_address)),
            Port::Peer => {
                // These are the member itself, a running peer and a stopped one.
                for sender in &site.ids {
                    let response = site.ask_as_peer(route, *sender);
                    assert_no_secret(route, &response.body);
                    assert!(is_public || response.status >= 400, "{route:?}: {response:?}");
                }
            }
        }
    }

    let metrics = norn_tests::http::get(&client_address, "/metrics").text();
    assert!(metrics.contains("\nnorn_prefix_keys{prefix=\"/customers/*/\"} 1\n"), "{metrics}");
}

#[tokio::test]
async fn peer_port_gives_no_snapshot_to_a_stranger_without_authentication_either() {
    let cluster = Cluster::start(2);
    let address = cluster.servers[0].peer_address();
    let members = norn_tests::http::get(&address, "/members");
    let cluster_id = members.header("x-etcd-cluster-id").unwrap();

    for server in &cluster.servers {
        let from = format!("{:x}", id_of(server).await);
        let headers = [("X-Etcd-Cluster-ID", cluster_id), ("X-Server-From", &from)];

        let response = exchange_with(&address, "GET", "/norn/snapshot", &headers, &[]);
        assert_eq!(response.status, 401, "{}", response.text());
    }
}

/// The check needs the peers' hashes before the member serves its peer port.
#[tokio::test]
async fn initial_corruption_check_gets_its_hashes_with_authentication() {
    let setup = ServerSetup::default().flag("--bcrypt-cost=4");
    let mut cluster = Cluster::start_with(3, &setup);
    enable_auth(&cluster.servers[0].client()).await;

    let server = &mut cluster.servers[2];
    server.setup.flags.push("--feature-gates=InitialCorruptCheck=true".to_owned());
    server.crash_and_restart();

    server.wait_log("initial corruption checking passed");
    assert_eq!(server.count_lines("does not confirm"), 0);
}
