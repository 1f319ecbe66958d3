//! The extensions of a certificate. Those that Go parses must be well-formed, even if nothing here
//! uses their values.

use std::collections::BTreeSet;
use std::sync::Arc;

use x509_parser::der_parser::asn1_rs::Oid;

use crate::trust::constraints::{AlternativeNames, Constraints};
use crate::trust::der::{self, Reader};
use crate::trust::error::{InvalidField, ParseError};
use crate::trust::policies::Policies;

// The OIDs under 2.5.29.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 29, 14];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
const CERTIFICATE_POLICIES: &[u8] = &[0x55, 29, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 29, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 29, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 29, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const ANY_EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37, 0];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 29, 54];

// The OIDs under 1.3.6.1.5.5.7.
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The tag of a URI among other kinds of names.
const URI: u8 = der::primitive(6);

#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    pub(crate) names: AlternativeNames,
    pub(crate) basic_constraints: Option<BasicConstraints>,
    /// Whether the key usage is restricted, and does not include keyCertSign.
    pub(crate) forbids_signing_certificates: bool,
    /// The extended key usage. `None` if it is unrestricted.
    pub(crate) purposes: Option<ExtendedUsages>,
    pub(crate) name_constraints: Option<Constraints>,
    pub(crate) policies: Policies,
    /// The key identifiers are empty if they are absent.
    pub(crate) subject_key_id: Vec<u8>,
    pub(crate) authority_key_id: Vec<u8>,
    /// Whether an extension is critical although we do not understand it.
    pub(crate) has_unhandled_critical: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BasicConstraints {
    pub(crate) is_ca: bool,
    /// Maximum number of intermediate CAs between this one and a leaf. `None` means no limit.
    pub(crate) max_path_len: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ExtendedUsages {
    pub(crate) is_server: bool,
    pub(crate) is_client: bool,
}

/// One extension, with its value still encoded.
struct Extension<'a> {
    oid: &'a [u8],
    is_critical: bool,
    value: &'a [u8],
}

impl<'a> Extension<'a> {
    fn read(list: &mut Reader<'a>) -> Option<Extension<'a>> {
        let mut fields = list.nested(der::SEQUENCE)?;
        let oid = fields.oid()?;
        let is_critical = fields.optional_boolean()?;
        let value = fields.contents(der::OCTET_STRING)?;

        Some(Extension { oid, is_critical, value })
    }

    fn oid_text(&self) -> String {
        Oid::new(self.oid.into()).to_id_string()
    }

    fn malformed(&self) -> ParseError {
        ParseError::Extension { oid: self.oid_text(), source: Arc::new(InvalidField("value")) }
    }

    /// RFC 5280 forbids some extensions to be critical.
    fn check_criticality(&self) -> Result<(), ParseError> {
        let name = match self.oid {
            SUBJECT_KEY_ID => "subject key identifier",
            AUTHORITY_KEY_ID => "authority key identifier",
            AUTHORITY_INFO_ACCESS => "authority info access",
            _ => return Ok(()),
        };

        if self.is_critical { Err(ParseError::CriticalExtension { name }) } else { Ok(()) }
    }
}

impl Extensions {
    pub(crate) fn parse(mut list: Reader<'_>) -> Result<Extensions, ParseError> {
        let mut extensions = Extensions::default();
        let mut seen = BTreeSet::new();

        while !list.is_empty() {
            let extension =
                Extension::read(&mut list).ok_or_else(|| ParseError::malformed("extension"))?;
            if !seen.insert(extension.oid) {
                return Err(ParseError::DuplicateExtension { oid: extension.oid_text() });
            }
            extension.check_criticality()?;

            let is_understood = extensions.add(&extension)?;
            if extension.is_critical && !is_understood {
                extensions.has_unhandled_critical = true;
            }
        }

        Ok(extensions)
    }

