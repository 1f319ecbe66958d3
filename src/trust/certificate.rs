//! Parses the parts of an X.509 certificate that verification needs.

use std::net::IpAddr;
use std::sync::Arc;

use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::extensions::{ExtendedKeyUsage, GeneralName, ParsedExtension, X509Extension};
use x509_parser::x509::{X509Name, X509Version};

use crate::constraints::{AlternativeNames, Constraints};
use crate::error::ParseError;
use crate::signature::Key;

#[derive(Clone, Debug)]
pub struct Certificate {
    pub common_name: Option<String>,
    /// DNS subject alternative names. The CommonName does not count as a host name.
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    pub(crate) emails: Vec<String>,
    pub(crate) uris: Vec<String>,
    /// Serial number, with the bytes as they are in the certificate.
    pub serial: Vec<u8>,
    pub(crate) has_alternative_names: bool,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    /// NotBefore and NotAfter, as Unix time in seconds.
    pub(crate) validity: (i64, i64),
    pub(crate) key: Key,
    /// The basic constraints extension, if present. Only version 3 has extensions.
    pub(crate) basic_constraints: Option<BasicConstraints>,
    pub(crate) is_version_3: bool,
    /// Whether the key usage includes keyCertSign. `None` if key usage is unrestricted.
    pub(crate) signs_certificates: Option<bool>,
    /// The extended key usage. `None` if it is unrestricted.
    pub(crate) purposes: Option<ExtendedUsages>,
    pub(crate) constraints: Option<Constraints>,
    /// Whether the certificate has a critical extension that we do not handle.
    pub(crate) has_unhandled_critical_extension: bool,
    pub(crate) tbs_certificate: Vec<u8>,
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

/// The basic constraints extension.
#[derive(Clone, Copy, Debug)]
pub struct BasicConstraints {
    pub is_ca: bool,
    /// Maximum number of intermediate CAs between this one and a leaf. `None` means no limit.
    pub max_path_len: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub struct ExtendedUsages {
    pub is_server: bool,
    pub is_client: bool,
}

impl Certificate {
    /// The names that [`Constraints`] apply to.
    pub(crate) fn alternative_names(&self) -> AlternativeNames<'_> {
        let Certificate { dns_names, ip_addresses, emails, uris, .. } = self;
        AlternativeNames { dns_names, ip_addresses, emails, uris }
    }

    /// # Errors
    /// The certificate is malformed. The message is Go's.
    pub fn parse(der: &[u8]) -> Result<Certificate, ParseError> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(encoding_error)?;
        if !rest.is_empty() {
            return Err(ParseError::TrailingData);
        }
        let (signed, signed_by) = split_signed_parts(der).ok_or(ParseError::Structure)?;
        let fields = &parsed.tbs_certificate;
        if fields.version.0 > X509Version::V3.0 {
            return Err(ParseError::Version);
        }
        if fields.signature != parsed.signature_algorithm {
            return Err(ParseError::AlgorithmMismatch);
        }
        if fields.raw_serial().first().is_some_and(|byte| *byte > 0x7f) {
            return Err(ParseError::NegativeSerial);
        }
        common_name(&fields.issuer)?;
        let mut certificate = Certificate {
            common_name: common_name(&fields.subject)?,
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            emails: Vec::new(),
            uris: Vec::new(),
            serial: fields.raw_serial().to_vec(),
            has_alternative_names: false,
            subject: fields.subject.as_raw().to_vec(),
            issuer: fields.issuer.as_raw().to_vec(),
            validity: (
                fields.validity.not_before.timestamp(),
                fields.validity.not_after.timestamp(),
            ),
            key: Key::read(&fields.subject_pki)?,
            basic_constraints: None,
            is_version_3: fields.version == X509Version::V3,
            signs_certificates: None,
            purposes: None,
            constraints: None,
            has_unhandled_critical_extension: false,
            tbs_certificate: signed.to_vec(),
            signature_algorithm: signed_by.to_vec(),
            signature: parsed.signature_value.data.to_vec(),
        };
        if certificate.is_version_3 {
            let extensions = fields.extensions();
            for (at, extension) in extensions.iter().enumerate() {
                let oid = &extension.oid;
                if extensions[..at].iter().any(|other| other.oid == *oid) {
                    return Err(ParseError::DuplicateExtension { oid: oid.to_string() });
                }
                let is_understood = certificate.read_extension(extension)?;
                certificate.has_unhandled_critical_extension |=
                    extension.critical && !is_understood;
            }
        }
        Ok(certificate)
    }

