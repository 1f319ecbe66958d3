//! Each member publishes its name and client URLs to the cluster, and serves no clients until they
//! are applied.

use norn_proto::membershippb;
use norn_raft::{EntryKind, Index, RawNode};
use norn_storage::revlog::Table;
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::calls::Proposals;
use crate::command::{Command, published_attributes};
use crate::input::NodeEvent;
use crate::members::Members;
use crate::peers::filter::needs_bootstrap_check;
use crate::reconfiguration::Membership;
use crate::state::State;
use crate::turn::Turn;

/// State of publishing this member's name and client URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PublishState {
    Wanted,
    Proposed { id: u64, again_at: Time },
    Done,
}

/// The members, including names and URLs from unapplied entries. Initial members use this to tell
/// whether one of them has run before: after a restart, that may only show in entries not yet known
/// to be committed.
pub(crate) fn members_in_log(state: &State, raft: &RawNode) -> Members {
    let mut members = state.members.clone();
    let unapplied = state.applied.0 + 1..=raft.last_index().0;
    for entry in unapplied.filter_map(|index| raft.entry(Index(index))) {
        if entry.kind == EntryKind::Normal
            && let Some((id, name, client_urls)) = published_attributes(&entry.data)
        {
            members.set_attributes(id, name, client_urls);
        }
    }

    members
}

impl Membership {
    /// Applies the name and client URLs that a member has published. `is_own` is true if this node
    /// has proposed them since it started. A proposal from before a restart does not show that the
    /// node has caught up.
    pub(crate) fn apply_attributes(
        &mut self,
        turn: &mut Turn,
        state: &mut State,
        id: u64,
        name: String,
        client_urls: Vec<String>,
        is_own: bool,
    ) {
        let member = state.members.set_attributes(id, name, client_urls);
        if let Some(member) = member {
            let json = member.to_json();
            state.backend.set(Table::Members, format!("{id:x}"), json);
        }

        if id == state.id.0 && is_own && self.publish != PublishState::Done {
            self.publish = PublishState::Done;
            let name = &turn.config.name;
            let urls = turn.config.client_urls.join(" ");
            let fields = vec![
                ("local-member-id", state.id.to_string()),
                ("local-member-attributes", format!("{{Name:{name} ClientURLs:[{urls}]}}")),
                ("cluster-id", format!("{:x}", state.cluster_id)),
                ("publish-timeout", format!("{}s", turn.config.request_timeout_ms() / 1000)),
            ];
            turn.info("published local member to cluster through raft", fields);
            self.serve_clients(turn, state);
        }

        turn.emit(NodeEvent::MembersChanged);
    }

    /// Starts serving clients once this member's attributes are published and it knows the cluster
    /// version, on which its responses depend.
    pub(crate) fn serve_clients(&mut self, turn: &mut Turn, state: &State) {
        let is_ready = self.publish == PublishState::Done && state.cluster_version.is_some();
        if is_ready && !self.is_serving {
            self.is_serving = true;
            turn.emit(NodeEvent::Serving);
        }
    }

    /// Proposes this member's name and URLs, until they are applied here.
    pub(crate) fn publish(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &State,
        proposals: &mut Proposals,
    ) {
        let is_due = match self.publish {
            PublishState::Wanted => true,
            PublishState::Proposed { id, again_at } => {
                turn.now >= again_at && !proposals.contains(id)
            }
            PublishState::Done => false,
        };
        if !is_due || raft.leader().is_none() || state.members.member(state.id.0).is_none() {
            return;
        }

        // An offline tool does not know the member's flags, and must not overwrite its name and
        // URLs.
        if turn.config.is_offline() {
            return;
        }

        // An initial member waits until its log has more than the bootstrap entries. If it
        // published itself and crashed before that, it would appear to have lost its data.
        if needs_bootstrap_check(turn, raft, state) {
            return;
        }

        let attributes = membershippb::Attributes {
            name: turn.config.name.clone(),
            client_urls: turn.config.client_urls.clone(),
        };
        let request = membershippb::ClusterMemberAttrSetRequest {
            member_id: state.id.0,
            member_attributes: Some(attributes),
        };
        let set = Command::ClusterMemberAttrSet(request);

        let id = proposals.propose_internal(turn, &state.auth, &set);
        let again_at = turn.now + turn.config.request_timeout_ms();
        self.publish = PublishState::Proposed { id, again_at };
    }
}