    /// Records an extension, and returns whether we understand it.
    fn add(&mut self, extension: &Extension<'_>) -> Result<bool, ParseError> {
        let value = Reader::new(extension.value);

        let parsed = match extension.oid {
            SUBJECT_ALT_NAME => {
                self.names = AlternativeNames::parse(extension.value)?;
                return Ok(!self.names.is_empty());
            }
            NAME_CONSTRAINTS => {
                let constraints = self.name_constraints.insert(Constraints::parse(value)?);
                return Ok(!constraints.has_unknown_kinds);
            }
            BASIC_CONSTRAINTS => self.read_basic_constraints(value),
            KEY_USAGE => self.read_key_usage(value),
            EXTENDED_KEY_USAGE => self.read_extended_key_usage(value),
            SUBJECT_KEY_ID => self.read_subject_key_id(value),
            AUTHORITY_KEY_ID => self.read_authority_key_id(value),
            CERTIFICATE_POLICIES => self.policies.read_policies(value),
            POLICY_MAPPINGS => self.policies.read_mappings(value),
            POLICY_CONSTRAINTS => self.policies.read_constraints(value),
            INHIBIT_ANY_POLICY => self.policies.read_inhibit_any_policy(value),
            CRL_DISTRIBUTION_POINTS => check_distribution_points(value),
            AUTHORITY_INFO_ACCESS => check_authority_info_access(value),
            _ => return Ok(false),
        };

        match parsed {
            Some(()) => Ok(true),
            None => Err(extension.malformed()),
        }
    }

    fn read_basic_constraints(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.nested(der::SEQUENCE)?;
        let is_ca = fields.optional_boolean()?;

        let mut max_path_len = None;
        if fields.has_next(der::INTEGER) {
            max_path_len = Some(u64::try_from(fields.integer(der::INTEGER)?).ok()?);
        }

        self.basic_constraints = Some(BasicConstraints { is_ca, max_path_len });
        Some(())
    }

    fn read_key_usage(&mut self, mut value: Reader<'_>) -> Option<()> {
        const USAGE_COUNT: usize = 9;
        const KEY_CERT_SIGN: usize = 5;

        let bytes = value.bit_string()?.bytes;
        let is_set =
            |bit: usize| bytes.get(bit / 8).is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0);

        // A key usage without any known bit restricts nothing.
        let is_restricted = (0..USAGE_COUNT).any(is_set);
        self.forbids_signing_certificates = is_restricted && !is_set(KEY_CERT_SIGN);
        Some(())
    }

    fn read_extended_key_usage(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut list = value.nested(der::SEQUENCE)?;
        let mut usages = Vec::new();
        while !list.is_empty() {
            usages.push(list.oid()?);
        }

        if !usages.is_empty() && !usages.contains(&ANY_EXTENDED_KEY_USAGE) {
            self.purposes = Some(ExtendedUsages {
                is_server: usages.contains(&SERVER_AUTH),
                is_client: usages.contains(&CLIENT_AUTH),
            });
        }
        Some(())
    }

    fn read_subject_key_id(&mut self, mut value: Reader<'_>) -> Option<()> {
        self.subject_key_id = value.contents(der::OCTET_STRING)?.to_vec();
        Some(())
    }

    fn read_authority_key_id(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.nested(der::SEQUENCE)?;
        if fields.has_next(der::primitive(0)) {
            self.authority_key_id = fields.contents(der::primitive(0))?.to_vec();
        }
        Some(())
    }
}

fn check_distribution_points(mut value: Reader<'_>) -> Option<()> {
    let mut points = value.nested(der::SEQUENCE)?;
    while !points.is_empty() {
        let mut point = points.nested(der::SEQUENCE)?;
        if !point.has_next(der::constructed(0)) {
            continue;
        }

        // Go knows only the form `fullName` of a point's name.
        let mut names = point.nested(der::constructed(0))?.nested(der::constructed(0))?;
        while names.has_next(URI) {
            names.any()?;
        }
    }

    Some(())
}

fn check_authority_info_access(mut value: Reader<'_>) -> Option<()> {
    let mut descriptions = value.nested(der::SEQUENCE)?;
    while !descriptions.is_empty() {
        let mut description = descriptions.nested(der::SEQUENCE)?;
        description.oid()?;
        description.optional(URI)?;
    }

    Some(())
}
