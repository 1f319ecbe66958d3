//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[deprecated(note = "renamed to `MisdirectedWrite`")]
pub type Stray = crate::MisdirectedWrite;

#[cfg(feature = "contract")]
pub(crate) mod in_contract {
    #[deprecated(note = "renamed to `check_batches`")]
    pub fn batches<D: crate::disk::Disk>(
        open: impl FnMut() -> D,
        next: impl Fn(&mut D) -> crate::disk::Completion,
    ) {
        crate::contract::check_batches(open, next);
    }
    #[deprecated(note = "renamed to `check_operations`")]
    pub fn operations<D: crate::disk::Disk>(open: impl FnMut() -> D) {
        crate::contract::check_operations(open);
    }
}

pub(crate) mod in_mem_disk {
    #[deprecated(note = "renamed to `MisdirectedWrite`")]
    pub type Stray = crate::mem_disk::MisdirectedWrite;
}

pub(crate) mod in_placeholder {
    #[deprecated(note = "renamed to `is_placeholder`")]
    pub fn is_at(
        disk: &impl crate::disk::DiskRead,
        file: &crate::disk::FileName,
    ) -> Result<bool, crate::disk::DiskError> {
        crate::placeholder::is_placeholder(disk, file)
    }
}

pub(crate) mod in_quarantine {
    #[deprecated(note = "renamed to `reserve_wal_copy`")]
    pub fn reserve_beside(
        disk: &impl crate::disk::DiskRead,
        segment: &crate::disk::FileName,
        ops: &mut Vec<crate::disk::DiskOp>,
    ) -> Result<crate::disk::FileName, crate::disk::DiskError> {
        crate::quarantine::reserve_wal_copy(disk, segment, ops)
    }
}

pub(crate) mod in_revlog {
    #[deprecated(note = "renamed to `GcProgress`")]
    pub use crate::revlog::GcProgress as CollectProgress;
    #[deprecated(note = "renamed to `GcTicket`")]
    pub type CollectTicket = crate::revlog::GcTicket;
    #[deprecated(note = "renamed to `TornTail`")]
    pub type Cut = crate::revlog::TornTail;
}

pub(crate) mod in_revlog_salvage {
    #[deprecated(note = "renamed to `RecoveryPoint`")]
    pub type Point = crate::revlog::salvage::RecoveryPoint;
}

pub(crate) mod in_wal {
    #[deprecated(note = "renamed to `WalHardState`")]
    pub type WalState = crate::wal::WalHardState;
}

#[doc(hidden)]
impl crate::mem_disk::MemDisk {
    #[deprecated(note = "renamed to `misdirect_write`")]
    pub fn stray(&self, stray: crate::MisdirectedWrite) {
        self.misdirect_write(stray);
    }
    #[deprecated(note = "renamed to `take_misdirect_report`")]
    pub fn take_strayed(&self) -> Option<String> {
        self.take_misdirect_report()
    }
    #[deprecated(note = "renamed to `clear_media_faults`")]
    pub fn mend(&self) {
        self.clear_media_faults();
    }
}

