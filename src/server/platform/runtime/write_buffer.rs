//! Write buffering, so that bytes reach the kernel in few, large writes.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::io::{ErrorKind, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use norn_knobs::Knob;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::time;
use crate::platform::os;

/// Bytes that one connection may collect before it has to write.
const BUFFERED_MAX: Knob<usize> = Knob::new(32 << 10, 100..=1_000);
/// Size from which data is written directly. Copying it into the buffer would cost more than a
/// system call.
const DIRECT_WRITE_BYTES_MIN: Knob<usize> = Knob::new(8 << 10, 16..=100);
/// Maximum number of slices in one vectored write. HTTP/1.1 passes three per chunk.
const IO_SLICES_MAX: usize = 24;

/// A stream that may support corking (`MSG_MORE`). Most types do not, and send everything at once.
pub(crate) trait CorkableStream: AsyncRead + AsyncWrite + Unpin {
    /// Writes, but lets the kernel hold back a TCP segment that is not full. The next write or
    /// [`push`](Self::push) completes it.
    fn poll_write_more(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(self).poll_write_vectored(cx, slices)
    }

    /// Sends what [`poll_write_more`](Self::poll_write_more) held back.
    fn push(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Unix sockets have no segments, so nothing is held back.
impl CorkableStream for tokio::net::UnixStream {}

impl CorkableStream for TcpStream {
    fn poll_write_more(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        loop {
            ready!(self.poll_write_ready(cx))?;
            let sent = self.try_io(Interest::WRITABLE, || os::send_more(self, slices));
            match sent {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn push(&mut self) -> std::io::Result<()> {
        // Setting this option sends the held segment.
        self.set_nodelay(true)
    }
}

/// Bytes of a connection that the kernel does not have yet.
#[derive(Debug)]
struct BufferedStream<S> {
    stream: S,
    /// Bytes read to detect the protocol, which the connection has yet to read.
    peeked: Vec<u8>,
    buffer: Vec<u8>,
    /// Bytes of `buffer` that are already written.
    written: usize,
    /// Whether the kernel holds back a segment.
    is_corked: bool,
    progress: WriteProgress,
}

/// What the kernel has done with the writes of a connection.
#[derive(Clone, Copy, Debug, Default)]
struct WriteProgress {
    /// Number of writes that the kernel has accepted.
    accepted: u64,
    /// Whether the kernel has refused the last write, because its buffer is full.
    is_blocked: bool,
}

impl WriteProgress {
    fn record<T>(&mut self, write: Poll<T>) -> Poll<T> {
        self.is_blocked = write.is_pending();
        if write.is_ready() {
            self.accepted += 1;
        }
        write
    }
}

impl<S: CorkableStream> BufferedStream<S> {
    /// Writes everything that was collected.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while self.written < self.buffer.len() {
            let rest = &self.buffer[self.written..];
            match ready!(self.progress.record(Pin::new(&mut self.stream).poll_write(cx, rest)))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
            self.is_corked = false;
        }

        if std::mem::take(&mut self.is_corked) {
            self.stream.push()?;
        }

        self.written = 0;
        self.buffer.clear();
        // TLS may still buffer records that the kernel did not accept.
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.progress.is_blocked = flushed.is_pending();
        flushed
    }

    /// Buffers small writes. Large ones are written directly, after the buffer. Returns the number
    /// of bytes accepted.
    fn poll_write_buffered(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        if len >= DIRECT_WRITE_BYTES_MIN.get() {
            return self.poll_write_direct(cx, slices);
        }

        if self.buffer.len() + len > BUFFERED_MAX.get() {
            ready!(self.poll_drain(cx))?;
        }
        for slice in slices {
            self.buffer.extend_from_slice(slice);
        }
        Poll::Ready(Ok(len))
    }

    /// Writes the rest of the buffer and `slices` in one system call. Returns the number of bytes
    /// of `slices` that were accepted.
    fn poll_write_direct(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        loop {
            let rest = &self.buffer[self.written..];
            let mut all = [IoSlice::new(rest); 1 + IO_SLICES_MAX];
            let count = slices.len().min(IO_SLICES_MAX);
            all[1..=count].copy_from_slice(&slices[..count]);
            let first = if rest.is_empty() { 1 } else { 0 };
            let all = &all[first..=count];

            let taken = ready!(self.progress.record(self.stream.poll_write_more(cx, all)))?;
            self.is_corked = true;

            // The accepted bytes come from the buffer first. The loop continues until some of them
            // are the caller's.
            let from_buffer = taken.min(rest.len());
            self.written += from_buffer;
            if self.written == self.buffer.len() {
                self.written = 0;
                self.buffer.clear();
                if taken == 0 || taken > from_buffer {
                    return Poll::Ready(Ok(taken - from_buffer));
                }
            } else if taken == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
        }
    }
}

/// A stream that buffers writes, so that all small replies of a turn take one system call. HTTP/2
/// flushes after each response of a few hundred bytes. These flushes are ignored: only [`Flusher`]
/// writes, after the connection has been polled. This reduces the time of a call from 10.0 to 4.7
/// us.
#[derive(Debug)]
pub(crate) struct WriteBuffer<S>(Rc<RefCell<BufferedStream<S>>>);

/// The half that writes out what a [`WriteBuffer`] holds.
#[derive(Debug)]
pub(crate) struct Flusher<S>(Rc<RefCell<BufferedStream<S>>>);

impl<S: CorkableStream> WriteBuffer<S> {
    pub(crate) fn new(stream: S) -> (WriteBuffer<S>, Flusher<S>) {
        let output = Rc::new(RefCell::new(BufferedStream {
            stream,
            peeked: Vec::new(),
            buffer: Vec::new(),
            written: 0,
            is_corked: false,
            progress: WriteProgress::default(),
        }));
        (WriteBuffer(Rc::clone(&output)), Flusher(output))
    }
}

impl<S: CorkableStream> WriteBuffer<S> {
    /// Whether the stream begins with these bytes. They can still be read afterwards.
    pub(crate) async fn begins_with(&mut self, bytes: &[u8]) -> std::io::Result<bool> {
        let mut slice = vec![0; bytes.len()];
        let mut peeked = Vec::new();

        while peeked.len() < bytes.len() && bytes.starts_with(&peeked) {
            let capacity = &mut slice[peeked.len()..];
            match self.read(capacity).await? {
                0 => break,
                count => peeked.extend_from_slice(&capacity[..count]),
            }
        }

        let matches = peeked == bytes;
        self.0.borrow_mut().peeked = peeked;
        Ok(matches)
    }
}

impl<S: CorkableStream> Flusher<S> {
    /// Returns the stream and the bytes that were peeked.
    ///
    /// # Panics
    /// The [`WriteBuffer`] still exists, or has unwritten bytes.
    pub(crate) fn into_parts(self) -> (S, Vec<u8>) {
        let output = Rc::into_inner(self.0).expect("the other half is gone").into_inner();
        assert!(output.buffer.is_empty(), "{} bytes are not written", output.buffer.len());
        (output.stream, output.peeked)
    }

    /// Runs a connection, and flushes its writes whenever it waits.
    pub(crate) async fn run_with_flush<F: Future>(&self, connection: F) -> F::Output {
        let mut connection = pin!(connection);
        let output = poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            if polled.is_pending() {
                // If the write fails, the connection notices that at its next read or write.
                let _ = self.0.borrow_mut().poll_drain(cx);
            }
            polled
        })
        .await;

        let _ = poll_fn(|cx| self.0.borrow_mut().poll_drain(cx)).await;
        output
    }

    /// Like [`run_with_flush`](Self::run_with_flush), but gives up when the peer has accepted none
    /// of the pending bytes for `timeout`.
    pub(crate) async fn run_until_stalled(&self, connection: impl Future, timeout: Duration) {
        self.run_with_stall_timer(connection, || time::sleep(timeout)).await;
    }

    /// Like [`run_until_stalled`](Self::run_until_stalled). Each stall starts a future, and the
    /// connection is dropped if that resolves before the stall ends.
    pub(crate) async fn run_with_stall_timer<T: Future<Output = ()>>(
        &self,
        connection: impl Future,
        start_timer: impl Fn() -> T,
    ) {
        let mut connection = pin!(connection);

        // A direct write that is blocked leaves nothing in the buffer, so the flush after it would
        // hide that.
        let is_write_blocked = Cell::new(false);
        let observed = poll_fn(|cx| {
            self.0.borrow_mut().progress.is_blocked = false;
            let polled = connection.as_mut().poll(cx);
            is_write_blocked.set(polled.is_pending() && self.0.borrow().progress.is_blocked);
            polled
        });
        let mut running = pin!(self.run_with_flush(observed));

        // The number of accepted writes when the stall began, and its timer.
        let mut stall = None;
        poll_fn(|cx| {
            if running.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }

            let WriteProgress { accepted, is_blocked } = self.0.borrow().progress;
            let is_blocked = is_blocked || is_write_blocked.get();
            // A stall ends when the kernel accepts a write, even if it refuses the next.
            if stall.as_ref().is_some_and(|(before, _)| !is_blocked || *before != accepted) {
                stall = None;
            }
            if !is_blocked {
                return Poll::Pending;
            }
            let (_, timer) = stall.get_or_insert_with(|| (accepted, Box::pin(start_timer())));
            timer.as_mut().poll(cx)
        })
        .await;
    }
}

