//! Inspects the data directory at startup, and fetches a peer's snapshot if the store needs one.

use std::time::Duration;

use norn_node::{Config, Inspection};
use norn_storage::{Disk as _, DiskOp, REMEDY};

use super::transfer::{self, FetchError, SnapshotFetcher};
use crate::bootstrap;
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::log::Log;
use crate::platform::runtime;
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::{self, Instant};

/// No new attempt starts after this long. It gives peers that were restarted with this member time
/// to come up. Afterwards the process exits so that its supervisor shows the problem.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A server before its node is opened.
pub(crate) struct Startup<'a> {
    pub(crate) config: &'a MemberConfig,
    pub(crate) node_config: &'a Config,
    pub(crate) dialer: &'a Dialer,
    pub(crate) log: &'a Log,
}

impl Startup<'_> {
    /// Inspects the data directory, and repairs it if necessary, so that a node can be opened on
    /// it. `wake` is notified of disk completions. The error is a message for the operator.
    pub(crate) async fn inspect(
        &self,
        disk: &mut Disk,
        wake: &Notify,
    ) -> Result<Inspection<Reader>, String> {
        let reader = disk.reader();
        let inspection = self.inspect_once(&reader)?;
        let (Some(reason), Some(ids)) = (inspection.missing_state(), inspection.ids()) else {
            return Ok(inspection);
        };
        let urls = match inspection.members() {
            _ if self.config.force_new_cluster => Vec::new(),
            members if members.is_empty() => bootstrap::other_urls(self.config),
            members => transfer::peer_urls(members, ids.0),
        };
        if urls.is_empty() {
            return Err(self.with_directories(&format!("{reason}; {REMEDY}")));
        }
        let text = "the store is damaged or missing; fetching a snapshot from a peer";
        self.log.error(text, &[("error", reason.into())]);
        let dir = self.node_config.snap_dir.clone();
        disk.execute(&DiskOp::MakeDir { dir })
            .map_err(|error| self.with_directories(&error.to_string()))?;
        // There is no node yet to consume the disk's completions.
        let drain = async {
            loop {
                wake.notified().await;
                while disk.poll().is_some() {}
            }
        };
        let fetched = runtime::select! {
            fetched = self.fetch(&reader, &urls, ids) => fetched,
            () = drain => unreachable!("it never ends"),
        };
        fetched.map_err(|why| {
            self.with_directories(&format!(
                "{reason}; no peer provides a snapshot: {why}; {REMEDY}"
            ))
        })?
    }

    fn inspect_once(&self, reader: &Reader) -> Result<Inspection<Reader>, String> {
        let inspection = Inspection::new(reader.clone(), self.node_config);
        let inspection = inspection.map_err(|error| self.with_directories(&error.0))?;
        if let Some((id, _)) = inspection.ids() {
            bootstrap::check_directory(self.config, id, inspection.members())?;
        }
        Ok(inspection)
    }

    /// Fetches from each peer in turn and inspects the result. The outer error explains why no peer
    /// could help.
    async fn fetch(
        &self,
        reader: &Reader,
        urls: &[String],
        (member, cluster): (u64, u64),
    ) -> Result<Result<Inspection<Reader>, String>, String> {
        let file = &self.node_config.fetched_database_file();
        let (dialer, log, data_dir) = (self.dialer, self.log, self.config.data_dir.as_path());
        let requester = SnapshotFetcher { dialer, log, member, cluster, data_dir, file };
        let (began, mut backoff) = (Instant::now(), INITIAL_BACKOFF);
        loop {
            let (mut failures, mut may_change) = (Vec::new(), false);
            for url in urls {
                let why = match requester.fetch(url).await {
                    Ok(()) => match self.inspect_once(reader) {
                        Ok(inspection) if inspection.missing_state().is_some() => {
                            FetchError::Failed("the peer is too far behind".into())
                        }
                        inspected => return Ok(inspected),
                    },
                    Err(FetchError::Removed) => return Err(FetchError::Removed.to_string()),
                    Err(error) => error,
                };
                may_change |= matches!(why, FetchError::Failed(_));
                failures.push(format!("{url}: {why}"));
            }
            if !may_change || began.elapsed() >= FETCH_TIMEOUT {
                return Err(failures.join(", "));
            }
            time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Prefixes an error with the directories that its file names are relative to.
    pub(crate) fn with_directories(&self, error: &str) -> String {
        let wal_dir = self.config.wal_dir.as_ref();
        let wal_dir = wal_dir.map(|dir| format!(" (member/wal is --wal-dir {})", dir.display()));
        format!(
            "--data-dir {}{}: {error}",
            self.config.data_dir.display(),
            wal_dir.unwrap_or_default()
        )
    }
}
