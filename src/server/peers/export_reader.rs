//! Reads a database that the node exports: from its parts as they are encoded, and from its file if
//! the node has written one.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_node::{Error, ExportPart, NodeInput};
use norn_storage::revlog::SegmentList;
use norn_storage::{DiskError, DiskRead, FileName};

use super::local_member::LocalMember;
use crate::platform::runtime;
use crate::platform::runtime::sync::Notify;

/// Bytes that are read from the file at a time: as many as a part has.
const READ_BYTES: Knob<usize> = Knob::new(256 << 10, 1_000..=8_000);

/// The parts that the node has sent, by file. The node limits their number.
#[derive(Default)]
pub(crate) struct ExportParts(RefCell<BTreeMap<FileName, Rc<PartQueue>>>);

#[derive(Default)]
struct PartQueue {
    /// The length of the database. `None` until the file is opened, if there were no parts.
    len: Cell<Option<u64>>,
    /// The segments that the bytes consist of. `None` for a database.
    segments: RefCell<Option<SegmentList>>,
    parts: RefCell<VecDeque<Vec<Bytes>>>,
    /// The offset up to which the file continues the parts. 0 without a file.
    in_file: Cell<u64>,
    error: RefCell<Option<Error>>,
    changed: Notify,
}

impl ExportParts {
    pub(crate) fn push(&self, file: FileName, part: ExportPart) {
        let mut queues = self.0.borrow_mut();
        if let ExportPart::Length(len) = part {
            queues.entry(file).or_default().len.set(Some(len));
            return;
        }
        // The export's reader may have been dropped.
        let Some(queue) = queues.get(&file) else { return };

        match part {
            ExportPart::Segments(list) => *queue.segments.borrow_mut() = Some(list),
            ExportPart::Data(data) => queue.parts.borrow_mut().push_back(data),
            ExportPart::InFile(end) => queue.in_file.set(queue.in_file.get().max(end)),
            ExportPart::Failed(error) => *queue.error.borrow_mut() = Some(error),
            _ => return,
        }
        queue.changed.notify_one();
    }

    /// Takes ownership of an export whose name the node has announced.
    pub(crate) fn open<L: LocalMember>(
        self: &Rc<Self>,
        local: &Rc<L>,
        file: FileName,
    ) -> ExportReader<L> {
        let queue = self.0.borrow().get(&file).cloned().unwrap_or_else(|| {
            // The node has sent no parts, so the whole export is in the file.
            let len = Cell::new(local.reader().len(&file).ok().flatten());
            Rc::new(PartQueue { len, in_file: Cell::new(u64::MAX), ..PartQueue::default() })
        });

        let all = Rc::clone(self);
        let local = Rc::clone(local);
        ExportReader { all, local, file, queue, offset: Cell::new(0) }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error(transparent)]
    Node(Error),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{0} ends early")]
    Truncated(FileName),
}

/// An exported database. Dropping it ends the export, and removes its file.
pub(crate) struct ExportReader<L: LocalMember> {
    all: Rc<ExportParts>,
    local: Rc<L>,
    file: FileName,
    queue: Rc<PartQueue>,
    offset: Cell<u64>,
}

impl<L: LocalMember> ExportReader<L> {
    pub(crate) fn len(&self) -> u64 {
        self.queue.len.get().unwrap_or(0)
    }

    /// The segments that the bytes consist of. `None` if they are a database.
    pub(crate) fn segments(&self) -> Option<SegmentList> {
        self.queue.segments.borrow().clone()
    }

    /// Number of bytes that were read.
    pub(crate) fn offset(&self) -> u64 {
        self.offset.get()
    }

    /// Whether the export takes disk space, which only this reader can free.
    pub(crate) fn has_file(&self) -> bool {
        self.queue.in_file.get() > 0
    }

    /// The next bytes. `None` at the end.
    pub(crate) async fn read(&self) -> Result<Option<Vec<Bytes>>, ExportError> {
        if self.queue.len.get() == Some(self.offset()) {
            return Ok(None);
        }

        let data = loop {
            if let Some(data) = self.queue.parts.borrow_mut().pop_front() {
                self.local.enqueue(NodeInput::ExportRead { file: self.file.clone() });
                break data;
            }
            if let Some(error) = self.queue.error.borrow().clone() {
                return Err(ExportError::Node(error));
            }
            match self.queue.in_file.get().saturating_sub(self.offset()) {
                0 => self.queue.changed.notified().await,
                available => {
                    let len = available.min(READ_BYTES.get() as u64) as usize;
                    break vec![self.read_file(len).await?];
                }
            }
        };
        let len: u64 = data.iter().map(|bytes| bytes.len() as u64).sum();
        self.offset.set(self.offset() + len);
        Ok(Some(data))
    }

    async fn read_file(&self, len: usize) -> Result<Bytes, ExportError> {
        let reader = self.local.reader();
        let file = self.file.clone();
        let offset = self.offset();
        let read = async move { reader.read_at(&file, offset, len) };
        let bytes = runtime::run_on_helper(read).await?;
        if bytes.is_empty() {
            return Err(ExportError::Truncated(self.file.clone()));
        }
        Ok(bytes)
    }
}

impl<L: LocalMember> Drop for ExportReader<L> {
    fn drop(&mut self) {
        self.all.0.borrow_mut().remove(&self.file);
        self.local.enqueue(NodeInput::ExportDone { file: self.file.clone() });
    }
}
