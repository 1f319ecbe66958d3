//! Certificate checks beyond the chain of trust: allowed names and revoked serial numbers.

use std::sync::Arc;

use norn_net::trust::{CertPolicy, Certificate, LoadError, RevocationList};

use super::Options;

/// The values of `--…-allowed-cn`, `--…-allowed-hostname` and `--…-crl-file`.
#[derive(Clone, Debug)]
pub(crate) struct PeerCertPolicy {
    common_names: Vec<String>,
    hostnames: Vec<String>,
    /// Path of the CRL. It also applies to members that we dial, because they get the data.
    crl_file: String,
    /// The CRL's contents, if they were read in advance.
    crl: Option<Result<Arc<RevocationList>, LoadError>>,
}

impl PeerCertPolicy {
    pub(crate) fn new(options: &Options) -> PeerCertPolicy {
        PeerCertPolicy {
            common_names: options.allowed_cns.clone(),
            hostnames: options.allowed_hostnames.clone(),
            crl_file: options.crl_file.clone(),
            crl: None,
        }
    }

    /// Returns a copy that has read the CRL, and so reads no file when it checks a certificate.
    pub(super) fn with_current_crl(&self) -> PeerCertPolicy {
        let crl = if self.crl_file.is_empty() { None } else { Some(self.read_crl()) };
        PeerCertPolicy { crl, ..self.clone() }
    }

    fn read_crl(&self) -> Result<Arc<RevocationList>, LoadError> {
        RevocationList::load(&self.crl_file).map(Arc::new)
    }

    /// Whether the certificate has one of the allowed names.
    fn allows(&self, certificate: &Certificate) -> bool {
        if !self.common_names.is_empty() {
            let common_name = certificate.common_name.as_ref();
            return common_name.is_some_and(|name| self.common_names.contains(name));
        }
        self.hostnames.is_empty()
            || self.hostnames.iter().any(|host| certificate.verify_host(host).is_ok())
    }
}

impl CertPolicy for PeerCertPolicy {
    fn check(&self, presented: &[Certificate]) -> Result<(), String> {
        if !presented.first().is_some_and(|leaf| self.allows(leaf)) {
            return Err("client certificate authentication failed".to_owned());
        }

        if self.crl_file.is_empty() {
            return Ok(());
        }
        // The list is read again each time, so a revoked certificate is refused from the next
        // connection on.
        let revoked = self.crl.clone().unwrap_or_else(|| self.read_crl());
        let revoked = revoked.map_err(|error| error.to_string())?;
        match presented.iter().find(|certificate| revoked.contains(certificate)) {
            None => Ok(()),
            Some(certificate) => {
                Err(format!("transport: certificate serial {} revoked", certificate.serial_hex()))
            }
        }
    }
}
