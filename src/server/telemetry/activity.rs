//! Load by client, host, user and key prefix, for `nornctl top`. It is collected only while a
//! measurement runs. Otherwise a request costs one check, and a connection one counter.

mod heavy_hitters;
mod usage;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use bytes::Bytes;
use norn_proto::nornpb;
use norn_proto::nornpb::top_request::Order;

use self::heavy_hitters::{HeavyHitters, NAMES_KEPT, Row};
pub(crate) use self::usage::Usage;
use crate::platform::runtime::time::Instant;

/// Maximum number of concurrent measurements. Each adds work to every request, and holds up to a
/// megabyte.
pub(crate) const MEASUREMENTS_MAX: usize = 8;
/// Prefixes and user names are cut to this length, which bounds the size of a row.
const NAME_BYTES_MAX: usize = 128;
/// The name of clients on a Unix socket, and of those that disconnected before they were accepted.
const NO_ADDRESS: &str = "no address";

#[derive(Debug, Default)]
pub(crate) struct Activity {
    measurements: RefCell<BTreeMap<u64, Tables>>,
    last_id: Cell<u64>,
    /// Number of open connections by host. The limit on connections bounds its size.
    open: RefCell<BTreeMap<Option<IpAddr>, u64>>,
}

#[derive(Debug)]
struct Tables {
    depth: usize,
    total: Usage,
    clients: HeavyHitters<Option<SocketAddr>>,
    hosts: HeavyHitters<Option<IpAddr>>,
    users: HeavyHitters<Vec<u8>>,
    prefixes: HeavyHitters<Vec<u8>>,
}

impl Activity {
    pub(crate) fn is_measuring(&self) -> bool {
        !self.measurements.borrow().is_empty()
    }

    /// Starts a measurement. `None` if there are [`MEASUREMENTS_MAX`] already.
    pub(crate) fn measure(&self, depth: usize, order: Order) -> Option<Measurement<'_>> {
        let mut measurements = self.measurements.borrow_mut();
        if measurements.len() >= MEASUREMENTS_MAX {
            return None;
        }

        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let tables = Tables {
            depth,
            total: Usage::default(),
            clients: HeavyHitters::new(order),
            hosts: HeavyHitters::new(order),
            users: HeavyHitters::new(order),
            prefixes: HeavyHitters::new(order),
        };
        measurements.insert(id, tables);
        Some(Measurement { activity: self, id, began: Instant::now() })
    }

    pub(crate) fn record(
        &self,
        remote: Option<SocketAddr>,
        user: Option<&str>,
        key: Option<&[u8]>,
        usage: &Usage,
    ) {
        let user = user.map(|user| truncated(user.as_bytes()));
        for tables in self.measurements.borrow_mut().values_mut() {
            tables.total.add(usage);
            tables.hosts.add(&remote.map(|remote| remote.ip()), usage);
            let client = tables.clients.add(&remote, usage);
            if let Some(user) = user {
                if client.user.as_bytes() != user {
                    client.user = String::from_utf8_lossy(user).into_owned();
                }
                tables.users.add(user, usage);
            }
            if let Some(key) = key {
                tables.prefixes.add(prefix(truncated(key), tables.depth), usage);
            }
        }
    }

    /// Counts a connection as open until the result is dropped.
    pub(crate) fn open_connection(self: &Rc<Self>, remote: Option<SocketAddr>) -> OpenConnection {
        let host = remote.map(|remote| remote.ip());
        *self.open.borrow_mut().entry(host).or_default() += 1;
        for tables in self.measurements.borrow_mut().values_mut() {
            tables.total.add(&Usage::of_connection());
            tables.hosts.add(&host, &Usage::of_connection());
        }
        OpenConnection { activity: Rc::clone(self), host }
    }
}

pub(crate) struct OpenConnection {
    activity: Rc<Activity>,
    host: Option<IpAddr>,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let mut open = self.activity.open.borrow_mut();
        match open.get_mut(&self.host) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                open.remove(&self.host);
            }
        }
    }
}

/// A running measurement. Dropping it ends it.
pub(crate) struct Measurement<'a> {
    activity: &'a Activity,
    id: u64,
    began: Instant,
}

