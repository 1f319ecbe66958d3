//! `restore`: writes the snapshot of a point in history. The file appears only when it is complete
//! and durable.

use std::io::{self, ErrorKind};
use std::path::Path;

use norn_archive::History;
use norn_command::exit::CommandResult;
use norn_command::temporary::{self, Temporary};
use norn_files::entries;
use norn_go as go;

use super::print;
use crate::arguments::{Arguments, failure};
use crate::host::{self, LocalFile};
use crate::store::Access;

/// The unfinished output is named after this. It is the same for all outputs, so that any restore
/// into a directory removes what a killed one left there.
const PARTIAL: &str = "nornbackup.part";

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let selection = args.selection("to")?;
    let compact_revision = args.positive("compact-revision")?;

    let name = args.required("output")?;
    let output = Path::new(name);
    let dir = entries::parent(Path::new(name));
    let invalid = |error: io::Error| match error.kind() {
        ErrorKind::AlreadyExists => args.invalid("output", "it exists, and is never overwritten"),
        _ => args.invalid("output", error),
    };
    if output.symlink_metadata().is_ok() {
        return Err(invalid(ErrorKind::AlreadyExists.into()));
    }
    if matches!(name, "" | "-") || name.ends_with('/') || !dir.is_dir() {
        return Err(args.invalid("output", "expected a new file in an existing directory"));
    }

    temporary::remove_on_abnormal_exit();
    temporary::remove_abandoned(&dir.join(PARTIAL));
    // The output's file system has space for a database, whereas TMPDIR may be in memory.
    let (archive, host) = args.archive_with(Access::Read, dir.to_owned())?;
    let history = History::load(&archive, selection).await.map_err(failure)?;

    let partial = Temporary::file_beside(&dir.join(PARTIAL)).map_err(invalid)?;
    let file = partial.as_file().try_clone().map_err(invalid)?;
    let file = LocalFile { file, description: name.to_owned() };
    let summary = history.write_snapshot(&file, compact_revision).map_err(failure)?;
    file.file.sync_all().map_err(invalid)?;
    temporary::uninterrupted(|| entries::rename_no_replace(partial.path(), output))
        .map_err(invalid)?;
    entries::sync_dir(dir).map_err(invalid)?;
    host.end_progress();

    println!("Restored {}", print::chosen(&history, selection.target));
    let compaction = match summary.compacted {
        0 => "not compacted".to_owned(),
        revision => format!("compacted at revision {revision}"),
    };
    let name = print::shell_word(name);
    println!("Wrote {name}: {}, {compaction}", go::format_size(summary.bytes));
    println!(
        "Users, roles and leases without keys are those of {}: authentication is {}. Repeat any \
         later change to them.",
        summary.snapshot,
        if summary.is_auth_enabled { "on" } else { "off" },
    );
    if summary.dropped_alarms > 0 {
        println!("Alarms that were raised then, and are left out: {}", summary.dropped_alarms);
    }
    if summary.unknown_ttls > 0 {
        println!(
            "Leases that got a short TTL, because theirs is unknown: {}",
            summary.unknown_ttls
        );
    }

    println!(
        "Next, for each member, with its --name, --initial-cluster and \
         --initial-advertise-peer-urls (with the state auto or join, for one member alone):\n  \
         nornutl snapshot restore {name} --data-dir restored.etcd \
         --initial-cluster-token restore-{} --bump-revision {} --mark-compacted",
        host::now().0,
        summary.revision_bump,
    );
    Ok(())
}
