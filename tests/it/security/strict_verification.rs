//! `--strict-cert-verification`, with certificates that only our own verifier accepts.

use norn_tests::ServerSetup;
use norn_tests::authority::{CertAndKey, OpensslCerts};
use norn_tests::req::put;

use crate::security::tls::{
    cert_flags, https_get, prepare_tls_peers, prepare_tls_server, start_all,
};

const STRICT: &str = "--strict-cert-verification=true";
const HOSTS: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";
const REASON: &str = "etcd would accept this certificate, but strict verification does not";

struct Certificates {
    ca: String,
    ordinary: CertAndKey,
    /// A leaf with `CA:TRUE`, which `openssl req -x509` makes by default.
    marked_as_ca: CertAndKey,
}

fn create_certificates(openssl: &OpensslCerts) -> Certificates {
    openssl.create_ca("root", "P-256", "-sha256");
    let issue = |name, extensions| openssl.issue(name, "P-256", "root", "-sha256", extensions);

    Certificates {
        ca: openssl.path("root", "crt"),
        ordinary: issue("ordinary", HOSTS),
        marked_as_ca: issue("marked", &format!("{HOSTS}\nbasicConstraints=critical,CA:TRUE")),
    }
}

#[test]
fn client_is_rejected_with_the_reason_and_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let Some(openssl) = OpensslCerts::in_dir(dir.path()) else { return };
    let Certificates { ca, ordinary, marked_as_ca } = create_certificates(&openssl);

    let flags = [format!("--trusted-ca-file={ca}"), STRICT.to_owned()];
    let mut server = prepare_tls_server(cert_flags(&ordinary).into_iter().chain(flags));
    server.launch();
    server.wait_ready();

    let address = server.client_address();
    assert!(https_get(&address, &ca, Some(&ordinary), "/version").is_ok());
    assert!(https_get(&address, &ca, Some(&marked_as_ca), "/version").is_err());

    let line = server.wait_log(REASON);
    assert!(line.contains("CaUsedAsEndEntity") && line.contains("CA:TRUE"), "{line}");
}

#[tokio::test]
async fn peer_is_rejected_in_both_directions() {
    let dir = tempfile::tempdir().unwrap();
    let Some(openssl) = OpensslCerts::in_dir(dir.path()) else { return };
    let Certificates { ca, ordinary, marked_as_ca } = create_certificates(&openssl);
    let peer_flags = |pair: &CertAndKey| {
        [format!("--peer-cert-file={}", pair.cert), format!("--peer-key-file={}", pair.key)]
    };

    let mut setup =
        ServerSetup::default().flag(format!("--peer-trusted-ca-file={ca}")).flag(STRICT);
    setup.flags.extend(peer_flags(&ordinary));
    let mut cluster = prepare_tls_peers(3, &setup);
    start_all(&mut cluster);
    cluster.leader().await;
    cluster.servers[0].client().put(put("a", "1")).await.unwrap();

    cluster.servers[2].kill();
    cluster.servers[2].setup.flags.extend(peer_flags(&marked_as_ca));
    cluster.servers[2].launch();

    // The others refuse its connections, and abort their own connections to it with an alert.
    let line = cluster.servers[0].wait_log(REASON);
    assert!(line.contains("CaUsedAsEndEntity"), "{line}");
    cluster.servers[0].wait_log("rejected connection on peer endpoint");
    let line = cluster.servers[2].wait_log("rejected connection on peer endpoint");
    assert!(line.contains("remote error: tls: bad certificate"), "{line}");

    // An alert gives no reason, so the member checks its own certificate.
    assert!(line.contains(REASON), "{line}");
    let line = cluster.servers[2].wait_log("peers that verify strictly will reject this member");
    assert!(line.contains(&marked_as_ca.cert), "{line}");
}
