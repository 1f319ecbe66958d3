//! Server-side TLS handshakes with clients and members.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use norn_net::trust::{
    CertVerifier, Certificate, Purpose, ReloadingKeyPair, ReloadingTrustStore, TrustStore,
    Verification,
};
use rustls::AlertDescription;
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor as Hello, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use super::allowed_names::PeerCertPolicy;
use super::error::SetupError;
use super::loader::FileLoader;
use super::revocation::{OpenConnections, Trust};
use super::{CertNames, MaybeTlsStream, Options, TlsPeerIdentity, cluster_claim, member_address};
use crate::connections::traffic::ListenerKind;
use crate::log::throttle::LogThrottle;
use crate::log::{Level, Log, Value};
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::{self, time};

/// Time for a client to finish its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts TLS connections on one listener.
#[derive(Debug)]
pub struct Acceptor {
    handshakes: Arc<HandshakeConfig>,
    /// Whether the listener is for other members. Handshakes of clients run on other threads,
    /// because many at once would block the node's thread and delay heartbeats. Members are few, so
    /// their handshakes run on the node's thread, where they do not queue behind clients.
    is_for_members: bool,
    checks_peer_address: bool,
    /// The log message for a rejected connection.
    rejected: &'static str,
    /// Handshake errors by host. Repeats are counted, not logged.
    failures: LogThrottle,
}

/// Settings for handshakes with the clients of one listener.
#[derive(Debug)]
struct HandshakeConfig {
    key_pair: ReloadingKeyPair,
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    protocols: Vec<Vec<u8>>,
    /// CAs and policy for client certificates. `None` if clients need no certificate.
    client_auth: Option<(ReloadingTrustStore, PeerCertPolicy)>,
    verification: Verification,
    /// Reads the files if handshakes run on the node thread.
    loader: Option<FileLoader<FileContents>>,
    open: Arc<OpenConnections>,
}

/// What one handshake needs from files.
#[derive(Clone, Debug)]
struct FileContents {
    certificate: Arc<SingleCertAndKey>,
    client_auth: Option<(Arc<TrustStore>, Arc<PeerCertPolicy>)>,
}

/// What is left of a connection that was not accepted.
pub(crate) struct Rejection {
    /// The cluster that the other side has claimed to belong to.
    pub(crate) cluster: Option<u64>,
    pub(crate) misplaced: Option<MisplacedPeer>,
}

/// A peer with a trusted certificate that is not valid for the address from which it connects.
pub(crate) struct MisplacedPeer {
    pub(crate) stream: MaybeTlsStream,
    pub(crate) error: String,
}

/// A failed handshake, for the log.
struct HandshakeFailure {
    /// The cluster that the other side has claimed to belong to.
    cluster: Option<u64>,
    server_name: String,
    names: Option<Box<CertNames>>,
    error: String,
    cause: Cause,
}

/// The causes of a failed handshake that are logged in a special way.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    /// The peer closed the connection.
    Eof,
    /// The peer sent an alert about our certificate.
    CertificateRejected,
    Other,
}

impl HandshakeFailure {
    fn new(server_name: &str, error: impl Display) -> HandshakeFailure {
        HandshakeFailure {
            cluster: None,
            server_name: server_name.to_owned(),
            names: None,
            error: error.to_string(),
            cause: Cause::Other,
        }
    }

    fn from_io(server_name: &str, error: &io::Error, verifier: &CertVerifier) -> HandshakeFailure {
        use AlertDescription as Alert;
        let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::AlertReceived(
                Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::CertificateRequired
                | Alert::UnknownCA,
            )) => Cause::CertificateRejected,
            None if error.kind() == io::ErrorKind::UnexpectedEof => Cause::Eof,
            _ => Cause::Other,
        };
        let description = verifier.describe_error(error);
        HandshakeFailure { cause, ..HandshakeFailure::new(server_name, description) }
    }
}

