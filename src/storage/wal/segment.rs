//! Names of segments, and which of them to read.

use serde::{Deserialize, Serialize};

use crate::disk::{DiskRead, FileName};

use super::WalError;

/// `<sequence>-<index>.wal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SegmentName {
    pub(super) sequence: u64,
    /// First raft index that may be in the file.
    pub(super) index: u64,
}

impl SegmentName {
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let hex = |digits: &str| {
            let is_plain =
                digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
            if is_plain { u64::from_str_radix(digits, 16).ok() } else { None }
        };
        Some(SegmentName { sequence: hex(sequence)?, index: hex(index)? })
    }

    pub(super) fn file(self, dir: &FileName) -> FileName {
        FileName::new(format!("{dir}/{:016x}-{:016x}.wal", self.sequence, self.index))
    }
}

/// All segments of a directory, by sequence.
pub(super) fn list(disk: &dyn DiskRead, dir: &FileName) -> Result<Vec<SegmentName>, WalError> {
    let mut names: Vec<_> =
        disk.list(dir)?.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort_unstable();
    Ok(names)
}

/// Index of the first segment to read for entries after `index`: the last one that may hold the
/// next entry. Checks that sequences are consecutive from there on.
pub(super) fn find_start_segment(
    names: &[SegmentName],
    dir: &FileName,
    index: u64,
) -> Result<usize, WalError> {
    let at = names.iter().rposition(|name| name.index <= index);
    let at = at.ok_or_else(|| WalError::NotFound { dir: dir.clone(), index })?;

    for pair in names[at..].windows(2) {
        if pair[1].sequence != pair[0].sequence.wrapping_add(1) {
            let before = pair[0].sequence;
            let after = pair[1].sequence;
            return Err(WalError::Gap { dir: dir.clone(), before, after });
        }
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_names_match_etcd() {
        let name = SegmentName { sequence: 10, index: 0x1234 };
        let file = name.file(&FileName::new("member/wal"));
        assert_eq!(file.as_str(), "member/wal/000000000000000a-0000000000001234.wal");
        assert_eq!(SegmentName::parse(file.base()), Some(name));
        for other in [
            "0.tmp",
            "a-b.wal",
            "000000000000000a-0000000000001234.wal.broken",
            "+00000000000000a-0000000000001234.wal",
        ] {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}
