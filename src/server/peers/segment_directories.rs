//! The directories in which [transfers of segments](super::resumable) are received.
//!
//! The node takes a directory by renaming it. This module removes all others: those of failed
//! transfers, those that were not resumed in time, and those whose snapshot the node has refused.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use norn_storage::revlog::TransferId;
use norn_storage::{DiskRead, FileName};

use super::resumable::resume_timeout;
use crate::platform::runtime::disk::{Reader, remove_segments};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};

/// A directory is kept for this many times its sender's timeout, which may begin later.
const LIFETIME_FACTOR: u32 = 2;
/// Interval at which a complete transfer is checked for whether the node still needs it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The directory of the store, which the received one will replace.
pub(crate) fn store_dir() -> FileName {
    FileName::new("member/rev")
}

/// The file with the database of the snapshot of this entry, or with the list of its segments.
pub(crate) fn snapshot_file(index: u64) -> FileName {
    FileName::new(format!("member/snap/{index:016x}.snap.db"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferState {
    Receiving,
    Interrupted {
        since: Instant,
    },
    /// The transfer is complete or has failed. Its directory may not be removed yet.
    Ended,
}

pub(crate) struct SegmentDirectories {
    data_dir: PathBuf,
    states: RefCell<BTreeMap<TransferId, TransferState>>,
}

impl SegmentDirectories {
    pub(crate) fn new(data_dir: &Path) -> Rc<SegmentDirectories> {
        Rc::new(SegmentDirectories { data_dir: data_dir.to_owned(), states: RefCell::default() })
    }

    /// Takes over the directories that an earlier process has left.
    pub(crate) fn adopt(self: &Rc<Self>, reader: &Reader) {
        let store = store_dir();
        // If the parent cannot be read, no transfer can be resumed.
        let names = reader.list(&store.parent()).unwrap_or_default();

        for id in names.iter().filter_map(|name| TransferId::of_dir(&store, name)) {
            if self.state(id).is_some() {
                continue;
            }

            // Without its snapshot file, the transfer is incomplete and may be resumed.
            if reader.len(&snapshot_file(id.index)) == Ok(None) {
                self.interrupt(reader.clone(), id);
            } else {
                self.end(reader.clone(), id);
            }
        }
    }

    pub(crate) fn state(&self, id: TransferId) -> Option<TransferState> {
        self.states.borrow().get(&id).copied()
    }

    /// Marks a directory as being written. Follow it with `interrupt` or `end`.
    pub(crate) fn begin(&self, id: TransferId) {
        let before = self.states.borrow_mut().insert(id, TransferState::Receiving);

        let is_free = matches!(before, None | Some(TransferState::Interrupted { .. }));
        assert!(is_free, "the transfer {id} begins in the state {before:?}");
    }

    /// Keeps the directory of a broken transfer for as long as its sender may resume it.
    pub(crate) fn interrupt(self: &Rc<Self>, reader: Reader, id: TransferId) {
        let state = TransferState::Interrupted { since: Instant::now() };
        self.states.borrow_mut().insert(id, state);

        let directories = Rc::clone(self);
        task::spawn_local(async move {
            time::sleep(resume_timeout() * LIFETIME_FACTOR).await;
            if directories.state(id) == Some(state) {
                directories.end(reader, id);
            }
        });
    }

    /// Removes a directory as soon as no snapshot file can refer to it. The node removes that file
    /// after it has taken the directory, or when it does not need the snapshot.
    pub(crate) fn end(self: &Rc<Self>, reader: Reader, id: TransferId) {
        self.states.borrow_mut().insert(id, TransferState::Ended);

        let directories = Rc::clone(self);
        task::spawn_local(async move {
            while may_exist(reader.clone(), snapshot_file(id.index)).await {
                time::sleep(POLL_INTERVAL).await;
            }

            // If this fails, the next start finds the directory.
            let _ = remove_segments(&directories.data_dir, &id.dir(&store_dir())).await;
            directories.states.borrow_mut().remove(&id);
        });
    }

    /// Frees the space of all interrupted transfers, for a new one.
    pub(crate) fn end_interrupted(self: &Rc<Self>, reader: &Reader) {
        let states = self.states.borrow().clone();

        for (id, state) in states {
            if let TransferState::Interrupted { .. } = state {
                self.end(reader.clone(), id);
            }
        }
    }
}

async fn may_exist(reader: Reader, file: FileName) -> bool {
    runtime::run_on_helper(async move { reader.len(&file) != Ok(None) }).await
}
