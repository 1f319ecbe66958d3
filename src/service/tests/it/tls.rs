//! Mutual TLS.

use std::fs;
use std::path::Path;

use norn_service::{Client, Server, Tls, TlsError};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::group::{Command, Hosts, Notes, TIMEOUT, error_text};

/// The PEM texts of a new CA, and of a certificate and its key for `host`.
fn issue(host: &str) -> [String; 3] {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "CA");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();

    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([host.to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &ca).unwrap();

    [ca.pem(), certificate.pem(), key.serialize_pem()]
}

fn load(contents: &[impl AsRef<[u8]>; 3]) -> Result<Tls, TlsError> {
    let dir = tempfile::tempdir().unwrap();
    let files = ["ca.pem", "member.pem", "member.key"].map(|name| dir.path().join(name));

    for (file, content) in files.iter().zip(contents) {
        fs::write(file, content).unwrap();
    }
    Tls::from_pem_files(&files[0], &files[1], &files[2])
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
