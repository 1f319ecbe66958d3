//! A connection, with TLS or without.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use norn_net::trust::Certificate;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::revocation::Trust;
use crate::platform::runtime::either::Either;
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::write_buffer::CorkableStream;

pub type MaybeTlsStream = Either<Stream, Box<TrustedStream>>;

/// A TLS connection that carries no more bytes once the other side's certificate is revoked.
#[derive(Debug)]
pub struct TrustedStream {
    tls: TlsStream<Stream>,
    trust: Trust,
}

impl TrustedStream {
    fn if_trusted(self: Pin<&mut Self>) -> io::Result<Pin<&mut TlsStream<Stream>>> {
        self.trust.check()?;
        Ok(Pin::new(&mut self.get_mut().tls))
    }
}

impl AsyncRead for TrustedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.if_trusted()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for TrustedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.if_trusted()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.if_trusted()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.if_trusted()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.if_trusted()?.poll_shutdown(cx)
    }
}

/// TLS forms its own records, so writes cannot be corked.
impl CorkableStream for Box<TrustedStream> {}

impl MaybeTlsStream {
    pub fn plain(stream: Stream) -> MaybeTlsStream {
        Either::One(stream)
    }

    /// Re-registers the socket with the current thread's reactor.
    ///
    /// # Errors
    /// The system cannot register another event source.
    pub(crate) fn register_here(&mut self) -> io::Result<()> {
        match self {
            Either::One(stream) => stream.register_here(),
            Either::Other(stream) => stream.tls.get_mut().0.register_here(),
        }
    }

    pub(crate) fn remote_address(&self) -> Option<std::net::SocketAddr> {
        match self {
            Either::One(stream) => stream.remote_address(),
            Either::Other(stream) => stream.tls.get_ref().0.remote_address(),
        }
    }

    /// Bytes that were written, but that TLS has not yet passed to the socket.
    pub(crate) fn unflushed_bytes(&mut self) -> usize {
        let Either::Other(stream) = self else { return 0 };
        // rustls reports this only here. Every read has already processed its records.
        let state = match &mut stream.tls {
            TlsStream::Client(stream) => stream.get_mut().1.process_new_packets(),
            TlsStream::Server(stream) => stream.get_mut().1.process_new_packets(),
        };
        state.map_or(0, |state| state.tls_bytes_to_write())
    }

    /// The CommonName of the other side's certificate. Each call parses the certificate.
    pub(crate) fn peer_common_name(&self) -> Option<Arc<str>> {
        let Either::Other(stream) = self else { return None };
        let (_, session) = stream.tls.get_ref();
        let certificate = Certificate::parse(session.peer_certificates()?.first()?).ok()?;

        certificate.common_name.filter(|name| !name.is_empty()).map(Arc::from)
    }

    pub(super) fn tls(stream: impl Into<TlsStream<Stream>>, trust: Trust) -> MaybeTlsStream {
        Either::Other(Box::new(TrustedStream { tls: stream.into(), trust }))
    }
}
