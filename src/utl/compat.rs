//! Deprecated names, module paths and signatures from earlier releases.

norn_alias::reexport! { found = crate::bootstrap }

pub mod arguments {
    pub use crate::cli::arguments::*;
    norn_alias::function! { error = command_error(message: impl std::fmt::Display) -> norn_command::exit::CommandError }
    norn_alias::function! { patience = lock_timeout(line: &norn_command::flags::CommandLine) -> std::time::Duration }
}

pub mod bootstrap {
    use crate::bbolt::{BucketEdit, Database};
    use crate::data_dir;
    pub use crate::data_dir::bootstrap::*;
    use norn_files::DataDirPaths;
    use std::{collections::BTreeMap, path::Path};
    norn_alias::ty! { Beginning = InitialLog }
    norn_alias::ty! { Position = LogPosition }
    norn_alias::function! { check_empty = data_dir::bootstrap::check_empty(paths: &DataDirPaths) -> Result<(), String> }
    norn_alias::function! { check_free = data_dir::bootstrap::check_empty(paths: &DataDirPaths) -> Result<(), String> }
    norn_alias::function! { rename = data_dir::bootstrap::rename(from: &Path, to: &Path) -> Result<(), String> }
    norn_alias::function! { write = data_dir::bootstrap::write_member(paths: &DataDirPaths, initial_log: &InitialLog, from: &Database, edits: BTreeMap<&str, BucketEdit>) -> Result<(), String> }
    norn_alias::function! { write_member = data_dir::bootstrap::write_member(paths: &DataDirPaths, initial_log: &InitialLog, from: &Database, edits: BTreeMap<&str, BucketEdit>) -> Result<(), String> }
    norn_alias::method! { InitialLog: for_new_cluster = from_members(name: &str, members: &[norn_node::Member], cluster_version: Option<&str>) -> Result<Self, String> }
    norn_alias::method! { InitialLog: of_new_cluster = from_members(name: &str, members: &[norn_node::Member], cluster_version: Option<&str>) -> Result<Self, String> }
}

pub mod database {
    pub use crate::{bbolt::*, files::go_error_message};
    use std::{collections::BTreeMap, path::Path};
    norn_alias::ty! { Edit = BucketEdit }
    norn_alias::ty! { Pages = DatabaseFile }
    norn_alias::function! { copy = crate::bbolt::copy(from: &norn_storage::bbolt::BoltReader<DatabaseFile>, to: &Path, edits: BTreeMap<&str, BucketEdit>) -> Result<(), String> }
    norn_alias::function! { reason = go_error_message(error: &std::io::Error) -> String }
    norn_alias::method! { Database: open = from_file(path: &Path) -> Result<Self, String> }
    norn_alias::method! { Database: verify = verify_checksum(self: &Self, path: &Path) -> Result<(), String> }
}

pub mod defrag {
    norn_alias::function! { defragment = crate::data_dir::defrag::defragment(place: norn_files::DataDirPaths, timeout: std::time::Duration) -> Result<(), String> }
}

pub mod export {
    pub use crate::data_dir::export::Exported;
    norn_alias::function! { export = crate::data_dir::export::export(from: norn_files::DataDirPaths, to: &norn_files::DataDirPaths, timeout: std::time::Duration) -> Result<Exported, String> }
}

pub mod flag_defaults {
    pub use crate::cli::flag_defaults::*;
    norn_alias::function! { grammar = cli_spec(program: &str) -> norn_command::flags::CliSpec }
}

pub mod hash_kv {
    norn_alias::function! { hash_kv = crate::snapshot::hash_kv::hash_kv(database: &crate::bbolt::Database, revision: i64) -> Result<norn_mvcc::KvHash, String> }
}

pub mod lock {
    use norn_files::{DataDirPaths, lock::DirectoryLock};
    #[derive(Debug)]
    pub struct Lock {
        _directory: DirectoryLock,
    }
    impl Lock {
        pub fn take(place: &DataDirPaths, timeout: std::time::Duration) -> Result<Lock, String> {
            Ok(Lock { _directory: DirectoryLock::for_tool(place, timeout)? })
        }
    }
}

pub mod migrate {
    pub use crate::data_dir::migrate::*;
    norn_alias::function! { parse = crate::data_dir::migrate::parse_version(text: &str) -> Result<Version, String> }
    norn_alias::function! { parse_version = crate::data_dir::migrate::parse_version(text: &str) -> Result<Version, String> }
    norn_alias::method! { Migration: run = execute(self: &Self) -> Result<(), String> }
}

