//! Fair queuing of client requests: deficit round robin between users, and between the connections
//! of each user. A request costs one unit, and more for its bytes and those of its response.
//!
//! A connection with few calls at a time is *light*: its client waits for each response, so latency
//! matters to it. While a light connection is active, a turn takes only a small batch from the
//! other connections. Their backlog then waits here, instead of in the log ahead of the light
//! connection's next call. Connections that *flood* the member are also limited in rate, or they
//! would keep its cores and its disk busy.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use norn_knobs::Knob;
use norn_node::{CallId, Credentials, NodeInput, Time};

use super::account::Account;
use super::weak_map::WeakMap;

/// Bytes that cost as much time as a request.
const BYTES_PER_UNIT: Knob<usize> = Knob::new(4 << 10, 64..=512);
/// Units that a connection or a user may spend before the next one's turn.
const QUANTUM: Knob<i64> = Knob::new(32, 1..=3);
/// Limit of a negative credit. It bounds the number of rounds that one very large response costs
/// its connection.
const DEBT_MAX: i64 = 4_096;
/// Units per turn. Together with the connections' work between turns, this takes about a tenth of a
/// heartbeat interval. With 250, the throughput of a thousand clients dropped by 10%.
const TURN_UNITS: Knob<i64> = Knob::new(1_000, 1..=8);
/// Units per turn for heavy connections while a light connection is active. They take less time
/// than an fsync.
const CONTENDED_TURN_UNITS: Knob<i64> = Knob::new(32, 1..=3);
/// Number of concurrent calls from which a connection is not light.
const HEAVY_CALLS: usize = 4;
/// Number of concurrent calls from which a connection floods the member. kube-apiserver has half as
/// many with 100,000 nodes.
const FLOOD_CALLS: Knob<usize> = Knob::new(512, 4..=8);
/// Units per millisecond for all floods together, while a connection is light. That is about the
/// peak write throughput of etcd.
const FLOOD_UNITS_PER_MS: Knob<i64> = Knob::new(24, 1..=3);
/// How long a connection stays heavy, and how long a light connection keeps the batches small.
const CLASS_MS: u64 = 250;
/// Number of calls of one connection that the node works on at a time. With an fsync of 10 ms, that
/// is 200,000 writes per second.
const IN_FLIGHT_MAX: usize = 2_048;

/// The owner of the share of the member that a connection uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    User(Arc<str>),
    /// Without authentication, the host. `None` on a Unix socket.
    Host(Option<IpAddr>),
    /// The member itself, whose calls are never held back.
    Server,
}

/// The connections of one owner.
#[derive(Debug, Default)]
struct Group {
    credit: Cell<i64>,
    /// Connections that can be served, in round-robin order.
    active: RefCell<VecDeque<Rc<Client>>>,
}

/// One connection, as the node thread schedules it.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) account: Arc<Account>,
    pub(crate) remote: Option<SocketAddr>,
    is_server: bool,
    /// The group, and the credentials from which it was determined.
    group: RefCell<Option<(Credentials, Rc<Group>)>>,
    queue: RefCell<VecDeque<NodeInput>>,
    /// Whether the connection is in its group's list, or waits to return there.
    is_scheduled: Cell<bool>,
    credit: Cell<i64>,
    /// Number of calls that are queued or in the node.
    calls: Cell<usize>,
    heavy_until: Cell<Time>,
    /// Number of inputs that have left the queue.
    taken: Cell<u64>,
}

/// Counts a call of a client until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientCall(Rc<Client>);

impl Drop for ClientCall {
    fn drop(&mut self) {
        self.0.calls.set(self.0.calls.get() - 1);
    }
}

impl ClientCall {
    pub(crate) fn client(&self) -> &Rc<Client> {
        &self.0
    }
}

impl Client {
    pub(crate) fn new(account: Arc<Account>) -> Client {
        Client {
            remote: account.remote,
            account,
            is_server: false,
            group: RefCell::default(),
            queue: RefCell::default(),
            is_scheduled: Cell::new(false),
            credit: Cell::new(0),
            calls: Cell::new(0),
            heavy_until: Cell::default(),
            taken: Cell::new(0),
        }
    }

