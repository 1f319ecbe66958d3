//! A deterministic executor with virtual time, and the seeded machine that tasks run on.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use norn_archive::Timestamp;
use norn_archive::ports::{Host, Level, LocalBoxFuture, RandomAccessFile};

/// The wall clock at the start of a run.
const EPOCH_MS: u64 = 1_800_000_000_000;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    future: LocalBoxFuture<'static, ()>,
    woken: Arc<Woken>,
    paused_until: u64,
}

#[derive(Default)]
pub(crate) struct Sim {
    now_ms: Cell<u64>,
    state: Cell<u64>,
    next_id: Cell<u64>,
    timers: RefCell<BTreeMap<(u64, u64), Waker>>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    pub log: RefCell<Vec<String>>,
}

impl Sim {
    pub(crate) fn new(seed: u64) -> Rc<Sim> {
        Rc::new(Sim { state: Cell::new(norn_words::mix64(seed)), ..Sim::default() })
    }

    pub(crate) fn draw(&self, range: Range<u64>) -> u64 {
        let mut state = self.state.get();
        let number = norn_words::splitmix64(&mut state);
        self.state.set(state);
        range.start + number % (range.end - range.start)
    }

    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.draw(0..100) < percent
    }

    pub(crate) fn id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    pub(crate) async fn delay(&self, ms: Range<u64>) {
        self.sleep(Duration::from_millis(self.draw(ms))).await;
    }

    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + 'static) -> u64 {
        let id = self.id();
        let woken = Arc::new(Woken(true.into()));
        self.tasks
            .borrow_mut()
            .insert(id, Task { future: Box::pin(future), woken, paused_until: 0 });
        id
    }

    pub(crate) fn kill(&self, task: u64) {
        let killed = self.tasks.borrow_mut().remove(&task);
        drop(killed);
    }

    /// Stops a task for a while, as SIGSTOP does.
    pub(crate) fn pause(&self, task: u64, ms: u64) {
        let until = self.now_ms() + ms;
        self.tasks.borrow_mut().entry(task).and_modify(|task| task.paused_until = until);
        self.timers.borrow_mut().insert((until, self.id()), Waker::noop().clone());
    }

    /// Runs all tasks for `ms` of virtual time.
    pub(crate) fn run(&self, ms: u64) {
        let end = self.now_ms() + ms;
        loop {
            while self.poll_one() {}
            let mut timers = self.timers.borrow_mut();
            let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= end) else {
                return self.now_ms.set(end);
            };
            self.now_ms.set(timer.key().0);
            timer.remove().wake();
        }
    }

    fn poll_one(&self) -> bool {
        let is_ready =
            |task: &Task| task.paused_until <= self.now_ms() && task.woken.0.swap(false, Relaxed);
        let ready = self.tasks.borrow().iter().find(|(_, task)| is_ready(task)).map(|(id, _)| *id);
        let Some(id) = ready else { return false };
        let mut task = self.tasks.borrow_mut().remove(&id).expect("it was just found");
        let waker = Waker::from(task.woken.clone());
        if task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            self.tasks.borrow_mut().insert(id, task);
        }
        true
    }

    /// Drops all tasks, which refer to this executor.
    pub(crate) fn shut_down(&self) {
        drop(self.tasks.take());
    }
}

impl Host for Sim {
    fn now(&self) -> Timestamp {
        Timestamp(EPOCH_MS + self.now_ms())
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.now_ms())
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        let timer = (self.now_ms() + duration.as_millis() as u64, self.id());
        Box::pin(poll_fn(move |cx| {
            if self.now_ms() >= timer.0 {
                return Poll::Ready(());
            }
            self.timers.borrow_mut().insert(timer, cx.waker().clone());
            Poll::Pending
        }))
    }

    fn random(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.draw(0..256) as u8);
    }

    fn temporary_file(&self) -> io::Result<Box<dyn RandomAccessFile>> {
        Ok(Box::new(MemoryFile::default()))
    }

    fn log(&self, level: Level, message: &str, fields: &[(&str, &str)]) {
        self.log.borrow_mut().push(format!("{} {level:?} {message} {fields:?}", self.now_ms()));
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        assert!(done <= total, "progress {done} of {total}");
    }
}

/// The machine of the followers, whose wall clock may be wrong.
pub(crate) struct Machine {
    pub sim: Rc<Sim>,
    pub skew_ms: Cell<i64>,
}

impl Host for Machine {
    fn now(&self) -> Timestamp {
        Timestamp(self.sim.now().0.saturating_add_signed(self.skew_ms.get()))
    }

    fn monotonic(&self) -> Duration {
        self.sim.monotonic()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        self.sim.sleep(duration)
    }

    fn random(&self, bytes: &mut [u8]) {
        self.sim.random(bytes);
    }

    fn temporary_file(&self) -> io::Result<Box<dyn RandomAccessFile>> {
        self.sim.temporary_file()
    }

    fn log(&self, level: Level, message: &str, fields: &[(&str, &str)]) {
        self.sim.log(level, message, fields);
    }

    fn progress(&self, operation: &'static str, done: u64, total: u64) {
        self.sim.progress(operation, done, total);
    }
}

#[derive(Default)]
pub(crate) struct MemoryFile(pub RefCell<Vec<u8>>);

impl RandomAccessFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.0.borrow_mut();
        let end = offset as usize + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        Ok(Bytes::copy_from_slice(&self.0.borrow()[offset as usize..][..len]))
    }
}