    /// The serial number in hexadecimal digits.
    pub fn serial_hex(&self) -> String {
        // A leading zero byte only marks the number as positive.
        let digits = match &self.serial[..] {
            [0, rest @ ..] if !rest.is_empty() => rest,
            all => all,
        };
        digits.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn read_extension(&mut self, extension: &X509Extension<'_>) -> Result<bool, ParseError> {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => {
                self.has_alternative_names = true;
                for name in &names.general_names {
                    self.read_name(name)?;
                }
                let Certificate { dns_names, ip_addresses, emails, uris, .. } = self;
                let is_empty = dns_names.is_empty() && ip_addresses.is_empty();
                return Ok(!(is_empty && emails.is_empty() && uris.is_empty()));
            }
            ParsedExtension::BasicConstraints(parsed_value) => {
                let length = parsed_value.path_len_constraint;
                self.basic_constraints =
                    Some(BasicConstraints { is_ca: parsed_value.ca, max_path_len: length });
            }
            // A key usage without any bit set restricts nothing.
            ParsedExtension::KeyUsage(usage) if usage.flags != 0 => {
                self.signs_certificates = Some(usage.key_cert_sign());
            }
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.any && lists_any_usage(usage) => {
                self.purposes = Some(ExtendedUsages {
                    is_server: usage.server_auth,
                    is_client: usage.client_auth,
                });
            }
            ParsedExtension::NameConstraints(parsed_value) => {
                let (constraints, is_fully_handled) = Constraints::read(parsed_value)?;
                self.constraints = Some(constraints);
                return Ok(is_fully_handled);
            }
            ParsedExtension::SubjectKeyIdentifier(_) if extension.critical => {
                return Err(ParseError::CriticalExtension { name: "subject key identifier" });
            }
            ParsedExtension::AuthorityInfoAccess(_) if extension.critical => {
                return Err(ParseError::CriticalExtension { name: "authority info access" });
            }
            // Go validates policies along the chain. We do not, so a certificate that requires an
            // explicit policy is not trusted.
            ParsedExtension::PolicyConstraints(parsed_value)
                if parsed_value.require_explicit_policy.is_some() =>
            {
                return Ok(false);
            }
            // These extensions do not affect verification.
            ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectKeyIdentifier(_)
            | ParsedExtension::AuthorityKeyIdentifier(_)
            | ParsedExtension::AuthorityInfoAccess(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::InhibitAnyPolicy(_) => {}
            ParsedExtension::ParseError { error } if is_parsed_by_go(extension) => {
                return Err(ParseError::Extension {
                    oid: extension.oid.to_string(),
                    source: Arc::new(error.clone()),
                });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read_name(&mut self, name: &GeneralName<'_>) -> Result<(), ParseError> {
        match name {
            GeneralName::DNSName(name) => self.dns_names.push((*name).to_owned()),
            GeneralName::RFC822Name(name) => self.emails.push((*name).to_owned()),
            GeneralName::URI(name) => self.uris.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let address =
                    ip_address(bytes).ok_or(ParseError::IpAddress { length: bytes.len() })?;
                self.ip_addresses.push(address);
            }
            GeneralName::Invalid(tag, _) if [1, 2, 6].contains(&tag.0) => {
                return Err(ParseError::AlternativeName);
            }
            _ => {}
        }
        Ok(())
    }
}

fn lists_any_usage(usage: &ExtendedKeyUsage<'_>) -> bool {
    let ExtendedKeyUsage { server_auth, client_auth, code_signing, .. } = usage;
    let ExtendedKeyUsage { email_protection, time_stamping, ocsp_signing, other, .. } = usage;
    let known =
        [server_auth, client_auth, code_signing, email_protection, time_stamping, ocsp_signing];
    known.into_iter().any(|is_set| *is_set) || !other.is_empty()
}

/// Whether Go parses this extension. Errors in other extensions are ignored.
fn is_parsed_by_go(extension: &X509Extension<'_>) -> bool {
    let oid = extension.oid.to_id_string();
    let known = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];
    let last = oid.strip_prefix("2.5.29.").and_then(|last| last.parse().ok());
    last.is_some_and(|last: u8| known.contains(&last)) || oid == "1.3.6.1.5.5.7.1.1"
}

/// Returns the raw TBSCertificate and the raw signature algorithm identifier.
fn split_signed_parts(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_, whole) = Any::from_der(der).ok()?;
    let (rest, _) = Any::from_der(whole.data).ok()?;
    let (_, algorithm) = Any::from_der(rest).ok()?;
    Some((&whole.data[..whole.data.len() - rest.len()], algorithm.data))
}

