//! Inspects the data directory at startup, and fetches a peer's snapshot if the store needs one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_node::{BootError, Config, Inspection};
use norn_storage::{Disk as _, DiskError, DiskOp, DiskReader, REMEDY};

use super::transfer::{self, FetchError, SnapshotFetcher};
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::log::Log;
use crate::membership::{self, BootstrapError};
use crate::peers::segment_directories;
use crate::platform::runtime;
use crate::platform::runtime::disk::{Disk, Reader, close_replaced};
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::{self, Instant};

/// No new attempt starts after this long. It gives peers that were restarted with this member time
/// to come up. Afterwards the process exits so that its supervisor shows the problem.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Why a node cannot be opened on the data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartupError {
    #[error("--data-dir {data_dir}{}: {source}", wal_note(.wal_dir.as_deref()))]
    Store { data_dir: PathBuf, wal_dir: Option<PathBuf>, source: Box<StoreError> },
    #[error(transparent)]
    WrongMember(#[from] BootstrapError),
}

fn wal_note(wal_dir: Option<&Path>) -> String {
    wal_dir.map(|dir| format!(" (member/wal is --wal-dir {})", dir.display())).unwrap_or_default()
}

/// What is wrong with the files. Their names are relative to the data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{damage}; {REMEDY}")]
    NoPeer { damage: String },
    #[error("{damage}; no peer provides a snapshot: {}; {REMEDY}", .failures.join(", "))]
    NoSnapshot { damage: String, failures: Vec<String> },
}

/// A server before its node is opened.
pub(crate) struct Startup<'a> {
    pub(crate) config: &'a MemberConfig,
    pub(crate) node_config: &'a Config,
    pub(crate) dialer: &'a Dialer,
    pub(crate) log: &'a Log,
}

impl Startup<'_> {
    /// Inspects the data directory, and repairs it if necessary, so that a node can be opened on
    /// it. `wake` is notified of disk completions.
    pub(crate) async fn inspect(
        &self,
        disk: &mut Disk,
        wake: &Notify,
    ) -> Result<Inspection, StartupError> {
        let reader = disk.reader();
        let inspection = self.inspect_once(&reader)?;
        let (Some(reason), Some((member, cluster))) =
            (inspection.missing_state(), inspection.ids())
        else {
            return Ok(inspection);
        };

        let members = inspection.members();
        let urls = if self.config.force_new_cluster {
            Vec::new()
        } else if members.is_empty() {
            membership::other_urls(self.config)
        } else {
            transfer::peer_urls(members, member)
        };
        if urls.is_empty() {
            return Err(self.with_directories(StoreError::NoPeer { damage: reason.to_owned() }));
        }

        let text = "the store is damaged or missing; fetching a snapshot from a peer";
        self.log.error(text, &[("error", reason.into())]);
        let dir = self.node_config.snap_dir.clone();
        disk.execute(&DiskOp::MakeDir { dir }).map_err(|error| self.with_directories(error))?;

        // There is no node yet to consume the disk's completions.
        let drain = async {
            loop {
                wake.notified().await;
                while disk.poll().is_some() {}
            }
        };
        runtime::select! {
            fetched = self.fetch(&reader, &urls, member, cluster, reason) => fetched,
            () = drain => unreachable!("the drain never ends"),
        }
    }

    fn inspect_once(&self, reader: &Reader) -> Result<Inspection, StartupError> {
        let inspection = Inspection::new(DiskReader::new(reader.clone()), self.node_config);
        let inspection = inspection.map_err(|error| self.with_directories(error))?;
        if let Some((id, _)) = inspection.ids() {
            membership::check_directory(self.config, id, inspection.members())?;
        }
        Ok(inspection)
    }

    /// Fetches from each peer in turn and inspects the result. `damage` says why a snapshot is
    /// needed.
    async fn fetch(
        &self,
        reader: &Reader,
        urls: &[String],
        member: u64,
        cluster: u64,
        damage: &str,
    ) -> Result<Inspection, StartupError> {
        segment_directories::remove_incomplete(&self.config.data_dir, reader).await;

        let fetcher = SnapshotFetcher {
            dialer: self.dialer,
            log: self.log,
            member,
            cluster,
            data_dir: &self.config.data_dir,
            file: &self.node_config.fetched_database_file(),
        };
        let no_snapshot = |failures| {
            self.with_directories(StoreError::NoSnapshot { damage: damage.to_owned(), failures })
        };

        let began = Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let mut failures = Vec::new();
            let mut may_succeed_later = false;
            for url in urls {
                let fetched = fetcher.fetch(url).await;
                close_replaced(reader, fetcher.file);

                let error = match fetched {
                    Ok(()) => match self.inspect_once(reader) {
                        Ok(inspection) if inspection.missing_state().is_some() => {
                            FetchError::Failed("the peer is too far behind".into())
                        }
                        inspected => return inspected,
                    },
                    Err(FetchError::Removed) => {
                        return Err(no_snapshot(vec![FetchError::Removed.to_string()]));
                    }
                    Err(error) => error,
                };
                if matches!(error, FetchError::Failed(_)) {
                    may_succeed_later = true;
                }
                failures.push(format!("{url}: {error}"));
            }

            if !may_succeed_later || began.elapsed() >= FETCH_TIMEOUT {
                return Err(no_snapshot(failures));
            }
            time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Prefixes an error with the directories that its file names are relative to.
    pub(crate) fn with_directories(&self, error: impl Into<StoreError>) -> StartupError {
        StartupError::Store {
            data_dir: self.config.data_dir.clone(),
            wal_dir: self.config.wal_dir.clone(),
            source: Box::new(error.into()),
        }
    }
}
