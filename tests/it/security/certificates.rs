//! Certificates made with openssl, as most guides do. Norn accepts and rejects the same ones as
//! etcd, from clients, servers and peers. Tests that need openssl or etcd's programs are skipped if
//! those are missing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use norn_tests::ServerSetup;
use norn_tests::authority::{CertAndKey, OpensslCerts};
use norn_tests::command::{etcdctl, find_tool, nornctl_path, server_path};
use norn_tests::req::*;

use crate::security::tls::{cert_flags, prepare_tls_peers, prepare_tls_server, run_ctl, start_all};

const HOSTS: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";

/// Servers under test: Norn's, and etcd's if it is installed. Both must pass the same checks.
pub(crate) fn server_binaries() -> Vec<PathBuf> {
    [Some(server_path().to_owned()), find_tool("NORN_TEST_ETCD", "etcd")]
        .into_iter()
        .flatten()
        .collect()
}

fn ctl_binaries() -> Vec<PathBuf> {
    [Some(nornctl_path().to_owned()), etcdctl()].into_iter().flatten().collect()
}

/// Writes all trusted CAs to one file, with other text between them.
fn write_ca_bundle(guide: &OpensslCerts) -> String {
    guide.create_ca("root", "RSA:2048", "-sha256");
    guide.create_ca("small", "RSA:1024", "-sha512");
    guide.create_ca("p521", "P-521", "-sha256");
    guide.create_ca("p256", "P-256", "-sha512");
    guide.create_ca("ed25519", "ED25519", "");
    let alone = guide.self_signed("alone", "P-384", HOSTS);
    let names = ["root", "small", "p521", "p256", "ed25519"].map(|name| guide.path(name, "crt"));
    let mut text = String::from("Whom we trust\r\n\r\n");
    for path in names.iter().chain([&alone.cert]) {
        text.push_str(&fs::read_to_string(path).unwrap().replace('\n', "\r\n"));
    }
    let path = guide.path("trusted", "pem");
    fs::write(&path, text).unwrap();
    path
}

/// Certificates that are accepted for clients and for servers.
fn valid_certs(guide: &OpensslCerts) -> Vec<CertAndKey> {
    let root = |name: &str, key: &str, extensions: &str| {
        guide.issue(name, key, "root", "-sha256", extensions)
    };
    let mut pairs = vec![
        root("rsa-1024", "RSA:1024", HOSTS),
        root("rsa-1536", "RSA:1536", HOSTS),
        root("p-521", "P-521", HOSTS),
        root("ed25519-key", "ED25519", HOSTS),
        root("authority", "P-256", &format!("{HOSTS}\nbasicConstraints=critical,CA:TRUE")),
        root("odd", "P-256", &format!("{HOSTS}\nnsComment=odd\n1.2.3.4=ASN1:UTF8String:odd")),
        guide.issue("by-small", "RSA:1024", "small", "-sha384", HOSTS),
        guide.issue("by-p521", "P-384", "p521", "-sha384", HOSTS),
        guide.issue("by-p256", "P-521", "p256", "-sha512", HOSTS),
        guide.issue("by-ed25519", "RSA:2048", "ed25519", "", HOSTS),
        CertAndKey { cert: guide.path("alone", "crt"), key: guide.path("alone", "key") },
    ];
    // The same keys in other file formats.
    let rsa = root("wrapped", "RSA:2048", HOSTS);
    let pkcs1 = guide.path("pkcs1", "key");
    guide.openssl(&["rsa", "-traditional", "-in", &rsa.key, "-out", &pkcs1]);
    pairs.push(CertAndKey { key: pkcs1, ..rsa });
    let sec1 = guide.path("sec1", "key");
    guide.openssl(&["ec", "-in", &pairs[2].key, "-out", &sec1]);
    pairs.push(CertAndKey { key: sec1, ..pairs[2].clone() });
    pairs
}

