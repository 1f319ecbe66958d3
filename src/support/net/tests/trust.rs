//! Certificate verification tests, without sockets.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use norn_net::trust::{
    CertVerifier, Certificate, KeyPairPaths, Purpose, SmallRsa, StrictError, TrustStore,
    Verification, provider,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, NameConstraints, PublicKeyData,
    SignatureAlgorithm, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ServerConfig, ServerConnection, version,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");
/// 2026-12-17
const NOW: i64 = 1_797_500_000;

type Issuer = CertifiedIssuer<'static, KeyPair>;
/// A modification of the default certificate parameters.
type ParamsEdit = fn(&mut CertificateParams);

fn params(name: &str, change: ParamsEdit) -> CertificateParams {
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    params
}

fn make_ca(params: &mut CertificateParams) {
    params.subject_alt_names.clear();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn root_ca(change: ParamsEdit) -> Issuer {
    let key = KeyPair::generate().unwrap();
    let mut params = params("root", make_ca);
    change(&mut params);
    CertifiedIssuer::self_signed(params, key).unwrap()
}

fn intermediate_ca(issuer: &Issuer, change: ParamsEdit) -> Issuer {
    let key = KeyPair::generate().unwrap();
    let mut params = params("between", make_ca);
    change(&mut params);
    CertifiedIssuer::signed_by(params, key, issuer).unwrap()
}

fn leaf(issuer: &Issuer, change: ParamsEdit) -> Certificate {
    let key = KeyPair::generate().unwrap();
    let made = params("leaf", change).signed_by(&key, issuer).unwrap();
    Certificate::parse(made.der()).unwrap()
}

fn parse_cert(issuer: &Issuer) -> Certificate {
    Certificate::parse(issuer.der()).unwrap()
}

fn trust_store_with(issuers: &[&Issuer]) -> TrustStore {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trusted.pem");
    let text = issuers.iter().map(|issuer| issuer.pem()).collect::<Vec<_>>().join("some text\r\n");
    fs::write(&path, text).unwrap();
    TrustStore::load(path.to_str().unwrap()).unwrap()
}

#[track_caller]
fn assert_rejected(result: Result<(), norn_net::trust::VerifyError>, text: &str) {
    let error = result.expect_err(text);
    assert!(error.text.contains(text), "no {text:?} in {error:?}");
}

#[test]
fn verifies_leaf_usage_validity_and_names() {
    let issuer = root_ca(|_| {});
    let store = trust_store_with(&[&issuer]);
    let check = |change: ParamsEdit, purpose: Purpose| {
        store.verify(&leaf(&issuer, change), &[], purpose, Some("localhost"), NOW)
    };
    for change in [
        |_| {},
        make_ca_with_sans,
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any],
        |params| {
            let oid = &[1, 2, 3, 4];
            params.custom_extensions.push(CustomExtension::from_oid_content(oid, vec![5, 0]));
        },
    ] as [ParamsEdit; 4]
    {
        assert_eq!(check(change, Purpose::Server), Ok(()));
        assert_eq!(check(change, Purpose::Client), Ok(()));
    }
    let for_clients: ParamsEdit =
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    assert_eq!(check(for_clients, Purpose::Client), Ok(()));
    assert_rejected(check(for_clients, Purpose::Server), "incompatible key usage");
    for (change, text) in [
        (
            (|params| params.not_after = date_time_ymd(2021, 1, 1)) as ParamsEdit,
            "x509: certificate has expired or is not yet valid: current time 2026-12-17T",
        ),
        (|params| params.not_before = date_time_ymd(2040, 1, 1), "is before 2040-01-01T00:00:00Z"),
        (
            |params| params.subject_alt_names.clear(),
            "x509: certificate is not valid for any names, but wanted to match localhost",
        ),
        (
            |params| {
                params.subject_alt_names.clear();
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
        assert_rejected(check(change, Purpose::Server), text);
    }
}

fn make_ca_with_sans(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

#[test]
fn verifies_chains_and_intermediate_constraints() {
    let issuer = root_ca(|_| {});
    let store = trust_store_with(&[&issuer]);
    let intermediate = intermediate_ca(&issuer, |_| {});
    let last = intermediate_ca(&intermediate, |_| {});
    let own = leaf(&last, |_| {});
    let check = |own: &Certificate, presented: &[Certificate]| {
        store.verify(own, presented, Purpose::Client, None, NOW)
    };
    // The order does not matter, nor whether the trusted certificate is among them.
    assert_eq!(
        check(&own, &[parse_cert(&issuer), parse_cert(&intermediate), parse_cert(&last)]),
        Ok(())
    );
    assert_rejected(check(&own, &[parse_cert(&last)]), "certificate signed by unknown authority");

    for (change, text) in [
        (
            (|params| params.is_ca = IsCa::ExplicitNoCa) as ParamsEdit,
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
        let intermediate = intermediate_ca(&issuer, change);
        assert_rejected(check(&leaf(&intermediate, |_| {}), &[parse_cert(&intermediate)]), text);
    }

    let short = root_ca(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let store = trust_store_with(&[&short]);
    let near = leaf(&short, |_| {});
    let intermediate = intermediate_ca(&short, |_| {});
    let far = leaf(&intermediate, |_| {});
    assert_eq!(store.verify(&near, &[], Purpose::Client, None, NOW), Ok(()));
    let result = store.verify(&far, &[parse_cert(&intermediate)], Purpose::Client, None, NOW);
    assert_rejected(result, "too many intermediates for path length constraint");
}

#[test]
fn work_for_name_constraints_is_limited() {
    let issuer = root_ca(|params| {
        let excluded = (0..501).map(|number| GeneralSubtree::DnsName(format!("{number}.test")));
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: Vec::new(),
            excluded_subtrees: excluded.collect(),
        });
    });
    let store = trust_store_with(&[&issuer]);
    let verify = |own: &Certificate| store.verify(own, &[], Purpose::Client, None, NOW);
    assert_eq!(verify(&leaf(&issuer, |_| {})), Ok(()));

    let many_names = leaf(&issuer, |params| {
        params.subject_alt_names = vec![params.subject_alt_names[0].clone(); 500];
    });
    assert_rejected(verify(&many_names), "more than 250000 comparisons");
}

/// The certificate has no issuer, or none that is trusted.
#[test]
fn directly_trusted_certificate_is_accepted() {
    let alone = root_ca(|params| params.is_ca = IsCa::ExplicitNoCa);
    let intermediate = intermediate_ca(&root_ca(|_| {}), |_| {});
    let store = trust_store_with(&[&alone, &intermediate]);
    for own in [&alone, &intermediate] {
        assert_eq!(store.verify(&parse_cert(own), &[], Purpose::Client, None, NOW), Ok(()));
    }
    // A directly trusted certificate is not a CA for others.
    let result = store.verify(&leaf(&alone, |_| {}), &[], Purpose::Client, None, NOW);
    assert_rejected(result, "x509: certificate signed by unknown authority (possibly because of");
    let old = root_ca(|params| params.not_after = date_time_ymd(2021, 1, 1));
    let result =
        trust_store_with(&[&old]).verify(&parse_cert(&old), &[], Purpose::Client, None, NOW);
    assert_rejected(result, "has expired");
}

/// X.509 version 1 certificates from a version 1 CA, with 1,024-bit keys.
#[test]
fn accepts_v1_certificates_and_small_keys() {
    let store = TrustStore::load(&format!("{FIXTURES}/authority-1.pem")).unwrap();
    let now = 2_000_000_000;
    for name in ["version-1", "small"] {
        let file = format!("{FIXTURES}/{name}.pem");
        let own = CertificateDer::from_pem_file(file).unwrap();
        let own = Certificate::parse(&own).unwrap();
        assert_eq!(store.verify(&own, &[], Purpose::Client, None, now), Ok(()), "{name}");
        let result = TrustStore::default().verify(&own, &[], Purpose::Client, None, now);
        assert_rejected(result, "x509: certificate signed by unknown authority");
    }
}

fn write_key_pair(dir: &Path, name: &str, cert: &str, key: &str) -> KeyPairPaths {
    let file = |end: &str, text: &str| {
        let path = dir.join(format!("{name}.{end}"));
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    KeyPairPaths { cert: file("pem", cert), key: file("key", key) }
}

/// One side of a handshake. It trusts the certificates in `ca_file`.
struct Party<'a> {
    identity: Arc<SingleCertAndKey>,
    ca_file: &'a str,
    verification: Verification,
}

impl Party<'_> {
    /// A party that presents and trusts the certificate of `pair`.
    fn honest(pair: &KeyPairPaths) -> Party<'_> {
        let identity = pair.load().unwrap();
        Party { identity, ca_file: &pair.cert, verification: Verification::Compatible }
    }

    /// Presents the certificate of `pair` without having its key.
    fn impostor<'a>(pair: &'a KeyPairPaths, other_key: &str) -> Party<'a> {
        let certificate = CertificateDer::from_pem_file(&pair.cert).unwrap();
        let der = PrivateKeyDer::from_pem_slice(other_key.as_bytes()).unwrap();
        let key = match provider().key_provider.load_private_key(der.clone_key()) {
            Ok(key) => key,
            Err(_) => Arc::new(SmallRsa::read(der.secret_der()).unwrap()),
        };

        let identity = Arc::new(CertifiedKey::new(vec![certificate], key).into());
        Party { identity, ..Party::honest(pair) }
    }

    fn verifier(&self) -> Arc<CertVerifier> {
        let store = Arc::new(TrustStore::load(self.ca_file).unwrap());
        Arc::new(CertVerifier::new(Some(store), None).with_verification(self.verification))
    }
}

