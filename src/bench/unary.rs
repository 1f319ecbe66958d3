//! Unary call workloads. Each client sends its next call when the previous one completes.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use pb::compare::CompareResult;

use crate::error::LoadError;
use crate::options::WorkloadKind;
use crate::requests::{
    GRANT, PUT, RANGE, RANGE_STREAM, TXN, append_bytes_field, compare_mod, encode, encode_put,
    op_put,
};
use crate::shared::RunState;
use crate::status::CallFailure;
use crate::wire::{GrpcConnection, StreamEvent};

/// At a fixed rate, the longest wait for responses before the next calls are started.
const PACING_INTERVAL: Duration = Duration::from_millis(1);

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
    let wire = shared.connect(index).await?;
    let mut connection = Connection {
        shared: &shared,
        wire,
        clients,
        calls: VecDeque::new(),
        in_flight: 0,
        message: Vec::new(),
        begin: Instant::now(),
        started: 0,
        is_backlogged: false,
    };

    let mut events = Vec::new();
    loop {
        connection.start_due_calls();
        if connection.in_flight == 0 && shared.stop.get() {
            return Ok(());
        }

        if shared.options.rate > 0 {
            connection.wire.exchange_within(PACING_INTERVAL, &mut events).await?;
        } else {
            connection.wire.exchange(&mut events).await?;
        }
        connection.finish_calls(&mut events);
    }
}

/// The clients that share one connection.
struct Connection<'a> {
    shared: &'a RunState,
    wire: GrpcConnection,
    clients: usize,
    /// The calls from the oldest one in flight on, in the order of their streams.
    calls: VecDeque<InFlightCall>,
    in_flight: usize,
    /// The buffer in which each request is encoded.
    message: Vec<u8>,
    begin: Instant,
    started: u64,
    /// Whether calls that were due have had to wait for a client or for flow control.
    is_backlogged: bool,
}

impl Connection<'_> {
    fn start_due_calls(&mut self) {
        let shared = self.shared;
        let options = &shared.options;
        let per_second = options.rate as f64 / options.conns as f64;
        let request_bytes_max = options.value_bytes + options.key_bytes * 4 + 128;
        let now = Instant::now();

        while !shared.stop.get() {
            let mut start = now;
            if options.rate > 0 {
                let due = self.begin + Duration::from_secs_f64(self.started as f64 / per_second);
                if due > now {
                    self.is_backlogged = false;
                    return;
                }
                if self.is_backlogged {
                    start = due;
                }
            }

            if self.in_flight == self.clients || !self.wire.has_window(request_bytes_max) {
                self.is_backlogged = true;
                return;
            }

            let path = next_call(shared, &mut self.message);
            let stream = self.wire.open_stream(path, &self.message, true);
            self.calls.push_back(InFlightCall { stream, start, is_done: false });
            shared.in_flight.update(|count| count + 1);
            self.in_flight += 1;
            self.started += 1;
        }
    }

    fn finish_calls(&mut self, events: &mut Vec<StreamEvent>) {
        let now = Instant::now();
        for event in events.drain(..) {
            let StreamEvent::End { stream, outcome } = event else { continue };
            let Ok(position) = self.calls.binary_search_by_key(&stream, |call| call.stream) else {
                continue;
            };

            let call = &mut self.calls[position];
            call.is_done = true;
            self.shared.in_flight.update(|count| count - 1);
            self.in_flight -= 1;
            match outcome {
                Ok(()) => self.shared.record_success(now.duration_since(call.start)),
                Err(failure) => self.shared.record_failure(failure),
            }
        }

        while self.calls.front().is_some_and(|call| call.is_done) {
            self.calls.pop_front();
        }
    }
}

/// Makes a call and waits for it to finish. Returns the last response message if the connection
/// keeps messages.
pub async fn call(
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
) -> Result<(), LoadError> {
    let mut calls = calls.peekable();
    let mut in_flight = 0;
    let mut events = Vec::new();

    loop {
        while in_flight < IN_FLIGHT
            && let Some((path, message)) =
                calls.next_if(|(_, message)| wire.has_window(message.len() + 5))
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
    let options = &shared.options;
    let key = shared.key(shared.random() % options.keys.max(1));
    let kind = match options.kind {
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
            let start = shared.random() % options.keys.saturating_sub(options.limit as u64).max(1);
            let request = pb::RangeRequest {
                key: shared.key(start).into(),
                range_end: vec![0].into(),
                limit: options.limit,
                serializable: options.serializable,
                count_only: options.count_only,
                keys_only: options.keys_only,
                ..Default::default()
            };
            encode(out, &request);
            if kind == WorkloadKind::Stream { RANGE_STREAM } else { RANGE }
        }
        WorkloadKind::Grant => {
            encode(out, &pb::LeaseGrantRequest { ttl: options.ttl, id: 0 });
            GRANT
        }
        WorkloadKind::Range
        | WorkloadKind::Mixed
        | WorkloadKind::Kube
        | WorkloadKind::Nodes
        | WorkloadKind::KeepAlive
        | WorkloadKind::Watch => {
            // The request is encoded by hand, because this is the cheapest call for a server.
            out.clear();
            append_bytes_field(out, 1, &key);
            if options.serializable {
                out.extend_from_slice(&[7 << 3, 1]);
            }
            RANGE
        }
    }
}
