//! The trust store and certificate chain verification, following Go's rules.

use std::collections::BTreeMap;

use rustls::DistinguishedName;

use crate::{Certificate, pem, read};

/// Maximum number of signature checks per verification. Otherwise a client could send many
/// certificates to waste our CPU.
const SIGNATURES_MAX: usize = 100;

/// Trusted certificates: CAs and individual leaf certificates.
#[derive(Debug, Default)]
pub struct Authorities {
    by_subject: BTreeMap<Vec<u8>, Vec<Certificate>>,
    /// Subjects of the CAs. A server sends them to clients so that they can choose a certificate.
    pub(crate) names: Vec<DistinguishedName>,
}

/// The extended key usage that a certificate is verified for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

/// Why a certificate was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub text: String,
    pub kind: Kind,
}

/// The class of a verification error, which selects the TLS alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bad,
    Expired,
    Unknown,
}

impl From<String> for Refusal {
    fn from(text: String) -> Refusal {
        Refusal { text, kind: Kind::Bad }
    }
}

/// A chain of certificates. The leaf comes first.
type Chain<'a> = Vec<&'a Certificate>;

impl Authorities {
    /// Loads the CA certificates in a PEM file.
    ///
    /// # Errors
    /// The file cannot be read, or has an invalid certificate.
    pub fn in_file(path: &str) -> Result<Authorities, String> {
        let mut authorities = Authorities::default();
        for block in pem::blocks(&read(path)?) {
            let certificate =
                Certificate::read(&block.bytes).map_err(|error| match &*block.label {
                    "CERTIFICATE" => format!("{error} ({path})"),
                    label => {
                    format!("x509: malformed certificate ({path} has a {label} between its certificates)")
                }
                })?;
            authorities.names.push(certificate.subject.clone().into());
            authorities.add(certificate);
        }
        Ok(authorities)
    }

    /// Loads the system's trusted CAs.
    pub fn of_system() -> Authorities {
        let mut authorities = Authorities::default();
        for der in rustls_native_certs::load_native_certs().certs {
            // A certificate that cannot be read is skipped: it matters only to clients that depend
            // on it.
            if let Ok(certificate) = Certificate::read(&der) {
                authorities.add(certificate);
            }
        }
        authorities
    }

    fn add(&mut self, certificate: Certificate) {
        self.by_subject.entry(certificate.subject.clone()).or_default().push(certificate);
    }

    fn named<'a>(&'a self, subject: &[u8]) -> &'a [Certificate] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }

    /// Verifies a leaf certificate. `intermediates` are the other certificates that the peer
    /// presented. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The certificate is not trusted. The message is Go's.
    pub fn check(
        &self,
        own: &Certificate,
        between: &[Certificate],
        purpose: Purpose,
        host: Option<&str>,
        now: i64,
    ) -> Result<(), Refusal> {
        own.check_as(Role::Leaf, &[], now)?;
        if let Some(host) = host {
            own.check_host(host)?;
        }
        let is_trusted = |trusted: &Certificate| {
            trusted.signed == own.signed && trusted.signature == own.signature
        };
        let chains = if self.named(&own.subject).iter().any(is_trusted) {
            vec![vec![own]]
        } else {
            Search { authorities: self, between, now, signatures: 0 }.chains(&[own])?
        };
        let mut refusal = None;
        for chain in chains {
            let is_for = |certificate: &&Certificate| match (certificate.purposes, purpose) {
                (None, _) => true,
                (Some(purposes), Purpose::Server) => purposes.is_server,
                (Some(purposes), Purpose::Client) => purposes.is_client,
            };
            if !chain.iter().all(is_for) {
                let text = "x509: certificate specifies an incompatible key usage";
                refusal.get_or_insert_with(|| Refusal::from(text.to_owned()));
                continue;
            }
            match check_constraints(&chain) {
                Ok(()) => return Ok(()),
                Err(error) => {
                    let text = "x509: a root or intermediate certificate is not authorized to sign \
                                for this name";
                    refusal = Some(format!("{text}: {error}").into());
                }
            }
        }
        Err(refusal.unwrap_or_else(|| unknown(None)))
    }
}

