//! Server-side TLS handshakes with clients and members.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use norn_trust::{Authorities, Certificate, Judge, Renewed, Rule};
use rustls::AlertDescription;
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor as Hello, NoServerSessionStorage};
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use super::allowed_names::Rules;
use super::{Names, Options, Secured, Wire, member_address};
use crate::connections::traffic::Serves;
use crate::log::repeats::Repeats;
use crate::log::{Level, Log, Value};
use crate::machine::runtime::net::Stream;
use crate::machine::runtime::{self, time};

/// Time for a client to finish its handshake.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Accepts TLS connections on one listener.
#[derive(Debug)]
pub struct Acceptor {
    handshakes: Arc<Handshakes>,
    /// Whether the listener is for other members. Handshakes of clients run on other threads,
    /// because many at once would block the node's thread and delay heartbeats. Members are few, so
    /// theirs run here and wait for no client.
    is_for_members: bool,
    checks_origin: bool,
    /// The log message for a rejected connection.
    rejected: &'static str,
    /// Handshake errors by host. Repeats are counted, not logged.
    troubles: Repeats,
}

/// Settings for handshakes with the clients of one listener.
#[derive(Debug)]
struct Handshakes {
    own: Renewed,
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    protocols: Vec<Vec<u8>>,
    /// CAs and policy for client certificates. `None` if clients need no certificate.
    asks: Option<(Arc<Authorities>, Arc<dyn Rule>)>,
}

/// A failed handshake, for the log.
struct Rejected {
    server_name: String,
    names: Option<Names>,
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

impl Rejected {
    fn new(server_name: &str, error: impl Into<String>) -> Rejected {
        Rejected {
            server_name: server_name.to_owned(),
            names: None,
            error: error.into(),
            cause: Cause::Other,
        }
    }

    fn from_io(server_name: &str, error: &io::Error, verifier: &Judge) -> Rejected {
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
        Rejected { cause, ..Rejected::new(server_name, verifier.why(error)) }
    }
}

impl Acceptor {
    /// # Errors
    /// A message for the operator: a file is missing or invalid.
    pub fn new(options: &Options, serves: Serves) -> Result<Acceptor, String> {
        options.check_pairs()?;
        // The certificate is reloaded for every handshake. Reading it here reports a bad file at
        // startup.
        let own = Renewed::new(&options.own);
        own.read()?;
        let asks = match options.client_cert_auth || !options.trusted_ca_file.is_empty() {
            false => None,
            true => Some((options.authorities()?, Arc::new(Rules::for_comers(options)) as _)),
        };
        let protocols: &[&[u8]] = match serves {
            Serves::GrpcAndHttp => &[b"h2", b"http/1.1"],
            Serves::GrpcOnly => &[b"h2"],
            Serves::HttpOnly | Serves::Metrics | Serves::Peers => &[b"http/1.1"],
        };
        let is_client = !matches!(serves, Serves::Peers | Serves::Metrics);
        let handshakes = Handshakes {
            own,
            provider: options.provider(),
            versions: options.protocol_versions(),
            protocols: protocols.iter().map(|protocol| protocol.to_vec()).collect(),
            asks,
        };
        Ok(Acceptor {
            handshakes: Arc::new(handshakes),
            is_for_members: matches!(serves, Serves::Peers),
            checks_origin: !is_client && !options.skips_origin,
            rejected: match serves {
                Serves::Peers => "rejected connection on peer endpoint",
                _ => "rejected connection on client endpoint",
            },
            troubles: Repeats::default(),
        })
    }

