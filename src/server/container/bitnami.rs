//! Translates the settings of Bitnami's image.
//!
//! When Bitnami withdrew its images, many users changed to etcd's own, and kept their volume and
//! some variables. So Bitnami's settings do not prove that Bitnami's image ran last. Where the two
//! images would differ, the store decides: the member continues as it has run so far.

use std::io;
use std::path::{Path, PathBuf};

use norn_go::urls;

use super::access::Access;
use super::data_dir::{BITNAMI_DATA_DIR, has_data, has_store_of_etcd};
use super::error::Refusal;
use super::files::FileSystem;
use super::invocation::{Invocation, User};
use super::mounts::Mounts;
use super::plan::{Restore, ServerStart, Warning};
use super::settings::{Settings, piped_config_file};
use super::variables::Variables;

pub(super) const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";
pub(super) const PASSWORD_FLAG: &str = "initial-root-password-file";
const ALLOW_NO_AUTH: &str = "ALLOW_NONE_AUTHENTICATION";
const START_FROM_SNAPSHOT: &str = "ETCD_START_FROM_SNAPSHOT";
/// Bitnami's image writes the variables with this prefix into a configuration file.
const CONFIG_PREFIX: &str = "ETCD_CFG_";

const UID: u32 = 1001;
const CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";
const INIT_SNAPSHOTS_DIR: &str = "/init-snapshot";

/// In a data directory, this file records that etcd ran there with settings under which it may have
/// ignored the root password. Once Norn has taken the store over, nothing else shows that.
const IGNORES_PASSWORD_MARKER: &str = "member/image-ignores-root-password";

/// For each of these, the variable `NAME_FILE` names a file with the value.
const READ_FROM_FILES: &[&str] = &[
    ALLOW_NO_AUTH,
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_AUTO_TLS",
    "ETCD_CERT_FILE",
    "ETCD_CLIENT_CERT_AUTH",
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_EXTRA_AUTH_FLAGS",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_INIT_SNAPSHOTS_DIR",
    "ETCD_INIT_SNAPSHOT_FILENAME",
    "ETCD_KEY_FILE",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_LOG_LEVEL",
    "ETCD_NAME",
    "ETCD_PEER_AUTO_TLS",
    ROOT_PASSWORD,
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
    START_FROM_SNAPSHOT,
    "ETCD_TRUSTED_CA_FILE",
];

/// Replaces each variable `NAME_FILE` with `NAME`. After an error, the others are still replaced.
pub(super) fn read_variable_files(
    variables: &mut Variables,
    files: &dyn FileSystem,
) -> Result<(), Refusal> {
    let mut result = Ok(());
    for name in READ_FROM_FILES {
        result = result.and(read_variable_file(variables, name, files));
    }

    result
}

/// Replaces the variable `NAME_FILE` with `NAME`, if it is set.
pub(super) fn read_variable_file(
    variables: &mut Variables,
    name: &str,
    files: &dyn FileSystem,
) -> Result<(), Refusal> {
    let file_variable = format!("{name}_FILE");
    let Some(path) = variables.get(&file_variable).map(PathBuf::from) else { return Ok(()) };
    let value = read_value(files, &file_variable, path)?;

    // Spaces may belong to a password.
    let value = if name == ROOT_PASSWORD { &value } else { norn_go::text::trim(&value) };
    variables.set(name, value);
    variables.remove(&file_variable);
    Ok(())
}

fn read_value(files: &dyn FileSystem, variable: &str, path: PathBuf) -> Result<String, Refusal> {
    let variable = variable.to_owned();
    let read_text = || -> io::Result<String> { Ok(norn_go::text::decode(&files.read(&path)?)?) };

    let text = match read_text() {
        Ok(text) => text,
        Err(source) => return Err(Refusal::UnreadableVariableFile { variable, path, source }),
    };

    let line = norn_go::text::single_line(&text).ok_or(Refusal::SeveralLines { variable, path })?;
    Ok(line.to_owned())
}

/// A file for the password counts even if it is empty, so this takes the container's own variables.
pub(super) fn has_variables(variables: &Variables) -> bool {
    let is_set = |name| variables.has(name) || variables.has(&format!("{name}_FILE"));

    is_set(ALLOW_NO_AUTH)
        || is_set(ROOT_PASSWORD)
        || !variables.with_prefix(CONFIG_PREFIX).is_empty()
}

/// Whether a variable says anything about authentication. An empty password counts: its secret may
/// be missing, and the member must not serve without it.
pub(super) fn mentions_authentication(variables: &Variables) -> bool {
    variables.is_defined(ROOT_PASSWORD) || variables.has(ALLOW_NO_AUTH)
}

