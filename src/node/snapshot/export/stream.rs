//! An export that goes to its reader in parts, without a file.
//!
//! It runs at its reader's pace, and meanwhile no other export and no compaction can run. So once
//! one of those has waited, the rest is written to the file after all.

use bytes::Bytes;
use norn_knobs::Knob;

use super::encoder::PageRuns;
use crate::{Error, Time};

/// Parts that the host has not read. With two, the next is encoded while it sends one.
const PARTS_IN_FLIGHT_MAX: usize = 2;
/// How long a stream may delay another export.
const EXPORT_DELAY_MS_MAX: Knob<u64> = Knob::new(1_000, 10..=500);
/// How long it may delay a compaction or the collector. Most downloads end sooner.
const RECLAIM_DELAY_MS_MAX: Knob<u64> = Knob::new(10_000, 10..=2_000);
/// How long its reader may stall while others wait and the rest does not fit on the disk. A link of
/// 200 kbit/s carries a part in half of that time.
const STALL_MS_MAX: Knob<u64> = Knob::new(20_000, 2_000..=5_000);

/// The body of a [`Method::Export`](crate::Method::Export) call that wants [`ExportPart`]s.
pub const EXPORT_IN_PARTS: Bytes = Bytes::from_static(&[0x08, 1]);

/// A part of an exported database. The parts come under the name of its file, which does not exist
/// unless [`ExportPart::InFile`] says so.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum ExportPart {
    /// The length of the database. It comes first, with the output that names the file.
    Length(u64),
    /// The next bytes. The host reports each of these parts with
    /// [`NodeInput::ExportRead`](crate::NodeInput).
    Data(Vec<Bytes>),
    /// The remaining bytes are in the file, at their offsets.
    InFile,
    /// No more parts will come.
    Failed(Error),
}

/// What waits for an export to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiter {
    Export,
    Reclamation,
}

pub(super) struct Stream {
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
    pub(super) fn new((meta_pages, len): (Bytes, u64)) -> Stream {
        Stream { meta_pages, len, sent: 0, in_flight: 0, blocked_since: None, awaited_since: None }
    }

    pub(super) fn remaining_bytes(&self) -> u64 {
        self.len - self.sent
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_since.is_some()
    }

    /// The part with these pages, if there is anything to send.
    pub(super) fn part(&mut self, now: Time, runs: PageRuns) -> Option<ExportPart> {
        let mut data = Vec::from_iter((self.sent == 0).then(|| self.meta_pages.clone()));
        self.sent = self.sent.max(self.meta_pages.len() as u64);
        for (offset, run) in runs {
            if let Some(sent) = self.meta_pages.get(offset as usize..offset as usize + run.len()) {
                assert!(*sent == run, "the layout of an export has changed");
                continue;
            }
            assert_eq!(offset, self.sent, "a gap between the pages of an export");
            self.sent += run.len() as u64;
            data.push(run.into());
        }
        assert!(self.sent <= self.len, "{} bytes of an export of {}", self.sent, self.len);
        self.in_flight += usize::from(!data.is_empty());
        self.blocked_since = (self.in_flight >= PARTS_IN_FLIGHT_MAX).then_some(now);
        (!data.is_empty()).then_some(ExportPart::Data(data))
    }

    /// Records that a part was read. Returns the milliseconds for which that has blocked steps.
    pub(super) fn on_read(&mut self, now: Time) -> u64 {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.blocked_since.take().map_or(0, |since| now.since(since))
    }

    /// Whether the waiter has waited long enough.
    pub(super) fn must_give_way(&mut self, now: Time, waiter: Option<Waiter>) -> bool {
        self.awaited_since = waiter.map(|_| self.awaited_since.unwrap_or(now));
        let delay_ms = match waiter {
            Some(Waiter::Export) => EXPORT_DELAY_MS_MAX.get(),
            _ => RECLAIM_DELAY_MS_MAX.get(),
        };
        self.awaited_since.is_some_and(|since| now.since(since) >= delay_ms)
    }

    pub(super) fn has_stalled(&self, now: Time) -> bool {
        self.blocked_since.is_some_and(|since| now.since(since) >= STALL_MS_MAX.get())
    }
}
