//! The X.509 verifier: generated certificate chains against a model of Go's rules, and damaged
//! certificates, which must never verify as anything that the CA did not sign.

use norn_net::trust::{Certificate, Purpose, TrustStore};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};

use crate::choices::FuzzInput;

/// The year of verification.
const YEAR: i32 = 2030;
/// The first second of [`YEAR`], in Unix time.
const NOW: i64 = 1_893_456_000;
/// Validity periods other than the usual one: expired, not yet valid, beginning at [`NOW`], and
/// ending at [`NOW`].
const EDGE_PERIODS: [(i32, i32); 4] =
    [(2020, YEAR - 1), (YEAR + 1, 2040), (YEAR, 2040), (2020, YEAR)];

/// Number of certificates besides the leaf. With more, the verifier's limit on signature checks
/// could decide, which the model lacks.
const CA_COUNT: usize = 3;
const HOSTS: [&str; 4] = ["a.example", "b.example", "x.a.example", "xa.example"];
const PURPOSES: [Purpose; 2] = [Purpose::Server, Purpose::Client];
/// A key that generated chains, which may be in the corpus, never use.
const UNUSED_KEY: usize = 99;

/// A certificate to generate. Names and keys are numbered.
#[derive(Debug)]
struct Spec {
    subject: usize,
    key: usize,
    issuer: usize,
    /// The key that signs this certificate.
    signer: usize,
    is_ca: bool,
    path_len: Option<u8>,
    /// Whether the key usage allows signing certificates.
    signs_certificates: bool,
    /// The years on whose first second the validity begins and ends.
    years: (i32, i32),
    /// The extended key usage. `None`: any.
    only_for: Option<Purpose>,
    /// The subject alternative name.
    host: Option<&'static str>,
    /// The domain that a name constraint permits.
    permitted: Option<&'static str>,
    /// The domain that a name constraint excludes.
    excluded: Option<&'static str>,
    /// Whether the certificate is in the trust store.
    is_trusted: bool,
}

/// Verifies arbitrary bytes, a damaged leaf, or a generated chain. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => check_arbitrary_der(choices.rest()),
        1 => check_damaged_leaf(&mut choices),
        _ => check_generated_chain(&mut choices),
    }
}

/// The chain in which each certificate is issued by the next, and the last is trusted.
fn valid_chain() -> Vec<Spec> {
    let spec = |position: usize| Spec {
        subject: position,
        key: position,
        issuer: (position + 1).min(CA_COUNT),
        signer: (position + 1).min(CA_COUNT),
        is_ca: position > 0,
        path_len: None,
        signs_certificates: true,
        years: (2020, 2040),
        only_for: None,
        host: (position == 0).then_some(HOSTS[0]),
        permitted: None,
        excluded: None,
        is_trusted: position == CA_COUNT,
    };
    (0..=CA_COUNT).map(spec).collect()
}

/// Makes up to five changes to a valid chain. The verifier must agree with the model.
fn check_generated_chain(choices: &mut FuzzInput<'_>) {
    let purpose = PURPOSES[choices.below(PURPOSES.len())];
    let host = [None, Some(HOSTS[0]), Some(HOSTS[2])][choices.below(3)];

    let mut specs = valid_chain();
    for _ in 0..choices.below(6) {
        let position = choices.below(specs.len());
        change_spec(&mut specs[position], choices);
    }

    let generated: Vec<_> = specs.iter().map(generate).collect();
    let result = verify(&specs, &generated, generated[0].der(), purpose, host);
    assert_eq!(result.is_ok(), model_accepts(&specs, purpose, host), "{result:?} {specs:#?}");
}

fn change_spec(spec: &mut Spec, choices: &mut FuzzInput<'_>) {
    let change = choices.below(13);
    let value = choices.below(4);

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
        8 => spec.years = EDGE_PERIODS[value],
        9 => spec.only_for = Some(PURPOSES[value % 2]),
        10 => spec.host = Some(HOSTS[value]),
        11 => {
            let constraint = if choices.bool() { &mut spec.permitted } else { &mut spec.excluded };
            *constraint = Some(HOSTS[value]);
        }
        _ => spec.is_trusted = !spec.is_trusted,
    }
}

/// Changes bytes of a valid leaf. If it still verifies, it must mean the same.
fn check_damaged_leaf(choices: &mut FuzzInput<'_>) {
    let specs = valid_chain();
    let generated: Vec<_> = specs.iter().map(generate).collect();
    let original = generated[0].der().to_vec();

    let mut der = original.clone();
    for _ in 0..=choices.below(3) {
        let at = usize::from(choices.u16()) % der.len();
        match choices.below(4) {
            0 => der.insert(at, choices.byte()),
            1 => drop(der.remove(at)),
            _ => der[at] = choices.byte(),
        }
    }

    if verify(&specs, &generated, &der, Purpose::Server, None).is_ok() {
        let parsed = |der: &[u8]| format!("{:?}", Certificate::parse(der));
        assert_eq!(parsed(&der), parsed(&original), "a forged certificate is accepted");
    }
}