    /// The client for the member's own calls.
    pub(crate) fn server(account: Arc<Account>) -> Client {
        Client { is_server: true, ..Client::new(account) }
    }

    pub(crate) fn begin_call(self: &Rc<Client>) -> ClientCall {
        self.calls.set(self.calls.get() + 1);
        ClientCall(Rc::clone(self))
    }

    /// Charges work that was not known when its request was taken.
    pub(crate) fn charge_bytes(&self, bytes: usize) {
        if bytes >= BYTES_PER_UNIT.get() {
            self.spend(units(bytes));
        }
    }

    /// Takes units from the credit of the connection, and from that of its group.
    fn spend(&self, units: i64) {
        let spend = |credit: &Cell<i64>| credit.set((credit.get() - units).max(-DEBT_MAX));
        spend(&self.credit);
        if let Some((_, group)) = &*self.group.borrow() {
            spend(&group.credit);
        }
    }

    /// Number of inputs that were queued so far, for [`Client::has_taken`].
    pub(crate) fn pushed(&self) -> u64 {
        self.taken.get() + self.queue.borrow().len() as u64
    }

    /// Whether the first `pushed` inputs have left the queue.
    pub(crate) fn has_taken(&self, pushed: u64) -> bool {
        self.taken.get() >= pushed
    }

    fn has_too_many_in_flight(&self) -> bool {
        !self.is_server
            && self.calls.get().saturating_sub(self.queue.borrow().len()) >= IN_FLIGHT_MAX
    }
}

fn units(bytes: usize) -> i64 {
    (bytes / BYTES_PER_UNIT.get()) as i64
}

#[derive(Debug, Default)]
pub(crate) struct FairQueue {
    /// Groups with active connections, in round-robin order.
    active: VecDeque<Rc<Group>>,
    groups: WeakMap<Owner, Group>,
    /// Connections that wait for some of their calls to complete.
    saturated: Vec<Rc<Client>>,
    /// Flooding connections that wait for the next millisecond.
    paced: Vec<Rc<Client>>,
    /// The units that are left for flooding connections in this millisecond.
    flood_units: i64,
    /// The time of the last turn.
    now: Time,
    /// Until when a light connection keeps the batches small.
    contended_until: Time,
    /// Whether a light connection may be active.
    has_light: bool,
}

impl FairQueue {
    /// Whether a turn would take anything.
    pub(crate) fn has_runnable(&self) -> bool {
        !self.active.is_empty()
            || self.saturated.iter().any(|client| !client.has_too_many_in_flight())
    }