impl Acceptor {
    /// Creates the acceptor of one listener.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub(crate) fn with_verification(
        options: &Options,
        serves: ListenerKind,
        verification: Verification,
    ) -> Result<Acceptor, SetupError> {
        options.check_pairs()?;

        // The certificate is reloaded for every handshake. Reading it here reports a bad file at
        // startup.
        let key_pair = ReloadingKeyPair::new(&options.own);
        key_pair.load()?;
        let client_auth = if options.client_cert_auth || !options.trusted_ca_file.is_empty() {
            let trust_store = ReloadingTrustStore::load(&options.trusted_ca_file)?;
            Some((trust_store, PeerCertPolicy::new(options)))
        } else {
            None
        };

        let protocols: &[&[u8]] = match serves {
            ListenerKind::GrpcAndHttp => &[b"h2", b"http/1.1"],
            ListenerKind::GrpcOnly => &[b"h2"],
            ListenerKind::HttpOnly | ListenerKind::Metrics | ListenerKind::Peers => &[b"http/1.1"],
        };
        let is_client = !matches!(serves, ListenerKind::Peers | ListenerKind::Metrics);
        let mut handshakes = HandshakeConfig {
            key_pair,
            provider: options.provider(),
            versions: options.protocol_versions(),
            protocols: protocols.iter().map(|protocol| protocol.to_vec()).collect(),
            client_auth,
            verification,
            loader: None,
            open: OpenConnections::new(options, Purpose::Client),
        };

        if matches!(serves, ListenerKind::Peers) {
            handshakes.loader = Some(FileLoader::new(Some(handshakes.read_files()?)));
        }

        Ok(Acceptor {
            handshakes: Arc::new(handshakes),
            is_for_members: matches!(serves, ListenerKind::Peers),
            checks_peer_address: !is_client && !options.skip_client_san_verification,
            rejected: match serves {
                ListenerKind::Peers => "rejected connection on peer endpoint",
                _ => "rejected connection on client endpoint",
            },
            failures: LogThrottle::default(),
        })
    }

    /// Runs the handshake with a client. `None`: it failed, and the log has the reason.
    pub(crate) async fn accept(
        &self,
        stream: Stream,
        log: &Log,
    ) -> Option<(MaybeTlsStream, TlsPeerIdentity)> {
        self.try_accept(stream, log).await.ok()
    }

    /// Like [`accept`](Self::accept), for a caller that learns from a rejection.
    pub(crate) async fn try_accept(
        &self,
        stream: Stream,
        log: &Log,
    ) -> Result<(MaybeTlsStream, TlsPeerIdentity), Box<Rejection>> {
        let address = stream.remote_address();
        let own_address = stream.local_address();
        let mut misplaced = None;

        let result = time::timeout(HANDSHAKE_TIMEOUT, async {
            let handshake = Arc::clone(&self.handshakes).handshake(stream);
            let (stream, trust, server_name) = if self.is_for_members {
                handshake.await?
            } else {
                runtime::run_on_helper(handshake).await?
            };

            let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let presented = presented.and_then(|presented| Certificate::parse(presented).ok());
            let names = presented.map(CertNames::from).unwrap_or_default();
            if self.checks_peer_address
                && let Some(address) = address
                && let Err(error) = member_address::check(&names, address.ip()).await
            {
                let failure = HandshakeFailure::new(&server_name, error);
                let stream = MaybeTlsStream::tls(stream, trust);
                misplaced = Some(MisplacedPeer { stream, error: failure.error.clone() });

                return Err(HandshakeFailure { names: Some(names.into()), ..failure });
            }

            let common_name = names.common_name.filter(|name| !name.is_empty()).map(Arc::from);
            let is_verified = self.handshakes.client_auth.is_some();
            Ok((MaybeTlsStream::tls(stream, trust), TlsPeerIdentity { common_name, is_verified }))
        });

        let result = result.await;
        self.log_reload_errors(log);
        let rejected = match result {
            Ok(Ok(accepted)) => return Ok(accepted),
            Ok(Err(rejected)) => rejected,
            Err(_) => HandshakeFailure::new("", "i/o timeout"),
        };
        self.log_failure(&rejected, address, own_address, log);
        Err(Box::new(Rejection { cluster: rejected.cluster, misplaced }))
    }

    /// Logs the files that were invalid at the last handshake.
    fn log_reload_errors(&self, log: &Log) {
        let HandshakeConfig { key_pair, client_auth, .. } = &*self.handshakes;
        let ca_error = client_auth.as_ref().and_then(|(trust_store, _)| trust_store.reload_error());
        for error in key_pair.reload_error().into_iter().chain(ca_error) {
            if self.failures.count("", &error).is_some() {
                log.warn("failed to reload a TLS file", &[("error", (&error).into())]);
            }
        }
    }

    /// Logs each cause once per host. Repeats are counted.
    fn log_failure(
        &self,
        rejected: &HandshakeFailure,
        from: Option<SocketAddr>,
        own_address: Option<SocketAddr>,
        log: &Log,
    ) {
        // A connection that closes at once is often just a port check.
        let level = if rejected.cause == Cause::Eof { Level::Debug } else { Level::Warn };
        let host = from.map(|from| from.ip().to_string()).unwrap_or_default();
        let Some(suppressed) = self.failures.count(&host, &rejected.error) else { return };

        let from = from.map(|from| from.to_string()).unwrap_or_default();
        let names = rejected.names.as_ref();
        let ip_addresses: Vec<String> =
            names.iter().flat_map(|names| &names.ip_addresses).map(ToString::to_string).collect();
        let dns_names = names.map(|names| names.dns_names.as_slice()).unwrap_or_default();
        let reason = self.rejection_hint(rejected.cause, own_address);

        let cluster = rejected.cluster.map(|cluster| format!("{cluster:x}"));

        let mut fields = vec![
            ("remote-addr", Value::Text(&from)),
            ("server-name", Value::Text(&rejected.server_name)),
            ("ip-addresses", Value::List(&ip_addresses)),
            ("dns-names", Value::List(dns_names)),
            ("error", Value::Text(&rejected.error)),
        ];
        if let Some(reason) = &reason {
            fields.push(("reason", reason.into()));
        }
        if let Some(cluster) = &cluster {
            fields.push(("remote-peer-cluster-id", cluster.into()));
        }
        if suppressed > 0 {
            fields.push(("repeated", i64::try_from(suppressed).unwrap_or(i64::MAX).into()));
        }

        log.line(level, None, self.rejected, &fields);
    }

    /// A hint for the operator when the peer rejects our certificate, since the peer gives no
    /// reason.
    fn rejection_hint(&self, cause: Cause, own_address: Option<SocketAddr>) -> Option<String> {
        if cause != Cause::CertificateRejected {
            return None;
        }

        let key_pair = &self.handshakes.key_pair;
        let chain = key_pair.load_chain().ok()?;
        let file = key_pair.cert_path();
        let now = time::unix().as_secs().cast_signed();
        if let Some(error) =
            chain.iter().find_map(|certificate| certificate.check_validity(now).err())
        {
            return Some(format!(
                "the other side does not accept our certificate {file}: {}. Replace the file, or correct the clock",
                error.text
            ));
        }

        // Members share their CA and settings, so a peer has verified the certificate as we would.
        if self.is_for_members
            && self.handshakes.verification == Verification::Strict
            && let Some((trust_store, _)) = &self.handshakes.client_auth
            && let Some(error) =
                trust_store.current().strict_error(&chain, Purpose::Server, time::unix())
        {
            return Some(format!("the other side does not accept our certificate {file}: {error}"));
        }

        let names = CertNames::from(chain.into_iter().next()?);
        let ip_addresses = names.ip_addresses.iter().map(ToString::to_string);
        let names: Vec<String> = names.dns_names.iter().cloned().chain(ip_addresses).collect();
        let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
        let reached = own_address.map(|own| format!(", and was reached at {}", own.ip()));
        Some(format!(
            "the other side does not accept our certificate {file}: either it does not trust the certificate authority that \
             signed it (nornctl: --cacert), or it wants another name. The certificate is valid for {names}{}",
            reached.unwrap_or_default()
        ))
    }
}

