//! Classifies the entries of a data directory by their names.

use norn_storage::snap_file::SnapName;
use norn_storage::{DiskError, DiskRead, FileName, identity, placeholder, revlog};
use norn_words::TEMPORARY_INFIX;

use crate::config::Config;
use crate::config::layout::{
    EXPORT_PREFIX, IMPORTED_MARKER, LINEAGE_FILE, PEER_KEYS_FILE, PROVENANCE_FILE,
    TAKEN_OVER_DB_PREFIX, UNUSED_DB_PREFIX,
};

/// Begins the names of the markers that the entry point of a container image keeps in `member`.
pub(super) const IMAGE_PREFIX: &str = "image-";
/// Maximum number of names in one log line. An operator needs examples, not the whole directory.
const UNKNOWN_LISTED_MAX: usize = 20;

/// Whether `path` is a directory: its parent lists it, but it has no file length.
pub(super) fn is_directory(disk: &dyn DiskRead, path: &FileName) -> Result<bool, DiskError> {
    let is_listed = disk.list(&path.parent())?.iter().any(|name| name == path.base());
    Ok(is_listed && disk.len(path)?.is_none())
}

/// Entries of `dir`. A file, or a directory that is absent, has none.
fn list(disk: &dyn DiskRead, dir: &FileName) -> Result<Vec<String>, DiskError> {
    if disk.len(dir)?.is_some() { Ok(Vec::new()) } else { disk.list(dir) }
}

/// Checks that the directories can be listed and that their entries are accessible.
pub(super) fn check_access(disk: &dyn DiskRead, config: &Config) -> Result<(), DiskError> {
    for dir in [&config.wal_dir, &config.rev_dir, &config.snap_dir] {
        for name in disk.list(dir)? {
            disk.len(&dir.join(&name))?;
        }
    }
    Ok(())
}

/// Finds a file that looks like data but that startup would ignore: a backup copied into the
/// directory that older versions had in place of `snap/db`, a member directory at the wrong
/// depth, or what a restore had written when it was killed.
pub(super) fn find_misplaced(
    disk: &dyn DiskRead,
    config: &Config,
    has_wal: bool,
) -> Result<Option<FileName>, DiskError> {
    let db = config.etcd_database_file();
    if let Some(name) = list(disk, &db)?.first() {
        return Ok(Some(db.join(name)));
    }

    if has_wal {
        return Ok(None);
    }

    let root = FileName::new("");
    let member = config.rev_dir.parent();
    let unfinished = format!("{member}{TEMPORARY_INFIX}");
    if let Some(name) = disk.list(&root)?.iter().find(|name| name.starts_with(&unfinished)) {
        return Ok(Some(root.join(name)));
    }

    // Earlier releases restored into `member.new`.
    let candidates = [root, member.join(member.base()), FileName::new(format!("{member}.new"))];
    for dir in candidates.iter().filter(|dir| **dir != member) {
        for name in ["rev/checkpoint", "snap/db"] {
            let file = dir.join(name);
            if is_directory(disk, &file.parent()).unwrap_or(false) && disk.len(&file)?.is_some() {
                return Ok(Some(file));
            }
        }
    }
    Ok(None)
}

/// Finds a file outside the store and the WAL that only a member with a WAL would have written.
pub(super) fn find_member_file(
    disk: &dyn DiskRead,
    config: &Config,
) -> Result<Option<FileName>, DiskError> {
    let identity = config.rev_dir.join(identity::FILE);
    let db = config.etcd_database_file();
    let mut found = Vec::new();

    for file in [identity, config.peer_keys_file()] {
        if disk.len(&file)?.is_some() {
            found.push(file);
        }
    }
    if is_directory(disk, &db)? {
        found.push(db);
    }

    let is_snapshot = |name: &&String| {
        SnapName::parse(name).is_some()
            || name.ends_with(".snap.db")
            || name.starts_with(TAKEN_OVER_DB_PREFIX)
    };
    if let Some(name) = disk.list(&config.snap_dir)?.iter().find(is_snapshot) {
        found.push(config.snap_dir.join(name));
    }

    for dir in config.next_and_old_dirs() {
        if !list(disk, &dir)?.is_empty() {
            found.push(dir);
        }
    }

    Ok(found.into_iter().next())
}