/// Runs a handshake with mutual authentication.
fn handshake(
    client: &Party<'_>,
    server: &Party<'_>,
    version: &'static rustls::SupportedProtocolVersion,
) -> Result<(), rustls::Error> {
    let provider = Arc::new(provider());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(server.verifier())
        .with_cert_resolver(server.identity.clone());
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(client.verifier())
        .with_client_cert_resolver(client.identity.clone());

    let mut client = ClientConnection::new(client.into(), "localhost".try_into().unwrap())?;
    let mut server = ServerConnection::new(server.into())?;
    while client.is_handshaking() || server.is_handshaking() {
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();
        server.read_tls(&mut sent.as_slice()).unwrap();
        server.process_new_packets()?;

        let mut sent = Vec::new();
        server.write_tls(&mut sent).unwrap();
        client.read_tls(&mut sent.as_slice()).unwrap();
        client.process_new_packets()?;
    }

    assert!(server.peer_certificates().is_some());
    Ok(())
}

const KEY_TYPES: [&SignatureAlgorithm; 5] = [
    &rcgen::PKCS_ECDSA_P256_SHA256,
    &rcgen::PKCS_ECDSA_P384_SHA384,
    &rcgen::PKCS_ECDSA_P521_SHA512,
    &rcgen::PKCS_ED25519,
    &rcgen::PKCS_RSA_SHA256,
];

