//! What `nornutl` does to a stopped member's disk, and what `nornctl` reads from a running one.

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::time::timeout;
use norn_files::DataDirPaths;
use norn_membership::{Advice, Lineage, Source, first_revision};
use norn_server::platform::runtime::net::{Stream, address};
use norn_server::platform::runtime::simulated::Host;
use norn_storage::MemDisk;
use norn_utl::bbolt::Database;
use norn_utl::data_dir::offline_member::EntryScope;
use norn_utl::data_dir::source::SourceDatabase;
use norn_utl::recovery::Candidate;
use norn_utl::snapshot::restore::RestoreOptions;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster_tier::auto::deployment::Entry;
use crate::cluster_tier::backups::copy_to_disk;
use crate::cluster_tier::channel::CLIENT_PORT;
use crate::event_log::history::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tool {
    /// `nornutl recover` on the directory.
    Recover,
    /// The same, with `--rehearsal`.
    Rehearse,
    /// `nornutl snapshot restore` on a snapshot of it, with the flags that `nornbackup` prints.
    Restore,
}

/// Makes the disk of the member `name` of a new cluster, from the data on another disk. `now` is
/// the Unix time by the tool's clock.
pub(super) fn new_cluster(
    tool: Tool,
    from: &MemDisk,
    name: &str,
    members: &[Entry],
    token: &str,
    now: Duration,
) -> Result<MemDisk, Failure> {
    // The tool is another process. With tiny knobs, it would fill its WAL a few bytes at a time.
    let _production = norn_knobs::randomize(0, 0);

    let convert = || -> Result<MemDisk, Box<dyn std::error::Error>> {
        let scratch = tempfile::tempdir()?;
        let old = scratch.path().join("old");
        let new = scratch.path().join("new");
        norn_files::copy_to_dir(from, &old)?;

        let exported = SourceDatabase::from_path(&old, EntryScope::All, Duration::ZERO)?;
        let database = Database::from_file(&exported.path)?;

        let mut source = Candidate::from_path(&old, Duration::ZERO)?.source();
        if tool == Tool::Restore {
            source = as_in_snapshot(source);
        }

        let first = first_revision(now, source.revision).revision;
        let bump_revision = u64::try_from(first - source.revision)?;
        source.first_revision = Some(first);
        source.epoch = Some(first);
        source.is_recovery = tool == Tool::Recover;

        let lineage = Lineage {
            source: Some(source),
            is_rehearsal: tool == Tool::Rehearse,
            ..Lineage::default()
        };

        let urls = members.iter().map(|entry| (entry.name.clone(), vec![entry.url()]));
        let cluster: BTreeMap<String, Vec<String>> = urls.collect();
        let options =
            RestoreOptions { name, cluster: &cluster, token, bump_revision, mark_compacted: true };
        options.restore_with(&database, lineage, &DataDirPaths::new(&new))?;

        let mut disk = MemDisk::new();
        copy_to_disk(&new, "", &mut disk)?;
        Ok(disk)
    };

    convert()
        .map_err(|error| Failure::new("A member's directory can be recovered.", error.to_string()))
}

/// The part of a directory's description that a snapshot has too.
fn as_in_snapshot(directory: Source) -> Source {
    Source { members: directory.members, revision: directory.revision, ..Source::default() }
}

/// The advice of the process on a machine. `None`: all is well, or it does not respond.
pub(super) async fn advice(host: Host) -> Option<Advice> {
    let exchange = async {
        let mut stream = Stream::connect(&format!("{}:{CLIENT_PORT}", address(host))).await.ok()?;
        stream.write_all(b"GET /norn/advice HTTP/1.0\r\n\r\n").await.ok()?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;

        let (_, body) = response.split_once("\r\n\r\n")?;
        serde_json::from_str(body).ok()?
    };

    timeout(REQUEST_TIMEOUT, exchange).await.ok()?
}
