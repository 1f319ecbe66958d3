//! Scenarios in which one client floods a member, while a quiet one measures its own latency and
//! an operator looks for the cause.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_client::{Client, method};
use norn_load::requests::{PUT, RANGE, WATCH, encode_watch_create};
use norn_load::wire::{GrpcConnection, WINDOW_MAX};
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::TopRequest;
use prost::Message as _;
use tokio::sync::oneshot;

use super::servers::Target;
use super::traffic::{
    Pipeline, address, block_on, connect_from, data_range, fill, poll, put_request, quiet_client,
};
use super::{Cell, Plan, Result, Scenario, Verdict, milliseconds};
use crate::local_cluster::Launch;

/// The flood comes from another loopback address than the other clients, to tell it from them.
const FLOODER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const PUTS_IN_FLIGHT: usize = 5_000;
const LISTS_IN_FLIGHT: usize = 700;
const LISTED_KEYS: usize = 5_000;
const WATCHES: usize = 20_000;
/// The requests of one stream must fit into its initial flow-control window.
const WATCHES_PER_STREAM: usize = 1_000;
const DIALERS: usize = 50;
/// Number of connections that each dialer keeps open.
const CONNECTIONS_PER_DIALER: usize = 100;
const TOP_GOAL: Duration = Duration::from_secs(5);
const TOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq)]
enum Flood {
    Puts,
    Lists,
    Watches,
    Connections,
}

pub(crate) fn scenarios() -> impl Iterator<Item = Scenario> {
    let floods = [
        (Flood::Puts, "puts"),
        (Flood::Lists, "lists"),
        (Flood::Watches, "watches"),
        (Flood::Connections, "connections"),
    ];
    floods.into_iter().map(|(flood, name)| Scenario {
        rows: vec![
            (
                format!("a quiet client beside a flood of {name}"),
                "no error; p99 at most 3 times its p99 alone",
            ),
            (format!("`nornctl top` during the flood of {name}"), "names the client within 5 s"),
        ],
        measure: Box::new(move |target| measure(target, flood)),
    })
}

fn measure(target: &Target<'_>, flood: Flood) -> Result<Vec<Cell>> {
    let servers = target.start(1, Launch::default())?;
    let plan = target.plan;
    let endpoint = &servers.endpoints()[0];
    let alone = block_on(async {
        if flood == Flood::Lists {
            fill(endpoint, plan.scaled(LISTED_KEYS), usize::MAX, 64).await?;
        }
        quiet_client(endpoint, plan.duration, true).await
    })?;

    let (beside, top) = during_flood(plan, endpoint, flood, async {
        let top = async {
            if !target.is_norn {
                return Ok(Cell::new("no such tool".to_owned(), Verdict::None));
            }
            time_to_name(endpoint, flood).await
        };
        tokio::try_join!(quiet_client(endpoint, plan.duration, true), top)
    })?;

    let p99 = beside.quantile(0.99);
    let p99_alone = alone.quantile(0.99);
    let errors = beside.errors;
    let text = format!(
        "p99 {}, alone {} ({:.1} times); {errors} errors",
        milliseconds(p99),
        milliseconds(p99_alone),
        p99.div_duration_f64(p99_alone)
    );
    let quiet = Cell::new(text, Verdict::Met(errors == 0 && p99 <= 3 * p99_alone))
        .with_time("p99", p99)
        .with_time("p99 alone", p99_alone)
        .with_count("errors", errors);
    Ok(vec![quiet, top])
}

/// Runs `work` on this thread, while another one floods the member.
fn during_flood<T>(
    plan: &Plan,
    endpoint: &str,
    flood: Flood,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let (stop, stopped) = oneshot::channel::<()>();
    let flood_until_stopped = move || {
        block_on(async {
            tokio::select! {
                result = run_flood(plan, endpoint, flood) => result,
                _ = stopped => Ok(()),
            }
        })
    };

    std::thread::scope(|scope| {
        let flooder = scope.spawn(flood_until_stopped);
        let outcome = block_on(work);

        drop(stop);
        let flooded = flooder.join().expect("the flooder does not panic");
        flooded.map_err(|error| format!("the flood has ended early ({error})"))?;
        outcome
    })
}

