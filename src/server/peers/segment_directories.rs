//! The directories in which [transfers of segments](super::resumable) are received.
//!
//! The node takes a directory by renaming it. This module removes all others: those of failed
//! transfers, those that were not resumed in time, and those whose snapshot the node has refused.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use norn_storage::revlog::{SegmentList, TransferId};
use norn_storage::{DiskRead, FileName};

use super::resumable::resume_timeout;
use crate::platform::runtime::disk::{Reader, remove_segments};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};

/// A directory is kept for this many times its sender's timeout, which may begin later.
const LIFETIME_FACTOR: u32 = 2;
/// Interval at which a complete transfer is checked for whether the node still needs it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after a failed removal, for example on a full file system that copies on write.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(5);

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
    /// An earlier process has stored the whole transfer, but the WAL does not have its snapshot.
    /// It does not expire, because a corrupt WAL may have lost that record.
    Unrecorded,
    /// The transfer is complete, and the node decides whether it takes the directory.
    Delivered,
    Removing,
}

impl TransferState {
    pub(crate) fn is_resumable(self) -> bool {
        matches!(self, TransferState::Interrupted { .. } | TransferState::Unrecorded)
    }
}

pub(crate) struct SegmentDirectories {
    data_dir: PathBuf,
    states: RefCell<BTreeMap<TransferId, TransferState>>,
    /// The offset that each transfer has reached, if this process has received a part of it.
    offsets: RefCell<BTreeMap<TransferId, u64>>,
}

impl SegmentDirectories {
    pub(crate) fn new(data_dir: &Path) -> Rc<SegmentDirectories> {
        Rc::new(SegmentDirectories {
            data_dir: data_dir.to_owned(),
            states: RefCell::default(),
            offsets: RefCell::default(),
        })
    }

    /// Takes over the directories that an earlier process has left.
    pub(crate) fn adopt(self: &Rc<Self>, reader: &Reader) {
        for id in find_transfers(reader) {
            if self.state(id).is_some() {
                continue;
            }

            if may_be_complete(reader, id) {
                self.keep_while_listed(reader.clone(), id, TransferState::Unrecorded);
            } else {
                self.interrupt(id);
            }
        }
    }

    pub(crate) fn state(&self, id: TransferId) -> Option<TransferState> {
        self.states.borrow().get(&id).copied()
    }

    pub(crate) fn offset(&self, id: TransferId) -> Option<u64> {
        self.offsets.borrow().get(&id).copied()
    }

    pub(crate) fn record_offset(&self, id: TransferId, offset: u64) {
        self.offsets.borrow_mut().insert(id, offset);
    }

    /// Marks a directory as being written. Follow it with `interrupt`, `deliver` or `remove`.
    pub(crate) fn begin(&self, id: TransferId) {
        let before = self.states.borrow_mut().insert(id, TransferState::Receiving);

        let is_free = before.is_none_or(TransferState::is_resumable);
        assert!(is_free, "the transfer {id} begins in the state {before:?}");
    }

    /// Keeps the directory of a broken transfer for as long as its sender may resume it.
    pub(crate) fn interrupt(self: &Rc<Self>, id: TransferId) {
        let state = TransferState::Interrupted { since: Instant::now() };
        self.states.borrow_mut().insert(id, state);

        let directories = Rc::clone(self);
        task::spawn_local(async move {
            time::sleep(resume_timeout() * LIFETIME_FACTOR).await;
            if directories.state(id) == Some(state) {
                directories.remove(id).await;
            }
        });
    }

    /// Leaves the directory of a complete transfer to the node.
    pub(crate) fn deliver(self: &Rc<Self>, reader: Reader, id: TransferId) {
        self.keep_while_listed(reader, id, TransferState::Delivered);
    }

    /// Removes a directory once its list is gone, unless it has left `state` by then. The node
    /// removes the list after it has taken the directory, or when it does not need the snapshot.
    fn keep_while_listed(self: &Rc<Self>, reader: Reader, id: TransferId, state: TransferState) {
        self.states.borrow_mut().insert(id, state);

        let directories = Rc::clone(self);
        task::spawn_local(async move {
            while may_exist(reader.clone(), snapshot_file(id.index)).await {
                time::sleep(POLL_INTERVAL).await;
            }

            if directories.state(id) == Some(state) {
                directories.remove(id).await;
            }
        });
    }

    /// Removes a directory, and tries again later if that fails.
    pub(crate) async fn remove(self: &Rc<Self>, id: TransferId) {
        self.states.borrow_mut().insert(id, TransferState::Removing);
        self.offsets.borrow_mut().remove(&id);

        let removed = remove_segments(&self.data_dir, &id.dir(&store_dir())).await;
        // What is left must not be resumed, because its sync may have failed.
        self.states.borrow_mut().remove(&id);

        if removed.is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            self.remove_later(id);
        }
    }

    /// Removes a directory after a delay, unless its transfer has begun anew by then.
    fn remove_later(self: &Rc<Self>, id: TransferId) {
        let directories = Rc::clone(self);
        task::spawn_local(async move {
            time::sleep(REMOVAL_RETRY_DELAY).await;
            if directories.state(id).is_none() {
                directories.remove(id).await;
            }
        });
    }

    /// Frees the space of all resumable transfers, because the current leader sends another one.
    pub(crate) async fn remove_resumable(self: &Rc<Self>) {
        let ids: Vec<TransferId> = self.states.borrow().keys().copied().collect();

        for id in ids {
            if self.state(id).is_some_and(TransferState::is_resumable) {
                self.remove(id).await;
            }
        }
    }
}

/// Frees the space of incomplete transfers, for a member that cannot start without a peer's state.
pub(crate) async fn remove_incomplete(data_dir: &Path, reader: &Reader) {
    for id in find_transfers(reader) {
        if !may_be_complete(reader, id) {
            // If this fails, the member may still have enough space.
            let _ = remove_segments(data_dir, &id.dir(&store_dir())).await;
        }
    }
}

/// The transfers that have a directory. There are none if their parent cannot be read.
fn find_transfers(reader: &Reader) -> Vec<TransferId> {
    let store = store_dir();
    let names = reader.list(&store.parent()).unwrap_or_default();

    names.iter().filter_map(|name| TransferId::of_dir(&store, name)).collect()
}

/// Whether a stored list names the transfer. A list that cannot be read may name it.
fn may_be_complete(reader: &Reader, id: TransferId) -> bool {
    let file = snapshot_file(id.index);
    if reader.len(&file) == Ok(None) {
        return false;
    }

    match SegmentList::read(reader, &file) {
        Ok(list) => list.is_some_and(|list| list.id() == id),
        Err(_) => true,
    }
}

async fn may_exist(reader: Reader, file: FileName) -> bool {
    runtime::run_on_helper(async move { reader.len(&file) != Ok(None) }).await
}
