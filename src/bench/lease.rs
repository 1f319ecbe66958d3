//! Workload with leases that are renewed on streams, and with leases that expire.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::error::LoadError;
use crate::histogram::Histogram;
use crate::options::Options;
use crate::process;
use crate::requests::{self, GRANT, KEEP_ALIVE, PUT, RANGE};
use crate::shared::RunState;
use crate::unary::{call, pipeline};
use crate::wire::StreamEvent;

/// First lease ID. The client chooses the IDs, so the responses are not needed. A lease that
/// already exists can be reused.
const FIRST_ID: i64 = 0x6e6f_726e_0000_0000;
/// First ID of the leases that are never renewed, and so expire.
const FIRST_EXPIRING: i64 = FIRST_ID + (1 << 32);
/// Interval for checking how many expiring leases are left.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const PUT_INTERVAL: Duration = Duration::from_millis(1);

/// Grants a lease to every client.
pub(crate) async fn grant(shared: &RunState) -> io::Result<()> {
    let mut wire = shared.connect(0).await?;
    let mut message = Vec::new();
    for i in 0..shared.options.clients as i64 {
        let id = FIRST_ID + i;
        shared.leases.borrow_mut().push(id);
        requests::encode(&mut message, &pb::LeaseGrantRequest { ttl: 3600, id });
        let _ = call(&mut wire, GRANT, &message).await?;
    }
    Ok(())
}

/// The renewal that one client has in flight.
struct Renewal {
    stream: u32,
    sent: Instant,
    request: Vec<u8>,
}

/// Opens a stream for each client. Each renews its lease as soon as the previous renewal completes.
pub(crate) async fn keep_alive(
    shared: Rc<RunState>,
    index: usize,
    clients: usize,
) -> io::Result<()> {
    let mut wire = shared.connect(index).await?;
    let leases = shared.leases.borrow().clone();

    let mut renewals = Vec::new();
    for client in 0..clients {
        let id = leases[(index * clients + client) % leases.len()];
        let request = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
        let stream = wire.open_stream(KEEP_ALIVE, &request, false);
        renewals.push(Renewal { stream, sent: Instant::now(), request });
    }

    let mut events = Vec::new();
    while !shared.stop.get() {
        wire.exchange(&mut events).await?;
        let now = Instant::now();
        for event in events.drain(..) {
            match event {
                StreamEvent::Messages { stream, count, .. } if count > 0 => {
                    let found = renewals.iter_mut().find(|renewal| renewal.stream == stream);
                    let Some(renewal) = found else { continue };
                    shared.record_success(now.duration_since(renewal.sent));

                    renewal.sent = now;
                    wire.send(stream, &renewal.request, false);
                }
                StreamEvent::End { outcome: Err(failure), .. } => shared.record_failure(failure),
                StreamEvent::Messages { .. } | StreamEvent::End { .. } => {}
            }
        }
    }
    Ok(())
}

pub struct ExpiryReport {
    /// Time from the moment when the first lease was due until the last key was gone.
    pub took: Duration,
    pub server_cpu: Duration,
    /// Latencies of puts during that time, one every millisecond.
    pub puts: Histogram,
}

/// Measures the expiry of `count` leases that expire together. Each has one key.
pub async fn measure_expiry(options: &Options, count: u64) -> Result<ExpiryReport, LoadError> {
    let shared = RunState::new(options);
    let mut wire = shared.connect(0).await?;

    let ids = || (0..count).map(|i| FIRST_EXPIRING + i as i64);
    let grants = ids().map(|id| {
        let grant = pb::LeaseGrantRequest { ttl: options.ttl, id };
        (GRANT, grant.encode_to_vec())
    });
    let due = Instant::now() + Duration::from_secs(options.ttl.max(0) as u64);
    pipeline(&mut wire, grants).await?;

    let puts = ids().map(|id| {
        let key = format!("leased-{id}").into_bytes().into();
        let value = shared.value.clone().into();
        let put = pb::PutRequest { key, value, lease: id, ..Default::default() };
        (PUT, put.encode_to_vec())
    });
    pipeline(&mut wire, puts).await?;

    if Instant::now() > due {
        return Err(LoadError::SlowGrants { count, ttl: options.ttl });
    }
    tokio::time::sleep_until(due.into()).await;

    let cpu = process::cpu_sum(&options.pids);
    let left = pb::RangeRequest {
        key: "leased-".into(),
        range_end: "leased.".into(),
        count_only: true,
        ..Default::default()
    };
    let left = left.encode_to_vec();
    let mut message = Vec::new();
    requests::encode_put(&mut message, b"written meanwhile", &shared.value);

    let mut latencies = Histogram::default();
    let mut last_poll = due;
    wire.keeps_messages = true;
    loop {
        let start = Instant::now();
        call(&mut wire, PUT, &message).await??;
        latencies.record(start.elapsed());

        if last_poll.elapsed() > EXPIRY_POLL_INTERVAL {
            last_poll = Instant::now();
            let response = call(&mut wire, RANGE, &left).await??;
            if pb::RangeResponse::decode(&*response)?.count == 0 {
                break;
            }
        }
        tokio::time::sleep(PUT_INTERVAL).await;
    }

    let server_cpu = process::cpu_sum(&options.pids) - cpu;
    Ok(ExpiryReport { took: due.elapsed(), server_cpu, puts: latencies })
}
