//! Request tracing: how long each request waited for a turn, for the disk and for a quorum, and how
//! long it took to apply and respond. Each request becomes a `tracing` span, which a layer sends to
//! an OpenTelemetry collector.
//!
//! The node is not involved. A request's progress is inferred from the raft log indexes.

mod collector;
mod export;
mod messages;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use norn_node::{Node, Reader, Token};
use norn_raft::Index;
use tracing::Dispatch;
use tracing::dispatcher::with_default;
use tracing_subscriber::Registry;
use tracing_subscriber::layer::SubscriberExt as _;

use self::export::{SPANS, SpanExport};
use crate::config::tracing_flags::Tracing;
use crate::connections::metadata::Metadata;
use crate::log::Log;
use crate::machine::runtime::time::{self, Instant};
use crate::machine::runtime::{self, task};

/// Maximum number of requests traced at once. Tracing more would cost as much as serving them.
const FOLLOWED_MAX: usize = 10_000;
const MILLION: u64 = 1_000_000;

pub struct Telemetry {
    spans: Dispatch,
    export: Rc<export::Exporter>,
    rate: u64,
    followed: RefCell<BTreeMap<Token, Followed>>,
    /// Last index of the log after the last turn.
    log_end: Cell<Index>,
}

/// The client's span, from the W3C header `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Parent {
    trace: u128,
    span: u64,
    is_sampled: bool,
}

impl Parent {
    fn of(headers: &impl Metadata) -> Option<Parent> {
        let text = headers.text("traceparent")?;
        let parts: Vec<&str> = text.split('-').collect();
        let [_version, trace, span, flags, ..] = parts[..] else { return None };
        if trace.len() != 32 || span.len() != 16 {
            return None;
        }
        let trace = u128::from_str_radix(trace, 16).ok()?;
        let span = u64::from_str_radix(span, 16).ok()?;
        let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        (trace != 0 && span != 0).then_some(Parent { trace, span, is_sampled })
    }
}

/// A request that was sampled for tracing.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    trace: u128,
    parent: Option<u64>,
    service: &'static str,
    method: &'static str,
    unix: Duration,
    began: Instant,
}

/// A traced request and the times of the stages it has reached.
struct Followed {
    request: Request,
    taken: Option<Instant>,
    /// The index of the request's log entry, or a later one. `None` if it has no entry or this
    /// member is not the leader.
    index: Option<Index>,
    is_on_disk: Option<Instant>,
    is_committed: Option<Instant>,
}

impl Telemetry {
    /// # Errors
    /// The collector's address is malformed.
    pub fn start(options: &Tracing, log: &Rc<Log>) -> Result<Rc<Telemetry>, String> {
        let (layer, export) = SpanExport::to(options, log)?;
        let export = Rc::new(export);
        task::spawn_local(Rc::clone(&export).run());
        Ok(Rc::new(Telemetry {
            spans: Dispatch::new(Registry::default().with(layer)),
            export,
            rate: options.rate.into(),
            followed: RefCell::default(),
            log_end: Cell::default(),
        }))
    }

    /// Decides whether to trace a request. The client's `traceparent` header decides if present,
    /// and otherwise the sampling rate.
    pub fn begin(
        &self,
        headers: &impl Metadata,
        (service, method): (&'static str, &'static str),
    ) -> Option<Request> {
        let parent = Parent::of(headers);
        let is_wanted = match parent {
            Some(parent) => parent.is_sampled,
            None => runtime::seed() % MILLION < self.rate,
        };
        if !is_wanted || self.followed.borrow().len() == FOLLOWED_MAX {
            return None;
        }
        let trace = parent.map_or_else(|| u128::from_be_bytes(runtime::secret()), |p| p.trace);
        let (unix, began) = (time::unix(), Instant::now());
        Some(Request { trace, parent: parent.map(|p| p.span), service, method, unix, began })
    }

    /// Starts tracing a request that is submitted to the node.
    pub fn follow(&self, token: Token, request: Request) {
        let followed =
            Followed { request, taken: None, index: None, is_on_disk: None, is_committed: None };
        self.followed.borrow_mut().insert(token, followed);
    }

    /// Updates all traced requests after a turn. `began` is the start of the turn, and `disk_done`
    /// is when the disk finished its last work for it.
    pub fn turned<R: Reader>(&self, began: Instant, disk_done: Instant, node: &Node<R>) {
        let raft = node.raft();
        let has_grown = self.log_end.replace(raft.last_index()) < raft.last_index();
        for followed in self.followed.borrow_mut().values_mut() {
            if followed.taken.is_none() {
                followed.taken = Some(began);
                // Entries proposed in this turn are at the end of the log and are synced
                // immediately.
                let is_in_log = has_grown || raft.last_index() > raft.committed();
                followed.index = (raft.is_leader() && is_in_log).then(|| raft.last_index());
            }
            let Some(index) = followed.index else { continue };
            if raft.first_unstable() > index {
                followed.is_on_disk.get_or_insert(disk_done);
            }
            if raft.committed() >= index {
                followed.is_committed.get_or_insert(disk_done);
            }
        }
    }

    /// Finishes a request's trace. `began` is the start of the turn that completed it, `applied` is
    /// when that turn had applied it, and `code` is the gRPC status.
    pub fn end(&self, token: Token, began: Instant, applied: Instant, code: u8) {
        let Some(followed) = self.followed.borrow_mut().remove(&token) else { return };
        let Request { trace, parent, service, method, unix, began: asked } = followed.request;
        let since = |at: Instant| (at - asked).as_nanos() as u64;
        let taken = followed.taken.unwrap_or(began);
        let committed = followed.is_committed.unwrap_or(began);
        // If a quorum was faster than the local disk, the request did not wait for the disk.
        let on_disk = followed.is_on_disk.filter(|at| *at <= committed).unwrap_or(taken);
        with_default(&self.spans, || {
            // Each value is the end of a stage, in nanoseconds since the request arrived.
            drop(tracing::info_span!(
                target: SPANS,
                "request",
                trace,
                parent,
                service,
                method,
                code,
                start = unix.as_nanos() as u64,
                queue = since(taken),
                disk = since(on_disk),
                quorum = since(committed),
                apply = since(applied),
                reply = since(Instant::now()),
            ));
        });
    }

    /// Sends the remaining spans.
    pub async fn close(&self) {
        self.export.send().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asked_is_read_as_w3c_writes_it() {
        let read = |text: &'static str| {
            let mut headers = http::HeaderMap::new();
            headers.insert("traceparent", http::HeaderValue::from_static(text));
            Parent::of(&headers)
        };
        let parent = read("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").unwrap();
        assert_eq!((parent.span, parent.is_sampled), (0xb7ad_6b71_6920_3331, true));
        assert_eq!(parent.trace, 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        for text in ["", "00-1-2-01", "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
