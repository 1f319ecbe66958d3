//! Derives the right result of opening a revision log from its intact files and one damaged file.
//!
//! | damaged | result |
//! |---|---|
//! | a file that recovery does not need, or the index image | the whole log |
//! | the checkpoint, a `.live` file, or the header or length of a listed segment | a refusal |
//! | a batch before the checkpoint that no `.live` file describes | a refusal |
//! | a record that a `.live` file describes | the whole log, but that record cannot be read |
//! | anything after the checkpoint | the batches before it |

use std::collections::BTreeMap;
use std::ops::Range;

use norn_storage::revlog::TornTail;

use super::layout::{
    CHECKPOINT, Layout, NeededSegment, Revision, SEGMENT_HEADER_BYTES, SegmentName,
};
use super::revlog_workload::{Workload, dir};

#[derive(Debug)]
pub(super) enum Verdict {
    Accept(Contents),
    /// `RevLogError::Corrupt` in the damaged file.
    Corrupt,
    /// `RevLogError::Missing` for the file with this name.
    Missing(String),
    /// Nothing shows that there was a log, so an empty one is created.
    Empty,
}

#[derive(Debug)]
pub(super) struct Contents {
    pub(super) applied_index: u64,
    pub(super) truncation: Option<TornTail>,
    /// The damaged records, live or not, with their offsets in the damaged file.
    pub(super) unreadable: BTreeMap<Revision, usize>,
}

impl Contents {
    pub(super) fn up_to(applied_index: u64) -> Contents {
        Contents { applied_index, truncation: None, unreadable: BTreeMap::new() }
    }
}

pub(super) struct DamagedFile<'a> {
    pub(super) workload: &'a Workload,
    pub(super) layout: &'a Layout,
    pub(super) name: &'a str,
    /// `None` if the file is gone.
    pub(super) bytes: Option<&'a [u8]>,
}

impl DamagedFile<'_> {
    pub(super) fn judge(&self) -> Verdict {
        let Some(bytes) = self.bytes else { return self.judge_removal() };
        if bytes == self.intact() {
            return self.whole_log();
        }

        let needed = self.layout.needed_segments();
        let is_live_file =
            |segment: &NeededSegment| segment.live_file.as_deref() == Some(self.name);
        if self.name == CHECKPOINT || needed.iter().any(is_live_file) {
            return Verdict::Corrupt;
        }

        match needed.iter().find(|segment| segment.name == self.name) {
            Some(segment) => self.judge_needed_segment(segment, bytes),
            None if self.is_after_checkpoint() => {
                self.cut_at(common_prefix_len(bytes, self.intact()))
            }
            None => self.whole_log(),
        }
    }

    fn judge_removal(&self) -> Verdict {
        let mut rest = self.layout.clone();
        rest.files.remove(self.name);

        if self.name == CHECKPOINT {
            // A creation that was interrupted leaves the same files.
            let is_unused = self.workload.model.applied == 0;
            return if is_unused {
                Verdict::Empty
            } else {
                Verdict::Missing(CHECKPOINT.to_owned())
            };
        }

        // The segments that a collected one replaces may still be there.
        let segments = rest.needed_segments().into_iter();
        let mut needed =
            segments.flat_map(|segment| [Some(segment.name), segment.live_file]).flatten();
        match needed.find(|name| !rest.files.contains_key(name)) {
            Some(name) => Verdict::Missing(name),
            None if self.is_after_checkpoint() => self.cut_at(0),
            None => self.whole_log(),
        }
    }

    fn judge_needed_segment(&self, segment: &NeededSegment, bytes: &[u8]) -> Verdict {
        let (active, checkpoint_offset) = self.layout.checkpoint_position();
        let is_active = self.name == SegmentName::appended(active).file_name();
        let described_bytes = self.layout.described_bytes(segment);
        let durable_bytes = if is_active { checkpoint_offset } else { described_bytes };

        let has_changed =
            |range: Range<usize>| bytes.get(range.clone()) != self.intact().get(range);
        let is_refused = bytes.len() < durable_bytes
            || has_changed(0..SEGMENT_HEADER_BYTES)
            || has_changed(described_bytes..durable_bytes);
        if is_refused {
            return Verdict::Corrupt;
        }

        let tail = &bytes[durable_bytes..];
        let intact_tail = &self.intact()[durable_bytes..];
        let mut contents = if is_active && tail != intact_tail {
            self.contents_before(durable_bytes + common_prefix_len(tail, intact_tail))
        } else {
            Contents::up_to(self.workload.model.applied)
        };

        for (revision, range) in self.layout.records(self.name) {
            if range.end <= described_bytes && has_changed(range.clone()) {
                contents.unreadable.insert(revision, range.start);
            }
        }
        Verdict::Accept(contents)
    }

    fn cut_at(&self, offset: usize) -> Verdict {
        Verdict::Accept(self.contents_before(offset))
    }

    /// The log that ends with the last batch before `offset` of the damaged segment.
    fn contents_before(&self, offset: usize) -> Contents {
        let (active, _) = self.layout.checkpoint_position();
        let number = SegmentName::parse(self.name).expect("a segment").first;

        let earlier = (active..number).map(|number| SegmentName::appended(number).file_name());
        let earlier_batches = earlier.flat_map(|name| self.layout.batches(&name));
        let mut own_batches = self.layout.batches(self.name);
        own_batches.retain(|batch| batch.bytes.end <= offset);

        let end = own_batches.last().map_or(SEGMENT_HEADER_BYTES, |batch| batch.bytes.end);
        let last = earlier_batches.chain(own_batches).last();
        let applied_index = last.map_or(self.workload.durable_applied, |batch| batch.applied_index);

        // A segment without its header is removed as a whole, like all later ones.
        let len = self.bytes.map_or(0, <[u8]>::len);
        let is_torn = offset >= SEGMENT_HEADER_BYTES && end < len;
        let truncation = is_torn.then(|| TornTail {
            file: dir().join(self.name),
            offset: end as u64,
            bytes: (len - end) as u64,
        });

        Contents { truncation, ..Contents::up_to(applied_index) }
    }

    fn is_after_checkpoint(&self) -> bool {
        let (active, _) = self.layout.checkpoint_position();

        SegmentName::parse(self.name).is_some_and(|name| name.first > active)
    }

    fn whole_log(&self) -> Verdict {
        Verdict::Accept(Contents::up_to(self.workload.model.applied))
    }

    fn intact(&self) -> &[u8] {
        &self.layout.files[self.name]
    }
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}
