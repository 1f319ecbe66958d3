//! A scrub: verifies every file of a running member against the disk, and repairs what is damaged.
//!
//! ```text
//!   verify -> fails twice -> live revisions readable? -- yes -> the node rewrites the file
//!                                      | no
//!                                      v
//!                        the WAL or a peer has the data? -- yes -> restart; the start replaces the
//! store
//!                                      | no
//!                                      v
//!                              keep serving, and report
//! ```

use std::rc::Rc;
use std::time::Duration;

use norn_node::{Inspection, Node};
use norn_proto::nornpb::damaged_file::Outcome;
use norn_proto::nornpb::{DamagedFile, ScrubResponse};
use norn_storage::scrub::{ScrubError, ScrubTarget};
use norn_storage::{DiskError, FileName, REMEDY};

use super::{rebuild, transfer};
use crate::event_loop::Core;
use crate::log::Value;
use crate::platform::runtime::disk;
use crate::platform::runtime::time::{self, Instant};

/// Delay before the first scrub: after the load of catching up, but soon enough for a member that
/// is restarted daily.
pub(crate) const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10 * 60);
/// Interval between scrubs. Damage must be found before a second member is damaged too.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Time until the next scrub if a file could not be repaired: a peer may be back by then.
const RETRY_AFTER: Duration = Duration::from_secs(10 * 60);
/// Time allowed for the node to rewrite a file. It may first have to finish a large compaction.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const REWRITE_POLL: Duration = Duration::from_millis(20);

/// Scrubs periodically for the lifetime of the server.
pub(crate) async fn run_periodically(core: Rc<Core>, first_after: Duration) {
    let mut pause = first_after;
    loop {
        let _ = time::timeout(pause, core.repairs.scrub_now.notified()).await;

        let report = run(&core).await;
        restart_if_needed(&core, &report);

        pause =
            if core.disk_metrics.repair.has_unrepaired() { RETRY_AFTER } else { SCRUB_INTERVAL };
    }
}

/// Restarts the server if the scrub requires it.
pub(crate) fn restart_if_needed(core: &Core, report: &ScrubResponse) {
    if report.damaged.iter().any(|file| file.outcome() == Outcome::Restarting) {
        core.repairs.restart.notify_one();
    }
}

/// Runs one scrub, after any scrub in progress has finished.
pub(crate) async fn run(core: &Core) -> ScrubResponse {
    let _running = core.repairs.scrubbing.lock().await;
    let began = Instant::now();
    core.log.info("scrub started", &[]);

    let mut report = ScrubResponse::default();
    let mut files = files(core);
    // The WAL comes first: a damaged segment of the store may need a restart, which a damaged WAL
    // would not survive.
    files.sort_by_key(|(_, is_wal)| !is_wal);
    for (file, _) in files {
        match check(core, &file).await {
            Ok(None) => continue,
            Ok(Some(bytes)) => report.bytes += bytes,
            Err((target, error)) => report.damaged.push(repair(core, target, &error).await),
        }
        report.files += 1;
        if report.damaged.last().is_some_and(|file| file.outcome() == Outcome::Restarting) {
            break;
        }
    }

    let unrepaired =
        report.damaged.iter().filter(|file| file.outcome() == Outcome::Unrepaired).count();
    core.disk_metrics.repair.record_scrub(
        time::unix(),
        report.bytes,
        report.damaged.len(),
        unrepaired,
    );

    let took = norn_go::format_duration(began.elapsed());
    let fields = [
        ("files", Value::Number(report.files.cast_signed())),
        ("bytes", Value::Number(report.bytes.cast_signed())),
        ("damaged-files", Value::Number(report.damaged.len() as i64)),
        ("unrepaired-files", Value::Number(unrepaired as i64)),
        ("took", Value::from(&took)),
    ];
    core.log.info("scrub finished", &fields);
    report
}

/// Checks and repairs the WAL alone, newest segment first, without waiting for a scrub.
pub(crate) async fn repair_wal(core: &Core) {
    for (file, _) in files(core).into_iter().rev().filter(|(_, is_wal)| *is_wal) {
        if let Err((target, error)) = check(core, &file).await {
            repair(core, target, &error).await;
        }
    }
}

/// The names of the files, and whether each is a segment of the WAL.
fn files(core: &Core) -> Vec<(FileName, bool)> {
    let targets = core.with_node(Node::scrub_targets);
    targets.iter().map(|target| (target.file().clone(), target.is_wal())).collect()
}

fn current_target(core: &Core, file: &FileName) -> Option<ScrubTarget> {
    core.with_node(Node::scrub_targets).into_iter().find(|target| target.file() == file)
}

/// Verifies a file. Returns the bytes read, or `None` if the node no longer needs the file. The
/// node may remove a file while it is being read, and a read may fail transiently, so a file counts
/// as damaged only if it fails twice and is still needed afterwards.
async fn check(core: &Core, file: &FileName) -> Result<Option<u64>, (ScrubTarget, ScrubError)> {
    let mut failures = 0;
    let mut last_error = None;
    while let Some(target) = current_target(core, file) {
        if failures == 2
            && let Some(error) = last_error
        {
            return Err((target, error));
        }

        match disk::verify(&core.reader(), target).await {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) => {
                failures += 1;
                last_error = Some(error);
            }
        }
    }
    Ok(None)
}