/// Applies the name constraints of each certificate in the chain to all certificates before it.
fn check_constraints(chain: &[&Certificate]) -> Result<(), String> {
    for (at, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.constraints else { continue };
        chain[..at]
            .iter()
            .try_for_each(|certificate| constraints.check(&certificate.alternative_names()))?;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Leaf,
    Between,
    Trusted,
}

impl Certificate {
    /// Validates this certificate for its role in a chain. `descendants` are the certificates
    /// before it, starting with the leaf.
    fn check_as(&self, role: Role, behind: &[&Certificate], now: i64) -> Result<(), Refusal> {
        if self.has_unknown_conditions {
            return Err("x509: unhandled critical extension".to_owned().into());
        }
        let (first, last) = self.valid;
        if now < first || now > last {
            let (now, first, last) = (date(now), date(first), date(last));
            let why = match now < first {
                true => format!("current time {now} is before {first}"),
                false => format!("current time {now} is after {last}"),
            };
            let text = format!("x509: certificate has expired or is not yet valid: {why}");
            return Err(Refusal { text, kind: Kind::Expired });
        }
        let authority = self.authority;
        if role == Role::Between && !authority.is_some_and(|authority| authority.is_one) {
            let text = "x509: certificate is not authorized to sign other certificates";
            return Err(text.to_owned().into());
        }
        let length = authority.and_then(|authority| authority.length);
        if length.is_some_and(|length| behind.len().saturating_sub(1) > length as usize) {
            let text = "x509: too many intermediates for path length constraint";
            return Err(text.to_owned().into());
        }
        Ok(())
    }

    fn is_signed_by(&self, authority: &Certificate) -> Result<(), String> {
        let says_no = match authority.authority {
            Some(said) => !said.is_one,
            None => authority.is_version_3,
        };
        if says_no || authority.signs_certificates == Some(false) {
            let text = "parent certificate cannot sign this kind of certificate";
            return Err(format!("x509: invalid signature: {text}"));
        }
        authority.key.has_signed(&self.signed_by, &self.signed, &self.signature)
    }
}

struct Search<'a> {
    authorities: &'a Authorities,
    between: &'a [Certificate],
    now: i64,
    signatures: usize,
}

impl<'a> Search<'a> {
    /// Finds all chains that extend `partial_chain` to a trusted certificate.
    fn chains(&mut self, begun: &[&'a Certificate]) -> Result<Vec<Chain<'a>>, Refusal> {
        let Some(last) = begun.last() else { return Ok(Vec::new()) };
        let trusted = self.authorities.named(&last.issuer).iter().map(|one| (Role::Trusted, one));
        let between = self.between.iter().filter(|one| one.subject == last.issuer);
        let mut chains = Vec::new();
        // The last error of a candidate issuer, and a hint for the "unknown authority" error.
        let (mut refusal, mut hint) = (None, None);
        for (role, candidate) in trusted.chain(between.map(|one| (Role::Between, one))) {
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX {
                let text = "x509: signature check attempts limit reached while verifying \
                            certificate chain";
                refusal = Some(Refusal::from(text.to_owned()));
                break;
            }
            if begun.iter().any(|certificate| certificate.is_same_owner(candidate)) {
                continue;
            }
            if let Err(error) = last.is_signed_by(candidate) {
                hint.get_or_insert((error, candidate));
                continue;
            }
            let mut chain = begun.to_vec();
            chain.push(candidate);
            let found = match candidate.check_as(role, begun, self.now) {
                Err(error) => {
                    hint.get_or_insert_with(|| (error.text.clone(), candidate));
                    Err(error)
                }
                Ok(()) if role == Role::Trusted => Ok(vec![chain]),
                Ok(()) => self.chains(&chain),
            };
            match found {
                Ok(found) => {
                    refusal = None;
                    chains.extend(found);
                }
                Err(error) => refusal = Some(error),
            }
        }
        match chains.is_empty() {
            true => Err(refusal.unwrap_or_else(|| unknown(hint))),
            false => Ok(chains),
        }
    }
}

impl Certificate {
    /// Whether two certificates have the same subject, key and names. A chain must not contain a
    /// cycle, even through another certificate for the same key.
    fn is_same_owner(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key == other.key
            && self.dns_names == other.dns_names
            && self.ip_addresses == other.ip_addresses
    }
}

fn unknown(hint: Option<(String, &Certificate)>) -> Refusal {
    let mut text = "x509: certificate signed by unknown authority".to_owned();
    if let Some((error, authority)) = hint {
        let name = match &authority.common_name {
            Some(name) if !name.is_empty() => name.clone(),
            _ => format!("serial:{}", authority.serial_text()),
        };
        text.push_str(&format!(
            " (possibly because of {error:?} while trying to verify candidate authority \
             certificate {name:?})"
        ));
    }
    Refusal { text, kind: Kind::Unknown }
}

/// Formats Unix time in seconds as RFC 3339.
fn date(seconds: i64) -> String {
    let Ok(time) = x509_parser::time::ASN1Time::from_timestamp(seconds) else {
        return format!("@{seconds}");
    };
    let time = time.to_datetime();
    let (date, month) = (time.date(), u8::from(time.month()));
    let (hour, minute, second) = time.to_hms();
    let (year, day) = (date.year(), date.day());
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}
