//! The report of a salvage: what is damaged, what is lost, and what cannot be known.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use norn_go::quote;
use norn_mvcc::{KeyValue, Revision};
use norn_storage::revlog::salvage::Gap;
use norn_storage::wal::WalEntry;
use norn_storage::wal::salvage::SalvagedWal;

use super::entries::{self, RequestedWrite};
use super::rebuild::RebuildResult;
use super::store::{SalvagedStore, revision};
use crate::bbolt::DatabaseError;

/// Lines for the operator, by section. Keys are quoted and escaped.
#[derive(Debug, Default)]
pub struct Report {
    pub(super) damage: Vec<String>,
    pub(super) recovered: Vec<String>,
    pub(super) lost: Vec<String>,
    pub(super) affected_keys: Vec<String>,
    pub(super) unknown: Vec<String>,
    /// Whether data from before the salvaged state is lost, and not only later writes.
    pub has_gaps: bool,
    /// The revisions that those gaps may have affected.
    pub lost_revisions: Vec<RangeInclusive<i64>>,
}

/// The newest record of a key in the salvaged state.
struct NewestRecord {
    revision: Revision,
    is_tombstone: bool,
    lease: i64,
}

impl Report {
    pub(super) fn new(
        store: &SalvagedStore<'_>,
        wal: &SalvagedWal,
        rebuilt: &RebuildResult,
    ) -> Result<Report, DatabaseError> {
        let mut keys = BTreeMap::new();
        let database = rebuilt.state.open()?;
        database.scan_revisions(0, &mut |revision, is_tombstone, value| {
            if let Some(kv) = KeyValue::decode(value).ok().filter(|kv| !kv.key.is_empty()) {
                let newest = NewestRecord { revision, is_tombstone, lease: kv.lease };
                keys.insert(Bytes::copy_from_slice(&kv.key), newest);
            }
            ControlFlow::Continue(())
        })?;

        let leases = database.rows("lease")?;
        let has_gaps = !store.log.gaps.is_empty()
            || !rebuilt.has_all_tables
            || !rebuilt.maybe_deleted.is_empty();
        let mut report = Report { has_gaps, ..Report::default() };
        report.recovered.push(format!(
            "{} keys and {} leases, up to revision {} and WAL entry {}",
            keys.values().filter(|newest| !newest.is_tombstone).count(),
            leases.len(),
            rebuilt.state.revision()?,
            rebuilt.state.index,
        ));

        report.add_rebuilt(store, rebuilt);
        report.add_gaps(store, &keys);
        report.add_wal(wal, rebuilt);
        for (key, at) in &rebuilt.maybe_deleted {
            if keys.get(key).is_some_and(|newest| newest.revision == *at) {
                report.add_key(key, "may be undeleted: a compaction may have removed its deletion");
                report.lost_revisions.push(at.main..=at.main);
            }
        }

        if !rebuilt.has_all_tables {
            report.lost.push("changes to leases, users, roles, members and alarms".to_owned());
            let compacted = database.compacted()?;
            if compacted > 0 {
                report
                    .lost
                    .push(format!("history before revision {compacted} counts as compacted"));
            }
        }

        let leases: BTreeSet<Bytes> = leases.into_iter().map(|(id, _)| id).collect();
        for (key, NewestRecord { lease, .. }) in keys.iter().filter(|(_, newest)| newest.lease != 0)
        {
            if !leases.contains(&lease.to_be_bytes()[..]) {
                report.add_key(key, format!("never expires: its lease {lease:016x} is gone"));
            }
        }

        report.unknown.extend(rebuilt.failures.iter().map(|why| format!("not used: {why}")));
        Ok(report)
    }

    /// Whether acknowledged writes may be missing.
    pub fn may_have_lost_writes(&self) -> bool {
        !(self.lost.is_empty() && self.affected_keys.is_empty() && self.unknown.is_empty())
    }

    fn add_key(&mut self, key: &[u8], what: impl fmt::Display) {
        self.affected_keys.push(format!("{} {what}", quote(key)));
    }

    fn add_rebuilt(&mut self, store: &SalvagedStore<'_>, rebuilt: &RebuildResult) {
        if !store.rebuilt.is_empty() {
            let count = store.rebuilt.len();
            self.recovered.push(format!("records rebuilt from the WAL: {count}"));
        }
        for (at, (_, value)) in store.rebuilt.iter().filter(|_| rebuilt.has_inexact_records) {
            let key = KeyValue::decode_key(value).unwrap_or_default();
            let what = "was rebuilt on an incomplete state: check its value and version";
            self.add_key(&key, format!("at revision {} {what}", at.main));
        }
    }

