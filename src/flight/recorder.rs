//! The recorder of a running member. The node thread encodes, and a separate thread writes.
//!
//! ```text
//!   turns ──> frames of this turn ──> queue ──> writer thread ──> files of this part
//!   periodically: the whole node ──> its own thread ──> node.image, with which a later part can begin
//! ```

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use norn_node::{Config, Input, Moment, Node, Reader, Time};
use norn_words::{Image, Word as _};

use crate::base::{Directory, Later, make_private};
use crate::digests::Digests;
use crate::files::{Files, Options, create_private};
use crate::frames;
use crate::life::{Begin, IMAGE, UNFINISHED, life_dir, lives_in};
use crate::turn::{Given, Witness};

/// Delay between writes under continuous load, so that the thread is not woken for every turn. If
/// the member is killed, up to this much of the recording is lost.
const REST: Duration = Duration::from_millis(1);
/// Maximum number of bytes queued for the disk: one second of a very busy member. Beyond it the
/// recording stops and the member keeps running.
const WAITING_BYTES_MAX: usize = 256 << 20;
/// Number of parts that share the space of a recording. Each begins with an image of the node, so
/// that the parts before it can be removed.
const PARTS: u64 = 64;
/// A new image is written once this many times the last image's size has been recorded.
const IMAGE_WORTH: u64 = 4;

/// A task for the writer thread.
#[derive(Debug)]
enum Work {
    Frames(Vec<u8>),
    /// The frames that follow belong to this part.
    Part(u64),
}

/// The queue between the node thread and the writer thread.
#[derive(Debug, Default)]
struct Desk {
    work: Vec<Work>,
    bytes: usize,
    /// Whether the writer thread is waiting to be woken.
    is_idle: bool,
    /// Whether the recorder is closed: nothing more will come.
    is_over: bool,
    /// Why the recording has stopped, if it has.
    ended: Option<String>,
}

impl Desk {
    fn take(&mut self) -> Vec<Work> {
        (self.bytes, self.is_idle) = (0, false);
        std::mem::take(&mut self.work)
    }
}

#[derive(Debug, Default)]
struct Shared {
    desk: Mutex<Desk>,
    bell: Condvar,
    /// Length of the last image, in bytes.
    image_bytes: AtomicU64,
}

impl Shared {
    fn desk(&self) -> MutexGuard<'_, Desk> {
        self.desk.lock().expect("no holder of this lock panics")
    }

    fn end(&self, why: String) {
        self.desk().ended.get_or_insert(why);
    }
}

/// Copies a simulated disk into a real directory, where the recorder can capture its files.
pub type Mirror = fn(&Path) -> io::Result<()>;

#[derive(Debug)]
pub struct Recorder {
    options: Options,
    directory: Directory,
    begin: Begin,
    part: u64,
    /// Bytes recorded in this part.
    part_bytes: u64,
    /// Number of databases that arrived in this part.
    received: usize,
    witness: Witness,
    digests: Option<Digests>,
    /// This turn's frames, and the payload offset of the last one.
    frames: Vec<u8>,
    frame: usize,
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
    imager: Option<JoinHandle<()>>,
    /// The disk and the recording of a simulated member. Threads are not deterministic, so their
    /// work is done within the turn.
    simulated: Option<(Mirror, Files)>,
}

impl Recorder {
    /// Starts a recording and captures the member's current files. Call it before opening the node.
    pub fn begin(
        options: Options,
        directory: Directory,
        config: &Config,
        now: Time,
        zero_unix_us: u64,
    ) -> Result<Recorder, String> {
        Recorder::begin_on(None, options, directory, config, now, zero_unix_us)
    }

