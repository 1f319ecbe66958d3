//! Normalizes responses by removing what necessarily differs between two servers: IDs, raft terms,
//! sizes and the like.

use norn_tests::pb::response_op::Response;
use norn_tests::pb::*;

/// Renders a response as text, such that equivalent responses render equally.
pub(crate) fn render_normalized<T: Normalize + std::fmt::Debug>(
    response: Result<T, tonic::Status>,
) -> String {
    match response {
        Ok(mut response) => {
            response.normal();
            format!("{response:?}")
        }
        Err(status) => format!("refused: {:?} {:?}", status.code(), status.message()),
    }
}

pub(crate) trait Normalize {
    fn normal(&mut self);
}

impl Normalize for Option<ResponseHeader> {
    fn normal(&mut self) {
        if let Some(header) = self {
            // A zero stays zero, because within a transaction only the revision is set, and that
            // must be the same.
            header.cluster_id = u64::from(header.cluster_id != 0);
            header.member_id = u64::from(header.member_id != 0);
            header.raft_term = u64::from(header.raft_term != 0);
        }
    }
}

macro_rules! only_header {
    ($($t:ty),*) => {
        $(impl Normalize for $t {
            fn normal(&mut self) {
                self.header.normal();
            }
        })*
    };
}

only_header!(
    PutResponse,
    DeleteRangeResponse,
    CompactionResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseKeepAliveResponse,
    HashKvResponse,
    DefragmentResponse,
    MoveLeaderResponse
);

impl Normalize for RangeResponse {
    fn normal(&mut self) {
        self.header.normal();

        // etcd 3.7 omits the leases from a read with `keys_only`, and Norn returns them.
        for kv in self.kvs.iter_mut().filter(|kv| kv.value.is_empty()) {
            kv.lease = 0;
        }
    }
}

impl Normalize for TxnResponse {
    fn normal(&mut self) {
        self.header.normal();
        for response in &mut self.responses {
            match &mut response.response {
                Some(Response::ResponseRange(inner)) => inner.normal(),
                Some(Response::ResponsePut(inner)) => inner.normal(),
                Some(Response::ResponseDeleteRange(inner)) => inner.normal(),
                Some(Response::ResponseTxn(inner)) => inner.normal(),
                None => {}
            }
        }
    }
}

impl Normalize for LeaseTimeToLiveResponse {
    fn normal(&mut self) {
        self.header.normal();
        // The remaining time differs, but its sign must be the same.
        self.ttl = self.ttl.signum();
        self.keys.sort();
    }
}

impl Normalize for LeaseLeasesResponse {
    fn normal(&mut self) {
        self.header.normal();
        self.leases.sort_by_key(|lease| lease.id);
    }
}

impl Normalize for AlarmResponse {
    fn normal(&mut self) {
        self.header.normal();
        self.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
    }
}

impl Normalize for StatusResponse {
    fn normal(&mut self) {
        self.header.normal();
        self.leader = u64::from(self.leader != 0);
        self.raft_term = u64::from(self.raft_term != 0);

        // Norn reports an earlier patch release, as documented.
        self.version.truncate(self.version.rfind('.').unwrap_or(0));

        // Sizes and raft's indexes may differ.
        self.db_size = 0;
        self.db_size_in_use = 0;
        self.raft_index = 0;
        self.raft_applied_index = 0;

        // Protobuf's text format varies its spaces on purpose.
        for error in &mut self.errors {
            *error = error.split_whitespace().collect::<Vec<_>>().join(" ");
        }
        self.errors.sort();
    }
}

/// Removes the differences between members: ids, their order by id, and ports that the system
/// chose.
fn normalize_members(members: &mut [Member]) {
    for member in members.iter_mut() {
        member.id = u64::from(member.id != 0);
        for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
            let Some((host, port)) = url.rsplit_once(':') else { continue };
            if port.len() > 1 {
                *url = host.to_owned();
            }
        }
    }

    members.sort_by_key(|member| (member.is_learner, member.name.clone()));
}

macro_rules! of_members {
    ($($t:ty),*) => {
        $(impl Normalize for $t {
            fn normal(&mut self) {
                self.header.normal();
                normalize_members(&mut self.members);
            }
        })*
    };
}

of_members!(MemberListResponse, MemberRemoveResponse, MemberUpdateResponse, MemberPromoteResponse);

impl Normalize for MemberAddResponse {
    fn normal(&mut self) {
        self.header.normal();
        normalize_members(self.member.as_mut_slice());
        normalize_members(&mut self.members);
    }
}
