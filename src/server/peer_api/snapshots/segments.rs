//! Stores a snapshot that arrives [as segments](crate::peers::resumable).
//!
//! The segments are synced first, and their list last. The node learns only of a list, so a crash
//! at any byte leaves it with its old state.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_storage::FileName;
use norn_storage::revlog::{
    ReceiverHost, SegmentList, TransferId, TransferPosition, TransferRefusal, receive_segments,
};

use super::{Reception, SaveError};
use crate::peers::segment_directories::store_dir;
use crate::platform::runtime::disk::{
    SnapshotReceiver, create_segment_dir, extend_checksum, free_bytes, sync_segment_dir,
};
use crate::platform::runtime::time;

/// Delay of a refusal for lack of space. A leader's backoff follows the duration of its last
/// attempt, so a refusal at once would be retried at once, and would flood both logs.
const REFUSAL_DELAY_MS: Knob<u64> = Knob::new(1_000, 10..=200);

impl Reception {
    /// Stores the segments from `start` on, and returns the length of all of them.
    pub(super) async fn save_segments(
        &mut self,
        id: TransferId,
        start: TransferPosition,
    ) -> Result<u64, SaveError> {
        let list = self.read_list().await?;
        if list.id() != id || id.index != self.index() || start.offset > list.total_bytes() {
            return Err(SaveError::failed("the segments are not those of the request"));
        }

        let directories = Rc::clone(&self.core.segment_directories);
        let can_begin = match directories.state(id) {
            Some(state) => state.is_resumable(),
            None => start.offset == 0,
        };
        if !can_begin {
            sometimes!("a transfer is resumed that the receiver cannot continue");
            return Err(SaveError::failed("this transfer cannot be resumed"));
        }

        directories.begin(id);
        directories.record_offset(id, start.offset);

        let saved = self.store(&list, start).await;
        match saved {
            Ok(()) => directories.deliver(self.core.reader(), id),
            Err(SaveError::Interrupted(_)) if !self.is_obsolete() => {
                sometimes!("a transfer of segments is interrupted and kept");
                directories.interrupt(id);
            }
            Err(_) => directories.remove(id).await,
        }

        saved.map(|()| list.total_bytes())
    }

    async fn read_list(&mut self) -> Result<SegmentList, SaveError> {
        let len = self.read_exact(size_of::<u64>()).await?;
        let len = u64::from_be_bytes(len.try_into().expect("eight bytes were read"));
        if len > SegmentList::ENCODED_BYTES_MAX as u64 {
            return Err(SaveError::failed("the list of segments is too long"));
        }

        let list = self.read_exact(len as usize).await?;
        SegmentList::decode(&list).ok_or_else(|| SaveError::failed("malformed list of segments"))
    }

    async fn store(
        &mut self,
        list: &SegmentList,
        start: TransferPosition,
    ) -> Result<(), SaveError> {
        let dir = list.id().dir(&store_dir());
        let files = list.files(&store_dir());

        self.check_sender()?;
        if start.offset == 0 {
            self.core.segment_directories.remove_resumable().await;
            self.check_space(list.total_bytes()).await?;
            create_segment_dir(self.core.data_dir(), &dir).await?;
        } else if self.is_obsolete() {
            return Err(SaveError::failed("the snapshot is no longer needed"));
        }

        let mut host = SegmentHost { reception: self, id: list.id() };
        receive_segments(&mut host, &files, start).await?;
        sync_segment_dir(self.core.data_dir(), &dir).await?;

        let mut list_file = SnapshotReceiver::create(self.core.data_dir(), &self.final_name())?;
        list_file.write(&list.encode()).await?;
        self.finish(list_file).await
    }

    /// Ends the transfer of a former leader, which would take the space that its successor needs.
    fn check_sender(&self) -> Result<(), SaveError> {
        if self.is_sender_deposed() {
            sometimes!("the sender of a snapshot is deposed during the transfer");
            return Err(SaveError::failed("the sender is no longer the leader"));
        }

        Ok(())
    }

    /// Refuses a transfer that would fill the disk and then fail.
    async fn check_space(&self, needed: u64) -> Result<(), SaveError> {
        let Some(free) = free_bytes(&self.core.reader()).await else { return Ok(()) };
        if free >= needed {
            return Ok(());
        }

        sometimes!("the receiver has no space for a snapshot's segments");
        time::sleep(Duration::from_millis(REFUSAL_DELAY_MS.get())).await;
        let reason = format!(
            "the snapshot needs {needed} bytes beside the current store, but {} has only {free} \
             free: free space or enlarge the volume, and the leader will send it again",
            self.core.data_dir().display()
        );
        Err(SaveError::failed(&reason))
    }
}

/// The request and the real disk, for [`receive_segments`].
struct SegmentHost<'a> {
    reception: &'a mut Reception,
    id: TransferId,
}

impl ReceiverHost for SegmentHost<'_> {
    type Error = SaveError;
    type File = SnapshotReceiver;

    async fn read_up_to(&mut self, len_max: u64) -> Result<Bytes, SaveError> {
        let received = self.reception.read_up_to(len_max).await;
        self.reception.check_sender().and(received)
    }

    async fn extend_checksum(
        &mut self,
        name: &FileName,
        len: u64,
        checksum: u32,
    ) -> Result<Option<u32>, SaveError> {
        Ok(extend_checksum(self.reception.core.data_dir(), name, len, checksum).await?)
    }

    fn open(&mut self, name: &FileName, offset: u64) -> Result<SnapshotReceiver, SaveError> {
        Ok(SnapshotReceiver::open_segment(self.reception.core.data_dir(), name, offset)?)
    }

    async fn write(&mut self, file: &mut SnapshotReceiver, data: Bytes) -> Result<(), SaveError> {
        Ok(file.write(&data).await?)
    }

    async fn sync(&mut self, mut file: SnapshotReceiver) -> Result<(), SaveError> {
        Ok(file.sync().await?)
    }

    fn record_offset(&mut self, offset: u64) {
        self.reception.core.segment_directories.record_offset(self.id, offset);
    }
}

impl From<TransferRefusal> for SaveError {
    fn from(refusal: TransferRefusal) -> SaveError {
        SaveError::Failed(refusal.into())
    }
}
