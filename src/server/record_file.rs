//! Small JSON files in which the server records what its later starts must know.

use std::cell::{Ref, RefCell};
use std::error::Error;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_storage::{Disk, DiskError, DiskOp, DiskRead, FileName};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::platform::runtime::disk::SnapshotReceiver;
use crate::platform::runtime::sync::Mutex;

/// Maximum number of bytes that are read. A record holds little more than a list of members.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A value, and the file that keeps it.
pub(crate) struct RecordFile<T> {
    value: RefCell<T>,
    /// The content of the file. The lock is held while the file is being replaced.
    saved: Mutex<Bytes>,
    data_dir: PathBuf,
    file: FileName,
}

impl<T: Serialize + DeserializeOwned> RecordFile<T> {
    /// Reads the file. If it is missing or damaged, `initial` provides the value, and is told
    /// whether there is a file.
    pub(crate) fn read(
        disk: &impl DiskRead,
        data_dir: &Path,
        file: FileName,
        initial: impl FnOnce(bool) -> T,
    ) -> RecordFile<T> {
        let len = disk.len(&file).ok().flatten();
        let read =
            len.and_then(|len| disk.read_at(&file, 0, len.min(FILE_BYTES_MAX) as usize).ok());
        let saved = read.unwrap_or_default();

        let value = serde_json::from_slice(&saved).unwrap_or_else(|_| initial(len.is_some()));
        let data_dir = data_dir.to_owned();
        RecordFile { value: RefCell::new(value), saved: Mutex::new(saved), data_dir, file }
    }

    pub(crate) fn get(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// Changes the value in memory.
    pub(crate) fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.value.borrow_mut());
    }

    /// Writes the value before the node runs, if the file has another.
    pub(crate) fn save_at_start(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let json = self.to_json();

        if *self.saved.get_mut() != json {
            replace(disk, self.file.clone(), json.clone())?;
            *self.saved.get_mut() = json;
        }
        Ok(())
    }

    /// Writes the value beside the running node, if the file has another.
    pub(crate) async fn save(&self) -> Result<(), Box<dyn Error>> {
        let mut saved = self.saved.lock().await;
        let json = self.to_json();

        if *saved != json {
            let mut file = SnapshotReceiver::create(&self.data_dir, &self.file)?;
            file.write(&json).await?;
            file.finish().await?;
            *saved = json;
        }
        Ok(())
    }

    fn to_json(&self) -> Bytes {
        serde_json::to_vec(&*self.get()).expect("a record has a JSON form").into()
    }
}

/// Replaces a file atomically. No batch may be in flight.
pub(crate) fn replace(disk: &mut impl Disk, file: FileName, data: Bytes) -> Result<(), DiskError> {
    let temporary = FileName::new(format!("{file}.tmp"));

    let ops = [
        DiskOp::MakeDir { dir: file.parent() },
        DiskOp::Create { file: temporary.clone() },
        DiskOp::Write { file: temporary.clone(), offset: 0, data },
        DiskOp::Sync { file: temporary.clone() },
        DiskOp::Close { file: temporary.clone() },
        DiskOp::Rename { from: temporary, to: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ];
    ops.iter().try_for_each(|op| disk.execute(op))
}
