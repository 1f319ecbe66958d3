//! State that all connections of a run share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::histogram::Histogram;
use crate::options::Options;
use crate::requests::key;
use crate::status::CallFailure;
use crate::wire::GrpcConnection;

pub struct RunState {
    pub(crate) options: Options,
    pub value: Vec<u8>,
    random: Cell<u64>,
    pub(crate) measuring: Cell<bool>,
    pub(crate) stop: Cell<bool>,
    pub(crate) latency: RefCell<Histogram>,
    pub(crate) operations: Cell<u64>,
    /// Events of watches that do not count as operations.
    pub(crate) events: Cell<u64>,
    /// Number of calls in flight.
    pub(crate) in_flight: Cell<u64>,
    pub(crate) errors: RefCell<BTreeMap<String, u64>>,
    /// How many of the errors had the code `Unimplemented`.
    pub(crate) unimplemented: Cell<u64>,
    pub(crate) leases: RefCell<Vec<i64>>,
}

impl RunState {
    pub fn new(options: &Options) -> RunState {
        let mut shared = RunState {
            value: Vec::new(),
            random: Cell::new(options.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            measuring: Cell::new(false),
            stop: Cell::new(false),
            latency: RefCell::default(),
            operations: Cell::new(0),
            events: Cell::new(0),
            in_flight: Cell::new(0),
            errors: RefCell::default(),
            unimplemented: Cell::new(0),
            leases: RefCell::default(),
            options: options.clone(),
        };
        shared.value = shared.random_letters(options.value_bytes);
        shared
    }

    /// A random value. It has only letters, so it can be printed anywhere.
    pub(crate) fn random_letters(&self, len: usize) -> Vec<u8> {
        (0..len).map(|_| b'a' + (self.random() % 26) as u8).collect()
    }

    /// A random number by xorshift64*: cheap, reproducible, and good enough to choose keys.
    pub(crate) fn random(&self) -> u64 {
        let mut x = self.random.get();
        x ^= x >> 12;
        x ^= x << 25;
        x ^= x >> 27;
        self.random.set(x);
        x.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    pub(crate) fn record_failure(&self, failure: CallFailure) {
        if self.measuring.get() {
            let is_unimplemented = failure.code == Some(norn_client::Code::Unimplemented);
            self.unimplemented.update(|count| count + u64::from(is_unimplemented));
            *self.errors.borrow_mut().entry(failure.message).or_default() += 1;
        }
    }

    pub(crate) fn record_success(&self, latency: Duration) {
        self.record_successes(1, latency);
    }

    /// Counts `count` operations that finished together, with one latency for all.
    pub(crate) fn record_successes(&self, count: u64, latency: Duration) {
        if self.measuring.get() {
            self.latency.borrow_mut().record(latency);
            self.operations.set(self.operations.get() + count);
        }
    }

    pub(crate) fn record_events(&self, events: u64) {
        if self.measuring.get() {
            self.events.set(self.events.get() + events);
        }
    }

    pub(crate) fn key(&self, index: u64) -> Vec<u8> {
        key(index, self.options.key_bytes)
    }

    /// Connects to the endpoint with this index. Connections are spread over all endpoints.
    pub async fn connect(&self, index: usize) -> std::io::Result<GrpcConnection> {
        let endpoints = &self.options.endpoints;
        GrpcConnection::connect(&endpoints[index % endpoints.len()], self.options.tls.as_ref())
            .await
    }
}
