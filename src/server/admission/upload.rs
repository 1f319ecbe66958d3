//! Admission of large request messages: their memory is reserved before their data is read. Flow
//! control holds back the clients of those that wait.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use norn_knobs::Knob;

use super::budget::{Account, Charge, Use, hold_with};

/// Size up to which a message needs no reservation. A throttled client may send as much anyway.
const UNRESERVED_BYTES_MAX: Knob<usize> = Knob::new(16 << 10, 16..=500);

/// Copies of a large write that exist at once: the request, its log entry, and the WAL or store
/// record.
const COPIES: usize = 3;

/// The memory of the message that a stream is receiving.
#[derive(Default)]
pub(crate) enum Upload {
    #[default]
    Unreserved,
    Waiting(Pin<Box<dyn Future<Output = Charge>>>),
    Reserved {
        _reservation: Reservation,
    },
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Upload::Unreserved => "Unreserved",
            Upload::Waiting(_) => "Waiting",
            Upload::Reserved { .. } => "Reserved",
        })
    }
}

/// A charge that counts in [`Account::uploads`].
pub(crate) struct Reservation(Charge);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.account().uploads.fetch_sub(1, Relaxed);
    }
}

impl Upload {
    /// Resolves when the rest of a message of this length may be read.
    pub(crate) fn poll_reserve(
        &mut self,
        account: &Arc<Account>,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        if matches!(self, Upload::Unreserved) && bytes > UNRESERVED_BYTES_MAX.get() {
            *self = Upload::Waiting(Box::pin(Arc::clone(account).reserve(COPIES * bytes)));
        }
        if let Upload::Waiting(reserving) = self {
            let charge = ready!(reserving.as_mut().poll(cx));
            account.uploads.fetch_add(1, Relaxed);
            *self = Upload::Reserved { _reservation: Reservation(charge) };
        }
        Poll::Ready(())
    }

    /// Charges a complete message in place of its reservation.
    pub(crate) fn finish(&mut self, account: &Arc<Account>, message: Bytes) -> Bytes {
        let message = match message.len() {
            len if len <= UNRESERVED_BYTES_MAX.get() => {
                account.charge_buffer(Use::Requests, message)
            }
            bytes => hold_with(message, account.charge(Use::Requests, COPIES * bytes)),
        };
        *self = Upload::Unreserved;
        message
    }
}
