//! Certificate verification tests, without sockets.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use norn_trust::{Authorities, Certificate, Judge, Pair, Purpose, provider};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, NameConstraints, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, version};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");
/// 2026-12-17
const NOW: i64 = 1_797_500_000;

type Issuer = CertifiedIssuer<'static, KeyPair>;
/// A modification of the default certificate parameters.
type Change = fn(&mut CertificateParams);

fn params(name: &str, change: Change) -> CertificateParams {
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    params
}

fn is_authority(params: &mut CertificateParams) {
    params.subject_alt_names.clear();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn root(change: Change) -> Issuer {
    let key = KeyPair::generate().unwrap();
    let mut params = params("root", is_authority);
    change(&mut params);
    CertifiedIssuer::self_signed(params, key).unwrap()
}

fn below(issuer: &Issuer, change: Change) -> Issuer {
    let key = KeyPair::generate().unwrap();
    let mut params = params("between", is_authority);
    change(&mut params);
    CertifiedIssuer::signed_by(params, key, issuer).unwrap()
}

fn leaf(issuer: &Issuer, change: Change) -> Certificate {
    let key = KeyPair::generate().unwrap();
    let made = params("leaf", change).signed_by(&key, issuer).unwrap();
    Certificate::read(made.der()).unwrap()
}

fn read(issuer: &Issuer) -> Certificate {
    Certificate::read(issuer.der()).unwrap()
}

fn trusting(issuers: &[&Issuer]) -> Authorities {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trusted.pem");
    let text = issuers.iter().map(|issuer| issuer.pem()).collect::<Vec<_>>().join("some text\r\n");
    fs::write(&path, text).unwrap();
    Authorities::in_file(path.to_str().unwrap()).unwrap()
}

#[track_caller]
fn assert_refused(judged: Result<(), norn_trust::Refusal>, text: &str) {
    let refusal = judged.expect_err(text);
    assert!(refusal.text.contains(text), "no {text:?} in {refusal:?}");
}

#[test]
fn leaves() {
    let issuer = root(|_| {});
    let authorities = trusting(&[&issuer]);
    let check = |change: Change, purpose: Purpose| {
        authorities.check(&leaf(&issuer, change), &[], purpose, Some("localhost"), NOW)
    };
    for change in [
        |_| {},
        is_named_authority,
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any],
        |params| {
            let oid = &[1, 2, 3, 4];
            params.custom_extensions.push(CustomExtension::from_oid_content(oid, vec![5, 0]));
        },
    ] as [Change; 4]
    {
        assert_eq!(check(change, Purpose::Server), Ok(()));
        assert_eq!(check(change, Purpose::Client), Ok(()));
    }
    let for_clients: Change =
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    assert_eq!(check(for_clients, Purpose::Client), Ok(()));
    assert_refused(check(for_clients, Purpose::Server), "incompatible key usage");
    for (change, text) in [
        (
            (|params| params.not_after = date_time_ymd(2021, 1, 1)) as Change,
            "x509: certificate has expired or is not yet valid: current time 2026-12-17T",
        ),
        (|params| params.not_before = date_time_ymd(2040, 1, 1), "is before 2040-01-01T00:00:00Z"),
        (
            |params| params.subject_alt_names.truncate(0),
            "x509: certificate is not valid for any names, but wanted to match localhost",
        ),
        (
            |params| {
                params.subject_alt_names.truncate(0);
                params.distinguished_name.push(DnType::CommonName, "localhost");
            },
            "x509: certificate relies on legacy Common Name field, use SANs instead",
        ),
        (
            |params| {
                let mut odd = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
                odd.set_criticality(true);
                params.custom_extensions.push(odd);
            },
            "x509: unhandled critical extension",
        ),
    ] {
        assert_refused(check(change, Purpose::Server), text);
    }
}

fn is_named_authority(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

#[test]
fn chains() {
    let issuer = root(|_| {});
    let authorities = trusting(&[&issuer]);
    let between = below(&issuer, |_| {});
    let last = below(&between, |_| {});
    let own = leaf(&last, |_| {});
    let check = |own: &Certificate, shown: &[Certificate]| {
        authorities.check(own, shown, Purpose::Client, None, NOW)
    };
    // The order does not matter, nor whether the trusted certificate is among them.
    assert_eq!(check(&own, &[read(&issuer), read(&between), read(&last)]), Ok(()));
    assert_refused(check(&own, &[read(&last)]), "certificate signed by unknown authority");

    for (change, text) in [
        (
            (|params| params.is_ca = IsCa::ExplicitNoCa) as Change,
            "parent certificate cannot sign this kind of certificate",
        ),
        (
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            "incompatible key usage",
        ),
        (|params| params.not_after = date_time_ymd(2021, 1, 1), "has expired"),
        (
            |params| {
                let permitted_subtrees = vec![GeneralSubtree::DnsName("example.com".to_owned())];
                let excluded_subtrees = Vec::new();
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees });
            },
            "DNS name \"localhost\" is not permitted by any constraint",
        ),
    ] {
        let between = below(&issuer, change);
        assert_refused(check(&leaf(&between, |_| {}), &[read(&between)]), text);
    }

    let short = root(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let authorities = trusting(&[&short]);
    let (near, between) = (leaf(&short, |_| {}), below(&short, |_| {}));
    let far = leaf(&between, |_| {});
    assert_eq!(authorities.check(&near, &[], Purpose::Client, None, NOW), Ok(()));
    let judged = authorities.check(&far, &[read(&between)], Purpose::Client, None, NOW);
    assert_refused(judged, "too many intermediates for path length constraint");
}

