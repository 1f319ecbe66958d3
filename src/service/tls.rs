//! Mutual TLS, for members and clients alike.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::error::{TlsError, explain};

/// A new connection has the files read again if the last reading is older than this.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// It does not wait for them any longer than this.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(500);

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A certificate with its key, and the CA that the other side's certificate must come from.
///
/// New connections use the files as they are then, so a renewal needs no restart.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The CA, the certificate and the key.
    files: [PathBuf; 3],
    loaded: Arc<Mutex<Loaded>>,
}

#[derive(Debug)]
struct Loaded {
    configs: Arc<Configs>,
    /// `None` while the files are being read.
    read_at: Option<Instant>,
    has_failed: bool,
}

#[derive(Debug)]
pub(crate) struct Configs {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

impl Tls {
    /// Reads PEM files. A member's certificate must name the host of its address, and be valid for
    /// both servers and clients. One that names no host, or is valid only for clients, can send
    /// commands and queries, but cannot change the members.
    ///
    /// # Errors
    /// A file cannot be read, has nothing of its kind, or the key is not that of the certificate.
    pub fn from_pem_files(
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Tls, TlsError> {
        let files = [ca.as_ref(), certificate.as_ref(), key.as_ref()].map(Path::to_owned);
        let configs = Arc::new(Configs::read(&files)?);

        // The program may change its working directory.
        let files = files.map(|file| std::path::absolute(&file).unwrap_or(file));
        let loaded = Loaded { configs, read_at: Some(Instant::now()), has_failed: false };
        Ok(Tls { files, loaded: Arc::new(Mutex::new(loaded)) })
    }

    /// The configuration for a new connection.
    pub(crate) async fn current(&self) -> Arc<Configs> {
        let is_due = self.loaded().read_at.take_if(|at| at.elapsed() >= RELOAD_INTERVAL).is_some();

        if is_due {
            let tls = self.clone();
            let reload = tokio::task::spawn_blocking(move || tls.reload());
            let _ = tokio::time::timeout(RELOAD_TIMEOUT, reload).await;
        }
        self.loaded().configs.clone()
    }

    /// Files that do not fit, as in the middle of a renewal, leave the earlier ones in use.
    fn reload(&self) {
        let configs = Configs::read(&self.files);

        let mut loaded = self.loaded();
        let had_failed = std::mem::replace(&mut loaded.has_failed, configs.is_err());
        loaded.read_at = Some(Instant::now());

        match configs {
            Ok(configs) => loaded.configs = Arc::new(configs),
            Err(error) if !had_failed => {
                tracing::warn!(%error, "the earlier certificates stay in use");
            }
            Err(_) => {}
        }
    }

    /// Whether a server on this host could show this chain.
    pub(crate) fn is_valid_for_server(&self, chain: &[CertificateDer], host: &str) -> bool {
        let (Some((own, issuers)), Ok(name)) = (chain.split_first(), ServerName::try_from(host))
        else {
            return false;
        };

        let verifier = self.loaded().configs.server_verifier.clone();
        verifier.verify_server_cert(own, issuers, &name, &[], UnixTime::now()).is_ok()
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().expect("no holder of this lock panics")
    }
}

impl Configs {
    fn read([ca, certificate, key]: &[PathBuf; 3]) -> Result<Configs, TlsError> {
        let roots = Arc::new(within(ca, read_roots)?);

        let chain = within(certificate, |file| {
            let chain = read_certificates(file)?;
            ParsedCertificate::try_from(&chain[0]).map_err(|error| explain(&error))?;
            Ok(chain)
        })?;

        within(key, |file| {
            let key = PrivateKeyDer::from_pem_slice(&read_pem(file)?).map_err(|error| {
                format!("it has no unencrypted private key in PEM form: {error}")
            })?;
            Configs::new(roots, chain, key)
        })
    }

    fn new(
        roots: Arc<RootCertStore>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Configs, Cause> {
        // The program may have set another default provider, or none.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let versions = &[&rustls::version::TLS13];

        let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let server_verifier = verifier.build()?;
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .with_webpki_verifier(server_verifier.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())?;

        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain, key)?;

        // A resumed session would outlive its certificate.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;

        Ok(Configs { client: Arc::new(client), server: Arc::new(server), server_verifier })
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