fn assert_only_the_owner_completes_a_handshake(pair: &KeyPairPaths, other_key: &str) {
    let owner = Party::honest(pair);
    let impostor = Party::impostor(pair, other_key);
    let bad_signature = Err(CertificateError::BadSignature.into());

    for version in [&version::TLS12, &version::TLS13] {
        assert_eq!(handshake(&owner, &owner, version), Ok(()), "{}", pair.cert);
        assert_eq!(handshake(&impostor, &owner, version), bad_signature, "{}", pair.cert);
        assert_eq!(handshake(&owner, &impostor, version), bad_signature, "{}", pair.cert);
    }
}

#[test]
fn handshake_needs_the_private_key_of_every_key_type() {
    let dir = tempfile::tempdir().unwrap();

    for (name, key_file) in [("pkcs1", "small-pkcs1.key"), ("pkcs8", "small.key")] {
        let pair = write_key_pair(dir.path(), name, &fixture("small.pem"), &fixture(key_file));
        assert_only_the_owner_completes_a_handshake(&pair, &fixture("small-other.key"));
    }

    for (number, algorithm) in KEY_TYPES.into_iter().enumerate() {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let cert = params("own", |_| {}).self_signed(&key).unwrap().pem();
        let pair = write_key_pair(dir.path(), &number.to_string(), &cert, &key.serialize_pem());

        let other_key = KeyPair::generate_for(algorithm).unwrap().serialize_pem();
        assert_only_the_owner_completes_a_handshake(&pair, &other_key);
    }
}

/// Changes the last byte of the signature, which leaves the certificate well-formed.
fn with_wrong_signature(der: &[u8]) -> Certificate {
    let mut forged = der.to_vec();
    *forged.last_mut().unwrap() ^= 1;

    Certificate::parse(&forged).unwrap()
}

#[test]
fn wrong_signature_is_rejected_for_every_key_type() {
    let leaf_key = KeyPair::generate().unwrap();

    for algorithm in KEY_TYPES {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let root = CertifiedIssuer::self_signed(params("root", make_ca), key).unwrap();
        let store = trust_store_with(&[&root]);
        let verify = |own: &Certificate, presented: &[Certificate]| {
            store.verify(own, presented, Purpose::Client, None, NOW)
        };

        let issued = params("leaf", |_| {}).signed_by(&leaf_key, &root).unwrap();
        assert_eq!(verify(&Certificate::parse(issued.der()).unwrap(), &[]), Ok(()));
        assert_rejected(verify(&with_wrong_signature(issued.der()), &[]), "verification");

        let intermediate = intermediate_ca(&root, |_| {});
        let own = leaf(&intermediate, |_| {});
        assert_eq!(verify(&own, &[parse_cert(&intermediate)]), Ok(()));
        assert_rejected(verify(&own, &[with_wrong_signature(intermediate.der())]), "verification");
    }

    let store = TrustStore::load(&format!("{FIXTURES}/authority-1.pem")).unwrap();
    let issued = CertificateDer::from_pem_slice(fixture("version-1.pem").as_bytes()).unwrap();
    let forged = with_wrong_signature(&issued);
    let result = store.verify(&forged, &[], Purpose::Client, None, 2_000_000_000);
    assert_rejected(result, "crypto/rsa: verification error");
}

