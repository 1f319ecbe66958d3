//! Watch coalescing: clients that watch the same keys share one upstream watch.
//!
//! Every receiver starts with a watch of its own, so a member validates and authorizes it. Once
//! that watch has caught up, it is merged into another one that has, too. A shared watch never
//! waits for a client: a receiver whose queue is full leaves it, and later starts again.
//!
//! A watch is alone on its stream to the member while it reads the history or is busy, so that it
//! delays no other. Once it is quiet, it moves to a shared stream, where it costs nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use norn_knobs::Knob;
use norn_proto::etcdserverpb::WatchResponse;
use prost::Message as _;

use super::event_batches::event_revision;
use super::member_stream::PROGRESS_TIMEOUT;
use super::member_streams::{MemberStreams, Placement};
use super::member_watch::{MemberWatch, OpenError, RETRY_DELAY, WatchKey, needs_own_stream};
use super::namespace::Namespace;
use super::watch_receiver::WatchReceiver;
use crate::connections::grpc_client::GrpcClient;
use crate::connections::reply::Status;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::{select, task, time};

/// How long a watch that started in the history may be silent before the member is asked whether
/// it has caught up.
const SYNC_CHECK_INTERVAL: Duration = PROGRESS_TIMEOUT;
/// How long the previous member of a watch gets to cover the revisions that the new member has
/// compacted. Its clients get no events meanwhile, but the alternative is a cancellation.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a watch that is alone on its stream must be silent before it moves to a shared one.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Bytes that a busy watch may receive on a shared stream before it reaches its successor. Beyond
/// them it reads the rest from the history, like a watch whose client is slow.
const LEAVING_BYTES_MAX: Knob<usize> = Knob::new(4 << 20, 100..=4_000);

/// Why a watch on a member is no longer read.
enum WatchEnd {
    /// The member has cancelled it with this response.
    Canceled(Box<WatchResponse>),
    Interrupted(Status),
    /// This watch on another stream continues it without a gap.
    Replaced(MemberWatch),
    /// It is busy, and too far behind to go on delaying the other watches of its stream.
    Lagging,
}

/// One upstream watch and its receivers.
struct SharedWatch {
    watch_key: WatchKey,
    /// The lowest revision that the next event can have.
    next: Cell<i64>,
    /// Whether the watch is open and has caught up. Receivers that moved to any other would have to
    /// wait for it.
    is_synced: Cell<bool>,
    receivers: RefCell<BTreeMap<u64, Rc<WatchReceiver>>>,
    /// Notified when the last receiver has left.
    abandoned: Notify,
    progress_requested: Notify,
}

impl SharedWatch {
    fn request_progress(&self) {
        if self.receivers.borrow().values().any(|receiver| receiver.awaits_progress()) {
            self.progress_requested.notify_one();
        }
    }
}

pub(crate) struct SharedWatches {
    pub streams: Rc<MemberStreams>,
    pub namespace: Namespace,
    /// The watch of each attached receiver, by the receiver's serial number.
    watch_of: RefCell<BTreeMap<u64, Rc<SharedWatch>>>,
    /// For each key, the watch into which others are merged. It has receivers.
    merge_targets: RefCell<BTreeMap<WatchKey, Rc<SharedWatch>>>,
    /// Number of watches that have receivers.
    watch_count: Cell<usize>,
    last_serial: Cell<u64>,
    /// Number of events that the cluster did not have to send again.
    pub events_saved: Cell<u64>,
}

impl SharedWatches {
    pub(crate) fn new(upstream: Rc<GrpcClient>, namespace: Namespace) -> SharedWatches {
        SharedWatches {
            streams: Rc::new(MemberStreams::new(upstream)),
            namespace,
            watch_of: RefCell::default(),
            merge_targets: RefCell::default(),
            watch_count: Cell::new(0),
            last_serial: Cell::new(0),
            events_saved: Cell::new(0),
        }
    }

    /// Number of receivers that do not need a watch of their own.
    pub(crate) fn watches_saved(&self) -> usize {
        self.watch_of.borrow().len() - self.watch_count.get()
    }

    /// The serial number for a new receiver.
    pub(crate) fn next_serial(&self) -> u64 {
        self.last_serial.set(self.last_serial.get() + 1);
        self.last_serial.get()
    }

