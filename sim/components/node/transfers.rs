//! A transfer of segments, whose requests break and whose receiver crashes.
//!
//! The model is the bytes that are sent. Between two requests, damage is aimed at the bytes around
//! the position from which the next one continues.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_storage::revlog::{ReceiverHost, ResendBuffer, TransferRefusal, receive_segments};
use norn_storage::{Disk as _, DiskOp, DiskRead as _, FileName, MemDisk};

use super::Steps;

const DIR: &str = "received";
/// Requests after which a case injects no more faults.
const FAULTY_REQUESTS_MAX: usize = 6;

#[derive(Debug, PartialEq, Eq)]
enum Failure {
    Interrupted,
    Refused(TransferRefusal),
}

impl From<TransferRefusal> for Failure {
    fn from(refusal: TransferRefusal) -> Failure {
        Failure::Refused(refusal)
    }
}

/// The sender, the network and the receiver's disk.
struct Transfer {
    rng: Rng,
    files: Vec<(FileName, u64)>,
    /// The bytes of all segments.
    source: Vec<u8>,
    /// The parts that the sender has not read from its export yet.
    export: VecDeque<Bytes>,
    buffer: ResendBuffer,
    disk: MemDisk,
    request: Request,
}

#[derive(Default)]
struct Request {
    in_flight: VecDeque<Bytes>,
    has_trailer: bool,
    /// The offset that the receiver would acknowledge.
    received: u64,
    /// The offsets at which the request breaks, and at which a bit flips.
    breaks_at: Option<u64>,
    flips_at: Option<u64>,
    /// Whether the break is the end of the receiver's process, which then syncs nothing.
    ends_process: bool,
    has_broken: bool,
    has_flipped: bool,
}

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    // The sender's window must be smaller than the transfer, or it would send everything again.
    let _knobs = norn_knobs::randomize(rng.next(), u8::MAX);
    let mut transfer = Transfer::new(rng, steps);

    for number in 0.. {
        let has_faults = number < FAULTY_REQUESTS_MAX;
        if has_faults && !steps.keeps_next(transfer.rng.state()) {
            continue;
        }

        let start = transfer.buffer.start();
        let is_intact = transfer.has_stored(start.offset);
        steps.record("request from", start.offset);

        transfer.begin_request(has_faults);
        let files = transfer.files.clone();
        let result = run_to_end(receive_segments(&mut transfer, &files, start));

        let Request { has_broken, has_flipped, .. } = transfer.request;
        match result {
            Err(Failure::Refused(TransferRefusal::PartLost { .. })) if !is_intact => return,
            _ if !is_intact => panic!("the part is lost or damaged, and the result is {result:?}"),
            Err(Failure::Interrupted) if has_broken => transfer.interrupt(steps),
            Err(Failure::Refused(TransferRefusal::DamagedInTransit)) if has_flipped => return,
            Ok(()) if !has_flipped => break,
            _ => panic!("{result:?}, broken: {has_broken}, damaged in transit: {has_flipped}"),
        }
    }

    transfer.execute(&DiskOp::SyncDir { dir: FileName::new(DIR) });
    transfer.disk.crash(transfer.rng.next());
    assert!(transfer.has_stored(transfer.source.len() as u64), "the segments are not durable");
}

/// Runs a future that never waits.
fn run_to_end<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the simulated host never waits"),
    }
}

impl Transfer {
    fn new(mut rng: Rng, steps: &Steps) -> Transfer {
        let mut files = Vec::new();
        let mut source = Vec::new();
        let mut export = VecDeque::new();

        for number in 0..rng.between(1, 8) {
            // A transfer has at least one segment.
            if number > 0 && !steps.keeps_next(rng.state()) {
                continue;
            }

            let segment_start = source.len();
            for _ in 0..rng.between(1, 6) {
                let part = vec![rng.between(1, 255) as u8; rng.between(1, 1_500) as usize];
                source.extend_from_slice(&part);
                export.push_back(part.into());
            }

            let name = FileName::new(DIR).join(&number.to_string());
            files.push((name, (source.len() - segment_start) as u64));
            steps.record("a segment ends at", source.len() as u64);
        }

        let (buffer, request) = Default::default();
        let mut transfer =
            Transfer { rng, files, source, export, buffer, disk: MemDisk::new(), request };

        let dir = FileName::new(DIR);
        transfer.execute(&DiskOp::MakeDir { dir: dir.clone() });
        transfer.execute(&DiskOp::SyncDir { dir: dir.parent() });
        transfer
    }

    fn execute(&mut self, op: &DiskOp) {
        self.disk.execute(op).expect("the disk works");
    }

