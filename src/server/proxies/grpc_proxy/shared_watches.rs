//! Watch coalescing: clients that watch the same keys share one upstream watch.
//!
//! Every receiver starts with a watch of its own, so a member validates and authorizes it. Once
//! that watch has caught up, it is merged into another one that has, too. A shared watch never
//! waits for a client: a receiver whose queue is full leaves it, and later starts again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use norn_proto::etcdserverpb::WatchResponse;

use super::member_watch::{MemberWatch, RETRY_DELAY, WatchKey};
use super::namespace::Namespace;
use super::watch_receiver::{WatchReceiver, event_revision};
use crate::connections::grpc_client::{GrpcClient, is_transient};
use crate::connections::reply::Status;
use crate::machine::runtime::sync::Notify;
use crate::machine::runtime::{select, task, time};

/// How long a watch that started in the history may be silent before the member is asked whether
/// it has caught up. Members read the history every 100 ms.
const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// One upstream watch and its receivers.
struct SharedWatch {
    watch_key: WatchKey,
    /// The lowest revision that the next event can have.
    next: Cell<i64>,
    /// Whether the watch is open and has caught up. Receivers that moved to any other would have to
    /// wait for it.
    is_synced: Cell<bool>,
    receivers: RefCell<Vec<Rc<WatchReceiver>>>,
    /// Notified when the last receiver has left.
    abandoned: Notify,
    progress_requested: Notify,
}

impl SharedWatch {
    fn request_progress(&self) {
        if self.receivers.borrow().iter().any(|receiver| receiver.awaits_progress()) {
            self.progress_requested.notify_one();
        }
    }
}

pub struct SharedWatches {
    pub upstream: Rc<GrpcClient>,
    pub namespace: Namespace,
    /// The watches that have receivers.
    shared: RefCell<BTreeMap<WatchKey, Vec<Rc<SharedWatch>>>>,
    /// Number of events that the cluster did not have to send again.
    pub events_saved: Cell<u64>,
}

impl SharedWatches {
    pub fn new(upstream: Rc<GrpcClient>, namespace: Namespace) -> SharedWatches {
        SharedWatches {
            upstream,
            namespace,
            shared: RefCell::default(),
            events_saved: Cell::new(0),
        }
    }

    /// Number of receivers that do not need a watch of their own.
    pub fn watches_saved(&self) -> usize {
        let shared = self.shared.borrow();
        shared.values().flatten().map(|shared| shared.receivers.borrow().len() - 1).sum()
    }

    /// Starts to deliver events to a receiver, from a watch that was opened at its next revision.
    pub fn attach(self: &Rc<Self>, receiver: Rc<WatchReceiver>, watch: MemberWatch) {
        let shared = Rc::new(SharedWatch {
            watch_key: receiver.watch_key.clone(),
            next: Cell::new(watch.start),
            is_synced: Cell::new(!watch.starts_in_history()),
            receivers: RefCell::new(vec![receiver]),
            abandoned: Notify::new(),
            progress_requested: Notify::new(),
        });
        if self.try_merge(&shared) {
            return;
        }
        let watch_key = shared.watch_key.clone();
        self.shared.borrow_mut().entry(watch_key).or_default().push(Rc::clone(&shared));
        let watches = Rc::clone(self);
        task::spawn_local(async move {
            select! {
                () = shared.abandoned.notified() => {}
                status = watches.run(&shared, watch) => {
                    for receiver in watches.detach_if(&shared, |_| true) {
                        receiver.fail(status.clone());
                    }
                }
            }
        });
    }

    /// Removes the receivers that have ended from the watches with this key.
    pub fn detach_ended(&self, watch_key: &WatchKey) {
        for shared in self.with_key(watch_key) {
            self.detach_if(&shared, |receiver| receiver.is_ended());
        }
    }

    /// Requests progress from the watches with this key, if one of their receivers waits for it.
    pub fn request_progress(&self, watch_key: &WatchKey) {
        self.with_key(watch_key).iter().for_each(|shared| shared.request_progress());
    }

    fn with_key(&self, watch_key: &WatchKey) -> Vec<Rc<SharedWatch>> {
        self.shared.borrow().get(watch_key).cloned().unwrap_or_default()
    }