    /// When connections that are limited in rate can be served again.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.paced.is_empty()).then(|| self.now + 1)
    }

    /// Whether a light connection was active recently.
    pub(crate) fn is_contended(&self) -> bool {
        self.now < self.contended_until
    }

    /// Assigns an idle connection to the user of these credentials. `user` is called only if the
    /// credentials have changed.
    pub(crate) fn identify(
        &mut self,
        client: &Client,
        by: &Credentials,
        user: impl FnOnce() -> Option<Arc<str>>,
    ) {
        let mut group = client.group.borrow_mut();
        let is_fixed = client.is_server || client.is_scheduled.get();
        if group.as_ref().is_some_and(|(known, _)| is_fixed || known == by) {
            return;
        }

        let owner = if client.is_server {
            Owner::Server
        } else if let Some(name) = user() {
            Owner::User(name)
        } else {
            Owner::Host(client.remote.map(|address| address.ip()))
        };
        *group = Some((by.clone(), self.groups.get_or_insert(owner, Group::default)));
    }

    /// Queues an input of a connection.
    pub(crate) fn push(&mut self, client: &Rc<Client>, input: NodeInput) {
        if client.group.borrow().is_none() {
            self.identify(client, &Credentials::None, || None);
        }

        let is_call = matches!(input, NodeInput::Call { .. });
        let mut queue = client.queue.borrow_mut();
        queue.push_back(input);
        if client.calls.get().max(queue.len()) >= HEAVY_CALLS && !client.is_server {
            client.heavy_until.set(self.now + CLASS_MS);
        }
        drop(queue);

        if client.heavy_until.get() <= self.now {
            self.has_light = true;
            if is_call && !client.is_server {
                self.contended_until = self.now + CLASS_MS;
            }
        }

        let was_scheduled = client.is_scheduled.replace(true);
        if !was_scheduled {
            self.activate(Rc::clone(client));
        }
    }

    /// Lets a connection with queued inputs compete again. The connection keeps its debt, but
    /// cannot save up credit.
    pub(crate) fn activate(&mut self, client: Rc<Client>) {
        let refill =
            |credit: &Cell<i64>| credit.set((credit.get() + QUANTUM.get()).min(QUANTUM.get()));
        refill(&client.credit);
        if client.heavy_until.get() <= self.now {
            self.has_light = true;
        }
        if let Some(group) = self.append(client) {
            refill(&group.credit);
        }
    }

    /// Appends the inputs of one turn, except calls that are no longer wanted. Returns the
    /// connections that must wait for memory, and then be [activated](Self::activate).
    pub(crate) fn take(
        &mut self,
        now: Time,
        inputs: &mut Vec<NodeInput>,
        is_wanted: impl Fn(CallId) -> bool,
    ) -> Vec<Rc<Client>> {
        let resumed: Vec<_> =
            self.saturated.extract_if(.., |client| !client.has_too_many_in_flight()).collect();
        for client in resumed {
            self.activate(client);
        }

        // Connections are classified as of the last turn, when their inputs were queued.
        let queued_at = std::mem::replace(&mut self.now, now);
        let is_contended = queued_at < self.contended_until;

        // Floods get units for at most two milliseconds at once, because timers fire up to a
        // millisecond late.
        let elapsed_ms = now.since(queued_at).min(2);
        if elapsed_ms > 0 {
            let refill = FLOOD_UNITS_PER_MS.get() * elapsed_ms as i64;
            self.flood_units = self.flood_units.min(0) + refill;
            for client in std::mem::take(&mut self.paced) {
                self.append(client);
            }
        }

        let mut left = TURN_UNITS.get();
        let mut heavy_left = if is_contended { CONTENDED_TURN_UNITS.get() } else { left };
        let mut blocked = Vec::new();
        let mut passed_over = Vec::new();
        while left > 0
            && (heavy_left > 0 || self.has_light)
            && let Some((group, client)) = self.next_client()
        {
            let is_heavy = client.heavy_until.get() > queued_at;
            let is_flood = is_contended && is_heavy && client.calls.get() >= FLOOD_CALLS.get();
            let mut has_more = false;
            if is_flood && self.flood_units <= 0 {
                self.paced.push(client);
            } else if is_heavy && heavy_left <= 0 {
                passed_over.push(client);
            } else if client.has_too_many_in_flight() {
                self.saturated.push(client);
            } else if !client.is_server && !client.account.fits(0) {
                blocked.push(client);
            } else {
                let mut units_max = left.min(client.credit.get()).min(group.credit.get());
                if is_heavy {
                    units_max = units_max.min(heavy_left);
                }
                if is_flood {
                    units_max = units_max.min(self.flood_units);
                }

                let spent = take_from(&client, units_max, inputs, &is_wanted);
                left -= spent;
                if is_heavy {
                    heavy_left -= spent;
                }
                if is_flood {
                    self.flood_units -= spent;
                }

                has_more = !client.queue.borrow().is_empty();
                client.is_scheduled.set(has_more);
            }

            // A connection that was emptied or set aside leaves the front of its group's list.
            if !has_more {
                let mut active = group.active.borrow_mut();
                active.pop_front();
                if active.is_empty() {
                    self.active.pop_front();
                }
            }
        }

        if self.active.is_empty() {
            self.has_light = false;
        }
        for client in passed_over {
            self.append(client);
        }
        blocked
    }

    /// Appends a connection to its group's list. Returns the group if this has made the group
    /// active.
    fn append(&mut self, client: Rc<Client>) -> Option<Rc<Group>> {
        let group = match &*client.group.borrow() {
            Some((_, group)) => Rc::clone(group),
            None => unreachable!("a connection is identified before its first input is queued"),
        };
        group.active.borrow_mut().push_back(client);

        let was_active = group.active.borrow().len() > 1;
        if was_active {
            return None;
        }
        self.active.push_back(Rc::clone(&group));
        Some(group)
    }

    /// Rotates the groups and their connections until the first connection of the first group has
    /// credit.
    fn next_client(&mut self) -> Option<(Rc<Group>, Rc<Client>)> {
        let group = Rc::clone(rotate_to_credit(&mut self.active, |group| &group.credit)?);
        let client =
            Rc::clone(rotate_to_credit(&mut group.active.borrow_mut(), |client| &client.credit)?);
        Some((group, client))
    }
}

