//! A watcher. It decides what to watch, resumes where its last watch ended, joins fragments, and
//! sometimes requests progress or cancels. The tier carries its stream.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;
use norn_proto::etcdserverpb as pb;

use crate::checkers::model::Model;
use crate::event_log::watch_history::{WatchHistory, header_revision};
use crate::run_plan::options::{MANY_WATCHERS, Options};
use crate::workload::{self, WatchOptions};

/// Share of responses after which a watcher cancels its watch, and the same among many watchers.
const CANCEL_PERMILLE: [u64; 2] = [20, 100];
const PROGRESS_PERMILLE: u64 = 100;
/// Share of watches that ask for previous values. Watchers of both kinds must meet on one member,
/// which shares the encoding of an event between them.
const PREVIOUS_PERMILLE: u64 = 600;
/// Typical and longest time that a slow watcher needs for a response. All responses must be
/// consumed by the time the run is checked.
const SLOW_US: u64 = 400_000;
const SLOW_US_MAX: u64 = 1_000_000;

pub(crate) struct Watcher {
    number: usize,
    rng: Rng,
    /// The index of its latest watch among the histories.
    pub span: Option<usize>,
    /// The fragments of an incomplete response, joined.
    partial: Option<pb::WatchResponse>,
}

/// The part of a run that a watcher reads and extends.
pub(crate) struct WatchContext<'a> {
    pub options: &'a Options,
    pub model: &'a Model,
    pub spans: &'a mut Vec<WatchHistory>,
    /// The indexes of the spans that have not asked for previous values.
    pub without_previous: &'a mut BTreeSet<usize>,
    pub trace: &'a mut Trace,
    /// As (microseconds, event number).
    pub moment: (u64, u64),
    pub is_healed: bool,
}

/// What a watcher does after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Continue,
    RequestProgress,
    Cancel,
    /// The watch has ended, and the watcher wants another.
    Reopen,
}

impl Reaction {
    pub(crate) fn request(self, watch_id: i64) -> Option<Bytes> {
        match self {
            Reaction::RequestProgress => Some(workload::watch_progress()),
            Reaction::Cancel => Some(workload::watch_cancel(watch_id)),
            Reaction::Continue | Reaction::Reopen => None,
        }
    }
}

impl Watcher {
    pub(crate) fn new(number: usize, rng: Rng) -> Watcher {
        Watcher { number, rng, span: None, partial: None }
    }

    pub(crate) fn first_pause_us(&mut self, options: &Options) -> u64 {
        self.rng.below(options.unreduced().safety_us / 2)
    }

    /// Begins the next watch at a member, and returns the request that creates it.
    pub(crate) fn open(&mut self, run: WatchContext<'_>, node: usize, watch_id: i64) -> Bytes {
        let before = self.span.replace(run.spans.len()).map(|span| &run.spans[span]);
        let watch = draw(run.options, run.model, before, &mut self.rng);
        let options = WatchOptions {
            watch_id,
            prev_kv: self.rng.chance_permille(PREVIOUS_PERMILLE),
            progress_notify: self.rng.chance_permille(500),
            fragment: self.rng.chance_permille(500),
        };
        let request = workload::watch(&watch, options);

        if !options.prev_kv {
            run.without_previous.insert(run.spans.len());
        }

        let event = EventKind::Watch { watcher: self.number, node, start: watch.start };
        run.trace.record(run.moment.0, event);

        run.spans.push(WatchHistory { node, ..watch });
        self.partial = None;
        request
    }

