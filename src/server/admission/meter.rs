//! Charges an HTTP/2 connection's buffers to its account, and sets its limits by what is free.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use norn_grpc::{Backpressure, Connection, Limits};
use norn_knobs::Knob;

use super::account::{Account, Charge};
use super::budget::{Action, SHARE_MIN, Use};
use super::stall::StallDetector;

/// Charges are rounded down to this, so that most requests do not write to the shared counters.
const GRANULARITY: Knob<usize> = Knob::new(32 << 10, 16..=500);
/// The receive windows of a new connection. They grow if the connection's link needs larger ones.
const INITIAL_WINDOW: u32 = 256 << 10;
/// Memory of a stream that waits for its turn, with its throttled window.
const STREAM_BYTES: usize = 8 << 10;
/// Streams that a connection may always open, so that its watches do not block its calls.
const STREAMS_MIN: u32 = 1_000;
/// From this number of streams on, no limit is announced, as with etcd.
const STREAMS_UNLIMITED_FROM: u32 = 60_000;
const BUFFERS: [Use; 4] = [Use::Streams, Use::Unread, Use::Responses, Use::Events];

impl Account {
    /// Lowers the limits of a new connection. A client can use its limits up before it learns of a
    /// throttle, and they cannot be taken back.
    pub(crate) fn initial_limits(&self, limits: Limits) -> Limits {
        let spare = self.spare_streams();
        let streams_max =
            if spare < STREAMS_UNLIMITED_FROM { spare.max(STREAMS_MIN) } else { u32::MAX };

        Limits {
            streams_max: limits.streams_max.min(streams_max),
            stream_window: limits.stream_window.min(INITIAL_WINDOW),
            connection_window: INITIAL_WINDOW,
            ..limits
        }
    }

    /// The number of further streams for which the connection has memory.
    fn spare_streams(&self) -> u32 {
        let bytes = self.budget.free().saturating_sub(self.held.of(Use::Streams)) / 2;
        u32::try_from(bytes / STREAM_BYTES).unwrap_or(u32::MAX)
    }

    /// Whether the limits have failed to bound a connection. That happens if many connections use
    /// their limits at once, until streams alone take the budget, or if the client ignores the
    /// throttle.
    fn must_refuse_streams(&self, limits: &Limits) -> bool {
        let limit = self.budget.limit();
        let used = self.budget.used.of(Use::Streams);
        let allowed = limit.saturating_add(limit / 4).saturating_sub(used) / 4;
        let has_too_many_streams =
            used >= limit && self.held.of(Use::Streams) > allowed.max(SHARE_MIN.production());

        let unread_max = limit.saturating_add(2 * limits.connection_window as usize);
        let ignores_throttle = self.held.of(Use::Unread) > unread_max;

        has_too_many_streams || ignores_throttle
    }
}

pub(crate) struct Meter {
    account: Arc<Account>,
    /// One charge for each of [`BUFFERS`].
    charges: [Charge; 4],
    /// [`Connection::transferred_bytes`] at the last check.
    checked: u64,
    is_at_stream_limit: bool,
}

impl Meter {
    /// A connection gets a new meter when it migrates, so its progress is kept in the account.
    pub(crate) fn new(account: &Arc<Account>, connection: &Connection) -> Meter {
        Meter {
            account: Arc::clone(account),
            charges: BUFFERS.map(|what| account.charge(what, 0)),
            checked: connection.transferred_bytes(),
            is_at_stream_limit: false,
        }
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.account.is_evicted.load(Relaxed)
    }

    /// Updates the charges and the connection's limits. Returns whether there may be new frames to
    /// write.
    pub(crate) fn update(&mut self, connection: &mut Connection) -> bool {
        let usage = connection.memory_usage();
        let output_before = connection.output().len();

        let streams = usage.streams - usage.unread;
        let unsent = usage.unsent - usage.streaming;
        let buffers = [streams, usage.unread, unsent, usage.streaming];
        let rounded = buffers.map(|bytes| bytes / GRANULARITY.get() * GRANULARITY.get());
        for (charge, bytes) in self.charges.iter_mut().zip(rounded) {
            charge.resize(bytes);
        }

        let account = &self.account;
        let before = connection.backpressure();
        let share = account.budget.share();
        let inbound = [Use::Streams, Use::Unread, Use::Uploads, Use::Requests];
        let inbound: usize = inbound.into_iter().map(|what| account.held.of(what)).sum();
        // A throttle ends at a lower threshold than it begins, so that it does not flap.
        let threshold = if before == Backpressure::Off { share } else { share / 3 * 2 };
        let level = if inbound <= threshold {
            Backpressure::Off
        } else if account.must_refuse_streams(connection.limits()) {
            Backpressure::Refuse
        } else {
            Backpressure::Throttle
        };

        if level > before {
            let action =
                if level == Backpressure::Refuse { Action::Reject } else { Action::Throttle };
            account.report(action, Use::Streams);
        }
        if level != before {
            connection.set_backpressure(level);
        }

        connection.allow_window(share / 4);
        connection.reserve_window(account.held.of(Use::Uploads));
        self.raise_stream_limit(connection, usage.stream_count as u32);
        connection.output().len() > output_before
    }

