//! The clients during outages. They run the workloads of the fault phase.

use norn_harness::rng::Rng;

use super::Cluster;
use crate::event_log::history::{OpRequest, Outcome};
use crate::workload::Client;

/// Clients of the healthy members.
const CLIENTS: usize = 3;
/// Number of the first client. Values and lease IDs derive from it, and must be unique in the run.
const FIRST_CLIENT: usize = 100;

pub(super) struct OutageClients {
    rng: Rng,
    /// Each with its operation in flight.
    clients: Vec<(Client, Option<InFlight>)>,
    /// IDs of the leases that they have asked for.
    leases: Vec<i64>,
}

struct InFlight {
    op: usize,
    request: OpRequest,
    sent_us: u64,
}

impl OutageClients {
    pub(super) fn new(cluster: &impl Cluster) -> OutageClients {
        let mut rng = Rng::new(cluster.options().seed ^ 0x4f75_7443_6c69);
        let client = |nth| {
            let mut client = Client::new(FIRST_CLIENT + nth, cluster.options(), rng.fork(1));
            client.revision_seen = cluster.with_model(|model| model.revision);
            (client, None)
        };
        let clients = (0..CLIENTS).map(client).collect();
        OutageClients { rng, clients, leases: Vec::new() }
    }

    /// Lets every client that has its response send another request to one of `nodes`. Returns the
    /// new operations. A client gives up on a request that was sent before `stale_us`.
    pub(super) fn step(
        &mut self,
        cluster: &mut impl Cluster,
        nodes: &[usize],
        stale_us: u64,
    ) -> Vec<usize> {
        let mut ops = Vec::new();
        for (client, in_flight) in &mut self.clients {
            if let Some(InFlight { op, request, sent_us }) = in_flight {
                match cluster.outcome(*op) {
                    Some(outcome) => client.observe(request, &outcome),
                    None if *sent_us < stale_us => client.observe(request, &Outcome::Unknown),
                    None => continue,
                }
            }
            let request = client.next_request(cluster.options());
            if let OpRequest::Grant { id, .. } = request {
                self.leases.push(id);
            }
            let op = cluster.submit(*self.rng.pick(nodes), request.clone());
            *in_flight = Some(InFlight { op, request, sent_us: cluster.now_us() });
            ops.push(op);
        }
        ops
    }

    /// Revokes the clients' leases, so that the run need not wait for them to expire.
    pub(super) fn revoke_leases(self, cluster: &mut impl Cluster, node: usize) {
        for id in self.leases {
            if cluster.with_model(|model| model.leases.contains_key(&id)) {
                cluster.submit(node, OpRequest::Revoke { id });
            }
        }
    }
}