    /// Starts to deliver events to a receiver, from a watch that was opened at its next revision.
    pub(crate) fn attach(self: &Rc<Self>, receiver: Rc<WatchReceiver>, watch: MemberWatch) {
        let shared = Rc::new(SharedWatch {
            watch_key: receiver.watch_key.clone(),
            next: Cell::new(watch.start),
            is_synced: Cell::new(!watch.starts_in_history()),
            receivers: RefCell::default(),
            abandoned: Notify::new(),
            progress_requested: Notify::new(),
        });

        self.watch_count.set(self.watch_count.get() + 1);
        self.add(&shared, receiver);
        if self.try_merge(&shared) {
            return;
        }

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

    fn add(&self, shared: &Rc<SharedWatch>, receiver: Rc<WatchReceiver>) {
        self.watch_of.borrow_mut().insert(receiver.serial, Rc::clone(shared));
        if receiver.awaits_progress() {
            shared.progress_requested.notify_one();
        }
        shared.receivers.borrow_mut().insert(receiver.serial, receiver);
    }

    /// Removes a receiver from its watch, if it has one. A watch ends with its last receiver.
    pub(crate) fn detach(&self, receiver: &WatchReceiver) {
        let Some(shared) = self.watch_of.borrow_mut().remove(&receiver.serial) else { return };
        let mut receivers = shared.receivers.borrow_mut();
        receivers.remove(&receiver.serial);

        if receivers.is_empty() {
            shared.abandoned.notify_one();
            self.watch_count.set(self.watch_count.get() - 1);
            let mut targets = self.merge_targets.borrow_mut();
            if targets.get(&shared.watch_key).is_some_and(|target| Rc::ptr_eq(target, &shared)) {
                targets.remove(&shared.watch_key);
            }
        }
    }

    /// Requests progress from a receiver's watch. A paused receiver gets it when it is attached.
    pub(crate) fn request_progress(&self, receiver: &WatchReceiver) {
        if let Some(shared) = self.watch_of.borrow().get(&receiver.serial) {
            shared.progress_requested.notify_one();
        }
    }

    /// Removes and returns the receivers that match.
    fn detach_if(
        &self,
        shared: &SharedWatch,
        mut matches: impl FnMut(&Rc<WatchReceiver>) -> bool,
    ) -> Vec<Rc<WatchReceiver>> {
        let matching: Vec<_> = shared
            .receivers
            .borrow()
            .values()
            .filter(|receiver| matches(receiver))
            .cloned()
            .collect();
        for receiver in &matching {
            self.detach(receiver);
        }
        matching
    }

    /// Delivers the events of a watch, and reopens it when it breaks. Returns the status for its
    /// receivers if it cannot continue.
    async fn run(&self, shared: &Rc<SharedWatch>, mut watch: MemberWatch) -> Status {
        // The watch on the previous stream, until its successor has delivered a response.
        let mut previous = None;
        loop {
            let mut placement = watch.placement();
            let mut delay = Some(RETRY_DELAY);

            match self.deliver_responses(shared, &watch, &mut previous).await {
                WatchEnd::Replaced(successor) => {
                    watch = successor;
                    continue;
                }
                WatchEnd::Canceled(canceled) => {
                    shared.is_synced.set(false);
                    drop(watch);
                    if !self.hand_over(shared, previous.take(), canceled.compact_revision).await {
                        self.cancel_receivers(shared, &canceled);
                    }
                }
                WatchEnd::Lagging => {
                    placement = Placement::Alone;
                    delay = None;
                    drop(watch);
                }
                WatchEnd::Interrupted(status) if needs_own_stream(placement, &status) => {
                    placement = Placement::Alone;
                    delay = None;
                    previous = previous.or(Some(watch));
                }
                WatchEnd::Interrupted(status) if self.streams.upstream.is_transient(&status) => {
                    previous = previous.or(Some(watch));
                }
                WatchEnd::Interrupted(status) => return status,
            }

            shared.is_synced.set(false);
            if let Some(delay) = delay {
                time::sleep(delay).await;
            }

            let start = shared.next.get();
            let opened = MemberWatch::reopen(&self.streams, &shared.watch_key, start, placement);
            watch = match opened.await {
                Ok(watch) => watch,
                Err(error) => return error.into_interruption(),
            };

            if !watch.starts_in_history() {
                shared.is_synced.set(true);
                previous = None;
            }
        }
    }

    /// Lets the previous member deliver the revisions before `compacted`, if it is still connected.
    /// Usually they have no events. Returns whether the watch can now be reopened without a gap.
    async fn hand_over(
        &self,
        shared: &Rc<SharedWatch>,
        previous: Option<MemberWatch>,
        compacted: i64,
    ) -> bool {
        let Some(watch) = previous.filter(|_| compacted > shared.next.get()) else {
            return false;
        };

        let catch_up = async {
            watch.request_progress();
            while shared.next.get() < compacted {
                match time::timeout(SYNC_CHECK_INTERVAL, watch.next_even_if_avoided()).await {
                    Ok(Ok(response)) if !response.canceled => self.broadcast(shared, response),
                    Ok(_) => return false,
                    Err(_) => watch.request_progress(),
                }
            }
            true
        };
        time::timeout(HANDOVER_TIMEOUT, catch_up).await.unwrap_or(false)
    }

    async fn deliver_responses(
        &self,
        shared: &Rc<SharedWatch>,
        watch: &MemberWatch,
        previous: &mut Option<MemberWatch>,
    ) -> WatchEnd {
        let is_alone = watch.placement() == Placement::Alone;
        let mut may_move = true;
        let mut leaving_bytes = 0;
        let mut quiet_since = time::Instant::now();
        // The watch on another stream that takes over once this one has reached its start.
        let mut successor: Option<MemberWatch> = None;

        shared.request_progress();
        loop {
            if let Some(successor) = successor.take_if(|next| next.start <= shared.next.get()) {
                return WatchEnd::Replaced(successor);
            }

            if leaving_bytes > LEAVING_BYTES_MAX.get() {
                return WatchEnd::Lagging;
            }
            if may_move && watch.is_busy() {
                // If the member refuses, as it does after the token has expired, the watch stays.
                may_move = false;
                successor = self.open_successor(shared, Placement::Alone).await.ok();
                continue;
            }

            let is_behind = !shared.is_synced.get() || successor.is_some();
            // These create their timers only when they are polled.
            let silence = async { time::sleep(SYNC_CHECK_INTERVAL).await };
            let shared_when_quiet = async move {
                time::sleep(QUIET_PERIOD.saturating_sub(quiet_since.elapsed())).await;
                self.open_successor(shared, Placement::Shared).await
            };

            let received = select! {
                () = shared.progress_requested.notified() => None,
                response = watch.next() => Some(response),
                () = silence, if is_behind => None,
                opened = shared_when_quiet, if is_alone && may_move && !is_behind => {
                    // A refusal usually means that the token has expired. The watch then stays.
                    may_move = !matches!(opened, Err(OpenError::Refused(_)));
                    successor = opened.ok();
                    quiet_since = time::Instant::now();
                    continue;
                }
            };

            match received {
                None => watch.request_progress(),
                Some(Err(status)) => return WatchEnd::Interrupted(status),
                Some(Ok(response)) if response.canceled => {
                    return WatchEnd::Canceled(Box::new(response));
                }
                Some(Ok(response)) => {
                    *previous = None;
                    if is_alone && !response.events.is_empty() {
                        successor = None;
                        quiet_since = time::Instant::now();
                    }
                    if !is_alone && successor.is_some() {
                        leaving_bytes += response.encoded_len();
                    }

                    let revision = response.header.unwrap_or_default().revision;
                    let is_newest =
                        |last| event_revision(last) >= revision.max(watch.header.revision);
                    if response.events.last().is_none_or(is_newest) {
                        shared.is_synced.set(true);
                    }

                    self.broadcast(shared, response);
                    self.try_merge(shared);
                    // Buffered responses must not keep the clients' connections from being served.
                    task::yield_now().await;
                }
            }
        }
    }

    async fn open_successor(
        &self,
        shared: &SharedWatch,
        placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        MemberWatch::open_successor(&self.streams, &shared.watch_key, placement).await
    }

    fn broadcast(&self, shared: &Rc<SharedWatch>, mut response: WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        let last = response.events.last().map_or(revision, event_revision);
        shared.next.set(shared.next.get().max(last + 1));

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

    /// Moves all receivers to the merge target of their key, if both watches have caught up and the
    /// target is not ahead. Otherwise a watch that has caught up becomes the target.
    fn try_merge(&self, shared: &Rc<SharedWatch>) -> bool {
        if !shared.is_synced.get() || shared.receivers.borrow().is_empty() {
            return false;
        }

        let target = self.merge_targets.borrow().get(&shared.watch_key).cloned();
        match target {
            Some(target) if Rc::ptr_eq(&target, shared) => false,
            Some(target) if target.is_synced.get() && target.next.get() <= shared.next.get() => {
                for receiver in self.detach_if(shared, |_| true) {
                    self.add(&target, receiver);
                }
                true
            }
            _ => {
                self.merge_targets.borrow_mut().insert(shared.watch_key.clone(), Rc::clone(shared));
                false
            }
        }
    }
}
