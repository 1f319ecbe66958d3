//! The X.509 verifier: generated certificate chains against a model of Go's rules, and damaged
//! certificates, which must never verify as anything that the CA did not sign.

use norn_net::trust::{Certificate, Purpose, TrustStore};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};

use crate::choices::FuzzInput;

/// 2030-01-01.
const NOW: i64 = 1_893_456_000;
/// Number of certificates besides the leaf. With more, the verifier's limit on signature checks
/// could decide, which the model lacks.
const OTHERS: usize = 3;
const HOSTS: [&str; 4] = ["a.example", "b.example", "x.a.example", "xa.example"];

/// A certificate to generate. Zero bytes of input give a valid chain, and each other byte one
/// deviation from it.
#[derive(Clone, Debug, PartialEq)]
struct Spec {
    /// Subjects and keys are numbered.
    subject: usize,
    key: usize,
    issuer: usize,
    signer: usize,
    is_ca: bool,
    path_len: Option<u8>,
    signs_certificates: bool,
    years: (i32, i32),
    only_for: Option<Purpose>,
    host: Option<&'static str>,
    permitted: Option<&'static str>,
    excluded: Option<&'static str>,
    is_trusted: bool,
}

pub fn body(bytes: &[u8]) {
    let mut input = FuzzInput::new(bytes);
    match input.byte() % 4 {
        0 => check_arbitrary_der(input.rest()),
        1 => check_damaged_leaf(&mut input),
        _ => check_generated_chain(&mut input),
    }
}

/// The chain in which each certificate is issued by the next, and the last is trusted.
fn valid_chain() -> Vec<Spec> {
    let spec = |at: usize| Spec {
        subject: at,
        key: at,
        issuer: (at + 1).min(OTHERS),
        signer: (at + 1).min(OTHERS),
        is_ca: at > 0,
        path_len: None,
        signs_certificates: true,
        years: (2020, 2040),
        only_for: None,
        host: (at == 0).then_some(HOSTS[0]),
        permitted: None,
        excluded: None,
        is_trusted: at == OTHERS,
    };
    (0..=OTHERS).map(spec).collect()
}

fn check_generated_chain(input: &mut FuzzInput<'_>) {
    let purposes = [Purpose::Server, Purpose::Client];
    let purpose = purposes[input.below(2)];
    let host = [None, Some(HOSTS[0]), Some(HOSTS[2])][input.below(3)];
    let mut specs = valid_chain();
    for _ in 0..input.below(6) {
        let spec = &mut specs[input.below(OTHERS + 1)];
        let change = input.below(13);
        let value = input.below(4);
        match change {
            0 => spec.subject = value,
            1 => spec.key = value,
            2 => spec.issuer = value,
            3 => spec.signer = value,
            4 => {
                spec.issuer = value;
                spec.signer = value;
            }
            5 => spec.is_ca = !spec.is_ca,
            6 => spec.path_len = Some(value as u8),
            7 => spec.signs_certificates = false,
            8 => spec.years = [(2020, 2029), (2031, 2040), (2030, 2040), (2020, 2030)][value],
            9 => spec.only_for = Some(purposes[value % 2]),
            10 => spec.host = Some(HOSTS[value]),
            11 if input.bool() => spec.permitted = Some(HOSTS[value]),
            11 => spec.excluded = Some(HOSTS[value]),
            _ => spec.is_trusted = !spec.is_trusted,
        }
    }
    let generated: Vec<_> = specs.iter().map(generate).collect();
    let result = verify(&specs, &generated, generated[0].der(), purpose, host);
    assert_eq!(result.is_ok(), model_accepts(&specs, purpose, host), "{result:?} {specs:#?}");
}

/// Changes bytes of a valid leaf. If it still verifies, it must mean the same.
fn check_damaged_leaf(input: &mut FuzzInput<'_>) {
    let specs = valid_chain();
    let generated: Vec<_> = specs.iter().map(generate).collect();
    let original = generated[0].der().to_vec();
    let mut der = original.clone();
    for _ in 0..=input.below(3) {
        let at = usize::from(input.u16()) % der.len();
        match input.below(4) {
            0 => der.insert(at, input.byte()),
            1 => drop(der.remove(at)),
            _ => der[at] = input.byte(),
        }
    }
    if verify(&specs, &generated, &der, Purpose::Server, None).is_ok() {
        let parsed = |der: &[u8]| format!("{:?}", Certificate::parse(der));
        assert_eq!(parsed(&der), parsed(&original), "a forged certificate is accepted");
    }
}

/// No certificate from the fuzzer is signed by a key that it does not have.
fn check_arbitrary_der(der: &[u8]) {
    let Ok(certificate) = Certificate::parse(der) else { return };
    for host in HOSTS {
        drop(certificate.verify_host(host));
    }
    let mut specs = valid_chain();
    // Generated chains, which may be in the corpus, never use this key.
    specs.iter_mut().for_each(|spec| (spec.key, spec.signer) = (99, 99));
    let generated: Vec<_> = specs.iter().map(generate).collect();
    let error = verify(&specs, &generated, der, Purpose::Client, None).expect_err("a forgery");
    assert!(error.starts_with("x509: "), "{error}");
}

