//! Watch fan-out workload: many watchers of one or several keys. Each put waits for all its events.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use norn_proto::etcdserverpb as pb;
use tokio::sync::Notify;

use crate::requests::{self, PUT, WATCH};
use crate::shared::RunState;
use crate::unary::call;
use crate::wire::{GrpcConnection, StreamEvent};

/// Number of messages that all watches received, and the task that waits for them.
#[derive(Default)]
struct MessageCounter {
    count: Cell<u64>,
    more: Notify,
}

/// Runs the workload. The latency is the time from a put to the last of its events.
pub(crate) async fn run(shared: Rc<RunState>) -> io::Result<()> {
    let options = &shared.options;
    let received = Rc::new(MessageCounter::default());
    let mut readers = Vec::new();
    for conn in 0..options.conns {
        let wire = open_watches(&shared, conn).await?;
        let received = Rc::clone(&received);
        let shared = Rc::clone(&shared);
        readers.push(tokio::task::spawn_local(read_events(shared, wire, received)));
    }

    let mut writer = shared.connect(0).await?;
    // The first messages are the responses to the watch creations.
    let mut expected = options.watchers as u64;
    received.wait_for(expected).await;

    let mut message = Vec::new();
    for n in 0.. {
        if shared.stop.get() {
            break;
        }

        let key = n % options.watched_keys;
        requests::encode_put(&mut message, &shared.key(key), &shared.value);
        let start = Instant::now();
        if let Err(failure) = call(&mut writer, PUT, &message).await? {
            shared.record_failure(failure);
            continue;
        }

        let events = watcher_count(&shared, key);
        expected += events;
        received.wait_for(expected).await;
        shared.record_successes(events, start.elapsed());
    }

    for reader in readers {
        reader.abort();
    }
    Ok(())
}

impl MessageCounter {
    async fn wait_for(&self, count: u64) {
        while self.count.get() < count {
            self.more.notified().await;
        }
    }
}

/// Number of watchers of a key. Watcher `n` watches key `n` modulo the number of keys.
fn watcher_count(shared: &RunState, key: u64) -> u64 {
    let options = &shared.options;
    let all = options.watchers as u64;
    let keys = options.watched_keys;
    all / keys + u64::from(key < all % keys)
}

/// Opens the streams of one connection, with their watches.
async fn open_watches(shared: &RunState, conn: usize) -> io::Result<GrpcConnection> {
    let options = &shared.options;
    let mut wire = shared.connect(conn).await?;
    for stream in (conn..options.streams).step_by(options.conns) {
        let mut opened = None;
        for watcher in (stream..options.watchers).step_by(options.streams) {
            let key = shared.key(watcher as u64 % options.watched_keys).into();
            let message =
                requests::encode_watch_create(pb::WatchCreateRequest { key, ..Default::default() });
            match opened {
                None => opened = Some(wire.open_stream(WATCH, &message, false)),
                Some(stream) => wire.send(stream, &message, false),
            }
        }
    }
    Ok(wire)
}

async fn read_events(shared: Rc<RunState>, mut wire: GrpcConnection, received: Rc<MessageCounter>) {
    let mut events = Vec::new();
    while wire.exchange(&mut events).await.is_ok() {
        for event in events.drain(..) {
            match event {
                StreamEvent::Messages { count, .. } => {
                    received.count.set(received.count.get() + u64::from(count));
                }
                StreamEvent::End { outcome: Err(failure), .. } => shared.record_failure(failure),
                StreamEvent::End { .. } => {}
            }
        }
        received.more.notify_one();
    }
}
