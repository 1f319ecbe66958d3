//! Parses the parts of an X.509 certificate that verification needs.

use std::net::IpAddr;

use crate::trust::constraints::AlternativeNames;
use crate::trust::der::{self, Algorithm, Reader};
use crate::trust::error::ParseError;
use crate::trust::extensions::Extensions;
use crate::trust::key::Key;

/// The number that stands for version 3, the first with extensions.
const VERSION_3: i64 = 2;

/// The OID 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

#[derive(Clone, Debug)]
pub struct Certificate {
    pub common_name: Option<String>,
    /// DNS subject alternative names. The CommonName does not count as a host name.
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// Serial number, with the bytes as they are in the certificate.
    pub(crate) serial: Vec<u8>,
    pub(crate) der: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    /// NotBefore and NotAfter, as Unix time in seconds.
    pub(crate) validity: (i64, i64),
    pub(crate) key: Key,
    pub(crate) is_version_3: bool,
    pub(crate) extensions: Extensions,
    /// The part that the issuer has signed.
    pub(crate) tbs_certificate: Vec<u8>,
    /// The contents of an `AlgorithmIdentifier`.
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

impl Certificate {
    /// # Errors
    /// The certificate is malformed.
    pub fn parse(der: &[u8]) -> Result<Certificate, ParseError> {
        let mut input = Reader::new(der);
        if input.is_truncated() {
            return Err(ParseError::Truncated);
        }
        let mut parts = input.nested(der::SEQUENCE).ok_or(ParseError::Structure)?;
        if !input.is_empty() {
            return Err(ParseError::TrailingData);
        }

        let tbs_certificate = parts.element(der::SEQUENCE).ok_or(ParseError::Structure)?;
        let signature_algorithm = parts.contents(der::SEQUENCE).ok_or(ParseError::Structure)?;
        let signature = parts.bit_string().ok_or_else(|| ParseError::malformed("signature"))?;

        let mut fields = Reader::new(tbs_certificate.contents);
        let version = read_version(&mut fields)?;
        let serial = read_serial(&mut fields)?;

        if fields.contents(der::SEQUENCE) != Some(signature_algorithm) {
            return Err(ParseError::AlgorithmMismatch);
        }
        if Algorithm::parse(signature_algorithm).is_none() {
            return Err(ParseError::malformed("signature algorithm"));
        }

        let issuer = Name::read(&mut fields).ok_or(ParseError::Name)?;
        let validity =
            read_validity(&mut fields).ok_or_else(|| ParseError::malformed("validity period"))?;
        let subject = Name::read(&mut fields).ok_or(ParseError::Name)?;
        let key = Key::read(&mut fields)?;
        let extension_list = find_extensions(fields, version)
            .ok_or_else(|| ParseError::malformed("list of extensions"))?;
        let extensions = Extensions::parse(extension_list)?;

        Ok(Certificate {
            common_name: subject.common_name,
            dns_names: extensions.names.dns_names.clone(),
            ip_addresses: extensions.names.ip_addresses.clone(),
            serial: serial.to_vec(),
            der: der.to_vec(),
            subject: subject.encoded.to_vec(),
            issuer: issuer.encoded.to_vec(),
            validity,
            key,
            is_version_3: version == VERSION_3,
            extensions,
            tbs_certificate: tbs_certificate.encoded.to_vec(),
            signature_algorithm: signature_algorithm.to_vec(),
            signature: signature.right_aligned(),
        })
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

    /// The names that an issuer's name constraints apply to.
    pub(crate) fn alternative_names(&self) -> &AlternativeNames {
        &self.extensions.names
    }
}

fn read_version(fields: &mut Reader<'_>) -> Result<i64, ParseError> {
    if !fields.has_next(der::constructed(0)) {
        return Ok(0);
    }

    let mut field = fields.nested(der::constructed(0)).ok_or(ParseError::Version)?;
    match field.integer(der::INTEGER) {
        Some(version @ 0..=VERSION_3) => Ok(version),
        _ => Err(ParseError::Version),
    }
}

fn read_serial<'a>(fields: &mut Reader<'a>) -> Result<&'a [u8], ParseError> {
    match fields.big_integer(der::INTEGER) {
        None => Err(ParseError::malformed("serial number")),
        Some([0x80..=0xff, ..]) => Err(ParseError::NegativeSerial),
        Some(digits) => Ok(digits),
    }
}

fn read_validity(fields: &mut Reader<'_>) -> Option<(i64, i64)> {
    let mut validity = fields.nested(der::SEQUENCE)?;
    let not_before = validity.time()?;
    let not_after = validity.time()?;

    Some((not_before, not_after))
}

/// Returns the list of extensions, given the fields after the public key. Fields that the version
/// does not have are ignored, as in Go.
fn find_extensions(mut fields: Reader<'_>, version: i64) -> Option<Reader<'_>> {
    // Version 2 added the unique identifiers of the issuer and the subject, which nobody uses.
    if version > 0 {
        fields.optional(der::primitive(1))?;
        fields.optional(der::primitive(2))?;
    }

    if version < VERSION_3 || !fields.has_next(der::constructed(3)) {
        return Some(Reader::new(&[]));
    }

    fields.nested(der::constructed(3))?.nested(der::SEQUENCE)
}

/// A distinguished name.
struct Name<'a> {
    /// Chains are built by comparing these bytes.
    encoded: &'a [u8],
    common_name: Option<String>,
}

impl<'a> Name<'a> {
    /// All attributes must be valid strings. Of several CommonNames, the last one counts, as in Go.
    fn read(fields: &mut Reader<'a>) -> Option<Name<'a>> {
        let name = fields.element(der::SEQUENCE)?;
        let mut common_name = None;

        let mut sets = Reader::new(name.contents);
        while !sets.is_empty() {
            let mut attributes = sets.nested(der::SET)?;
            while !attributes.is_empty() {
                let mut attribute = attributes.nested(der::SEQUENCE)?;
                let oid = attribute.oid()?;
                let text = decode_string(attribute.any()?)?;

                if oid == COMMON_NAME {
                    common_name = Some(text);
                }
            }
        }

        Some(Name { encoded: name.encoded, common_name })
    }
}

fn decode_string(string: der::Element<'_>) -> Option<String> {
    const UTF8: u8 = 0x0c;
    const NUMERIC: u8 = 0x12;
    const PRINTABLE: u8 = 0x13;
    const T61: u8 = 0x14;
    const IA5: u8 = 0x16;
    const BMP: u8 = 0x1e;

    let bytes = string.contents;
    let is_allowed: fn(&u8) -> bool = match string.tag {
        UTF8 => return String::from_utf8(bytes.to_vec()).ok(),
        BMP => return decode_bmp_string(bytes),
        NUMERIC => |byte| byte.is_ascii_digit() || *byte == b' ',
        PRINTABLE => |byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte),
        IA5 => u8::is_ascii,
        // Go reads it as Latin-1.
        T61 => |_| true,
        _ => return None,
    };

    bytes.iter().all(is_allowed).then(|| bytes.iter().copied().map(char::from).collect())
}

/// Decodes UCS-2, which has no surrogate pairs. Some CAs end such a string with a zero.
fn decode_bmp_string(bytes: &[u8]) -> Option<String> {
    let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
    let (pairs, []) = bytes.as_chunks() else { return None };

    let decode = |pair: &[u8; 2]| match u16::from_be_bytes(*pair) {
        0xfdd0..=0xfdef | 0xfffe | 0xffff => None,
        unit => char::from_u32(unit.into()),
    };
    pairs.iter().map(decode).collect()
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
