//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

use crate::*;

norn_alias::ty! { Stray = MisdirectedWrite }

#[cfg(any(test, feature = "contract"))]
pub(crate) mod in_contract {
    use crate::contract::*;
    norn_alias::function! { batches = check_batches<D: crate::disk::Disk>(open: impl FnMut() -> D, next: impl Fn(&mut D) -> crate::disk::Completion) }
    norn_alias::function! { operations = check_operations<D: crate::disk::Disk>(open: impl FnMut() -> D) }
}

pub(crate) mod in_mem_disk {
    use crate::mem_disk::*;
    norn_alias::ty! { Stray = MisdirectedWrite }
}

pub(crate) mod in_placeholder {
    use crate::placeholder::*;
    norn_alias::function! { is_at = is_placeholder(disk: &impl crate::disk::DiskRead, file: &crate::disk::FileName) -> Result<bool, crate::disk::DiskError> }
}

pub(crate) mod in_quarantine {
    use crate::quarantine::*;
    norn_alias::function! { reserve_beside = reserve_wal_copy(disk: &impl crate::disk::DiskRead, segment: &crate::disk::FileName, ops: &mut Vec<crate::disk::DiskOp>) -> Result<crate::disk::FileName, crate::disk::DiskError> }
}

pub(crate) mod in_revlog {
    use crate::revlog::*;
    norn_alias::reexport! { CollectProgress = crate::revlog::GcProgress }
    norn_alias::ty! { CollectTicket = GcTicket }
    norn_alias::ty! { Cut = TornTail }
}

pub(crate) mod in_revlog_salvage {
    use crate::revlog::salvage::*;
    norn_alias::ty! { Point = RecoveryPoint }
}

pub(crate) mod in_wal {
    use crate::wal::*;
    norn_alias::ty! { WalState = WalHardState }
}

mod methods {
    use crate::disk::{DiskOp, DiskRead, FileName};
    use crate::mem_disk::MemDisk;
    use crate::revlog::{CheckpointTicket, RevisionLog};
    use crate::scrub::ScrubTarget;
    use crate::wal::Wal;
    norn_alias::method! { MemDisk: stray = misdirect_write(self: &Self, stray: crate::MisdirectedWrite) }
    norn_alias::method! { MemDisk: take_strayed = take_misdirect_report(self: &Self) -> Option<String> }
    norn_alias::method! { MemDisk: mend = clear_media_faults(self: &Self) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: has_unsaved = has_outdated_live_files(self: &Self) -> bool }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: save_some = write_live_files_step(self: &mut Self, bytes: usize, ops: &mut Vec<DiskOp>) -> bool }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: checkpointed = complete_checkpoint(self: &mut Self, ticket: CheckpointTicket, ok: bool) -> u64 }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: collect = collect_garbage(self: &mut Self, budget_bytes: u64, ops: &mut Vec<DiskOp>) -> Result<crate::revlog::GcProgress, crate::revlog::RevLogError> }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: collected = complete_gc_step(self: &mut Self, ticket: crate::revlog::GcTicket, ok: bool) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: written = mark_written(self: &mut Self, up_to: crate::revlog::AppendId) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: begin_segment = roll_segment(self: &mut Self) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: collect_all = set_aggressive_gc(self: &mut Self, all: bool) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: deaths = dead_record_count(self: &Self) -> u64 }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: image = save_state(self: &Self, image: &mut norn_words::Image) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: begin_in = begin_create(reader: R, dir: FileName, opts: crate::revlog::RevLogOptions, ops: &mut Vec<DiskOp>) -> (Self, CheckpointTicket) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: begin_salted = begin_create_salted(reader: R, dir: FileName, opts: crate::revlog::RevLogOptions, salt: u32, ops: &mut Vec<DiskOp>) -> (Self, CheckpointTicket) }
    norn_alias::method! { for<R: DiskRead> RevisionLog<R>: moved_to = set_dir(self: &mut Self, dir: FileName) }
    norn_alias::method! { crate::salvage::Damage: of_file = whole_file(file: &FileName, what: impl std::fmt::Display) -> Self }
    norn_alias::method! { ScrubTarget: of_wal = for_wal(wal: &Wal, synced: crate::wal::WalMark) -> impl Iterator<Item = Self> }
    norn_alias::method! { ScrubTarget: of_revision_log = for_revision_log<R: DiskRead>(log: &RevisionLog<R>) -> impl Iterator<Item = Self> }
    norn_alias::method! { ScrubTarget: of_snap_file = for_snap_file(file: FileName) -> Self }
    norn_alias::method! { ScrubTarget: of_identity = for_identity(dir: &FileName) -> Self }
    norn_alias::method! { Wal: prepared = complete_prepare(self: &mut Self, ok: bool) }
    norn_alias::method! { Wal: give_up_spare = discard_spare(self: &mut Self) -> Vec<FileName> }
}
