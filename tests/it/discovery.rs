//! Discovery: bootstrapping a cluster without a member list, from a registry in another cluster or
//! from DNS SRV records.

use std::net::UdpSocket;
use std::time::Duration;

use norn_tests::authority::Authority;
use norn_tests::command::nornctl_path;
use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::req::*;
use norn_tests::{Cluster, Server, Setup};
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, RCODE, ResourceRecord};

use crate::tls::{ctl, secure, shows};

const LIMIT: Duration = Duration::from_secs(30);

fn launch_all(setup: &Setup, count: usize) -> Cluster {
    let prepare = |i: usize| {
        let mut server = Server::prepare(Setup { name: format!("n{}", i + 1), ..setup.clone() });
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
    until_async("a put", LIMIT, async || client.put(put("k", "v")).await.ok()).await;
    let members = client.member_list().await.unwrap().members;
    assert_eq!(members.len(), cluster.servers.len());
    cluster.assert_same_hash().await;
}

#[tokio::test]
async fn members_find_each_other_in_a_registry() {
    let registry = Server::start_with(Setup::quick());
    let size = put("/_etcd/registry/token/_config/size", "3");
    registry.client().put(size).await.unwrap();
    let setup = Setup::default()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints={}", registry.client_address()));
    let mut cluster = launch_all(&setup, 3);
    assert_one_cluster(&mut cluster).await;
    // An additional member is rejected, because the cluster is full.
    let mut fourth = launch_all(&setup, 1).servers.remove(0);
    fourth.launch();
    fourth.wait_log("discovery: cluster is full");
    // After a restart, members need no registry.
    drop(registry);
    cluster.servers[1].crash_and_restart();
}

#[tokio::test]
async fn a_registry_may_ask_who_one_is() {
    let registry = Server::start_with(Setup::quick().flag("--bcrypt-cost=4"));
    let client = registry.client();
    client.put(put("/_etcd/registry/token/_config/size", "1")).await.unwrap();
    crate::auth::guard(&client).await;
    let setup = Setup::quick()
        .flag("--discovery-token=token")
        .flag(format!("--discovery-endpoints={}", registry.client_address()))
        .flag("--discovery-user=root");
    let mut refused = launch_all(&setup.clone().flag("--discovery-password=wrong"), 1);
    refused.servers[0].launch();
    refused.servers[0].wait_log("authentication failed");
    assert_one_cluster(&mut launch_all(&setup.flag("--discovery-password=secret"), 1)).await;
}

/// Members need no client certificate for the registry.
#[tokio::test]
async fn a_registry_may_speak_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(dir.path(), "ours");
    let mut registry = secure(shows(&ours.issue("registry")));
    registry.launch();
    registry.wait_ready();
    let url = format!("https://{}", registry.client_address());
    let trust = format!("--discovery-cacert={}", ours.file);
    for (token, trusts) in [("a", &*trust), ("b", "--discovery-insecure-skip-tls-verify=true")] {
        let size = ["put", &format!("/_etcd/registry/{token}/_config/size"), "1"];
        ctl(nornctl_path(), &registry, &ours.file, None, &size).ok();
        let setup = Setup::quick()
            .flag(format!("--discovery-token={token}"))
            .flag(format!("--discovery-endpoints={url}"))
            .flag("--discovery-insecure-transport=false")
            .flag(trusts);
        assert_one_cluster(&mut launch_all(&setup, 1)).await;
    }
}

/// Answers DNS queries for the SRV records of members without TLS.
fn answer_questions(socket: &UdpSocket, ports: &[u16]) {
    let mut bytes = [0; 4096];
    while let Ok((length, asker)) = socket.recv_from(&mut bytes) {
        let Ok(question) = Packet::parse(&bytes[..length]) else { continue };
        let mut answer = Packet::new_reply(question.id());
        let Some(asked) = question.questions.first() else { continue };
        let name = asked.qname.to_string();
        let service = name.strip_suffix("._tcp.example.test").unwrap_or_default();
        if ["_etcd-server", "_etcd-client", "_etcd-server-blue", "_etcd-client-blue"]
            .contains(&service)
        {
            for port in ports {
                let target = Name::new_unchecked("127.0.0.1");
                let srv = SRV { priority: 0, weight: 0, port: *port, target };
                answer.answers.push(ResourceRecord::new(
                    asked.qname.clone(),
                    CLASS::IN,
                    60,
                    RData::SRV(srv),
                ));
            }
        } else {
            *answer.rcode_mut() = RCODE::NameError;
        }
        socket.send_to(&answer.build_bytes_vec().unwrap(), asker).unwrap();
    }
}

pub fn number(port: &Port) -> u16 {
    port.address().rsplit(':').next().and_then(|number| number.parse().ok()).expect("a number")
}

pub fn dns_server(ports: Vec<u16>) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::thread::spawn(move || answer_questions(&socket, &ports));
    address
}

async fn found_and_use_by_domain(flags: &[&str]) {
    let mut setup = Setup::default();
    setup.flags.extend(flags.iter().map(ToString::to_string));
    let mut cluster = launch_all(&setup, 3);
    let ports = cluster.servers.iter().map(|server| number(&server.peer_port)).collect();
    let address = dns_server(ports);
    for server in &mut cluster.servers {
        server.setup.variables.push(("NORN_DNS_SERVER".to_owned(), address.clone()));
    }
    assert_one_cluster(&mut cluster).await;

    let clients = cluster.servers.iter().map(|server| number(&server.client_port)).collect();
    let mut command = std::process::Command::new(nornctl_path());
    command.env("NORN_DNS_SERVER", dns_server(clients));
    let found = norn_tests::command::run(command.args(flags).args(["get", "k"]), LIMIT);
    assert_eq!(found.ok(), "k\nv\n");
}

#[tokio::test]
async fn members_and_clients_find_servers_by_their_domain() {
    found_and_use_by_domain(&["--discovery-srv=example.test"]).await;
    found_and_use_by_domain(&["--discovery-srv=example.test", "--discovery-srv-name=blue"]).await;
}
