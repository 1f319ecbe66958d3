//! Rotation of certificates and CAs without a restart, and their expiry.

use std::fs;
use std::io::{self, Read, Write};
use std::time::Duration;

use norn_tests::authority::{CertAndKey, TestCa};
use norn_tests::port::Port;
use norn_tests::req::put;
use norn_tests::{Server, ServerSetup, http, poll};

use crate::security::tls::{
    can_get, cert_flags, connect, https_get, prepare_tls_peers, prepare_tls_server, start_all,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const EXPIRY: &str = "norn_tls_certificate_expiry_timestamp_seconds";
const FAILED: &str = "norn_tls_reload_failed";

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

/// Waits for a metric, which follows the files within a second.
#[track_caller]
fn wait_metric(port: &Port, name: &str, flag: &str, value: f64) {
    let what = format!("{name} of {flag} to be {value}");
    poll::until(&what, TIMEOUT, || (metric(port, name, flag) == value).then_some(()));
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
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let trusted = format!("{}.trusted", old.file);
    let both = format!("{}.both", old.file);
    bundle(&trusted, &[&old]);
    bundle(&both, &[&old, &new]);
    let in_use = old.issue("server");
    let renewed = new.issue("renewed");
    let old_client = old.issue("old-client");
    let new_client = new.issue("new-client");
    let (mut server, metrics) =
        start(cert_flags(&in_use).into_iter().chain([format!("--trusted-ca-file={trusted}")]));
    let address = server.client_address();
    let accepts =
        |client: &CertAndKey| https_get(&address, &old.file, Some(client), "/version").is_ok();
    assert!(accepts(&old_client) && !accepts(&new_client));

    // An editor or `cp` first empties the file.
    for invalid in ["", "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n"] {
        fs::write(&trusted, invalid).unwrap();
        assert!(accepts(&old_client) && !accepts(&new_client));
        wait_metric(&metrics, FAILED, "trusted-ca-file", 1.0);
    }
    bundle(&trusted, &[&old, &new]);
    assert!(accepts(&old_client) && accepts(&new_client));
    wait_metric(&metrics, FAILED, "trusted-ca-file", 0.0);

    fs::remove_file(&in_use.cert).unwrap();
    assert!(accepts(&old_client));
    fs::copy(&renewed.cert, &in_use.cert).unwrap();
    assert!(accepts(&old_client));
    wait_metric(&metrics, FAILED, "cert-file", 1.0);
    assert!(server.wait_log("is not the key of").contains("failed to reload a TLS file"));
    fs::copy(&renewed.key, &in_use.key).unwrap();
    assert!(can_get(&server, &new.file, Some(&old_client)));
    wait_metric(&metrics, FAILED, "cert-file", 0.0);

    bundle(&trusted, &[&new]);
    assert!(
        can_get(&server, &both, Some(&new_client)) && !can_get(&server, &both, Some(&old_client))
    );
}

#[tokio::test]
async fn peer_ca_is_rotated_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let pair = old.issue("member");
    let trusted = format!("{}.trusted", old.file);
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
    poll::until("a new outbound connection", TIMEOUT, || {
        cluster.servers[0].lines()[before..]
            .iter()
            .any(|line| line.contains("peer became active"))
            .then_some(())
    });
}

#[test]
fn own_expired_certificate_is_named_in_the_log_and_the_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let (mut server, metrics) = start(cert_flags(&ca.issue_expiring("server", 2020)));
    wait_metric(&metrics, EXPIRY, "cert-file", 1_577_836_800.0);
    assert!(!can_get(&server, &ca.file, None));
    let line = server.wait_log("does not accept our certificate");
    assert!(
        line.contains("is after 2020-01-01T00:00:00Z") && !line.contains("does not trust"),
        "{line}"
    );
    ca.issue_expiring("server", 2100);
    wait_metric(&metrics, EXPIRY, "cert-file", 4_102_444_800.0);
    assert!(can_get(&server, &ca.file, None));
}

