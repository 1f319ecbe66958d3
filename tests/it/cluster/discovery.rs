//! Discovery: bootstrapping a cluster without a member list, from a registry in another cluster or
//! from DNS SRV records.

use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::nornctl_path;
use norn_tests::poll::{until, until_async};
use norn_tests::port::Port;
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, RCODE, ResourceRecord};

use crate::configuration::config::flags_to_yaml;
use crate::security::tls::{
    cert_flags, prepare_tls_server, run_ctl, start_with_client_certificates,
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn prepare_members(setup: &ServerSetup, count: usize) -> Cluster {
    let prepare = |i: usize| {
        let mut server =
            Server::prepare(ServerSetup { name: format!("n{}", i + 1), ..setup.clone() });
        server.setup.initial_cluster = Some(String::new());
        server
    };
    Cluster { servers: (0..count).map(prepare).collect() }
}

async fn assert_one_cluster(cluster: &mut Cluster) {
    for server in &mut cluster.servers {
        server.launch();
    }
    for server in &mut cluster.servers {
        server.wait_ready();
    }
    let client = cluster.servers[0].client();
    until_async("a put", TIMEOUT, async || client.put(put("k", "v")).await.ok()).await;
    let members = client.member_list().await.unwrap().members;
    assert_eq!(members.len(), cluster.servers.len());
    cluster.assert_same_hash().await;
}

#[tokio::test]
async fn discovery_bootstraps_cluster_from_registry() {
    let registry = Server::start_with(ServerSetup::single_member());
    let size = put("/_etcd/registry/token/_config/size", "3");
    registry.client().put(size).await.unwrap();
    let setup = ServerSetup::default()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints={}", registry.client_address()));
    let mut cluster = prepare_members(&setup, 3);
    assert_one_cluster(&mut cluster).await;
    // An additional member is rejected, because the cluster is full.
    let mut fourth = prepare_members(&setup, 1).servers.remove(0);
    fourth.launch();
    fourth.wait_log("discovery: cluster is full");
    // After a restart, members need no registry.
    drop(registry);
    cluster.servers[1].crash_and_restart();
}

#[tokio::test]
async fn a_config_file_sets_discovery_in_its_section() {
    let registry = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    registry.client().put(put("/_etcd/registry/token/_config/size", "2")).await.unwrap();
    crate::api::auth::enable_auth(&registry.client()).await;
    let section = format!(
        "discovery-config:\n  token: token\n  client:\n    endpoints: ['{}']\n    \
         dial-timeout: 2000000000\n    auth: {{username: root, password: secret}}\n",
        registry.client_url()
    );
    let mut cluster = prepare_members(&ServerSetup::default(), 2);
    for server in &mut cluster.servers {
        let path = server.dir().join("etcd.yml");
        std::fs::write(&path, flags_to_yaml(&server.arguments()) + &section).unwrap();
        server.setup.flags.push(format!("--config-file={}", path.display()));
    }
    assert_one_cluster(&mut cluster).await;
}

#[tokio::test]
async fn discovery_supports_password_auth() {
    let registry = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let client = registry.client();
    client.put(put("/_etcd/registry/token/_config/size", "1")).await.unwrap();
    crate::api::auth::enable_auth(&client).await;
    let setup = ServerSetup::single_member()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints={}", registry.client_address()))
        .flag("--discovery-user=root");
    let mut refused = prepare_members(&setup.clone().flag("--discovery-password=wrong"), 1);
    refused.servers[0].launch();
    refused.servers[0].wait_log("authentication failed");
    assert_one_cluster(&mut prepare_members(&setup.flag("--discovery-password=secret"), 1)).await;
}

/// Members need no client certificate for the registry, and a TLS option implies `https`.
#[tokio::test]
async fn discovery_supports_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let mut registry = prepare_tls_server(cert_flags(&ours.issue("registry")));
    registry.launch();
    registry.wait_ready();
    let address = registry.client_address();
    let trust = format!("--discovery-cacert={}", ours.file);
    for (token, trusts) in [("a", &*trust), ("b", "--discovery-insecure-skip-tls-verify=true")] {
        let size = ["put", &format!("/_etcd/registry/{token}/_config/size"), "1"];
        run_ctl(nornctl_path(), &registry, &ours.file, None, &size).ok();
        let setup = ServerSetup::single_member()
            .flag(format!("--discovery-token={token}"))
            .flag(format!("--discovery-endpoints={address}"))
            .flag(trusts);
        assert_one_cluster(&mut prepare_members(&setup, 1)).await;
    }
}

#[tokio::test]
async fn discovery_presents_its_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let registry = start_with_client_certificates(&ours, "--log-level=info".to_owned());
    let own = ours.issue("member");
    let size = ["put", "/_etcd/registry/token/_config/size", "1"];
    run_ctl(nornctl_path(), &registry, &ours.file, Some(&own), &size).ok();
    let setup = ServerSetup::single_member()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints=https://{}", registry.client_address()))
        .flag("--discovery-insecure-transport=false")
        .flag(format!("--discovery-cacert={}", ours.file))
        .flag(format!("--discovery-cert={}", own.cert))
        .flag(format!("--discovery-key={}", own.key));
    assert_one_cluster(&mut prepare_members(&setup, 1)).await;
}

