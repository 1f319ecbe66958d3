//! Combines the readable store, the readable WAL and any database in `member/snap` into the newest
//! state that they allow.
//!
//! 1. If an undamaged older state is known, and the WAL leads from it to the store's newest state,
//!    a replay restores everything.
//! 2. Otherwise the store's intact records are kept. Each gap is filled by a replay from the state
//!    before it, if the WAL has those entries. Then the entries after the store are applied.
//!
//! The result of a replay is used only to the extent that it agrees with the store's intact
//! records.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_mvcc::Revision;
use norn_proto::leasepb;
use norn_storage::revlog::Table;
use norn_storage::revlog::salvage::{Gap, Tables};
use norn_storage::wal::WalEntry;
use norn_storage::wal::salvage::SalvagedWal;
use prost::Message as _;

use super::entries::{self, RequestedWrite};
use super::error::SalvageError;
use super::replay::{AppliedState, CompactionMode, replay};
use super::store::{SCHEDULED_COMPACTION, SalvagedStore, revision};

/// Maximum number of replays for filling gaps. Each one copies the whole store and fills all gaps
/// up to the next damage in the WAL.
const GAP_REPLAYS_MAX: usize = 16;

pub(super) struct RebuildResult {
    pub(super) state: AppliedState,
    /// Whether all changes of leases, users, roles and members up to that state are known.
    pub(super) has_all_tables: bool,
    /// Keys that may have been deleted, with the revision of the value that they have now.
    pub(super) maybe_deleted: BTreeMap<Bytes, Revision>,
    /// The entries after this one were applied to a state with losses.
    pub(super) inexact_after: Option<u64>,
    /// Whether a gap was filled by a replay on a state with losses.
    pub(super) has_inexact_records: bool,
    /// Why a replay could not be used.
    pub(super) failures: Vec<String>,
}

/// Rebuilds the newest possible state. Afterwards the store lists only the gaps that remain.
/// `databases` are those in `member/snap`.
pub(super) fn rebuild(
    store: &mut SalvagedStore<'_>,
    wal: &SalvagedWal,
    databases: Vec<AppliedState>,
) -> Result<RebuildResult, SalvageError> {
    let maybe_deleted = store.resolve_liveness()?;
    let mut rebuilder = Rebuilder { store, wal, has_inexact_records: false, failures: Vec::new() };
    if let Some(state) = rebuilder.replay_all(databases, !maybe_deleted.is_empty())? {
        rebuilder.store.log.gaps.clear();
        return Ok(RebuildResult {
            state,
            has_all_tables: true,
            maybe_deleted: BTreeMap::new(),
            inexact_after: None,
            has_inexact_records: false,
            failures: Vec::new(),
        });
    }
    rebuilder.patch()
}

struct Rebuilder<'a, 'disk> {
    store: &'a mut SalvagedStore<'disk>,
    wal: &'a SalvagedWal,
    has_inexact_records: bool,
    failures: Vec<String>,
}

