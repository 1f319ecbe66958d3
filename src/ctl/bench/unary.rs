//! Unary call workloads. Each client sends its next call when the previous one completes.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use pb::compare::CompareResult;

use crate::error::BenchError;
use crate::options::WorkloadKind;
use crate::requests::{
    GRANT, PUT, RANGE, RANGE_STREAM, TXN, append_bytes_field, compare_mod, encode, encode_put,
    op_put,
};
use crate::shared::RunState;
use crate::status::CallFailure;
use crate::wire::{GrpcConnection, StreamEvent};

struct InFlightCall {
    stream: u32,
    /// When the call was sent. At a fixed rate, if outstanding calls held it back, this is when it
    /// was due, so a stalled server is charged for the calls that it delayed. A late timer in the
    /// load generator is not charged to the server.
    start: Instant,
    is_done: bool,
}

/// Runs all clients of one connection until the run ends.
pub(crate) async fn run_connection(
    shared: Rc<RunState>,
    index: usize,
    clients: usize,
) -> io::Result<()> {
    let o = &shared.options;
    let mut wire = shared.connect(index).await?;
    let mut calls: VecDeque<InFlightCall> = VecDeque::new();
    let mut in_flight = 0;
    let mut events = Vec::new();
    let mut message = Vec::new();
    let begin = Instant::now();
    let per_second = o.rate as f64 / o.conns as f64;
    let mut started = 0u64;
    let mut is_backlogged = false;
    loop {
        let mut now = Instant::now();
        while !shared.stop.get() {
            let mut start = now;
            if o.rate > 0 {
                let due = begin + Duration::from_secs_f64(started as f64 / per_second);
                if due > now {
                    is_backlogged = false;
                    break;
                }
                if is_backlogged {
                    start = due;
                }
            }
            if in_flight == clients || !wire.has_window(o.value_bytes + o.key_bytes * 4 + 128) {
                is_backlogged = true;
                break;
            }
            let path = next_call(&shared, &mut message);
            let stream = wire.open_stream(path, &message, true);
            calls.push_back(InFlightCall { stream, start, is_done: false });
            shared.in_flight.set(shared.in_flight.get() + 1);
            in_flight += 1;
            started += 1;
        }
        if in_flight == 0 && shared.stop.get() {
            return Ok(());
        }
        if o.rate > 0 {
            wire.flush().await?;
            // Once everything is sent, the read can safely be cancelled.
            tokio::time::timeout(Duration::from_millis(1), wire.exchange(&mut events))
                .await
                .unwrap_or(Ok(()))?;
        } else {
            wire.exchange(&mut events).await?;
        }
        now = Instant::now();
        for event in events.drain(..) {
            let StreamEvent::End { stream, outcome } = event else { continue };
            let Ok(i) = calls.binary_search_by_key(&stream, |f| f.stream) else { continue };
            calls[i].is_done = true;
            shared.in_flight.set(shared.in_flight.get() - 1);
            in_flight -= 1;
            match outcome {
                Ok(()) => shared.record_success(now.duration_since(calls[i].start)),
                Err(failure) => shared.record_failure(failure),
            }
        }
        while calls.front().is_some_and(|f| f.is_done) {
            calls.pop_front();
        }
    }
}

/// Makes a call and waits for it to finish. Returns the last response message if the connection
/// keeps messages.
pub(crate) async fn call(
    wire: &mut GrpcConnection,
    path: &'static str,
    message: &[u8],
) -> io::Result<Result<Vec<u8>, CallFailure>> {
    let ours = wire.open_stream(path, message, true);
    let mut events = Vec::new();
    let mut response = Vec::new();
    loop {
        wire.exchange(&mut events).await?;
        for event in events.drain(..) {
            match event {
                StreamEvent::Messages { stream, count, last } if stream == ours && count > 0 => {
                    response = last;
                }
                StreamEvent::End { stream, outcome } if stream == ours => {
                    return Ok(outcome.map(|()| response));
                }
                _ => {}
            }
        }
    }
}

/// Number of calls in flight during setup.
const IN_FLIGHT: usize = 16;

/// Makes all calls, a few at a time.
pub(crate) async fn pipeline(
    wire: &mut GrpcConnection,
    calls: impl Iterator<Item = (&'static str, Vec<u8>)>,
) -> Result<(), BenchError> {
    let mut calls = calls.peekable();
    let mut in_flight = 0;
    let mut events = Vec::new();
    loop {
        while in_flight < IN_FLIGHT
            && let Some((path, message)) = calls.next_if(|(_, m)| wire.has_window(m.len() + 5))
        {
            wire.open_stream(path, &message, true);
            in_flight += 1;
        }
        if in_flight == 0 && calls.peek().is_none() {
            return Ok(());
        }
        wire.exchange(&mut events).await?;
        for event in events.drain(..) {
            if let StreamEvent::End { outcome, .. } = event {
                outcome?;
                in_flight -= 1;
            }
        }
    }
}

/// Chooses the next call of a workload. Returns its path, and writes its message to `out`.
fn next_call(shared: &RunState, out: &mut Vec<u8>) -> &'static str {
    let o = &shared.options;
    let key = shared.key(shared.random() % o.keys.max(1));
    let kind = match o.kind {
        WorkloadKind::Mixed if shared.random().is_multiple_of(4) => WorkloadKind::Put,
        WorkloadKind::Mixed => WorkloadKind::Range,
        kind => kind,
    };
    match kind {
        WorkloadKind::Put => {
            encode_put(out, &key, &shared.value);
            PUT
        }
        WorkloadKind::Overwrite => {
            encode_put(out, &shared.key(0), &shared.value);
            PUT
        }
        WorkloadKind::Txn => {
            let request = pb::TxnRequest {
                // This comparison is always true.
                compare: vec![compare_mod(&key, CompareResult::Greater, -1)],
                success: vec![op_put(&key, &shared.value)],
                failure: Vec::new(),
            };
            encode(out, &request);
            TXN
        }
        WorkloadKind::List | WorkloadKind::Stream => {
            let start = shared.random() % o.keys.saturating_sub(o.limit as u64).max(1);
            let request = pb::RangeRequest {
                key: shared.key(start).into(),
                range_end: vec![0].into(),
                limit: o.limit,
                serializable: o.serializable,
                count_only: o.count_only,
                keys_only: o.keys_only,
                ..Default::default()
            };
            encode(out, &request);
            if kind == WorkloadKind::Stream { RANGE_STREAM } else { RANGE }
        }
        WorkloadKind::Grant => {
            encode(out, &pb::LeaseGrantRequest { ttl: o.ttl, id: 0 });
            GRANT
        }
        WorkloadKind::Range
        | WorkloadKind::Mixed
        | WorkloadKind::Kube
        | WorkloadKind::Nodes
        | WorkloadKind::KeepAlive
        | WorkloadKind::Watch => {
            out.clear();
            append_bytes_field(out, 1, &key);
            if o.serializable {
                out.extend_from_slice(&[7 << 3, 1]);
            }
            RANGE
        }
    }
}