#[test]
fn requests_to_a_silent_registry_time_out_and_are_logged() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let setup = ServerSetup::single_member()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints={}", silent.local_addr().unwrap()))
        .flag("--discovery-dial-timeout=100ms")
        .flag("--discovery-request-timeout=100ms");
    let member = &mut prepare_members(&setup, 1).servers[0];
    member.launch();
    // With the default timeouts, four attempts and their backoffs take longer than that.
    let has_retried = || member.count_lines("retry connecting to discovery service") >= 4;
    until("four attempts", TIMEOUT, || has_retried().then_some(()));
}

/// Answers DNS queries for the SRV records of members without TLS.
fn serve_dns(socket: &UdpSocket, ports: &[u16]) {
    let mut bytes = [0; 4096];
    while let Ok((length, client_address)) = socket.recv_from(&mut bytes) {
        if let Some(response) = respond(&bytes[..length], ports) {
            socket.send_to(&response, client_address).unwrap();
        }
    }
}

fn respond(request: &[u8], ports: &[u16]) -> Option<Vec<u8>> {
    let request = Packet::parse(request).ok()?;
    let mut response = Packet::new_reply(request.id());
    let query = request.questions.first()?;
    response.questions.push(query.clone());

    let name = query.qname.to_string();
    let service = name.strip_suffix("._tcp.example.test").unwrap_or_default();
    if ["_etcd-server", "_etcd-client", "_etcd-server-blue", "_etcd-client-blue"].contains(&service)
    {
        for port in ports {
            let target = Name::new_unchecked("127.0.0.1");
            let srv = SRV { priority: 0, weight: 0, port: *port, target };
            response.answers.push(ResourceRecord::new(
                query.qname.clone(),
                CLASS::IN,
                60,
                RData::SRV(srv),
            ));
        }
    } else {
        *response.rcode_mut() = RCODE::NameError;
    }
    response.build_bytes_vec().ok()
}

pub(crate) fn port_number(port: &Port) -> u16 {
    port.address().rsplit(':').next().and_then(|number| number.parse().ok()).expect("a number")
}

pub(crate) fn start_dns_server(ports: Vec<u16>) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::thread::spawn(move || serve_dns(&socket, &ports));
    address
}

async fn bootstrap_and_read_via_srv(flags: &[&str]) {
    let mut setup = ServerSetup::default();
    setup.flags.extend(flags.iter().map(ToString::to_string));
    let mut cluster = prepare_members(&setup, 3);
    let ports = cluster.servers.iter().map(|server| port_number(&server.peer_port)).collect();
    let address = start_dns_server(ports);
    for server in &mut cluster.servers {
        server.setup.variables.push(("NORN_DNS_SERVER".to_owned(), address.clone()));
    }
    assert_one_cluster(&mut cluster).await;

    let clients = cluster.servers.iter().map(|server| port_number(&server.client_port)).collect();
    let mut command = std::process::Command::new(nornctl_path());
    command.env("NORN_DNS_SERVER", start_dns_server(clients));
    let found = norn_tests::command::run(command.args(flags).args(["get", "k"]), TIMEOUT);
    assert_eq!(found.ok(), "k\nv\n");
}

#[tokio::test]
async fn srv_discovery_works_for_members_and_clients() {
    bootstrap_and_read_via_srv(&["--discovery-srv=example.test"]).await;
    bootstrap_and_read_via_srv(&["--discovery-srv=example.test", "--discovery-srv-name=blue"])
        .await;
}

/// Twenty records do not fit into a datagram. Some servers cut it within a record.
#[test]
fn srv_records_are_fetched_over_tcp_if_the_datagram_is_cut() {
    use std::io::{Read as _, Write as _};

    let server = norn_tests::Server::start();
    let ports = [port_number(&server.client_port); 20];

    // A reservation covers only TCP, so the same number may be in use for UDP.
    let (dns_port, socket) = std::iter::repeat_with(|| Port::reserve().unwrap())
        .take(100)
        .find_map(|port| UdpSocket::bind(port.address()).ok().map(|socket| (port, socket)))
        .unwrap();
    let listener = std::net::TcpListener::bind(dns_port.address()).unwrap();

    std::thread::spawn(move || {
        let mut query = [0; 4096];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let mut response = respond(&query[..length], &ports).unwrap();
            if response.len() > 500 {
                response.truncate(500);
                response[2] |= 2;
            }
            socket.send_to(&response, client).unwrap();
        }
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut length = [0; 2];
            while stream.read_exact(&mut length).is_ok() {
                let mut query = vec![0; u16::from_be_bytes(length).into()];
                stream.read_exact(&mut query).unwrap();

                let response = respond(&query, &ports).unwrap();
                let length = (response.len() as u16).to_be_bytes();
                drop(stream.write_all(&[&length[..], &response].concat()));
            }
        }
    });

    let mut command = std::process::Command::new(nornctl_path());
    command.env("NORN_DNS_SERVER", dns_port.address());
    command.args(["--discovery-srv=example.test", "put", "k", "v"]);
    assert_eq!(norn_tests::command::run(&mut command, TIMEOUT).ok(), "OK\n");
}