#[test]
fn idle_listener_does_not_fall_back_to_a_removed_ca() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let trusted = format!("{}.trusted", old.file);
    bundle(&trusted, &[&old]);
    let (server, metrics) = start(
        cert_flags(&new.issue("server"))
            .into_iter()
            .chain([format!("--trusted-ca-file={trusted}")]),
    );
    // The metric shows that the new CA was read, without any handshake.
    for (contents, has_failed) in [(&[][..], 1.0), (&[&new], 0.0), (&[], 1.0)] {
        bundle(&trusted, contents);
        wait_metric(&metrics, FAILED, "trusted-ca-file", has_failed);
    }
    assert!(!can_get(&server, &new.file, Some(&old.issue("retired"))));
    assert!(can_get(&server, &new.file, Some(&new.issue("current"))));
}

/// Makes one request on an open connection.
fn ask_version(stream: &mut (impl Read + Write)) -> io::Result<()> {
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: norn\r\n\r\n")?;

    let mut byte = [0];
    while byte != *b"}" {
        stream.read_exact(&mut byte)?;
    }
    Ok(())
}

#[test]
fn open_connection_ends_when_its_certificate_is_revoked_or_its_ca_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let trusted = format!("{}.trusted", old.file);
    bundle(&trusted, &[&old, &new]);

    let list = new.revoke(&[]);
    let more = [format!("--trusted-ca-file={trusted}"), format!("--client-crl-file={list}")];
    let (server, _metrics) = start(cert_flags(&new.issue("server")).into_iter().chain(more));

    let open = |ca: &TestCa, name, serial| {
        let own = ca.issue_for(name, serial, &[]);
        let address = server.client_address();
        let mut stream = connect(&address, &new.file, Some(&own), rustls::ALL_VERSIONS).unwrap();
        ask_version(&mut stream).unwrap();
        stream
    };
    let mut kept = open(&new, "kept", 5);
    let mut revoked = open(&new, "revoked", 6);
    let mut retired = open(&old, "retired", 7);

    new.revoke(&[6]);
    poll::until("the end of the revoked connection", TIMEOUT, || ask_version(&mut revoked).err());
    ask_version(&mut retired).unwrap();

    bundle(&trusted, &[&new]);
    poll::until("the end of the retired connection", TIMEOUT, || ask_version(&mut retired).err());
    ask_version(&mut kept).unwrap();
}

#[test]
fn hung_tls_file_does_not_stall_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let pair = TestCa::new(dir.path(), "ca").issue("server");
    let (_server, metrics) = start(cert_flags(&pair));
    let fifo = dir.path().join("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    fs::rename(fifo, &pair.key).unwrap();
    // This returns when the server has opened the file. Its read then blocks.
    let _writer = fs::File::options().write(true).open(&pair.key).unwrap();
    assert_eq!(metric(&metrics, FAILED, "cert-file"), 0.0);
    assert_eq!(http::get(&metrics.address(), "/readyz").text(), "ok\n");
}

/// `openssl ca -gencrl` writes PEM, which etcd 3.5 accepts.
#[test]
fn crl_in_pem_is_accepted_and_an_invalid_one_is_reported() {
    use base64::Engine as _;
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let list = ca.revoke(&[7]);
    let encoded = base64::prelude::BASE64_STANDARD.encode(fs::read(&list).unwrap());
    fs::write(&list, format!("-----BEGIN X509 CRL-----\n{encoded}\n-----END X509 CRL-----\n"))
        .unwrap();
    let more = [format!("--trusted-ca-file={}", ca.file), format!("--client-crl-file={list}")];
    let (server, metrics) = start(cert_flags(&ca.issue("server")).into_iter().chain(more));
    let good = ca.issue_for("good", 6, &[]);
    let revoked = ca.issue_for("revoked", 7, &[]);
    assert!(can_get(&server, &ca.file, Some(&good)) && !can_get(&server, &ca.file, Some(&revoked)));
    fs::write(&list, "nonsense").unwrap();
    wait_metric(&metrics, FAILED, "client-crl-file", 1.0);
    assert!(!can_get(&server, &ca.file, Some(&revoked)));
}

#[test]
fn a_self_signed_certificate_has_the_configured_validity() {
    const YEAR_S: f64 = 365.25 * 86_400.0;
    let (_server, port) = start(["--auto-tls", "--self-signed-cert-validity=3"].map(str::to_owned));
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert_eq!(((metric(&port, EXPIRY, "cert-file") - now_s) / YEAR_S).round(), 3.0);
}
