//! Time as shown by the clock of the current machine.

use std::future::Future;
use std::ops::{Add, Sub};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use madsim::time::TimeHandle;

use super::{Clock, Host, current_host, now, with_world};

fn clock(host: Option<Host>) -> Clock {
    host.map_or_else(Clock::default, |host| with_world(|world| world.machines[host].clock))
}

/// The wall clock, as Unix time.
pub fn unix() -> Duration {
    clock(current_host()).wall_at(now())
}

/// Maximum delay of messages between two threads.
const BETWEEN_THREADS_US: u64 = 200;

/// Delays messages between two threads, so that those of several threads arrive in any order.
pub(crate) async fn between_threads() {
    sleep(Duration::from_micros(super::seed() % BETWEEN_THREADS_US)).await;
}

/// A moment on the machine's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    pub fn now() -> Instant {
        Instant(clock(current_host()).at(now()))
    }

    pub fn elapsed(&self) -> Duration {
        Instant::now() - *self
    }

    pub(crate) fn checked_add(&self, by: Duration) -> Option<Instant> {
        self.0.checked_add(by).map(Instant)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, by: Duration) -> Instant {
        Instant(self.0.saturating_add(by))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, from: Instant) -> Duration {
        self.0.saturating_sub(from.0)
    }
}

/// A timer on true time that is not re-armed while it is still armed. madsim's own timer adds an
/// entry on every poll, and each entry keeps its task's memory until it fires. One call's deadline
/// would thus keep 30 kB for seconds.
#[derive(Debug, Default)]
pub(super) struct WakeTimer(Option<(Duration, Arc<WakerSlot>)>);

/// The task to wake. `None` once the timer is cancelled.
#[derive(Debug)]
struct WakerSlot(Mutex<Option<Waker>>);

impl WakerSlot {
    fn put(&self, waker: Option<Waker>) -> Option<Waker> {
        std::mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), waker)
    }
}

impl Wake for WakerSlot {
    fn wake(self: Arc<WakerSlot>) {
        if let Some(waker) = self.put(None) {
            waker.wake();
        }
    }
}

impl WakeTimer {
    /// Wakes the task at `when` or earlier.
    pub(super) fn set(&mut self, cx: &Context<'_>, when: Duration) {
        if let Some((_, slot)) = self.0.as_ref().filter(|(at, _)| *at <= when && *at > now()) {
            slot.put(Some(cx.waker().clone()));
            return;
        }

        self.cancel();
        let slot = Arc::new(WakerSlot(Mutex::new(Some(cx.waker().clone()))));
        let time = TimeHandle::current();
        let left = when.saturating_sub(now());
        let mut sleep = time.sleep(left);

        // This poll puts the entry into the queue of timers. Its result does not matter.
        let _ =
            Pin::new(&mut sleep).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&slot))));

        let at = now() + left.max(Duration::from_millis(1));
        self.0 = Some((at, slot));
    }

    fn cancel(&mut self) {
        if let Some((_, slot)) = self.0.take() {
            slot.put(None);
        }
    }
}

impl Drop for WakeTimer {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// A future that ends when the machine's clock shows the deadline.
#[derive(Debug)]
pub struct Sleep {
    host: Option<Host>,
    deadline: Instant,
    alarm: WakeTimer,
}

pub fn sleep(duration: Duration) -> Sleep {
    Sleep { host: current_host(), deadline: Instant::now() + duration, alarm: WakeTimer::default() }
}

impl Sleep {
    pub(crate) fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let clock = clock(self.host);
        let deadline = self.deadline.0;
        if clock.at(now()) >= deadline {
            return Poll::Ready(());
        }
        self.alarm.set(cx, clock.true_time_of(deadline));
        Poll::Pending
    }
}

/// The error of a future that took too long.
#[derive(Debug, PartialEq, Eq)]
pub struct Elapsed;

impl std::fmt::Display for Elapsed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("deadline has elapsed")
    }
}

impl std::error::Error for Elapsed {}

/// # Errors
/// The future takes longer than `duration`.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Result<F::Output, Elapsed> {
    let sleep = sleep(duration);
    ::tokio::select! {
        biased;
        output = future => Ok(output),
        () = sleep => Err(Elapsed),
    }
}

/// Timers for hyper.
#[derive(Clone, Copy, Debug, Default)]
pub struct HyperTimer;

impl HyperTimer {
    pub fn new() -> HyperTimer {
        HyperTimer
    }
}

impl hyper::rt::Timer for HyperTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(HyperSleep(sleep(duration)))
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        // hyper counts in the standard library's time, which is the true time here.
        self.sleep(deadline.saturating_duration_since(std::time::Instant::now()))
    }
}

struct HyperSleep(Sleep);

impl hyper::rt::Sleep for HyperSleep {}

impl Future for HyperSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(())
    }
}
