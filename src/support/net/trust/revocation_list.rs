//! Certificate revocation lists (CRLs).

use std::collections::BTreeSet;
use std::sync::Arc;

use x509_parser::der_parser::asn1_rs::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::trust::error::{ContentError, LoadError};
use crate::trust::{Certificate, pem, read_file};

/// Serial numbers of revoked certificates.
#[derive(Debug)]
pub struct RevocationList(BTreeSet<Vec<u8>>);

impl RevocationList {
    /// Reads a CRL in DER, or like etcd 3.5 in PEM. As in etcd, its signature is not verified,
    /// because the operator supplies the file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a CRL.
    pub fn load(path: &str) -> Result<RevocationList, LoadError> {
        let file = read_file(path)?;
        let blocks = pem::blocks(&file).into_iter().filter(|block| block.label == "X509 CRL");
        let mut lists: Vec<Vec<u8>> = blocks.map(|block| block.bytes).collect();
        if lists.is_empty() {
            lists.push(file);
        }

        let mut serials = BTreeSet::new();
        for der in &lists {
            let (_, list) = CertificateRevocationList::from_der(der).map_err(|error| {
                LoadError::invalid(path, ContentError::RevocationList(Arc::new(error)))
            })?;
            serials.extend(
                list.iter_revoked_certificates().map(|revoked| revoked.raw_serial().to_vec()),
            );
        }
        Ok(RevocationList(serials))
    }

    pub fn contains(&self, certificate: &Certificate) -> bool {
        self.0.contains(&certificate.serial)
    }
}
