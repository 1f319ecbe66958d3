//! One pass over the state as of the start of an export, in bounded steps. It writes the pages of
//! the bbolt file, or only computes its layout.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::Revision;
use norn_raft::ConfState;
use norn_storage::bbolt::{BoltError, BoltLayout, BoltWriter, PageSink};
use norn_storage::revlog::{PinnedRevisions, Rows, Table};

use crate::Reader;
use crate::auth::FIRST_REVISION;
use crate::backend::{Backend, BackendError};
use crate::state::State;
use crate::state::buckets::{KEY_BUCKET, TABLES, bucket_name};

/// Revisions per step, and a byte limit since one record may be a megabyte: half a millisecond of
/// work.
const STEP_RECORDS: Knob<usize> = Knob::new(1_024, 8..=50);
const STEP_BYTES: Knob<usize> = Knob::new(256 << 10, 2_000..=20_000);
/// A step of the layout reads no values, and so takes this many times as many revisions.
const LAYOUT_STEP_FACTOR: usize = 8;
/// Size of the buffers in which consecutive pages are collected.
const WRITE_BYTES: Knob<usize> = Knob::new(64 << 10, 4_000..=20_000);
const PAGE_BYTES: u32 = 4096;

#[derive(Debug)]
pub(super) enum EncodeError {
    Read(BackendError),
    Write(BoltError),
}

impl std::fmt::Display for EncodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EncodeError::Read(error) => error.fmt(f),
            EncodeError::Write(error) => write!(f, "export: {error}"),
        }
    }
}

impl From<BoltError> for EncodeError {
    fn from(error: BoltError) -> EncodeError {
        EncodeError::Write(error)
    }
}

/// What a pass adds its rows to.
pub(super) trait Output {
    fn new(txid: u64) -> Self;
    fn bucket(&mut self, name: &str) -> Result<(), BoltError>;
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError>;
}

pub(super) struct Encoder<O> {
    output: O,
    /// Leases left to write. They are written before the keys.
    leases: Option<Rows>,
    next_lease: Bytes,
    next: Revision,
    revisions: PinnedRevisions,
}

impl<O: Output> Encoder<O> {
    /// Adds the small tables at once.
    pub(super) fn begin<R: Reader>(state: &State<R>) -> Result<Encoder<O>, BoltError> {
        let mut output = O::new(state.applied.0.max(1));
        write_tables(&mut output, state)?;
        Ok(Encoder {
            output,
            leases: Some(state.backend.log.table(Table::Lease).clone()),
            next_lease: Bytes::new(),
            next: Revision::default(),
            revisions: state.backend.log.pin(),
        })
    }

    /// Adds some of the leases. Returns whether more are left.
    fn step_leases(&mut self) -> Result<bool, BoltError> {
        let Some(leases) = self.leases.take() else { return Ok(false) };
        let mut rows = leases.iter_from(&self.next_lease);
        for (key, value) in rows.by_ref().take(STEP_RECORDS.get()) {
            self.output.put(&key, &value)?;
        }
        let next = rows.next();
        drop(rows);
        match next {
            Some((key, _)) => {
                assert!(key > self.next_lease, "a step from lease {key:?} ends there");
                self.leases = Some(leases);
                self.next_lease = key;
            }
            None => self.output.bucket(KEY_BUCKET)?,
        }
        Ok(self.leases.is_some())
    }
}

impl Output for BoltLayout {
    fn new(txid: u64) -> BoltLayout {
        BoltLayout::new(PAGE_BYTES, txid)
    }

    fn bucket(&mut self, name: &str) -> Result<(), BoltError> {
        BoltLayout::bucket(self, name.as_bytes())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        BoltLayout::put(self, key, value.len())
    }
}

impl Encoder<BoltLayout> {
    /// Returns whether all revisions are measured.
    pub(super) fn step<R: Reader>(&mut self, backend: &Backend<R>) -> Result<bool, BoltError> {
        if self.step_leases()? {
            return Ok(false);
        }
        let from = (self.next.main, self.next.sub);
        let mut records = backend.log.scan_pinned_lengths(&self.revisions, from);
        let count = LAYOUT_STEP_FACTOR * STEP_RECORDS.get();
        for (main, sub, tombstone, value_bytes) in records.by_ref().take(count) {
            let (key, len) = Revision::new(main, sub).to_bytes(tombstone);
            self.output.put(&key[..len], value_bytes)?;
        }
        let Some((main, sub, ..)) = records.next() else { return Ok(true) };
        self.next = Revision::new(main, sub);
        Ok(false)
    }

    /// The meta pages, and the length of the file.
    pub(super) fn finish(self) -> Result<(Bytes, u64), BoltError> {
        self.output.finish()
    }
}

/// Runs of consecutive pages, with their offsets.
pub(super) type PageRuns = Vec<(u64, Vec<u8>)>;

pub(super) struct Pages {
    /// `None` once the file is complete.
    writer: Option<BoltWriter<MemorySink>>,
    runs: Arc<Mutex<PageRuns>>,
}

