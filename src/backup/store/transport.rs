//! The HTTP client under the S3 library. A request fails when it makes no progress, however long it
//! takes, unless it is [`MayStall`]. Certificates are verified by the rules of Norn's other
//! programs.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt as _, Full};
use norn_net::trust::{CertVerifier, TrustStore};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind};
use object_store::client::{HttpRequest, HttpResponse, HttpResponseBody, HttpService};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::time::{Instant, sleep_until, timeout};

use super::listing::{Marker, adapt_page};
use crate::times::parse_duration;

/// The time without progress after which a request is abandoned. One lost packet must not hold up
/// the log for a minute. It doubles with each timeout, for a store or a link that is merely slow.
const STALL_MIN: Duration = Duration::from_secs(5);
const STALL_MAX: Duration = Duration::from_secs(80);
/// The time without progress after which a response's body is abandoned. It is longer, because a
/// restore shares the link among many downloads, and a retry begins an object again.
const BODY_STALL: Duration = Duration::from_secs(30);
/// An upload is handed to the connection in pieces of this size, each of which is progress.
const PIECE_BYTES: usize = 64 << 10;
/// The buffers of the HTTP library and the kernel hide the progress of this much of an upload.
const BUFFERED_BYTES_MAX: usize = 6 << 20;
/// The slowest rate at which they drain: a quarter of 1 Mbit/s, which concurrent uploads share.
const BYTES_PER_SECOND_MIN: usize = 30_000;
/// A page of 1,000 keys of the maximum length, each fully escaped, is smaller.
const LISTING_BYTES_MAX: usize = 16 << 20;

/// An extension of a request that may make no progress for long. Its sender limits the wait.
#[derive(Clone)]
pub(crate) struct MayStall;

/// Creates the clients for the store, and for the services that issue credentials.
#[derive(Debug)]
pub(crate) struct Connector {
    pub trust_store: Arc<TrustStore>,
    /// `AWS_TIMEOUT`: a limit of the whole request.
    pub timeout: Option<Duration>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options);
        let client =
            client.map_err(|source| object_store::Error::Generic { store: "S3", source })?;
        Ok(HttpClient::new(Transport { client, stall: Mutex::new(STALL_MIN) }))
    }
}

