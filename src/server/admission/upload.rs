//! Admission of large request messages, for gRPC, JSON and WebSocket: their buffer is reserved
//! before their data is read. Flow control holds back the clients of those that wait.
//!
//! The memory for serving a message is reserved only when the message is complete, so a slow client
//! holds none of that memory.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use norn_knobs::Knob;

use super::account::{Account, Charge, hold_with};
use super::budget::Use;
use super::stall::{CHECK_INTERVAL, StallDetector};
use crate::platform::runtime::time;

/// Copies of a large write that exist at once: the request, its log entry, and the WAL or store
/// record.
const COPIES: usize = 3;
/// Size from which a message counts as large.
pub(crate) const LARGE_BYTES: Knob<usize> = Knob::new(16 << 10, 16..=200);

pub(crate) const STALLED: &str =
    "the request body stalled while --memory-budget was exhausted; send the request again";

type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// The memory of the message that a stream is receiving.
#[derive(Default)]
pub(crate) enum Upload {
    #[default]
    Unreserved,
    /// The message waits for the memory of its buffer.
    Waiting(LocalFuture<Charge>),
    /// The buffer has its memory, and the data is arriving.
    Reserved(Box<Reservation>),
    /// The message is complete, and waits for the memory to be served. Until then it keeps the
    /// memory of its buffer.
    Complete(LocalFuture<Charge>),
    /// The message may be served.
    Admitted(Charge),
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Upload").field(&std::mem::discriminant(self)).finish()
    }
}

/// A charge that counts in [`Account::uploads`].
pub(crate) struct Reservation {
    charge: Charge,
    stall: StallDetector,
    next_check: Option<LocalFuture<()>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.charge.account.uploads.fetch_sub(1, Relaxed);
    }
}

impl Upload {
    /// Resolves when the message's buffer has this much memory. Returns whether this call has
    /// obtained the memory.
    pub(crate) fn poll_reserve(
        &mut self,
        account: &Arc<Account>,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        if let Upload::Unreserved = self {
            *self = Upload::Waiting(Box::pin(Arc::clone(account).reserve(Use::Uploads, bytes)));
        }
        let Upload::Waiting(reserving) = self else { return Poll::Ready(false) };
        let charge = ready!(reserving.as_mut().poll(cx));

        account.uploads.fetch_add(1, Relaxed);
        let stall = StallDetector::default();
        *self = Upload::Reserved(Box::new(Reservation { charge, stall, next_check: None }));
        Poll::Ready(true)
    }

    /// Resolves when a complete message of up to `len` bytes may be served.
    pub(crate) fn poll_admit(
        &mut self,
        account: &Arc<Account>,
        len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        // The charge for the buffer, if the message has yet to ask for the memory to be served.
        let buffer = match self {
            Upload::Unreserved if len <= LARGE_BYTES.get() => return Poll::Ready(()),
            Upload::Complete(_) | Upload::Admitted(_) => None,
            Upload::Reserved(reservation) => Some(reservation.charge.split_off()),
            Upload::Unreserved | Upload::Waiting(_) => Some(account.charge(Use::Uploads, 0)),
        };
        if let Some(buffer) = buffer {
            let reserving = Arc::clone(account).reserve(Use::Requests, request_bytes(len));
            *self = Upload::Complete(Box::pin(async move {
                let _buffer = buffer;
                reserving.await
            }));
        }

        if let Upload::Complete(reserving) = self {
            let charge = ready!(reserving.as_mut().poll(cx));
            *self = Upload::Admitted(charge);
        }
        Poll::Ready(())
    }

    /// Charges an admitted message until it is dropped, and prepares for the next one.
    pub(crate) fn finish(&mut self, account: &Arc<Account>, message: Bytes) -> Bytes {
        let Upload::Admitted(mut charge) = std::mem::take(self) else {
            return account.charge_buffer(Use::Requests, message);
        };
        charge.resize(request_bytes(message.len()));
        hold_with(message, charge)
    }

    /// Records that data has arrived. Only [`poll_evicted`](Self::poll_evicted) needs that.
    pub(crate) fn on_data(&mut self, bytes: usize) {
        if let Upload::Reserved(reservation) = self {
            reservation.stall.on_transfer(bytes);
        }
    }

    /// Resolves when the request must fail with [`STALLED`]. An HTTP/2 connection does not need
    /// this, because it checks the progress of all its streams together.
    pub(crate) fn poll_evicted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Upload::Reserved(reservation) = self else { return Poll::Pending };
        let Reservation { charge, stall, next_check } = &mut **reservation;
        loop {
            let timer = next_check.get_or_insert_with(|| Box::pin(time::sleep(CHECK_INTERVAL)));
            ready!(timer.as_mut().poll(cx));
            *next_check = None;
            if stall.check() && charge.account.evicts_stalled() {
                return Poll::Ready(());
            }
        }
    }
}

/// The memory that serving a request of `len` bytes takes.
fn request_bytes(len: usize) -> usize {
    if len > LARGE_BYTES.get() { COPIES * len } else { len }
}
