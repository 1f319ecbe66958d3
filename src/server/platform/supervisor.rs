//! Stops a server when one of its tasks or threads panics.
//!
//! tokio catches a task's panic and keeps running the other tasks, and a panicking thread ends
//! alone. Whatever waits for either would hang while health checks still pass. So every task and
//! thread reports to its server's supervisor, which stops the server's runtime. Each server in a
//! process has its own supervisor.

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::sync::Notify;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Supervisor>>> = const { RefCell::new(None) };
}

/// The first panic of a server.
#[derive(Clone, Debug)]
pub(crate) struct Panic {
    thread: String,
    message: String,
}

impl Panic {
    /// A panic of the current thread.
    pub(crate) fn new(payload: &(dyn Any + Send)) -> Panic {
        let literal = payload.downcast_ref::<&str>().copied();
        let message = literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        Panic {
            thread: std::thread::current().name().unwrap_or("unnamed").to_owned(),
            message: message.unwrap_or("no message").to_owned(),
        }
    }
}

impl std::fmt::Display for Panic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Panic { thread, message } = self;
        write!(f, "thread '{thread}' panicked: {message}; restart the server and report this bug")
    }
}

impl std::error::Error for Panic {}

#[derive(Debug, Default)]
pub(crate) struct Supervisor {
    panic: OnceLock<Panic>,
    panicked: Notify,
}

impl Supervisor {
    /// The supervisor of this thread, if it belongs to a server.
    pub(crate) fn current() -> Option<Arc<Supervisor>> {
        // The panic hook may ask while thread-local values are being destroyed.
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Runs `work` on this thread, under this supervisor.
    ///
    /// # Errors
    /// `work` has panicked, or another task or thread of this supervisor has.
    pub(crate) fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> Result<T, Panic> {
        let outer = CURRENT.replace(Some(Arc::clone(self)));
        let result = catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(outer);

        match result {
            Ok(value) => match self.panic.get() {
                Some(panic) => Err(panic.clone()),
                None => Ok(value),
            },
            Err(payload) => Err(self.report(Panic::new(&*payload)).clone()),
        }
    }

    /// Records a panic, and returns the first one: later ones are usually its consequences.
    pub(crate) fn report(&self, panic: Panic) -> &Panic {
        let first = self.panic.get_or_init(|| panic);
        self.panicked.notify_one();
        first
    }

    /// Waits for a panic. Only the server's main future calls this.
    pub(crate) async fn panicked(&self) {
        self.panicked.notified().await;
    }
}

/// Puts the body of a new thread under the supervisor of the thread that starts it.
pub(crate) fn supervise_thread(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
    let supervisor = Supervisor::current();
    move || match supervisor {
        // The server's main future reports the panic.
        Some(supervisor) => drop(supervisor.run(body)),
        None => body(),
    }
}

/// A task under the supervisor of the thread that spawns it.
pub(crate) struct SupervisedTask<T> {
    task: Pin<Box<dyn Future<Output = T>>>,
    supervisor: Option<Arc<Supervisor>>,
}

impl<T> SupervisedTask<T> {
    pub(crate) fn new(task: Pin<Box<dyn Future<Output = T>>>) -> Self {
        SupervisedTask { task, supervisor: Supervisor::current() }
    }
}

impl<T> Future for SupervisedTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let SupervisedTask { task, supervisor } = self.get_mut();
        let Some(supervisor) = supervisor else { return task.as_mut().poll(cx) };

        // A panic may leave shared state half updated, and no response may be made from it.
        if supervisor.panic.get().is_some() {
            return Poll::Pending;
        }

        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(cx))).unwrap_or_else(|payload| {
            supervisor.report(Panic::new(&*payload));
            resume_unwind(payload)
        })
    }
}
