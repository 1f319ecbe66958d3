//! The files that are open for reads. At the limit, the least recently used one is closed.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use norn_storage::FileName;

#[derive(Debug)]
pub(super) struct OpenReaders {
    files: HashMap<FileName, OpenFile>,
    files_max: usize,
    /// Number of reads so far, which orders the uses.
    uses: u64,
}

#[derive(Debug)]
struct OpenFile {
    file: Arc<File>,
    last_use: u64,
}

impl OpenReaders {
    pub(super) fn new(files_max: usize) -> OpenReaders {
        OpenReaders { files: HashMap::new(), files_max, uses: 0 }
    }

    pub(super) fn get_or_open(
        &mut self,
        name: &FileName,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        self.uses += 1;
        if let Some(known) = self.files.get_mut(name) {
            known.last_use = self.uses;
            return Ok(Arc::clone(&known.file));
        }

        if self.files.len() >= self.files_max {
            self.close_least_recent();
        }

        let file = Arc::new(open()?);
        self.files.insert(name.clone(), OpenFile { file: Arc::clone(&file), last_use: self.uses });
        Ok(file)
    }

    pub(super) fn close(&mut self, name: &FileName) {
        self.files.remove(name);
    }

    /// Closes the files whose names start with `prefix`.
    pub(super) fn close_under(&mut self, prefix: &str) {
        self.files.retain(|name, _| !name.as_str().starts_with(prefix));
    }

    /// Closes the least recently used file. The search takes less time than the `open` that follows
    /// it.
    fn close_least_recent(&mut self) {
        let oldest = self.files.iter().min_by_key(|(_, known)| known.last_use);

        if let Some(name) = oldest.map(|(name, _)| name.clone()) {
            self.files.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_in_use_stays_open_while_many_others_are_read() {
        let mut readers = OpenReaders::new(3);
        let mut opened = Vec::new();

        for name in ["hot", "a", "hot", "b", "hot", "c", "hot", "d", "hot", "a"] {
            let open = || {
                opened.push(name);
                tempfile::tempfile()
            };
            readers.get_or_open(&FileName::new(name), open).unwrap();
            assert!(readers.files.len() <= 3);
        }

        assert_eq!(opened, ["hot", "a", "b", "c", "d", "a"]);
    }
}
