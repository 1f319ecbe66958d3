//! Files of a data directory: sparse copies in memory, and evidence that nothing was changed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const BLOCK: usize = 4096;
const ZEROS: [u8; BLOCK] = [0; BLOCK];

/// All entries below `dir`, relative to it and sorted. Symbolic links are not followed.
pub fn list(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = PathBuf::from(entry.file_name());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            paths.extend(list(&entry.path()).iter().map(|below| name.join(below)));
        }
        paths.push(name);
    }
    paths.sort();
    paths
}

/// The extension of a file, or its name if it has none.
pub fn kind(path: &Path) -> &str {
    path.extension().or(path.file_name()).and_then(|name| name.to_str()).unwrap_or_default()
}

/// The last file of a [`kind`] in `dir` itself.
pub fn newest(dir: &Path, wanted: &str) -> PathBuf {
    let found = list(dir).into_iter().rfind(|p| p.iter().count() == 1 && kind(p) == wanted);
    dir.join(found.unwrap_or_else(|| panic!("no {wanted} file in {}", dir.display())))
}

/// Removes a file, a link or a directory, if it exists.
pub fn remove(path: &Path) {
    match fs::symlink_metadata(path) {
        Ok(entry) if entry.is_dir() => fs::remove_dir_all(path).expect("a removable directory"),
        Ok(_) => fs::remove_file(path).expect("a removable file"),
        Err(_) => {}
    }
}

/// Inode, length and modification time of each file below `dir`. Lock files hold no data.
pub fn file_stamps(dir: &Path) -> BTreeMap<PathBuf, (u64, u64, SystemTime)> {
    let stamp = |path: PathBuf| {
        let entry = fs::symlink_metadata(dir.join(&path)).ok()?;
        let stamp = (entry.ino(), entry.len(), entry.modified().ok()?);
        (!entry.is_dir() && kind(&path) != ".lock").then_some((path, stamp))
    };
    list(dir).into_iter().filter_map(stamp).collect()
}

/// A file's content without its all-zero blocks, which make up most of a WAL segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SparseFile {
    pub len: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl SparseFile {
    pub fn read(path: &Path) -> io::Result<SparseFile> {
        let file = File::open(path)?;
        let mut sparse = SparseFile::default();
        let mut chunk = Vec::new();
        while (&file).take(256 * BLOCK as u64).read_to_end(&mut chunk)? > 0 {
            for block in chunk.chunks(BLOCK) {
                if block != &ZEROS[..block.len()] {
                    sparse.blocks.insert(sparse.len, block.to_vec());
                }
                sparse.len += block.len() as u64;
            }
            chunk.clear();
        }
        Ok(sparse)
    }

    /// Offset after the last byte that is not zero.
    pub fn used_len(&self) -> u64 {
        self.blocks.last_key_value().map_or(0, |(at, block)| {
            at + block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
        })
    }

    /// Offset of the first occurrence of `text` within one block.
    pub fn find(&self, text: &str) -> Option<u64> {
        self.blocks.iter().find_map(|(at, block)| {
            let within = block.windows(text.len()).position(|window| window == text.as_bytes())?;
            Some(at + within as u64)
        })
    }

    pub fn write(&self, path: &Path) {
        let file = File::create(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        for (at, block) in &self.blocks {
            file.write_all_at(block, *at).expect("a write");
        }
        file.set_len(self.len).expect("a length");

        // Makes a later write visible in `file_stamps`, however coarse the file system's clock is.
        file.set_modified(SystemTime::UNIX_EPOCH).expect("a modification time");
    }
}

/// An in-memory copy of a directory. `None` stands for a subdirectory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirImage(pub BTreeMap<PathBuf, Option<SparseFile>>);

impl DirImage {
    pub fn read(dir: &Path) -> DirImage {
        let entry = |path: PathBuf| {
            let full = dir.join(&path);
            let file = (!full.is_dir()).then(|| SparseFile::read(&full).expect("a readable file"));
            (path, file)
        };
        DirImage(list(dir).into_iter().map(entry).collect())
    }

    /// Replaces `dir` with this copy.
    pub fn write(&self, dir: &Path) {
        self.write_part(Path::new(""), dir);
    }

    /// Replaces `to` with one file or directory of this copy.
    pub fn write_part(&self, part: &Path, to: &Path) {
        remove(to);
        if let Some(Some(file)) = self.0.get(part) {
            return file.write(to);
        }

        fs::create_dir_all(to).expect("a directory");
        for (path, file) in &self.0 {
            match (path.strip_prefix(part), file) {
                (Ok(below), Some(file)) => file.write(&to.join(below)),
                (Ok(below), None) => fs::create_dir_all(to.join(below)).expect("a directory"),
                (Err(_), _) => {}
            }
        }
    }
}
