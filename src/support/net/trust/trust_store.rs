//! The trust store and certificate chain verification, following Go's rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};

use crate::trust::constraints::{COMPARISONS_MAX, Violation};
use crate::trust::error::LoadError;
use crate::trust::policy_validation::has_valid_policies;
use crate::trust::signature::SignatureError;
use crate::trust::webpki::{StrictError, WebPkiVerifiers};
use crate::trust::{Certificate, pem, read_file};

/// Maximum number of signature checks per verification. Otherwise a client could send many
/// certificates to waste our CPU.
const SIGNATURES_MAX: usize = 100;

const INVALID_POLICIES: &str =
    "x509: no valid chains built: candidate chains with invalid policies";
const INCOMPATIBLE_USAGE: &str = "x509: certificate specifies an incompatible key usage";
const NAME_NOT_AUTHORIZED: &str =
    "x509: a root or intermediate certificate is not authorized to sign for this name";

/// Trusted certificates: CAs and individual leaf certificates.
#[derive(Debug, Default)]
pub struct TrustStore {
    by_subject: BTreeMap<Vec<u8>, Vec<Certificate>>,
    /// Subjects of the CAs. A server sends them to clients so that they can choose a certificate.
    pub(crate) names: Vec<DistinguishedName>,
    /// Built for the first strict verification.
    webpki: OnceLock<WebPkiVerifiers>,
}

/// The extended key usage that a certificate is verified for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

/// Why a certificate was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyError {
    pub text: String,
    pub kind: VerifyErrorKind,
}

/// The class of a verification error, which selects the TLS alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyErrorKind {
    Bad,
    Expired,
    Unknown,
}

impl From<String> for VerifyError {
    fn from(text: String) -> VerifyError {
        VerifyError { text, kind: VerifyErrorKind::Bad }
    }
}

/// A chain of certificates. The leaf comes first.
type Chain<'a> = Vec<&'a Certificate>;

impl TrustStore {
    /// Loads the CA certificates in a PEM file.
    ///
    /// # Errors
    /// The file cannot be read, or has an invalid certificate.
    pub fn load(path: &str) -> Result<TrustStore, LoadError> {
        TrustStore::parse(&read_file(path)?, path)
    }

    /// Like [`load`](Self::load), for the contents of the file at `path`.
    ///
    /// # Errors
    /// A certificate is invalid.
    pub fn parse(file: &[u8], path: &str) -> Result<TrustStore, LoadError> {
        let mut authorities = TrustStore::default();
        for block in pem::blocks(file) {
            let certificate =
                Certificate::parse(&block.bytes).map_err(|error| match &*block.label {
                    "CERTIFICATE" => LoadError::invalid(path, error),
                    _ => LoadError::UnexpectedBlock {
                        path: path.to_owned(),
                        label: block.label.clone(),
                    },
                })?;
            authorities.names.push(certificate.subject.clone().into());
            authorities.add(certificate);
        }
        Ok(authorities)
    }

    /// Loads the system's trusted CAs.
    pub fn from_system() -> TrustStore {
        let mut authorities = TrustStore::default();

        let native = rustls_native_certs::load_native_certs().certs;
        let native = native.iter().map(|der| der.to_vec());

        // A user may have saved this file in an encoding that the library does not read.
        let named_file =
            std::env::var_os("SSL_CERT_FILE").and_then(|path| std::fs::read(path).ok());
        let named = pem::blocks(&named_file.unwrap_or_default());
        let named = named.into_iter().filter(|block| block.label == "CERTIFICATE");

        for der in native.chain(named.map(|block| block.bytes)) {
            // A certificate that cannot be read is skipped: it matters only to clients that depend
            // on it.
            if let Ok(certificate) = Certificate::parse(&der) {
                authorities.add(certificate);
            }
        }

        authorities
    }

    /// The time at which the first of the certificates expires, in Unix seconds.
    pub fn earliest_expiry(&self) -> Option<i64> {
        self.by_subject.values().flatten().map(|certificate| certificate.validity.1).min()
    }

    fn add(&mut self, certificate: Certificate) {
        self.by_subject.entry(certificate.subject.clone()).or_default().push(certificate);
    }

    fn contains(&self, certificate: &Certificate) -> bool {
        self.with_subject(&certificate.subject).iter().any(|trusted| trusted.der == certificate.der)
    }

    pub(crate) fn webpki(&self) -> &WebPkiVerifiers {
        self.webpki.get_or_init(|| WebPkiVerifiers::new(self.by_subject.values().flatten()))
    }