    /// Whether the files have the first `len` bytes of the transfer.
    fn has_stored(&self, len: u64) -> bool {
        let mut stored = Vec::new();

        for (name, file_len) in &self.files {
            let bytes = self.disk.read_at(name, 0, *file_len as usize).unwrap_or_default();
            stored.extend_from_slice(&bytes);

            if (bytes.len() as u64) < *file_len {
                break;
            }
        }
        stored.starts_with(&self.source[..len as usize])
    }

    fn begin_request(&mut self, has_faults: bool) {
        let start = self.buffer.start().offset;
        let end = self.source.len() as u64;

        let rng = &mut self.rng;
        let mut draw_offset = |permille| {
            let offset = rng.between(start, end);
            (has_faults && rng.chance_permille(permille)).then_some(offset)
        };

        self.request = Request {
            in_flight: self.buffer.parts().collect(),
            received: start,
            breaks_at: draw_offset(750),
            flips_at: draw_offset(100),
            ends_process: rng.chance_permille(500),
            ..Request::default()
        };
    }

    /// Lets the sender fill its window. It may ask for an acknowledgement first.
    fn send(&mut self) {
        if self.request.in_flight.is_empty() || self.rng.chance_permille(500) {
            self.buffer.acknowledge(self.request.received);
        }

        while !self.buffer.is_full()
            && let Some(part) = self.export.pop_front()
        {
            self.buffer.push(part.clone());
            self.request.in_flight.push_back(part);
        }

        if self.export.is_empty() && !std::mem::replace(&mut self.request.has_trailer, true) {
            self.request.in_flight.push_back(self.buffer.end().trailer().to_vec().into());
        }
    }

    /// What happens to the receiver's files between two requests.
    fn interrupt(&mut self, steps: &Steps) {
        steps.record("the request breaks at", self.request.received);

        if self.request.ends_process && self.rng.chance_permille(300) {
            steps.record("power loss at", self.request.received);
            self.disk.crash(self.rng.next());
        }

        if self.rng.chance_permille(700) {
            return;
        }

        let start = self.buffer.start().offset;
        let any = self.rng.between(0, start);
        let mut offset = *self.rng.pick(&[any, start.saturating_sub(1), start]);
        steps.record("damage at", offset);

        for (name, len) in &self.files {
            if offset < *len {
                self.disk.flip_bit(name, offset, self.rng.below(8) as u8);
                return;
            }
            offset -= len;
        }
    }
}

/// A file that the receiver is writing.
struct OpenFile {
    name: FileName,
    /// The offset of the next write.
    offset: u64,
}

impl ReceiverHost for Transfer {
    type Error = Failure;
    type File = OpenFile;

    async fn read_up_to(&mut self, len_max: u64) -> Result<Bytes, Failure> {
        self.send();

        let request = &mut self.request;
        if request.breaks_at.is_some_and(|offset| offset <= request.received) {
            request.has_broken = true;
            return Err(Failure::Interrupted);
        }

        let next = request.in_flight.front_mut().expect("the sender has stalled");
        let len = self.rng.between(1, 2_000).min(len_max).min(next.len() as u64);
        let mut data = next.split_to(len as usize).to_vec();
        request.in_flight.retain(|part| !part.is_empty());

        if request.flips_at.take_if(|offset| *offset <= request.received).is_some() {
            data[0] ^= 1 << self.rng.below(8);
            request.has_flipped = true;
        }
        Ok(data.into())
    }

    async fn extend_checksum(
        &mut self,
        name: &FileName,
        len: u64,
        checksum: u32,
    ) -> Result<Option<u32>, Failure> {
        let bytes = self.disk.read_at(name, 0, len as usize).unwrap_or_default();

        Ok((bytes.len() as u64 == len).then(|| crc32c::crc32c_append(checksum, &bytes)))
    }

    fn open(&mut self, name: &FileName, offset: u64) -> Result<Self::File, Failure> {
        if offset == 0 {
            self.execute(&DiskOp::Create { file: name.clone() });
        }
        Ok(OpenFile { name: name.clone(), offset })
    }

    async fn write(&mut self, file: &mut Self::File, data: Bytes) -> Result<(), Failure> {
        let len = data.len() as u64;
        self.execute(&DiskOp::Write { file: file.name.clone(), offset: file.offset, data });

        file.offset += len;
        Ok(())
    }

    async fn sync(&mut self, file: Self::File) -> Result<(), Failure> {
        if !(self.request.has_broken && self.request.ends_process) {
            self.execute(&DiskOp::Sync { file: file.name });
        }
        Ok(())
    }

    fn record_offset(&mut self, offset: u64) {
        self.request.received = offset;
    }
}