/// Whether the store was imported from `snap/db`. Up to version 0.2.0, only the renamed database
/// shows that, and some versions give the placeholder the same name.
pub(super) fn was_imported(disk: &dyn DiskRead, config: &Config) -> Result<bool, DiskError> {
    let is_database = |name: &String| {
        name.starts_with(TAKEN_OVER_DB_PREFIX)
            && placeholder::is_placeholder(disk, &config.snap_dir.join(name)) != Ok(true)
    };
    Ok(disk.len(&config.imported_marker())?.is_some()
        || disk.list(&config.snap_dir)?.iter().any(is_database))
}

/// Whether a file in the snapshot directory is a temporary file of Norn or etcd.
pub(super) fn is_temporary(name: &str) -> bool {
    const OWN_PREFIXES: [&str; 5] = [
        EXPORT_PREFIX,
        "tmp-received-",
        "partial-received-",
        placeholder::TEMPORARY_NAME,
        placeholder::HEADER_COPY_NAME,
    ];

    let is_etcds = name.strip_prefix("tmp").is_some_and(|rest| rest.parse::<u64>().is_ok());
    let is_of_tool = name.strip_prefix("db").is_some_and(|rest| rest.starts_with(TEMPORARY_INFIX));

    is_etcds || is_of_tool || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether Norn or etcd has written this entry of the WAL's directory.
pub(super) fn is_wal_file(name: &str) -> bool {
    name == IMPORTED_MARKER || [".wal", ".tmp", ".broken"].iter().any(|end| name.ends_with(end))
}

/// Lists entries that neither Norn nor etcd wrote. Startup logs them and leaves them alone.
pub(super) fn find_unknown(
    disk: &dyn DiskRead,
    config: &Config,
) -> Result<Vec<FileName>, DiskError> {
    let mut unknown = Vec::new();
    let mut collect = |dir: &FileName, is_known: &dyn Fn(&str) -> bool| {
        let names = disk.list(dir)?;
        let others = names.iter().filter(|name| !is_known(name) && *name != "lost+found");
        unknown.extend(others.map(|name| dir.join(name)));
        Ok::<(), DiskError>(())
    };

    let Config { wal_dir, snap_dir, rev_dir, .. } = config;
    let ends = |name: &str, endings: &[&str]| endings.iter().any(|end| name.ends_with(end));
    let own =
        [wal_dir, snap_dir, rev_dir, &config.quarantine_dir()].map(|dir| dir.base().to_owned());
    // Data directories are often nested, so another member below this one is not an error.
    let has_member = |name: &str| {
        let names = list(disk, &FileName::new(name).join(snap_dir.as_str()));
        names.is_ok_and(|names| !names.is_empty())
    };

    collect(&FileName::new(""), &|name| {
        !ends(name, &[".db", ".snap", ".wal"]) && !has_member(name)
    })?;
    collect(&rev_dir.parent(), &|name| {
        // The server resumes these transfers, or removes their directories.
        let is_transfer = revlog::TransferId::of_dir(rev_dir, name).is_some();
        let is_own = own.iter().any(|own| own == name);
        let is_of_server = name.starts_with(LINEAGE_FILE) || name.starts_with(IMAGE_PREFIX);
        is_own || is_transfer || is_of_server || name == ".lock"
    })?;
    collect(wal_dir, &is_wal_file)?;
    collect(rev_dir, &|name| revlog::is_own_file(name) || name == identity::FILE)?;
    collect(snap_dir, &|name| {
        let is_database = name == "db"
            || name.starts_with(TAKEN_OVER_DB_PREFIX)
            || name.starts_with(UNUSED_DB_PREFIX);
        is_database
            || name.starts_with(PEER_KEYS_FILE)
            || name.starts_with(PROVENANCE_FILE)
            || ends(name, &[".snap", ".snap.db", ".broken"])
    })?;

    unknown.truncate(UNKNOWN_LISTED_MAX);
    Ok(unknown)
}