const LOST: &str =
    "a revision is lost, and a read of it (also by hashkv or defrag) stops the member";

/// Why a file that failed verification is not repaired.
#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error("it cannot be checked; check its owner and permissions")]
    Unreadable,
    #[error(transparent)]
    Verify(ScrubError),
    #[error(transparent)]
    Disk(DiskError),
    #[error(
        "it was not replaced within {}: check the disk",
        norn_go::format_duration(REWRITE_TIMEOUT)
    )]
    RewriteTimeout,
    #[error("{LOST}. {0}: free some space and scrub again")]
    NoSpace(rebuild::NoSpace),
    #[error(
        "{LOST}. There is no peer to repair from: stop the member, and pass its data directory and \
         your backup to nornutl recover"
    )]
    NoPeer,
    #[error(
        "{LOST}. No snapshot was fetched from a peer ({}). Scrub again when that is resolved, or \
         {REMEDY}",
        .failures.join(", ")
    )]
    NoSnapshot { failures: Vec<String> },
}

/// Repairs a file that has failed verification, if that is possible, and reports the outcome.
async fn repair(core: &Core, target: ScrubTarget, error: &ScrubError) -> DamagedFile {
    let file = target.file().to_string();
    let text = error.to_string();

    let repaired = if error.is_damage() {
        core.disk_metrics.repair.record_damage();
        core.log.error(
            "scrub found a damaged file",
            &[("file", (&file).into()), ("error", (&text).into())],
        );

        // The node can rewrite the file if it has lost no live revision. Otherwise the whole store
        // must be rebuilt.
        let reader = core.reader();
        let live = target.clone();
        match disk::in_background(move |_| live.verify_live_revisions(&reader)).await {
            Ok(Ok(())) => rewrite(core, target).await.map(|()| Outcome::Rewritten),
            Ok(Err(error)) if error.is_damage() => {
                prepare_rebuild(core).await.map(|()| Outcome::Restarting)
            }
            Ok(Err(error)) => Err(RepairError::Verify(error)),
            Err(error) => Err(RepairError::Disk(error)),
        }
    } else {
        Err(RepairError::Unreadable)
    };

    let (outcome, error) = match repaired {
        Ok(outcome) => (outcome, text),
        // A read has found damage meanwhile. The member is restarting, so it could not confirm its
        // request for a snapshot, and its start repairs the store.
        Err(RepairError::NoSnapshot { .. })
            if core.with_node(|node| node.store_damage().is_some()) =>
        {
            (Outcome::Restarting, text)
        }
        Err(reason) => {
            let error = format!("{text}; {reason}");
            core.log.error(
                "file is not repaired",
                &[("file", (&file).into()), ("error", (&error).into())],
            );
            (Outcome::Unrepaired, error)
        }
    };
    DamagedFile { file, error, outcome: outcome.into() }
}

/// Makes the node rewrite a file and waits until it is on disk.
async fn rewrite(core: &Core, target: ScrubTarget) -> Result<(), RepairError> {
    let file = target.file().clone();
    let dir = core.with_node(|node| node.config().quarantine_dir());
    let copy = match disk::preserve(&core.reader(), &target, dir).await {
        Ok(copy) => copy.to_string(),
        Err(error) => format!("none ({error})"),
    };

    core.event_loop.rewrite(&target, &core.log);
    drop(target);
    let rewritten = async {
        loop {
            time::sleep(REWRITE_POLL).await;
            // The node's last writes may still be in flight when it has nothing more to emit.
            if !core.with_node(Node::is_rewriting) && check(core, &file).await.is_ok() {
                return;
            }
        }
    };
    time::timeout(REWRITE_TIMEOUT, rewritten).await.map_err(|_| RepairError::RewriteTimeout)?;

    core.disk_metrics.repair.record_rewrite();
    let fields = [("file", file.as_str().into()), ("copy", (&copy).into())];
    core.log.warn("repaired a file from memory; check the health of the disk", &fields);
    Ok(())
}

/// Ensures that a restart could replace the store, from the WAL or from a peer's snapshot. The
/// member keeps serving meanwhile, and also if there is no source, because most of its data is
/// intact. The error explains why there is no source.
async fn prepare_rebuild(core: &Core) -> Result<(), RepairError> {
    rebuild::check_space(core).await.map_err(RepairError::NoSpace)?;

    let config = core.with_node(|node| node.config().clone());
    let wal = core.with_node(|node| node.synced_wal());
    let in_wal = disk::in_background(move |_| Inspection::can_rebuild_from_wal(&wal, &config));
    if in_wal.await == Ok(true) {
        return Ok(());
    }

    let urls = core.with_node(|node| transfer::peer_urls(node.members(), node.id()));
    if urls.is_empty() {
        return Err(RepairError::NoPeer);
    }

    rebuild::fetch(core, &urls).await.map_err(|failures| RepairError::NoSnapshot { failures })
}
