//! Who may join a cluster whose clients need credentials.

use norn_tests::authority::TestCa;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::api::auth::enable_auth;
use crate::cluster::auto_membership::{prepare, set_list, start, wait_for_reason, wipe_and_launch};
use crate::security::tls::prepare_tls_peers;

const NO_CREDENTIAL: &str = "none of its members had this peer URL";

/// Adds a server that is not launched yet, and whose list has the cluster's members.
fn add_server(cluster: &mut Cluster) -> &mut Server {
    let mut server = prepare(1).servers.remove(0);
    server.setup.name = "new".to_owned();

    cluster.servers.push(server);
    set_list(&mut cluster.servers);
    cluster.servers.last_mut().unwrap()
}

#[tokio::test]
async fn new_url_needs_the_password_of_root() {
    let mut cluster = start(1).await;
    enable_auth(&cluster.servers[0].client()).await;

    let joiner = add_server(&mut cluster);
    joiner.launch();
    wait_for_reason(joiner, NO_CREDENTIAL);
    joiner.kill();

    let file = joiner.dir().join("password");
    std::fs::write(&file, "wonder\n").unwrap();
    joiner.setup.flags.push(format!("--initial-root-password-file={}", file.display()));
    joiner.launch();
    wait_for_reason(joiner, "root has another password");

    std::fs::write(&file, "secret\n").unwrap();
    joiner.wait_ready();
}

#[tokio::test]
async fn replacement_at_a_registered_url_needs_nothing() {
    let mut cluster = start(3).await;
    enable_auth(&cluster.servers[0].client()).await;

    wipe_and_launch(&mut cluster.servers[2]);
    cluster.servers[2].wait_ready();
}

#[tokio::test]
async fn verified_peer_certificate_admits_a_new_url() {
    let dir = tempfile::tempdir().unwrap();
    let authority = TestCa::new(dir.path(), "peers");
    let pair = authority.issue("member");
    let setup = ServerSetup::default()
        .flag("--initial-cluster-state=auto")
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={}", authority.file));
    let mut cluster = prepare_tls_peers(2, &setup);

    let founder = &mut cluster.servers[0];
    founder.setup.initial_cluster = Some(format!("n1=https://{}", founder.peer_address()));
    founder.try_start().unwrap();
    enable_auth(&founder.client()).await;

    cluster.servers[1].try_start().unwrap();
}
