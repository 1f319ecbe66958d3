//! HTTP/1.1 requests to other members, with one connection each. For infrequent requests only; raft
//! messages use streams.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;

use crate::connections::links::LinkFaults;
use crate::connections::nonces::Nonces;
use crate::connections::tls::{self, MaybeTlsStream, PeerTlsConnector};
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::{self, task, time};
use norn_go::urls::{address, host, socket_address, socket_path, without_zone};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size. No response that we need is that large.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The header in which members name their cluster, in hexadecimal digits.
pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

pub(crate) type DialError = Box<dyn std::error::Error>;

/// Makes connections to members.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    tls: PeerTlsConnector,
    links: Arc<LinkFaults>,
    pub(crate) nonces: Nonces,
    /// Local address for connections. `None`: the system chooses.
    local: Option<IpAddr>,
    /// Timeout for the TCP handshake alone.
    connect_timeout: Option<Duration>,
}

impl Dialer {
    /// Creates a dialer with these TLS options.
    ///
    /// # Errors
    /// See [`PeerTlsConnector::from_options`].
    pub(crate) fn from_options(options: &tls::Options) -> Result<Dialer, tls::SetupError> {
        Ok(Dialer {
            tls: PeerTlsConnector::from_options(options)?,
            links: Arc::default(),
            nonces: Nonces::default(),
            local: None,
            connect_timeout: None,
        })
    }

    /// Makes a dialer that refuses members whose link is cut.
    #[must_use]
    pub(crate) fn with_links(self, links: Arc<LinkFaults>) -> Dialer {
        Dialer { links, ..self }
    }

    #[must_use]
    pub(crate) fn with_local_address(self, local: Option<IpAddr>) -> Dialer {
        Dialer { local, ..self }
    }

    pub(crate) fn with_verification(self, verification: norn_net::trust::Verification) -> Dialer {
        Dialer { tls: self.tls.with_verification(verification), ..self }
    }

    /// Makes a dialer that gives up sooner on an address at which no host responds. The time
    /// of a DNS lookup does not count. A host that has accepted the connection may be busy, so its
    /// TLS handshake gets as long as a response.
    pub(crate) fn with_connect_timeout(&self, connect_timeout: Duration) -> Dialer {
        Dialer { connect_timeout: Some(connect_timeout), ..self.clone() }
    }

    /// Makes a dialer that names no cluster in its TLS handshakes.
    pub(crate) fn without_cluster_claim(&self) -> Dialer {
        Dialer { tls: self.tls.without_cluster_claim(), ..self.clone() }
    }

    /// Names this cluster in all later TLS handshakes.
    pub(crate) fn announce_cluster(&self, cluster: u64) {
        self.tls.announce_cluster(cluster);
    }

    /// Connects to a member, with TLS if its URL asks for that.
    ///
    /// # Errors
    /// The member cannot be reached, or one side does not trust the other's certificate.
    pub(crate) async fn dial(&self, url: &str) -> Result<MaybeTlsStream, DialError> {
        if self.links.is_cut(url) {
            return Err("the link is cut".into());
        }

        let timed_out = |_| format!("dial tcp {}: i/o timeout", address(url));
        let connect = async {
            let address = socket_address(url);
            match (self.connect_timeout, self.local) {
                (Some(timeout), local) => {
                    let resolve_and_connect = Stream::connect_within(local, &address, timeout);
                    let connected = time::timeout(DIAL_TIMEOUT, resolve_and_connect).await;
                    connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
                }
                (None, Some(local)) => Stream::connect_from(local, &address).await,
                (None, None) => Stream::connect(&address).await,
            }
        };
        let dialled = async {
            if let Some(path) = socket_path(url) {
                return Ok(MaybeTlsStream::plain(Stream::connect_unix(path).await?));
            }

            let stream = connect.await?;
            stream.set_nodelay(true)?;
            if !tls::is_tls_url(url) {
                return Ok(MaybeTlsStream::plain(stream));
            }
            Ok(self.tls.connect(&without_zone(host(url)), stream).await?)
        };

        let timeout = if self.connect_timeout.is_some() { RESPONSE_TIMEOUT } else { DIAL_TIMEOUT };
        time::timeout(timeout, dialled).await.map_err(timed_out)?
    }

    /// Opens a connection for requests. A task of its own drives it.
    pub(crate) async fn connect<B>(&self, url: &str) -> Result<SendRequest<B>, DialError>
    where
        B: http_body::Body + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let stream = self.dial(url).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

        let links = Arc::clone(&self.links);
        let url = url.to_owned();
        task::spawn_local(async move {
            // The error is ignored here, because the user of the connection sees it too.
            runtime::select! {
                _ = connection => {}
                () = links.until_cut(&url) => {}
            }
        });

        Ok(sender)
    }

    /// Sends a request. Returns the status, the body and the responder's cluster id, or 0 if it
    /// names none.
    pub(crate) async fn exchange(
        &self,
        url: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<(u16, Bytes, u64), DialError> {
        let exchange = async { exchange_on(&mut self.connect(url).await?, request).await };
        time::timeout(RESPONSE_TIMEOUT, exchange).await?
    }

    pub(crate) async fn get(&self, url: &str, path: &str) -> Result<(u16, Bytes), DialError> {
        let (status, body, _) = self.get_with_cluster(url, path).await?;
        Ok((status, body))
    }

    /// Like [`get`](Self::get), but also returns the responder's cluster id.
    pub(crate) async fn get_with_cluster(
        &self,
        url: &str,
        path: &str,
    ) -> Result<(u16, Bytes, u64), DialError> {
        self.exchange(url, request("GET", url, path).body(Full::default())?).await
    }

    /// Like [`get`](Self::get), but also returns the headers.
    pub(crate) async fn get_with_headers(
        &self,
        url: &str,
        path: &str,
    ) -> Result<(u16, Bytes, HeaderMap), DialError> {
        let request = request("GET", url, path).body(Full::default())?;
        let exchange = async { send_on(&mut self.connect(url).await?, request).await };

        time::timeout(RESPONSE_TIMEOUT, exchange).await?
    }
}

/// Like [`Dialer::exchange`], on a connection that is open.
pub(crate) async fn exchange_on(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<(u16, Bytes, u64), DialError> {
    let (status, body, headers) = send_on(sender, request).await?;
    Ok((status, body, cluster_id(&headers)))
}

async fn send_on(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<(u16, Bytes, HeaderMap), DialError> {
    let response: Response<Incoming> = sender.send_request(request).await?;
    let (head, body) = response.into_parts();

    let body = http_body_util::Limited::new(body, RESPONSE_BYTES_MAX);
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();

    Ok((head.status.as_u16(), body, head.headers))
}

/// The cluster that a member names in its request or response. 0 if it names none.
pub(crate) fn cluster_id(headers: &HeaderMap) -> u64 {
    let text = headers.get(CLUSTER_ID).and_then(|value| value.to_str().ok());
    text.and_then(|text| u64::from_str_radix(text, 16).ok()).unwrap_or(0)
}

pub(crate) fn request(method: &str, url: &str, path: &str) -> http::request::Builder {
    Request::builder().method(method).uri(path).header("Host", without_zone(address(url)))
}
