//! The cluster's version: the lowest that any member runs. It decides what members may write.

use bytes::Bytes;
use norn_proto::membershippb;
use norn_raft::RawNode;
use norn_storage::revlog::Table;

use crate::calls::Proposals;
use crate::command::Command;
use crate::input::NodeEvent;
use crate::peers::liveness::PeerLiveness;
use crate::reconfiguration::Membership;
use crate::reconfiguration::downgrade::downgraded_version;
use crate::state::State;
use crate::turn::Turn;
use crate::versions::{
    CLUSTER_VERSION, ORIGINAL_VERSION_KEY, SERVER_VERSION, parse_version, short_version,
};

/// Interval at which the leader checks the members' versions.
const VERSION_CHECK_MS: u64 = 4_000;
/// The initial cluster version if some member's version is unknown.
const FALLBACK_CLUSTER_VERSION: &str = "3.0.0";

impl Membership {
    /// Proposes the cluster's version: the lowest that any member runs. Only the leader does this.
    pub(crate) fn check_versions(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &State,
        liveness: &PeerLiveness,
        proposals: &mut Proposals,
    ) {
        let leads = raft.is_leader() && state.lessor.is_primary();
        if !leads || turn.now < self.next_version_check {
            return;
        }

        self.next_version_check = turn.now + VERSION_CHECK_MS;
        let Some(version) = decide_cluster_version(turn, state, liveness) else { return };

        let to = short_version(&version).to_owned();
        match state.cluster_version.as_deref().map(|from| short_version(from).to_owned()) {
            None => turn.info(
                "setting up initial cluster version using v3 API",
                vec![("cluster-version", to)],
            ),
            Some(from) => {
                turn.info(
                    "updating cluster version using v3 API",
                    vec![("from", from), ("to", to)],
                );
            }
        }

        let set = membershippb::ClusterVersionSetRequest { ver: version };
        proposals.propose_internal(turn, &state.auth, &Command::ClusterVersionSet(set));
    }

    /// Applies and stores a new cluster version. A version above this server's fails the node.
    pub(crate) fn apply_version(&mut self, turn: &mut Turn, state: &mut State, version: &str) {
        if parse_version(version) > parse_version(CLUSTER_VERSION) {
            turn.fail(&format!("cluster version {version} is above this server's"));
            return;
        }

        let mut fields = vec![
            ("cluster-id", format!("{:x}", state.cluster_id)),
            ("local-member-id", state.id.to_string()),
        ];

        let to = short_version(version).to_owned();
        let before = state.cluster_version.replace(version.to_owned());
        if let Some(before) = &before {
            record_original_version(state, before, version);
        }

        match before.as_deref().map(|from| short_version(from).to_owned()) {
            None => {
                fields.push(("cluster-version", to));
                turn.info("set initial cluster version", fields);
            }
            Some(from) => {
                fields.extend([("from", from), ("to", to)]);
                turn.info("updated cluster version", fields);
            }
        }

        let value = Bytes::copy_from_slice(version.as_bytes());
        state.backend.set(Table::Cluster, Bytes::from_static(b"clusterVersion"), value.clone());
        // The storage version follows the cluster's version, not the server's.
        if parse_version(version) >= Some((3, 5)) {
            state.backend.set(Table::Meta, Bytes::from_static(b"storageVersion"), value);
        }

        self.serve_clients(turn, state);
        if let Some(target) = state.downgrade_target() {
            let own = SERVER_VERSION.to_owned();
            let fields = vec![("target-version", target), ("server-version", own)];
            turn.info("The server is ready to downgrade", fields);
        }
        turn.emit(NodeEvent::MembersChanged);
    }
}

/// Records the version that the cluster had before its first upgrade, for a later rollback.
fn record_original_version(state: &mut State, from: &str, to: &str) {
    // A version below 3.5 only means that some member's version was not known yet.
    let is_upgrade = (Some((3, 5))..parse_version(to)).contains(&parse_version(from));
    let key = Bytes::from_static(ORIGINAL_VERSION_KEY.as_bytes());
    if is_upgrade && state.backend.get(Table::Meta, &key).is_none() {
        state.backend.set(Table::Meta, key, Bytes::copy_from_slice(from.as_bytes()));
    }
}

/// The cluster version to set, or `None` to keep the current one.
fn decide_cluster_version(
    turn: &mut Turn,
    state: &State,
    liveness: &PeerLiveness,
) -> Option<String> {
    let mut lowest = liveness.own_version(state.id);
    for member in state.members.iter().filter(|member| member.node_id() != state.id) {
        let version = liveness.peers.get(&member.node_id()).and_then(|peer| peer.version);
        // A single unknown version makes the lowest unknown.
        lowest = lowest.zip(version).map(|(lowest, version)| lowest.min(version));
    }

    let known = state.cluster_version.as_deref().and_then(parse_version);
    let target = state.downgrade_target();
    let (major, minor) = match (known, lowest, target) {
        (None, None, _) => return Some(FALLBACK_CLUSTER_VERSION.to_owned()),
        (Some(_), None, _) => return None,
        (Some(known), Some(lowest), Some(target)) => {
            downgraded_version(turn, &target, known, lowest)?
        }
        // Without a downgrade, the version only rises.
        (_, Some(lowest), None) if known < Some(lowest) => lowest,
        (None, Some(lowest), _) => lowest,
        (Some(_), Some(_), None) => return None,
    };
    Some(format!("{major}.{minor}.0"))
}