impl Pages {
    fn writer(&mut self) -> &mut BoltWriter<MemorySink> {
        self.writer.as_mut().expect("a complete export takes no step")
    }
}

impl Output for Pages {
    fn new(txid: u64) -> Pages {
        let runs = Arc::default();
        let writer = BoltWriter::new(MemorySink(Arc::clone(&runs)), PAGE_BYTES, txid);
        Pages { writer: Some(writer), runs }
    }

    fn bucket(&mut self, name: &str) -> Result<(), BoltError> {
        self.writer().bucket(name.as_bytes())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        self.writer().put(key, value)
    }
}

impl Encoder<Pages> {
    pub(super) fn is_complete(&self) -> bool {
        self.output.writer.is_none()
    }

    /// Encodes up to `records_max` revisions. The last step's pages end with the meta pages.
    pub(super) fn step<R: Reader>(
        &mut self,
        backend: &Backend<R>,
        records_max: usize,
    ) -> Result<PageRuns, EncodeError> {
        if !self.step_leases()? {
            self.step_revisions(backend, records_max.min(STEP_RECORDS.get()))?;
        }
        Ok(std::mem::take(&mut *self.output.runs.lock().expect("the mutex is not poisoned")))
    }

    fn step_revisions<R: Reader>(
        &mut self,
        backend: &Backend<R>,
        records_max: usize,
    ) -> Result<(), EncodeError> {
        let mut count = 0;
        let mut bytes = 0;
        let mut written = Ok(());
        let mut next = None;
        let from = (self.next.main, self.next.sub);
        let blocked_at = (backend.log)
            .try_scan_pinned(&self.revisions, from, &mut |main, sub, tombstone, record| {
                let revision = Revision::new(main, sub);
                if count == records_max || bytes >= STEP_BYTES.get() {
                    next = Some(revision);
                    return ControlFlow::Break(());
                }
                count += 1;
                bytes += record.len();
                let (key, len) = revision.to_bytes(tombstone);
                written = self.output.put(&key[..len], record);
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .map_err(|error| EncodeError::Read(BackendError::Log(error)))?;
        written?;

        let blocked_at = blocked_at.map(|(main, sub)| Revision::new(main, sub));
        let Some(next) = next.or(blocked_at) else {
            self.output.writer.take().map(BoltWriter::finish).transpose()?;
            return Ok(());
        };
        let from = std::mem::replace(&mut self.next, next);
        assert!(next > from || blocked_at.is_some(), "a step from {from} ends at {next}");
        Ok(())
    }
}

/// Collects the pages of a step.
struct MemorySink(Arc<Mutex<PageRuns>>);

impl PageSink for MemorySink {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), BoltError> {
        let mut runs = self.0.lock().expect("no holder of this lock panics");
        match runs.last_mut() {
            Some((start, run))
                if *start + run.len() as u64 == offset
                    && run.len() + bytes.len() <= WRITE_BYTES.get() =>
            {
                run.extend_from_slice(bytes);
            }
            _ => {
                let mut run = Vec::with_capacity(WRITE_BYTES.get().max(bytes.len()));
                run.extend_from_slice(bytes);
                runs.push((offset, run));
            }
        }
        Ok(())
    }
}

fn write_tables<R: Reader>(writer: &mut impl Output, state: &State<R>) -> Result<(), BoltError> {
    // There may be a million leases, so they are written incrementally.
    for table in TABLES.into_iter().filter(|table| *table != Table::Lease) {
        writer.bucket(bucket_name(table))?;
        let mut rows: BTreeMap<Bytes, Bytes> = state.backend.log.table(table).iter().collect();
        if table == Table::Meta {
            let index = state.applied.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"consistent_index"), index.into());
            let term = state.applied_term.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"term"), term.into());
            let json = conf_state_json(&state.members.conf_state());
            rows.insert(Bytes::from_static(b"confState"), json.into());
        }
        if table == Table::Auth {
            let (key, first) = FIRST_REVISION;
            rows.entry(Bytes::from_static(key)).or_insert(Bytes::from_static(first));
        }
        for (key, value) in rows {
            writer.put(&key, &value)?;
        }
    }
    writer.bucket(bucket_name(Table::Lease))
}

/// `raftpb.ConfState` in the form of Go's JSON.
fn conf_state_json(conf_state: &ConfState) -> String {
    let ids = |ids: &[norn_raft::NodeId]| -> String {
        let ids: Vec<String> = ids.iter().map(|id| id.0.to_string()).collect();
        ids.join(",")
    };
    let mut json = String::from("{");
    if !conf_state.voters.is_empty() {
        json.push_str(&format!("\"voters\":[{}],", ids(&conf_state.voters)));
    }
    if !conf_state.learners.is_empty() {
        json.push_str(&format!("\"learners\":[{}],", ids(&conf_state.learners)));
    }
    json.push_str("\"auto_leave\":false}");
    json
}