impl<'a> Rebuilder<'a, '_> {
    fn last_point(&self) -> usize {
        self.store.log.points.len() - 1
    }

    /// The last point at or before `point` from which a replay can start. The batches of an
    /// unfinished import have no index.
    fn start_before(&self, point: usize, needs_tables: bool) -> usize {
        let points = &self.store.log.points[..=point];
        let start = points
            .iter()
            .rposition(|point| point.applied_index > 0 && (point.has_all_tables || !needs_tables));
        start.unwrap_or(0)
    }

    fn entries_after(&self, point: usize) -> Vec<&'a WalEntry> {
        let point = &self.store.log.points[point];
        entries::after(self.wal, point.applied_index, Some(point.term))
    }

    /// Method 1 of the module documentation. Returns `None` if it is unnecessary or impossible.
    fn replay_all(
        &mut self,
        mut databases: Vec<AppliedState>,
        has_doubts: bool,
    ) -> Result<Option<AppliedState>, SalvageError> {
        let log = &self.store.log;
        let last = &log.points[self.last_point()];
        let is_whole = log.gaps.is_empty() && last.has_all_tables && !has_doubts;
        let target = last.applied_index;
        let leads_to_target =
            |from: u64, entries: &[&WalEntry]| from + entries.len() as u64 >= target;

        let before_loss = log.gaps.first().map_or(self.last_point(), |gap| gap.point);
        let start = self.start_before(before_loss, true);
        let start = if has_doubts && log.points[start].is_after_checkpoint { 0 } else { start };

        databases.retain(|database| !is_whole || database.index > target);
        databases.sort_by_key(|database| database.index);
        // A database that is newer than the store replaces it. An older one is the second choice,
        // because it has no checksums.
        let newer = databases.pop_if(|database| database.index > target);
        let mut starts = vec![start, 0];
        starts.dedup();
        if is_whole {
            starts.clear();
        }
        let candidates = (newer.into_iter().map(ReplayBase::Database))
            .chain(starts.into_iter().map(ReplayBase::Point))
            .chain(databases.into_iter().rev().map(ReplayBase::Database));

        for candidate in candidates {
            let (base, entries) = match candidate {
                ReplayBase::Database(base) => {
                    let entries = entries::after(self.wal, base.index, None);
                    (base, entries)
                }
                ReplayBase::Point(at) => {
                    let point = &self.store.log.points[at];
                    let entries = self.entries_after(at);
                    let has_entry = self.wal.entries.contains_key(&point.applied_index);
                    let is_in_wal = has_entry || !entries.is_empty();
                    if !is_in_wal || !leads_to_target(point.applied_index, &entries) {
                        continue;
                    }
                    let tables = self.store.log.tables_at(at);
                    let with_dead = !point.is_after_checkpoint;
                    (self.store.write_state(at, &tables, point.last_main, with_dead)?, entries)
                }
            };
            if !leads_to_target(base.index, &entries) {
                continue;
            }

            let Some(state) = self.try_replay(&base, &entries, CompactionMode::Apply) else {
                continue;
            };
            let comparison = self.store.compare(&state, base.revision()?)?;
            if !comparison.differs && state.revision()? >= self.store.last_main() {
                self.store.rebuilt = comparison.in_gaps;
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    /// A failed replay does not end the salvage: the intact records are still worth having.
    fn try_replay(
        &mut self,
        base: &AppliedState,
        entries: &[&WalEntry],
        mode: CompactionMode,
    ) -> Option<AppliedState> {
        match replay(base, entries, mode) {
            Ok(state) => Some(state),
            Err(reason) => {
                self.failures.push(format!("replay after entry {}: {reason}", base.index));
                None
            }
        }
    }

    /// Method 2 of the module documentation.
    fn patch(mut self) -> Result<RebuildResult, SalvageError> {
        let at = self.last_point();
        let point = self.store.log.points[at].clone();
        self.fill_gaps(|gap| gap.point < at, point.applied_index)?;
        let mut maybe_deleted = self.store.resolve_liveness()?;

        let mut tables = self.store.log.tables_at(at);
        let compacted = self.store.compacted();
        if compacted > 0 {
            let (row, len) = Revision::new(compacted, 0).to_bytes(false);
            let row = Bytes::copy_from_slice(&row[..len]);
            tables.insert((Table::Meta, SCHEDULED_COMPACTION.into()), row);
        }

        let last_rebuilt =
            |store: &SalvagedStore<'_>| store.rebuilt.keys().last().map_or(0, |at| at.main);

        let entries = self.entries_after(at);
        let mut continued = None;
        if !entries.is_empty() {
            let last_main = point.last_main.max(last_rebuilt(self.store));
            let base = self.store.write_state(at, &tables, last_main, false)?;
            // Do not discard intact records of a damaged last batch in favour of a shorter WAL.
            if let Some(state) = self.try_replay(&base, &entries, CompactionMode::Apply)
                && state.revision()? >= self.store.last_main()
                && let comparison = self.store.compare(&state, last_main)?
                && !comparison.differs
            {
                self.store.rebuilt.extend(comparison.in_gaps);
                self.store.log.gaps.retain(|gap| gap.point < at);
                continued = Some(state);
            }
        }

        let has_losses =
            !self.store.log.gaps.is_empty() || !point.has_all_tables || !maybe_deleted.is_empty();
        let inexact_after = (continued.is_some() && has_losses).then_some(point.applied_index);
        let state = match continued {
            Some(state) => state,
            None => {
                self.fill_gaps(|gap| gap.point == at, u64::MAX)?;
                maybe_deleted = self.store.resolve_liveness()?;
                let last_main = self.store.last_main().max(last_rebuilt(self.store));
                self.store.write_state(at, &tables, last_main, false)?
            }
        };

        Ok(RebuildResult {
            state,
            has_all_tables: point.has_all_tables,
            maybe_deleted,
            inexact_after,
            has_inexact_records: self.has_inexact_records,
            failures: self.failures,
        })
    }

    /// Fills the chosen gaps from the WAL entries up to `last_index`.
    fn fill_gaps(
        &mut self,
        is_chosen: impl Fn(&Gap) -> bool,
        last_index: u64,
    ) -> Result<(), SalvageError> {
        let chosen = self.store.log.gaps.iter().filter(|gap| is_chosen(gap));
        let mut starts: Vec<usize> =
            chosen.map(|gap| self.start_before(gap.point, false)).collect();
        starts.dedup();

        let mut replays = 0;
        for start in starts {
            let mut entries = self.entries_after(start);
            entries.retain(|entry| entry.index <= last_index);
            let gaps = &self.store.log.gaps;
            let is_open = gaps.iter().any(|gap| self.start_before(gap.point, false) == start);
            if entries.is_empty() || !is_open {
                continue;
            }
            if replays == GAP_REPLAYS_MAX {
                self.failures.push(format!("more than {GAP_REPLAYS_MAX} replays would be needed"));
                break;
            }

            replays += 1;
            self.fill_from(start, &entries)?;
        }
        Ok(())
    }

    /// Replays `entries` on the state at the point `start`, and fills the gaps that they cover.
    fn fill_from(&mut self, start: usize, entries: &[&WalEntry]) -> Result<(), SalvageError> {
        let log = &self.store.log;
        let point = log.points[start].clone();
        let is_exact = point.has_all_tables && log.gaps.iter().all(|gap| gap.point >= start);
        let tables =
            if point.has_all_tables { log.tables_at(start) } else { self.fallback_tables(entries) };
        // Records that died in a later compaction were still live at this point.
        let with_dead = !point.is_after_checkpoint
            && (point.has_all_tables || point.last_main < self.store.compacted());
        let base = self.store.write_state(start, &tables, point.last_main, with_dead)?;
        let Some(state) = self.try_replay(&base, entries, CompactionMode::Skip) else {
            return Ok(());
        };

        let comparison = self.store.compare(&state, point.last_main)?;
        let reached = state.revision()?;
        let last_point = self.last_point();
        let has_reached_store = state.index == self.store.log.points[last_point].applied_index
            && reached >= self.store.last_main();

        let is_filled = |gap: &Gap| {
            let is_confirmed = revision(gap.last) < comparison.last_equal;
            let is_covered = (has_reached_store && gap.point < last_point)
                || (is_exact && gap.last.0 <= reached);
            gap.point >= start && (is_confirmed || (is_covered && !comparison.differs))
        };
        let (filled, open): (Vec<Gap>, _) = self.store.log.gaps.drain(..).partition(is_filled);
        self.store.log.gaps = open;

        for gap in &filled {
            let range = revision(gap.first)..=revision(gap.last);
            let records = comparison.in_gaps.range(range);
            self.store.rebuilt.extend(records.map(|(at, record)| (*at, record.clone())));
        }
        self.has_inexact_records |= !is_exact && !filled.is_empty();
        Ok(())
    }

    /// Builds tables for a replay from a point whose tables are unknown: every lease that may have
    /// existed then, no alarms, and authentication off.
    fn fallback_tables(&self, entries: &[&WalEntry]) -> Tables {
        let mut tables = self.store.log.tables_at(self.last_point());
        tables.retain(|(table, _), _| *table == Table::Lease);
        for write in entries.iter().flat_map(|entry| entries::writes(entry)) {
            if let RequestedWrite::Revoke { lease: id } = write {
                let lease = leasepb::Lease { id, ..leasepb::Lease::default() };
                let key = Bytes::copy_from_slice(&id.to_be_bytes());
                tables.insert((Table::Lease, key), lease.encode_to_vec().into());
            }
        }
        tables
    }
}

/// An undamaged state at which a replay can begin.
enum ReplayBase {
    Point(usize),
    Database(AppliedState),
}
