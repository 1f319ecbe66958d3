//! The clients of the scenarios. Those that measure never retry, so that no error is hidden.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use norn_client::{Client, method};
use norn_load::histogram::Histogram;
use norn_load::requests::{PUT, RANGE, encode_put};
use norn_load::wire::{GrpcConnection, StreamEvent};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::Result;

/// A quiet client's call fails after this time, which is `nornctl`'s default.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between a quiet client's calls.
const QUIET_PAUSE: Duration = Duration::from_millis(2);
/// Maximum number of calls that are sent before responses are read. A server that stops reading
/// until its responses are consumed would otherwise deadlock with this client.
const BURST_MAX: usize = 500;
const FILL_CONCURRENCY: usize = 16;
const FILL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a scenario's clients on this thread.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

pub(crate) fn address(endpoint: &str) -> &str {
    endpoint.trim_start_matches("http://")
}

pub(crate) async fn connect_from(source: IpAddr, endpoint: &str) -> Result<TcpStream> {
    let target = address(endpoint).parse().map_err(|error| format!("{endpoint}: {error}"))?;
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(source, 0))?;
    socket.set_nodelay(true)?;
    Ok(socket.connect(target).await?)
}

pub(crate) fn put_request(key: &str, value_bytes: usize) -> Vec<u8> {
    let mut request = Vec::new();
    encode_put(&mut request, key.as_bytes(), &vec![b'v'; value_bytes]);
    request
}

pub(crate) fn get_request(key: &str) -> Vec<u8> {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }.encode_to_vec()
}

/// The keys that [`fill`] writes.
pub(crate) fn data_range() -> pb::RangeRequest {
    pb::RangeRequest { key: "data/".into(), range_end: "data0".into(), ..Default::default() }
}

pub(crate) fn data_key(number: usize) -> String {
    format!("data/{number:07}")
}

/// Writes `puts` values to `keys` keys in turn.
pub(crate) async fn fill(
    endpoint: &str,
    puts: usize,
    keys: usize,
    value_bytes: usize,
) -> Result<()> {
    let client = Client::new(endpoint)?.with_timeout(FILL_TIMEOUT);
    let put = async |number| {
        let key = data_key(number % keys).into();
        let value = vec![b'v'; value_bytes].into();
        client.call(&method::PUT, &pb::PutRequest { key, value, ..Default::default() }).await
    };
    let puts = stream::iter(0..puts).map(put).buffer_unordered(FILL_CONCURRENCY);
    Ok(puts.try_for_each(async |_| Ok(())).await?)
}

/// Sends what is queued, and waits at most `wait` for data. Returns the streams that have ended,
/// and whether each has succeeded.
pub(crate) async fn poll(
    connection: &mut GrpcConnection,
    wait: Duration,
) -> Result<Vec<(u32, bool)>> {
    let mut events = Vec::new();
    connection.exchange_within(wait, &mut events).await?;

    let ended = |event| match event {
        StreamEvent::End { stream, outcome } => Some((stream, outcome.is_ok())),
        StreamEvent::Messages { .. } => None,
    };
    Ok(events.into_iter().filter_map(ended).collect())
}

/// Keeps many copies of one call in flight on a connection.
pub(crate) struct Pipeline {
    pub connection: GrpcConnection,
    path: &'static str,
    request: Vec<u8>,
    pub sent: usize,
    pub ended: usize,
    pub errors: usize,
}

impl Pipeline {
    pub(crate) fn new(
        connection: GrpcConnection,
        path: &'static str,
        request: Vec<u8>,
    ) -> Pipeline {
        Pipeline { connection, path, request, sent: 0, ended: 0, errors: 0 }
    }

    /// Sends calls until `total` have been sent, as far as flow control allows, and reads once.
    pub(crate) async fn advance(&mut self, total: usize) -> Result<()> {
        let allowed = self.ended.saturating_add(self.connection.streams_max);
        let until = total.min(self.sent + BURST_MAX).min(allowed);
        while self.sent < until && self.connection.has_window(self.request.len() + 5) {
            self.connection.open_stream(self.path, &self.request, true);
            self.sent += 1;
        }

        let ended = poll(&mut self.connection, Duration::from_millis(1)).await?;
        self.ended += ended.len();
        self.errors += ended.iter().filter(|(_, is_ok)| !is_ok).count();
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Latencies {
    histogram: Histogram,
    pub errors: usize,
}

impl Latencies {
    pub(crate) fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_secs_f64(self.histogram.quantile_micros(quantile) / 1e6)
    }
}

/// Makes one call at a time for `duration`, with a pause after each. A failed call counts with the
/// time that it took.
pub(crate) async fn call_in_turn(
    endpoint: &str,
    duration: Duration,
    pause: Duration,
    mut next: impl FnMut(usize) -> (&'static str, Vec<u8>),
) -> Result<Latencies> {
    let mut connection = GrpcConnection::connect(endpoint, None).await?;
    let began = Instant::now();
    let mut latencies = Latencies::default();

    for number in (0..).take_while(|_| began.elapsed() < duration) {
        let (path, request) = next(number);
        let sent = Instant::now();
        let stream = connection.open_stream(path, &request, true);
        let response = async {
            loop {
                let ended = poll(&mut connection, CALL_TIMEOUT).await?;
                if let Some((_, is_ok)) = ended.into_iter().find(|(id, _)| *id == stream) {
                    return Result::Ok(is_ok);
                }
            }
        };

        let is_ok = matches!(timeout(CALL_TIMEOUT, response).await, Ok(Ok(true)));
        latencies.histogram.record(sent.elapsed());
        if !is_ok {
            latencies.errors += 1;
            connection = GrpcConnection::connect(endpoint, None).await?;
        }
        sleep(pause).await;
    }
    Ok(latencies)
}

/// A client that writes a key of its own, and with `reads` reads it in between.
pub(crate) async fn quiet_client(
    endpoint: &str,
    duration: Duration,
    reads: bool,
) -> Result<Latencies> {
    call_in_turn(endpoint, duration, QUIET_PAUSE, |number| match reads && number % 2 == 1 {
        true => (RANGE, get_request("quiet")),
        false => (PUT, put_request("quiet", 100)),
    })
    .await
}
