//! The top level of a salvage: reads the directory, decides about authentication, and writes the
//! result as a database.

use std::path::Path;

use norn_node::Member;
use norn_proto::{authpb, etcdserverpb as pb};
use norn_storage::identity::Identity;
use norn_storage::revlog::salvage::RecoveryPoint;
use norn_storage::revlog::{SegmentList, Table};
use norn_storage::salvage::Damage;
use norn_storage::wal::salvage::SalvagedWal;
use norn_storage::{DiskRead as _, FileName};
use prost::Message as _;

use super::entries;
use super::error::SalvageError;
use super::rebuild::{RebuildResult, rebuild};
use super::replay::AppliedState;
use super::report::Report;
use super::store::SalvagedStore;
use crate::bbolt::{self, BucketEdit};
use crate::data_dir::bootstrap::LogPosition;
use crate::data_dir::offline_member::{self, MemberIdentity};
use crate::data_dir::placeholder;
use crate::data_dir::source::{self, SourceDatabase};
use crate::snapshot::restore;
use norn_files::{DataDirPaths, LayeredDisk};

const WAL_DIR: &str = "member/wal";
const REV_DIR: &str = "member/rev";
const SNAP_DIR: &str = "member/snap";
const AUTH_ENABLED: &[u8] = b"authEnabled";
/// The user, and the role, without which authentication cannot be on.
const ROOT: &str = "root";

/// What to do if the result would have authentication off, and the member may have had it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthLossPolicy {
    Refuse,
    Accept,
}

/// Everything that could be read from a data directory.
pub struct SalvagedData {
    pub report: Report,
    /// The member according to the WAL, if the WAL identifies it.
    pub(crate) identity: Option<MemberIdentity>,
    /// The member's ID according to the WAL, or else to the store.
    member_id: Option<u64>,
    state: AppliedState,
    turns_auth_off: bool,
}

impl SalvagedData {
    /// Reads a data directory, which the caller has locked, without changing it.
    pub fn read(
        paths: &DataDirPaths,
        auth_loss: AuthLossPolicy,
    ) -> Result<SalvagedData, SalvageError> {
        // Nothing writes through this disk. If something did, it would go to the scratch directory.
        let scratch = source::temporary_dir()?;
        let disk = LayeredDisk::overlay(paths.clone(), scratch.path());
        let mut store = SalvagedStore::scan(&disk, &FileName::new(REV_DIR))?;
        let mut wal = SalvagedWal::scan(&disk, &FileName::new(WAL_DIR));
        let mut damage = std::mem::take(&mut store.log.damage);
        if offline_member::is_etcd_dir(paths) {
            damage.clear();
        }
        let identity = identify(&mut wal, &store);
        let recorded = Identity::read(&disk, &FileName::new(REV_DIR)).ok().flatten();
        let member_id = identity.map(|own| own.id).or(recorded.map(|own| own.member_id));
        damage.append(&mut wal.damage);

        let databases = find_databases(&disk, paths, &mut damage);

        let rebuilt = rebuild(&mut store, &wal, databases)?;
        let data_dir = paths.data_dir.clone();
        if rebuilt.state.index == 0 && store.log.records.is_empty() {
            return Err(SalvageError::NothingReadable { data_dir });
        }

        let auth = AuthStatus::determine(&rebuilt, &wal)?;
        if auth == AuthStatus::MayHaveBeenOn && auth_loss == AuthLossPolicy::Refuse {
            return Err(SalvageError::AuthLost { data_dir });
        }

        let mut report = Report::new(&store, &wal, &rebuilt)?;
        report.damage = damage.iter().map(|damage| describe_damage(damage, paths)).collect();
        report.recovered.push(auth.describe().to_owned());
        if wal.metadata.is_none() {
            let hint =
                "whether the WAL is elsewhere: if so, name it with nornutl salvage --wal-dir";
            report.unknown.push(hint.to_owned());
        }
        let turns_auth_off = auth == AuthStatus::MayHaveBeenOn;
        Ok(SalvagedData { report, identity, member_id, state: rebuilt.state, turns_auth_off })
    }

