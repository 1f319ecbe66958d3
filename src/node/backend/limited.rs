//! Reads of values that neither block on the device nor exceed a byte limit.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{Revision, Values};
use norn_storage::revlog::ReadOutcome;

use super::{Backend, BackendError};
use crate::Error;

/// Limits on reading a response in one pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimits {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

/// Why values were not read, although nothing is wrong with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// The values are being prefetched.
    WouldBlock,
    TooLarge,
}

#[derive(Debug)]
pub(crate) enum LimitedError {
    Unread(Unread),
    Backend(BackendError),
}

impl Unread {
    /// Separates the reads that can be retried (the inner error) from those that have failed (the
    /// outer error).
    pub(crate) fn split<T>(
        result: Result<T, norn_mvcc::Error<LimitedError>>,
    ) -> Result<Result<T, Unread>, Error> {
        use norn_mvcc::Error::{Compacted, Corrupt, Future, Values};
        let error = match result {
            Ok(read) => return Ok(Ok(read)),
            Err(Values(LimitedError::Unread(unread))) => return Ok(Err(unread)),
            Err(Values(LimitedError::Backend(error))) => Values(error),
            Err(Compacted) => Compacted,
            Err(Future) => Future,
            Err(Corrupt(error)) => Corrupt(error),
        };
        Err(error.into())
    }
}

/// The backend's values, read without blocking and up to a number of bytes.
pub(crate) struct LimitedValues<'a> {
    backend: &'a Backend,
    bytes_left: Cell<usize>,
}

impl<'a> LimitedValues<'a> {
    pub(crate) fn new(backend: &'a Backend, bytes_max: usize) -> LimitedValues<'a> {
        LimitedValues { backend, bytes_left: Cell::new(bytes_max) }
    }
}

fn to_error(outcome: ReadOutcome) -> LimitedError {
    match outcome {
        ReadOutcome::Missing((main, sub)) => {
            LimitedError::Backend(BackendError::Missing(Revision::new(main, sub)))
        }
        ReadOutcome::TooLarge => LimitedError::Unread(Unread::TooLarge),
        _ => LimitedError::Unread(Unread::WouldBlock),
    }
}

fn log_error(error: norn_storage::revlog::RevLogError) -> LimitedError {
    LimitedError::Backend(BackendError::Log(error))
}

impl Values for LimitedValues<'_> {
    type Error = LimitedError;

    fn read(&self, revision: Revision) -> Result<Bytes, LimitedError> {
        let mut left = self.bytes_left.get();
        let value = if self.backend.is_unappended(revision) {
            let value = self.backend.read(revision).map_err(LimitedError::Backend)?;
            left = left.checked_sub(value.len()).ok_or(LimitedError::Unread(Unread::TooLarge))?;
            value
        } else {
            let read = self.backend.log.try_read((revision.main, revision.sub), &mut left);
            read.map_err(log_error)?.map_err(to_error)?
        };

        self.bytes_left.set(left);
        Ok(value)
    }

    fn read_all(&self, revisions: &[Revision], out: &mut Vec<Bytes>) -> Result<(), LimitedError> {
        // Read the values one by one if the log's batch read is of no use: it knows only appended
        // revisions, and gains nothing for one value.
        let is_unappended = |revision: &Revision| self.backend.is_unappended(*revision);
        if revisions.len() == 1 || revisions.iter().any(is_unappended) {
            for revision in revisions {
                out.push(self.read(*revision)?);
            }
            return Ok(());
        }

        let mut left = self.bytes_left.get();
        let pairs = revisions.iter().map(|revision| (revision.main, revision.sub));
        match self.backend.log.try_read_all(pairs, out, &mut left).map_err(log_error)? {
            ReadOutcome::Complete => self.bytes_left.set(left),
            outcome => return Err(to_error(outcome)),
        }
        Ok(())
    }

    fn record_bytes(&self, revision: Revision) -> Result<usize, LimitedError> {
        self.backend.record_bytes(revision).map_err(LimitedError::Backend)
    }

    fn prefetch_lengths(&self, revisions: &mut dyn Iterator<Item = Revision>) {
        self.backend.log.prefetch_slots(revisions.map(|revision| (revision.main, revision.sub)));
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), LimitedError> {
        match self.backend.try_scan(from, to_main, visit).map_err(LimitedError::Backend)? {
            Some(_) => Err(LimitedError::Unread(Unread::WouldBlock)),
            None => Ok(()),
        }
    }
}
