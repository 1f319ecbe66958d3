//! The member's clients: their accounts in the memory budget, and their queues of requests.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use norn_knobs::Knob;
use norn_node::{Method, NodeInput};

use super::Core;
use crate::admission::account::Account;
use crate::admission::budget::MemoryBudget;
use crate::admission::fair_queue::Client;
use crate::admission::weak_map::WeakMap;
use crate::config::MemberConfig;
use crate::formats::prometheus::MetricsPage;
use crate::log::Log;
use crate::platform::runtime::task;

/// Size up to which a response needs no reservation, because the charge for its stream covers it.
const UNRESERVED_RESPONSE_BYTES: Knob<usize> = Knob::new(4 << 10, 100..=1_000);

pub(super) struct Clients {
    budget: Arc<MemoryBudget>,
    /// The client for the member's own calls, and for calls whose connection is not known.
    server: Rc<Client>,
    by_address: RefCell<WeakMap<SocketAddr, Client>>,
}

impl Clients {
    pub(super) fn new(config: &MemberConfig, log: &Log) -> Clients {
        let bytes = config.memory_budget_bytes();
        let log = Some(log.clone());
        let budget = MemoryBudget::new(bytes, config.streams_max, log);
        let server = Rc::new(Client::server(Account::open(&budget, None)));
        Clients { budget, server, by_address: RefCell::default() }
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        self.budget.write_metrics(page);
    }
}

impl Core {
    /// Registers a new HTTP/2 connection.
    pub(crate) fn connect_client(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let client = Rc::new(Client::new(Account::open(&self.clients.budget, remote)));
        if let Some(remote) = remote {
            self.clients.by_address.borrow_mut().insert(remote, &client);
        }
        client
    }

    /// The connection at this address. An HTTP/1.1 connection is only known while it is in use. An
    /// unknown address gets a new client, and `None` means the server itself.
    pub(crate) fn client_at(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let Clients { budget, server, by_address } = &self.clients;
        let Some(address) = remote else { return Rc::clone(server) };
        by_address
            .borrow_mut()
            .get_or_insert(address, || Client::new(Account::open(budget, remote)))
    }

    /// The memory to reserve for a call's response. Returns `None` if the response is small, or is
    /// read in chunks.
    pub(crate) fn response_reservation(&self, method: Method, request: &[u8]) -> Option<usize> {
        if matches!(method, Method::Range | Method::Put | Method::Txn) {
            return None;
        }

        let bytes = self.with_node(|node| node.whole_response_bytes(method, request));
        (bytes > UNRESERVED_RESPONSE_BYTES.get()).then_some(bytes)
    }

    /// Whether a client is active for which latency matters more than throughput.
    pub(crate) fn has_light_client(&self) -> bool {
        self.event_loop.is_contended()
    }

    /// Queues an input of a connection.
    pub(crate) fn input_from(&self, client: &Rc<Client>, input: NodeInput) {
        self.event_loop.push(client, input);
    }

    /// Serves a connection's requests again once it has memory.
    pub(super) fn resume_when_admitted(self: &Rc<Core>, client: Rc<Client>) {
        let core = Rc::clone(self);
        task::spawn_local(async move {
            client.account.wait_to_start_call().await;
            core.event_loop.resume(client);
        });
    }
}
