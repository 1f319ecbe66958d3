//! The member's clients: their accounts in the memory budget, and their queues of requests.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use norn_knobs::Knob;

use crate::admission::account::Account;
use crate::admission::budget::MemoryBudget;
use crate::admission::fair_queue::Client;
use crate::admission::weak_map::WeakMap;
use crate::config::MemberConfig;
use crate::log::Log;
use crate::prometheus::MetricsPage;

/// Size up to which a response needs no reservation, because the charge for its stream covers it.
pub(super) const UNRESERVED_RESPONSE_BYTES: Knob<usize> = Knob::new(4 << 10, 100..=1_000);

pub(crate) struct Clients {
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
        if config.memory_budget.is_none() {
            budget.follow(MemberConfig::default_memory_budget_bytes);
        }

        let server = Rc::new(Client::server(Account::open(&budget, None)));
        Clients { budget, server, by_address: RefCell::default() }
    }

    /// Registers a new HTTP/2 connection.
    pub(crate) fn connect(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let client = Rc::new(Client::new(Account::open(&self.budget, remote)));
        if let Some(remote) = remote {
            self.by_address.borrow_mut().insert(remote, &client);
        }
        client
    }

    /// The connection at this address. An HTTP/1.1 connection is only known while it is in use. An
    /// unknown address gets a new client, and `None` means the server itself.
    pub(crate) fn at(&self, remote: Option<SocketAddr>) -> Rc<Client> {
        let Some(address) = remote else { return self.server() };

        let new_client = || Client::new(Account::open(&self.budget, remote));
        self.by_address.borrow_mut().get_or_insert(address, new_client)
    }

    pub(crate) fn server(&self) -> Rc<Client> {
        Rc::clone(&self.server)
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        self.budget.write_metrics(page);
    }
}
