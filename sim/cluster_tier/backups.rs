//! An operator who saves snapshots while members crash, as `nornctl snapshot save` does. At the end
//! a new cluster is restored from the last one, as `nornutl snapshot restore` does.

use std::fs;
use std::path::Path;
use std::time::Duration;

use norn_files::DataDirPaths;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_server::platform::runtime::simulated as world;
use norn_server::platform::runtime::time::timeout;
use norn_storage::{Disk, DiskOp, FileName};
use norn_utl::bbolt::Database;
use norn_utl::snapshot::hash_kv::hash_kv;
use norn_utl::snapshot::restore::RestoreOptions;

use super::addresses::peer_url;
use super::channel::Channel;
use super::state::{Backup, State, state};
use crate::checkers::responses::snapshots::check_database;

/// Timeout for saving a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Token of the restored cluster.
pub(super) const TOKEN: &str = "restored";
pub(super) const MEMBERS: usize = 3;
/// Bytes of a restored WAL's preallocated space that are copied, at least.
const KEPT_ZEROS: usize = 4_096;

/// Saves a snapshot of some member several times, as long as there are faults.
pub(super) async fn save(mut rng: Rng) {
    let state = state();
    while state.options.setting.has_backups && !state.is_healed.get() && !state.has_failed() {
        state.sleep_part_of_run(&mut rng).await;
        let node = state.pick_member(rng.below(1 << 32) as usize);
        let Ok(channel) = Channel::open(node, SNAPSHOT_TIMEOUT).await else { continue };
        // A member that exits meanwhile breaks the stream, and the next attempt picks another.
        let Ok(Ok(saved)) = timeout(SNAPSHOT_TIMEOUT, channel.snapshot()).await else { continue };

        let file = state.folder().join(format!("{}.db", state.timestamp().1));
        fs::write(&file, saved).expect("a file for a snapshot");
        if let Err(failure) = check(&state, node, &file) {
            return state.fail(failure);
        }
    }
}

/// Compares a saved snapshot with its checksum, and its keys with those of the members.
fn check(state: &State, node: usize, file: &Path) -> CheckResult {
    fn broken(why: impl ToString) -> Failure {
        Failure::new("A saved snapshot is complete.", why.to_string())
    }

    let database = Database::from_file(file).map_err(broken)?;
    database.verify_checksum(file).map_err(broken)?;

    let hashed = hash_kv(&database, 0).map_err(broken)?;
    let revision = hashed.hash_revision;
    if revision > hashed.compact_revision {
        let point = (revision, hashed.compact_revision, false);
        state.hashes.borrow_mut().check_hash(node, point, hashed.hash)?;
    }

    let saved = fs::read(file).map_err(broken)?;
    let index = check_database(&saved.into(), &state.raft.borrow().model, None)?;

    let old = state.backup.replace(Some(Backup { file: file.to_owned(), revision, index }));
    if let Some(old) = old {
        fs::remove_file(old.file).expect("the file of the last snapshot");
    }
    Ok(())
}

/// Puts the data directory of a new cluster's member on the disk of a machine that runs nothing.
/// `bump`: number added to the revisions.
pub(super) fn restore(
    state: &State,
    backup: &Backup,
    host: usize,
    bump: u64,
) -> Result<(), String> {
    let database = Database::from_file(&backup.file).map_err(|error| error.to_string())?;
    let members = (0..MEMBERS).map(|host| (format!("n{}", host + 1), vec![peer_url(host)]));
    let name = format!("n{}", host + 1);
    let folder = state.folder().join(&name);
    let options = RestoreOptions {
        name: &name,
        cluster: &members.collect(),
        token: TOKEN,
        bump_revision: bump,
        mark_compacted: bump > 0,
    };
    options.restore(&database, &DataDirPaths::new(&folder)).map_err(|error| error.to_string())?;

    world::replace_disk(host);
    state.members.borrow_mut()[host].restored_index = Some(backup.index);
    copy_to_disk(&folder, "", &mut world::disk_of(host)).map_err(|error| error.to_string())
}

/// Copies a directory of this machine onto a simulated disk.
pub(super) fn copy_to_disk(
    from: &Path,
    to: &str,
    disk: &mut impl Disk,
) -> Result<(), Box<dyn std::error::Error>> {
    disk.execute(&DiskOp::MakeDir { dir: FileName::new(to) })?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = if to.is_empty() { name } else { format!("{to}/{name}") };
        if path.is_dir() {
            copy_to_disk(&path, &name, disk)?;
            continue;
        }

        let file = FileName::new(name);
        disk.execute(&DiskOp::Create { file: file.clone() })?;
        let mut data = fs::read(&path)?;
        if path.extension().is_some_and(|extension| extension == "wal") {
            // Every start would read the 64 MB of preallocated zeros.
            let used = data.chunks(KEPT_ZEROS).rposition(|chunk| chunk != [0; KEPT_ZEROS]);
            data.truncate((used.unwrap_or(0) + 2) * KEPT_ZEROS);
        }

        let data = data.into();
        disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data })?;
        disk.execute(&DiskOp::Sync { file })?;
    }
    Ok(disk.execute(&DiskOp::SyncDir { dir: FileName::new(to) })?)
}
