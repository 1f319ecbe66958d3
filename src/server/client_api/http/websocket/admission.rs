//! Admits large WebSocket messages to the memory budget. The library reads each message as a whole,
//! so this happens in the stream below it.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use crate::admission::fair_queue::Client;
use crate::admission::upload::{self, LARGE_BYTES, Upload};
use crate::platform::runtime::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of the header of a client's control frame.
const CONTROL_HEADER_BYTES: usize = 6;

pub(super) struct AdmittedStream<S> {
    stream: S,
    pub(super) client: Rc<Client>,
    message_bytes_max: usize,
    /// Bytes read since the last complete message.
    received: usize,
    upload: Upload,
}

impl<S> AdmittedStream<S> {
    pub(super) fn new(stream: S, client: Rc<Client>, message_bytes_max: usize) -> Self {
        AdmittedStream { stream, client, message_bytes_max, received: 0, upload: Upload::default() }
    }

    pub(super) fn on_message(&mut self) {
        self.received = 0;
        self.upload = Upload::default();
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
        if this.received > LARGE_BYTES.get() {
            ready!(this.upload.poll_reserve(&this.client.account, this.message_bytes_max, cx));
        }
        if this.upload.poll_evicted(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, upload::STALLED)));
        }

        let filled_before = buf.filled().len();
        let result = Pin::new(&mut this.stream).poll_read(cx, buf);
        let read_bytes = buf.filled().len() - filled_before;

        this.received += read_bytes;
        this.upload.on_data(read_bytes);
        result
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
