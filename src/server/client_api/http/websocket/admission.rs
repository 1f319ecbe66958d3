//! Admits large WebSocket messages to the memory budget. The library reads each message as a whole,
//! so this happens in the stream below it.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::admission::budget::Charge;
use crate::admission::fair_queue::Client;
use crate::client_api::http::eviction;
use crate::client_api::http::json_requests::UNRESERVED_BYTES_MAX;
use crate::event_loop::Core;
use crate::platform::runtime::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of the header of a client's control frame.
const CONTROL_HEADER_BYTES: usize = 6;

type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

pub(super) struct AdmittedStream<S> {
    stream: S,
    core: Rc<Core>,
    pub(super) client: Rc<Client>,
    message_bytes_max: usize,
    /// Bytes read since the last complete message.
    received: usize,
    reservation: Reservation,
}

enum Reservation {
    None,
    Waiting(LocalFuture<Charge>),
    Held { _charge: Charge, stall: Option<LocalFuture<()>> },
}

impl<S> AdmittedStream<S> {
    pub(super) fn new(
        stream: S,
        core: Rc<Core>,
        client: Rc<Client>,
        message_bytes_max: usize,
    ) -> AdmittedStream<S> {
        let reservation = Reservation::None;
        AdmittedStream { stream, core, client, message_bytes_max, received: 0, reservation }
    }

    pub(super) fn on_message(&mut self) {
        (self.received, self.reservation) = (0, Reservation::None);
    }

    /// Pings and pongs may come between the frames of a message, and take no memory.
    pub(super) fn on_control_frame(&mut self, payload_bytes: usize) {
        self.received = self.received.saturating_sub(CONTROL_HEADER_BYTES + payload_bytes);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AdmittedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if matches!(this.reservation, Reservation::None)
            && this.received > UNRESERVED_BYTES_MAX.get()
        {
            let reserving = Arc::clone(&this.client.account).reserve(this.message_bytes_max);
            this.reservation = Reservation::Waiting(Box::pin(reserving));
        }
        if let Reservation::Waiting(reserving) = &mut this.reservation {
            let _charge = ready!(reserving.as_mut().poll(cx));
            this.reservation = Reservation::Held { _charge, stall: None };
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        this.received += buf.filled().len() - before;
        let Reservation::Held { stall, .. } = &mut this.reservation else { return read };
        if read.is_ready() {
            *stall = None;
            return read;
        }
        let evicted = stall.get_or_insert_with(|| {
            let (core, remote) = (Rc::clone(&this.core), this.client.remote);
            Box::pin(async move { eviction::stalled_request(&core, remote).await })
        });
        ready!(evicted.as_mut().poll(cx));
        *stall = None;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, eviction::STALLED_REQUEST)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AdmittedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