impl Measurement<'_> {
    pub(crate) fn finish(self, limit: usize) -> nornpb::TopResponse {
        let limit = limit.min(NAMES_KEPT);
        let measurements = self.activity.measurements.borrow();
        let open = self.activity.open.borrow();
        let Tables { total, clients, hosts, users, prefixes, .. } = &measurements[&self.id];

        let by_bytes = |table: &HeavyHitters<Vec<u8>>| {
            let rows = table.heaviest(limit).into_iter();
            rows.map(|(name, row)| message(name.clone().into(), &row.usage)).collect()
        };
        let client = |(remote, row): (&Option<SocketAddr>, &Row)| nornpb::Usage {
            user: row.user.clone(),
            ..message(address_name(*remote), &row.usage)
        };
        let host = |host: Option<IpAddr>| nornpb::Usage {
            connections_open: open.get(&host).copied().unwrap_or(0),
            ..message(address_name(host), &hosts.usage(&host))
        };

        let busiest = hosts.heaviest(limit).into_iter().map(|(host, _)| *host).collect();
        nornpb::TopResponse {
            duration_us: u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX),
            total: Some(nornpb::Usage {
                connections_open: open.values().sum(),
                ..message(Bytes::new(), total)
            }),
            clients: clients.heaviest(limit).into_iter().map(client).collect(),
            hosts: with_most_connected(busiest, &open, limit).into_iter().map(host).collect(),
            users: by_bytes(users),
            prefixes: by_bytes(prefixes),
            approximate: clients.has_evicted
                || hosts.has_evicted
                || users.has_evicted
                || prefixes.has_evicted,
        }
    }
}

impl Drop for Measurement<'_> {
    fn drop(&mut self) {
        self.activity.measurements.borrow_mut().remove(&self.id);
    }
}

/// Fills up the busiest hosts with those that have the most connections. The first of those is
/// always listed, beyond the limit if necessary, because idle connections cause no other usage.
fn with_most_connected(
    mut hosts: Vec<Option<IpAddr>>,
    open: &BTreeMap<Option<IpAddr>, u64>,
    limit: usize,
) -> Vec<Option<IpAddr>> {
    let mut connected: Vec<_> = open.iter().collect();
    connected.sort_by_key(|(_, count)| Reverse(**count));
    for (rank, (host, _)) in connected.into_iter().take(limit).enumerate() {
        if (rank == 0 || hosts.len() < limit) && !hosts.contains(host) {
            hosts.push(*host);
        }
    }
    hosts
}

fn address_name(address: Option<impl ToString>) -> Bytes {
    address.map_or(NO_ADDRESS.into(), |address| address.to_string().into())
}

fn message(name: Bytes, usage: &Usage) -> nornpb::Usage {
    nornpb::Usage {
        name,
        requests: usage.requests,
        received_bytes: usage.received_bytes,
        sent_bytes: usage.sent_bytes,
        watches_created: usage.watches_created,
        events: usage.events,
        connections_opened: usage.connections_opened,
        cost_ns: usage.cost_ns,
        ..Default::default()
    }
}

fn truncated(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// The first `depth` segments of a key, without its last one: keys that are each used once would
/// never add up. A key with only one segment is its own prefix.
fn prefix(key: &[u8], depth: usize) -> &[u8] {
    // A leading separator starts a segment, and does not end one.
    let ends = (1..key.len()).filter(|at| key[*at] == b'/');
    ends.take(depth).last().map_or(key, |end| &key[..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_has_whole_segments() {
        for (key, expected) in
            [("/a/b/c/d", "/a/b/"), ("a/b/", "a/b/"), ("/a/b", "/a/"), ("/a", "/a"), ("", "")]
        {
            assert_eq!(prefix(key.as_bytes(), 2), expected.as_bytes());
        }
    }

    #[test]
    fn idle_host_with_most_connections_is_always_listed() {
        let host = |last| Some(IpAddr::from([10, 0, 0, last]));
        let open = BTreeMap::from([(host(1), 1), (host(2), 900), (host(3), 5)]);
        assert_eq!(with_most_connected(vec![host(1)], &open, 1), [host(1), host(2)]);
    }
}