    fn with_subject<'a>(&'a self, subject: &[u8]) -> &'a [Certificate] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }

    /// Why strict verification would reject `chain`, if [`verify`](Self::verify) accepts it. A
    /// server can check its own certificate with this before its peers do. The chain starts with
    /// the leaf, and `now` is Unix time.
    pub fn strict_error(
        &self,
        chain: &[Certificate],
        purpose: Purpose,
        now: Duration,
    ) -> Option<StrictError> {
        let (leaf, intermediates) = chain.split_first()?;
        self.verify(leaf, intermediates, purpose, None, now.as_secs().cast_signed()).ok()?;

        // A handshake would fail at the signature of this key.
        if leaf.key.is_small_rsa() {
            return Some(StrictError { source: CertificateError::BadSignature.into() });
        }

        let encoded: Vec<CertificateDer<'_>> =
            chain.iter().map(|certificate| certificate.der.as_slice().into()).collect();
        let now = UnixTime::since_unix_epoch(now);
        let verified = match purpose {
            Purpose::Server => self.webpki().verify_server(&encoded[0], &encoded[1..], None, now),
            Purpose::Client => self.webpki().verify_client(&encoded[0], &encoded[1..], now),
        };

        verified.err().map(|source| StrictError { source })
    }

    /// Verifies a leaf certificate. `intermediates` are the other certificates that the peer
    /// presented. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The certificate is not trusted. The message is Go's.
    pub fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        purpose: Purpose,
        host: Option<&str>,
        now: i64,
    ) -> Result<(), VerifyError> {
        leaf.validate_for_role(ChainRole::Leaf, &[], now)?;
        if let Some(host) = host {
            leaf.verify_host(host).map_err(|error| error.to_string())?;
        }

        let chains = if self.contains(leaf) {
            vec![vec![leaf]]
        } else {
            ChainBuilder { authorities: self, intermediates, now, signatures: 0 }
                .build_chains(&[leaf])?
        };

        // One valid chain is enough. Otherwise Go reports a violated name constraint before any
        // other problem.
        let mut failure = None;
        let mut comparisons = 0;
        for chain in chains {
            if !has_valid_policies(&chain) {
                failure.get_or_insert_with(|| INVALID_POLICIES.to_owned());
            } else if !chain.iter().all(|certificate| certificate.allows(purpose)) {
                failure.get_or_insert_with(|| INCOMPATIBLE_USAGE.to_owned());
            } else if let Err(violation) = check_name_constraints(&chain, &mut comparisons) {
                failure = Some(format!("{NAME_NOT_AUTHORIZED}: {violation}"));
            } else {
                return Ok(());
            }
        }

        Err(failure.map_or_else(|| unknown_authority_error(None), VerifyError::from))
    }
}

/// Applies the name constraints of each certificate in the chain to all certificates before it.
/// `comparisons` counts the work over all chains of one verification.
fn check_name_constraints(
    chain: &[&Certificate],
    comparisons: &mut usize,
) -> Result<(), Violation> {
    for (position, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.extensions.name_constraints else { continue };

        for descendant in &chain[..position] {
            let names = descendant.alternative_names();
            *comparisons += constraints.comparisons(names);
            if *comparisons > COMPARISONS_MAX {
                return Err(Violation::TooManyComparisons);
            }

            constraints.check(names)?;
        }
    }

    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainRole {
    Leaf,
    Intermediate,
    Root,
}

impl Certificate {
    /// Checks the validity period. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The certificate has expired or is not yet valid. The message is Go's.
    pub fn check_validity(&self, now: i64) -> Result<(), VerifyError> {
        let (first, last) = self.validity;
        let why = match now {
            _ if now < first => format!("before {}", format_rfc3339(first)),
            _ if now > last => format!("after {}", format_rfc3339(last)),
            _ => return Ok(()),
        };
        let now = format_rfc3339(now);
        let text = format!(
            "x509: certificate has expired or is not yet valid: current time {now} is {why}"
        );
        Err(VerifyError { text, kind: VerifyErrorKind::Expired })
    }

    /// The end of the validity period, in Unix seconds.
    pub fn not_after(&self) -> i64 {
        self.validity.1
    }

    fn allows(&self, purpose: Purpose) -> bool {
        self.extensions.purposes.is_none_or(|purposes| match purpose {
            Purpose::Server => purposes.is_server,
            Purpose::Client => purposes.is_client,
        })
    }

    /// Validates this certificate for its role in a chain. `descendants` are the certificates
    /// before it, starting with the leaf.
    fn validate_for_role(
        &self,
        role: ChainRole,
        descendants: &[&Certificate],
        now: i64,
    ) -> Result<(), VerifyError> {
        if self.extensions.has_unhandled_critical {
            return Err("x509: unhandled critical extension".to_owned().into());
        }
        self.check_validity(now)?;

        let authority = self.extensions.basic_constraints;
        if role == ChainRole::Intermediate && !authority.is_some_and(|authority| authority.is_ca) {
            let text = "x509: certificate is not authorized to sign other certificates";
            return Err(text.to_owned().into());
        }
        let length = authority.and_then(|authority| authority.max_path_len);
        if length.is_some_and(|length| descendants.len().saturating_sub(1) as u64 > length) {
            let text = "x509: too many intermediates for path length constraint";
            return Err(text.to_owned().into());
        }
        Ok(())
    }

    fn check_signature_from(&self, authority: &Certificate) -> Result<(), SignatureError> {
        let is_not_ca = match authority.extensions.basic_constraints {
            Some(basic) => !basic.is_ca,
            None => authority.is_version_3,
        };
        if is_not_ca || authority.extensions.forbids_signing_certificates {
            return Err(SignatureError::NotAnAuthority);
        }
        authority.key.verify_signature(
            &self.signature_algorithm,
            &self.tbs_certificate,
            &self.signature,
        )
    }
}

struct ChainBuilder<'a> {
    authorities: &'a TrustStore,
    intermediates: &'a [Certificate],
    now: i64,
    signatures: usize,
}

