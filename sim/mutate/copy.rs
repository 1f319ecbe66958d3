//! Writes and updates the mutated copy of the workspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::patch::{apply_all, load};
use crate::{Error, files, io_error, workspace};

/// What a build reads. Crates include pages of the manual as doc tests, and tests include the
/// files for a deployment.
const INPUTS: [&str; 10] = [
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "deploy",
    "docs",
    "fuzz",
    "proto",
    "sim",
    "src",
    "tests",
];
/// Marks a directory as a copy, and is locked while the copy is updated.
const MARKER: &str = ".norn-mutate";
const DEPENDENCY: &str =
    "\n[dependencies.norn-planted]\nworkspace = true\nfeatures = [\"switch\"]\n";

/// Makes `dir` a copy of the workspace with all mutants applied. Files that are up to date are not
/// touched, so cargo rebuilds only what has changed.
///
/// # Errors
/// A patch no longer applies, `dir` has other content, or a file cannot be read or written.
pub fn write_copy(dir: &Path) -> Result<(), Error> {
    write_copy_with(dir, apply_all(&load()?)?)
}

/// Like [`write_copy`], but with other content for the files in `mutated`, instead of the patches.
///
/// # Errors
/// `dir` has other content, or a file cannot be read or written.
pub fn write_copy_with(dir: &Path, mut mutated: BTreeMap<PathBuf, String>) -> Result<(), Error> {
    add_dependencies(&mut mutated)?;
    let _lock = lock(dir)?;
    for input in INPUTS {
        let sources: BTreeSet<_> = files(workspace(), input)?.into_iter().collect();
        for file in &sources {
            let content = match mutated.remove(file) {
                Some(text) => text.into_bytes(),
                None => fs::read(workspace().join(file)).map_err(io_error(file))?,
            };
            let path = dir.join(file);
            write_if_changed(&path, &content).map_err(io_error(&path))?;
        }
        for removed in files(dir, input)?.into_iter().filter(|file| !sources.contains(file)) {
            let path = dir.join(removed);
            fs::remove_file(&path).map_err(io_error(&path))?;
        }
    }
    Ok(())
}

/// Makes every package with a mutated file depend on the switch.
fn add_dependencies(mutated: &mut BTreeMap<PathBuf, String>) -> Result<(), Error> {
    let manifest_of = |file: &PathBuf| {
        let mut manifests = file.ancestors().map(|dir| dir.join("Cargo.toml"));
        manifests.find(|manifest| workspace().join(manifest).is_file())
    };
    let mut manifests: BTreeSet<_> = mutated.keys().filter_map(manifest_of).collect();
    manifests.remove(Path::new("sim/planted/Cargo.toml"));
    for manifest in manifests {
        let text = fs::read_to_string(workspace().join(&manifest)).map_err(io_error(&manifest))?;
        mutated.insert(manifest, text + DEPENDENCY);
    }
    Ok(())
}

/// Claims `dir` for the copy. Waits while another process updates it.
fn lock(dir: &Path) -> Result<File, Error> {
    fs::create_dir_all(dir).map_err(io_error(dir))?;
    let marker = dir.join(MARKER);
    let is_empty = fs::read_dir(dir).map_err(io_error(dir))?.next().is_none();
    if !is_empty && !marker.exists() {
        return Err(Error::ForeignDirectory(dir.to_owned()));
    }
    let file = File::create(&marker).map_err(io_error(&marker))?;
    file.lock().map_err(io_error(&marker))?;
    Ok(file)
}

fn write_if_changed(path: &Path, content: &[u8]) -> std::io::Result<()> {
    if fs::read(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    fs::create_dir_all(path.parent().expect("a file has a directory"))?;
    fs::write(path, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_restores_changed_files_removes_stale_ones_and_leaves_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let path = |file: &str| dir.path().join(file);
        let modified = || fs::metadata(path("src/raft/log.rs")).unwrap().modified().unwrap();
        write_copy(dir.path()).unwrap();
        let before = modified();
        fs::write(path("src/raft/stale.rs"), "").unwrap();
        fs::write(path("src/raft/Cargo.toml"), "").unwrap();

        write_copy(dir.path()).unwrap();
        assert_eq!(modified(), before);
        assert!(!path("src/raft/stale.rs").exists());
        assert!(fs::read_to_string(path("src/raft/Cargo.toml")).unwrap().ends_with(DEPENDENCY));
        assert!(fs::read_to_string(path("src/raft/log.rs")).unwrap().contains("mutant!("));
    }

    #[test]
    fn a_directory_with_other_content_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("README.md"), "mine").unwrap();
        assert!(matches!(write_copy(dir.path()), Err(Error::ForeignDirectory(_))));
        assert_eq!(fs::read_to_string(dir.path().join("README.md")).unwrap(), "mine");
    }
}
