//! The names of objects. They contain only numbers, so that every writer derives the same ones.

use std::fmt;

use super::pack::PACK_LENGTHS;

/// Identifies a snapshot within its timeline. The order is that of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// The last segment that was durable when the snapshot was requested. A replay starts after it.
    pub(crate) anchor: u64,
    /// The time of the request, in Unix milliseconds.
    pub(crate) requested_ms: u64,
}

/// The name of an object, relative to the archive's root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// A segment of the log: timeline and sequence number.
    Segment(u32, u64),
    /// The manifest of a snapshot: timeline and snapshot.
    Manifest(u32, SnapshotId),
    /// A chunk of a snapshot: timeline, snapshot and index.
    Chunk(u32, SnapshotId, u32),
    /// A pack of segments: timeline, and the first and last sequence number.
    Pack(u32, u64, u64),
}

/// Segments in one directory: three hours of a busy cluster.
const SEGMENTS_PER_DIRECTORY: u64 = 10_000;
/// Numbers above these are not ours. The limits let callers add to them without overflow.
const TIMELINE_MAX: u32 = 1 << 30;
pub(super) const SEQUENCE_MAX: u64 = 1 << 62;

impl Name {
    /// The inverse of `to_string`. `None`: no object of an archive has this name.
    pub fn parse(text: &str) -> Option<Name> {
        let parts: Vec<&str> = text.splitn(5, '/').collect();
        let [timeline, kind, directory, file] = parts[..] else { return None };
        let timeline = timeline.strip_prefix("timeline-")?.parse().ok();
        let timeline = timeline.filter(|number| *number <= TIMELINE_MAX)?;

        let sequence =
            |text: &str| text.parse().ok().filter(|number| (1..=SEQUENCE_MAX).contains(number));
        let name = if kind == "log" {
            Name::Segment(timeline, sequence(file)?)
        } else if kind == "packs" {
            let (first, last) = file.split_once('-')?;
            let first: u64 = sequence(first)?;
            let last: u64 = sequence(last)?;
            let is_aligned = |len: &u64| first + len - 1 == last && last.is_multiple_of(*len);
            if !PACK_LENGTHS.iter().any(is_aligned) {
                return None;
            }
            Name::Pack(timeline, first, last)
        } else {
            let (anchor, time) = directory.split_once('-')?;
            let id = SnapshotId { anchor: sequence(anchor)?, requested_ms: time.parse().ok()? };
            match file {
                "manifest" => Name::Manifest(timeline, id),
                index => Name::Chunk(timeline, id, index.parse().ok()?),
            }
        };

        // Each object has one spelling.
        (name.to_string() == text).then_some(name)
    }

    /// The number of the object's timeline.
    pub(crate) fn timeline(self) -> u32 {
        let (Name::Segment(timeline, _)
        | Name::Manifest(timeline, _)
        | Name::Chunk(timeline, ..)
        | Name::Pack(timeline, ..)) = self;
        timeline
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timeline-{}/", self.timeline())?;
        let snapshot = |id: &SnapshotId| format!("snapshots/{:012}-{}", id.anchor, id.requested_ms);
        match self {
            Name::Segment(_, sequence) => {
                write!(f, "log/{:08}/{sequence:012}", sequence / SEGMENTS_PER_DIRECTORY)
            }
            Name::Pack(_, first, last) => {
                write!(f, "packs/{:08}/{first:012}-{last:012}", first / SEGMENTS_PER_DIRECTORY)
            }
            Name::Manifest(_, id) => write!(f, "{}/manifest", snapshot(id)),
            Name::Chunk(_, id, index) => write!(f, "{}/{index:06}", snapshot(id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_have_one_spelling() {
        let id = SnapshotId { anchor: 7, requested_ms: 1234 };
        for (name, text) in [
            (Name::Segment(1, 20_003), "timeline-1/log/00000002/000000020003"),
            (Name::Pack(1, 33, 64), "timeline-1/packs/00000000/000000000033-000000000064"),
            (Name::Manifest(2, id), "timeline-2/snapshots/000000000007-1234/manifest"),
            (Name::Chunk(2, id, 5), "timeline-2/snapshots/000000000007-1234/000005"),
        ] {
            assert_eq!((name.to_string().as_str(), Name::parse(text)), (text, Some(name)));
        }
        for text in [
            "timeline-1/log/00000001/000000020003",
            "timeline-01/log/00000002/000000020003",
            "timeline-1/log/00000000/000000000000",
            "timeline-1/log/00000002/000000020003/more",
            "timeline-2/other/000000000007-1234/manifest",
            "timeline-1/packs/00000000/000000000002-000000000033",
            "timeline-1/packs/00000000/000000000001-000000000064",
            "notes.txt",
        ] {
            assert_eq!(Name::parse(text), None, "{text}");
        }
    }
}
