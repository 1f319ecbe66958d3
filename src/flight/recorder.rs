//! The recorder of a running member. The node thread encodes, and a separate thread writes.
//!
//! ```text
//!   turns ──> frames of this turn ──> queue ──> writer thread ──> files of this part
//!   periodically: the whole node ──> its own thread ──> node.image, with which a later part can begin
//! ```

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use norn_files::entries;
use norn_node::{Config, HostEvent, Node, NodeInput, Time};
use norn_words::Image;

use crate::capture::{DeferredCopies, MemberDirs, create_private_dir};
use crate::digests::Redactor;
use crate::files::{Options, RecordingWriter, create_private};
use crate::frames;
use crate::reader::{IMAGE_FILE, PartHeader, UNFINISHED_IMAGE_FILE, part_dir, part_numbers};
use crate::startup_disk::StartupDisk;
use crate::turn::{RecordedTurn, TurnObserver};

/// Delay between writes under continuous load, so that the thread is not woken for every turn. If
/// the member is killed, up to this much of the recording is lost.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of bytes queued for the disk: one second of a very busy member. Beyond it the
/// recording stops and the member keeps running.
const QUEUED_BYTES_MAX: usize = 256 << 20;
/// Number of parts that share the space of a recording. Each begins with an image of the node, so
/// that the parts before it can be removed.
const PARTS: u64 = 64;
/// A new image is written once this many times the last image's size has been recorded.
const IMAGE_AMORTIZATION: u64 = 4;

/// Why a recording cannot start, or has stopped. It can be cloned, because the threads of a
/// recorder report it at every later turn.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RecordError {
    /// A file or directory cannot be created or copied.
    #[error("{path}: {source}")]
    Capture { path: PathBuf, source: Arc<io::Error> },
    #[error("a new part: {0}")]
    NewPart(#[source] Arc<io::Error>),
    /// Frames cannot be appended.
    #[error(transparent)]
    Write(Arc<io::Error>),
    /// Too many frames are waiting to be written.
    #[error("its disk is too slow")]
    SlowDisk,
}

impl RecordError {
    fn capture(path: impl Into<PathBuf>, source: io::Error) -> RecordError {
        RecordError::Capture { path: path.into(), source: source.into() }
    }
}

/// A task for the writer thread.
#[derive(Debug)]
enum WriteTask {
    Frames(Vec<u8>),
    /// The frames that follow belong to this part.
    Part(u64),
}

/// The queue between the node thread and the writer thread.
#[derive(Debug, Default)]
struct WriteQueue {
    work: Vec<WriteTask>,
    bytes: usize,
    /// Whether the writer thread is waiting to be woken.
    is_idle: bool,
    /// Whether the recorder is closed: nothing more will come.
    is_closed: bool,
    /// Why the recording has stopped, if it has.
    error: Option<RecordError>,
}

impl WriteQueue {
    fn take(&mut self) -> Vec<WriteTask> {
        self.bytes = 0;
        self.is_idle = false;
        std::mem::take(&mut self.work)
    }
}

#[derive(Debug, Default)]
struct SharedState {
    queue: Mutex<WriteQueue>,
    wakeup: Condvar,
    /// Length of the last image, in bytes.
    image_bytes: AtomicU64,
}

impl SharedState {
    fn lock_queue(&self) -> MutexGuard<'_, WriteQueue> {
        self.queue.lock().expect("no holder of this lock panics")
    }

    fn fail(&self, why: RecordError) {
        self.lock_queue().error.get_or_insert(why);
    }
}

/// Copies a simulated disk into a real directory, where the recorder can capture its files.
pub type MirrorFn = fn(&Path) -> io::Result<()>;

#[derive(Debug)]
pub struct Recorder {
    options: Options,
    directory: MemberDirs,
    header: PartHeader,
    part: u64,
    /// Bytes recorded in this part.
    part_bytes: u64,
    /// Number of databases that arrived in this part.
    received: usize,
    pub(crate) observer: TurnObserver,
    redactor: Option<Redactor>,
    /// This turn's frames, and the payload offset of the last one.
    frames: Vec<u8>,
    frame: usize,
    shared: Arc<SharedState>,
    writer: Option<JoinHandle<()>>,
    image_writer: Option<JoinHandle<()>>,
    /// The disk and the recording of a simulated member. Threads are not deterministic, so their
    /// work is done within the turn.
    simulated: Option<(MirrorFn, RecordingWriter)>,
}

impl Recorder {
    /// Starts a recording and captures the member's current files. Call it before opening the node.
    pub fn create(
        options: Options,
        directory: MemberDirs,
        config: &Config,
        now: Time,
        zero_unix_us: u64,
    ) -> Result<Recorder, RecordError> {
        Recorder::create_with_mirror(None, options, directory, config, now, zero_unix_us)
    }

