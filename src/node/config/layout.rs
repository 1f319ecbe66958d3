//! Names of a member's files that [`Config`] does not list. `docs/reference/file-formats.md`
//! describes them.

use std::collections::BTreeMap;

use norn_storage::{DiskError, DiskRead, FileName};

use crate::config::Config;

/// Prefix of the name that an etcd database gets once it has been taken over.
pub(crate) const TAKEN_OVER_DB_PREFIX: &str = "old-etcd-db-at-entry-";
/// Prefix of the name that a database gets when the store is newer.
pub(crate) const UNUSED_DB_PREFIX: &str = "unused-db-at-entry-";

/// Name of the marker that the store was imported from a database.
pub(crate) const IMPORTED_MARKER: &str = "norn-imported";

/// Name of [`Config::peer_keys_file`].
pub(crate) const PEER_KEYS_FILE: &str = "peer-keys.json";
/// Name of [`Config::provenance_file`].
pub(crate) const PROVENANCE_FILE: &str = "provenance.json";

/// The beginning of the name of an exported database. The rest is a number that is not reused.
pub(crate) const EXPORT_PREFIX: &str = "tmp-export-";

/// Name of the file beside the store in which the host records where the cluster comes from.
pub const LINEAGE_FILE: &str = "lineage.json";

impl Config {
    /// The file in which etcd keeps its database. Norn imports it, and keeps no file there.
    pub fn etcd_database_file(&self) -> FileName {
        self.snap_dir.join("db")
    }

    /// The file in which the host keeps its own key and those of its peers. It is written at the
    /// first start, so it also shows that the directory was used.
    pub fn peer_keys_file(&self) -> FileName {
        self.snap_dir.join(PEER_KEYS_FILE)
    }

    /// The file in which the host records where the store comes from.
    pub fn provenance_file(&self) -> FileName {
        self.snap_dir.join(PROVENANCE_FILE)
    }

    /// The file into which the host puts a peer's database when
    /// [`crate::Inspection::missing_state`] asks for one. It must get this name only when it is
    /// complete and durable.
    pub fn fetched_database_file(&self) -> FileName {
        self.snap_dir.join("norn-fetched.db")
    }

    /// The directory for damaged and replaced files: see [`norn_storage::quarantine`].
    pub fn quarantine_dir(&self) -> FileName {
        self.rev_dir.parent().join("quarantine")
    }

    /// The database that a leader sent with the snapshot of this entry.
    pub(crate) fn received_database_file(&self, index: u64) -> FileName {
        self.snap_dir.join(&format!("{index:016x}.snap.db"))
    }

    /// The received databases that exist, by the index of their snapshot.
    pub(crate) fn received_databases(
        &self,
        disk: &dyn DiskRead,
    ) -> Result<BTreeMap<u64, FileName>, DiskError> {
        let parse_index =
            |name: &String| u64::from_str_radix(name.strip_suffix(".snap.db")?, 16).ok();
        let names = disk.list(&self.snap_dir)?;

        let indexes = names.iter().filter_map(parse_index);
        Ok(indexes.map(|index| (index, self.received_database_file(index))).collect())
    }

    /// Directories of the next store while a snapshot is installed, and of the previous one.
    pub(crate) fn next_and_old_dirs(&self) -> [FileName; 2] {
        ["next", "old"].map(|name| FileName::new(format!("{}.{name}", self.rev_dir)))
    }

    /// A marker that makes the next start verify every revision before it decides.
    pub(crate) fn verify_marker(&self) -> FileName {
        self.rev_dir.join("verify")
    }

    /// A marker that a majority holds other data than this store. It is among the store's files, so
    /// whatever replaces the store removes it.
    pub fn contradicted_marker(&self) -> FileName {
        self.rev_dir.join("contradicted")
    }

    /// Marks a store that a snapshot has replaced without a proof that it continues the store.
    pub fn replaced_marker(&self) -> FileName {
        self.rev_dir.join("replaced")
    }

    /// A marker that a replay of the whole WAL may not yield the member's data: etcd can be started
    /// on a database without a WAL. The marker is in the WAL directory, to outlive the store.
    pub(crate) fn imported_marker(&self) -> FileName {
        self.wal_dir.join(IMPORTED_MARKER)
    }

    /// A marker that the WAL lacks entries which this member has acknowledged. It is in the WAL
    /// directory, so it disappears when the operator restores the right one. etcd ignores names
    /// with this suffix.
    pub(crate) fn lost_entries_marker(&self) -> FileName {
        self.wal_dir.join("lost-entries.broken")
    }
}
