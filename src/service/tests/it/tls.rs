//! Mutual TLS.

use std::fs;
use std::path::Path;
use std::time::Duration;

use norn_service::{Client, Server, Tls, TlsError};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::group::{Command, Hosts, Notes, TIMEOUT, error_text, within_timeout};

type Ca = CertifiedIssuer<'static, KeyPair>;

fn new_ca() -> Ca {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "CA");

    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// The PEM texts of a CA, and of a certificate and its key for `host`.
fn issue_by(ca: &Ca, host: &str) -> [String; 3] {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([host.to_owned()]).unwrap();
    let certificate = params.signed_by(&key, ca).unwrap();

    [ca.pem(), certificate.pem(), key.serialize_pem()]
}

fn issue(host: &str) -> [String; 3] {
    issue_by(&new_ca(), host)
}

fn save(dir: &Path, contents: &[impl AsRef<[u8]>; 3]) -> Result<Tls, TlsError> {
    let files = ["ca.pem", "member.pem", "member.key"].map(|name| dir.join(name));

    for (file, content) in files.iter().zip(contents) {
        fs::write(file, content).unwrap();
    }
    Tls::from_pem_files(&files[0], &files[1], &files[2])
}

/// The files are gone afterwards, so the certificates that were read stay in use.
fn load(contents: &[impl AsRef<[u8]>; 3]) -> Result<Tls, TlsError> {
    save(tempfile::tempdir().unwrap().path(), contents)
}

#[tokio::test]
async fn certificate_of_a_client_cannot_change_the_members() {
    let hosts = Hosts::new();
    let ca = new_ca();
    let member = load(&issue_by(&ca, "127.0.0.1")).unwrap();
    let worker = load(&issue_by(&ca, "worker")).unwrap();

    let first = Server::<Notes>::create(hosts.config(0).tls(member.clone())).await.unwrap();
    let second = Server::<Notes>::join(hosts.config(1).tls(member.clone())).await.unwrap();
    let client = |tls| Client::<Notes>::with_tls([first.address()], tls).with_timeout(TIMEOUT);

    assert_eq!(client(worker.clone()).write(Command::Increment).await.unwrap(), 1);

    let removed = client(worker.clone()).remove_member(second.address()).await;
    let joined = Server::<Notes>::join(hosts.config(2).tls(worker)).await;
    for error in [error_text(removed), error_text(joined)] {
        assert!(error.contains("only a member's certificate"), "{error}");
    }

    client(member).remove_member(second.address()).await.unwrap();
}

#[tokio::test]
async fn renewed_certificate_and_ca_are_used_without_a_restart() {
    let hosts = Hosts::new();
    let dir = tempfile::tempdir().unwrap();
    let old = issue("127.0.0.1");

    let tls = save(dir.path(), &old).unwrap();
    let server = Server::<Notes>::create(hosts.config(0).tls(tls)).await.unwrap();
    let client = |tls| Client::<Notes>::with_tls([server.address()], tls).with_timeout(TIMEOUT);

    let renewed = save(dir.path(), &issue("127.0.0.1")).unwrap();
    let mut polls = tokio::time::interval(Duration::from_millis(100));
    within_timeout(async {
        while client(renewed.clone()).status().await.is_err() {
            polls.tick().await;
        }
    })
    .await;

    assert!(error_text(client(load(&old).unwrap()).status().await).contains("TLS"));
}

#[tokio::test]
async fn self_signed_certificate_is_refused_with_a_remedy() {
    let hosts = Hosts::new();
    let ca = new_ca();
    let tls = load(&[ca.pem(), ca.pem(), ca.key().serialize_pem()]).unwrap();

    let server = Server::<Notes>::create(hosts.config(0).tls(tls.clone())).await.unwrap();
    let client = Client::<Notes>::with_tls([server.address()], tls).with_timeout(TIMEOUT);

    assert!(error_text(client.status().await).contains("CA:FALSE"));
}

#[tokio::test]
async fn only_certificates_of_the_ca_can_call_or_join() {
    let hosts = Hosts::new();
    let own = issue("127.0.0.1");
    let tls = load(&own).unwrap();

    let _first = Server::<Notes>::create(hosts.config(0).tls(tls.clone())).await.unwrap();
    let second = Server::<Notes>::join(hosts.config(1).tls(tls.clone())).await.unwrap();
    let addresses = [hosts.address(0), hosts.address(1)];

    // This one trusts the group, which does not trust it.
    let [_, certificate, key] = issue("127.0.0.1");
    let stranger = load(&[own[0].clone(), certificate, key]).unwrap();

    let refused =
        [Client::<Notes>::with_tls(&addresses, stranger.clone()), Client::new(&addresses)];
    for client in refused {
        let error = error_text(client.with_timeout(TIMEOUT).write(Command::Increment).await);
        assert!(error.contains("TLS"), "{error}");
    }

    let joined = Server::<Notes>::join(hosts.config(2).peers(&addresses).tls(stranger)).await;
    assert!(error_text(joined).contains("TLS"));

    let created = Server::<Notes>::create(hosts.config(2)).await;
    assert!(error_text(created).contains("may belong to one"));

    let client = Client::<Notes>::with_tls([second.address()], tls).with_timeout(TIMEOUT);
    assert_eq!(client.write(Command::Increment).await.unwrap(), 1);
}

#[tokio::test]
async fn client_refuses_a_member_without_tls_or_with_another_name() {
    let hosts = Hosts::new();
    let tls = load(&issue("other-host")).unwrap();

    let _plain = Server::<Notes>::create(hosts.config(0)).await.unwrap();
    let misnamed = hosts.config(1).peers([""]).tls(tls.clone());
    let _misnamed = Server::<Notes>::create(misnamed).await.unwrap();

    for host in [0, 1] {
        let client = Client::<Notes>::with_tls([hosts.address(host)], tls.clone());

        let error = error_text(client.with_timeout(TIMEOUT).members().await);
        assert!(error.contains("TLS has failed"), "{error}");
    }
}

#[test]
fn files_that_windows_has_saved_are_read() {
    let texts = issue("host").map(|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
    let utf_16 = |text: &String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();

    load(&texts).unwrap();
    load(&texts.each_ref().map(utf_16)).unwrap();
}

#[test]
fn error_names_the_file_that_is_wrong() {
    let [ca, certificate, key] = issue("host");
    let [_, _, other_key] = issue("host");

    assert!(
        error_text(load(&[&key, &certificate, &key])).contains("ca.pem: it has no certificate")
    );
    assert!(error_text(load(&[&ca, &key, &certificate])).contains("member.pem"));
    assert!(error_text(load(&[&ca, &certificate, &other_key])).contains("member.key"));

    let missing = Path::new("missing.pem");
    assert!(error_text(Tls::from_pem_files(missing, missing, missing)).starts_with("missing.pem"));
}