/// Returns the CommonName. If there are several, the last one wins, as in Go. All other attributes
/// must be valid strings too.
fn common_name(name: &X509Name<'_>) -> Result<Option<String>, ParseError> {
    let mut common_name = None;
    for part in name.iter_attributes() {
        let value = part.attr_value();
        let text = decode_asn1_string(value.tag(), value.data).ok_or(ParseError::Name)?;
        if part.attr_type().to_id_string() == "2.5.4.3" {
            common_name = Some(text);
        }
    }
    Ok(common_name)
}

fn decode_asn1_string(tag: Tag, bytes: &[u8]) -> Option<String> {
    let ascii = |is_allowed: fn(&u8) -> bool| {
        bytes.iter().all(is_allowed).then(|| String::from_utf8_lossy(bytes).into_owned())
    };
    match tag {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::PrintableString => {
            ascii(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        Tag::NumericString => ascii(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::Ia5String => ascii(u8::is_ascii),
        Tag::BmpString => {
            let (pairs, []) = bytes.as_chunks() else { return None };
            let units: Vec<u16> = pairs.iter().map(|pair| u16::from_be_bytes(*pair)).collect();
            String::from_utf16(&units).ok()
        }
        _ => None,
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(four) = <[u8; 4]>::try_from(bytes) {
        return Some(four.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

fn encoding_error(error: x509_parser::nom::Err<x509_parser::error::X509Error>) -> ParseError {
    match error {
        x509_parser::nom::Err::Incomplete(_) => ParseError::Truncated,
        x509_parser::nom::Err::Error(error) | x509_parser::nom::Err::Failure(error) => {
            ParseError::Encoding(Arc::new(error))
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn self_signed(name: DnValue, alternatives: &[&str]) -> Vec<u8> {
        let names: Vec<String> = alternatives.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::OrganizationName, "etcd");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn parses_common_name_and_sans() {
        let made_one = self_signed(DnValue::from("root"), &["a.example", "127.0.0.1", "::1"]);
        let names = Certificate::parse(&made_one).unwrap();
        assert_eq!(names.common_name.as_deref(), Some("root"));
        assert_eq!(names.dns_names, ["a.example"]);
        let addresses: Vec<String> = names.ip_addresses.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["127.0.0.1", "::1"]);
        let wide = self_signed(DnValue::BmpString("Jörð".try_into().unwrap()), &[]);
        assert_eq!(Certificate::parse(&wide).unwrap().common_name.as_deref(), Some("Jörð"));
    }

    #[test]
    fn truncated_or_corrupt_certificate_does_not_panic() {
        let whole = self_signed(DnValue::from("root"), &["a.example", "127.0.0.1"]);
        for end in 0..whole.len() {
            assert!(Certificate::parse(&whole[..end]).is_err(), "{end}");
            let mut corrupted = whole.clone();
            for byte in [0, 0x7f, 0x82, 0xff] {
                corrupted[end] = byte;
                let _ = Certificate::parse(&corrupted);
            }
        }
    }
}