/// Whether the user expects something of Bitnami's start script.
pub(super) fn expects_start_script(variables: &Variables) -> bool {
    mentions_authentication(variables)
        || variables.is_defined(ALLOW_NO_AUTH)
        || variables.is_yes(START_FROM_SNAPSHOT)
}

pub(super) fn has_mounts(mounts: &Mounts) -> bool {
    mounts.has_mount_under("/bitnami") || mounts.has_mount_under("/opt/bitnami")
}

/// The settings and the data directory of a member. `None` where the settings cannot be read.
type Member<'a> = Option<(&'a Settings, &'a Path)>;

pub(super) struct Bitnami<'a> {
    pub(super) invocation: &'a Invocation,
    pub(super) files: &'a dyn FileSystem,
    pub(super) mounts: &'a Mounts,
}

impl Bitnami<'_> {
    pub(super) fn choose_config_file(&self, start: &mut ServerStart) -> Result<(), Refusal> {
        let unsupported = start.variables.with_prefix(CONFIG_PREFIX);
        if !unsupported.is_empty() {
            let names = unsupported.into_iter().map(|(name, _)| name).collect();
            return Err(Refusal::UnsupportedVariables(names));
        }

        if self.files.is_file(Path::new(CONFIG_FILE)) {
            start.variables.set("ETCD_CONFIG_FILE", CONFIG_FILE);
        }
        Ok(())
    }

    /// Bitnami's image overwrites `ETCD_DATA_DIR`, and etcd's obeys it. If Bitnami's directory is
    /// on a volume, the variable is obeyed only if it leads to the store, or to a volume for the
    /// first one. Returns whether it was removed.
    pub(super) fn reconcile_data_dir(&self, start: &mut ServerStart) -> Result<bool, Refusal> {
        let settings = Settings::read(&start.arguments, &start.variables, self.files);
        if settings.is_none_or(|settings| settings.config_file().is_some()) {
            return Ok(false);
        }
        let Some(named) = start.variables.get("ETCD_DATA_DIR") else { return Ok(false) };

        let named = self.files.resolve(&self.invocation.working_dir.join(named));
        let bitnami = self.files.resolve(Path::new(BITNAMI_DATA_DIR));
        if named == bitnami || !self.mounts.is_on_volume(&bitnami) {
            return Ok(false);
        }

        let has_bitnami_store = has_data(self.files, &bitnami);
        if has_bitnami_store && has_store_of_etcd(self.files, &named) {
            return Err(Refusal::TwoStores { named, bitnami });
        }

        // A member that has run on Norn in the named directory continues there.
        if has_bitnami_store && has_data(self.files, &named) {
            start.warnings.push(Warning::SecondStore { used: named, unused: bitnami });
            return Ok(false);
        }

        let is_new_member = !has_bitnami_store && self.mounts.is_on_volume(&named);
        if is_new_member || has_data(self.files, &named) {
            return Ok(false);
        }

        start.variables.remove("ETCD_DATA_DIR");
        start.warnings.push(Warning::IgnoredDataDir { named });
        Ok(true)
    }

    /// Root becomes Bitnami's user if the data is that user's, so that the volume keeps one owner
    /// and the server gains no privileges. If the server needs a file that only root can use, then
    /// etcd has run as root, and so does the server.
    pub(super) fn choose_user(&self, settings: &Settings, data_dir: &Path) -> Option<User> {
        if self.invocation.user.uid != 0 || !self.mounts.is_on_volume(data_dir) {
            return None;
        }

        let user = User { uid: UID, gid: 0, groups: self.invocation.user.groups.clone() };
        let access = Access { files: self.files, user: &user };
        let absolute = |path: &str| self.files.resolve(&self.invocation.working_dir.join(path));

        // In a named volume, the directories above `member` come from the image, and may be root's.
        let member = data_dir.join("member");
        let mut written = vec![member.clone()];
        written.extend(settings.get("wal-dir").map(absolute));
        written.extend(settings.log_files().into_iter().map(absolute));

        let certificates = data_dir.join("fixtures");
        if self.files.is_dir(&certificates) {
            written.push(certificates);
        }

        let can_run = access.owns(&member)
            && written.iter().all(|path| access.can_write(path))
            && settings.input_files().into_iter().all(|path| access.can_read(&absolute(path)));
        can_run.then_some(user)
    }

    /// `may_be_for_etcd` is whether etcd's image would have found the same store.
    pub(super) fn choose_authentication(
        &self,
        start: &mut ServerStart,
        member: Member<'_>,
        may_be_for_etcd: bool,
    ) -> Result<(), Refusal> {
        if names_password_file(start, member) {
            return Ok(());
        }

        let Some(password) = start.variables.get(ROOT_PASSWORD).map(ToOwned::to_owned) else {
            let is_allowed = start.variables.is_yes(ALLOW_NO_AUTH);
            return if is_allowed { Ok(()) } else { Err(Refusal::NoPassword) };
        };

        start.variables.remove(ROOT_PASSWORD);
        start.variables.remove(ALLOW_NO_AUTH);

        // If Bitnami's image ran with this password, authentication is on already. If etcd's did,
        // turning it on would lock out the clients. So the password can be ignored in both cases.
        if let Some((settings, data_dir)) = member
            && may_be_for_etcd
            && settings.config_file() != Some(CONFIG_FILE)
        {
            let marker = data_dir.join(IGNORES_PASSWORD_MARKER);
            let is_marked = self.files.is_file(&marker);

            if is_marked || has_store_of_etcd(self.files, data_dir) {
                start.marker = (!is_marked).then(|| marker.clone());
                start.warnings.push(Warning::IgnoredPassword { marker });
                return Ok(());
            }
        }

        start.root_password = Some(password);
        Ok(())
    }

    pub(super) fn choose_restore(
        &self,
        start: &mut ServerStart,
        member: Member<'_>,
    ) -> Result<(), Refusal> {
        if start.variables.is_yes("ETCD_DISASTER_RECOVERY") {
            start.warnings.push(Warning::IgnoredDisasterRecovery);
        }

        if !start.variables.is_yes(START_FROM_SNAPSHOT) {
            return Ok(());
        }

        let Some((settings, data_dir)) = member else {
            return self.check_start_without_restore(start);
        };
        if has_data(self.files, data_dir) {
            start.warnings.push(Warning::LeftoverSnapshot);
            return Ok(());
        }

        // A restore starts a new cluster. The variable tends to stay in a compose file, so it must
        // not overrule a state with which an empty member waits for the cluster that exists.
        let state = settings.values().text("initial-cluster-state");
        if state == "auto" {
            return Err(Refusal::SnapshotWithAuto);
        }
        if state == "join" || (state == "existing" && has_other_members(settings)) {
            start.warnings.push(Warning::IgnoredSnapshot);
            return Ok(());
        }
        if settings.get("discovery-srv").or(settings.get("discovery-endpoints")).is_some() {
            return Err(Refusal::SnapshotWithDiscovery);
        }

        // Bitnami's image appends the name, even if it begins with a slash.
        let dir = start.variables.get("ETCD_INIT_SNAPSHOTS_DIR");
        let mut snapshot = dir.unwrap_or(INIT_SNAPSHOTS_DIR.as_ref()).to_owned();
        snapshot.push("/");
        snapshot.push(start.variables.get("ETCD_INIT_SNAPSHOT_FILENAME").unwrap_or_default());

        let snapshot = PathBuf::from(snapshot);
        if !self.files.is_file(&snapshot) {
            return Err(Refusal::NoSnapshot(snapshot));
        }

        let cannot_read = |user| !Access { files: self.files, user }.can_read(&snapshot);
        let needs_root = start.user.as_ref().is_some_and(cannot_read);

        start.restore = Some(Restore { snapshot, needs_root, settings: settings.values().clone() });
        Ok(())
    }

    /// A restore needs the member's settings. Without them, the member may start only if the
    /// directory of the variables has data.
    fn check_start_without_restore(&self, start: &ServerStart) -> Result<(), Refusal> {
        let data_dir = start.variables.get("ETCD_DATA_DIR").unwrap_or(BITNAMI_DATA_DIR.as_ref());
        if has_data(self.files, &self.invocation.working_dir.join(data_dir)) {
            return Ok(());
        }

        match piped_config_file(&start.arguments, &start.variables, self.files) {
            Some(path) => Err(Refusal::SnapshotWithPipe(path)),
            None => Ok(()),
        }
    }
}

/// Whether the user has set Norn's own flag, which takes precedence over Bitnami's variables.
fn names_password_file(start: &ServerStart, member: Member<'_>) -> bool {
    if let Some((settings, _)) = member {
        return settings.has_own_flag(PASSWORD_FLAG);
    }

    start.variables.has("ETCD_INITIAL_ROOT_PASSWORD_FILE")
        || start.arguments.iter().any(|argument| argument.to_string_lossy().contains(PASSWORD_FLAG))
}

fn has_other_members(settings: &Settings) -> bool {
    let members = urls::parse_cluster(settings.get("initial-cluster").unwrap_or_default());
    members.is_ok_and(|members| members.len() > 1)
}
