//! A connection, with TLS or without.

use tokio_rustls::TlsStream;

use crate::machine::runtime::either::Either;
use crate::machine::runtime::net::Stream;
use crate::machine::runtime::write_buffer::Pipe;

pub type Wire = Either<Stream, Box<TlsStream<Stream>>>;

/// TLS forms its own records, so writes cannot be corked.
impl Pipe for Box<TlsStream<Stream>> {}

impl Wire {
    pub fn plain(stream: Stream) -> Wire {
        Either::One(stream)
    }

    /// Re-registers the socket with the current thread's reactor.
    ///
    /// # Errors
    /// The system cannot register another event source.
    pub fn settle(&mut self) -> std::io::Result<()> {
        match self {
            Either::One(stream) => stream.settle(),
            Either::Other(stream) => stream.get_mut().0.settle(),
        }
    }

    pub fn tls(stream: impl Into<TlsStream<Stream>>) -> Wire {
        Either::Other(Box::new(stream.into()))
    }
}