impl<'a> ChainBuilder<'a> {
    /// Finds all chains that extend `partial_chain` to a trusted certificate.
    fn build_chains(
        &mut self,
        partial_chain: &[&'a Certificate],
    ) -> Result<Vec<Chain<'a>>, VerifyError> {
        let Some(last) = partial_chain.last() else { return Ok(Vec::new()) };
        let trusted = possible_issuers(last, self.authorities.with_subject(&last.issuer));
        let trusted = trusted.into_iter().map(|issuer| (ChainRole::Root, issuer));
        let intermediates = possible_issuers(last, self.intermediates);
        let intermediates =
            intermediates.into_iter().map(|issuer| (ChainRole::Intermediate, issuer));

        let mut chains = Vec::new();
        // The last error of a candidate issuer, and a hint for the "unknown authority" error.
        let mut failure = None;
        let mut hint = None;
        for (role, candidate) in trusted.chain(intermediates) {
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX {
                let text = "x509: signature check attempts limit reached while verifying \
                            certificate chain";
                failure = Some(VerifyError::from(text.to_owned()));
                break;
            }
            if partial_chain.iter().any(|certificate| certificate.has_same_identity(candidate)) {
                continue;
            }
            if let Err(error) = last.check_signature_from(candidate) {
                hint.get_or_insert_with(|| (error.to_string(), candidate));
                continue;
            }

            let mut chain = partial_chain.to_vec();
            chain.push(candidate);
            let found = match candidate.validate_for_role(role, partial_chain, self.now) {
                Err(error) => {
                    hint.get_or_insert_with(|| (error.text.clone(), candidate));
                    Err(error)
                }
                Ok(()) if role == ChainRole::Root => Ok(vec![chain]),
                Ok(()) => self.build_chains(&chain),
            };
            match found {
                Ok(found) => {
                    failure = None;
                    chains.extend(found);
                }
                Err(error) => failure = Some(error),
            }
        }

        if chains.is_empty() {
            Err(failure.unwrap_or_else(|| unknown_authority_error(hint)))
        } else {
            Ok(chains)
        }
    }
}

/// The distinct candidates whose subject is the issuer of `certificate`. Those with a matching key
/// identifier come first, so that the limit on signature checks is not spent on the others.
fn possible_issuers<'a>(
    certificate: &Certificate,
    candidates: &'a [Certificate],
) -> Vec<&'a Certificate> {
    let mut seen = BTreeSet::new();
    let mut issuers: Vec<&Certificate> = candidates
        .iter()
        .filter(|candidate| candidate.subject == certificate.issuer && seen.insert(&candidate.der))
        .collect();

    let wanted = &certificate.extensions.authority_key_id;
    issuers.sort_by_key(|issuer| match &issuer.extensions.subject_key_id {
        key_id if key_id == wanted => 0,
        key_id if key_id.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    });

    issuers
}

impl Certificate {
    /// Whether two certificates have the same subject, key and names. A chain must not contain a
    /// cycle, even through another certificate for the same key.
    fn has_same_identity(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key == other.key
            && self.alternative_names().encoded == other.alternative_names().encoded
    }
}

fn unknown_authority_error(hint: Option<(String, &Certificate)>) -> VerifyError {
    let mut text = "x509: certificate signed by unknown authority".to_owned();
    if let Some((error, authority)) = hint {
        let name = match &authority.common_name {
            Some(name) if !name.is_empty() => name.clone(),
            _ => format!("serial:{}", authority.serial_hex()),
        };
        text.push_str(&format!(
            " (possibly because of {error:?} while trying to verify candidate authority \
             certificate {name:?})"
        ));
    }
    VerifyError { text, kind: VerifyErrorKind::Unknown }
}

/// Formats Unix time in seconds as RFC 3339.
fn format_rfc3339(seconds: i64) -> String {
    let Ok(time) = x509_parser::time::ASN1Time::from_timestamp(seconds) else {
        return format!("@{seconds}");
    };
    let time = time.to_datetime();
    let date = time.date();
    let month = u8::from(time.month());
    let (hour, minute, second) = time.to_hms();
    let year = date.year();
    let day = date.day();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}
