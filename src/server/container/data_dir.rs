//! Chooses the data directory. A member must neither start empty beside the store that it had under
//! another image, nor keep its data outside the volume that is meant for it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::error::{DataDirSetting, Refusal};
use super::files::FileSystem;
use super::mounts::Mounts;
use super::settings::Settings;

pub(super) const BITNAMI_DATA_DIR: &str = "/bitnami/etcd/data";
pub(super) const NORN_DATA_DIR: &str = "/var/lib/norn/default.etcd";

/// The working directory of etcd's image.
const ETCD_WORKING_DIR: &str = "/var/lib/etcd";

/// How many levels below a volume are searched for a store. Two reach Bitnami's directory from a
/// volume at `/bitnami`.
const SEARCH_DEPTH: usize = 2;

#[derive(Debug)]
pub(super) struct DataDir {
    pub(super) path: PathBuf,
    /// Whether the server would use another directory unless it is told.
    pub(super) needs_setting: bool,
}

/// Everything that the choice depends on.
pub(super) struct Placement<'a> {
    pub(super) files: &'a dyn FileSystem,
    pub(super) mounts: &'a Mounts,
    pub(super) settings: &'a Settings,
    pub(super) working_dir: &'a Path,
}

impl Placement<'_> {
    /// `image_default` replaces the server's own default, which is `NAME.etcd` in the working
    /// directory.
    pub(super) fn choose(&self, image_default: Option<&str>) -> Result<DataDir, Refusal> {
        if let Some(named) = self.settings.get("data-dir") {
            let path = self.files.resolve(&self.working_dir.join(named));
            if !has_store(self.files, &path) {
                self.check_named(&path)?;
            }
            return Ok(DataDir { path, needs_setting: false });
        }

        // The server ignores flags and variables beside a configuration file.
        let Some(config_file) = self.settings.config_file() else {
            return self.choose_unnamed(image_default);
        };

        let chosen = self.choose_unnamed(None)?;
        if chosen.needs_setting {
            let config_file = config_file.to_owned();
            return Err(Refusal::ConfigFileLacksDataDir { config_file, data_dir: chosen.path });
        }
        Ok(chosen)
    }

    /// The user has named a directory without a store. On a volume, that is a new member, unless an
    /// image has left this member's data nearby.
    fn check_named(&self, data_dir: &Path) -> Result<(), Refusal> {
        let is_on_volume = self.mounts.is_on_volume(data_dir);
        for store in self.find_stores() {
            if !is_on_volume || self.is_default_of_an_image(&store) {
                let data_dir = data_dir.to_owned();
                return Err(Refusal::StoreElsewhere { data_dir, store, setting: self.setting() });
            }
        }

        match self.intended_dir() {
            Some(intended) if !is_on_volume => {
                let data_dir = data_dir.to_owned();
                Err(Refusal::NotOnVolume { data_dir, intended, setting: self.setting() })
            }
            _ => Ok(()),
        }
    }

    fn choose_unnamed(&self, image_default: Option<&str>) -> Result<DataDir, Refusal> {
        // A server that derives its name also finds the directory of that name by itself.
        if image_default.is_none() && self.derives_name() {
            let mut dirs = self.subdirectories(self.working_dir).into_iter();
            let is_listed_store = |dir: &PathBuf| {
                has_etcd_suffix(dir) && self.is_of_other_member(dir) && has_store(self.files, dir)
            };
            if let Some(path) = dirs.find(is_listed_store) {
                return Ok(DataDir { path, needs_setting: false });
            }
        }

        let server_default = self.working_dir.join(self.own_dir_name());
        let default = image_default.map_or_else(|| server_default.clone(), PathBuf::from);

        if has_store(self.files, &default) {
            // With a derived name, the server would look in another directory.
            let needs_setting = image_default.is_some() || self.derives_name();
            return Ok(DataDir { path: default, needs_setting });
        }

        let path = self.replace_empty_default(default)?;
        let needs_setting = image_default.is_some() || path != server_default;
        Ok(DataDir { path, needs_setting })
    }

    /// Returns the store that another image has left, or else the place for a new one.
    fn replace_empty_default(&self, default: PathBuf) -> Result<PathBuf, Refusal> {
        let is_on_volume = self.mounts.is_on_volume(&default);

        let mut found = None;
        for store in self.find_stores() {
            // If the name is derived, any member's store may be this one's.
            if !self.derives_name() && self.is_of_other_member(&store) {
                continue;
            }

            // With a second store, or an empty volume at the default, only the user knows which
            // directory is meant.
            if found.is_some() || is_on_volume || !self.is_default_of_an_image(&store) {
                let setting = self.setting();
                return Err(Refusal::AmbiguousStore { data_dir: default, store, setting });
            }
            found = Some(store);
        }

        if is_on_volume {
            return Ok(default);
        }
        Ok(found.or_else(|| self.intended_dir()).unwrap_or(default))
    }

    fn find_stores(&self) -> BTreeSet<PathBuf> {
        let volumes = self.mounts.volumes.iter();
        let mut level: Vec<PathBuf> = volumes.map(|volume| volume.path.clone()).collect();

        let mut dirs = level.clone();
        for _ in 0..SEARCH_DEPTH {
            level = level.iter().flat_map(|dir| self.subdirectories(dir)).collect();
            dirs.extend(level.iter().cloned());
        }

        dirs.into_iter().filter(|dir| has_store(self.files, dir)).collect()
    }

    /// Hidden directories are left out, because file servers keep their snapshots in them.
    fn subdirectories(&self, dir: &Path) -> Vec<PathBuf> {
        let paths = self.files.list(dir).into_iter().map(|name| dir.join(name));
        paths.filter(|path| !is_hidden(path) && self.files.is_dir(path)).collect()
    }

    /// The most likely data directory on a volume that is evidently meant for the data.
    fn intended_dir(&self) -> Option<PathBuf> {
        let own_dir_name = self.own_dir_name();
        let defaults = [
            PathBuf::from(BITNAMI_DATA_DIR),
            Path::new(ETCD_WORKING_DIR).join(&own_dir_name),
            PathBuf::from(NORN_DATA_DIR),
            Path::new("/").join(&own_dir_name),
        ];
        if let Some(default) = defaults.into_iter().find(|dir| self.mounts.is_on_volume(dir)) {
            return Some(default);
        }

        let mut writable = self.mounts.volumes.iter().filter(|volume| volume.is_writable);
        let volume = writable.find(|volume| self.is_meant_for_data(&volume.path))?;
        Some(volume.path.join(own_dir_name))
    }

    /// The name alone is evident only if it has both words: `/data` and `/etcd-certs` may be for
    /// other files. The directories of members that share the volume are not such files.
    fn is_meant_for_data(&self, volume: &Path) -> bool {
        if !is_named_for_data(volume) {
            return false;
        }

        let path = volume.to_string_lossy();
        if path.contains("etcd") && path.contains("data") {
            return true;
        }

        let mut entries = self.files.list(volume).into_iter().map(PathBuf::from);
        entries.all(|entry| {
            is_hidden(&entry) || has_etcd_suffix(&entry) || entry == Path::new("lost+found")
        })
    }

    /// Whether one of the images keeps this member's data there if nothing names a directory.
    fn is_default_of_an_image(&self, dir: &Path) -> bool {
        dir == Path::new(BITNAMI_DATA_DIR)
            || dir == Path::new(NORN_DATA_DIR)
            || dir.ends_with(self.own_dir_name())
    }

    /// Members that share a volume have a directory each, which is named after them.
    fn is_of_other_member(&self, dir: &Path) -> bool {
        let dir_name = file_name(dir);
        let member_name = dir_name.strip_suffix(".etcd").unwrap_or(&dir_name);

        let entries = self.settings.get("initial-cluster").unwrap_or_default().split(',');
        let mut listed = entries.filter_map(|entry| entry.split_once('='));
        dir_name != self.own_dir_name() && listed.any(|(name, _)| name == member_name)
    }

    /// With `auto` or `join`, the server finds its name in the list of members.
    fn derives_name(&self) -> bool {
        matches!(self.settings.get("initial-cluster-state"), Some("auto" | "join"))
            && self.settings.get("initial-cluster").is_some()
            && self.settings.get("name").is_none()
    }

    fn own_dir_name(&self) -> String {
        format!("{}.etcd", self.settings.get("name").unwrap_or("default"))
    }

    fn setting(&self) -> DataDirSetting {
        match self.settings.config_file() {
            Some(path) => DataDirSetting::ConfigFile(path.to_owned()),
            None => DataDirSetting::FlagOrVariable,
        }
    }
}