    /// Like [`Recorder::start`]. With a mirror, the member's disk is simulated.
    pub fn begin_on(
        mirror: Option<Mirror>,
        options: Options,
        mut directory: Directory,
        config: &Config,
        now: Time,
        zero_unix_us: u64,
    ) -> Result<Recorder, String> {
        let told = |error: io::Error| format!("{}: {error}", options.dir.display());
        make_private(&options.dir).map_err(told)?;
        let part = lives_in(&options.dir).map_err(told)?.last().map_or(1, |last| last + 1);
        let dir = life_dir(&options.dir, part);
        make_private(&dir).map_err(told)?;
        let digests = match options.digests {
            true => Some(Digests::open(&options.dir.with_file_name("secret")).map_err(told)?),
            false => None,
        };
        if let Some(mirror) = mirror {
            directory = Directory { data_dir: options.dir.join("mirror"), wal_dir: None };
            mirror(&directory.data_dir).map_err(told)?;
        }
        if digests.is_none() {
            directory.keep(&dir).map_err(told)?;
        }
        let has_digests = options.digests;
        let begin = Begin {
            goes_on: false,
            has_digests,
            now,
            zero_unix_us,
            config: config.clone(),
            sum: 0,
        };
        let mut files = Files::begin(options.clone(), part).map_err(told)?;
        // Write the first frame synchronously, so that it exists however soon the process is
        // killed.
        files.write(&first_frame(&begin)).map_err(told)?;
        let shared = Arc::new(Shared::default());
        let desk = Arc::clone(&shared);
        let (writer, simulated) = match mirror {
            Some(mirror) => (None, Some((mirror, files))),
            None => {
                let thread = thread::Builder::new().name("flight-recorder".into());
                (Some(thread.spawn(move || write_all(&mut files, &desk)).map_err(told)?), None)
            }
        };
        Ok(Recorder {
            options,
            directory,
            begin,
            part,
            part_bytes: 0,
            received: 0,
            witness: if has_digests { Witness::of_all() } else { Witness::default() },
            digests,
            frames: Vec::new(),
            frame: 0,
            shared,
            writer,
            imager: None,
            simulated,
        })
    }

    fn dir(&self) -> PathBuf {
        life_dir(&self.options.dir, self.part)
    }

    /// The member's files as they are now.
    fn directory(&self) -> io::Result<&Directory> {
        if let Some((mirror, _)) = &self.simulated {
            mirror(&self.directory.data_dir)?;
        }
        Ok(&self.directory)
    }

    /// Records the inputs at the start of a turn.
    pub fn arrives(&mut self, now: Time, at_us: u64, inputs: &[Input]) {
        let hidden: Vec<Input>;
        let mut inputs = inputs;
        if let Some(digests) = &self.digests {
            hidden = inputs.iter().map(|input| digests.input(input)).collect();
            inputs = &hidden;
        }
        for input in inputs {
            if let Input::SnapshotReceived { file, .. } = input
                && self.digests.is_none()
            {
                let kept = self
                    .directory()
                    .and_then(|files| files.keep_received(file, &self.dir(), self.received));
                self.received += 1;
                if let Err(error) = kept {
                    self.shared.end(format!("{file}: {error}"));
                }
            }
        }
        self.witness.begin();
        self.frame = frames::begin(&mut self.frames);
        Given::write(now, at_us, inputs, &mut self.frames);
        frames::end(&mut self.frames, self.frame);
        self.frame = frames::begin(&mut self.frames);
    }

    pub fn witness(&mut self, moment: Moment<'_>) {
        self.witness.see(moment);
    }

    /// Records the end of a turn. After an error nothing more is recorded.
    ///
    /// # Errors
    /// There is no space left, or the disk fails.
    pub fn turned<R: Reader>(&mut self, node: &Node<R>) -> Result<(), String> {
        let course = self.witness.turned(node);
        if let Some(digests) = &self.digests {
            course.sent.iter_mut().for_each(|message| *message = digests.message(message));
        }
        course.put(&mut self.frames);
        frames::end(&mut self.frames, self.frame);
        self.hand_on()?;
        if self.is_long() && (self.digests.is_some() || node.can_be_imaged()) {
            let told = |error: io::Error| format!("a new part: {error}");
            self.begin_part(node).map_err(told)?;
        }
        Ok(())
    }

    /// Stops the recorder after an error, without waiting for its threads.
    pub fn give_up(mut self) {
        (self.writer, self.imager) = (None, None);
        self.shared.desk().work.clear();
    }

