//! Carries out a plan. It makes no decisions of its own.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::SystemTime;

use norn_files::entries;
use norn_go as go;
use norn_server::config::{MemberConfig, default_host};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Gid, Uid};

use super::bitnami_jobs::{expired_snapshots, snapshot_name};
use super::error::ExecuteError;
use super::files::RealFileSystem;
use super::invocation::User;
use super::plan::{Client, Endpoints, NORND, Plan, Restore, ServerStart, SnapshotJob};
use super::variables::Variables;

/// Returns only after an error, or when a job is done. Otherwise it replaces this process.
pub(super) fn execute(plan: Plan) -> Result<(), ExecuteError> {
    // As the first process of a container, this one would otherwise ignore a request to stop.
    go::exit_on_signals_as_init(go::Handled::None);

    match plan {
        Plan::Command { program, arguments, variables } => {
            Err(exec(command(&program, &variables).args(arguments)))
        }
        Plan::Server(start) => start_server(*start),
        Plan::HealthCheck { client, endpoint } => {
            Err(exec(nornctl(&client, &endpoint).args(["endpoint", "health"])))
        }
        Plan::Snapshot(job) => save_snapshot(&job),
    }
}

fn start_server(mut start: ServerStart) -> Result<(), ExecuteError> {
    for warning in &start.warnings {
        eprintln!("warning: {warning}");
    }

    if let Some(restore) = start.restore.take_if(|restore| restore.needs_root) {
        restore_snapshot(&restore, &start.variables)?;
    }

    // The files that follow must belong to the server's user.
    if let Some(user) = &start.user {
        change_user(user).map_err(|source| ExecuteError::ChangeUser { uid: user.uid, source })?;
    }

    if let Some(path) = start.marker {
        create_marker(&path).map_err(|source| ExecuteError::Marker { path, source })?;
    }

    if let Some(restore) = &start.restore {
        restore_snapshot(restore, &start.variables)?;
    }

    // The file must stay open until the server has inherited it.
    let password_file = start.root_password.as_deref().map(write_to_memory).transpose();
    let password_file = password_file.map_err(ExecuteError::PasswordFile)?;
    if let Some(file) = &password_file {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        start.variables.set("ETCD_INITIAL_ROOT_PASSWORD_FILE", path);
    }

    let server = std::env::current_exe().unwrap_or_else(|_| NORND.into());
    Err(exec(command(&server, &start.variables).arg0(start.process_name).args(start.arguments)))
}

/// Keeps the supplementary groups. These calls affect one thread, and this process has only one.
fn change_user(user: &User) -> io::Result<()> {
    let gid = Gid::from_raw(user.gid);
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;

    let uid = Uid::from_raw(user.uid);
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(())
}

fn create_marker(path: &Path) -> io::Result<()> {
    entries::create_file(path)?.sync_all()?;
    entries::sync_dir(entries::parent(path))
}

/// A file in memory needs no writable directory, and ends with the process. Unlike a pipe, the
/// server can read it more than once.
fn write_to_memory(password: &OsStr) -> io::Result<File> {
    let mut file = File::from(memfd_create("root-password", MemfdFlags::empty())?);
    file.write_all(password.as_encoded_bytes())?;
    Ok(file)
}

/// `nornutl` creates the member with one rename, so the next start repeats a restore that was
/// interrupted.
fn restore_snapshot(restore: &Restore, variables: &Variables) -> Result<(), ExecuteError> {
    let config = MemberConfig::from_flags_with_host(&restore.settings, default_host::detect())
        .map_err(|error| ExecuteError::RestoreSettings(Box::new(error)))?;

    let arguments = restore_arguments(&restore.snapshot, &config);
    let status = run(command(&sibling("nornutl"), variables).args(arguments))?;
    if !status.success() {
        return Err(ExecuteError::Restore { snapshot: restore.snapshot.clone(), status });
    }
    Ok(())
}

/// Each member restores the snapshot with the list and the token that all of them have, so they
/// form one cluster.
pub(super) fn restore_arguments(snapshot: &Path, config: &MemberConfig) -> Vec<OsString> {
    let mut flags: Vec<(&str, OsString)> = vec![
        ("--data-dir", config.data_dir.clone().into()),
        ("--name", config.name.clone().into()),
        ("--initial-cluster", config.initial_cluster_text.clone().into()),
        ("--initial-cluster-token", config.token.clone().into()),
        ("--initial-advertise-peer-urls", config.advertise_peer_urls.join(",").into()),
    ];
    if let Some(wal_dir) = &config.wal_dir {
        flags.push(("--wal-dir", wal_dir.into()));
    }

    let mut arguments = vec!["snapshot".into(), "restore".into(), snapshot.into()];
    for (flag, value) in flags {
        arguments.extend([flag.into(), value]);
    }
    arguments
}

fn save_snapshot(job: &SnapshotJob) -> Result<(), ExecuteError> {
    let dir_error = |action, path: &Path, source| ExecuteError::SnapshotDir {
        action,
        path: path.to_owned(),
        source,
    };
    std::fs::create_dir_all(&job.dir).map_err(|source| dir_error("create", &job.dir, source))?;

    let endpoint = find_healthy_endpoint(job)?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let path = job.dir.join(snapshot_name(&go::timestamp(now)));

    let status = run(nornctl(&job.client, &endpoint).args(["snapshot", "save"]).arg(&path))?;
    if !status.success() {
        return Err(ExecuteError::Save { path, status });
    }

    for expired in expired_snapshots(job, &path, &RealFileSystem) {
        std::fs::remove_file(&expired).map_err(|source| dir_error("remove", &expired, source))?;
    }
    Ok(())
}

fn find_healthy_endpoint(job: &SnapshotJob) -> Result<String, ExecuteError> {
    for endpoint in list_endpoints(&job.endpoints)? {
        if run(nornctl(&job.client, &endpoint).args(["endpoint", "health"]))?.success() {
            return Ok(endpoint);
        }
    }

    Err(ExecuteError::NoHealthyEndpoint)
}

fn list_endpoints(endpoints: &Endpoints) -> Result<Vec<String>, ExecuteError> {
    match endpoints {
        Endpoints::Url(url) => Ok(vec![url.clone()]),
        Endpoints::Pods { scheme, stateful_set, domain, port } => {
            let found = (domain.as_str(), 0).to_socket_addrs();
            let found = found
                .map_err(|source| ExecuteError::UnknownDomain { domain: domain.clone(), source })?;
            let addresses: BTreeSet<IpAddr> = found.map(|address| address.ip()).collect();

            // A pod that is being replaced has no address, so the ordinals can have a gap.
            let ordinals = 0..=addresses.len();
            let url = |ordinal| format!("{scheme}://{stateful_set}-{ordinal}.{domain}:{port}");
            Ok(ordinals.map(url).collect())
        }
    }
}

fn nornctl(client: &Client, endpoint: &str) -> Command {
    let mut nornctl = command(&sibling("nornctl"), &client.variables);
    nornctl.env("ETCDCTL_ENDPOINTS", endpoint).args(&client.flags);
    nornctl
}

/// The program beside this one, or else the one in `PATH`.
fn sibling(name: &str) -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name(name));
    beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| name.into())
}

fn command(program: &impl AsRef<OsStr>, variables: &Variables) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(variables.iter());
    command
}

fn run(command: &mut Command) -> Result<ExitStatus, ExecuteError> {
    let status = command.status();
    status.map_err(|source| ExecuteError::Run { program: command.get_program().into(), source })
}

fn exec(command: &mut Command) -> ExecuteError {
    let source = command.exec();
    ExecuteError::Run { program: command.get_program().into(), source }
}
