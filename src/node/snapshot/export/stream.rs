//! An export that goes to its reader in parts, without a file.
//!
//! It runs at its reader's pace, and meanwhile no other export and no garbage collection can run.
//! If one of those cannot wait, the rest is written to the file after all.

use bytes::Bytes;
use norn_knobs::Knob;

use super::output::{Outline, Runs};
use crate::Time;
use crate::input::ExportPart;

/// Parts that the host has not read. With two, the next is encoded while it sends one.
const PARTS_IN_FLIGHT_MAX: usize = 2;
/// How long a stream may delay other work. `etcdctl` waits 5 s for a defragmentation.
const DELAY_MS_MAX: Knob<u64> = Knob::new(1_000, 10..=500);
/// How long a stream's reader may stall, or delay urgent work, before the export is aborted. This
/// applies only if the rest of the stream does not fit on the disk. A link of 200 kbit/s carries a
/// part in half of that time.
const STALL_MS_MAX: Knob<u64> = Knob::new(20_000, 2_000..=5_000);

pub(super) struct Stream {
    /// The beginning of a database, which its encoder produces last. Empty for segments.
    meta_pages: Bytes,
    len: u64,
    sent: u64,
    in_flight: usize,
    /// Since when no step can run for lack of reads.
    blocked_since: Option<Time>,
    /// Since when something waits for this export.
    awaited_since: Option<Time>,
}

impl Stream {
    pub(super) fn new(outline: &Outline) -> Stream {
        let (meta_pages, len) = match outline {
            Outline::Database { meta_pages, len } => (meta_pages.clone(), *len),
            Outline::Segments(list) => (Bytes::new(), list.total_bytes()),
        };

        Stream { meta_pages, len, sent: 0, in_flight: 0, blocked_since: None, awaited_since: None }
    }

    pub(super) fn remaining_bytes(&self) -> u64 {
        self.len - self.sent
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_since.is_some()
    }

    /// Builds the next part from `runs`, and counts it as sent and in flight. The stream blocks if
    /// too many parts are in flight. `None` if there is nothing to send.
    pub(super) fn next_part(&mut self, now: Time, runs: Runs) -> Option<ExportPart> {
        let mut data = Vec::new();
        if self.sent < self.meta_pages.len() as u64 {
            self.sent = self.meta_pages.len() as u64;
            data.push(self.meta_pages.clone());
        }

        for (offset, run) in runs {
            // Skip the meta pages: they were sent first, as the layout had computed them.
            if let Some(sent) = self.meta_pages.get(offset as usize..offset as usize + run.len()) {
                assert!(*sent == run, "the layout of an export has changed");
                continue;
            }

            assert_eq!(offset, self.sent, "a gap between the bytes of an export");
            self.sent += run.len() as u64;
            data.push(run);
        }
        assert!(self.sent <= self.len, "{} bytes of an export of {}", self.sent, self.len);
        if data.is_empty() {
            return None;
        }

        self.in_flight += 1;
        if self.in_flight >= PARTS_IN_FLIGHT_MAX {
            self.blocked_since = Some(now);
        }
        Some(ExportPart::Data(data))
    }

    /// Records that a part was read, which unblocks the stream. Returns the milliseconds for which
    /// the stream was blocked.
    pub(super) fn on_read(&mut self, now: Time) -> u64 {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.blocked_since.take().map_or(0, |since| now.since(since))
    }

    /// Records whether other work waits for this export. Returns whether that work has waited for
    /// so long that the export must give way.
    pub(super) fn must_give_way(&mut self, now: Time, is_awaited: bool) -> bool {
        self.awaited_since = is_awaited.then(|| self.awaited_since.unwrap_or(now));
        self.awaited_since.is_some_and(|since| now.since(since) >= DELAY_MS_MAX.get())
    }

    /// Whether a stream that cannot give way must fail. That is so if its reader has stalled, or
    /// urgent work has waited, for too long.
    pub(super) fn must_end(&self, now: Time, is_waiter_urgent: bool) -> bool {
        let since = [self.blocked_since, self.awaited_since.filter(|_| is_waiter_urgent)];
        since.into_iter().flatten().any(|since| now.since(since) >= STALL_MS_MAX.get())
    }
}
