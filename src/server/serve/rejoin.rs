//! Lets a member that was removed and added again join without an operator.
//!
//! Start scripts take a directory without `member/snap/db` for an empty one. They remove the
//! member, add it again, and start it on that directory with `--initial-cluster-state=existing`.

use norn_node::{Config, Start};
use norn_storage::DiskError;

use super::RunOutcome;
use super::error::ServeError;
use crate::config::MemberConfig;
use crate::event_loop::Core;
use crate::log::Log;
use crate::platform::runtime::disk::Disk;
use crate::{membership, senders};

/// Whether the member was removed, and its cluster waits for this process under a new ID.
pub(super) async fn was_added_again(core: &Core, config: &MemberConfig) -> bool {
    if !core.is_removed() || config.is_new_cluster || config.auto_mode().is_some() {
        return false;
    }

    let transport = &core.transport;
    let is_awaited = match membership::join(config, &transport.dialer).await {
        Ok(Start::Join { cluster_id, member_id, .. }) => {
            cluster_id == transport.cluster_id() && member_id != transport.id()
        }
        _ => false,
    };

    // The new ID may be meant for another machine, which has taken over this one's address.
    is_awaited && senders::is_reached_at(core, &config.advertise_peer_urls).await
}

/// Ends this run. The next one moves the files into quarantine, and joins.
pub(super) fn start_over(core: &Core) -> Result<RunOutcome, ServeError> {
    let text = "this member was removed and added again; starting over with its new ID";
    core.log.warn(text, &[]);
    core.close();

    let config = core.with_node(|node| node.config().clone());
    let marked = core.event_loop.with_disk(|disk| norn_node::mark_as_removed(disk, &config));
    marked.map_err(ServeError::RestartMarkers)?;

    Ok(RunOutcome::StartOver)
}

/// Moves the files into quarantine if an earlier run has decided that. Returns whether it has.
pub(super) fn clear_directory(
    disk: &mut Disk,
    config: &Config,
    log: &Log,
) -> Result<bool, DiskError> {
    let Some(kept) = norn_node::quarantine_if_removed(disk, config)? else { return Ok(false) };

    let reason = "the member was removed. Delete these files once the cluster is known to have all \
                  writes. If a start script has removed it, make that test for member/wal, and not \
                  for member/snap/db";
    log.warn("moved to quarantine", &[("to", kept.as_str().into()), ("reason", reason.into())]);
    Ok(true)
}