/// Verifies `leaf`, with all other generated certificates as intermediates.
fn verify(
    specs: &[Spec],
    generated: &[rcgen::Certificate],
    leaf: &[u8],
    purpose: Purpose,
    host: Option<&str>,
) -> Result<(), String> {
    let trusted = specs.iter().zip(generated).filter(|(spec, _)| spec.is_trusted);
    let pem: String = trusted.map(|(_, certificate)| certificate.pem()).collect();
    let store = TrustStore::parse(pem.as_bytes(), "ca.pem").expect("valid certificates");
    let parse = |certificate: &rcgen::Certificate| Certificate::parse(certificate.der());
    let others: Result<Vec<_>, _> = generated[1..].iter().map(parse).collect();
    let others = others.expect("valid certificates");
    let leaf = Certificate::parse(leaf).map_err(|error| error.to_string())?;
    store.verify(&leaf, &others, purpose, host, NOW).map_err(|error| error.text)
}

fn model_accepts(specs: &[Spec], purpose: Purpose, host: Option<&str>) -> bool {
    let leaf = &specs[0];
    let is_usable = |spec: &Spec| {
        (spec.years.0..=spec.years.1).contains(&2030)
            && spec.only_for.is_none_or(|only| only == purpose)
    };
    if !is_usable(leaf) || host.is_some_and(|host| leaf.host != Some(host)) {
        return false;
    }
    let is_leaf = |spec: &Spec| generate(spec).der() == generate(leaf).der();
    if specs.iter().any(|spec| spec.is_trusted && spec.subject == leaf.subject && is_leaf(spec)) {
        return true;
    }
    let mut chains = vec![vec![leaf]];
    while let Some(chain) = chains.pop() {
        for parent in specs.iter().filter(|parent| is_usable(parent) && can_extend(&chain, parent))
        {
            if parent.is_trusted {
                return true;
            }
            chains.push([&chain[..], &[parent]].concat());
        }
    }
    false
}

fn can_extend(chain: &[&Spec], parent: &Spec) -> bool {
    let child = chain[chain.len() - 1];
    let identity = |spec: &Spec| (spec.subject, spec.key, spec.host);
    let is_in = |host: &str, domain: &str| host == domain || host.ends_with(&format!(".{domain}"));
    let is_allowed = |host: &str| {
        parent.permitted.is_none_or(|domain| is_in(host, domain))
            && !parent.excluded.is_some_and(|domain| is_in(host, domain))
    };
    (child.issuer, child.signer) == (parent.subject, parent.key)
        && parent.is_ca
        && parent.signs_certificates
        && parent.path_len.is_none_or(|intermediates| chain.len() - 1 <= intermediates.into())
        && chain.iter().all(|spec| identity(spec) != identity(parent))
        && chain.iter().filter_map(|spec| spec.host).all(is_allowed)
}

fn generate(spec: &Spec) -> rcgen::Certificate {
    let mut params = named(spec.subject);
    params.serial_number = Some(1.into());
    params.subject_alt_names = spec
        .host
        .map(|host| rcgen::SanType::DnsName(host.try_into().expect("ASCII")))
        .into_iter()
        .collect::<Vec<_>>();
    params.is_ca = match (spec.is_ca, spec.path_len) {
        (false, _) => IsCa::ExplicitNoCa,
        (true, None) => IsCa::Ca(BasicConstraints::Unconstrained),
        (true, Some(length)) => IsCa::Ca(BasicConstraints::Constrained(length)),
    };
    if !spec.signs_certificates {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    }
    params.not_before = date_time_ymd(spec.years.0, 1, 1);
    params.not_after = date_time_ymd(spec.years.1, 1, 1);
    params.extended_key_usages = spec
        .only_for
        .map(|purpose| match purpose {
            Purpose::Server => ExtendedKeyUsagePurpose::ServerAuth,
            Purpose::Client => ExtendedKeyUsagePurpose::ClientAuth,
        })
        .into_iter()
        .collect::<Vec<_>>();
    let subtrees = |domain: Option<&str>| {
        domain
            .map(|domain| GeneralSubtree::DnsName(domain.to_owned()))
            .into_iter()
            .collect::<Vec<_>>()
    };
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: subtrees(spec.permitted),
        excluded_subtrees: subtrees(spec.excluded),
    });
    params
        .signed_by(&key(spec.key), &Issuer::new(named(spec.issuer), key(spec.signer)))
        .expect("a certificate")
}

fn named(subject: usize) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("subject {subject}"));
    params
}

/// An Ed25519 key, whose signatures are deterministic.
fn key(number: usize) -> KeyPair {
    const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([PKCS8_PREFIX, &[number as u8; 32]].concat()).expect("a key")
}
