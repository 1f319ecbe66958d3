//! Watches over gRPC: many watches, many streams, and replays of the history.

use std::time::Duration;

use http::HeaderMap;
use norn_client::method;
use norn_proto::etcdserverpb as pb;
use pb::watch_create_request::FilterType;

use crate::wide::dataset::{Dataset, Shape, Stored, watch};
use crate::wide::outcome::Outcome;
use crate::wide::row::{Group, Row, alone, read, write};
use crate::wide::trial::{Setup, Trial, concurrently};
use crate::wide::watchers::Watchers;

const OWN_KEYS: Dataset = Dataset::new("/own/", 0);
pub(super) const SHARED_KEY: Dataset =
    Dataset { shape: Shape::OneKey, ..Dataset::new("/shared/", 0) };
const HISTORY: Dataset = Dataset::new("/history/", 3_000).with_puts_per_revision(20);
/// The number of puts that all watchers of the shared key receive.
pub(super) const PUTS: usize = 20;

/// The number of watches at the usual size, and how they are spread over streams.
#[derive(Clone, Copy)]
pub(super) enum Spread {
    OneStream(usize),
    OwnStreams(usize),
}

impl Spread {
    fn count(self, trial: &Trial) -> usize {
        let (Spread::OneStream(usual) | Spread::OwnStreams(usual)) = self;
        trial.scaled(usual)
    }

    /// Creates the watches. `request` gets the number of each.
    async fn open(
        self,
        trial: &Trial,
        request: impl Fn(usize) -> pb::WatchCreateRequest,
    ) -> Outcome<Watchers> {
        self.open_with(trial, &HeaderMap::new(), request).await
    }

    /// Like [`Spread::open`], with these headers on each stream.
    pub(super) async fn open_with(
        self,
        trial: &Trial,
        headers: &HeaderMap,
        request: impl Fn(usize) -> pb::WatchCreateRequest,
    ) -> Outcome<Watchers> {
        let count = self.count(trial);
        let streams = if matches!(self, Spread::OneStream(_)) { 1 } else { count };

        Watchers::open_with(trial, headers, streams, (0..count).map(request)).await
    }
}

pub(super) fn groups() -> Vec<Group> {
    let many = Spread::OneStream(2_000);
    let watches = vec![
        create(many),
        own_events(many),
        prefix_events(),
        progress(many),
        cancel(many),
        fan_out("fan-out", Spread::OneStream(300), SHARED_KEY, false),
        fan_out("fan-out with prev_kv", Spread::OneStream(300), SHARED_KEY, true),
        fan_out("fan-out of 100 kB", Spread::OneStream(10), SHARED_KEY.with_values(100_000), false),
        filtered(),
    ];

    let many = Spread::OwnStreams(300);
    let streams = vec![
        create(many),
        idle(many, Duration::from_secs(1)),
        own_events(many),
        fan_out("fan-out", many, SHARED_KEY, false),
        close(many),
    ];

    let replays = vec![
        replay("all events", HISTORY, false),
        replay("all events with prev_kv", HISTORY, true),
        shared_replay("many watches", Spread::OneStream(20)),
        shared_replay("many streams", Spread::OwnStreams(20)),
        resume("own keys, one revision", Spread::OwnStreams(30), false),
        resume("own keys, one revision and stream", Spread::OneStream(30), false),
        resume("own keys, different revisions", Spread::OwnStreams(30), true),
    ];

    vec![
        Group::new("watches", Setup::OneMember, watches),
        Group::new("watch streams", Setup::OneMember, streams),
        Group::new("replay", Setup::OneMember, replays),
    ]
}

fn own_key(index: usize) -> pb::WatchCreateRequest {
    watch(OWN_KEYS.key(index))
}

pub(super) fn create(spread: Spread) -> Row {
    write("create watches", async move |trial| trial.measure(spread.open(trial, own_key)).await)
}

pub(super) fn idle(spread: Spread, duration: Duration) -> Row {
    alone("idle watches", async move |trial| {
        let _watchers = spread.open(trial, own_key).await?;
        trial.measure_idle(duration).await
    })
}

pub(super) fn own_events(spread: Spread) -> Row {
    write("an event for each watch", async move |trial| {
        let mut watchers = spread.open(trial, own_key).await?;
        trial.measure(put_own_keys(trial, spread, &mut watchers)).await
    })
}

fn prefix_events() -> Row {
    write("an event for each range", async |trial| {
        let spread = Spread::OneStream(2_000);
        let range =
            |index| pb::WatchCreateRequest { range_end: OWN_KEYS.key(index + 1), ..own_key(index) };

        let mut watchers = spread.open(trial, range).await?;
        trial.measure(put_own_keys(trial, spread, &mut watchers)).await
    })
}

