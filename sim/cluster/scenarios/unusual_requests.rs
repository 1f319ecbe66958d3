//! A client sends what no library sends: malformed calls, calls that outlive their deadline, and
//! the requests of probes and browsers. The member's metrics must account for every call.

mod accounting;
mod requests;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use http::HeaderMap;
use norn_server::platform::runtime::time::timeout;

use self::requests::Request;
use super::metrics::Metrics;
use super::{REQUEST_TIMEOUT, fail_if_all_run, has_default_limits, run_client, running_voters};
use crate::cluster::channel::connect_http2;
use crate::cluster::state::State;
use crate::rng::Rng;
use crate::run_plan::focus::Focus;

/// Concurrent requests per seed.
const REQUESTS: usize = 24;
/// The delay grows with each scrape. In all it outlasts the timeout of every other client, and the
/// time until a member notices that one has gone.
const SCRAPES_MAX: u32 = 20;
const RESCRAPE_DELAY: Duration = Duration::from_millis(270);
const RESPONSES: &str = "An unusual request gets the specified response.";
const ACCOUNTING: &str = "A member's metrics account for every call.";

#[derive(Debug)]
struct Response {
    status: u16,
    /// With the trailers.
    headers: HeaderMap,
    body: String,
    took: Duration,
}

pub async fn send_unusual_requests(state: &Rc<State>, client_host: usize) {
    let (options, members) = (&state.options, running_voters(state));
    let is_wanted = options.has_part("unusual requests", 1, &[Focus::Requests, Focus::Watches]);
    if !is_wanted || !has_default_limits(options) || options.quota_bytes > 0 || members.is_empty() {
        return;
    }
    let mut rng = Rng::new(options.seed);
    let member = *rng.pick(&members);
    // The gateway rejects certificates that name a user.
    let has_gateway = !options.setting.has_tls;
    let requests = Vec::from_iter((0..REQUESTS).map(|_| requests::draw(&mut rng, has_gateway)));
    run_client(client_host, move || async move {
        let Ok(connection) = connect_http2(member, REQUEST_TIMEOUT).await else { return };
        if let Err((invariant, problem)) = check(member, &connection, &requests).await {
            fail_if_all_run(invariant, format!("n{}: {problem}", member + 1));
        }
    })
    .await;
}

async fn check(
    member: usize,
    connection: &SendRequest<Bytes>,
    requests: &[Request],
) -> Result<(), (&'static str, String)> {
    let scrape = async || Metrics::scrape(member).await.map_err(|problem| (ACCOUNTING, problem));
    let before = scrape().await?;
    let responses = join_all(requests.iter().map(|request| send(connection, request))).await;
    for (request, response) in requests.iter().zip(responses) {
        let response =
            response.map_err(|problem| (RESPONSES, format!("{request:?}: {problem}")))?;
        if !request.accepts(&response) {
            return Err((RESPONSES, format!("{request:?}: {response:?}")));
        }
    }
    // Another client may have a call in flight, but not every time.
    for scrapes in 1..SCRAPES_MAX {
        if accounting::check(&before, &scrape().await?, requests).is_ok() {
            return Ok(());
        }
        madsim::time::sleep(RESCRAPE_DELAY * scrapes).await;
    }
    accounting::check(&before, &scrape().await?, requests).map_err(|problem| (ACCOUNTING, problem))
}

async fn send(connection: &SendRequest<Bytes>, request: &Request) -> Result<Response, String> {
    let exchange = async {
        let start_us = State::now_us();
        let mut connection = connection.clone().ready().await?;
        let (response, mut upload) = connection.send_request(request.head(), false)?;
        upload.send_data(Bytes::from_static(request.body), !request.stays_open)?;
        let (head, mut download) = response.await?.into_parts();
        let (mut headers, mut body) = (head.headers, Vec::new());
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
