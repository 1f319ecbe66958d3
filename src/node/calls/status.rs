//! The Status response: what a member reports about itself.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::Error;
use crate::config::effective_quota;
use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;
use crate::versions::SERVER_VERSION;

pub(crate) fn status(turn: &Turn, log: &Log, state: &State) -> Bytes {
    let (db_bytes, used_bytes) = state.db_bytes();
    let mut errors = Vec::new();
    if !log.has_leader() {
        errors.push(Error::NoLeader.to_string());
    }

    // Alarms are formatted as protobuf text, which omits zero values.
    for (member, kind) in &state.alarms.raised {
        let mut fields = Vec::new();
        if *member != 0 {
            fields.push(format!("memberID:{member}"));
        }
        match pb::AlarmType::try_from(*kind) {
            Ok(pb::AlarmType::None) => {}
            Ok(kind) => fields.push(format!("alarm:{}", kind.as_str_name())),
            Err(_) => fields.push(format!("alarm:{kind}")),
        }
        errors.push(fields.join(" "));
    }

    let quota = effective_quota(turn.config.quota_bytes);
    let downgrade = state.downgrade_target();
    let header = state.header();
    pb::StatusResponse {
        header: Some(pb::ResponseHeader {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        }),
        version: SERVER_VERSION.to_owned(),
        db_size: db_bytes.cast_signed(),
        leader: log.raft.leader().0,
        raft_index: log.raft.committed().0,
        raft_term: state.applied_term.0,
        raft_applied_index: state.applied.0,
        errors,
        db_size_in_use: used_bytes.cast_signed(),
        is_learner: state.is_learner(),
        storage_version: state.storage_version().unwrap_or_default(),
        db_size_quota: quota,
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.is_some(),
            target_version: downgrade.unwrap_or_default(),
        }),
    }
    .encode_to_vec()
    .into()
}