    /// Runs the handshake with a client. `None`: it failed, and the log has the reason.
    pub async fn accept(&self, stream: Stream, log: &Log) -> Option<(Wire, Secured)> {
        let address = stream.remote_address();
        let own_address = stream.local_address();
        let shaken = time::timeout(HANDSHAKE_LIMIT, async {
            let handshake = Arc::clone(&self.handshakes).shake(stream);
            let (stream, server_name) = match self.is_for_members {
                true => handshake.await?,
                false => runtime::beside(handshake).await?,
            };
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let shown = shown.and_then(|shown| Certificate::read(shown).ok());
            let names = shown.map(Names::from).unwrap_or_default();
            if let (true, Some(address)) = (self.checks_origin, address)
                && let Err(error) = member_address::check(&names, address.ip()).await
            {
                return Err(Rejected {
                    server_name,
                    names: Some(names),
                    error,
                    cause: Cause::Other,
                });
            }
            let common_name = names.common_name.filter(|name| !name.is_empty()).map(Arc::from);
            Ok((Wire::tls(stream), Secured { common_name }))
        });
        let rejected = match shaken.await {
            Ok(Ok(accepted)) => return Some(accepted),
            Ok(Err(rejected)) => rejected,
            Err(_) => Rejected::new("", "i/o timeout"),
        };
        self.tell(&rejected, address, own_address, log);
        None
    }

    /// Logs each cause once per host. Repeats are counted.
    fn tell(
        &self,
        rejected: &Rejected,
        from: Option<SocketAddr>,
        own_address: Option<SocketAddr>,
        log: &Log,
    ) {
        // A connection that closes at once is often just a port check.
        let level = if rejected.cause == Cause::Eof { Level::Debug } else { Level::Warn };
        let host = from.map(|from| from.ip().to_string()).unwrap_or_default();
        let Some(untold) = self.troubles.count(&host, &rejected.error) else { return };
        let from = from.map(|from| from.to_string()).unwrap_or_default();
        let names = rejected.names.as_ref();
        let ip_addresses: Vec<String> =
            names.iter().flat_map(|n| &n.ip_addresses).map(ToString::to_string).collect();
        let dns_names = names.map(|names| names.dns_names.as_slice()).unwrap_or_default();
        let reason = self.refused(rejected.cause, own_address);
        let mut fields = vec![
            ("remote-addr", Value::Text(&from)),
            ("server-name", Value::Text(&rejected.server_name)),
            ("ip-addresses", Value::List(&ip_addresses)),
            ("dns-names", Value::List(dns_names)),
            ("error", Value::Text(&rejected.error)),
        ];
        fields.extend(reason.as_ref().map(|reason| ("reason", reason.into())));
        if untold > 0 {
            fields.push(("repeated", i64::try_from(untold).unwrap_or(i64::MAX).into()));
        }
        log.line(level, None, self.rejected, &fields);
    }

    /// A hint for the operator when the peer rejects our certificate, since the peer gives no
    /// reason.
    fn refused(&self, cause: Cause, own_address: Option<SocketAddr>) -> Option<String> {
        if cause != Cause::CertificateRejected {
            return None;
        }
        let (certificate, file) = self.handshakes.own.certificate().ok()?;
        let names = Names::from(certificate);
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

impl Handshakes {
    /// Runs a handshake. Returns the connection, and the server name that the client asked for.
    async fn shake(
        self: Arc<Self>,
        stream: Stream,
    ) -> Result<(TlsStream<Stream>, String), Rejected> {
        let hello = LazyConfigAcceptor::new(Hello::default(), stream).await;
        let hello = hello.map_err(|error| Rejected::from_io("", &error, &Judge::default()))?;
        let name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        let asks = self.asks.clone();
        let judge = asks.map(|(who, rule)| Arc::new(Judge::new(Some(who), Some(rule))));
        let config = self.config(judge.clone()).map_err(|error| Rejected::new(&name, error))?;
        match hello.into_stream(config.into()).await {
            Ok(stream) => Ok((stream.into(), name)),
            Err(error) => Err(Rejected::from_io(&name, &error, &judge.unwrap_or_default())),
        }
    }

    /// Makes the settings for one handshake, with the current certificate.
    fn config(&self, judge: Option<Arc<Judge>>) -> Result<ServerConfig, String> {
        let certificate = self.own.read()?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("tls: {error}"))?;
        let builder = match judge {
            None => builder.with_no_client_auth(),
            Some(judge) => builder.with_client_cert_verifier(judge),
        };
        let mut config = builder.with_cert_resolver(certificate);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols.clone_from(&self.protocols);
        Ok(config)
    }
}