/// Samples as `nornctl top` does by default, until the flooder is in the first row.
async fn time_to_name(endpoint: &str, flood: Flood) -> Result<Cell> {
    let began = Instant::now();
    let client = Client::new(endpoint)?.with_timeout(TOP_TIMEOUT);
    let request = TopRequest { duration_ms: 1_000, depth: 2, limit: 5, ..Default::default() };

    while began.elapsed() < TOP_TIMEOUT {
        let report = client.call(&method::TOP, &request).await?;
        let rows = if flood == Flood::Connections { report.hosts } else { report.clients };
        if rows.first().is_some_and(|row| row.name.starts_with(FLOODER.to_string().as_bytes())) {
            let took = began.elapsed();
            let text = format!("{:.1} s", took.as_secs_f64());
            let cell = Cell::new(text, Verdict::Met(took <= TOP_GOAL));
            return Ok(cell.with_value(took.as_secs_f64(), "s"));
        }
    }
    Ok(Cell::new(format!("not within {TOP_TIMEOUT:?}"), Verdict::Met(false)))
}

/// Runs until it is cancelled or fails.
async fn run_flood(plan: &Plan, endpoint: &str, flood: Flood) -> Result<()> {
    if flood == Flood::Connections {
        let kept = plan.scaled(CONNECTIONS_PER_DIALER);
        return try_join_all((0..DIALERS).map(|_| reconnect(endpoint, kept))).await.map(drop);
    }

    let socket = Box::new(connect_from(FLOODER, endpoint).await?);
    let mut connection = GrpcConnection::over(socket, address(endpoint), WINDOW_MAX);
    let (path, request, in_flight) = match flood {
        Flood::Lists => (RANGE, data_range().encode_to_vec(), plan.scaled(LISTS_IN_FLIGHT)),
        Flood::Watches => {
            create_watches(&mut connection, plan.scaled(WATCHES)).await?;
            (PUT, put_request("flood/key", 256), 1)
        }
        _ => (PUT, put_request("flood/key", 256), plan.scaled(PUTS_IN_FLIGHT)),
    };

    let mut calls = Pipeline::new(connection, path, request);
    loop {
        calls.advance(calls.ended + in_flight).await?;
    }
}

async fn create_watches(connection: &mut GrpcConnection, count: usize) -> Result<()> {
    let watch = pb::WatchCreateRequest { key: "flood/key".into(), ..Default::default() };
    let request = encode_watch_create(watch);
    let mut stream = 0;
    for number in 0..count {
        while !connection.has_window(request.len() + 5) {
            poll(connection, Duration::from_secs(1)).await?;
        }
        if number % WATCHES_PER_STREAM == 0 {
            stream = connection.open_stream(WATCH, &request, false);
        } else {
            connection.send(stream, &request, false);
        }
    }
    Ok(())
}

/// Opens connections as fast as the server greets them, and keeps the newest open.
async fn reconnect(endpoint: &str, kept: usize) -> Result<()> {
    let mut open = VecDeque::new();
    loop {
        let socket = connect_from(FLOODER, endpoint).await?;
        // Closing then resets the connection. Otherwise TIME_WAIT would soon use up all ports.
        rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))
            .map_err(std::io::Error::from)?;
        let mut connection = GrpcConnection::over(Box::new(socket), address(endpoint), WINDOW_MAX);
        // A server may refuse a flood's connections.
        if poll(&mut connection, Duration::from_secs(1)).await.is_ok() {
            open.push_back(connection.into_socket());
        }
        if open.len() > kept {
            open.pop_front();
        }
    }
}
