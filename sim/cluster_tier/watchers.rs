//! Carries the streams of the [watchers](crate::driver::watcher). Each has its own machine, and
//! resumes on a random member, or lets `norn-client` resume.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::time::{sleep, timeout};
use norn_client::{Client, Error, ResumedWatch};
use norn_harness::failure::Failure;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated as world;

use super::channel::{CallError, Channel, Style, decode};
use super::state::{State, state};
use super::{library, proxy};
use crate::driver::watcher::{self, Reaction, Watcher};
use crate::run_plan::profile::Profile;
use crate::workload;

/// Timeout for connecting, and for a response that is due.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

struct WatcherMachine {
    state: Rc<State>,
    number: usize,
    role: Watcher,
    rng: Rng,
}

pub(super) fn start(host: usize, number: usize, mut rng: Rng) {
    world::start(host, &format!("watcher {number}"), move || {
        let role = Watcher::new(number, rng.fork(1));
        WatcherMachine { state: state(), number, role, rng }.run()
    });
}

impl WatcherMachine {
    async fn run(mut self) {
        let state = Rc::clone(&self.state);
        let number = self.number;
        sleep(Duration::from_micros(self.role.first_pause_us(&state.options))).await;

        let is_library = state.options.profile == Profile::Client;
        let library = is_library.then(|| library::new_client(&state, &mut self.rng));

        while !state.has_failed() {
            match &library {
                // Why a stream ended does not matter, only what it delivered.
                None => drop(self.watch_member().await),
                Some(client) => match self.watch_with_library(client).await {
                    Ok(()) | Err(Error::Compacted { .. }) => {}
                    Err(error) => state.fail(Failure::new(
                        "A watch resumes after every failure.",
                        format!("watcher {number}: {error}"),
                    )),
                },
            }

            if state.open.borrow_mut()[number].take().is_some() {
                state.record(EventKind::Unwatch { watcher: number });
            }
            sleep(Duration::from_micros(self.rng.heavy_tailed(50_000))).await;
        }
    }

    /// Returns the request for the next watch.
    fn open(&mut self, node: usize) -> Bytes {
        let request = self.state.in_watch_context(|run| self.role.open(run, node, 0));
        self.state.open.borrow_mut()[self.number] = self.role.span;
        request
    }

    /// Passes a response to the watcher, which may be slow to read the next one.
    async fn consume(&mut self, response: pb::WatchResponse) -> Reaction {
        let state = &self.state;
        let reaction = state.in_watch_context(|run| self.role.receive(run, response));
        let delay_us = watcher::draw_delay_us(&state.options, state.is_healed.get(), &mut self.rng);
        let reaction = match reaction {
            Ok(reaction) => reaction,
            Err(failure) => {
                state.fail(failure);
                Reaction::Reopen
            }
        };

        if let Some(delay_us) = delay_us {
            sleep(Duration::from_micros(delay_us)).await;
        }
        reaction
    }

    /// One stream from its creation to its end.
    async fn watch_member(&mut self) -> Result<(), CallError> {
        let node = *self.rng.pick(&self.state.endpoints());
        let proxy = proxy::host_for_client(&self.state, self.number);
        let host = proxy.unwrap_or(node);
        let style = Style::draw(&self.state, host);
        let mut stream = Channel::open_in_style(host, REQUEST_TIMEOUT, style).await?.watch();
        stream.send(&self.open(node));

        let mut is_response_due = true;
        loop {
            let quiet = Duration::from_micros(self.rng.between(1_000_000, 4_000_000));
            let within = if is_response_due { REQUEST_TIMEOUT } else { quiet };
            let response = match timeout(within, stream.recv()).await {
                Ok(received) => received?.ok_or(CallError::Silence)?,
                Err(_) if is_response_due => return Err(CallError::Silence),
                // A quiet watch is normal, but its member may have vanished silently.
                Err(_) => {
                    stream.send(&workload::watch_progress());
                    is_response_due = true;
                    continue;
                }
            };

            let watch_id = response.watch_id;
            match self.consume(response).await {
                Reaction::Reopen => return Ok(()),
                reaction => {
                    if let Some(request) = reaction.request(watch_id) {
                        stream.send(&request);
                    }
                }
            }
            is_response_due = self.role.has_partial_response();
        }
    }

    /// One watch, until its revisions are compacted or the watcher drops it.
    async fn watch_with_library(&mut self, client: &Client) -> Result<(), Error> {
        use pb::watch_request::RequestUnion::CreateRequest;
        let request = decode::<pb::WatchRequest>(self.open(0)).request_union;
        let Some(CreateRequest(request)) = request else { unreachable!("it creates a watch") };
        let mut watch = ResumedWatch::open(client, request).await?;

        let mut next = Ok(watch.last_message().clone());
        loop {
            let response = next.as_ref().unwrap_or(watch.last_message()).clone();
            match (self.consume(response).await, next) {
                (_, Err(error)) => return Err(error),
                (Reaction::Cancel | Reaction::Reopen, _) => return Ok(()),
                (Reaction::RequestProgress, _) => drop(watch.request_progress()),
                (Reaction::Continue, _) => {}
            }
            next = watch.next().await.expect("it has not ended before");
        }
    }
}