    /// The member whose directory this is, if that is known.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        let members = &self.state.members;
        match self.member_id {
            Some(id) => members.member(id),
            None => members.iter().next().filter(|_| members.iter().count() == 1),
        }
    }

    /// Writes the database into the file `to`, which the caller has created.
    pub(crate) fn write(&self, to: &Path) -> Result<(), SalvageError> {
        let AppliedState { index, term, members, .. } = &self.state;
        let mut edits =
            restore::membership_edits(members, LogPosition { index: *index, term: *term });
        if self.turns_auth_off {
            edits.insert(Table::Auth.bucket(), BucketEdit::default().put(AUTH_ENABLED, vec![0]));
        }
        Ok(bbolt::copy(&self.state.open()?.reader, to, edits)?)
    }

    /// Writes the database into a temporary directory.
    pub fn to_source(&self) -> Result<SourceDatabase, SalvageError> {
        let scratch = source::temporary_dir()?;
        let path = scratch.path().join("db");
        self.write(&path)?;
        Ok(SourceDatabase::temporary(path, scratch))
    }
}

/// Reads the IDs in the WAL. Discards the WAL if it belongs to a member that the store does not
/// know.
fn identify(wal: &mut SalvagedWal, store: &SalvagedStore<'_>) -> Option<MemberIdentity> {
    let metadata = pb::Metadata::decode(wal.metadata.clone()?).ok()?;
    let identity = MemberIdentity { id: metadata.node_id(), cluster_id: metadata.cluster_id() };

    let last = store.log.points.len() - 1;
    let tables = store.log.tables_at(last);
    let mut known = (tables.keys())
        .filter(|(table, _)| matches!(table, Table::Members | Table::MembersRemoved))
        .peekable();
    let own = format!("{:x}", identity.id);
    let is_decidable = store.log.points[last].has_all_tables && known.peek().is_some();
    if !is_decidable || known.any(|(_, id)| *id == own) {
        return Some(identity);
    }

    let what = format!("not used: it is the WAL of member {own}, which the store does not know");
    *wal = SalvagedWal::default();
    wal.damage.push(Damage::whole_file(&FileName::new(WAL_DIR), what));
    None
}

/// The databases in `member/snap`: etcd's, a restored one, or one that a leader has sent.
fn find_databases(
    disk: &LayeredDisk,
    paths: &DataDirPaths,
    damage: &mut Vec<Damage>,
) -> Vec<AppliedState> {
    let dir = FileName::new(SNAP_DIR);
    let names = match disk.list(&dir) {
        Ok(names) => names,
        Err(error) => {
            damage.push(Damage::whole_file(&dir, error));
            return Vec::new();
        }
    };

    // The snapshot of a leader that has contradicted the member lacks the member's own writes.
    let has_diverged =
        offline_member::read_lineage(disk).is_some_and(|lineage| lineage.has_diverged);

    let mut databases = Vec::new();
    for name in names {
        let file = FileName::new(format!("{dir}/{name}"));
        let path = paths.path(&file);
        let is_usable_snapshot = name.ends_with(".snap.db") && !has_diverged;
        let is_database = name == "db" || is_usable_snapshot || name.starts_with("old-etcd-db-");
        let is_appended = placeholder::has_appended_snapshot(&path);
        if !is_database || (placeholder::is_placeholder(&path) && !is_appended) {
            continue;
        }

        // Another cluster's snapshot would replace the member's data if it had a higher index.
        if is_appended && !placeholder::has_snapshot_of_last_stop(&path) {
            damage.push(Damage::whole_file(
                &file,
                "not used: it is not from this member's last stop",
            ));
            continue;
        }

        let found = match SegmentList::read(disk, &file) {
            _ if is_appended => read_appended_snapshot(&path).map(Some),
            Ok(Some(list)) => read_received_segments(disk, &list, damage),
            _ => read_database(&path).map(Some),
        };
        match found {
            Ok(state) => databases.extend(state),
            Err(reason) => damage.push(Damage::whole_file(&file, reason)),
        }
    }
    databases
}

