//! Appends a snapshot to the placeholder when the member stops, and removes it at the next start.

use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use norn_files::placeholder::{
    AppendedSnapshot, LeasedPlaceholder, is_own_placeholder, is_placeholder_file,
    remove_appended_snapshot,
};
use norn_storage::{DiskError, placeholder, quarantine};

use super::{CopyError, REMEDY, in_background, placeholder_path, start_export};
use crate::event_loop::Core;
use crate::platform::runtime::{disk, time};

/// Moves a placeholder aside whose appended data is not from the last stop. An operator may have
/// put the only backup there.
pub(super) fn quarantine_foreign(core: &Core) {
    let path = placeholder_path(core);
    if is_own_placeholder(&path) || !is_placeholder_file(&path) {
        return;
    }

    let (file, dir) =
        core.with_node(|node| (node.config().etcd_database_file(), node.config().quarantine_dir()));
    let moved = core.event_loop.with_disk(|disk| {
        let kept = quarantine::move_into(disk, &dir, &file)?;
        placeholder::create(disk, &file)?;
        Ok::<_, DiskError>(kept)
    });

    match moved {
        Ok(kept) => {
            let reason = "it is not from this member's last stop";
            let fields = [
                ("from", file.as_str().into()),
                ("to", kept.as_str().into()),
                ("reason", reason.into()),
            ];
            core.log.warn("moved to quarantine", &fields);
        }
        Err(error) => log_stale_snapshot(core, &error.to_string()),
    }
}

/// Startup has read the placeholder, and its handle would keep a removed snapshot's space in use.
pub(super) fn close_cached_handle(core: &Core) {
    let file = core.with_node(|node| node.config().etcd_database_file());

    disk::close_replaced(&core.reader(), &file);
}

/// Removes the snapshot of the last stop.
pub(super) async fn remove(core: &Core) {
    let path = placeholder_path(core);

    if let Err(error) = in_background(move || remove_appended_snapshot(&path)).await {
        log_stale_snapshot(core, &error.to_string());
    }
}

fn log_stale_snapshot(core: &Core, error: &str) {
    let fields = [("error", error.into()), ("remedy", REMEDY.into())];
    core.log.error("copies of member/snap/db may have old data", &fields);
}

/// Returns the database's length, or `None` if an operator has replaced the placeholder.
pub(super) async fn append(
    core: &Rc<Core>,
    leased: Option<LeasedPlaceholder>,
) -> Result<Option<u64>, CopyError> {
    let path = placeholder_path(core);
    let export = start_export(core).await?;

    let stop_id = time::unix().as_nanos() as u64;
    let begun = in_background(move || AppendedSnapshot::begin(&path, leased, stop_id)).await?;
    let Some(mut snapshot) = begun else { return Ok(None) };

    let mut hash = Context::new(&SHA256);
    while let Some(data) = export.read().await? {
        let write = move || {
            for bytes in &data {
                hash.update(bytes);
                snapshot.append(bytes)?;
            }
            Ok((snapshot, hash))
        };
        (snapshot, hash) = in_background(write).await?;
    }

    in_background(move || snapshot.complete(hash.finish().as_ref())).await?;
    Ok(Some(export.len()))
}