    /// Raises the limit on streams by an eighth or more, before the client reaches it.
    fn raise_stream_limit(&mut self, connection: &mut Connection, open: u32) {
        let account = &self.account;
        let limit = connection.limits().streams_max;
        let configured = account.budget.streams_max;
        if open < limit / 2 || limit >= configured {
            self.is_at_stream_limit = false;
            return;
        }

        let possible = open.saturating_add(account.spare_streams());
        if possible > limit.saturating_add(limit / 8) {
            connection.raise_stream_limit(possible.min(configured));
        } else if open >= limit && !self.is_at_stream_limit {
            self.is_at_stream_limit = true;
            account.report(Action::LimitStreams, Use::Streams);
        }
    }

    /// Whether [`check`](Self::check) should run after an interval.
    pub(crate) fn needs_check(&self, connection: &Connection) -> bool {
        let usage = connection.memory_usage();

        // Another task may begin an upload later, without waking the connection. A lone, complete
        // request rules that out, so a client that calls rarely causes no further wakeup.
        let may_upload = || usage.stream_count > 1 || connection.has_incomplete_request();

        (connection.transferred_bytes() != self.checked && may_upload())
            || connection.backpressure() != Backpressure::Off
            || usage.unsent > 0
            || self.account.uploads.load(Relaxed) > 0
            // Nothing wakes the connection when an upload is admitted.
            || self.account.waiting.load(Relaxed) > 0
            || self.account.held.sum() >= SHARE_MIN.get()
    }

    /// Checks the client's progress, and returns whether the connection must be closed. `unflushed`
    /// is the number of output bytes that are in a buffer before the socket. They count as progress
    /// only when they leave that buffer, which takes time on a slow link.
    pub(crate) fn check(&mut self, connection: &Connection, unflushed: usize) -> bool {
        let account = &self.account;
        let mut stall = account.stall.lock().unwrap_or_else(PoisonError::into_inner);
        self.checked = connection.transferred_bytes();
        let transferred = self.checked.saturating_sub(unflushed as u64);
        let before = account.transferred.fetch_max(transferred, Relaxed);
        stall.on_transfer(transferred.saturating_sub(before) as usize);

        // A client for which the member is not waiting cannot stall.
        if connection.memory_usage().unsent == 0 && account.uploads.load(Relaxed) == 0 {
            *stall = StallDetector::default();
            return false;
        }
        stall.check() && account.evicts_stalled()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use norn_grpc::Time;
    use norn_grpc::keepalive::KeepaliveConfig;

    use super::*;
    use crate::admission::account::Counted;
    use crate::admission::budget::MemoryBudget;
    use crate::admission::stall::{CHECKS_MAX, PROGRESS_BYTES};

    const BUDGET_BYTES: usize = 16 << 20;

    /// A connection that has received the beginning of a large request, and has no output left.
    fn connection_with_upload() -> Connection {
        connection_with_data(0)
    }

    /// A connection that has received a request's headers, and a DATA frame with these flags.
    fn connection_with_data(data_flags: u8) -> Connection {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const SETTINGS: u8 = 4;
        const END_HEADERS: u8 = 4;
        /// `POST`, `http` and `/` in HPACK's static table.
        const REQUEST_HEAD: [u8; 3] = [0x83, 0x86, 0x84];

        let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
            let length = (payload.len() as u32).to_be_bytes();
            [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
        };
        let input = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(SETTINGS, 0, 0, &[]),
            frame(HEADERS, END_HEADERS, 1, &REQUEST_HEAD),
            frame(DATA, data_flags, 1, &[0; PROGRESS_BYTES / 2]),
        ];

        let never = Duration::ZERO;
        let limits = Limits {
            streams_max: STREAMS_MIN,
            stream_window: INITIAL_WINDOW,
            connection_window: INITIAL_WINDOW,
            header_bytes_max: 1 << 10,
            keepalive: KeepaliveConfig { ping_min: never, interval: never, timeout: never },
        };
        let mut connection = Connection::new(limits, Time::ZERO);
        connection.receive(&input.concat(), Time::ZERO);
        connection.advance_output(connection.output().len());

        assert!(connection.transferred_bytes() > PROGRESS_BYTES as u64 / 2);
        connection
    }

    fn open_account() -> Arc<Account> {
        Account::open(&MemoryBudget::new(BUDGET_BYTES, u32::MAX, None), None)
    }

    #[test]
    fn connection_is_checked_while_its_upload_waits_for_memory() {
        let account = open_account();
        let connection = connection_with_upload();
        let meter = Meter::new(&account, &connection);
        assert!(!meter.needs_check(&connection));

        let _waiting = Counted::new(&account.waiting);
        assert!(meter.needs_check(&connection));
    }

    #[test]
    fn lone_request_needs_a_check_only_while_it_is_incomplete() {
        const END_STREAM: u8 = 1;

        for (flags, needs_check) in [(0, true), (END_STREAM, false)] {
            let connection = connection_with_data(flags);
            let meter = Meter { checked: 0, ..Meter::new(&open_account(), &connection) };

            assert_eq!(meter.needs_check(&connection), needs_check);
        }
    }

    #[test]
    fn stalled_upload_is_closed_although_its_connection_migrates() {
        let account = open_account();
        let connection = connection_with_upload();
        let _upload = Counted::new(&account.uploads);
        let _memory = account.charge(Use::Uploads, BUDGET_BYTES);

        let migrate_and_check = |_| Meter::new(&account, &connection).check(&connection, 0);
        assert!((0..CHECKS_MAX).any(migrate_and_check));
    }
}
