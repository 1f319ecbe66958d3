//! Watchers, each on its own machine. When a stream breaks, they resume on a random member.

use std::time::Duration;

use norn_server::platform::runtime::simulated as world;

use super::channel::{CallError, Channel, Style, WatchStream};
use super::state::{State, state};
use super::{library, proxy};
use crate::event_log::record::EventKind;
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;
use crate::run_plan::profile::Profile;
use crate::workload;

/// Timeout for connecting, and for the response to a create request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub fn start(host: usize, number: usize, rng: Rng) {
    if state().options.profile == Profile::Client {
        return world::start(host, &format!("watcher {number}"), move || {
            library::run_watcher(number, rng)
        });
    }
    world::start(host, &format!("watcher {number}"), move || run(number, rng));
}

async fn run(number: usize, mut rng: Rng) {
    let state = state();
    madsim::time::sleep(Duration::from_micros(rng.below(state.options.unreduced().safety_us / 2)))
        .await;
    let mut last = None;
    while !state.has_failed() {
        let node = state.pick_member(rng.below(state.options.machines() as u64) as usize);
        let place = proxy::host_for_client(&state, number).unwrap_or(node);
        if let Ok(channel) =
            Channel::open_in_style(place, REQUEST_TIMEOUT, Style::draw(&state, place)).await
        {
            // Why a stream ended does not matter, only what it delivered.
            let _ = watch(&state, number, node, &channel, &mut last, &mut rng).await;
            state.record(EventKind::Unwatch { watcher: number });
            state.open.borrow_mut()[number] = None;
        }
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(50_000))).await;
    }
}

/// One stream from its creation to its end.
async fn watch(
    state: &State,
    number: usize,
    node: usize,
    channel: &Channel,
    last: &mut Option<usize>,
    rng: &mut Rng,
) -> Result<(), CallError> {
    let span = state.draw_watch(*last, rng);
    let start = span.start;
    let incarnation = match proxy::host_for_client(state, number) {
        None => state.members.borrow()[node].incarnation,
        // It is unknown which member responds.
        Some(_) => u64::MAX - state.spans.borrow().len() as u64,
    };
    let mut stream = channel.watch();
    let span = WatchHistory { node, incarnation, ..span };
    stream.send(&workload::watch(&span, rng.chance_permille(500), 0, rng.chance_permille(500)));
    state.record(EventKind::Watch { watcher: number, node, start });
    let at = state.spans.borrow().len();
    state.spans.borrow_mut().push(span);
    *last = Some(at);
    state.open.borrow_mut()[number] = Some(at);
    loop {
        let is_over = receive_one(state, (number, at), &mut stream, rng).await?;
        if is_over || state.has_failed() {
            return Ok(());
        }
    }
}

async fn receive_one(
    state: &State,
    (number, at): (usize, usize),
    stream: &mut WatchStream,
    rng: &mut Rng,
) -> Result<bool, CallError> {
    let is_new = state.spans.borrow()[at].responses.is_empty();
    let quiet = Duration::from_micros(rng.between(1_000_000, 4_000_000));
    let received =
        if is_new { None } else { madsim::time::timeout(quiet, stream.recv()).await.ok() };
    let received = match received {
        Some(received) => received?,
        // A quiet watch is normal, but its machine may have vanished silently: request progress.
        None => {
            if !is_new {
                stream.send(&workload::watch_progress());
            }
            let result = madsim::time::timeout(REQUEST_TIMEOUT, stream.recv()).await;
            result.map_err(|_| CallError::Silence)??
        }
    };
    let Some(mut response) = received else { return Ok(true) };
    while response.fragment {
        let next = madsim::time::timeout(REQUEST_TIMEOUT, stream.recv()).await;
        let mut next = next.map_err(|_| CallError::Silence)??.ok_or(CallError::Silence)?;
        response.events.append(&mut next.events);
        response.fragment = next.fragment;
    }
    if !response.events.is_empty() && !state.is_healed.get() && rng.chance_permille(20) {
        stream.send(&workload::watch_cancel(response.watch_id));
    }
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let (node, events) = (state.spans.borrow()[at].node, response.events.len());
    let event = EventKind::Told { watcher: number, node, revision, events };
    state.record_with_detail(event, || format!("{response:?}"));
    let is_slow =
        !state.is_healed.get() && rng.chance_permille(state.options.slow_watcher_permille);
    let asks_progress = !response.events.is_empty() && rng.chance_permille(100);
    let is_over = response.canceled;
    let moment = state.timestamp();
    state.spans.borrow_mut()[at].record(moment, response);
    if is_slow {
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(400_000))).await;
    }
    if asks_progress {
        stream.send(&workload::watch_progress());
    }
    Ok(is_over)
}