    /// Like [`Recorder::create`]. With a mirror, the member's disk is simulated.
    pub fn create_with_mirror(
        mirror: Option<MirrorFn>,
        options: Options,
        mut directory: MemberDirs,
        config: &Config,
        now: Time,
        zero_unix_us: u64,
    ) -> Result<Recorder, RecordError> {
        let with_path = |error| RecordError::capture(&options.dir, error);
        create_private_dir(&options.dir).map_err(with_path)?;
        let part = part_numbers(&options.dir).map_err(with_path)?.last().map_or(1, |last| last + 1);
        let dir = part_dir(&options.dir, part);
        create_private_dir(&dir).map_err(with_path)?;

        let redactor = if options.digests {
            Some(Redactor::open(&options.dir.with_file_name("secret")).map_err(with_path)?)
        } else {
            None
        };
        if let Some(mirror) = mirror {
            directory = MemberDirs { data_dir: options.dir.join("mirror"), wal_dir: None };
            mirror(&directory.data_dir).map_err(with_path)?;
        }
        if redactor.is_none() {
            directory.capture(&dir).map_err(with_path)?;
        }

        let has_digests = options.digests;
        let header = PartHeader {
            goes_on: false,
            has_digests,
            now,
            zero_unix_us,
            config: config.clone(),
            sum: 0,
        };
        let mut files = RecordingWriter::create(options.clone(), part).map_err(with_path)?;
        // Write the first frame synchronously, so that it exists however soon the process is
        // killed.
        files.write(&first_frame(&header)).map_err(with_path)?;

        let shared = Arc::new(SharedState::default());
        let queue = Arc::clone(&shared);
        let mut writer = None;
        let mut simulated = None;
        if let Some(mirror) = mirror {
            simulated = Some((mirror, files));
        } else {
            let thread = thread::Builder::new().name("flight-recorder".into());
            writer = Some(thread.spawn(move || run_writer(&mut files, &queue)).map_err(with_path)?);
        }

        Ok(Recorder {
            options,
            directory,
            header,
            part,
            part_bytes: 0,
            received: 0,
            observer: if has_digests {
                TurnObserver::with_outputs()
            } else {
                TurnObserver::default()
            },
            redactor,
            frames: Vec::new(),
            frame: 0,
            shared,
            writer,
            image_writer: None,
            simulated,
        })
    }

    fn dir(&self) -> PathBuf {
        part_dir(&self.options.dir, self.part)
    }

    /// The member's files as they are now.
    fn directory(&self) -> io::Result<&MemberDirs> {
        if let Some((mirror, _)) = &self.simulated {
            mirror(&self.directory.data_dir)?;
        }
        Ok(&self.directory)
    }

    /// Records what happened on the disk while the node was opened.
    pub fn record_startup(&mut self, disk: &StartupDisk<'_>) {
        if let Err(error) = disk.save(&self.dir()) {
            self.shared.fail(RecordError::capture(self.dir(), error));
        }
    }

    /// Records the inputs at the start of a turn.
    pub fn record_inputs(&mut self, now: Time, at_us: u64, inputs: &[NodeInput]) {
        let redacted: Vec<NodeInput>;
        let mut inputs = inputs;
        if let Some(redactor) = &self.redactor {
            redacted = inputs.iter().map(|input| redactor.redact_input(input)).collect();
            inputs = &redacted;
        }

        for input in inputs {
            if let NodeInput::SnapshotReceived { file, .. } = input
                && self.redactor.is_none()
            {
                let kept = self
                    .directory()
                    .and_then(|files| files.capture_received(file, &self.dir(), self.received));
                self.received += 1;
                if let Err(error) = kept {
                    self.shared.fail(RecordError::capture(file.to_string(), error));
                }
            }
        }

        self.observer.begin_turn();
        self.frame = frames::begin(&mut self.frames);
        RecordedTurn::encode_borrowed(now, at_us, inputs, &mut self.frames);
        frames::end(&mut self.frames, self.frame);
        self.frame = frames::begin(&mut self.frames);
    }

    pub fn on_event(&mut self, event: HostEvent<'_>) {
        self.observer.on_event(event);
    }

    /// Records the end of a turn. After an error nothing more is recorded.
    ///
    /// # Errors
    /// There is no space left, or the disk fails.
    pub fn finish_turn(&mut self, node: &Node) -> Result<(), RecordError> {
        let outcome = self.observer.end_turn(node);
        if let Some(redactor) = &self.redactor {
            for message in &mut outcome.sent {
                *message = redactor.redact_message(message);
            }
        }
        norn_words::encode(&outcome, &mut self.frames);
        frames::end(&mut self.frames, self.frame);
        self.enqueue_frames()?;

        if self.is_part_full() && (self.redactor.is_some() || node.can_be_imaged()) {
            self.begin_part(node).map_err(|error| RecordError::NewPart(error.into()))?;
        }
        Ok(())
    }

    /// Stops the recorder after an error, without waiting for its threads.
    pub fn abort(mut self) {
        self.writer = None;
        self.image_writer = None;
        self.shared.lock_queue().work.clear();
    }

