//! Finds temporary files that a member has not deleted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_tests::{Server, files, poll};

use crate::chaos::problem::Problem;

/// Time for a checkpoint or a transfer that is in progress to end.
const GRACE: Duration = Duration::from_secs(5);
/// A WAL keeps a preallocated segment and a recycled one, named `<number>.tmp`.
const SPARE_SEGMENTS_MAX: usize = 2;

pub(crate) fn check(server: &Server) -> Result<(), Problem> {
    let mut files = Vec::new();
    let is_clean = poll::within(GRACE, || {
        files = temporary(files::list(&server.data_dir()));
        files.is_empty().then_some(())
    });
    is_clean.ok_or_else(|| Problem::LeftoverFiles { member: server.setup.name.clone(), files })
}

/// The temporary ones among the paths of a data directory.
fn temporary(mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
    let is_spare = |path: &Path| {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        path.starts_with("member/wal") && stem.parse::<u64>().is_ok()
    };
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.contains("tmp") && !path.starts_with("member/quarantine")
    });
    if paths.iter().filter(|path| is_spare(path)).count() <= SPARE_SEGMENTS_MAX {
        paths.retain(|path| !is_spare(path));
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spare_segments_and_quarantined_files_are_exempt() {
        let count = |names: &[&str]| {
            temporary(names.iter().map(|name| Path::new("member").join(name)).collect()).len()
        };
        assert_eq!(count(&["snap/db", "wal/0.tmp", "wal/1.tmp", "quarantine/1-rev/a.tmp"]), 0);
        assert_eq!(count(&["snap/tmp-received-1", "snap/db.tmp.7", "rev/1.tmp", "wal.tmp"]), 4);
        assert_eq!(count(&["wal/0.tmp", "wal/1.tmp", "wal/2.tmp"]), 3);
    }
}