/// Rotates a round until its first entry has credit. Each entry that is passed over gains a
/// quantum.
fn rotate_to_credit<T>(
    round: &mut VecDeque<Rc<T>>,
    credit: impl Fn(&T) -> &Cell<i64>,
) -> Option<&Rc<T>> {
    loop {
        let first = credit(round.front()?);
        if first.get() > 0 {
            return round.front();
        }
        first.set(first.get() + QUANTUM.get());
        round.rotate_left(1);
    }
}

/// Takes inputs of one connection until `units_max` units are spent. Returns the units that were
/// spent.
fn take_from(
    client: &Client,
    units_max: i64,
    inputs: &mut Vec<NodeInput>,
    is_wanted: impl Fn(CallId) -> bool,
) -> i64 {
    let mut queue = client.queue.borrow_mut();
    let mut spent = 0;
    while spent < units_max
        && let Some(input) = queue.pop_front()
    {
        client.taken.set(client.taken.get() + 1);
        spent += 1;
        match &input {
            NodeInput::Call { id: call_id, .. } if !is_wanted(*call_id) => continue,
            NodeInput::Call { body, .. } | NodeInput::WatchRequest { body, .. } => {
                spent += units(body.len());
            }
            _ => {}
        }
        inputs.push(input);
    }

    // A burst must not leave a large buffer behind.
    if queue.is_empty() && queue.capacity() > IN_FLIGHT_MAX {
        *queue = VecDeque::new();
    }
    client.spend(spent);
    spent
}