impl Connector {
    fn client(
        &self,
        options: &ClientOptions,
    ) -> Result<reqwest::Client, Box<dyn std::error::Error + Send + Sync>> {
        let value = |key| options.get_config_value(&key);
        let is_on = |key| value(key).is_some_and(|text| is_on(&text));

        let is_verified = !is_on(ClientConfigKey::AllowInvalidCertificates);
        let verifier = CertVerifier::new(is_verified.then(|| self.trust_store.clone()), None);
        let tls =
            rustls::ClientConfig::builder_with_provider(Arc::new(norn_net::trust::provider()))
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
                .with_no_client_auth();

        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("nornbackup/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured(tls)
            .http1_only()
            .https_only(!is_on(ClientConfigKey::AllowHttp));
        if let Some(text) = value(ClientConfigKey::ConnectTimeout) {
            builder = builder.connect_timeout(parse_duration(&text)?);
        }
        if let Some(timeout) = self.timeout {
            builder = builder.timeout(timeout);
        }
        if let Some(url) = value(ClientConfigKey::ProxyUrl) {
            let excluded = value(ClientConfigKey::ProxyExcludes);
            let excluded = excluded.and_then(|hosts| reqwest::NoProxy::from_string(&hosts));
            builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        Ok(builder.build()?)
    }
}

/// Whether the library takes the value of an option for true.
pub(crate) fn is_on(value: &str) -> bool {
    matches!(value.to_lowercase().as_str(), "1" | "true" | "on" | "yes" | "y")
}

#[derive(Debug)]
struct Transport {
    client: reqwest::Client,
    /// The current time without progress after which a request is abandoned.
    stall: Mutex<Duration>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(marker) = request.extensions_mut().remove::<Marker>() {
            marker.apply(&mut request)?;
        }
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let may_stall = request.extensions().get::<MayStall>().is_some();
        let (mut parts, body) =
            http::Response::from(self.send(request, may_stall).await?).into_parts();

        let pieces = stream::try_unfold(body.into_data_stream(), move |mut body| async move {
            let piece = if may_stall {
                body.next().await
            } else {
                timeout(BODY_STALL, body.next()).await.map_err(|_| stalled(BODY_STALL))?
            };
            Ok(piece.transpose().map_err(convert)?.map(|piece| (piece, body)))
        });
        if !is_listing {
            let frames = pieces.map(|piece| piece.map(hyper::body::Frame::data));
            let body = HttpResponseBody::new(http_body_util::StreamBody::new(frames));
            return Ok(HttpResponse::from_parts(parts, body));
        }

        let mut pieces = std::pin::pin!(pieces);
        let mut page = Vec::new();
        while page.len() < LISTING_BYTES_MAX
            && let Some(piece) = pieces.next().await
        {
            page.extend_from_slice(&piece?);
        }

        parts.headers.remove(CONTENT_LENGTH);
        let page = Full::new(Bytes::from(adapt_page(&String::from_utf8_lossy(&page))));
        Ok(HttpResponse::from_parts(
            parts,
            HttpResponseBody::new(page.map_err(|never| match never {})),
        ))
    }
}

impl Transport {
    /// Sends a request, and waits for the head of its response.
    async fn send(
        &self,
        request: HttpRequest,
        may_stall: bool,
    ) -> Result<reqwest::Response, HttpError> {
        let (parts, body) = request.into_parts();
        let content = body.collect().await?.to_bytes();
        let buffered = content.len().min(BUFFERED_BYTES_MAX);
        let stall = *lock(&self.stall);
        let limit = stall + Duration::from_secs((buffered / BYTES_PER_SECOND_MIN) as u64);

        let progress = Arc::new(Mutex::new(Instant::now()));
        let mut request = self.client.request(parts.method, parts.uri.to_string());
        if content.len() > PIECE_BYTES {
            let progress = Arc::clone(&progress);
            request = request.header(CONTENT_LENGTH, content.len());
            let pieces = stream::iter((0..content.len()).step_by(PIECE_BYTES)).map(move |start| {
                *lock(&progress) = Instant::now();
                io::Result::Ok(content.slice(start..content.len().min(start + PIECE_BYTES)))
            });
            request = request.body(reqwest::Body::wrap_stream(pieces));
        } else {
            request = request.body(content);
        }

        let mut response = std::pin::pin!(request.headers(parts.headers).send());
        if may_stall {
            return response.await.map_err(convert);
        }

        loop {
            let last = *lock(&progress);
            tokio::select! {
                // After a pause of this process, the response is there although the time is up.
                biased;
                response = &mut response => {
                    if lock(&progress).elapsed() < stall / 4 {
                        *lock(&self.stall) = STALL_MIN.max(stall / 2);
                    }
                    return response.map_err(convert);
                }
                () = sleep_until(last + limit) => if *lock(&progress) == last {
                    *lock(&self.stall) = STALL_MAX.min(2 * stall);
                    return Err(stalled(limit));
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn stalled(limit: Duration) -> HttpError {
    let error = io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {limit:?}"));
    HttpError::new(HttpErrorKind::Timeout, error)
}

/// The kind tells the library whether it may repeat the request.
fn convert(error: reqwest::Error) -> HttpError {
    let kind = match &error {
        error if error.is_builder() => HttpErrorKind::Unknown,
        error if error.is_connect() => HttpErrorKind::Connect,
        error if error.is_timeout() => HttpErrorKind::Timeout,
        _ => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error.without_url())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Downloads ten bytes, with `pause` of virtual time before each but the first.
    async fn download(pause: Duration) -> Result<Bytes, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = http::Request::get(format!("http://{}", listener.local_addr().unwrap()));
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let transport = Transport { client, stall: Mutex::new(STALL_MAX) };
        let serve = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert!(socket.read(&mut [0; 1000]).await.unwrap() > 0);
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n0").await.unwrap();
            socket
        };
        let request = request.body(Bytes::new().into()).unwrap();
        let (response, mut socket) = tokio::join!(transport.call(request), serve);
        let mut body = response?.into_body().bytes_stream();
        let mut content = Vec::new();
        while content.len() < 10 {
            let mut next = body.next();
            if !content.is_empty() {
                assert!(futures_util::FutureExt::now_or_never(&mut next).is_none());
                tokio::time::pause();
                tokio::time::advance(pause).await;
                tokio::time::resume();
                if pause < BODY_STALL {
                    socket.write_all(b"x").await.unwrap();
                }
            }
            content.extend_from_slice(&next.await.unwrap()?);
        }
        Ok(content.into())
    }

    #[tokio::test]
    async fn slow_download_completes_and_stalled_one_fails() {
        assert_eq!(download(BODY_STALL / 2).await.unwrap(), "0xxxxxxxxx");
        assert_eq!(download(BODY_STALL * 2).await.unwrap_err().kind(), HttpErrorKind::Timeout);
    }
}
