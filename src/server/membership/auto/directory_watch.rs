//! Notices that the data directory of a waiting member is no longer the one that it has inspected:
//! a volume was mounted on it, or files were copied or moved.

use std::time::Duration;

use norn_files::lock::Presence;
use norn_node::Config;
use norn_storage::{DiskRead as _, FileName};

use crate::platform::runtime::disk::{Disk, PresenceCheck, Reader};
use crate::platform::runtime::time;

/// Interval between two periodic checks. The directory is also checked before each response to a
/// peer.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Files that have not changed for this long are considered complete. A start in the middle of a
/// copy would find them corrupt.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The names and lengths of a member's files.
type Listing = Vec<(FileName, Option<u64>)>;

pub(crate) struct DirectoryWatch {
    presence: PresenceCheck,
    reader: Reader,
    dirs: [FileName; 3],
    inspected: Listing,
}

impl DirectoryWatch {
    /// Records the member's files as they are now. Call this just after the inspection. The member
    /// must not write to its files from then on.
    pub(crate) fn new(disk: &Disk, config: &Config) -> DirectoryWatch {
        let mut watch = DirectoryWatch {
            presence: PresenceCheck::new(disk),
            reader: disk.reader(),
            dirs: [&config.wal_dir, &config.rev_dir, &config.snap_dir].map(FileName::clone),
            inspected: Listing::new(),
        };

        watch.inspected = watch.list();
        watch
    }

    pub(crate) async fn has_changed(&self) -> bool {
        self.presence.run().await != Presence::Intact || self.list() != self.inspected
    }

    /// Completes when the directory has changed, and has then stopped changing.
    pub(crate) async fn wait_for_change(&self) {
        while !self.has_changed().await {
            time::sleep(CHECK_INTERVAL).await;
        }

        loop {
            let before = self.list();
            time::sleep(SETTLE_TIME).await;

            if self.list() == before {
                return;
            }
        }
    }

    /// Lists the member's files. A directory that cannot be listed counts as empty.
    fn list(&self) -> Listing {
        let mut listing = Listing::new();

        for dir in &self.dirs {
            for name in self.reader.list(dir).unwrap_or_default() {
                let file = dir.join(&name);
                let len = self.reader.len(&file).ok().flatten();
                listing.push((file, len));
            }
        }

        listing.sort();
        listing
    }
}