impl Drop for FairQueue {
    fn drop(&mut self) {
        // A group and its active connections refer to each other.
        for group in &self.active {
            group.active.borrow_mut().clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_node::Method;

    use super::*;
    use crate::admission::budget::{MemoryBudget, Use};

    struct Bench {
        queue: FairQueue,
        budget: Arc<MemoryBudget>,
        calls: Vec<ClientCall>,
        now: Time,
    }

    impl Bench {
        fn new() -> Bench {
            let budget = MemoryBudget::new(64 << 20, u32::MAX, None);
            Bench { queue: FairQueue::default(), budget, calls: Vec::new(), now: Time::default() }
        }

        fn connect(&mut self, user: &str) -> Rc<Client> {
            let client = Rc::new(Client::new(Account::open(&self.budget, None)));
            self.queue.identify(&client, &Credentials::None, || Some(user.into()));
            client
        }

        /// Queues calls whose ID is `label`.
        fn push(&mut self, client: &Rc<Client>, label: u64, count: usize, bytes: usize) {
            for _ in 0..count {
                self.calls.push(client.begin_call());
                let call = NodeInput::Call {
                    id: CallId(label),
                    method: Method::Put,
                    body: vec![0; bytes].into(),
                    credentials: Credentials::None,
                };
                self.queue.push(client, call);
            }
        }

        /// Runs a turn, and counts the calls that it takes by label.
        fn turn<const N: usize>(&mut self) -> ([usize; N], Vec<Rc<Client>>) {
            self.now = self.now + 1;
            let mut inputs = Vec::new();
            let blocked = self.queue.take(self.now, &mut inputs, |_| true);

            let mut counts = [0; N];
            for input in inputs {
                let NodeInput::Call { id: call_id, .. } = input else { unreachable!() };
                counts[call_id.0 as usize] += 1;
            }
            (counts, blocked)
        }

        /// Lets the time pass for which the first calls of new connections count as light.
        fn end_contention(&mut self) {
            self.queue.contended_until = Time::default();
        }
    }

    #[test]
    fn users_share_equally_however_many_connections_they_have() {
        let mut bench = Bench::new();
        for _ in 0..20 {
            let client = bench.connect("many");
            bench.push(&client, 0, 100, 0);
        }
        let one = bench.connect("one");
        bench.push(&one, 1, 1_000, 0);
        bench.end_contention();

        let ([many, one], _) = bench.turn();
        assert!(
            many + one == 1_000 && many.abs_diff(one) <= QUANTUM.get() as usize,
            "{many} and {one}"
        );
    }

    #[test]
    fn connections_of_a_user_share_by_cost() {
        let mut bench = Bench::new();
        let events = bench.connect("apiserver");
        let leases = bench.connect("apiserver");
        bench.push(&events, 0, 1_000, 9 * BYTES_PER_UNIT.get());
        bench.push(&leases, 1, 1_000, 0);
        bench.end_contention();

        let ([events, leases], _) = bench.turn();
        assert!((48..=52).contains(&events) && leases >= 480, "{events} and {leases}");
    }

    #[test]
    fn large_response_delays_only_its_connection() {
        let mut bench = Bench::new();
        let lists = bench.connect("a");
        let gets = bench.connect("a");
        lists.charge_bytes(1_000 * BYTES_PER_UNIT.get());
        bench.push(&lists, 0, 1_000, 0);
        bench.push(&gets, 1, 1_000, 0);
        bench.end_contention();

        let ([lists, gets], _) = bench.turn();
        assert!(lists <= QUANTUM.get() as usize && gets >= 990, "{lists} and {gets}");
    }

    #[test]
    fn light_connection_is_served_at_once_and_keeps_batches_small() {
        let mut bench = Bench::new();
        for _ in 0..100 {
            let client = bench.connect("a");
            bench.push(&client, 0, 100, 0);
        }
        let quiet = bench.connect("a");
        bench.push(&quiet, 1, 1, 0);

        let small = CONTENDED_TURN_UNITS.get() as usize;
        assert_eq!(bench.turn().0, [small, 1]);
        assert_eq!(bench.turn().0, [small, 0]);

        bench.now = bench.now + CLASS_MS;
        bench.turn::<2>();
        assert_eq!(bench.turn().0, [TURN_UNITS.get() as usize, 0]);
    }

    #[test]
    fn flood_is_limited_in_rate_only_beside_a_light_connection() {
        let mut bench = Bench::new();
        let flood = bench.connect("a");
        let quiet = bench.connect("a");
        bench.push(&flood, 0, 3 * FLOOD_CALLS.get(), 0);
        bench.push(&quiet, 1, 1, 0);

        assert_eq!(bench.turn().0, [FLOOD_UNITS_PER_MS.get() as usize, 1]);
        assert!(!bench.queue.has_runnable());
        assert_eq!(bench.queue.deadline(), Some(bench.now + 1));

        bench.end_contention();
        assert_eq!(bench.turn().0, [TURN_UNITS.get() as usize, 0]);
    }

    #[test]
    fn connection_waits_for_its_calls_and_for_memory() {
        let mut bench = Bench::new();
        let client = bench.connect("a");
        bench.push(&client, 0, 2 * IN_FLIGHT_MAX, 0);
        bench.end_contention();

        let taken: usize = (0..9).map(|_| bench.turn::<1>().0[0]).sum();
        assert!(taken == IN_FLIGHT_MAX && !bench.queue.has_runnable(), "{taken}");

        bench.calls.truncate(IN_FLIGHT_MAX);
        assert!(bench.queue.has_runnable());

        let unread = client.account.charge(Use::Responses, 32 << 20);
        let ([taken], mut blocked) = bench.turn();
        assert!(taken == 0 && blocked.len() == 1 && !bench.queue.has_runnable());

        drop(unread);
        bench.queue.activate(blocked.remove(0));
        assert_eq!(bench.turn().0, [TURN_UNITS.get() as usize]);
    }
}