    fn enqueue_frames(&mut self) -> Result<(), RecordError> {
        self.part_bytes += self.frames.len() as u64;
        let mut queue = self.shared.lock_queue();
        if let Some(reason) = &queue.error {
            return Err(reason.clone());
        }

        queue.bytes += self.frames.len();
        match queue.work.last_mut() {
            Some(WriteTask::Frames(frames)) => frames.append(&mut self.frames),
            _ => queue.work.push(WriteTask::Frames(std::mem::take(&mut self.frames))),
        }

        if let Some((_, files)) = &mut self.simulated {
            return run_tasks(files, queue.take())
                .map_err(|error| RecordError::Write(error.into()));
        }
        if queue.bytes > QUEUED_BYTES_MAX {
            return Err(RecordError::SlowDisk);
        }
        if std::mem::take(&mut queue.is_idle) {
            self.shared.wakeup.notify_one();
        }
        Ok(())
    }

    /// Whether a new part is due: this one is large enough and its image has been written.
    fn is_part_full(&self) -> bool {
        let worth = IMAGE_AMORTIZATION * self.shared.image_bytes.load(Ordering::Relaxed);
        self.part_bytes >= worth.max(self.options.bytes_max / PARTS)
            && self.image_writer.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Begins a new part, between two turns. It can be replayed without the parts before it.
    fn begin_part(&mut self, node: &Node) -> io::Result<()> {
        self.part += 1;
        self.part_bytes = 0;
        self.received = 0;
        let dir = self.dir();
        create_private_dir(&dir)?;
        if self.redactor.is_none() {
            self.capture_image(node, dir)?;
        }

        let sum = self.observer.checksum();
        let header = PartHeader { goes_on: true, now: node.now(), sum, ..self.header.clone() };
        let mut queue = self.shared.lock_queue();
        queue.work.push(WriteTask::Part(self.part));
        queue.work.push(WriteTask::Frames(first_frame(&header)));
        Ok(())
    }

    fn capture_image(&mut self, node: &Node, dir: PathBuf) -> io::Result<()> {
        let unfinished = create_private(&dir.join(UNFINISHED_IMAGE_FILE))?;
        let files = self.directory()?.capture_running(&dir)?;
        let image = node.image();
        let shared = Arc::clone(&self.shared);
        let write = move || match write_image(image, files, &dir, unfinished) {
            Ok(bytes) => shared.image_bytes.store(bytes, Ordering::Relaxed),
            Err(error) => shared.fail(RecordError::capture(dir, error)),
        };
        if self.simulated.is_some() {
            write();
        } else {
            self.image_writer =
                Some(thread::Builder::new().name("flight-image".into()).spawn(write)?);
        }
        Ok(())
    }
}

/// Waits until everything is written, also the inputs of a turn in which the node panics.
impl Drop for Recorder {
    fn drop(&mut self) {
        if !self.frames.is_empty() {
            self.frames.truncate(self.frame - frames::HEADER_BYTES);
        }
        frames::append_end_marker(&mut self.frames);
        // An earlier error has already been reported to the caller.
        let _ = self.enqueue_frames();

        self.shared.lock_queue().is_closed = true;
        self.shared.wakeup.notify_one();
        for thread in [self.writer.take(), self.image_writer.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}

fn first_frame(header: &PartHeader) -> Vec<u8> {
    let mut frames = Vec::new();
    let frame = frames::begin(&mut frames);
    norn_words::encode(&header, &mut frames);
    frames::end(&mut frames, frame);
    frames
}

fn run_tasks(files: &mut RecordingWriter, work: Vec<WriteTask>) -> io::Result<()> {
    for task in work {
        match task {
            WriteTask::Frames(frames) => files.write(&frames)?,
            WriteTask::Part(number) => files.begin_part(number)?,
        }
    }
    Ok(())
}

fn run_writer(files: &mut RecordingWriter, shared: &SharedState) {
    loop {
        let mut queue = shared.lock_queue();
        while queue.work.is_empty() && !queue.is_closed {
            queue.is_idle = true;
            queue = shared.wakeup.wait(queue).expect("no holder of this lock panics");
        }
        let work = queue.take();
        let is_closed = queue.is_closed;
        drop(queue);

        if let Err(error) = run_tasks(files, work) {
            return shared.fail(RecordError::Write(error.into()));
        }
        if is_closed {
            return;
        }
        thread::sleep(WRITE_INTERVAL);
    }
}

/// Writes the image of a part, which completes it: the parts before it are not needed any more.
fn write_image(image: Image, files: DeferredCopies, part: &Path, file: File) -> io::Result<u64> {
    files.copy()?;
    let mut out = BufWriter::new(file);
    let mut bytes = 0;
    image.write(|chunk| {
        bytes += chunk.len() as u64;
        out.write_all(chunk)
    })?;
    out.flush()?;

    entries::rename(&part.join(UNFINISHED_IMAGE_FILE), &part.join(IMAGE_FILE))?;
    Ok(bytes)
}