impl HandshakeConfig {
    /// Runs a handshake. Returns the connection, and the server name that the client requested.
    async fn handshake(
        self: Arc<Self>,
        stream: Stream,
    ) -> Result<(TlsStream<Stream>, Trust, String), HandshakeFailure> {
        let hello = LazyConfigAcceptor::new(Hello::default(), stream).await;
        let hello = hello
            .map_err(|error| HandshakeFailure::from_io("", &error, &CertVerifier::default()))?;
        let name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        let cluster = hello.client_hello().alpn().and_then(cluster_claim::find);

        let config = Arc::clone(&self);
        let files = match &self.loader {
            Some(loader) => loader.load(move || config.read_files()).await,
            None => self.read_files(),
        };
        let files = files.map_err(|error| HandshakeFailure::new(&name, error))?;

        let authorities = files.client_auth.as_ref().map(|(store, _)| Arc::clone(store));
        let verifier = files.client_auth.map(|(trust_store, policy)| {
            let verifier = CertVerifier::new(Some(trust_store), Some(policy));
            Arc::new(verifier.with_verification(self.verification))
        });
        let config = self.config(files.certificate, verifier.clone());
        let config = config.map_err(|error| HandshakeFailure::new(&name, error))?;

        match hello.into_stream(config.into()).await {
            Ok(stream) => {
                let trust = self.open.add(stream.get_ref().1, authorities);
                let trust = trust.map_err(|error| HandshakeFailure::new(&name, error))?;
                Ok((stream.into(), trust, name))
            }
            Err(error) => {
                let failure =
                    HandshakeFailure::from_io(&name, &error, &verifier.unwrap_or_default());
                Err(HandshakeFailure { cluster, ..failure })
            }
        }
    }

    fn read_files(&self) -> Result<FileContents, SetupError> {
        let client_auth = self.client_auth.as_ref();
        let client_auth = client_auth
            .map(|(store, policy)| (store.current(), Arc::new(policy.with_current_crl())));
        Ok(FileContents { certificate: self.key_pair.load()?, client_auth })
    }

    /// Makes the settings for one handshake.
    fn config(
        &self,
        certificate: Arc<SingleCertAndKey>,
        verifier: Option<Arc<CertVerifier>>,
    ) -> Result<ServerConfig, SetupError> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.versions)
            .map_err(SetupError::Protocol)?;
        let builder = match verifier {
            None => builder.with_no_client_auth(),
            Some(verifier) => builder.with_client_cert_verifier(verifier),
        };

        let mut config = builder.with_cert_resolver(certificate);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols.clone_from(&self.protocols);
        Ok(config)
    }
}
