//! A connection, with TLS or without.

use std::sync::Arc;

use norn_trust::Certificate;
use tokio_rustls::TlsStream;

use crate::platform::runtime::either::Either;
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::write_buffer::CorkableStream;

pub type MaybeTlsStream = Either<Stream, Box<TlsStream<Stream>>>;

/// TLS forms its own records, so writes cannot be corked.
impl CorkableStream for Box<TlsStream<Stream>> {}

impl MaybeTlsStream {
    pub fn plain(stream: Stream) -> MaybeTlsStream {
        Either::One(stream)
    }

    /// Re-registers the socket with the current thread's reactor.
    ///
    /// # Errors
    /// The system cannot register another event source.
    pub fn register_here(&mut self) -> std::io::Result<()> {
        match self {
            Either::One(stream) => stream.register_here(),
            Either::Other(stream) => stream.get_mut().0.register_here(),
        }
    }

    pub(crate) fn remote_address(&self) -> Option<std::net::SocketAddr> {
        match self {
            Either::One(stream) => stream.remote_address(),
            Either::Other(stream) => stream.get_ref().0.remote_address(),
        }
    }

    /// Bytes that were written, but that TLS has not yet passed to the socket.
    pub(crate) fn unflushed_bytes(&mut self) -> usize {
        let Either::Other(stream) = self else { return 0 };
        // rustls reports this only here. Every read has already processed its records.
        let state = match &mut **stream {
            TlsStream::Client(stream) => stream.get_mut().1.process_new_packets(),
            TlsStream::Server(stream) => stream.get_mut().1.process_new_packets(),
        };
        state.map_or(0, |state| state.tls_bytes_to_write())
    }

    /// The CommonName of the other side's certificate. Each call parses the certificate.
    pub(crate) fn peer_common_name(&self) -> Option<Arc<str>> {
        let Either::Other(stream) = self else { return None };
        let (_, session) = stream.get_ref();
        let certificate = Certificate::parse(session.peer_certificates()?.first()?).ok()?;

        certificate.common_name.filter(|name| !name.is_empty()).map(Arc::from)
    }

    pub fn tls(stream: impl Into<TlsStream<Stream>>) -> MaybeTlsStream {
        Either::Other(Box::new(stream.into()))
    }
}