/// Whether `dir` has the data of a member of etcd or Norn. A directory that this user cannot enter
/// counts if its name suggests that.
fn has_store(files: &dyn FileSystem, dir: &Path) -> bool {
    let is_denied = |path: &Path| {
        files.metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };

    let member = dir.join("member");
    if is_denied(&member) {
        return files.is_dir(dir) && is_named_for_data(dir);
    }

    let parts = [member.join("snap"), member.join("wal")];
    parts.iter().any(|part| files.is_dir(part) || is_denied(part))
}

/// Like [`has_store`], but the directories of a store are not enough. They can be left from a first
/// start that failed, or be the mount point of a volume for the WAL.
pub(super) fn has_data(files: &dyn FileSystem, dir: &Path) -> bool {
    let parts = ["member/rev", "member/snap", "member/wal"].map(|part| dir.join(part));
    let is_visible = parts.iter().any(|part| files.is_dir(part));
    let mut names = parts.iter().flat_map(|part| files.list(part));

    has_store(files, dir) && (!is_visible || names.any(|name| name != "lost+found"))
}

/// Whether `dir` has a store that Norn has neither taken over nor restored.
pub(super) fn has_store_of_etcd(files: &dyn FileSystem, dir: &Path) -> bool {
    let is_taken_over = files.is_dir(&dir.join("member/rev"));
    let is_restored = files.is_file(&dir.join("member/lineage.json"));

    has_data(files, dir) && !is_taken_over && !is_restored
}

fn is_named_for_data(dir: &Path) -> bool {
    let name = file_name(dir);
    !dir.starts_with("/etc") && (name.contains("data") || name.contains("etcd"))
}

fn has_etcd_suffix(path: &Path) -> bool {
    file_name(path).ends_with(".etcd")
}

fn is_hidden(path: &Path) -> bool {
    file_name(path).starts_with('.')
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
