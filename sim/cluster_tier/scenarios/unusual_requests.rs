//! A client sends what no library sends: malformed calls, calls that outlive their deadline, and
//! the requests of probes and browsers. The member's metrics must account for every call.

mod accounting;
mod requests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use http::HeaderMap;
use norn_harness::failure::Failure;
use norn_server::platform::runtime::time::timeout;

use self::requests::Request;
use super::metrics::Metrics;
use super::{Context, REQUEST_TIMEOUT, Scenario, Stop};
use crate::cluster_tier::channel::connect_http2;
use crate::cluster_tier::state::{State, state};
use crate::run_plan::focus::Focus;

/// Concurrent requests per seed.
const REQUESTS: usize = 24;
/// The delay grows with each scrape. In all it outlasts the timeout of every other client, and the
/// time until a member notices that one has gone.
const SCRAPES_MAX: u32 = 20;
const RESCRAPE_DELAY: Duration = Duration::from_millis(270);
const ACCOUNTING: &str = "A member's metrics account for every call.";

#[derive(Debug)]
struct Response {
    status: u16,
    /// With the trailers.
    headers: HeaderMap,
    body: String,
    took: Duration,
}

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "An unusual request gets the specified response.",
    runs_alone: |options| {
        options.has_part("unusual requests", 1, &[Focus::Requests, Focus::Watches])
            && options.quota_bytes == 0
    },
    runs_in_rules: |_| true,
    needs_default_limits: true,
    timeout: Duration::from_secs(600),
    run: |context| Box::pin(run(context)),
};

async fn run(Context { member, mut rng, is_alone, .. }: Context) -> Result<(), Stop> {
    // The gateway rejects certificates that name a user.
    let has_gateway = !state().options.setting.has_tls;
    let requests: Vec<_> = (0..REQUESTS).map(|_| requests::draw(&mut rng, has_gateway)).collect();
    let connection = connect_http2(member, REQUEST_TIMEOUT).await.or(Err(Stop::Inconclusive))?;

    let unmet =
        |problem| Stop::Unmet(Failure::new(ACCOUNTING, format!("n{}: {problem}", member + 1)));
    let scrape = async || Metrics::scrape(member).await.map_err(unmet);
    let before = scrape().await?;

    let responses = join_all(requests.iter().map(|request| send(&connection, request))).await;
    for (request, response) in requests.iter().zip(responses) {
        if !response.as_ref().is_ok_and(|response| request.accepts(response)) {
            return Err(Stop::failed((request, response)));
        }
    }

    // Another client may have a call in flight, but not every time.
    if is_alone {
        for scrapes in 1..SCRAPES_MAX {
            if accounting::check(&before, &scrape().await?, &requests).is_ok() {
                return Ok(());
            }
            madsim::time::sleep(RESCRAPE_DELAY * scrapes).await;
        }
    }
    accounting::check(&before, &scrape().await?, &requests).map_err(unmet)
}

async fn send(connection: &SendRequest<Bytes>, request: &Request) -> Result<Response, String> {
    let exchange = async {
        let start_us = State::now_us();
        let mut connection = connection.clone().ready().await?;
        let (response, mut upload) = connection.send_request(request.head(), false)?;
        upload.send_data(Bytes::from_static(request.body), !request.stays_open)?;

        let (head, mut download) = response.await?.into_parts();
        let mut headers = head.headers;
        let mut body = Vec::new();
        while let Some(data) = download.data().await.transpose()? {
            download.flow_control().release_capacity(data.len())?;
            body.extend(data);
        }
        headers.extend(download.trailers().await?.unwrap_or_default());

        let body = String::from_utf8_lossy(&body).into_owned();
        let took = Duration::from_micros(State::now_us() - start_us);
        Ok::<_, h2::Error>(Response { status: head.status.as_u16(), headers, body, took })
    };

    let response = timeout(REQUEST_TIMEOUT, exchange).await;
    response.map_err(|_| "no response".to_owned())?.map_err(|error| error.to_string())
}
