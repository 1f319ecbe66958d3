//! Applies the mutants in `sim/mutants` to a copy of the workspace.
//!
//! Each file there is a [`Patch`]. A replacement keeps the original behaviour unless its
//! `mutant!(Name)` switch is enabled at run time, so all patches are applied together and the copy
//! is built once. docs/internals/simulator/mutants.md describes the format.

mod copy;
mod patch;

use std::io;
use std::path::{Path, PathBuf};

pub use copy::{write_copy, write_copy_with};
pub use patch::{Detector, Patch, load};

/// Why the mutants could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// A patch file is malformed.
    #[error("{}: {source}", path.display())]
    Parse { path: PathBuf, source: Box<toml::de::Error> },
    /// The source has changed under a patch.
    #[error(
        "{}: this snippet must occur exactly once in {}, but occurs {count} times; update the \
         snippet and its replacement:\n{snippet}",
        patch.display(),
        file.display()
    )]
    Stale { patch: PathBuf, file: PathBuf, count: usize, snippet: String },
    /// Two edits cover the same text.
    #[error(
        "{} and {} edit the same lines of {}; put both switches into one replacement",
        first.display(),
        second.display(),
        file.display()
    )]
    Overlap { first: PathBuf, second: PathBuf, file: PathBuf },
    /// The destination has files that this tool did not write, and would overwrite or delete.
    #[error("{} is neither empty nor a mutated copy; choose another directory", .0.display())]
    ForeignDirectory(PathBuf),
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    |source| Error::Io { path: path.to_owned(), source }
}

/// Root of the checkout that this crate was built from.
fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is in sim/mutate")
}

/// Files under `root/dir` as paths relative to `root`, sorted, without build directories.
fn files(root: &Path, dir: &str) -> Result<Vec<PathBuf>, Error> {
    let dir = root.join(dir);
    let walk = walkdir::WalkDir::new(&dir).sort_by_file_name().into_iter();
    let mut files = Vec::new();
    for entry in walk.filter_entry(|entry| entry.file_name() != "target") {
        let entry = entry.map_err(io::Error::from).map_err(io_error(&dir))?;
        if entry.file_type().is_file() {
            files.push(entry.path().strip_prefix(root).expect("found under root").to_owned());
        }
    }
    Ok(files)
}