    pub(crate) fn receive(
        &mut self,
        run: WatchContext<'_>,
        mut response: pb::WatchResponse,
    ) -> Result<Reaction, Failure> {
        let revision = header_revision(&response);
        if let Some(mut partial) = self.partial.take() {
            let first_revision = header_revision(&partial);
            if first_revision != revision {
                let detail = format!("a fragment of revision {first_revision}, then {response:?}");
                return Err(Failure::new("A fragmented watch response is complete.", detail));
            }

            partial.events.append(&mut response.events);
            response.events = partial.events;
        }

        if response.fragment {
            self.partial = Some(response);
            return Ok(Reaction::Continue);
        }

        let span = &mut run.spans[self.span.expect("it has opened a watch")];
        let events = response.events.len();
        let event = EventKind::Told { watcher: self.number, node: span.node, revision, events };
        run.trace.record_with_detail(run.moment.0, event, || format!("{response:?}"));

        let has_many_watchers = run.options.watchers > MANY_WATCHERS;
        let cancel_permille = CANCEL_PERMILLE[usize::from(has_many_watchers)];
        let reaction = match events {
            _ if response.canceled => Reaction::Reopen,
            0 => Reaction::Continue,
            _ if !run.is_healed && self.rng.chance_permille(cancel_permille) => Reaction::Cancel,
            _ if self.rng.chance_permille(PROGRESS_PERMILLE) => Reaction::RequestProgress,
            _ => Reaction::Continue,
        };

        span.record(run.moment, response);
        Ok(reaction)
    }

    pub(crate) fn has_partial_response(&self) -> bool {
        self.partial.is_some()
    }
}

/// The time that a stream's client needs to consume a response, if it is slow this time.
pub(crate) fn draw_delay_us(options: &Options, is_healed: bool, rng: &mut Rng) -> Option<u64> {
    let is_slow = !is_healed && rng.chance_permille(options.slow_watcher_permille);
    is_slow.then(|| rng.heavy_tailed(SLOW_US).min(SLOW_US_MAX))
}

/// A watcher's next watch, which mostly continues the one `before`.
fn draw(
    options: &Options,
    model: &Model,
    before: Option<&WatchHistory>,
    rng: &mut Rng,
) -> WatchHistory {
    let bits = rng.next();

    // With many watchers, some start over with another range.
    let starts_over = options.watchers > MANY_WATCHERS && bits & 0x8000 == 0;
    let mut watch = match before.filter(|_| !starts_over) {
        Some(before) => resume(before),
        None => draw_fresh(options, bits, rng),
    };

    // Some watches start at a special revision: the first uncompacted one, or one in the future.
    let special_start = match bits % 8 {
        0 => Some(model.compacted.max(1)),
        1 => Some(model.revision + 1 + (bits >> 8).cast_signed().rem_euclid(60)),
        _ => None,
    };
    if let Some(start) = special_start {
        watch.start = start;
        watch.key.take_if(|_| bits & 64 != 0);
        watch.no_put = bits & 0x300 == 0x100;
        watch.no_delete = bits & 0x300 == 0x200;
    }

    // A range that ends before it starts would be rejected.
    if watch.key.as_ref().is_none_or(|key| *key >= watch.end && watch.end != "\0") {
        watch.end = Bytes::new();
    }
    watch
}

/// A watch that continues no other. The random `bits` select the end of its range.
fn draw_fresh(options: &Options, bits: u64, rng: &mut Rng) -> WatchHistory {
    let number = rng.below(options.keys);
    let key = rng.chance_permille(500).then(|| format!("k{number}").into());
    let end = match bits >> 12 & 3 {
        0 => Bytes::new(),
        1 => ["l", "u", "\0"][(bits >> 16) as usize % 3].into(),
        _ => format!("k{}", number + 1 + (bits >> 16) % 8).into(),
    };
    let start = *rng.pick(&[0, 1, 1, 5]);

    WatchHistory { key, end, start, ..WatchHistory::default() }
}

/// The watch that continues this one.
fn resume(before: &WatchHistory) -> WatchHistory {
    WatchHistory {
        key: before.key.clone(),
        end: before.end.clone(),
        start: before.resume_revision(),
        no_put: before.no_put,
        no_delete: before.no_delete,
        ..Default::default()
    }
}
