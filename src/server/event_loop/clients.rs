//! The member's clients: their accounts in the memory budget, and their places in the fair queue.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use norn_node::NodeInput;

use super::{Core, inbox};
use crate::admission::budget::{MemoryBudget, Use};
use crate::admission::fair_queue::Client;
use crate::admission::weak_map::WeakMap;
use crate::formats::prometheus::MetricsPage;
use crate::platform::runtime::task;

pub(super) struct Clients {
    budget: Arc<MemoryBudget>,
    /// Makes the member's own calls, and those whose connection is not known.
    server: Rc<Client>,
    by_address: RefCell<WeakMap<SocketAddr, Client>>,
}

impl Clients {
    pub(super) fn new(budget_bytes: usize) -> Clients {
        let budget = MemoryBudget::new(budget_bytes);
        let server = Rc::new(Client::server(budget.open_account()));
        Clients { budget, server, by_address: RefCell::default() }
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        let budget = &self.budget;
        let help = "The limit on memory that is held for clients.";
        page.gauge("norn_memory_budget_bytes", help, budget.limit() as f64);
        let mut family =
            page.gauges("norn_memory_budget_used_bytes", "Memory that is held for clients.");
        for (what, name) in Use::ALL {
            family.sample(&[("use", name)], budget.used(what) as f64);
        }
        drop(family);
        let help = "Times that a connection had to wait for memory, was throttled, or was closed.";
        page.counters("norn_memory_budget_backpressure_total", help)
            .sample(&[("action", "wait")], budget.waits.load(Relaxed) as f64)
            .sample(&[("action", "throttle")], budget.throttles.load(Relaxed) as f64)
            .sample(&[("action", "close")], budget.evictions.load(Relaxed) as f64);
    }
}

impl Core {
    /// Registers a new HTTP/2 connection.
    pub(crate) fn connect_client(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let client = Rc::new(Client::new(self.clients.budget.open_account(), remote));
        if let Some(remote) = remote {
            self.clients.by_address.borrow_mut().insert(remote, &client);
        }
        client
    }

    /// Logs why a connection has ended, if it was to free its memory.
    pub(crate) fn disconnect_client(&self, client: &Client) {
        if client.account.is_evicted.load(Relaxed) {
            let remote = client.remote.map(|remote| remote.to_string()).unwrap_or_default();
            let text = "closed a stalled connection because --memory-budget is exhausted";
            self.log.warn(text, &[("remote", (&remote).into())]);
        }
    }

    /// The connection at this address. An HTTP/1.1 connection is only known while it is in use.
    pub(crate) fn client_at(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let Clients { budget, server, by_address } = &self.clients;
        let Some(address) = remote else { return Rc::clone(server) };
        by_address
            .borrow_mut()
            .get_or_insert(address, || Client::new(budget.open_account(), remote))
    }

    /// Whether a client is active for which latency matters more than throughput.
    pub(crate) fn has_light_client(&self) -> bool {
        self.inbox.borrow().requests.is_contended()
    }

    /// Queues an input of a connection.
    pub(crate) fn input_from(&self, client: &Rc<Client>, input: NodeInput) {
        let mut inbox = self.inbox.borrow_mut();
        if inbox::is_request(&input) {
            let by = match &input {
                NodeInput::Call { credentials: by, .. }
                | NodeInput::WatchOpen { credentials: by, .. } => Some(by),
                _ => None,
            };
            if let Some(by) = by {
                inbox.requests.identify(client, by, || {
                    self.with_node(|node| {
                        node.user_name(by).filter(|_| node.is_auth_enabled()).map(Arc::from)
                    })
                });
            }
            inbox.requests.push(client, input);
        } else {
            inbox.push_urgent(input);
        }
        self.wake.notify_one();
    }

    /// Serves a connection's requests again once it has memory.
    pub(super) fn resume_when_admitted(self: &Rc<Core>, client: Rc<Client>) {
        let core = Rc::clone(self);
        task::spawn_local(async move {
            client.account.wait_to_start_call().await;
            core.inbox.borrow_mut().requests.activate(client);
            core.wake.notify_one();
        });
    }
}
