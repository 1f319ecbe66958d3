//! A gRPC client for an OpenTelemetry collector, with the configured headers and compression.

use std::cell::RefCell;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Request, StatusCode, Version};
use norn_go::urls;

use crate::config::tracing_flags::TracingConfig;
use crate::connections::dialer::{DialError, Dialer};
use crate::connections::reply::{Status, framed};
use crate::connections::tls;
use crate::platform::runtime::task;
use crate::platform::runtime::write_buffer::WriteBuffer;

const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Why spans did not reach the collector.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error(transparent)]
    Dial(DialError),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Http2(#[from] h2::Error),
    #[error("{message}")]
    Refused { message: String },
    #[error("it responded with HTTP status {0} and is not a gRPC collector")]
    NotGrpc(StatusCode),
    #[error("it did not respond")]
    Timeout,
}

pub(crate) struct CollectorClient {
    pub url: String,
    dialer: Dialer,
    headers: HeaderMap,
    is_compressed: bool,
    /// The previous call's connection, kept for reuse.
    connection: RefCell<Option<SendRequest<Bytes>>>,
}

impl CollectorClient {
    /// # Errors
    /// A TLS file cannot be used.
    pub(crate) fn new(options: &TracingConfig) -> Result<CollectorClient, tls::SetupError> {
        let exporter = &options.exporter;
        let dialer = Dialer::from_options(&tls::Options {
            own: exporter.own.clone(),
            trusted_ca_file: exporter.trusted_ca_file.clone(),
            speaks_http2: true,
            ..tls::Options::default()
        })?;

        let mut headers = exporter.headers.clone();
        if exporter.is_compressed {
            headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
        }
        Ok(CollectorClient {
            url: options.collector.clone(),
            dialer,
            headers,
            is_compressed: exporter.is_compressed,
            connection: RefCell::default(),
        })
    }

    /// # Errors
    /// The collector cannot be reached, or refuses the message.
    pub(crate) async fn send(&self, message: &[u8]) -> Result<(), ExportError> {
        let mut connection = self.connect().await?;
        let scheme = if tls::is_tls_url(&self.url) { "https" } else { "http" };
        let mut request = Request::post(format!("{scheme}://{}{PATH}", urls::address(&self.url)))
            .version(Version::HTTP_2)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(())?;
        request.headers_mut().extend(self.headers.clone());

        let (response, mut body) = connection.send_request(request, false)?;
        body.send_data(self.frame(message), true)?;
        let (head, mut response_body) = response.await?.into_parts();
        // A response without a body has its status in the headers.
        let mut status = Status::from_trailers(&head.headers);
        if status.is_none() {
            while let Some(chunk) = response_body.data().await {
                let bytes = chunk?.len();
                response_body.flow_control().release_capacity(bytes)?;
            }
            status = response_body.trailers().await?.as_ref().and_then(Status::from_trailers);
        }

        match status {
            Some(status) if status.code == 0 => Ok(()),
            Some(status) => Err(ExportError::Refused { message: status.message }),
            None => Err(ExportError::NotGrpc(head.status)),
        }
    }

    fn frame(&self, message: &[u8]) -> Bytes {
        if !self.is_compressed {
            return framed(message);
        }

        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let compressed = encoder.write_all(message).and_then(|()| encoder.finish());
        let mut frame = framed(&compressed.expect("writing to a Vec cannot fail")).to_vec();
        // The first byte of a frame says whether the message is compressed.
        frame[0] = 1;
        frame.into()
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, ExportError> {
        let kept = self.connection.borrow().clone();
        if let Some(kept) = kept
            && let Ok(ready) = kept.ready().await
        {
            return Ok(ready);
        }

        let wire = self.dialer.dial(&self.url).await.map_err(ExportError::Dial)?;
        let (stream, flush) = WriteBuffer::new(wire);
        let handshake = flush.run_with_flush(h2::client::handshake(stream)).await;
        let (sender, connection) = handshake?;
        // An error of the connection also ends the call, which reports it.
        task::spawn_local(async move {
            let _ = flush.run_with_flush(connection).await;
        });
        self.connection.replace(Some(sender.clone()));
        Ok(sender)
    }
}
