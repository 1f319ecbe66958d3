//! Opens the data directory as soon as no other process uses it.

use std::sync::Arc;

use norn_storage::DiskError;

use super::error::ServeError;
use crate::config::MemberConfig;
use crate::log::Log;
use crate::platform::disk::DiskMetrics;
use crate::platform::disk::lock::RETRY_INTERVAL;
use crate::platform::runtime::disk::{self, Disk};
use crate::platform::runtime::time;

/// Waits for the data directory's lock, then opens it. A previous process may still be exiting, as
/// in a rolling update. Like etcd, this waits indefinitely and leaves the limit to the operator.
pub(super) async fn open(
    config: &MemberConfig,
    log: &Log,
    metrics: &Arc<DiskMetrics>,
    wake: impl Fn() + Clone + Send + 'static,
) -> Result<Disk, ServeError> {
    if let Some(wal_dir) = &config.wal_dir
        && let Some(found) = disk::misplaced_wal(&config.data_dir, wal_dir)
    {
        return Err(ServeError::MisplacedWal { wal_dir: wal_dir.clone(), found });
    }

    let mut has_waited = false;
    loop {
        let wal_dir = config.wal_dir.as_deref();
        let opened = Disk::open(
            &config.data_dir,
            wal_dir,
            config.no_fsync,
            Arc::clone(metrics),
            wake.clone(),
        );
        match opened {
            Err(DiskError::Locked { file }) => {
                if !has_waited {
                    let text = "another server is running on this data directory; waiting until it has ended";
                    log.warn(text, &[("locked-file", file.as_str().into())]);
                }
                has_waited = true;
                time::sleep(RETRY_INTERVAL).await;
            }
            Ok(disk) => {
                if has_waited {
                    log.info("the other server has ended; taking over its data directory", &[]);
                }
                return Ok(disk);
            }
            Err(error) => return Err(ServeError::DataDir(error)),
        }
    }
}