/// `rustls` rejects one of the unusual certificates for its chain, and the other for the signature
/// of its handshake.
#[test]
fn strict_verification_needs_the_consent_of_rustls() {
    let dir = tempfile::tempdir().unwrap();
    let root = root_ca(|_| {});
    let ca_file = write_key_pair(dir.path(), "root", &root.pem(), "").cert;
    let identity = |name: &str, cert: rcgen::Certificate, key: &str| {
        write_key_pair(dir.path(), name, &cert.pem(), key).load().unwrap()
    };

    let key = KeyPair::generate().unwrap();
    let ordinary = params("ordinary", |_| {}).signed_by(&key, &root).unwrap();
    let marked_as_ca = params("marked", make_ca_with_sans).signed_by(&key, &root).unwrap();
    let small = params("small", |_| {}).signed_by(&SmallPublicKey::of_fixture(), &root).unwrap();

    let ordinary = identity("ordinary", ordinary, &key.serialize_pem());
    let unusual = [
        identity("marked", marked_as_ca, &key.serialize_pem()),
        identity("small", small, &fixture("small.key")),
    ];

    let party = |identity: &Arc<SingleCertAndKey>, verification| Party {
        identity: Arc::clone(identity),
        ca_file: &ca_file,
        verification,
    };
    let strict = party(&ordinary, Verification::Strict);
    let compatible = party(&ordinary, Verification::Compatible);
    for version in [&version::TLS12, &version::TLS13] {
        assert_eq!(handshake(&strict, &strict, version), Ok(()));

        for identity in &unusual {
            let unusual = party(identity, Verification::Compatible);
            assert_eq!(handshake(&unusual, &compatible, version), Ok(()));
            assert_eq!(handshake(&compatible, &unusual, version), Ok(()));
            assert!(handshake(&unusual, &strict, version).is_err());
            assert!(handshake(&strict, &unusual, version).is_err());
        }
    }
}

#[test]
fn strict_error_is_reported_only_for_an_otherwise_valid_chain() {
    let root = root_ca(|_| {});
    let store = trust_store_with(&[&root]);

    for purpose in [Purpose::Server, Purpose::Client] {
        let check = |own: Certificate| -> Option<StrictError> {
            store.strict_error(&[own], purpose, Duration::from_secs(NOW as u64))
        };

        assert!(check(leaf(&root, |_| {})).is_none());
        assert!(check(leaf(&root_ca(|_| {}), make_ca_with_sans)).is_none());

        let error = check(leaf(&root, make_ca_with_sans)).unwrap();
        assert!(error.to_string().contains("CaUsedAsEndEntity"), "{error}");
    }
}

/// A 1,024-bit RSA key in PKCS#1. `rcgen` can issue a certificate for it, but cannot load it.
struct SmallPublicKey(Vec<u8>);

impl SmallPublicKey {
    fn of_fixture() -> SmallPublicKey {
        let der = CertificateDer::from_pem_slice(fixture("small.pem").as_bytes()).unwrap();
        let (_, certificate) = X509Certificate::from_der(&der).unwrap();

        SmallPublicKey(certificate.public_key().subject_public_key.data.to_vec())
    }
}

impl PublicKeyData for SmallPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}

fn fixture(name: &str) -> String {
    fs::read_to_string(format!("{FIXTURES}/{name}")).unwrap()
}

#[test]
fn invalid_pem_files_give_descriptive_errors() {
    let dir = tempfile::tempdir().unwrap();
    let cert = fixture("small.pem");
    let key = fixture("small.key");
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
        let pair = write_key_pair(dir.path(), &format!("pair{at}"), cert, key);
        let error = pair.load().unwrap_err().to_string();
        assert!(error.contains(text) && error.contains(&format!("pair{at}.")), "{text}: {error}");
    }
    let pair = KeyPairPaths { cert: missing.clone(), key: missing.clone() };
    assert_eq!(
        pair.load().unwrap_err().to_string(),
        format!("open {missing}: no such file or directory")
    );
    let mixed = write_key_pair(dir.path(), "mixed", &format!("{cert}{key}"), &key);
    let error = TrustStore::load(&mixed.cert).unwrap_err().to_string();
    assert!(error.contains("mixed.pem has a PRIVATE KEY between its certificates"), "{error}");
}

/// Only a variable in `.cargo/config.toml` turns that off, and a new AWS-LC could rename it.
#[test]
fn entropy_does_not_come_from_the_jitter_of_the_cpu() {
    assert!(aws_lc_rs::try_fips_cpu_jitter_entropy().is_err());
}
