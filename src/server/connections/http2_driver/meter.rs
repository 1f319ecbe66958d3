//! Charges a connection's buffers to its account, and applies backpressure when it is over its
//! share.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use norn_grpc::{Backpressure, Connection};
use norn_knobs::Knob;

use crate::admission::budget::{Account, Charge, SHARE_MIN, Use};

/// Interval at which a connection that holds memory is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks without progress after which a connection is closed, if others wait for its
/// memory. TCP retransmits after a pause of a few seconds at most.
const STALLED_CHECKS_MAX: u32 = 10;
/// Charges are rounded down to this, so that most requests do not write to the shared counters.
const GRANULARITY: Knob<usize> = Knob::new(32 << 10, 16..=500);

pub(super) struct Meter {
    streams: Charge,
    unsent: Charge,
    /// [`Connection::data_bytes`] at the last check.
    data_bytes: u64,
}

impl Meter {
    /// A connection gets a new meter when it migrates, which must not count as progress.
    pub(super) fn new(account: &Arc<Account>, connection: &Connection) -> Meter {
        Meter {
            streams: account.charge(Use::Streams, 0),
            unsent: account.charge(Use::Responses, 0),
            data_bytes: connection.data_bytes(),
        }
    }

    /// Returns whether the backpressure has changed, so that there may be frames to write.
    pub(super) fn update(&mut self, connection: &mut Connection) -> bool {
        let usage = connection.memory_usage();
        self.streams.resize(usage.streams / GRANULARITY.get() * GRANULARITY.get());
        self.unsent.resize(usage.unsent / GRANULARITY.get() * GRANULARITY.get());
        let account = self.streams.account();
        let (before, window) =
            (connection.backpressure(), connection.limits().connection_window as usize);
        // Unread requests must not use up the connection's window, or they would block those that
        // are being read. The thresholds for ending the throttle are lower, so that it is stable.
        let is_over = match before {
            Backpressure::Off => !account.fits(0) || usage.unread >= window / 2,
            _ => !account.fits(account.held() / 2) || usage.unread >= window * 3 / 8,
        };
        let level = match is_over {
            true if account.must_reject(Use::Streams) => Backpressure::Refuse,
            true => Backpressure::Throttle,
            false => Backpressure::Off,
        };
        if level != before {
            account.budget().throttles.fetch_add(u64::from(before == Backpressure::Off), Relaxed);
            connection.set_backpressure(level);
        }
        level != before
    }

    /// Whether [`check`](Self::check) should run after an interval.
    pub(super) fn needs_check(&self, connection: &Connection) -> bool {
        connection.data_bytes() != self.data_bytes
            || connection.backpressure() != Backpressure::Off
            || self.streams.account().stalled_seconds.load(Relaxed) > 0
            || connection.memory_usage().unsent > 0
                        // Nothing wakes the connection when an upload is admitted.
            || self.streams.account().is_waiting()
            || self.streams.account().held() >= SHARE_MIN.get()
    }

    /// Returns whether the connection must be closed: its client holds memory that others wait for,
    /// and has neither read nor sent anything.
    pub(super) fn check(&mut self, connection: &Connection) -> bool {
        let account = self.streams.account();
        let has_moved =
            std::mem::replace(&mut self.data_bytes, connection.data_bytes()) != self.data_bytes;
        let waits_for_client =
            connection.memory_usage().unsent > 0 || account.uploads.load(Relaxed) > 0;
        let is_stalled = waits_for_client && !has_moved;
        let stalled =
            if is_stalled { account.stalled_seconds.load(Relaxed).saturating_add(1) } else { 0 };
        account.stalled_seconds.store(stalled, Relaxed);
        let must_close = stalled >= STALLED_CHECKS_MAX
            && account.held() >= SHARE_MIN.get()
            && account.budget().is_exhausted();
        if must_close {
            account.is_evicted.store(true, Relaxed);
            account.budget().evictions.fetch_add(1, Relaxed);
        }
        must_close
    }
}
