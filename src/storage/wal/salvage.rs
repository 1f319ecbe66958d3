//! Reads every intact record of a damaged WAL. Nothing is written.
//!
//! A record's checksum continues that of the record before it. After damage the reader searches for
//! the next frame. That record's data may be unverifiable, and is then dropped, but its checksum
//! field verifies the record after it.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

use crate::disk::{DiskRead, FileName};
use crate::salvage::{Damage, read_file};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, RawRecord, RecordKind};
use super::term_check::TermCheck;
use super::{WalEntry, WalPosition, segment};

/// Frames are aligned to the length of their header.
const ALIGNMENT: usize = FRAME_HEADER_BYTES as usize;

/// The readable contents of a WAL.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SalvagedWal {
    /// The metadata record, if one is intact.
    pub metadata: Option<Bytes>,
    /// Entries by index. Later writes have replaced earlier ones. Damage leaves gaps.
    pub entries: BTreeMap<u64, WalEntry>,
    /// The highest commit index that was recorded.
    pub commit: u64,
    /// The intact snapshot markers, in the order written.
    pub snapshots: Vec<WalPosition>,
    /// Every failure that the scan met.
    pub damage: Vec<Damage>,
    /// Whether no intact record follows the last damage, so that the end of the log is unknown.
    pub is_end_damaged: bool,
}

impl SalvagedWal {
    /// Reads the WAL in `dir`. Failures do not end the scan: they are listed in `damage`.
    pub fn scan(disk: &dyn DiskRead, dir: &FileName) -> SalvagedWal {
        let mut scanner = Scanner::default();
        let segments = segment::list(disk, dir).unwrap_or_else(|error| {
            scanner.wal.damage.push(Damage::whole_file(dir, error));
            Vec::new()
        });
        if segments.is_empty() {
            scanner.wal.damage.push(Damage::whole_file(dir, "no WAL files"));
            scanner.mark_gap();
        }

        let mut previous: Option<u64> = None;
        for name in segments {
            let file = name.file(dir);
            if previous.is_some_and(|previous| previous.wrapping_add(1) != name.sequence) {
                scanner.wal.damage.push(Damage::whole_file(&file, "the file before it is missing"));
                scanner.mark_gap();
            }
            previous = Some(name.sequence);

            match read_file(disk, &file, &mut scanner.wal.damage) {
                Some(bytes) => scanner.scan_file(&file, &bytes),
                None => scanner.mark_gap(),
            }
        }

        scanner.wal
    }
}

#[derive(Default)]
struct Scanner {
    wal: SalvagedWal,
    /// The checksum stored in the last record, and the one computed from its data. They differ
    /// after a damaged record, and either may be the right one.
    crcs: [u32; 2],
    /// The commit index before damage that may hide a change of the leader.
    commit_before_damage: Option<u64>,
    terms: TermCheck,
}

impl Scanner {
    /// Takes the intact records of one segment, and reports each run of damaged frames once.
    fn scan_file(&mut self, file: &FileName, bytes: &Bytes) {
        // The zeros at the end are preallocated space.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if used == 0 {
            self.wal.damage.push(Damage::whole_file(file, "empty"));
            self.mark_gap();
        }

