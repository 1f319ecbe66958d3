//! Certificates made with openssl, as most guides do. Norn accepts and rejects the same ones as
//! etcd, from clients, servers and peers. Tests that need openssl or etcd's programs are skipped if
//! those are missing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::Setup;
use norn_tests::authority::{Guide, Pair};
use norn_tests::command::{etcdctl, nornctl_path, server_path, tool};
use norn_tests::req::*;

use crate::tls::{ctl, members, secure, shows, start};

const HOSTS: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";

/// Servers under test: Norn's, and etcd's if it is installed. Both must pass the same checks.
fn servers() -> Vec<PathBuf> {
    [Some(server_path().to_owned()), tool("NORN_TEST_ETCD", "etcd")].into_iter().flatten().collect()
}

fn ctls() -> Vec<PathBuf> {
    [Some(nornctl_path().to_owned()), etcdctl()].into_iter().flatten().collect()
}

/// Writes all trusted CAs to one file, with other text between them.
fn trusted(guide: &Guide) -> String {
    guide.authority("root", "RSA:2048", "-sha256");
    guide.authority("small", "RSA:1024", "-sha512");
    guide.authority("p521", "P-521", "-sha256");
    guide.authority("p256", "P-256", "-sha512");
    guide.authority("ed25519", "ED25519", "");
    let alone = guide.alone("alone", "P-384", HOSTS);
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
fn good(guide: &Guide) -> Vec<Pair> {
    let root = |name: &str, key: &str, said: &str| guide.issue(name, key, "root", "-sha256", said);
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
        Pair { cert: guide.path("alone", "crt"), key: guide.path("alone", "key") },
    ];
    // The same keys in other file formats.
    let rsa = root("wrapped", "RSA:2048", HOSTS);
    let pkcs1 = guide.path("pkcs1", "key");
    guide.openssl(&["rsa", "-traditional", "-in", &rsa.key, "-out", &pkcs1]);
    pairs.push(Pair { key: pkcs1, ..rsa });
    let sec1 = guide.path("sec1", "key");
    guide.openssl(&["ec", "-in", &pairs[2].key, "-out", &sec1]);
    pairs.push(Pair { key: sec1, ..pairs[2].clone() });
    pairs
}

#[test]
fn clients_show_whatever_etcd_takes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = Guide::in_folder(dir.path()) else { return };
    let trusted = trusted(&guide);
    let mut taken = good(&guide);
    taken.push(guide.issue_plain("version-1", "RSA:2048", "root"));
    taken.push(guide.issue_plain("version-1-small", "RSA:1024", "small"));
    let root = |name: &str, how: &str, said: &str| guide.issue(name, "P-256", "root", how, said);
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
    for binary in servers() {
        let own = [format!("--trusted-ca-file={trusted}"), "--client-cert-auth".to_owned()];
        let mut server = secure(shows(&taken[2]).into_iter().chain(own));
        server.setup.binary = binary;
        server.launch();
        server.wait_ready();
        for program in ctls() {
            let put =
                |pair: &Pair| ctl(&program, &server, &trusted, Some(pair), &["put", "a", "b"]);
            for pair in &taken {
                let output = put(pair);
                assert!(output.status.success(), "{}: {output:#?}", pair.cert);
            }
            for (pair, _) in &refused {
                assert!(!put(pair).status.success(), "{}", pair.cert);
            }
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
fn servers_show_whatever_etcd_takes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = Guide::in_folder(dir.path()) else { return };
    let trusted = trusted(&guide);
    let good = good(&guide);
    let root = |name: &str, how: &str, said: &str| guide.issue(name, "P-256", "root", how, said);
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
    let shown = Pair { cert: guide.path("shown", "crt"), key: guide.path("shown", "key") };
    let show = |pair: &Pair| {
        fs::copy(&pair.cert, &shown.cert).unwrap();
        fs::copy(&pair.key, &shown.key).unwrap();
    };
    for binary in servers() {
        show(&good[0]);
        let mut server = secure(shows(&shown));
        server.setup.binary = binary;
        server.launch();
        server.wait_ready();
        // etcd reads the files only after it logs that it is ready.
        server.wait_log("serving client traffic securely");
        let put = |program: &Path| ctl(program, &server, &trusted, None, &["put", "a", "b"]);
        for pair in &good {
            show(pair);
            for program in ctls() {
                let output = put(&program);
                assert!(output.status.success(), "{}: {output:#?}", pair.cert);
            }
        }
        // The client rejects these, but only after its timeout, so one server is enough.
        for (pair, text) in refused.iter().filter(|_| server.setup.binary == server_path()) {
            show(pair);
            for program in ctls() {
                let output = put(&program);
                assert!(!output.status.success(), "{}", pair.cert);
                // etcdctl prints the text twice, in nested quotes.
                assert!(output.stderr.contains(text), "no {text} in {output:#?}");
            }
        }
        if server.setup.binary == server_path() {
            server.wait_log("remote error: tls: bad certificate");
        }
        server.assert_alive();
    }
}

/// A server with an invalid file names it at startup, with the reason.
#[test]
fn files_that_are_no_use_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = Guide::in_folder(dir.path()) else { return };
    guide.authority("root", "P-256", "-sha256");
    let pair = guide.issue("own", "RSA:2048", "root", "-sha256", HOSTS);
    let other = guide.issue("other", "RSA:2048", "root", "-sha256", HOSTS);
    let locked = guide.path("locked", "key");
    guide.openssl(&["pkey", "-aes256", "-passout", "pass:a", "-in", &pair.key, "-out", &locked]);
    let with = |cert: &str, key: &str| Pair { cert: cert.to_owned(), key: key.to_owned() };
    for (pair, file, text) in [
        (with(&pair.cert, &locked), "locked.key", "tls: failed to parse private key"),
        (with(&pair.cert, &other.key), "other.key", "tls: private key does not match public key"),
        (with(&pair.key, &pair.cert), "own.key", "PEM inputs may have been switched"),
    ] {
        let server = secure(shows(&pair));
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
async fn members_trust_what_etcds_members_trust() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = Guide::in_folder(dir.path()) else { return };
    guide.authority("small", "RSA:1024", "-sha256");
    let own = guide.issue("member", "P-521", "small", "-sha512", HOSTS);
    let client = guide.issue_plain("dialling", "RSA:1024", "small");
    let by_files = Setup::default()
        .flag(format!("--peer-cert-file={}", own.cert))
        .flag(format!("--peer-key-file={}", own.key))
        .flag(format!("--peer-client-cert-file={}", client.cert))
        .flag(format!("--peer-client-key-file={}", client.key))
        .flag(format!("--peer-trusted-ca-file={}", guide.path("small", "crt")))
        .flag("--peer-client-cert-auth");
    for setup in [by_files, Setup::default().flag("--peer-auto-tls")] {
        for binary in servers() {
            let mut cluster = members(3, &setup);
            cluster.servers[1].setup.binary = binary;
            start(&mut cluster);
            cluster.leader().await;
            for (i, client) in cluster.clients().into_iter().enumerate() {
                client.put(put(&format!("k{i}"), "v")).await.unwrap();
            }
            cluster.assert_same_hash().await;
        }
    }
}
