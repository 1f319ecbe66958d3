//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `bootstrap`")]
pub use crate::bootstrap as found;

pub(crate) mod in_arguments {
    #[deprecated(note = "renamed to `command_error`")]
    pub fn error(message: impl std::fmt::Display) -> norn_command::exit::CommandError {
        crate::arguments::command_error(message)
    }
    #[deprecated(note = "renamed to `lock_timeout`")]
    pub fn patience(line: &norn_command::flags::CommandLine) -> std::time::Duration {
        crate::arguments::lock_timeout(line)
    }
}

pub(crate) mod in_bootstrap {
    #[deprecated(note = "renamed to `InitialLog`")]
    pub type Beginning = crate::bootstrap::InitialLog;
    #[deprecated(note = "renamed to `LogPosition`")]
    pub type Position = crate::bootstrap::LogPosition;
    #[deprecated(note = "renamed to `check_empty`")]
    pub fn check_free(paths: &norn_files::DataDirPaths) -> Result<(), String> {
        crate::bootstrap::check_empty(paths)
    }
    #[deprecated(note = "renamed to `write_member`")]
    pub fn write(
        paths: &norn_files::DataDirPaths,
        initial_log: &crate::bootstrap::InitialLog,
        from: &crate::database::Database,
        edits: std::collections::BTreeMap<&str, crate::database::BucketEdit>,
    ) -> Result<(), String> {
        crate::bootstrap::write_member(paths, initial_log, from, edits)
    }
}

pub(crate) mod in_database {
    #[deprecated(note = "renamed to `BucketEdit`")]
    pub type Edit = crate::database::BucketEdit;
    #[deprecated(note = "renamed to `DatabaseFile`")]
    pub type Pages = crate::database::DatabaseFile;
    #[deprecated(note = "renamed to `go_error_message`")]
    pub fn reason(error: &std::io::Error) -> String {
        crate::database::go_error_message(error)
    }
}

pub(crate) mod in_flag_defaults {
    #[deprecated(note = "renamed to `cli_spec`")]
    pub fn grammar(program: &str) -> norn_command::flags::CliSpec {
        crate::flag_defaults::cli_spec(program)
    }
}

pub(crate) mod in_migrate {
    #[deprecated(note = "renamed to `parse_version`")]
    pub fn parse(text: &str) -> Result<crate::migrate::Version, String> {
        crate::migrate::parse_version(text)
    }
}

pub(crate) mod in_offline_member {
    #[deprecated(note = "renamed to `EntryScope`")]
    pub use crate::offline_member::EntryScope as Entries;
    #[deprecated(note = "renamed to `is_etcd_dir`")]
    pub fn is_of_etcd(place: &norn_files::DataDirPaths) -> bool {
        crate::offline_member::is_etcd_dir(place)
    }
}

pub(crate) mod in_output {
    #[deprecated(note = "renamed to `OutputFormat`")]
    pub use crate::output::OutputFormat as Form;
    #[deprecated(note = "renamed to `format_hash_kv`")]
    pub fn hash_kv(format: crate::output::OutputFormat, hash: &norn_mvcc::KvHash) -> String {
        crate::output::format_hash_kv(format, hash)
    }
    #[deprecated(note = "renamed to `format_status`")]
    pub fn status(
        form: crate::output::OutputFormat,
        status: &crate::status::SnapshotStatus,
    ) -> String {
        crate::output::format_status(form, status)
    }
}

pub(crate) mod in_recover {
    #[deprecated(note = "renamed to `MemberIdentity`")]
    pub type Identity = crate::recover::MemberIdentity;
    #[deprecated(note = "renamed to `DataLoss`")]
    pub use crate::recover::DataLoss as Loss;
    #[deprecated(note = "renamed to `Candidate`")]
    pub type Remains = crate::recover::Candidate;
    #[deprecated(note = "renamed to `replace_member`")]
    pub fn replace(
        data_dir: &std::path::Path,
        new: &std::path::Path,
    ) -> Result<std::path::PathBuf, String> {
        crate::recover::replace_member(data_dir, new)
    }
}

pub(crate) mod in_restore {
    #[deprecated(note = "renamed to `RestoreOptions`")]
    pub type Restore<'a> = crate::restore::RestoreOptions<'a>;
    #[deprecated(note = "renamed to `RestoredMember`")]
    pub type Restored = crate::restore::RestoredMember;
    #[deprecated(note = "renamed to `open_snapshot`")]
    pub fn open(
        path: &std::path::Path,
        skips_hash_check: bool,
    ) -> Result<crate::database::Database, String> {
        crate::restore::open_snapshot(path, skips_hash_check)
    }
}

pub(crate) mod in_source {
    #[deprecated(note = "renamed to `SourceDatabase`")]
    pub type Source = crate::source::SourceDatabase;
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

pub(crate) mod in_status {
    #[deprecated(note = "renamed to `SnapshotStatus`")]
    pub type Status = crate::status::SnapshotStatus;
}

#[doc(hidden)]
impl crate::bootstrap::InitialLog {
    #[deprecated(note = "renamed to `for_new_cluster`")]
    pub fn of_new_cluster(
        name: &str,
        members: &[norn_node::Member],
        cluster_version: Option<&str>,
    ) -> Result<crate::bootstrap::InitialLog, String> {
        Self::for_new_cluster(name, members, cluster_version)
    }
}

#[doc(hidden)]
impl crate::offline_member::OfflineMember {
    #[deprecated(note = "renamed to `open_read_only`")]
    pub fn look_at(
        place: norn_files::DataDirPaths,
        entries: crate::offline_member::EntryScope,
        scratch: &std::path::Path,
    ) -> Result<crate::offline_member::OfflineMember, String> {
        Self::open_read_only(place, entries, scratch)
    }
    #[deprecated(note = "renamed to `open_writable`")]
    pub fn change(
        place: norn_files::DataDirPaths,
    ) -> Result<crate::offline_member::OfflineMember, String> {
        Self::open_writable(place)
    }
    #[deprecated(note = "renamed to `call`")]
    pub fn ask(
        &mut self,
        method: norn_node::Method,
        body: bytes::Bytes,
    ) -> Result<bytes::Bytes, String> {
        self.call(method, body)
    }
}

#[doc(hidden)]
impl crate::output::OutputFormat {
    #[deprecated(note = "renamed to `parse`")]
    pub fn read(text: &str) -> norn_command::exit::CommandResult<crate::output::OutputFormat> {
        Self::parse(text)
    }
}

#[doc(hidden)]
impl crate::recover::Candidate {
    #[deprecated(note = "renamed to `inspect`")]
    pub fn look_at(
        path: &std::path::Path,
        timeout: std::time::Duration,
    ) -> Result<crate::recover::Candidate, String> {
        Self::inspect(path, timeout)
    }
}