fn read_database(path: &Path) -> Result<AppliedState, SalvageError> {
    let state = AppliedState::from_file(path)?;

    // Reading the revision visits every page of the keys.
    state.revision()?;
    Ok(state)
}

fn read_appended_snapshot(path: &Path) -> Result<AppliedState, SalvageError> {
    let scratch = source::temporary_dir()?;
    let snapshot = placeholder::extract_snapshot(path, scratch.path())?;

    Ok(AppliedState { _scratch: Some(scratch), ..read_database(&snapshot)? })
}

/// Converts a snapshot that a leader has sent as segments into a database. Returns `None` if the
/// segments are damaged, or have already become the store.
fn read_received_segments(
    disk: &LayeredDisk,
    list: &SegmentList,
    damage: &mut Vec<Damage>,
) -> Result<Option<AppliedState>, SalvageError> {
    let dir = list.id().dir(&FileName::new(REV_DIR));
    if disk.list(&dir).is_ok_and(|names| names.is_empty()) {
        return Ok(None);
    }

    let received = SalvagedStore::scan(disk, &dir)?;
    let log = &received.log;
    let is_snapshot =
        |point: &RecoveryPoint| point.applied_index == list.id().index && point.has_all_tables;
    let point = log.points.iter().position(is_snapshot);
    let Some(point) = point.filter(|_| log.gaps.is_empty()) else {
        damage.push(Damage::whole_file(&dir, "not used: the received snapshot is damaged"));
        return Ok(None);
    };

    let last_main = log.points[point].last_main;
    received.write_state(point, &log.tables_at(point), last_main, false).map(Some)
}

fn describe_damage(damage: &Damage, paths: &DataDirPaths) -> String {
    let path = paths.path(&damage.file);
    match damage.offset {
        Some(offset) => format!("{}, at byte {offset}: {}", path.display(), damage.what),
        None => format!("{}: {}", path.display(), damage.what),
    }
}

/// What is known about authentication in the salvaged state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AuthStatus {
    On,
    OnWithLosses,
    Off,
    MayHaveBeenOn,
}

impl AuthStatus {
    fn determine(rebuilt: &RebuildResult, wal: &SalvagedWal) -> Result<AuthStatus, SalvageError> {
        let database = rebuilt.state.open()?;
        let value = |table: Table, key: &[u8]| database.value(table.bucket(), key);
        let root = value(Table::AuthUsers, ROOT.as_bytes())?;
        let root = root.and_then(|user| authpb::User::decode(user).ok());
        let has_root = root.is_some_and(|user| user.roles.iter().any(|role| role == ROOT));
        let is_on = has_root && value(Table::Auth, AUTH_ENABLED)?.is_some_and(|on| on[..] == [1]);

        let mut unapplied = wal.entries.range(rebuilt.state.index + 1..);
        Ok(match (is_on, rebuilt.has_all_tables) {
            (true, true) => AuthStatus::On,
            (true, false) => AuthStatus::OnWithLosses,
            (false, true) if !unapplied.any(|(_, entry)| entries::implies_auth(entry)) => {
                AuthStatus::Off
            }
            (false, _) => AuthStatus::MayHaveBeenOn,
        })
    }

    fn describe(self) -> &'static str {
        match self {
            AuthStatus::On => "users and roles; authentication is on",
            AuthStatus::OnWithLosses => {
                "some users and roles; authentication is on. Check them: old passwords and permissions may be back"
            }
            AuthStatus::Off => "users and roles; authentication is off",
            AuthStatus::MayHaveBeenOn => {
                "WARNING: authentication is OFF, and may have been on. Check users and roles, and run nornctl auth enable \
                 before clients can connect"
            }
        }
    }
}
