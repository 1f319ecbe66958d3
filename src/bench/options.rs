//! Options of a run.

use std::sync::Arc;
use std::time::Duration;

use norn_client::ClientTlsConnector as Tls;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkloadKind {
    /// Puts of random keys.
    Put,
    /// Puts of a single key.
    Overwrite,
    Range,
    /// Ranges with many keys in one response.
    List,
    /// Ranges with many keys, streamed with `RangeStream`.
    Stream,
    Txn,
    /// Three linearizable ranges for each put.
    Mixed,
    /// Requests of kube-apiserver, in a closed loop.
    Kube,
    /// Requests of kube-apiserver, at the rate of a number of nodes.
    Nodes,
    Grant,
    KeepAlive,
    Watch,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub kind: WorkloadKind,
    pub endpoints: Vec<String>,
    pub tls: Option<Arc<Tls>>,
    pub clients: usize,
    pub conns: usize,
    pub key_bytes: usize,
    pub value_bytes: usize,
    pub keys: u64,
    pub limit: i64,
    pub serializable: bool,
    pub count_only: bool,
    pub keys_only: bool,
    pub duration: Duration,
    pub warmup: Duration,
    /// Calls per second, or 0 for a closed loop.
    pub rate: u64,
    pub seed: u64,
    pub pids: Vec<u32>,
    /// Number of nodes in the simulated Kubernetes cluster.
    pub nodes: u64,
    pub watchers: usize,
    pub streams: usize,
    /// Number of keys over which the watchers are spread.
    pub watched_keys: u64,
    /// TTL of granted leases in seconds.
    pub ttl: i64,
}