pub mod offline_member {
    pub use crate::data_dir::offline_member::*;
    use {bytes::Bytes, norn_files::DataDirPaths, norn_node::Method, std::path::Path};
    norn_alias::reexport! { Entries = crate::data_dir::offline_member::EntryScope }
    norn_alias::function! { is_of_etcd = is_etcd_dir(place: &DataDirPaths) -> bool }
    norn_alias::method! { OfflineMember: ask = request(self: &mut Self, method: Method, body: Bytes) -> Result<Bytes, String> }
    norn_alias::method! { OfflineMember: call = request(self: &mut Self, method: Method, body: Bytes) -> Result<Bytes, String> }
    norn_alias::method! { OfflineMember: change = writable(place: DataDirPaths) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: export = export_database(self: &mut Self) -> Result<std::path::PathBuf, String> }
    norn_alias::method! { OfflineMember: look_at = read_only(place: DataDirPaths, entries: EntryScope, scratch: &Path) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: open_read_only = read_only(place: DataDirPaths, entries: EntryScope, scratch: &Path) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: open_writable = writable(place: DataDirPaths) -> Result<Self, String> }
}

pub mod output {
    pub use crate::cli::output::*;
    norn_alias::reexport! { Form = crate::cli::output::OutputFormat }
    norn_alias::function! { hash_kv = format_hash_kv(format: OutputFormat, hash: &norn_mvcc::KvHash) -> String }
    norn_alias::function! { status = format_status(form: OutputFormat, status: &crate::snapshot::status::SnapshotStatus) -> String }
    norn_alias::method! { OutputFormat: read = parse(text: &str) -> norn_command::exit::CommandResult<Self> }
}

pub mod recover {
    pub use crate::data_dir::offline_member::MemberIdentity;
    pub use crate::recovery::{Candidate, DataLoss};
    pub use crate::snapshot::restore::BUMP_AFTER_LOSS;
    use std::{path::Path, path::PathBuf, time::Duration};
    norn_alias::ty! { Identity = MemberIdentity }
    norn_alias::reexport! { Loss = crate::recovery::DataLoss }
    norn_alias::ty! { Remains = Candidate }
    norn_alias::function! { choose = crate::recovery::choose(all: &[Candidate]) -> Result<(&Candidate, DataLoss), String> }
    norn_alias::function! { replace = crate::recovery::replace_member(data_dir: &Path, new: &Path) -> Result<PathBuf, String> }
    norn_alias::function! { replace_member = crate::recovery::replace_member(data_dir: &Path, new: &Path) -> Result<PathBuf, String> }
    norn_alias::method! { Candidate: inspect = from_path(path: &Path, timeout: Duration) -> Result<Self, String> }
    norn_alias::method! { Candidate: look_at = from_path(path: &Path, timeout: Duration) -> Result<Self, String> }
}

pub mod restore {
    pub use crate::snapshot::restore::{RestoreOptions, RestoredMember};
    use {crate::bbolt::Database, crate::snapshot, std::path::Path};
    norn_alias::ty! { Restore<'a> = RestoreOptions }
    norn_alias::ty! { Restored = RestoredMember }
    norn_alias::function! { last_revision = snapshot::restore::last_revision(database: &Database) -> Result<i64, String> }
    norn_alias::function! { open = snapshot::restore::open_snapshot(path: &Path, skips_hash_check: bool) -> Result<Database, String> }
    norn_alias::function! { open_snapshot = snapshot::restore::open_snapshot(path: &Path, skips_hash_check: bool) -> Result<Database, String> }
    norn_alias::method! { RestoreOptions<'_>: run = restore(self: &Self, from: &Database, to: &norn_files::DataDirPaths) -> Result<RestoredMember, String> }
}

pub mod source {
    pub use crate::data_dir::source::*;
    norn_alias::ty! { Source = SourceDatabase }
    norn_alias::method! { SourceDatabase: open = from_path(path: &std::path::Path, entries: crate::data_dir::offline_member::EntryScope, timeout: std::time::Duration) -> Result<Self, String> }
    #[deprecated(note = "use `norn_command::temporary::Temporary`")]
    pub fn scratch_dir() -> Result<tempfile::TempDir, String> {
        use std::os::unix::fs::PermissionsExt as _;
        let private = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix("nornutl-").permissions(private).tempdir();
        dir.map_err(|error| format!("{}: {error}", std::env::temp_dir().display()))
    }
    #[deprecated(note = "use `norn_command::temporary::Temporary`")]
    pub fn scratch() -> Result<tempfile::TempDir, String> {
        #[allow(deprecated)]
        scratch_dir()
    }
}

pub mod status {
    pub use crate::snapshot::status::SnapshotStatus;
    norn_alias::ty! { Status = SnapshotStatus }
    norn_alias::function! { status = crate::snapshot::status::status(database: &crate::bbolt::Database) -> Result<SnapshotStatus, String> }
}