    /// Removes and returns the receivers that match. A watch ends with its last receiver.
    fn detach_if(
        &self,
        shared: &Rc<SharedWatch>,
        mut matches: impl FnMut(&Rc<WatchReceiver>) -> bool,
    ) -> Vec<Rc<WatchReceiver>> {
        let mut receivers = shared.receivers.borrow_mut();
        let detached = receivers.extract_if(.., |receiver| matches(receiver)).collect();
        if receivers.is_empty() {
            shared.abandoned.notify_one();
            let mut all = self.shared.borrow_mut();
            if let Some(others) = all.get_mut(&shared.watch_key) {
                others.retain(|other| !Rc::ptr_eq(other, shared));
                if others.is_empty() {
                    all.remove(&shared.watch_key);
                }
            }
        }
        detached
    }

    /// Delivers the events of a watch, and reopens it when it breaks. Returns the status for its
    /// receivers if it cannot continue.
    async fn run(&self, shared: &Rc<SharedWatch>, mut watch: MemberWatch) -> Status {
        loop {
            let end = self.deliver_responses(shared, watch).await;
            shared.is_synced.set(false);
            match end {
                Ok(canceled) => self.cancel_receivers(shared, &canceled),
                Err(status) if is_transient(&status) => {}
                Err(status) => return status,
            }
            time::sleep(RETRY_DELAY).await;
            let opened = MemberWatch::open(&self.upstream, &shared.watch_key, shared.next.get());
            watch = match opened.await {
                Ok(watch) => watch,
                Err(error) => return error.into_interruption(),
            };
            shared.is_synced.set(!watch.starts_in_history());
        }
    }

    /// Returns the response with which the member cancels the watch.
    async fn deliver_responses(
        &self,
        shared: &Rc<SharedWatch>,
        mut watch: MemberWatch,
    ) -> Result<WatchResponse, Status> {
        shared.request_progress();
        loop {
            // This creates its timer only when it is polled.
            let sync_check = async { time::sleep(SYNC_CHECK_INTERVAL).await };
            let received = select! {
                () = shared.progress_requested.notified() => None,
                response = watch.next() => Some(response?),
                () = sync_check, if !shared.is_synced.get() => None,
            };
            match received {
                None => watch.request_progress(),
                Some(response) if response.canceled => return Ok(response),
                Some(response) => {
                    self.broadcast(shared, response);
                    self.try_merge(shared);
                    // Buffered responses must not keep the clients' connections from being served.
                    task::yield_now().await;
                }
            }
        }
    }

    fn broadcast(&self, shared: &Rc<SharedWatch>, mut response: WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        let last = response.events.last().map_or(revision, event_revision);
        shared.next.set(shared.next.get().max(last + 1));
        shared.is_synced.set(shared.is_synced.get() || last >= revision);
        for event in &mut response.events {
            self.namespace.strip_kvs(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
        self.detach_if(shared, |receiver| !receiver.deliver(&response));
        let saved = response.events.len() * shared.receivers.borrow().len().saturating_sub(1);
        self.events_saved.set(self.events_saved.get() + saved as u64);
    }

    /// Passes a member's cancellation on. After a compaction, receivers that start at a later
    /// revision have lost nothing, and stay.
    fn cancel_receivers(&self, shared: &Rc<SharedWatch>, canceled: &WatchResponse) {
        let compacted = canceled.compact_revision;
        let may_skip = compacted > shared.next.get();
        shared.next.set(shared.next.get().max(compacted));
        let is_lost =
            |receiver: &Rc<WatchReceiver>| !may_skip || receiver.next_revision() < compacted;
        for receiver in self.detach_if(shared, is_lost) {
            receiver.cancel(canceled);
        }
    }

    /// Moves all receivers to another watch that is not ahead, if both have caught up.
    fn try_merge(&self, shared: &Rc<SharedWatch>) -> bool {
        if !shared.is_synced.get() {
            return false;
        }
        let fits = |other: &&Rc<SharedWatch>| {
            let is_ahead = other.next.get() > shared.next.get();
            !Rc::ptr_eq(other, shared) && other.is_synced.get() && !is_ahead
        };
        let all = self.shared.borrow();
        let other = all.get(&shared.watch_key).and_then(|others| others.iter().find(fits)).cloned();
        drop(all);
        let Some(other) = other else { return false };
        let moved = self.detach_if(shared, |_| true);
        if moved.iter().any(|receiver| receiver.awaits_progress()) {
            other.progress_requested.notify_one();
        }
        other.receivers.borrow_mut().extend(moved);
        true
    }
}
