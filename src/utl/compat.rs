//! Deprecated names and module paths from earlier releases.

norn_alias::reexport! { found = crate::bootstrap }

pub mod arguments {
    pub use crate::cli::arguments::*;
    norn_alias::function! { error = command_error(message: impl std::fmt::Display) -> norn_command::exit::CommandError }
    norn_alias::function! { patience = lock_timeout(line: &norn_command::flags::CommandLine) -> std::time::Duration }
}

pub mod bootstrap {
    pub use crate::data_dir::bootstrap::*;
    norn_alias::ty! { Beginning = InitialLog }
    norn_alias::ty! { Position = LogPosition }
    norn_alias::function! { check_free = check_empty(paths: &norn_files::DataDirPaths) -> Result<(), String> }
    norn_alias::function! { write = write_member(paths: &norn_files::DataDirPaths, initial_log: &InitialLog, from: &crate::bbolt::Database, edits: std::collections::BTreeMap<&str, crate::bbolt::BucketEdit>) -> Result<(), String> }
}

pub mod database {
    pub use crate::bbolt::*;
    norn_alias::ty! { Edit = BucketEdit }
    norn_alias::ty! { Pages = DatabaseFile }
    norn_alias::function! { reason = go_error_message(error: &std::io::Error) -> String }
}

pub mod defrag {
    pub use crate::data_dir::defrag::*;
}

pub mod export {
    pub use crate::data_dir::export::*;
}

pub mod flag_defaults {
    pub use crate::cli::flag_defaults::*;
    norn_alias::function! { grammar = cli_spec(program: &str) -> norn_command::flags::CliSpec }
}

pub mod hash_kv {
    pub use crate::snapshot::hash_kv::*;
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
    norn_alias::function! { parse = parse_version(text: &str) -> Result<Version, String> }
}

pub mod offline_member {
    pub use crate::data_dir::offline_member::*;
    norn_alias::reexport! { Entries = crate::data_dir::offline_member::EntryScope }
    norn_alias::function! { is_of_etcd = is_etcd_dir(place: &norn_files::DataDirPaths) -> bool }
}

pub mod output {
    pub use crate::cli::output::*;
    norn_alias::reexport! { Form = crate::cli::output::OutputFormat }
    norn_alias::function! { hash_kv = format_hash_kv(format: OutputFormat, hash: &norn_mvcc::KvHash) -> String }
    norn_alias::function! { status = format_status(form: OutputFormat, status: &crate::snapshot::status::SnapshotStatus) -> String }
}

pub mod recover {
    pub use crate::data_dir::offline_member::MemberIdentity;
    pub use crate::recovery::*;
    pub use crate::snapshot::restore::BUMP_AFTER_LOSS;
    norn_alias::ty! { Identity = MemberIdentity }
    norn_alias::reexport! { Loss = crate::recovery::DataLoss }
    norn_alias::ty! { Remains = Candidate }
    norn_alias::function! { replace = replace_member(data_dir: &std::path::Path, new: &std::path::Path) -> Result<std::path::PathBuf, String> }
}

pub mod restore {
    pub use crate::snapshot::restore::*;
    norn_alias::ty! { Restore<'a> = RestoreOptions }
    norn_alias::ty! { Restored = RestoredMember }
    norn_alias::function! { open = open_snapshot(path: &std::path::Path, skips_hash_check: bool) -> Result<crate::bbolt::Database, String> }
}

pub mod source {
    pub use crate::data_dir::source::*;
    norn_alias::ty! { Source = SourceDatabase }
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
    pub use crate::snapshot::status::*;
    norn_alias::ty! { Status = SnapshotStatus }
}

mod methods {
    use crate::data_dir::offline_member::OfflineMember;
    norn_alias::method! { crate::data_dir::bootstrap::InitialLog: of_new_cluster = for_new_cluster(name: &str, members: &[norn_node::Member], cluster_version: Option<&str>) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: look_at = open_read_only(place: norn_files::DataDirPaths, entries: crate::data_dir::offline_member::EntryScope, scratch: &std::path::Path) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: change = open_writable(place: norn_files::DataDirPaths) -> Result<Self, String> }
    norn_alias::method! { OfflineMember: ask = call(self: &mut Self, method: norn_node::Method, body: bytes::Bytes) -> Result<bytes::Bytes, String> }
    norn_alias::method! { crate::cli::output::OutputFormat: read = parse(text: &str) -> norn_command::exit::CommandResult<Self> }
    norn_alias::method! { crate::recovery::Candidate: look_at = inspect(path: &std::path::Path, timeout: std::time::Duration) -> Result<Self, String> }
}