/// Parses arbitrary bytes as a certificate. It must not verify against CAs whose key the fuzzer
/// does not have.
fn check_arbitrary_der(der: &[u8]) {
    let Ok(certificate) = Certificate::parse(der) else { return };
    for host in HOSTS {
        drop(certificate.verify_host(host));
    }

    let mut specs = valid_chain();
    for spec in &mut specs {
        spec.key = UNUSED_KEY;
        spec.signer = UNUSED_KEY;
    }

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
    let intermediates: Result<Vec<_>, _> = generated[1..].iter().map(parse).collect();
    let intermediates = intermediates.expect("valid certificates");

    let leaf = Certificate::parse(leaf).map_err(|error| error.to_string())?;
    store.verify(&leaf, &intermediates, purpose, host, NOW).map_err(|error| error.text)
}

/// Whether Go's rules accept the first of `specs` as a leaf.
fn model_accepts(specs: &[Spec], purpose: Purpose, host: Option<&str>) -> bool {
    let leaf = &specs[0];
    if !is_usable(leaf, purpose) || host.is_some_and(|host| leaf.host != Some(host)) {
        return false;
    }

    // A leaf that is in the trust store needs no issuer.
    let is_leaf = |spec: &Spec| generate(spec).der() == generate(leaf).der();
    if specs.iter().any(|spec| spec.is_trusted && spec.subject == leaf.subject && is_leaf(spec)) {
        return true;
    }

    has_chain_to_root(specs, purpose)
}

/// Whether any valid chain leads from the first of `specs` to a trusted certificate.
fn has_chain_to_root(specs: &[Spec], purpose: Purpose) -> bool {
    let mut chains = vec![vec![&specs[0]]];
    while let Some(chain) = chains.pop() {
        for parent in specs {
            if !is_usable(parent, purpose) || !can_extend(&chain, parent) {
                continue;
            }
            if parent.is_trusted {
                return true;
            }

            let mut extended = chain.clone();
            extended.push(parent);
            chains.push(extended);
        }
    }
    false
}

/// Whether a certificate is valid at [`NOW`], and allows `purpose`.
fn is_usable(spec: &Spec, purpose: Purpose) -> bool {
    let (first_year, last_year) = spec.years;
    (first_year..=last_year).contains(&YEAR) && spec.only_for.is_none_or(|only| only == purpose)
}

/// Whether `parent` may be the issuer of the last certificate of `chain`, which begins at the leaf.
fn can_extend(chain: &[&Spec], parent: &Spec) -> bool {
    let child = chain[chain.len() - 1];
    let is_issuer = (child.issuer, child.signer) == (parent.subject, parent.key);

    let intermediate_count = chain.len() - 1;
    let may_issue = parent.is_ca
        && parent.signs_certificates
        && parent.path_len.is_none_or(|limit| intermediate_count <= usize::from(limit));

    let identity = |spec: &Spec| (spec.subject, spec.key, spec.host);
    let is_cycle = chain.iter().any(|spec| identity(spec) == identity(parent));

    let mut hosts = chain.iter().filter_map(|spec| spec.host);
    let allows_hosts = hosts.all(|host| allows_host(parent, host));

    is_issuer && may_issue && !is_cycle && allows_hosts
}

/// Whether the name constraints of `ca` allow `host`.
fn allows_host(ca: &Spec, host: &str) -> bool {
    let is_in = |domain: &str| host == domain || host.ends_with(&format!(".{domain}"));
    ca.permitted.is_none_or(is_in) && !ca.excluded.is_some_and(is_in)
}

fn generate(spec: &Spec) -> rcgen::Certificate {
    let mut params = params_with_name(spec.subject);
    params.serial_number = Some(1.into());
    params.not_before = date_time_ymd(spec.years.0, 1, 1);
    params.not_after = date_time_ymd(spec.years.1, 1, 1);
    if let Some(host) = spec.host {
        params.subject_alt_names = vec![rcgen::SanType::DnsName(host.try_into().expect("ASCII"))];
    }

    params.is_ca = match (spec.is_ca, spec.path_len) {
        (false, _) => IsCa::ExplicitNoCa,
        (true, None) => IsCa::Ca(BasicConstraints::Unconstrained),
        (true, Some(length)) => IsCa::Ca(BasicConstraints::Constrained(length)),
    };
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: subtrees(spec.permitted),
        excluded_subtrees: subtrees(spec.excluded),
    });

    if !spec.signs_certificates {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    }
    params.extended_key_usages = match spec.only_for {
        None => Vec::new(),
        Some(Purpose::Server) => vec![ExtendedKeyUsagePurpose::ServerAuth],
        Some(Purpose::Client) => vec![ExtendedKeyUsagePurpose::ClientAuth],
    };

    let issuer = Issuer::new(params_with_name(spec.issuer), key(spec.signer));
    params.signed_by(&key(spec.key), &issuer).expect("a certificate")
}

fn subtrees(domain: Option<&str>) -> Vec<GeneralSubtree> {
    let subtree = domain.map(|domain| GeneralSubtree::DnsName(domain.to_owned()));
    subtree.into_iter().collect()
}

fn params_with_name(subject: usize) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("subject {subject}"));
    params
}

/// An Ed25519 key, whose signatures are deterministic.
fn key(number: usize) -> KeyPair {
    const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

    let pkcs8 = [PKCS8_PREFIX, &[number as u8; 32]].concat();
    KeyPair::try_from(pkcs8).expect("a key")
}