#[test]
fn client_cert_validation_matches_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = OpensslCerts::in_dir(dir.path()) else { return };
    let trusted = write_ca_bundle(&guide);
    let mut accepted = valid_certs(&guide);
    accepted.push(guide.issue_plain("version-1", "RSA:2048", "root"));
    accepted.push(guide.issue_plain("version-1-small", "RSA:1024", "small"));
    let root = |name: &str, how: &str, extensions: &str| {
        guide.issue(name, "P-256", "root", how, extensions)
    };
    let refused = [
        (
            root("server-only", "-sha256", "extendedKeyUsage=serverAuth"),
            "x509: certificate specifies an incompatible key usage",
        ),
        (root("sha1", "-sha1", HOSTS), "insecure algorithm SHA1-RSA"),
        (
            root("unknown", "-sha256", "1.2.3.4=critical,ASN1:UTF8String:odd"),
            "x509: unhandled critical extension",
        ),
        (guide.issue("by-leaf", "P-256", "odd", "-sha256", HOSTS), "signed by unknown authority"),
    ];
    for binary in server_binaries() {
        let own = [format!("--trusted-ca-file={trusted}"), "--client-cert-auth".to_owned()];
        let mut server = prepare_tls_server(cert_flags(&accepted[2]).into_iter().chain(own));
        server.setup.binary = binary;
        server.launch();
        server.wait_ready();
        for program in ctl_binaries() {
            let put = |pair: &CertAndKey| {
                run_ctl(&program, &server, &trusted, Some(pair), &["put", "a", "b"])
            };
            for pair in &accepted {
                let output = put(pair);
                assert!(output.status.success(), "{}: {output:#?}", pair.cert);
            }
            // A client gives up only after its timeout, so they all wait at the same time.
            thread::scope(|scope| {
                for (pair, _) in &refused {
                    scope.spawn(|| assert!(!put(pair).status.success(), "{}", pair.cert));
                }
            });
        }
        for (_, text) in &refused {
            let line = server.wait_log(text);
            assert!(line.contains("rejected connection on client endpoint"), "{line}");
        }
        server.assert_alive();
    }
}

/// The server's files are replaced while it runs. New files take effect from the next connection.
#[test]
fn server_cert_validation_matches_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = OpensslCerts::in_dir(dir.path()) else { return };
    let trusted = write_ca_bundle(&guide);
    let good = valid_certs(&guide);
    let root = |name: &str, how: &str, extensions: &str| {
        guide.issue(name, "P-256", "root", how, extensions)
    };
    let refused = [
        (
            guide.issue_plain("version-1", "RSA:2048", "root"),
            "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs",
        ),
        (
            root("elsewhere", "-sha256", "subjectAltName=IP:10.0.0.1"),
            "x509: certificate is valid for 10.0.0.1, not 127.0.0.1",
        ),
        (
            root("client-only", "-sha256", &format!("{HOSTS}\nextendedKeyUsage=clientAuth")),
            "x509: certificate specifies an incompatible key usage",
        ),
        (root("sha1", "-sha1", HOSTS), "x509: certificate signed by unknown authority"),
    ];
    let served = CertAndKey { cert: guide.path("shown", "crt"), key: guide.path("shown", "key") };
    let install = |pair: &CertAndKey| {
        fs::copy(&pair.cert, &served.cert).unwrap();
        fs::copy(&pair.key, &served.key).unwrap();
    };
    for binary in server_binaries() {
        install(&good[0]);
        let mut server = prepare_tls_server(cert_flags(&served));
        server.setup.binary = binary;
        server.launch();
        server.wait_ready();
        // etcd reads the files only after it logs that it is ready.
        server.wait_log("serving client traffic securely");
        let put = |program: &Path| run_ctl(program, &server, &trusted, None, &["put", "a", "b"]);
        for pair in &good {
            install(pair);
            for program in ctl_binaries() {
                let output = put(&program);
                assert!(output.status.success(), "{}: {output:#?}", pair.cert);
            }
        }
        // The client rejects these, but only after its timeout, so one server is enough.
        for (pair, text) in refused.iter().filter(|_| server.setup.binary == server_path()) {
            install(pair);
            let assert_rejected = |program: PathBuf| {
                let output = put(&program);
                assert!(!output.status.success(), "{}", pair.cert);
                // etcdctl prints the text twice, in nested quotes.
                assert!(output.stderr.contains(text), "no {text} in {output:#?}");
            };
            thread::scope(|scope| {
                for program in ctl_binaries() {
                    scope.spawn(|| assert_rejected(program));
                }
            });
        }
        if server.setup.binary == server_path() {
            server.wait_log("remote error: tls: bad certificate");
        }
        server.assert_alive();
    }
}

