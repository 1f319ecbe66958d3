//! Client-side TLS handshakes with members that we dial.

use std::io;
use std::sync::{Arc, OnceLock};

use norn_net::trust::{
    CertVerifier, Purpose, ReloadingKeyPair, ReloadingTrustStore, TrustStore, Verification,
};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio_rustls::TlsConnector;

use super::allowed_names::PeerCertPolicy;
use super::cluster_claim;
use super::error::SetupError;
use super::loader::FileLoader;
use super::revocation::OpenConnections;
use super::{MaybeTlsStream, Options};
use crate::platform::runtime::net::Stream;

#[derive(Clone, Debug)]
pub struct PeerTlsConnector {
    files: Arc<Files>,
    loader: FileLoader<FileContents>,
    verification: Verification,
    /// The cluster that handshakes name, once it is known.
    cluster: Arc<OnceLock<u64>>,
    open: Arc<OpenConnections>,
}

/// What one handshake needs from files.
#[derive(Clone, Debug)]
struct FileContents {
    certificate: Option<Arc<SingleCertAndKey>>,
    authorities: Option<Arc<TrustStore>>,
    policy: Arc<PeerCertPolicy>,
}

#[derive(Debug)]
struct Files {
    options: Options,
    /// Our client certificate, if any.
    key_pair: Option<ReloadingKeyPair>,
    /// The CAs for the peer's certificate. The inner `None` skips verification, as for self-signed
    /// certificates. They are loaded lazily, because reading the system's takes a while.
    trust_store: OnceLock<Option<ReloadingTrustStore>>,
}

impl Files {
    fn read(&self) -> Result<FileContents, SetupError> {
        let authorities = self.trust_store()?;
        let certificate = self.key_pair.as_ref().map(ReloadingKeyPair::load).transpose()?;
        let policy = Arc::new(PeerCertPolicy::new(&self.options).with_current_crl());
        Ok(FileContents { certificate, authorities, policy })
    }

    fn trust_store(&self) -> Result<Option<Arc<TrustStore>>, SetupError> {
        if self.trust_store.get().is_none() {
            let options = &self.options;
            let verifies = !options.is_auto && !options.insecure_skip_verify;
            let store = if verifies {
                Some(ReloadingTrustStore::load(&options.trusted_ca_file)?)
            } else {
                None
            };
            self.trust_store.get_or_init(|| store);
        }
        Ok(self.trust_store.get().and_then(Option::as_ref).map(ReloadingTrustStore::current))
    }
}

impl PeerTlsConnector {
    /// Makes a connector whose handshakes name no cluster.
    pub(crate) fn without_cluster_claim(&self) -> PeerTlsConnector {
        PeerTlsConnector { cluster: Arc::default(), ..self.clone() }
    }

    /// Creates a connector, and checks the files that the options name.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub fn from_options(options: &Options) -> Result<PeerTlsConnector, SetupError> {
        let paths = if options.dialling.is_empty() { &options.own } else { &options.dialling };
        let key_pair = if paths.is_empty() { None } else { Some(ReloadingKeyPair::new(paths)) };
        if options.has_certificate() {
            options.check_pairs()?;
            if let Some(key_pair) = &key_pair {
                key_pair.load()?;
            }
        }

        let files = Files { options: options.clone(), key_pair, trust_store: OnceLock::new() };
        let mut initial = None;
        if options.has_certificate() || !options.trusted_ca_file.is_empty() {
            files.trust_store()?;
            initial = files.read().ok();
        }

        Ok(PeerTlsConnector {
            files: Arc::new(files),
            loader: FileLoader::new(initial),
            verification: Verification::Compatible,
            cluster: Arc::default(),
            open: OpenConnections::new(options, Purpose::Server),
        })
    }

    pub(crate) fn with_verification(self, verification: Verification) -> PeerTlsConnector {
        PeerTlsConnector { verification, ..self }
    }

    /// Names this cluster in all later handshakes.
    pub(crate) fn announce_cluster(&self, cluster: u64) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Runs the handshake with the member at `host`.
    ///
    /// # Errors
    /// One side does not trust the other, or our files cannot be used now.
    pub async fn connect(&self, host: &str, stream: Stream) -> io::Result<MaybeTlsStream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;

        let files = Arc::clone(&self.files);
        let FileContents { certificate, authorities, policy } =
            self.loader.load(move || files.read()).await.map_err(io::Error::other)?;

        let verifier = CertVerifier::new(authorities.clone(), Some(policy));
        let verifier = Arc::new(verifier.with_verification(self.verification));
        let config = self.config(certificate, Arc::clone(&verifier)).map_err(io::Error::other)?;

        let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = connected
            .map_err(|error| io::Error::new(error.kind(), verifier.describe_error(&error)))?;

        let trust = self.open.add(stream.get_ref().1, authorities)?;
        Ok(MaybeTlsStream::tls(stream, trust))
    }

    /// Makes the settings for one handshake.
    fn config(
        &self,
        certificate: Option<Arc<SingleCertAndKey>>,
        verifier: Arc<CertVerifier>,
    ) -> Result<ClientConfig, SetupError> {
        let options = &self.files.options;
        let builder = ClientConfig::builder_with_provider(options.provider())
            .with_protocol_versions(&options.protocol_versions())
            .map_err(SetupError::Protocol)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match certificate {
            None => builder.with_no_client_auth(),
            Some(certificate) => builder.with_client_cert_resolver(certificate),
        };
        if options.speaks_http2 {
            config.alpn_protocols = vec![b"h2".to_vec()];
        } else if let Some(cluster) = self.cluster.get() {
            config.alpn_protocols = cluster_claim::protocols(*cluster);
        }
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}