impl<S: CorkableStream> AsyncRead for WriteBuffer<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let mut output = self.0.borrow_mut();
        if !output.peeked.is_empty() {
            let count = output.peeked.len().min(buf.remaining());
            buf.put_slice(&output.peeked[..count]);
            output.peeked.drain(..count);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut output.stream).poll_read(cx, buf)
    }
}

impl<S: CorkableStream> AsyncWrite for WriteBuffer<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        self.0.borrow_mut().poll_write_buffered(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        self.0.borrow_mut().poll_write_buffered(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let mut output = self.0.borrow_mut();
        ready!(output.poll_drain(cx))?;
        Pin::new(&mut output.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use super::*;

    /// A fake socket. It reads from `input`, accepts up to `capacity` bytes, and records its calls
    /// if that is unlimited.
    #[derive(Debug, Default)]
    struct FakeSocket {
        received: Vec<u8>,
        calls: Vec<String>,
        capacity: Option<usize>,
        input: VecDeque<&'static [u8]>,
    }

    impl FakeSocket {
        fn accept_write(
            &mut self,
            how: &str,
            slices: &[IoSlice<'_>],
        ) -> Poll<std::io::Result<usize>> {
            if self.capacity == Some(0) {
                return Poll::Pending;
            }

            let capacity = self.capacity.unwrap_or(usize::MAX);
            let mut count = 0;
            for slice in slices {
                let accepted = &slice[..slice.len().min(capacity - count)];
                self.received.extend_from_slice(accepted);
                count += accepted.len();
            }

            self.capacity = self.capacity.map(|capacity| capacity - count);
            if self.capacity.is_none() {
                self.calls.push(format!("{how} {count}"));
            }
            Poll::Ready(Ok(count))
        }
    }

    impl AsyncRead for FakeSocket {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<std::io::Result<()>> {
            if let Some(mut slice) = self.input.pop_front() {
                let rest = slice.split_off(buf.remaining().min(slice.len())..).unwrap_or_default();
                buf.put_slice(slice);
                if !rest.is_empty() {
                    self.input.push_front(rest);
                }
            }
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for FakeSocket {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<std::io::Result<usize>> {
            self.accept_write("write", &[IoSlice::new(buf)])
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl CorkableStream for FakeSocket {
        fn poll_write_more(
            &mut self,
            _: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<std::io::Result<usize>> {
            self.accept_write("more", slices)
        }

        fn push(&mut self) -> std::io::Result<()> {
            self.calls.push("push".to_owned());
            Ok(())
        }
    }

    fn write(stream: &mut WriteBuffer<FakeSocket>, slices: &[&[u8]]) -> Poll<usize> {
        let slices: Vec<IoSlice<'_>> = slices.iter().map(|slice| IoSlice::new(slice)).collect();
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(stream).poll_write_vectored(&mut cx, &slices).map(|written| written.unwrap())
    }

    fn drain(flush: &Flusher<FakeSocket>) -> Poll<()> {
        let mut cx = Context::from_waker(Waker::noop());
        flush.0.borrow_mut().poll_drain(&mut cx).map(|drained| drained.unwrap())
    }

    fn calls(flush: &Flusher<FakeSocket>) -> Vec<String> {
        std::mem::take(&mut flush.0.borrow_mut().stream.calls)
    }

    #[test]
    fn small_writes_are_buffered_and_large_ones_are_direct() {
        let (mut stream, flush) = WriteBuffer::new(FakeSocket::default());
        for _ in 0..10 {
            assert_eq!(write(&mut stream, &[b"head", b"body"]), Poll::Ready(8));
        }
        assert_eq!(calls(&flush), Vec::<String>::new());
        assert_eq!(drain(&flush), Poll::Ready(()));
        assert_eq!(calls(&flush), ["write 80"]);

        let large = vec![7; DIRECT_WRITE_BYTES_MIN.get()];
        assert_eq!(write(&mut stream, &[b"head"]), Poll::Ready(4));
        assert_eq!(
            write(&mut stream, &[b"head", &large]),
            Poll::Ready(4 + DIRECT_WRITE_BYTES_MIN.get())
        );
        assert_eq!(calls(&flush), [format!("more {}", 8 + DIRECT_WRITE_BYTES_MIN.get())]);
        assert_eq!(drain(&flush), Poll::Ready(()));
        assert_eq!(calls(&flush), ["push"], "nothing stays buffered");
        assert_eq!(write(&mut stream, &[&large]), Poll::Ready(DIRECT_WRITE_BYTES_MIN.get()));
        assert_eq!(write(&mut stream, &[b"tail"]), Poll::Ready(4));
        assert_eq!(drain(&flush), Poll::Ready(()));
        assert_eq!(
            calls(&flush),
            [format!("more {}", DIRECT_WRITE_BYTES_MIN.get()), "write 4".to_owned()]
        );
    }

    #[test]
    fn short_writes_lose_and_repeat_nothing() {
        // However much the kernel takes at a time, the bytes must arrive once and in order.
        for capacity in [
            1,
            3,
            100,
            DIRECT_WRITE_BYTES_MIN.get() - 1,
            DIRECT_WRITE_BYTES_MIN.get(),
            DIRECT_WRITE_BYTES_MIN.get() + 5,
            BUFFERED_MAX.get(),
        ] {
            let (mut stream, flush) =
                WriteBuffer::new(FakeSocket { capacity: Some(0), ..FakeSocket::default() });
            let input: Vec<u8> = (0..BUFFERED_MAX.get() + DIRECT_WRITE_BYTES_MIN.get())
                .map(|n| (n % 251) as u8)
                .collect();
            let mut rest = &input[..];
            let mut lengths =
                [5, 700, DIRECT_WRITE_BYTES_MIN.get() + 10, 40, DIRECT_WRITE_BYTES_MIN.get()]
                    .into_iter()
                    .cycle();

            while !rest.is_empty() {
                let mut slice = &rest[..lengths.next().unwrap().min(rest.len())];
                rest = &rest[slice.len()..];
                while !slice.is_empty() {
                    match write(
                        &mut stream,
                        &[&slice[..slice.len() / 2], &slice[slice.len() / 2..]],
                    ) {
                        Poll::Ready(count) => slice = &slice[count..],
                        Poll::Pending => flush.0.borrow_mut().stream.capacity = Some(capacity),
                    }
                }
            }

            while drain(&flush).is_pending() {
                flush.0.borrow_mut().stream.capacity = Some(capacity);
            }
            assert!(flush.0.borrow().stream.received == input, "capacity {capacity}");
        }
    }

    #[test]
    fn peeked_bytes_are_read_again() {
        let starts_with = |text: &'static [u8], step: usize| {
            let input = text.chunks(step).collect();
            let (mut stream, _flush) =
                WriteBuffer::new(FakeSocket { input, ..FakeSocket::default() });
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let matches = stream.begins_with(b"PRI *").await.unwrap();
                let mut rest = Vec::new();
                stream.read_to_end(&mut rest).await.unwrap();
                assert_eq!(rest, text);
                matches
            })
        };
        for step in 1..20 {
            assert!(starts_with(b"PRI * HTTP/2.0", step));
            assert!(starts_with(b"PRI *", step));
            assert!(!starts_with(b"PRI", step));
            assert!(!starts_with(b"PUT /", step));
            assert!(!starts_with(b"", step));
        }
    }
}
