//! The objects that hold a timeline's segments, and reading segments wherever they are.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt as _, stream};

use crate::archive::{Archive, DOWNLOADS_MAX};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Digest, Name, PACK_LENGTHS, Segment};

/// The sequence numbers in one object: a segment, or a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub first: u64,
    pub last: u64,
}

impl Extent {
    /// The aligned extent of `len` segments that has `sequence`.
    pub(crate) fn around(sequence: u64, len: u64) -> Extent {
        let first = (sequence - 1) / len * len + 1;
        Extent { first, last: first + len - 1 }
    }

    /// All objects that may have `sequence`, widest first.
    pub(crate) fn all_around(sequence: u64) -> impl DoubleEndedIterator<Item = Extent> {
        PACK_LENGTHS.into_iter().chain([1]).map(move |len| Extent::around(sequence, len))
    }

    pub(crate) fn of(name: Name) -> Option<Extent> {
        match name {
            Name::Segment(_, sequence) => Some(Extent::around(sequence, 1)),
            Name::Pack(_, first, last) => Some(Extent { first, last }),
            Name::Manifest(..) | Name::Chunk(..) => None,
        }
    }

    pub(crate) fn name(self, timeline: u32) -> Name {
        match self.len() {
            1 => Name::Segment(timeline, self.first),
            _ => Name::Pack(timeline, self.first, self.last),
        }
    }

    pub(crate) fn len(self) -> u64 {
        self.last + 1 - self.first
    }

    fn contains(self, sequence: u64) -> bool {
        (self.first..=self.last).contains(&sequence)
    }
}

/// The objects of one timeline's log.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub timeline: u32,
    pub objects: BTreeSet<Extent>,
    /// The packs among `objects` that are damaged.
    pub unusable: BTreeSet<Extent>,
}

impl Log {
    /// The object to read a segment from. A pack is preferred: after its segments were deleted, a
    /// writer that was paused may have used one of their names again.
    pub(crate) fn holder(&self, sequence: u64) -> Option<Extent> {
        Extent::all_around(sequence)
            .find(|extent| self.objects.contains(extent) && !self.unusable.contains(extent))
    }

    /// The highest sequence number, usable or not.
    pub(crate) fn last(&self) -> Option<u64> {
        let newest = self.objects.last()?;
        let widest = Extent::all_around(newest.first).find(|extent| self.objects.contains(extent));
        widest.map(|extent| extent.last)
    }

    /// The maximal ranges of segments without a hole, ascending.
    pub(crate) fn stretches(&self) -> Vec<RangeInclusive<u64>> {
        let mut stretches: Vec<RangeInclusive<u64>> = Vec::new();
        for extent in self.objects.difference(&self.unusable) {
            match stretches.last_mut().filter(|stretch| extent.first <= stretch.end() + 1) {
                Some(stretch) => *stretch = *stretch.start()..=extent.last.max(*stretch.end()),
                None => stretches.push(extent.first..=extent.last),
            }
        }
        stretches
    }

    fn source(&self, sequence: u64) -> Extent {
        self.holder(sequence).unwrap_or(Extent::around(sequence, 1))
    }
}

/// An object, and its sealed segments.
type Download = (Extent, Result<Vec<Bytes>, Error>);

/// Reads segments, and keeps the last object for the next read.
pub(crate) struct LogReader<'a> {
    archive: &'a Archive,
    log: &'a Log,
    ahead: LocalBoxStream<'a, Download>,
    held: Option<(Extent, Result<Vec<Bytes>, ObjectError>)>,
}

impl<'a> LogReader<'a> {
    /// A reader for any order.
    pub(crate) fn new(archive: &'a Archive, log: &'a Log) -> LogReader<'a> {
        LogReader { archive, log, ahead: stream::empty().boxed_local(), held: None }
    }

    /// A reader with read-ahead, for `sequences` in ascending order.
    pub(crate) fn ahead(
        archive: &'a Archive,
        log: &'a Log,
        sequences: RangeInclusive<u64>,
    ) -> LogReader<'a> {
        let first = *sequences.start();
        let source = move |sequence| sequences.contains(&sequence).then(|| log.source(sequence));
        let extents = std::iter::successors(source(first), move |extent| source(extent.last + 1));
        let downloads = stream::iter(extents).map(|extent| download(archive, log.timeline, extent));
        let ahead = downloads.buffered(DOWNLOADS_MAX).fuse().boxed_local();
        LogReader { archive, log, ahead, held: None }
    }

    /// A segment as it is stored, without checking it.
    pub(crate) async fn read_sealed(&mut self, sequence: u64) -> Result<Bytes, Error> {
        let (extent, segments) = match self.held.take_if(|(held, _)| held.contains(sequence)) {
            Some(held) => held,
            None => match self.fetch(sequence).await {
                (extent, Ok(segments)) => (extent, Ok(segments)),
                (extent, Err(Error::Object(error))) => (extent, Err(error)),
                (_, Err(error)) => return Err(error),
            },
        };

        let (_, segments) = self.held.insert((extent, segments));
        let segments = segments.as_ref().map_err(|error| error.clone())?;
        Ok(segments[(sequence - extent.first) as usize].clone())
    }

    pub(crate) async fn read(&mut self, sequence: u64) -> Result<(Segment, Digest), Error> {
        let object = self.read_sealed(sequence).await?;
        self.archive.open(Name::Segment(self.log.timeline, sequence), &object, Segment::parse)
    }

    async fn fetch(&mut self, sequence: u64) -> Download {
        let timeline = self.log.timeline;
        let listed = loop {
            match self.ahead.next().await {
                Some(download) if download.0.contains(sequence) => break download,
                Some(_) => {}
                None => break download(self.archive, timeline, self.log.source(sequence)).await,
            }
        };
        if !is_missing(&listed) {
            return listed;
        }

        // The object may have been merged since the listing.
        let is_candidate = |pack: &Extent| pack.len() > listed.0.len();
        for pack in Extent::all_around(sequence).rev().filter(is_candidate) {
            let merged = download(self.archive, timeline, pack).await;
            if !is_missing(&merged) && !self.log.unusable.contains(&pack) {
                return merged;
            }
        }
        listed
    }
}

/// Whether an object of a timeline ends with this segment: the segment itself, or a pack.
pub(crate) async fn ends_an_object(
    archive: &Archive,
    timeline: u32,
    sequence: u64,
    digest: &Digest,
) -> Result<bool, Error> {
    for extent in Extent::all_around(sequence).rev().filter(|extent| extent.last == sequence) {
        match download(archive, timeline, extent).await.1 {
            Ok(segments) if segments.last().is_some_and(|last| last.ends_with(digest)) => {
                return Ok(true);
            }
            Ok(_) | Err(Error::Object(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

fn is_missing((_, result): &Download) -> bool {
    matches!(result, Err(Error::Object(ObjectError { defect: Defect::Missing, .. })))
}

async fn download(archive: &Archive, timeline: u32, extent: Extent) -> Download {
    let name = extent.name(timeline);
    let segments = match extent.len() {
        1 => archive.read_existing(name).await.map(|object| vec![object]),
        len => archive.read_pack(name).await.and_then(|pack| {
            if pack.segments.len() as u64 != len {
                let defect = Defect::Corrupt("it has another number of segments than its name");
                return Err(ObjectError::new(name, defect).into());
            }
            Ok(pack.segments)
        }),
    };
    (extent, segments)
}
