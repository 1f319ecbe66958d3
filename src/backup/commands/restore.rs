//! `restore`: writes the snapshot of a point in history. The file appears only when it is complete
//! and durable.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use norn_archive::{History, RestoreSummary, Selection};
use norn_command::exit::CommandResult;
use norn_command::temporary::{self, Temporary};
use norn_files::entries;
use norn_go as go;
use norn_membership::{first_revision, shell_word};
use serde_json::json;

use super::print;
use crate::arguments::{Arguments, failure};
use crate::host::{self, LocalFile};
use crate::store::Access;

/// The unfinished output is named after this. It is the same for all outputs, so that any restore
/// into a directory removes what a killed one left there.
const PARTIAL: &str = "nornbackup.part";

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let mut selection = args.selection("to")?;
    selection.has_old_users = args.line.bool("old-users");
    let is_json = args.is_json()?;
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
    print::require_right_clock(&history)?;

    let partial = Temporary::file_beside(&dir.join(PARTIAL)).map_err(invalid)?;
    let file = partial.as_file().try_clone().map_err(invalid)?;
    let file = LocalFile { file, description: name.to_owned() };
    let summary = history.write_snapshot(&file, compact_revision).map_err(failure)?;
    file.file.sync_all().map_err(invalid)?;
    temporary::uninterrupted(|| entries::rename_no_replace(partial.path(), output))
        .map_err(invalid)?;
    entries::sync_dir(dir).map_err(invalid)?;
    host.end_progress();

    if is_json {
        print_json(&history, selection, &summary);
    } else {
        print_text(&history, selection, &summary, name);
    }
    Ok(())
}

fn print_text(history: &History, selection: Selection, summary: &RestoreSummary, file: &str) {
    let file = shell_word(file);
    let compaction = match summary.compacted {
        0 => "not compacted".to_owned(),
        revision => format!("compacted at revision {revision}"),
    };

    println!("Restored {}", print::chosen(history, selection.target));
    println!("Wrote {file}: {}, {compaction}", go::format_size(summary.bytes));
    for note in describe_state(selection, summary) {
        println!("{note}");
    }

    let now = host::now().0;
    let first = first_revision(Duration::from_millis(now), history.highest_revision());
    println!(
        "Next, on one host:\n  nornutl recover {file} --data-dir DATA_DIR\n\
         In etcd's procedure, each member runs this instead, with its --name, --initial-cluster and \
         --initial-advertise-peer-urls:\n  \
         nornutl snapshot restore {file} --data-dir restored.etcd \
         --initial-cluster-token restore-{now} --bump-revision {} --mark-compacted",
        first.revision - history.point().revision,
    );
}

/// Prints what `nornutl recover` needs to know.
fn print_json(history: &History, selection: Selection, summary: &RestoreSummary) {
    let mut notes = vec![format!("The backup has {}", print::chosen(history, selection.target))];
    notes.extend(describe_state(selection, summary));

    let output = json!({
        "timeline": history.timeline(),
        "cluster_id": history.cluster_id(),
        "revision": history.point().revision,
        "time": history.point().time.to_string(),
        "highest_revision": history.highest_revision(),
        "notes": notes,
    });
    println!("{output}");
}

/// The parts of a snapshot that are not exactly as they were at its revision.
fn describe_state(selection: Selection, summary: &RestoreSummary) -> Vec<String> {
    let users = if selection.has_old_users {
        "those of that point, with any access that was revoked later"
    } else {
        "the newest that the backup has"
    };
    let authentication = if summary.is_auth_enabled { "on" } else { "off" };

    let mut notes = vec![
        format!("Users and roles are {users}: authentication is {authentication}."),
        format!("Leases without keys are those of {}.", summary.snapshot),
    ];

    if summary.dropped_alarms > 0 {
        let count = summary.dropped_alarms;
        notes.push(format!("Alarms that were raised then, and are left out: {count}"));
    }
    if summary.unknown_ttls > 0 {
        let count = summary.unknown_ttls;
        notes.push(format!("Leases that got a short TTL, because theirs is unknown: {count}"));
    }
    notes
}
