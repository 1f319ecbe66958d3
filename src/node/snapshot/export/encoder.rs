//! One pass over the state as of the start of an export, in bounded steps. It produces the bytes of
//! the export, or only computes their layout.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_membership::{HISTORY_BUCKET, HISTORY_KEY};
use norn_mvcc::Revision;
use norn_raft::ConfState;
use norn_storage::bbolt::BoltError;
use norn_storage::revlog::{PinnedRevisions, Rows, Table, TableRecord};

use super::output::{Content, Format, Layout, Outline, Output, Runs};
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

pub(super) struct Encoder<O> {
    output: O,
    /// Leases left to write. They are written before the keys.
    leases: Option<Rows>,
    next_lease: Bytes,
    next: Revision,
    revisions: PinnedRevisions,
}

impl<O: Output> Encoder<O> {
    /// Starts the pass: pins the revisions, and adds the small tables at once. There may be a
    /// million leases, so those are added in steps.
    pub(super) fn begin(
        state: &State,
        format: Format,
        history: Option<&Bytes>,
    ) -> Result<Encoder<O>, BoltError> {
        let mut output = O::new(format);

        for table in TABLES.into_iter().filter(|table| *table != Table::Lease) {
            let mut rows: BTreeMap<Bytes, Bytes> = state.backend.log.table(table).iter().collect();
            if let Format::Database { .. } = format {
                add_etcd_rows(table, &mut rows, state);
            }

            output.begin_bucket(bucket_name(table))?;
            for (key, value) in rows {
                output.add_row(TableRecord { table, key, value: Some(value) })?;
            }
        }

        if let Some(record) = history {
            let mut record = String::from_utf8_lossy(record).into_owned();
            state.terms.add_to_json(&mut record);

            let key = Bytes::from_static(HISTORY_KEY);
            output.begin_bucket(HISTORY_BUCKET)?;
            output.add_row(TableRecord { table: Table::Meta, key, value: Some(record.into()) })?;
        }
        output.begin_bucket(bucket_name(Table::Lease))?;

        Ok(Encoder {
            output,
            leases: Some(state.backend.log.table(Table::Lease).clone()),
            next_lease: Bytes::new(),
            next: Revision::default(),
            revisions: state.backend.log.pin(),
        })
    }

    /// Adds some of the leases. Returns whether more are left. After the last lease, begins the
    /// bucket of the keys.
    fn step_leases(&mut self) -> Result<bool, BoltError> {
        let Some(leases) = self.leases.take() else { return Ok(false) };

        let mut rows = leases.iter_from(&self.next_lease);
        for (key, value) in rows.by_ref().take(STEP_RECORDS.get()) {
            self.output.add_row(TableRecord { table: Table::Lease, key, value: Some(value) })?;
        }
        let next = rows.next();
        drop(rows);

        let Some((key, _)) = next else {
            self.output.begin_bucket(KEY_BUCKET)?;
            return Ok(false);
        };
        assert!(key > self.next_lease, "a step from lease {key:?} ends there");
        self.leases = Some(leases);
        self.next_lease = key;
        Ok(true)
    }
}

impl Encoder<Layout> {
    /// Measures the next leases or revisions. Returns whether everything is measured.
    pub(super) fn step(&mut self, backend: &Backend) -> Result<bool, BoltError> {
        if self.step_leases()? {
            return Ok(false);
        }

        let from = (self.next.main, self.next.sub);
        let mut records = backend.log.scan_pinned_lengths(&self.revisions, from);
        let count = LAYOUT_STEP_FACTOR * STEP_RECORDS.get();
        for (main, sub, is_tombstone, value_bytes) in records.by_ref().take(count) {
            self.output.add_revision(Revision::new(main, sub), is_tombstone, value_bytes)?;
        }

        let Some((main, sub, ..)) = records.next() else { return Ok(true) };
        self.next = Revision::new(main, sub);
        Ok(false)
    }

    pub(super) fn finish(self) -> Result<Outline, BoltError> {
        self.output.finish()
    }
}

impl Encoder<Content> {
    pub(super) fn is_complete(&self) -> bool {
        self.output.is_complete()
    }

    /// Encodes up to `records_max` revisions, and returns the bytes that are ready.
    pub(super) fn step(
        &mut self,
        backend: &Backend,
        records_max: usize,
    ) -> Result<Runs, EncodeError> {
        if !self.step_leases()? {
            self.step_revisions(backend, records_max.min(STEP_RECORDS.get()))?;
        }

        Ok(self.output.take_runs())
    }

    /// Encodes up to `records_max` more revisions, and completes the output after the last one.
    fn step_revisions(&mut self, backend: &Backend, records_max: usize) -> Result<(), EncodeError> {
        let mut count = 0;
        let mut bytes = 0;
        let mut written = Ok(());
        let mut next = None;
        let mut add_revision = |main, sub, is_tombstone, value: &Bytes| {
            let revision = Revision::new(main, sub);
            if count == records_max || bytes >= STEP_BYTES.get() {
                next = Some(revision);
                return ControlFlow::Break(());
            }

            count += 1;
            bytes += value.len();
            written = self.output.add_revision(revision, is_tombstone, value);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };

        let from = (self.next.main, self.next.sub);
        let scanned = backend.log.try_scan_pinned(&self.revisions, from, &mut add_revision);
        let blocked_at = scanned.map_err(|error| EncodeError::Read(BackendError::Log(error)))?;
        written?;

        // A scan also stops at a value that is not in the page cache, which it prefetches.
        let blocked_at = blocked_at.map(|(main, sub)| Revision::new(main, sub));
        let Some(next) = next.or(blocked_at) else {
            return Ok(self.output.finish()?);
        };

        let from = std::mem::replace(&mut self.next, next);
        assert!(next > from || blocked_at.is_some(), "a step from {from} ends at {next}");
        Ok(())
    }
}

/// Adds the rows that etcd expects in a bucket, and that a revision log does not keep as rows.
fn add_etcd_rows(table: Table, rows: &mut BTreeMap<Bytes, Bytes>, state: &State) {
    match table {
        Table::Meta => {
            let index = state.applied.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"consistent_index"), index.into());

            let term = state.applied_term.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"term"), term.into());

            let json = conf_state_json(&state.members.conf_state());
            rows.insert(Bytes::from_static(b"confState"), json.into());
        }
        Table::Auth => {
            let (key, first) = FIRST_REVISION;
            rows.entry(Bytes::from_static(key)).or_insert(Bytes::from_static(first));
        }
        _ => {}
    }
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
