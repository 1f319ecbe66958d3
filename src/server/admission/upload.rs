//! Admission of large request messages, for gRPC, JSON and WebSocket: their memory is reserved
//! before their data is read. Flow control holds back the clients of those that wait.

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
pub(crate) const COPIES: usize = 3;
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
    Waiting(LocalFuture<Charge>),
    Reserved(Box<Reservation>),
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
    /// Resolves when the message has this much memory. Returns whether it has only just got it.
    pub(crate) fn poll_reserve(
        &mut self,
        account: &Arc<Account>,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        if let Upload::Unreserved = self {
            *self = Upload::Waiting(Box::pin(Arc::clone(account).reserve(Use::Requests, bytes)));
        }
        let Upload::Waiting(reserving) = self else { return Poll::Ready(false) };
        let charge = ready!(reserving.as_mut().poll(cx));
        account.uploads.fetch_add(1, Relaxed);
        let stall = StallDetector::default();
        *self = Upload::Reserved(Box::new(Reservation { charge, stall, next_check: None }));
        Poll::Ready(true)
    }

    /// Records that data has arrived. Only [`poll_evicted`](Self::poll_evicted) needs that.
    pub(crate) fn on_data(&mut self, bytes: usize) {
        if let Upload::Reserved(reservation) = self {
            reservation.stall.on_transfer(bytes);
        }
    }

    /// Resolves when the request must fail with [`STALLED`]. An HTTP/2 connection checks that for
    /// all of its streams.
    pub(crate) fn poll_evicted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Upload::Reserved(reservation) = self else { return Poll::Pending };
        let Reservation { charge, stall, next_check } = &mut **reservation;
        loop {
            let timer = next_check.get_or_insert_with(|| Box::pin(time::sleep(CHECK_INTERVAL)));
            ready!(timer.as_mut().poll(cx));
            *next_check = None;
            if stall.check(&charge.account) {
                return Poll::Ready(());
            }
        }
    }
}

/// Charges a complete message until it is dropped.
pub(crate) fn charge_request(account: &Arc<Account>, message: Bytes) -> Bytes {
    match message.len() {
        len if len <= LARGE_BYTES.get() => account.charge_buffer(Use::Requests, message),
        len => hold_with(message, account.charge(Use::Requests, COPIES * len)),
    }
}
