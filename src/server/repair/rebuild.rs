//! What a running member prepares, so that its next start can replace the store.

use super::transfer::SnapshotFetcher;
use crate::event_loop::Core;
use crate::platform::runtime::disk;

/// Free space that a rebuild needs, in multiples of the live data: one for the new store, and up to
/// two for the snapshot, whose pages are not full.
const SPACE_FACTOR: u64 = 3;

#[derive(Debug, thiserror::Error)]
#[error(
    "A rebuild of the store needs {} of disk space, and {} is free",
    norn_go::format_size(self.needed), norn_go::format_size(self.free)
)]
pub(super) struct NoSpace {
    needed: u64,
    free: u64,
}

pub(super) async fn check_space(core: &Core) -> Result<(), NoSpace> {
    let needed = SPACE_FACTOR * core.with_node(|node| node.db_bytes().1);

    match disk::free_bytes(&core.reader()).await {
        Some(free) if free < needed => Err(NoSpace { needed, free }),
        _ => Ok(()),
    }
}

/// Fetches a snapshot from the first of `urls` that provides one. The error has each URL's cause.
pub(super) async fn fetch(core: &Core, urls: &[String]) -> Result<(), Vec<String>> {
    let fetcher = SnapshotFetcher {
        dialer: &core.transport.dialer,
        log: &core.log,
        member: core.transport.id(),
        cluster: core.transport.cluster_id(),
        data_dir: core.data_dir(),
        file: &core.with_node(|node| node.config().fetched_database_file()),
    };

    let mut failures = Vec::new();
    for url in urls {
        match fetcher.fetch(url).await {
            Ok(()) => return Ok(()),
            Err(error) => failures.push(format!("{url}: {error}")),
        }
    }
    Err(failures)
}