/// The certificate has no issuer, or none that is trusted.
#[test]
fn a_certificate_that_is_trusted_itself() {
    let alone = root(|params| params.is_ca = IsCa::ExplicitNoCa);
    let between = below(&root(|_| {}), |_| {});
    let authorities = trusting(&[&alone, &between]);
    for own in [&alone, &between] {
        assert_eq!(authorities.check(&read(own), &[], Purpose::Client, None, NOW), Ok(()));
    }
    // A directly trusted certificate is not a CA for others.
    let judged = authorities.check(&leaf(&alone, |_| {}), &[], Purpose::Client, None, NOW);
    assert_refused(judged, "x509: certificate signed by unknown authority (possibly because of");
    let old = root(|params| params.not_after = date_time_ymd(2021, 1, 1));
    let judged = trusting(&[&old]).check(&read(&old), &[], Purpose::Client, None, NOW);
    assert_refused(judged, "has expired");
}

/// X.509 version 1 certificates from a version 1 CA, with 1,024-bit keys.
#[test]
fn certificates_of_old() {
    let authorities = Authorities::in_file(&format!("{FIXTURES}/authority-1.pem")).unwrap();
    let now = 2_000_000_000;
    for name in ["version-1", "small"] {
        let file = format!("{FIXTURES}/{name}.pem");
        let own = rustls::pki_types::CertificateDer::from_pem_file(file).unwrap();
        let own = Certificate::read(&own).unwrap();
        assert_eq!(authorities.check(&own, &[], Purpose::Client, None, now), Ok(()), "{name}");
        let judged = Authorities::default().check(&own, &[], Purpose::Client, None, now);
        assert_refused(judged, "x509: certificate signed by unknown authority");
    }
}

use rustls::pki_types::pem::PemObject as _;

fn written(dir: &Path, name: &str, cert: &str, key: &str) -> Pair {
    let file = |end: &str, text: &str| {
        let path = dir.join(format!("{name}.{end}"));
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    Pair { cert: file("pem", cert), key: file("key", key) }
}

/// Runs a handshake in which both sides present and trust this certificate.
fn shake(pair: &Pair, version: &'static rustls::SupportedProtocolVersion) {
    let provider = Arc::new(provider());
    let authorities = Arc::new(Authorities::in_file(&pair.cert).unwrap());
    let judge = || Arc::new(Judge::new(Some(Arc::clone(&authorities)), None));
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(judge())
        .with_cert_resolver(pair.read().unwrap());
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(judge())
        .with_client_cert_resolver(pair.read().unwrap());
    let mut client = ClientConnection::new(client.into(), "localhost".try_into().unwrap()).unwrap();
    let mut server = ServerConnection::new(server.into()).unwrap();
    while client.is_handshaking() || server.is_handshaking() {
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();
        server.read_tls(&mut sent.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        let mut sent = Vec::new();
        server.write_tls(&mut sent).unwrap();
        client.read_tls(&mut sent.as_slice()).unwrap();
        client.process_new_packets().unwrap();
    }
    assert!(server.peer_certificates().is_some());
}

#[test]
fn keys_of_every_kind_shake_hands() {
    let dir = tempfile::tempdir().unwrap();
    let small = fs::read_to_string(format!("{FIXTURES}/small.pem")).unwrap();
    let mut pairs = vec![
        written(dir.path(), "pkcs1", &small, &fixture("small-pkcs1.key")),
        written(dir.path(), "pkcs8", &small, &fixture("small.key")),
    ];
    for (name, algorithm) in [
        ("P-256", &rcgen::PKCS_ECDSA_P256_SHA256 as &'static SignatureAlgorithm),
        ("P-384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("P-521", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("Ed25519", &rcgen::PKCS_ED25519),
    ] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let cert = params(name, |_| {}).self_signed(&key).unwrap().pem();
        pairs.push(written(dir.path(), name, &cert, &key.serialize_pem()));
    }
    for pair in &pairs {
        shake(pair, &version::TLS12);
        shake(pair, &version::TLS13);
    }
}

fn fixture(name: &str) -> String {
    fs::read_to_string(format!("{FIXTURES}/{name}")).unwrap()
}

#[test]
fn files_that_are_no_use() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = (fixture("small.pem"), fixture("small.key"));
    let other = KeyPair::generate().unwrap().serialize_pem();
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let cut = cert.replace("MI", "Mi");
    let missing = dir.path().join("missing").to_str().unwrap().to_owned();
    for (at, (cert, key, text)) in [
        (&cert[..], &other[..], "tls: private key type does not match public key type"),
        (&cert, &encrypted, "tls: failed to parse private key: it is encrypted"),
        (&cert, "", "tls: failed to find any PEM data in key input"),
        (&cert, &cert, "tls: found a certificate rather than a key"),
        ("", &key, "tls: failed to find any PEM data in certificate input"),
        (&key, &key, "but did find a private key; PEM inputs may have been switched"),
        (&cut, &key, "x509: malformed certificate"),
    ]
    .into_iter()
    .enumerate()
    {
        let pair = written(dir.path(), &format!("pair{at}"), cert, key);
        let error = pair.read().unwrap_err();
        assert!(error.contains(text) && error.contains(&format!("pair{at}.")), "{text}: {error}");
    }
    let pair = Pair { cert: missing.clone(), key: missing.clone() };
    assert_eq!(pair.read().unwrap_err(), format!("open {missing}: no such file or directory"));
    let mixed = written(dir.path(), "mixed", &format!("{cert}{key}"), &key);
    let error = Authorities::in_file(&mixed.cert).unwrap_err();
    assert!(error.contains("mixed.pem has a PRIVATE KEY between its certificates"), "{error}");
}
