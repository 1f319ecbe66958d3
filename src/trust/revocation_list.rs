//! Certificate revocation lists (CRLs).

use std::collections::BTreeSet;

use x509_parser::der_parser::asn1_rs::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Version;

use crate::{Certificate, read};

/// Serial numbers of revoked certificates.
#[derive(Debug)]
pub struct RevocationList(BTreeSet<Vec<u8>>);

impl RevocationList {
    /// Reads a DER-encoded CRL. As in etcd, its signature is not verified, because the operator
    /// supplies the file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a DER-encoded version 2 CRL.
    pub fn read(path: &str) -> Result<RevocationList, String> {
        let file = read(path)?;
        let (_, list) = CertificateRevocationList::from_der(&file)
            .map_err(|error| format!("x509: malformed crl: {error} ({path}, which must be DER)"))?;
        if list.version() != Some(X509Version::V2) {
            return Err(format!("x509: unsupported crl version ({path})"));
        }
        let serials = list.iter_revoked_certificates().map(|one| one.raw_serial().to_vec());
        Ok(RevocationList(serials.collect()))
    }

    pub fn contains(&self, certificate: &Certificate) -> bool {
        self.0.contains(&certificate.serial)
    }
}
