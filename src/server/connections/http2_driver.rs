//! Drives a connection: moves bytes between its socket and its state machine.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use norn_grpc::Connection;
use norn_knobs::Knob;

use crate::admission::account::Account;
use crate::admission::meter::Meter;
use crate::admission::stall::CHECK_INTERVAL;
use crate::connections::tls::MaybeTlsStream;
use crate::platform::runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use crate::platform::runtime::time::{Instant, sleep};

/// Bytes that are read at a time.
const READ_BYTES: Knob<usize> = Knob::new(16 << 10, 16..=500);
/// Reads are this many times larger while a large request arrives, because a frame that a read
/// splits is copied once more.
const UPLOAD_READ_FACTOR: usize = 4;
/// Number of reads of [`READ_BYTES`] after which the task yields to other connections.
const READS_MAX: Knob<usize> = Knob::new(16, 1..=3);
/// Maximum number of slices in one vectored write.
const IO_SLICES_MAX: usize = 16;

thread_local! {
    /// The buffer for reads. On the stack, each of its pages would be probed for each read.
    static READ_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The owner of a connection's state machine. It serves the requests itself or forwards them to
/// another thread.
pub(crate) trait ConnectionOwner {
    fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R;

    /// Sets the waker to call when there is something to write. `None` while the writer task is
    /// running.
    fn set_writer(&self, writer: Option<Waker>);

    /// Dispatches new requests. Returns whether there were any.
    fn dispatch_requests(&self) -> bool;

    /// Whether the connection should migrate to another thread.
    fn should_migrate(&self) -> bool {
        false
    }
}

/// Why a connection is no longer driven on this thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriveOutcome {
    Closed,
    Migrating,
}

/// Reads and writes a connection until either side closes it or it migrates, within the memory
/// budget if it has an account. Errors concern only its client.
pub(crate) async fn drive(
    owner: &impl ConnectionOwner,
    wire: &mut MaybeTlsStream,
    began: Instant,
    account: Option<&Arc<Account>>,
) -> DriveOutcome {
    let mut meter = account.map(|account| owner.with(|connection| Meter::new(account, connection)));
    let mut stall_check = pin!(sleep(Duration::ZERO));
    let mut is_check_due = false;
    let mut timer = pin!(sleep(Duration::ZERO));

    poll_fn(|cx| {
        // This task needs no wakeups while it is running.
        owner.set_writer(None);
        if meter.as_ref().is_some_and(Meter::is_evicted) {
            return Poll::Ready(DriveOutcome::Closed);
        }

        // Run the connection's own timers, such as its keepalive.
        while timer.as_mut().poll(cx).is_ready() {
            let next = owner.with(|connection| connection.handle_timeout(began.elapsed()));
            let Some(next) = next else { return Poll::Ready(DriveOutcome::Closed) };
            timer.as_mut().reset(began + next);
        }

        // Close a connection that has stalled while the memory budget needs its memory.
        if let Some(meter) = &mut meter
            && is_check_due
            && stall_check.as_mut().poll(cx).is_ready()
        {
            is_check_due = false;
            if owner.with(|connection| meter.check(connection, wire.unflushed_bytes())) {
                return Poll::Ready(DriveOutcome::Closed);
            }
        }

        // Write, read and dispatch, until the socket would block or other connections are due.
        let mut reads = 0;
        let mut read_bytes = READ_BYTES.get();
        loop {
            let mut written = poll_write(owner, wire, cx);
            // The meter may change the windows, which produces more output.
            if let Some(meter) = &mut meter
                && owner.with(|connection| meter.update(connection))
                && matches!(written, Poll::Ready(Ok(())))
            {
                written = poll_write(owner, wire, cx);
            }

            if let Poll::Ready(Err(_)) = written {
                return Poll::Ready(DriveOutcome::Closed);
            }
            if owner.with(|connection| connection.has_failed()) {
                // Sends TLS close_notify if that does not block.
                let _ = Pin::new(&mut *wire).poll_shutdown(cx);
                return Poll::Ready(DriveOutcome::Closed);
            }
            if owner.with(|connection| connection.should_close()) {
                let _ = ready!(written);
                return Pin::new(&mut *wire).poll_shutdown(cx).map(|_| DriveOutcome::Closed);
            }

            if reads >= READS_MAX.get() {
                cx.waker().wake_by_ref();
                break;
            }

            let len = match poll_read(owner, wire, began, read_bytes, cx) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(DriveOutcome::Closed),
                Poll::Ready(Ok(len)) => len,
                Poll::Pending => 0,
            };
            let has_requests = owner.dispatch_requests();
            if len == 0 && !has_requests {
                break;
            }

            // A full read that begins no request is part of a large body.
            let is_upload = len == read_bytes && !has_requests;
            read_bytes = READ_BYTES.get() * if is_upload { UPLOAD_READ_FACTOR } else { 1 };
            reads += len.div_ceil(READ_BYTES.get()).max(1);
        }

        if owner.should_migrate() {
            return Poll::Ready(DriveOutcome::Migrating);
        }
        if let Some(meter) = &meter
            && !is_check_due
            && owner.with(|connection| meter.needs_check(connection))
        {
            is_check_due = true;
            stall_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            // This poll only registers the task's waker, because the interval has just begun.
            let _ = stall_check.as_mut().poll(cx);
        }

        owner.set_writer(Some(cx.waker().clone()));
        Poll::Pending
    })
    .await
}