    fn hand_on(&mut self) -> Result<(), String> {
        self.part_bytes += self.frames.len() as u64;
        let mut desk = self.shared.desk();
        if let Some(reason) = &desk.ended {
            return Err(reason.clone());
        }
        desk.bytes += self.frames.len();
        match desk.work.last_mut() {
            Some(Work::Frames(frames)) => frames.append(&mut self.frames),
            _ => desk.work.push(Work::Frames(std::mem::take(&mut self.frames))),
        }
        if let Some((_, files)) = &mut self.simulated {
            return write(files, desk.take()).map_err(|error| error.to_string());
        }
        if desk.bytes > WAITING_BYTES_MAX {
            return Err("its disk is too slow".into());
        }
        if std::mem::take(&mut desk.is_idle) {
            self.shared.bell.notify_one();
        }
        Ok(())
    }

    /// Whether a new part is due: this one is large enough and its image has been written.
    fn is_long(&self) -> bool {
        let worth = IMAGE_WORTH * self.shared.image_bytes.load(Ordering::Relaxed);
        self.part_bytes >= worth.max(self.options.bytes_max / PARTS)
            && self.imager.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Begins a new part, between two turns. It can be replayed without the parts before it.
    fn begin_part<R: Reader>(&mut self, node: &Node<R>) -> io::Result<()> {
        self.part += 1;
        self.part_bytes = 0;
        self.received = 0;
        let dir = self.dir();
        make_private(&dir)?;
        if self.digests.is_none() {
            self.keep_image(node, dir)?;
        }
        let sum = self.witness.sum();
        let begin = Begin { goes_on: true, now: node.now(), sum, ..self.begin.clone() };
        let mut desk = self.shared.desk();
        desk.work.push(Work::Part(self.part));
        desk.work.push(Work::Frames(first_frame(&begin)));
        Ok(())
    }

    fn keep_image<R: Reader>(&mut self, node: &Node<R>, dir: PathBuf) -> io::Result<()> {
        let unfinished = create_private(&dir.join(UNFINISHED))?;
        let files = self.directory()?.keep_running(&dir)?;
        let (image, shared) = (node.image(), Arc::clone(&self.shared));
        let write = move || match write_image(image, files, &dir, unfinished) {
            Ok(bytes) => shared.image_bytes.store(bytes, Ordering::Relaxed),
            Err(error) => shared.end(format!("{}: {error}", dir.display())),
        };
        if self.simulated.is_some() {
            write();
        } else {
            self.imager = Some(thread::Builder::new().name("flight-image".into()).spawn(write)?);
        }
        Ok(())
    }
}

/// Waits until everything is written, also the inputs of a turn in which the node panics.
impl Drop for Recorder {
    fn drop(&mut self) {
        if !self.frames.is_empty() {
            self.frames.truncate(self.frame - frames::HEAD_BYTES);
        }
        frames::finish(&mut self.frames);
        // An earlier error has already been reported to the caller.
        let _ = self.hand_on();
        self.shared.desk().is_over = true;
        self.shared.bell.notify_one();
        for thread in [self.writer.take(), self.imager.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}

fn first_frame(begin: &Begin) -> Vec<u8> {
    let mut frames = Vec::new();
    let frame = frames::begin(&mut frames);
    begin.put(&mut frames);
    frames::end(&mut frames, frame);
    frames
}

fn write(files: &mut Files, work: Vec<Work>) -> io::Result<()> {
    work.into_iter().try_for_each(|work| match work {
        Work::Frames(frames) => files.write(&frames),
        Work::Part(number) => files.begin_part(number),
    })
}

fn write_all(files: &mut Files, shared: &Shared) {
    loop {
        let mut desk = shared.desk();
        while desk.work.is_empty() && !desk.is_over {
            desk.is_idle = true;
            desk = shared.bell.wait(desk).expect("no holder of this lock panics");
        }
        let (work, is_over) = (desk.take(), desk.is_over);
        drop(desk);
        if let Err(error) = write(files, work) {
            return shared.end(error.to_string());
        }
        if is_over {
            return;
        }
        thread::sleep(REST);
    }
}

/// Writes the image of a part, which completes it: the parts before it are not needed any more.
fn write_image(image: Image, files: Later, part: &Path, file: File) -> io::Result<u64> {
    files.copy()?;
    let mut out = BufWriter::new(file);
    let mut bytes = 0;
    image.write(|piece| {
        bytes += piece.len() as u64;
        out.write_all(piece)
    })?;
    out.flush()?;
    fs::rename(part.join(UNFINISHED), part.join(IMAGE))?;
    Ok(bytes)
}