    fn add_gaps(&mut self, store: &SalvagedStore<'_>, keys: &BTreeMap<Bytes, NewestRecord>) {
        let named = store.lost_in_image();
        let image_main = store.image.as_ref().map_or(0, |(main, _)| *main);
        let mut unnamed_up_to = None;
        let mut ranges: Vec<(Revision, Revision)> = Vec::new();
        for gap in &store.log.gaps {
            let first = revision(gap.first);
            let last = revision(gap.last);
            match ranges.last_mut() {
                Some((_, end)) if gap.is_tombstone.is_some() && first.main <= end.main + 1 => {
                    *end = last;
                }
                _ => ranges.push((first, last)),
            }

            for (at, (is_tombstone, key)) in named.range(first..=last) {
                self.add_key(key, describe_key_loss(keys.get(key), *at, Some(*is_tombstone)));
            }
            if last.main <= image_main {
                continue;
            }

            unnamed_up_to = Some(last.main);
            if let Some(key) = key_in_remnant(gap) {
                let at = Revision::new(first.main + i64::from(first < last && first.sub > 0), 0);
                let effect = describe_key_loss(keys.get(key), at, gap.is_tombstone);
                self.add_key(key, format!("{effect} (name read from the damaged record)"));
            }
        }

        for (first, last) in &ranges {
            let first = if first.main == i64::MAX { 1 } else { first.main };
            self.lost_revisions.push(first..=last.main);
        }

        self.lost.extend(ranges.into_iter().map(|(first, last)| describe_lost_range(first, last)));
        if let Some(main) = unnamed_up_to {
            let which = match main {
                i64::MAX => "any key".to_owned(),
                main => format!("any key that was not written after revision {main}"),
            };
            self.unknown.push(format!(
                "which keys the lost revisions changed: {which} may be missing, have an older value, or be undeleted"
            ));
        }
    }

    fn add_wal(&mut self, wal: &SalvagedWal, rebuilt: &RebuildResult) {
        let applied = rebuilt.state.index;
        let last = wal.entries.keys().last().copied().unwrap_or(0);
        let last = wal.snapshots.iter().map(|at| at.index).fold(last.max(wal.commit), u64::max);
        if last > applied {
            self.lost.push(format!("WAL entries {} to {last}", applied + 1));
            let readable: Vec<_> =
                wal.entries.range(applied + 1..).map(|(_, entry)| entry).collect();
            let unreadable = last - applied - readable.len() as u64;
            if unreadable > 0 {
                self.unknown.push(format!(
                    "what {unreadable} unreadable WAL entries changed: keys, leases, users or roles"
                ));
            }
            self.add_writes(readable, "is not applied");
        }

        if wal.is_end_damaged || last < applied {
            self.unknown.push(format!(
                "whether there were writes after WAL entry {}, because the end of the WAL is lost",
                last.max(applied)
            ));
        }
        if let Some(base) = rebuilt.inexact_after {
            let entries = wal.entries.range(base + 1..=applied).map(|(_, entry)| entry).collect();
            self.add_writes(entries, "was applied to an incomplete state: check the result");
        }
    }

    fn add_writes(&mut self, entries: Vec<&WalEntry>, outcome: &str) {
        for entry in entries {
            let outcome = format!("in WAL entry {} {outcome}", entry.index);
            for write in entries::writes(entry) {
                self.affected_keys.push(match write {
                    RequestedWrite::Put { key } => format!("{}: a put {outcome}", quote(&key)),
                    RequestedWrite::Delete { key, range_end } if range_end.is_empty() => {
                        format!("{}: a deletion {outcome}", quote(&key))
                    }
                    RequestedWrite::Delete { key, range_end } => {
                        format!("{} up to {}: a deletion {outcome}", quote(&key), quote(&range_end))
                    }
                    RequestedWrite::Revoke { lease } => {
                        format!("lease {lease:016x}: its revocation {outcome}")
                    }
                });
            }
        }
    }
}

/// Describes what the loss of the record `lost` means for its key.
fn describe_key_loss(
    newest: Option<&NewestRecord>,
    lost: Revision,
    is_tombstone: Option<bool>,
) -> String {
    let main = lost.main;
    match (newest.filter(|newest| newest.revision > lost || !newest.is_tombstone), is_tombstone) {
        (Some(newest), _) if newest.revision > lost => {
            format!("is current, but lacks revision {main} in its history")
        }
        (Some(_), Some(true)) => format!("is undeleted: it was deleted at revision {main}"),
        (Some(newest), Some(false)) => {
            format!("has the older value of revision {}, not {main}", newest.revision.main)
        }
        (Some(newest), None) => format!(
            "has the older value of revision {}: it was changed or deleted later",
            newest.revision.main
        ),
        (None, Some(true)) => format!("stays deleted, but lacks revision {main} in its history"),
        (None, _) => "is missing".to_owned(),
    }
}

/// Describes a range of lost records. If it starts within a transaction, that transaction may be
/// complete.
fn describe_lost_range(first: Revision, last: Revision) -> String {
    let whole_from = first.main + i64::from(first.sub > 0);
    let whole = match last.main {
        i64::MAX => format!("any revisions from {whole_from} on"),
        main if main < whole_from => return format!("possibly part of revision {main}"),
        main if main == whole_from => format!("revision {main}"),
        main => format!("revisions {whole_from} to {main}"),
    };
    match first.sub {
        0 => whole,
        _ => format!("{whole}, and possibly part of revision {}", first.main),
    }
}

/// The key with which a damaged value begins, if that much can be parsed.
fn key_in_remnant(gap: &Gap) -> Option<&[u8]> {
    let mut rest = gap.remnant.strip_prefix(&[0x0a])?;
    let len = prost::encoding::decode_varint(&mut rest).ok()?;
    rest.get(..usize::try_from(len).ok()?).filter(|key| !key.is_empty())
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sections = [
            ("Damage", &self.damage),
            ("Recovered", &self.recovered),
            ("Lost", &self.lost),
            ("Affected keys", &self.affected_keys),
            ("Cannot be known", &self.unknown),
        ];
        for (title, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
            writeln!(f, "{title}:")?;
            lines.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        }
        if !self.may_have_lost_writes() {
            writeln!(f, "No loss was found.")?;
        }
        Ok(())
    }
}