/// Reads once and returns the number of bytes.
fn poll_read(
    owner: &impl ConnectionOwner,
    wire: &mut MaybeTlsStream,
    began: Instant,
    len: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    if !owner.with(|connection| connection.wants_input()) {
        // The client must first read its responses. This task is then woken by the write.
        return Poll::Pending;
    }

    READ_BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(buffer.len().max(len), 0);
        let mut bytes = ReadBuf::new(&mut buffer[..len]);
        ready!(Pin::new(wire).poll_read(cx, &mut bytes))?;
        owner.with(|connection| connection.receive(bytes.filled(), began.elapsed()));
        Poll::Ready(Ok(bytes.filled().len()))
    })
}

/// Writes the send buffer until it is empty or the socket would block.
fn poll_write(
    owner: &impl ConnectionOwner,
    wire: &mut (impl AsyncWrite + Unpin),
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    ready!(owner.with(|connection| {
        while !connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[]); IO_SLICES_MAX];
            let count = connection.output().io_slices(&mut slices);
            match ready!(Pin::new(&mut *wire).poll_write_vectored(cx, &slices[..count]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => connection.advance_output(written),
            }
        }
        Poll::Ready(io::Result::Ok(()))
    }))?;

    // TLS buffers records that the socket did not accept, possibly from an earlier call.
    Pin::new(wire).poll_flush(cx)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use norn_grpc::keepalive::KeepaliveConfig;
    use norn_grpc::{Limits, Time};

    use super::*;
    use crate::platform::runtime::io::{BufWriter, duplex};

    impl ConnectionOwner for RefCell<Connection> {
        fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
            change(&mut self.borrow_mut())
        }

        fn set_writer(&self, _: Option<Waker>) {}

        fn dispatch_requests(&self) -> bool {
            false
        }
    }

    /// The `BufWriter` stands in for TLS, and the socket holds one byte.
    #[test]
    fn bytes_buffered_by_tls_are_flushed_to_a_slow_client() {
        let never = Duration::ZERO;
        let limits = Limits {
            streams_max: 1,
            stream_window: 1 << 20,
            connection_window: 1 << 20,
            header_bytes_max: 1 << 10,
            keepalive: KeepaliveConfig { ping_min: never, interval: never, timeout: never },
        };

        let owner = RefCell::new(Connection::new(limits, Time::ZERO));
        let len = owner.borrow().output().len();
        assert!(len > 1, "a server begins with its settings");

        let (socket, mut client) = duplex(1);
        let mut wire = BufWriter::new(socket);
        let cx = &mut Context::from_waker(Waker::noop());
        for count in 1..=len {
            assert_eq!(poll_write(&owner, &mut wire, cx).is_ready(), count == len);
            let read = Pin::new(&mut client).poll_read(cx, &mut ReadBuf::new(&mut [0]));
            assert!(read.is_ready(), "byte {count} of {len} never comes");
        }
    }
}
