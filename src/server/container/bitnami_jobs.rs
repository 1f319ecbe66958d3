//! The scripts of Bitnami's image that are clients: the health check, and the backup job.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use norn_go::urls;

use super::bitnami::{self, ROOT_PASSWORD};
use super::error::Refusal;
use super::files::FileSystem;
use super::invocation::Invocation;
use super::plan::{Client, Endpoints, Plan, SnapshotJob};
use super::variables::Variables;

const SNAPSHOTS_DIR: &str = "/snapshots";
const SNAPSHOT_PREFIX: &str = "db-";
/// By default, Bitnami's job keeps one snapshot besides the new one.
const HISTORY_LIMIT: usize = 1;

pub(super) fn health_check(
    invocation: &Invocation,
    files: &dyn FileSystem,
) -> Result<Plan, Refusal> {
    let mut variables = invocation.variables.clone();
    bitnami::read_variable_files(&mut variables, files)?;

    let endpoint = own_url(&variables);
    Ok(Plan::HealthCheck { client: client_of_own_member(variables, &endpoint, files), endpoint })
}

pub(super) fn snapshot(invocation: &Invocation, files: &dyn FileSystem) -> Result<Plan, Refusal> {
    let mut variables = invocation.variables.clone();
    bitnami::read_variable_files(&mut variables, files)?;

    let dir = PathBuf::from(variables.get("ETCD_SNAPSHOTS_DIR").unwrap_or(SNAPSHOTS_DIR.as_ref()));
    let history_limit = match variables.text("ETCD_SNAPSHOT_HISTORY_LIMIT") {
        Some(text) => text.trim().parse().map_err(|_| Refusal::InvalidHistoryLimit(text))?,
        None => HISTORY_LIMIT,
    };

    let url = own_url(&variables);
    let pods = variables.text("MY_STS_NAME").zip(variables.text("ETCD_CLUSTER_DOMAIN"));
    let Some((stateful_set, domain)) = pods else {
        let client = client_of_own_member(variables, &url, files);
        let endpoints = Endpoints::Url(url);
        return Ok(Plan::Snapshot(SnapshotJob { client, endpoints, dir, history_limit }));
    };

    // The CronJob of Bitnami's chart names no URL, and shows by its files that the members use TLS.
    let tls_files = ["ETCD_CERT_FILE", "ETCD_TRUSTED_CA_FILE"];
    let uses_tls = url.starts_with("https:")
        || tls_files.iter().any(|name| existing_file(&variables, name, files).is_some());

    let scheme = if uses_tls { "https" } else { "http" };
    let port = urls::address(&url).rsplit_once(':').map_or("2379", |(_, port)| port).to_owned();
    let endpoints = Endpoints::Pods { scheme, stateful_set, domain, port };

    let client = client(variables, uses_tls, files);
    Ok(Plan::Snapshot(SnapshotJob { client, endpoints, dir, history_limit }))
}

/// The name of a snapshot, such as `db-2026-11-21_08-45`, from a timestamp in RFC 3339.
pub(super) fn snapshot_name(timestamp: &str) -> String {
    let minute = &timestamp[.."2026-11-21T08:45".len()];
    format!("{SNAPSHOT_PREFIX}{}", minute.replace('T', "_").replace(':', "-"))
}

/// The files to remove once `saved` is complete: old snapshots, and what killed jobs have left.
/// That one stays even if the clock is behind.
pub(super) fn expired_snapshots(
    job: &SnapshotJob,
    saved: &Path,
    files: &dyn FileSystem,
) -> Vec<PathBuf> {
    let is_own = |name: &OsString| name.to_string_lossy().starts_with(SNAPSHOT_PREFIX);
    let paths = files.list(&job.dir).into_iter().filter(is_own).map(|name| job.dir.join(name));
    let others = paths.filter(|path| path != saved && files.is_file(path));

    // An incomplete file must not take the place of a snapshot in the history.
    let (incomplete, complete): (BTreeSet<_>, BTreeSet<_>) =
        others.partition(|path| path.extension().is_some_and(|extension| extension == "part"));

    // A later job may still be writing its file.
    let abandoned = incomplete.into_iter().filter(|path| path.as_path() < saved);
    complete.into_iter().rev().skip(job.history_limit).chain(abandoned).collect()
}

fn own_url(variables: &Variables) -> String {
    let urls = variables.text("ETCD_ADVERTISE_CLIENT_URLS");
    let urls = urls.or_else(|| variables.text("ETCD_LISTEN_CLIENT_URLS"));

    let first = urls.as_deref().and_then(|urls| urls.split(',').next());
    first.unwrap_or("http://127.0.0.1:2379").to_owned()
}

fn client_of_own_member(mut variables: Variables, url: &str, files: &dyn FileSystem) -> Client {
    let uses_tls = url.starts_with("https:");

    // Without a CA, the member's own certificate cannot be verified.
    if uses_tls && !variables.has("ETCD_TRUSTED_CA_FILE") {
        variables.set("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true");
    }

    client(variables, uses_tls, files)
}

/// The credentials are variables, so that the list of processes does not show the password.
fn client(mut variables: Variables, uses_tls: bool, files: &dyn FileSystem) -> Client {
    if let Some(password) = variables.get(ROOT_PASSWORD).map(ToOwned::to_owned) {
        variables.set("ETCDCTL_USER", "root");
        variables.set("ETCDCTL_PASSWORD", password);
    }

    let tls_files = [
        ("ETCD_CERT_FILE", "ETCDCTL_CERT"),
        ("ETCD_KEY_FILE", "ETCDCTL_KEY"),
        ("ETCD_TRUSTED_CA_FILE", "ETCDCTL_CACERT"),
    ];
    for (server_name, client_name) in tls_files {
        if uses_tls && let Some(path) = existing_file(&variables, server_name, files) {
            variables.set(client_name, path);
        }
    }

    let extra_flags = variables.text("ETCD_EXTRA_AUTH_FLAGS").unwrap_or_default();
    let words = extra_flags.split([' ', ',', ';']).filter(|word| !word.is_empty());
    let flags: Vec<String> = words.map(str::to_owned).collect();

    // The client rejects a setting that is both a flag and a variable.
    for flag in flags.iter().filter_map(|word| word.strip_prefix("--")) {
        let name = flag.split_once('=').map_or(flag, |(name, _)| name);
        variables.remove(&format!("ETCDCTL_{}", name.to_ascii_uppercase().replace('-', "_")));

        // This flag has its own password.
        if name == "user" {
            variables.remove("ETCDCTL_PASSWORD");
        }
    }

    Client { flags, variables }
}

/// Bitnami's chart names some files that it does not mount, and its scripts skip those.
fn existing_file(variables: &Variables, name: &str, files: &dyn FileSystem) -> Option<OsString> {
    let path = variables.get(name)?;
    files.is_file(Path::new(path)).then(|| path.to_owned())
}