        let mut at = 0;
        let mut is_in_damage = false;
        while at < used {
            let (is_intact, next) = match frame_at(bytes, at) {
                Some((record, next)) => (self.take(file, record, at == 0), next),
                None => (false, at + ALIGNMENT),
            };

            if is_intact {
                self.wal.is_end_damaged = false;
            } else if !is_in_damage {
                self.wal.damage.push(Damage::at(file, at, "damaged records"));
                self.mark_gap();
            }
            at = next;
            is_in_damage = !is_intact;
        }
    }

    /// Notes that records may be missing here.
    fn mark_gap(&mut self) {
        self.wal.is_end_damaged = true;
        self.commit_before_damage.get_or_insert(self.wal.commit);
    }

    /// Verifies a record against both candidate checksums, updates them, and adds the record to the
    /// salvaged WAL if it is intact. Returns whether it is. `is_first`: the record begins its file.
    fn take(&mut self, file: &FileName, record: RawRecord, is_first: bool) -> bool {
        let kind = RecordKind::parse(record.kind);
        if kind == Some(RecordKind::Crc) && is_first {
            let continues_chain = self.wal.metadata.is_none() || self.crcs.contains(&record.crc);
            // Damage at the end of the previous file explains a mismatch, and is reported already.
            if !continues_chain && !self.wal.is_end_damaged {
                let what = "does not continue the file before it";
                self.wal.damage.push(Damage::whole_file(file, what));
                self.mark_gap();
            }
            self.crcs = [record.crc, self.crcs[0]];
            return true;
        }

        let computed = self.crcs.map(|crc| crc32c::crc32c_append(crc, &record.data));
        if record.data.is_empty() || !computed.contains(&record.crc) {
            self.crcs = [record.crc, computed[0]];
            return false;
        }

        self.crcs = [record.crc; 2];
        let Some(kind) = kind else { return false };
        self.terms.accepts(kind, &record.data) && self.take_data(kind, record.data).is_some()
    }

    /// Takes the verified data of a record. Returns `None` if the data does not fit `kind`, which
    /// the checksum does not cover.
    fn take_data(&mut self, kind: RecordKind, data: Bytes) -> Option<()> {
        match kind {
            RecordKind::Crc => return None,
            RecordKind::Metadata => {
                let first = self.wal.metadata.get_or_insert_with(|| data.clone());
                if *first != data {
                    return None;
                }
            }
            RecordKind::State => {
                let state = frame::parse_state(data)?;
                self.resume_in(state.term);
                self.wal.commit = self.wal.commit.max(state.commit);
            }
            RecordKind::Snapshot => {
                let snapshot = frame::parse_snapshot(data)?;
                let index = snapshot.index;
                let term = snapshot.term;

                // A leader's snapshot replaces a log that does not lead up to it.
                if self.wal.entries.get(&index).is_none_or(|entry| entry.term != term) {
                    let commit = self.wal.commit;
                    self.wal.entries.retain(|at, entry| *at <= commit || entry.term >= term);
                }
                self.wal.snapshots.push(WalPosition { index, term });
            }
            RecordKind::Entry => {
                let (term, index) = frame::parse_entry(data.clone())?;
                // No leader replaces a committed entry.
                if term == 0 || index == 0 || self.is_committed(index) {
                    return None;
                }

                self.resume_in(term);
                if self.wal.entries.last_key_value().is_some_and(|(last, _)| *last >= index) {
                    self.wal.entries.split_off(&index);
                }
                self.wal.entries.insert(index, WalEntry { term, index, data });
            }
        }
        Some(())
    }

    fn is_committed(&self, index: u64) -> bool {
        index <= self.wal.commit && self.wal.entries.contains_key(&index)
    }

    /// Handles the first term read after damage. If it is a new term, its leader may have replaced
    /// uncommitted entries in the lost records. The entries that were uncommitted before the damage
    /// are then dropped.
    fn resume_in(&mut self, term: u64) {
        if let Some(commit) = self.commit_before_damage.take()
            && self.wal.entries.last_key_value().is_some_and(|(_, last)| last.term != term)
        {
            self.wal.entries.retain(|index, _| *index <= commit);
        }
    }
}

/// The unverified record in the frame at `at`, and the offset of the next frame.
fn frame_at(bytes: &Bytes, at: usize) -> Option<(RawRecord, usize)> {
    let start = at + ALIGNMENT;
    let header = FrameHeader::parse(bytes.get(at..start)?.get_u64_le());
    let rest = bytes.slice(start..);

    // A record encodes its own length, so it survives the loss of its frame header.
    let own_len = frame::self_described_len(&rest)?;
    let is_header_usable = header.well_formed && header.len != 0;
    if is_header_usable && header.len != own_len {
        return None;
    }

    let len = usize::try_from(own_len).ok().filter(|len| *len <= rest.len())?;
    let record = frame::parse_record(rest.slice(..len))?;
    Some((record, start + len.next_multiple_of(ALIGNMENT)))
}
