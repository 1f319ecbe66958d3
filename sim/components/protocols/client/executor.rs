//! A runtime for one client, which the caller advances step by step. Unlike in madsim, polling
//! takes no time and timers are exact.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use norn_client::DialTarget;
use norn_client::runtime::{AsyncStream, BoxFuture, Runtime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What happens to a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Accepts,
    Refuses,
    DropsPackets,
}

/// Both directions of a connection.
#[derive(Default)]
pub(super) struct Pipe {
    pub member: usize,
    pub to_member: Vec<u8>,
    pub to_client: VecDeque<u8>,
    pub reader: Option<Waker>,
    pub is_closed: bool,
}

impl Pipe {
    /// Wakes the client's task, if one waits for input.
    pub(super) fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The clock and the network that the client sees.
#[derive(Default)]
pub(super) struct World {
    pub now: Duration,
    pub random: u64,
    pub(crate) ports: Vec<Port>,
    /// Every connection that was accepted, and the number of attempts.
    pub(crate) pipes: Vec<Pipe>,
    pub(crate) dials: usize,
    timers: BTreeMap<Duration, Vec<Waker>>,
    spawned: Vec<BoxFuture<()>>,
}

#[derive(Clone, Default)]
pub(super) struct SharedWorld(Arc<Mutex<World>>);

impl SharedWorld {
    pub(super) fn lock(&self) -> MutexGuard<'_, World> {
        self.0.lock().expect("a panic ends the run")
    }
}

impl Runtime for SharedWorld {
    fn now(&self) -> Duration {
        self.lock().now
    }

    fn sleep(&self, length: Duration) -> BoxFuture<()> {
        let world = self.clone();
        let deadline = self.now().saturating_add(length);
        Box::pin(poll_fn(move |cx| {
            let mut world = world.lock();
            if world.now >= deadline {
                return Poll::Ready(());
            }
            world.timers.entry(deadline).or_default().push(cx.waker().clone());
            Poll::Pending
        }))
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.lock().spawned.push(task);
    }

    fn random(&self) -> u64 {
        self.lock().random
    }

    fn connect(&self, target: DialTarget) -> BoxFuture<io::Result<Box<dyn AsyncStream>>> {
        let mut world = self.lock();
        world.dials += 1;

        let member =
            (0..world.ports.len()).find(|member| target == DialTarget::Tcp(authority(*member)));
        let result = match member.map(|member| (member, world.ports[member])) {
            Some((_, Port::DropsPackets)) => return Box::pin(pending()),
            Some((member, Port::Accepts)) => {
                let pipe = world.pipes.len();
                world.pipes.push(Pipe { member, ..Pipe::default() });
                let socket: Box<dyn AsyncStream> = Box::new(Socket { world: self.clone(), pipe });
                Ok(socket)
            }
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        Box::pin(async { result })
    }
}

pub(super) fn authority(member: usize) -> String {
    format!("member-{member}:2379")
}

/// The client's end of a pipe.
struct Socket {
    world: SharedWorld,
    pipe: usize,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.world.lock().pipes[self.pipe].is_closed = true;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let pipe = &mut self.world.lock().pipes[self.pipe];
        if pipe.to_client.is_empty() && !pipe.is_closed {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let read = io::Read::read(&mut pipe.to_client, buf.initialize_unfilled());
        Poll::Ready(read.map(|count| buf.advance(count)))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.world.lock().pipes[self.pipe].to_member.extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The waker of a task: a flag that the executor checks in every round.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The result of a task. Dropping it cancels the task.
pub(super) struct Task<T> {
    output: Rc<RefCell<Option<T>>>,
    woken: Arc<Woken>,
}

impl<T> Task<T> {
    pub(super) fn is_done(&self) -> bool {
        self.output.borrow().is_some()
    }

    pub(super) fn take(&self) -> Option<T> {
        self.output.take()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.woken.wake_by_ref();
    }
}

type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

#[derive(Default)]
pub(super) struct Executor {
    pub world: SharedWorld,
    tasks: Vec<(LocalFuture, Arc<Woken>)>,
}

impl Executor {
    pub(super) fn spawn<T: 'static>(
        &mut self,
        future: impl IntoFuture<Output = T> + 'static,
    ) -> Task<T> {
        let output = Rc::new(RefCell::new(None));
        let mut future = Box::pin(future.into_future());

        // The task ends as soon as its handle, which owns the slot, is dropped.
        let slot = Rc::downgrade(&output);
        let task = poll_fn(move |cx| {
            let Some(slot) = slot.upgrade() else { return Poll::Ready(()) };
            let value = ready!(future.as_mut().poll(cx));
            slot.replace(Some(value));
            Poll::Ready(())
        });

        let woken = self.add(Box::pin(task));
        Task { output, woken }
    }

    fn add(&mut self, future: LocalFuture) -> Arc<Woken> {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        self.tasks.push((future, Arc::clone(&woken)));
        woken
    }

    pub(super) fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Polls every task that was woken. Returns whether there was one.
    pub(super) fn poll(&mut self) -> bool {
        let spawned = std::mem::take(&mut self.world.lock().spawned);
        for task in spawned {
            self.add(task);
        }

        let mut has_polled = false;
        self.tasks.retain_mut(|(future, woken)| {
            let is_woken = woken.0.swap(false, Relaxed);
            if !is_woken {
                return true;
            }

            has_polled = true;
            let waker = Waker::from(Arc::clone(woken));
            future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
        has_polled
    }

    /// Advances the time to the next timer, but not beyond `limit`.
    pub(super) fn advance(&self, limit: Duration) {
        let mut world = self.world.lock();
        let next = world.timers.first_entry().filter(|timer| *timer.key() <= limit);
        let Some(timer) = next else {
            world.now = limit;
            return;
        };

        let (deadline, wakers) = timer.remove_entry();
        world.now = deadline;
        for waker in wakers {
            waker.wake();
        }
    }
}