async fn put_own_keys(trial: &Trial, spread: Spread, watchers: &mut Watchers) -> Outcome {
    let (Spread::OneStream(usual_count) | Spread::OwnStreams(usual_count)) = spread;
    let keys = Dataset { usual_count, ..OWN_KEYS.with_puts_per_revision(10) };

    tokio::try_join!(keys.write(trial), watchers.receive(1))?;
    Ok(())
}

fn progress(spread: Spread) -> Row {
    read("progress requests", async move |trial| {
        let mut watchers = spread.open(trial, own_key).await?;

        // etcd ignores the request until there is a revision at which the watches have started.
        trial.call(method::PUT, SHARED_KEY.put(0)).await?;

        let requests = async {
            for _ in 0..100 {
                watchers.request_progress().await?;
            }
            Ok(())
        };
        trial.measure(requests).await
    })
}

fn cancel(spread: Spread) -> Row {
    write("cancel watches", async move |trial| {
        let mut watchers = spread.open(trial, own_key).await?;
        trial.measure(watchers.cancel()).await
    })
}

pub(super) fn close(spread: Spread) -> Row {
    write("close watch streams", async move |trial| {
        let watchers = spread.open(trial, own_key).await?;

        let close = async {
            drop(watchers);
            trial.revision().await
        };
        trial.measure(close).await
    })
}

pub(super) fn fan_out(name: &str, spread: Spread, key: Dataset, prev_kv: bool) -> Row {
    write(name, async move |trial| {
        let request = |_| pb::WatchCreateRequest { prev_kv, ..watch(key.key(0)) };
        let mut watchers = spread.open(trial, request).await?;

        trial
            .measure(async { tokio::try_join!(put_in_turn(trial, key), watchers.receive(PUTS)) })
            .await
    })
}

/// Makes [`PUTS`] puts, one after the other.
pub(super) async fn put_in_turn(trial: &Trial, dataset: Dataset) -> Outcome {
    for index in 0..PUTS {
        trial.call(method::PUT, dataset.put(index)).await?;
    }
    Ok(())
}

fn filtered() -> Row {
    write("puts that all watches filter out", async |trial| {
        let filters = vec![FilterType::Noput.into()];
        let request = pb::WatchCreateRequest { filters, ..watch(SHARED_KEY.key(0)) };
        let mut watchers = Spread::OneStream(3_000).open(trial, |_| request.clone()).await?;

        let cost = trial.measure(put_in_turn(trial, SHARED_KEY)).await?;

        // The deletion must be the only event.
        trial.call(method::DELETE, SHARED_KEY.delete()).await?;
        watchers.receive(1).await?;
        Ok(cost)
    })
}

pub(super) fn replay(name: &str, dataset: Dataset, prev_kv: bool) -> Row {
    read(name, async move |trial| {
        let mut stored = dataset.ensure(trial).await?;
        if prev_kv {
            stored = dataset.write(trial).await?;
        }

        let request = pb::WatchCreateRequest { prev_kv, ..stored.replay() };
        let replay = async {
            let mut watchers = Watchers::open(trial, 1, [request]).await?;
            watchers.receive(stored.count).await
        };
        let cost = trial.measure(replay).await?;

        // Later rows must replay from the last write, to receive each key once.
        trial.stored.insert(dataset.prefix.to_owned(), stored);
        Ok(cost)
    })
}

/// All watches replay the same 500 events.
fn shared_replay(name: &str, spread: Spread) -> Row {
    const EVENTS: usize = 500;

    read(name, async move |trial| {
        let start_revision = trial.revision().await? + 1;
        let put = async |index| trial.call(method::PUT, SHARED_KEY.put(index)).await;
        concurrently(EVENTS, put).await?;

        let request = |_| pb::WatchCreateRequest { start_revision, ..SHARED_KEY.watch() };
        trial.measure(async { spread.open(trial, request).await?.receive(EVENTS).await }).await
    })
}

/// Each watch searches the history for the one event of its key.
fn resume(name: &str, spread: Spread, is_staggered: bool) -> Row {
    read(name, async move |trial| {
        let Stored { first_revision, last_revision, .. } = HISTORY.ensure(trial).await?;

        // The events are newer than the history, so every start revision is before them.
        let count = spread.count(trial);
        let prefix = format!("/resumed/{}/", trial.revision().await?);
        let key = |index: usize| format!("{prefix}{index}");
        let put = async |index| Ok(trial.client.put(key(index), "").await?);
        concurrently(count, put).await?;

        let step = if is_staggered { (last_revision - first_revision) / count as i64 } else { 0 };
        let request = |index: usize| pb::WatchCreateRequest {
            start_revision: first_revision + step * index as i64,
            ..watch(key(index).into())
        };
        trial.measure(async { spread.open(trial, request).await?.receive(1).await }).await
    })
}
