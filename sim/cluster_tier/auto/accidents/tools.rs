//! What `nornutl` does to a stopped member's disk, and what `nornctl` reads from a running one.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use madsim::time::timeout;
use norn_files::DataDirPaths;
use norn_harness::failure::Failure;
use norn_membership::{Advice, first_revision};
use norn_server::platform::runtime::net::{Stream, address};
use norn_server::platform::runtime::simulated::Host;
use norn_storage::MemDisk;
use norn_utl::bbolt::Database;
use norn_utl::data_dir::offline_member::EntryScope;
use norn_utl::data_dir::source::SourceDatabase;
use norn_utl::recovery;
use norn_utl::snapshot::restore::{RestoreOptions, last_revision};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster_tier::auto::deployment::Entry;
use crate::cluster_tier::backups::copy_to_disk;
use crate::cluster_tier::channel::CLIENT_PORT;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tool {
    /// `nornutl recover` on the directory.
    Recover,
    /// The same, with `--separate`.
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

    let new = NewCluster { name, members, token, now };
    let convert = || -> Result<MemDisk, Box<dyn Error>> {
        let scratch = tempfile::tempdir()?;
        let old_dir = scratch.path().join("old");
        let new_dir = scratch.path().join("new");
        norn_files::copy_to_dir(from, &old_dir)?;

        match tool {
            Tool::Recover => new.recover(&old_dir, &new_dir, &[])?,
            Tool::Rehearse => new.recover(&old_dir, &new_dir, &["--separate"])?,
            Tool::Restore => new.restore(&old_dir, &new_dir)?,
        }

        let mut disk = MemDisk::new();
        copy_to_disk(&new_dir, "", &mut disk)?;
        Ok(disk)
    };

    convert()
        .map_err(|error| Failure::new("A member's directory can be recovered.", error.to_string()))
}

struct NewCluster<'a> {
    name: &'a str,
    members: &'a [Entry],
    token: &'a str,
    now: Duration,
}

impl NewCluster<'_> {
    /// Runs the product's own command, with its comparison and its plan.
    fn recover(&self, from: &Path, to: &Path, flags: &[&str]) -> Result<(), Box<dyn Error>> {
        let entry = |entry: &Entry| format!("{}={}", entry.name, entry.url());
        let list: Vec<String> = self.members.iter().map(entry).collect();

        let mut words = vec![
            from.display().to_string(),
            "--yes".to_owned(),
            format!("--data-dir={}", to.display()),
            format!("--name={}", self.name),
            format!("--initial-cluster={}", list.join(",")),
            format!("--initial-cluster-token={}", self.token),
        ];
        words.extend(flags.iter().map(|flag| (*flag).to_owned()));

        Ok(recovery::run_silently(&words, self.now).map_err(|error| error.message)?)
    }

    fn restore(&self, from: &Path, to: &Path) -> Result<(), Box<dyn Error>> {
        let exported = SourceDatabase::from_path(from, EntryScope::All, Duration::ZERO)?;
        let database = Database::from_file(&exported.path)?;

        let last = last_revision(&database)?;
        let urls = self.members.iter().map(|entry| (entry.name.clone(), vec![entry.url()]));
        let options = RestoreOptions {
            name: self.name,
            cluster: &urls.collect::<BTreeMap<_, _>>(),
            token: self.token,
            bump_revision: u64::try_from(first_revision(self.now, last).revision - last)?,
            mark_compacted: true,
        };

        options.restore_at(&database, &DataDirPaths::new(to), self.now)?;
        Ok(())
    }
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
