//! Mutual TLS, for members and clients alike.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::error::TlsError;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A certificate with its key, and the CA that the other side's certificate must come from.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

impl Tls {
    /// Reads PEM files. A member's certificate must name the host of its address, and be valid for
    /// both servers and clients. Whoever has a certificate of this CA can use and join the group.
    ///
    /// # Errors
    /// A file cannot be read, has nothing of its kind, or the key is not that of the certificate.
    pub fn from_pem_files(
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Tls, TlsError> {
        let roots = Arc::new(within(ca.as_ref(), read_roots)?);
        let chain = within(certificate.as_ref(), read_certificates)?;

        within(key.as_ref(), |file| {
            let key = PrivateKeyDer::from_pem_slice(&read_pem(file)?).map_err(|error| {
                format!("it has no unencrypted private key in PEM form: {error}")
            })?;
            Tls::new(roots, chain, key)
        })
    }

    fn new(
        roots: Arc<RootCertStore>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Tls, Cause> {
        // The program may have set another default provider, or none.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let versions = &[&rustls::version::TLS13];

        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())?;

        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain, key)?;

        Ok(Tls { client: Arc::new(client), server: Arc::new(server) })
    }
}

/// Adds the name of the file to an error.
fn within<T>(file: &Path, read: impl FnOnce(&Path) -> Result<T, Cause>) -> Result<T, TlsError> {
    read(file).map_err(|source| TlsError { file: file.to_owned(), source })
}

/// Editors on Windows add a byte order mark, or save as UTF-16.
fn read_pem(file: &Path) -> Result<Vec<u8>, Cause> {
    let content = std::fs::read(file)?;
    let (text, _, _) = encoding_rs::UTF_8.decode(&content);

    Ok(text.into_owned().into_bytes())
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let pem = read_pem(file)?;
    let certificates = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>()?;

    if certificates.is_empty() {
        return Err("it has no certificate in PEM form".into());
    }
    Ok(certificates)
}

fn read_roots(file: &Path) -> Result<RootCertStore, Cause> {
    let mut roots = RootCertStore::empty();

    for certificate in read_certificates(file)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}
