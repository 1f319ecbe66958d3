//! Rotation of certificates and CAs without a restart, and their expiry.

use std::fs;

use norn_tests::authority::{CertAndKey, TestCa};
use norn_tests::port::Port;
use norn_tests::req::put;
use norn_tests::{Server, ServerSetup, http};

use crate::tls::{
    can_get, cert_flags, https_get, prepare_tls_peers, prepare_tls_server, start_all,
};

fn bundle(path: &str, cas: &[&TestCa]) {
    let pems: String = cas.iter().map(|ca| fs::read_to_string(&ca.file).unwrap()).collect();
    fs::write(path, pems).unwrap();
}

/// Starts a server with TLS. Returns it with the plaintext port of its metrics.
fn start(flags: impl IntoIterator<Item = String>) -> (Server, Port) {
    let metrics = Port::reserve().unwrap();
    let mut server = prepare_tls_server(
        flags.into_iter().chain([format!("--listen-metrics-urls={}", metrics.url())]),
    );
    server.launch();
    server.wait_ready();
    (server, metrics)
}

fn metric(port: &Port, name: &str, flag: &str) -> f64 {
    let page = http::get(&port.address(), "/metrics").text();
    let line = page
        .lines()
        .find(|line| line.starts_with(name) && line.contains(&format!("flag=\"{flag}\"")));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("no {name} for {flag}"))
}

#[test]
fn client_ca_and_server_certificate_are_rotated_without_a_failed_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (TestCa::new(dir.path(), "old"), TestCa::new(dir.path(), "new"));
    let (trusted, both) = (format!("{}.trusted", old.file), format!("{}.both", old.file));
    bundle(&trusted, &[&old]);
    bundle(&both, &[&old, &new]);
    let (in_use, renewed) = (old.issue("server"), new.issue("renewed"));
    let (old_client, new_client) = (old.issue("old-client"), new.issue("new-client"));
    let (mut server, metrics) =
        start(cert_flags(&in_use).into_iter().chain([format!("--trusted-ca-file={trusted}")]));
    let address = server.client_address();
    let accepts =
        |client: &CertAndKey| https_get(&address, &old.file, Some(client), "/version").is_ok();
    let has_failed = |flag| metric(&metrics, "norn_tls_reload_failed", flag) == 1.0;
    assert!(accepts(&old_client) && !accepts(&new_client));

    // An editor or `cp` first empties the file.
    for invalid in ["", "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n"] {
        fs::write(&trusted, invalid).unwrap();
        assert!(accepts(&old_client) && !accepts(&new_client) && has_failed("trusted-ca-file"));
    }
    bundle(&trusted, &[&old, &new]);
    assert!(accepts(&old_client) && accepts(&new_client) && !has_failed("trusted-ca-file"));

    fs::remove_file(&in_use.cert).unwrap();
    assert!(accepts(&old_client));
    fs::copy(&renewed.cert, &in_use.cert).unwrap();
    assert!(accepts(&old_client) && has_failed("cert-file"));
    assert!(server.wait_log("is not the key of").contains("failed to reload a TLS file"));
    fs::copy(&renewed.key, &in_use.key).unwrap();
    assert!(can_get(&server, &new.file, Some(&old_client)) && !has_failed("cert-file"));

    bundle(&trusted, &[&new]);
    assert!(
        can_get(&server, &both, Some(&new_client)) && !can_get(&server, &both, Some(&old_client))
    );
}

#[tokio::test]
async fn peer_ca_is_rotated_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (TestCa::new(dir.path(), "old"), TestCa::new(dir.path(), "new"));
    let (pair, trusted) = (old.issue("member"), format!("{}.trusted", old.file));
    bundle(&trusted, &[&old]);
    let setup = ServerSetup::default()
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={trusted}"));
    let mut cluster = prepare_tls_peers(2, &setup);
    start_all(&mut cluster);
    bundle(&trusted, &[&old, &new]);
    new.issue("member");
    bundle(&trusted, &[&new]);
    // The restart of the second member makes the first dial and accept new connections.
    let before = cluster.servers[0].lines().len();
    cluster.servers[1].crash_and_restart();
    cluster.servers[1].client().put(put("k", "v")).await.unwrap();
    norn_tests::poll::until(
        "a new outbound connection",
        std::time::Duration::from_secs(30),
        || {
            cluster.servers[0].lines()[before..]
                .iter()
                .any(|line| line.contains("peer became active"))
                .then_some(())
        },
    );
}

#[test]
fn own_expired_certificate_is_named_in_the_log_and_the_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let (mut server, metrics) = start(cert_flags(&ca.issue_expiring("server", 2020)));
    let expiry = || metric(&metrics, "norn_tls_certificate_expiry_timestamp_seconds", "cert-file");
    assert_eq!(expiry(), 1_577_836_800.0);
    assert!(!can_get(&server, &ca.file, None));
    let line = server.wait_log("does not accept our certificate");
    assert!(
        line.contains("is after 2020-01-01T00:00:00Z") && !line.contains("does not trust"),
        "{line}"
    );
    ca.issue_expiring("server", 2100);
    assert_eq!(expiry(), 4_102_444_800.0);
    assert!(can_get(&server, &ca.file, None));
}