/// A server with an invalid file names it at startup, with the reason.
#[test]
fn invalid_tls_files_are_named_in_errors() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = OpensslCerts::in_dir(dir.path()) else { return };
    guide.create_ca("root", "P-256", "-sha256");
    let pair = guide.issue("own", "RSA:2048", "root", "-sha256", HOSTS);
    let other = guide.issue("other", "RSA:2048", "root", "-sha256", HOSTS);
    let locked = guide.path("locked", "key");
    guide.openssl(&["pkey", "-aes256", "-passout", "pass:a", "-in", &pair.key, "-out", &locked]);
    let with = |cert: &str, key: &str| CertAndKey { cert: cert.to_owned(), key: key.to_owned() };
    for (pair, file, text) in [
        (with(&pair.cert, &locked), "locked.key", "tls: failed to parse private key"),
        (with(&pair.cert, &other.key), "other.key", "tls: private key does not match public key"),
        (with(&pair.key, &pair.cert), "own.key", "PEM inputs may have been switched"),
    ] {
        let server = prepare_tls_server(cert_flags(&pair));
        let mut tool = Command::new(nornctl_path());
        tool.arg(format!("--endpoints=https://{}", server.client_address())).args(["get", "a"]);
        tool.arg(format!("--cert={}", pair.cert)).arg(format!("--key={}", pair.key));
        for mut command in [server.command(), tool] {
            let output = norn_tests::command::run(&mut command, Duration::from_secs(30));
            assert!(!output.status.success(), "{output:#?}");
            assert!(output.stderr.contains(text), "no {text} in {output:#?}");
            assert!(output.stderr.contains(file), "no {file} in {output:#?}");
        }
    }
}

/// Norn and etcd members in one cluster. Their certificates are self-signed (etcd generates P-521
/// ones), or issued by a CA with a small key.
#[tokio::test]
async fn peer_tls_interoperates_with_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = OpensslCerts::in_dir(dir.path()) else { return };
    guide.create_ca("small", "RSA:1024", "-sha256");
    let own = guide.issue("member", "P-521", "small", "-sha512", HOSTS);
    let client = guide.issue_plain("dialling", "RSA:1024", "small");
    let by_files = ServerSetup::default()
        .flag(format!("--peer-cert-file={}", own.cert))
        .flag(format!("--peer-key-file={}", own.key))
        .flag(format!("--peer-client-cert-file={}", client.cert))
        .flag(format!("--peer-client-key-file={}", client.key))
        .flag(format!("--peer-trusted-ca-file={}", guide.path("small", "crt")))
        .flag("--peer-client-cert-auth");
    for setup in [by_files, ServerSetup::default().flag("--peer-auto-tls")] {
        for binary in server_binaries() {
            let mut cluster = prepare_tls_peers(3, &setup);
            cluster.servers[1].setup.binary = binary;
            start_all(&mut cluster);
            cluster.leader().await;
            for (i, client) in cluster.clients().into_iter().enumerate() {
                client.put(put(&format!("k{i}"), "v")).await.unwrap();
            }
            cluster.assert_same_hash().await;
        }
    }
}
