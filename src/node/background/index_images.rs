//! Index images: copies of the key index on disk, which make a restart independent of the number of
//! revisions.
//!
//! At a checkpoint, if enough was appended since the last image, the key index as of that moment is
//! written next to the revision log, one bounded chunk per turn. The checkpoint follows the last
//! chunk. Compaction and garbage collection wait meanwhile, because the image reads each key as of
//! its start. Later compactions do not invalidate it.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes};
use norn_knobs::Knob;
use norn_mvcc::{IndexEncoder, Revision, Values};
use norn_storage::revlog::IndexWriter;
use serde::{Deserialize, Serialize};

use crate::backend::Backend;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::state::index_image::{VERSION, encode_leases};
use crate::turn::Turn;
use crate::turn::pacing::Pacer;
use crate::{Error, Time};

/// Bytes of history verified per turn. A slow disk delivers them in a millisecond.
const VERIFY_BYTES: Knob<usize> = Knob::new(256 << 10, 200..=4_000);
/// The same limit in records. Each kibibyte of a record counts as one more record.
const VERIFY_RECORDS: Knob<usize> = Knob::new(512, 2..=40);
/// An image is rewritten after this many times its size was appended, so that images are a small
/// share of all writes.
const REWRITE_FACTOR: u64 = 4;
/// Target number of steps per image. Steps shrink accordingly, down to a quarter of
/// `Config::image_step_bytes`. With three members on one machine at half load, the p99 put latency
/// was 7 ms with full steps and 5 ms with quarter steps.
const TARGET_STEPS: Knob<usize> = Knob::new(1_000, 2..=20);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexImages {
    job: Option<ImageJob>,
    pub(super) pace: Pacer,
    /// Bytes after the newest image that startup had to read; 0 once a newer image is written. A
    /// restart would read these, plus everything appended since `appended_at`, which is
    /// `RevisionLog::appended_bytes` at the start of the newest image.
    scanned_bytes: u64,
    appended_at: u64,
    /// History not yet verified since startup: the next revision, and the image's main revision.
    /// `None` once all is verified.
    unverified: Option<(Revision, i64)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ImageJob {
    writer: IndexWriter,
    part: ImageSection,
    appended_at: u64,
    is_writing: bool,
}

#[derive(Debug, Serialize, Deserialize)]
enum ImageSection {
    Index {
        encoder: IndexEncoder,
        bytes: u64,
    },
    Leases {
        after: Option<Bytes>,
        index_bytes: u64,
    },
    /// All chunks are written. `finish` makes the image valid.
    Complete,
}

impl IndexImages {
    /// Starts with no image being written. `image` is the main revision of the image found at
    /// startup, and `scanned_bytes` is how much had to be read after it.
    pub(crate) fn new(scanned_bytes: u64, image: Option<i64>) -> IndexImages {
        let unverified = image.map(|main| (Revision::default(), main));
        IndexImages { scanned_bytes, unverified, ..IndexImages::default() }
    }

    /// Records that the image is gone: a restart would read all `log_bytes` of the revision log.
    pub(crate) fn on_image_lost(&mut self, log_bytes: u64) {
        self.scanned_bytes = log_bytes;
    }

    /// Whether history can be verified now. A running compaction would keep invalidating the
    /// digests that the verification computes.
    pub(crate) fn can_verify(&self, state: &State) -> bool {
        self.unverified.is_some() && !state.store.is_compacting()
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.job.is_some()
    }

    pub(crate) fn on_step_written(&mut self) {
        if let Some(job) = &mut self.job {
            assert!(job.is_writing, "a step of {:?} completed but was not in flight", job.part);
            job.is_writing = false;
        }
    }

    /// Whether a new image is worth its write.
    pub(super) fn is_due(&self, turn: &Turn, state: &State) -> bool {
        let log = &state.backend.log;
        assert!(log.appended_bytes() >= self.appended_at, "fewer than {} bytes", self.appended_at);
        // A restart would have to read these bytes after the newest image.
        let debt = self.scanned_bytes + log.appended_bytes() - self.appended_at;
        let image_bytes = log.last_index_bytes();

        // After a large compaction, a start would load the old image only to drop most of it. That
        // waste counts towards a new image, too.
        let is_mostly_dead = log.dead_records_since_index() > Some(log.live_revisions());
        let waste = if is_mostly_dead { image_bytes * REWRITE_FACTOR } else { 0 };

        let debt_min = turn.config.image_debt_bytes.max(image_bytes * REWRITE_FACTOR);
        let is_worth_it = debt + waste >= debt_min;
        is_worth_it && !state.store.is_compacting() && state.alarms.raised.is_empty()
    }

    /// Whether an image is due that must not wait for more writes, because this state was built by
    /// a scan that the next start would repeat.
    pub(super) fn wants_checkpoint(&self, turn: &Turn, state: &State) -> bool {
        self.scanned_bytes >= turn.config.image_debt_bytes.max(1) && self.is_due(turn, state)
    }

    /// Verifies the next chunk of the history that startup skipped because the index came from an
    /// image. A corrupt record would never be served, since every read checks its checksum. But the
    /// operator should learn of it soon after the restart, not from a client that happens to read
    /// it.
    pub(crate) fn verify(&mut self, turn: &mut Turn, state: &mut State) {
        if !self.can_verify(state) {
            return;
        }
        let (from, to_main) = self.unverified.take().expect("there is history to verify");
        let State { store, backend, .. } = state;

        // Compacted history is verified by hashing it, which also spares the next compaction a pass
        // over those records.
        let next = if from.main <= store.purged() {
            let rest = Revision::new(store.purged() + 1, 0);
            let is_done = store.prepare_compaction_hash(backend, VERIFY_RECORDS.get());
            is_done.map(|is_done| Some(if is_done { rest } else { from })).map_err(Error::from)
        } else {
            verify_records(backend, from, to_main)
        };

        match next {
            Ok(next) => self.unverified = next.map(|next| (next, to_main)),
            Err(error) => turn.fail(&format!("revision log: {error}")),
        }
    }

    /// Starts an image. Everything applied is appended to the log first, because the image must not
    /// be ahead of it.
    pub(super) fn begin(&mut self, turn: &Turn, work: &mut WriteQueues, state: &mut State) {
        assert!(self.job.is_none(), "a second image begins: {:?}", self.job);
        state.commit(turn, work);

        let log = &state.backend.log;
        let ops = work.next_bulk.ops();
        let mut writer = log.begin_index(ops);
        writer.write(Bytes::from_static(&[VERSION]), ops);

        let encoder = IndexEncoder::new(state.store.current());
        let appended_at = log.appended_bytes();
        let part = ImageSection::Index { encoder, bytes: 0 };
        self.job = Some(ImageJob { writer, part, appended_at, is_writing: false });
    }

    /// When the next chunk may be written. `None` if there is none or it is blocked.
    pub(crate) fn due(&self, turn: &Turn, work: &WriteQueues) -> Option<Time> {
        let can_step = self.job.as_ref().is_some_and(|job| !job.is_writing);
        (can_step && work.can_run_background_tasks(turn))
            .then(|| self.pace.due(turn, turn.config.work_pause_ms))
    }

    /// Emits the next chunk. Returns true once the last one is on disk and the checkpoint can
    /// follow.
    pub(super) fn step(&mut self, turn: &Turn, work: &mut WriteQueues, state: &State) -> bool {
        if self.due(turn, work).is_none_or(|due| due > turn.now) {
            return false;
        }
        let job = self.job.as_mut().expect("a step is only due for a job");
        self.pace.record_step(turn.now);

        let step_bytes_max = turn.config.image_step_bytes;
        let image_bytes =
            usize::try_from(state.backend.log.last_index_bytes()).unwrap_or(usize::MAX);
        let step_bytes =
            (image_bytes / TARGET_STEPS.get()).clamp(step_bytes_max.div_ceil(4), step_bytes_max);

        let mut out = Vec::with_capacity(step_bytes + (4 << 10));
        match &mut job.part {
            ImageSection::Index { encoder, bytes } => {
                let more = encoder.step(state.store.index(), step_bytes, &mut out);
                *bytes += out.len() as u64;
                if !more {
                    job.part = ImageSection::Leases { after: None, index_bytes: *bytes };
                }
            }
            ImageSection::Leases { after, index_bytes } => {
                *after = encode_leases(&state.lessor, after.take(), step_bytes, &mut out);
                if after.is_none() {
                    out.put_u64_le(*index_bytes);
                    out.put_i64_le(state.store.current());
                    job.part = ImageSection::Complete;
                }
            }
            ImageSection::Complete => return true,
        }

        job.is_writing = true;
        job.writer.write(out.into(), work.next_bulk.ops());
        work.next_bulk.end_part(BulkPart::ImageStep);
        false
    }

    /// Emits the operations that make the image valid. The checkpoint must follow in the same
    /// batch.
    pub(super) fn finish(&mut self, work: &mut WriteQueues, backend: &mut Backend) {
        let Some(job) = self.job.take() else { return };
        assert!(matches!(job.part, ImageSection::Complete), "an image ends in {:?}", job.part);
        assert!(!job.is_writing, "an image is finished before its last chunk is on disk");
        backend.log.finish_index(job.writer, work.next_bulk.ops());

        let begun = job.appended_at;
        let before = self.appended_at;
        assert!(begun >= before, "an image of {begun} appended bytes replaces one of {before}");
        self.scanned_bytes = 0;
        self.appended_at = job.appended_at;
    }
}

/// Reads a step's worth of records from `from` on, which checks their checksums. Returns where to
/// continue, if any are left up to the revision `to_main`.
fn verify_records(
    backend: &Backend,
    from: Revision,
    to_main: i64,
) -> Result<Option<Revision>, Error> {
    let mut bytes = 0;
    let mut next = None;

    let scanned = backend.try_scan(from, to_main, &mut |revision, _, record| {
        if bytes >= VERIFY_BYTES.get() {
            next = Some(revision);
            return ControlFlow::Break(());
        }
        bytes += record.len();
        ControlFlow::Continue(())
    });
    let blocked_at = scanned.map_err(|error| Error::Storage(error.to_string()))?;

    assert!(next.is_none_or(|next| next > from), "a step from {from} ends at {next:?}");
    Ok(next.or(blocked_at))
}