#[doc(hidden)]
impl<R: crate::disk::DiskRead> crate::revlog::RevisionLog<R> {
    #[deprecated(note = "renamed to `has_outdated_live_files`")]
    pub fn has_unsaved(&self) -> bool {
        self.has_outdated_live_files()
    }
    #[deprecated(note = "renamed to `write_live_files_step`")]
    pub fn save_some(&mut self, bytes: usize, ops: &mut Vec<crate::disk::DiskOp>) -> bool {
        self.write_live_files_step(bytes, ops)
    }
    #[deprecated(note = "renamed to `complete_checkpoint`")]
    pub fn checkpointed(&mut self, ticket: crate::revlog::CheckpointTicket, ok: bool) -> u64 {
        self.complete_checkpoint(ticket, ok)
    }
    #[deprecated(note = "renamed to `collect_garbage`")]
    pub fn collect(
        &mut self,
        budget_bytes: u64,
        ops: &mut Vec<crate::disk::DiskOp>,
    ) -> Result<crate::revlog::GcProgress, crate::revlog::RevLogError> {
        self.collect_garbage(budget_bytes, ops)
    }
    #[deprecated(note = "renamed to `complete_gc_step`")]
    pub fn collected(&mut self, ticket: crate::revlog::GcTicket, ok: bool) {
        self.complete_gc_step(ticket, ok);
    }
    #[deprecated(note = "renamed to `mark_written`")]
    pub fn written(&mut self, up_to: crate::revlog::AppendId) {
        self.mark_written(up_to);
    }
    #[deprecated(note = "renamed to `roll_segment`")]
    pub fn begin_segment(&mut self) {
        self.roll_segment();
    }
    #[deprecated(note = "renamed to `set_aggressive_gc`")]
    pub fn collect_all(&mut self, all: bool) {
        self.set_aggressive_gc(all);
    }
    #[deprecated(note = "renamed to `dead_record_count`")]
    pub fn deaths(&self) -> u64 {
        self.dead_record_count()
    }
    #[deprecated(note = "renamed to `save_state`")]
    pub fn image(&self, image: &mut norn_words::Image) {
        self.save_state(image);
    }
    #[deprecated(note = "renamed to `begin_create`")]
    pub fn begin_in(
        reader: R,
        dir: crate::disk::FileName,
        opts: crate::revlog::RevLogOptions,
        ops: &mut Vec<crate::disk::DiskOp>,
    ) -> (crate::revlog::RevisionLog<R>, crate::revlog::CheckpointTicket) {
        Self::begin_create(reader, dir, opts, ops)
    }
    #[deprecated(note = "renamed to `begin_create_salted`")]
    pub fn begin_salted(
        reader: R,
        dir: crate::disk::FileName,
        opts: crate::revlog::RevLogOptions,
        salt: u32,
        ops: &mut Vec<crate::disk::DiskOp>,
    ) -> (crate::revlog::RevisionLog<R>, crate::revlog::CheckpointTicket) {
        Self::begin_create_salted(reader, dir, opts, salt, ops)
    }
    #[deprecated(note = "renamed to `set_dir`")]
    pub fn moved_to(&mut self, dir: crate::disk::FileName) {
        self.set_dir(dir);
    }
}

#[doc(hidden)]
impl crate::salvage::Damage {
    #[deprecated(note = "renamed to `whole_file`")]
    pub fn of_file(
        file: &crate::disk::FileName,
        what: impl std::fmt::Display,
    ) -> crate::salvage::Damage {
        Self::whole_file(file, what)
    }
}

#[doc(hidden)]
impl crate::scrub::ScrubTarget {
    #[deprecated(note = "renamed to `for_wal`")]
    pub fn of_wal(
        wal: &crate::wal::Wal,
        synced: crate::wal::WalMark,
    ) -> impl Iterator<Item = crate::scrub::ScrubTarget> {
        Self::for_wal(wal, synced)
    }
    #[deprecated(note = "renamed to `for_revision_log`")]
    pub fn of_revision_log<R: crate::disk::DiskRead>(
        log: &crate::revlog::RevisionLog<R>,
    ) -> impl Iterator<Item = crate::scrub::ScrubTarget> {
        Self::for_revision_log(log)
    }
    #[deprecated(note = "renamed to `for_snap_file`")]
    pub fn of_snap_file(file: crate::disk::FileName) -> crate::scrub::ScrubTarget {
        Self::for_snap_file(file)
    }
    #[deprecated(note = "renamed to `for_identity`")]
    pub fn of_identity(dir: &crate::disk::FileName) -> crate::scrub::ScrubTarget {
        Self::for_identity(dir)
    }
}

#[doc(hidden)]
impl crate::wal::Wal {
    #[deprecated(note = "renamed to `complete_prepare`")]
    pub fn prepared(&mut self, ok: bool) {
        self.complete_prepare(ok);
    }
    #[deprecated(note = "renamed to `discard_spare`")]
    pub fn give_up_spare(&mut self) -> Vec<crate::disk::FileName> {
        self.discard_spare()
    }
}
