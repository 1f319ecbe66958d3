//! Why an entry point ends without running its program.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use norn_server::config::ConfigError;

/// The exit codes of a shell that cannot find or cannot run a command.
const NOT_FOUND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;

/// Where the user can name the data directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataDirSetting {
    #[error("--data-dir or ETCD_DATA_DIR")]
    FlagOrVariable,
    #[error("data-dir in {0}")]
    ConfigFile(String),
}

/// Settings and volumes with which a start could lose data, or serve without authentication.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the volumes are unknown, because /proc/self/mountinfo cannot be read: {0}. Mount /proc"
    )]
    UnknownMounts(#[source] io::Error),
    #[error(
        "{data_dir} has no data, but a volume has a store in {store}. Set {setting} to that, or \
         move it away to start empty"
    )]
    StoreElsewhere { data_dir: PathBuf, store: PathBuf, setting: DataDirSetting },
    #[error(
        "{data_dir} has no data, but a volume has a store in {store}. Set {setting} to the \
         directory that you mean"
    )]
    AmbiguousStore { data_dir: PathBuf, store: PathBuf, setting: DataDirSetting },
    #[error(
        "{data_dir} is not on a volume, so it would be lost with the container. Set {setting} to \
         {intended}, or mount the volume there"
    )]
    NotOnVolume { data_dir: PathBuf, intended: PathBuf, setting: DataDirSetting },
    #[error(
        "{config_file} names no directory, and the default is not the right one. Add \"data-dir: \
         {data_dir}\""
    )]
    ConfigFileLacksDataDir { config_file: String, data_dir: PathBuf },
    #[error(
        "there are two stores: etcd's image would use {named}, which ETCD_DATA_DIR names, and \
         Bitnami's would use {bitnami}. Remove the variable to use the second, or replace it with \
         --data-dir to use the first"
    )]
    TwoStores { named: PathBuf, bitnami: PathBuf },
    #[error("{variable} names {path}, which cannot be read: {source}. Mount a readable file there")]
    UnreadableVariableFile { variable: String, path: PathBuf, source: io::Error },
    #[error("{variable} names {path}, which has text after its first line. Leave only the value")]
    SeveralLines { variable: String, path: PathBuf },
    #[error(
        "{} would be ignored. Use etcd's variables instead, such as ETCD_NAME for ETCD_CFG_NAME",
        .0.join(" ")
    )]
    UnsupportedVariables(Vec<String>),
    #[error(
        "these settings require a password. Set ETCD_ROOT_PASSWORD, or \
         ALLOW_NONE_AUTHENTICATION=yes to do without authentication"
    )]
    NoPassword,
    #[error(
        "ETCD_START_FROM_SNAPSHOT is set, but {0} is not a file. Mount the snapshot in \
         ETCD_INIT_SNAPSHOTS_DIR, and name it in ETCD_INIT_SNAPSHOT_FILENAME"
    )]
    NoSnapshot(PathBuf),
    #[error(
        "ETCD_START_FROM_SNAPSHOT needs the list of members, which discovery provides only later. \
         Set ETCD_INITIAL_CLUSTER instead"
    )]
    SnapshotWithDiscovery,
    #[error(
        "ETCD_START_FROM_SNAPSHOT needs the member's settings, but {0} is not a regular file, so \
         only the server can read it. Save the configuration in a file"
    )]
    SnapshotWithPipe(String),
    #[error(
        "with the cluster state \"auto\", it is unclear whether this member should restore the \
         snapshot or join the others. If all members have lost their data, set \
         ETCD_INITIAL_CLUSTER_STATE=new for this start, with each member's ETCD_NAME and peer \
         URLs. Otherwise remove ETCD_START_FROM_SNAPSHOT"
    )]
    SnapshotWithAuto,
    #[error("ETCD_SNAPSHOT_HISTORY_LIMIT is {0:?}. Set it to the number of old snapshots to keep")]
    InvalidHistoryLimit(String),
}

/// Why no plan was made, or why it could not be carried out.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExecuteError {
    #[error("nornd is not started: {0}")]
    Refused(#[from] Refusal),
    #[error("the working directory is unknown: {0}. Name one that exists")]
    WorkingDir(#[source] io::Error),
    #[error("{program}: {source}")]
    Run { program: PathBuf, source: io::Error },
    #[error(
        "nornd is not started: the data directory belongs to UID {uid}, and root cannot become it: \
         {source}. Run the container as that user"
    )]
    ChangeUser { uid: u32, source: io::Error },
    #[error("nornd is not started: cannot create {path}: {source}. Make its directory writable")]
    Marker { path: PathBuf, source: io::Error },
    #[error("nornd is not started: cannot pass the root password to it: {0}")]
    PasswordFile(#[source] io::Error),
    #[error("nornd is not started, and no snapshot is restored: {0}")]
    RestoreSettings(#[source] Box<ConfigError>),
    #[error(
        "nornd is not started: {snapshot} could not be restored ({status}). Correct the error \
         above. If the data directory has only lost+found, mount its volume one level higher"
    )]
    Restore { snapshot: PathBuf, status: ExitStatus },
    #[error("no snapshot is saved: cannot resolve {domain}: {source}. Check ETCD_CLUSTER_DOMAIN")]
    UnknownDomain { domain: String, source: io::Error },
    #[error("no snapshot is saved, because no endpoint is healthy: see the errors above")]
    NoHealthyEndpoint,
    #[error("{path} could not be saved ({status}): see the error above")]
    Save { path: PathBuf, status: ExitStatus },
    #[error("cannot {action} {path}: {source}. Mount a writable volume at ETCD_SNAPSHOTS_DIR")]
    SnapshotDir { action: &'static str, path: PathBuf, source: io::Error },
}

impl ExecuteError {
    pub(super) fn exit_code(&self) -> i32 {
        match self {
            ExecuteError::Run { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                NOT_FOUND
            }
            ExecuteError::Run { .. } => NOT_EXECUTABLE,
            _ => 1,
        }
    }
}
