//! The files of [resumable](super::resumable) transfers. One stays after its transfer has broken,
//! until that is resumed, another begins, or its sender must have given up.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use norn_storage::{DiskRead, FileName};

use super::resumable::{TransferId, resume_timeout};
use crate::platform::runtime::disk::remove_partial;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{task, time};

const DIRECTORY: &str = "member/snap";
/// Unlike temporary files, those with this prefix are not removed by a start.
const PREFIX: &str = "partial-received-";
/// A file is kept for this many times its sender's timeout, which may begin later.
const LIFETIME_FACTOR: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartialState {
    Receiving,
    Interrupted { since: Instant },
}

pub(crate) struct PartialDatabases {
    data_dir: PathBuf,
    states: RefCell<BTreeMap<TransferId, PartialState>>,
}

impl PartialDatabases {
    pub(crate) fn new(data_dir: &Path) -> Rc<PartialDatabases> {
        Rc::new(PartialDatabases { data_dir: data_dir.to_owned(), states: RefCell::default() })
    }

    pub(crate) fn file(id: TransferId) -> FileName {
        FileName::new(DIRECTORY).join(&format!("{PREFIX}{id}"))
    }

    /// Takes over the files that an earlier process has left.
    pub(crate) fn adopt(self: &Rc<Self>, disk: &impl DiskRead) {
        // If the directory cannot be read, no transfer can be resumed.
        let names = disk.list(&FileName::new(DIRECTORY)).unwrap_or_default();

        for id in names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()) {
            if self.state(id).is_none() {
                self.keep(id);
            }
        }
    }

    pub(crate) fn state(&self, id: TransferId) -> Option<PartialState> {
        self.states.borrow().get(&id).copied()
    }

    /// Marks a file as being written. End that with `keep`, `complete` or `remove`.
    pub(crate) fn begin(&self, id: TransferId) {
        let before = self.states.borrow_mut().insert(id, PartialState::Receiving);

        assert_ne!(before, Some(PartialState::Receiving), "{id} is received twice");
    }

    /// Keeps the file of an interrupted transfer for a while.
    pub(crate) fn keep(self: &Rc<Self>, id: TransferId) {
        let state = PartialState::Interrupted { since: Instant::now() };
        self.states.borrow_mut().insert(id, state);

        let databases = Rc::clone(self);
        task::spawn_local(async move {
            time::sleep(resume_timeout() * LIFETIME_FACTOR).await;
            if databases.state(id) == Some(state) {
                databases.remove(id);
            }
        });
    }

    /// Forgets a file that has got its final name.
    pub(crate) fn complete(&self, id: TransferId) {
        self.states.borrow_mut().remove(&id);
    }

    pub(crate) fn remove(&self, id: TransferId) {
        self.states.borrow_mut().remove(&id);
        remove_partial(&self.data_dir, &PartialDatabases::file(id));
    }

    /// Frees the space of all interrupted transfers, for a new one.
    pub(crate) fn remove_interrupted(&self) {
        let states = self.states.borrow().clone();

        for (id, state) in states {
            if state != PartialState::Receiving {
                self.remove(id);
            }
        }
    }
}
